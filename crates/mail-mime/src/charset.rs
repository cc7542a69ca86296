//! Character sets: those that a message names, and the one that it uses without naming it.

use std::borrow::Cow;

use mail_parser::Charset;
use memchr::memmem;

use crate::encoded_words;
use crate::limits::LOOK_AHEAD_BYTES;

/// What text is in that says nothing of it and is not UTF-8, most of the time.
pub(crate) const LIKELIEST: &[u8] = b"windows-1252";
/// Names that mail programs use and the WHATWG Encoding Standard lacks.
const ALIASES: [(&str, &str); 12] = [
    ("cp874", "windows-874"),
    ("cp932", "shift_jis"),
    ("cp936", "gbk"),
    ("cp949", "euc-kr"),
    ("cp950", "big5"),
    ("eucjp", "euc-jp"),
    ("koi8r", "koi8-r"),
    ("ks_c_5601", "euc-kr"),
    ("ms949", "euc-kr"),
    ("uhc", "euc-kr"),
    ("unicode-1-1-utf-7", "utf-7"),
    ("x-windows-949", "euc-kr"),
];

/// Text in a named charset; none if the name is UTF-8 or unknown.
pub(crate) fn decode(name: &[u8], bytes: &[u8]) -> Option<String> {
    if name.eq_ignore_ascii_case(b"iso-2022-kr") {
        return decode(b"euc-kr", &to_euc_kr(bytes));
    }
    if name.get(..11).is_some_and(|it| it.eq_ignore_ascii_case(b"iso-2022-jp")) {
        return Some(from_iso_2022_jp(bytes));
    }
    let alias = ALIASES.iter().find(|(alias, _)| alias.as_bytes().eq_ignore_ascii_case(name));
    let charset = Charset::from_label(alias.map_or(name, |(_, known)| known.as_bytes()))?;
    (charset != Charset::Utf8).then(|| charset.decode(bytes).into_owned())
}

/// The decoder for search terms in a named charset; none if that is unknown or does not contain ASCII.
pub fn term_decoder(name: &str) -> Option<impl Fn(&[u8]) -> String + '_> {
    let is_utf8 = ["utf-8", "us-ascii"].iter().any(|it| name.eq_ignore_ascii_case(it));
    let is_known = is_utf8 || decode(name.as_bytes(), b"ab").is_some_and(|it| it == "ab");
    is_known.then_some(move |bytes: &[u8]| {
        let decoded = if is_utf8 { None } else { decode(name.as_bytes(), bytes) };
        decoded.unwrap_or_else(|| String::from_utf8_lossy(bytes).into_owned())
    })
}

/// Text whose charset is not known: UTF-8 where it is valid.
pub(crate) fn guess(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) => text.into(),
        Err(_) => decode(LIKELIEST, bytes).unwrap_or_default().into(),
    }
}

/// The first `length` bytes of an entity, which are its header, in UTF-8.
///
/// Letters beyond ASCII should be UTF-8 there (RFC 6532). Old programs put them in as they stand, in the charset
/// of the text, which is looked for up to [`LOOK_AHEAD_BYTES`] behind the header.
pub fn header_in_utf8(entity: &[u8], length: usize) -> Cow<'_, [u8]> {
    let header = &entity[..length];
    // A header that is too long may be cut inside of a letter.
    if str::from_utf8(header).err().is_none_or(|error| error.error_len().is_none()) {
        return header.into();
    }
    fields_in_utf8(of_header(entity, length), header).into_bytes().into()
}

/// Like [`lines_in_utf8`], but a raw byte in an encoded word is escaped, because the word names its charset.
pub(crate) fn fields_in_utf8(name: &[u8], fields: &[u8]) -> String {
    let convert = |line: &[u8]| match str::from_utf8(line) {
        Ok(line) => line.to_owned(),
        Err(_) => lines_in_utf8(name, &encoded_words::escape_raw_bytes(line)),
    };
    fields.split_inclusive(|byte| *byte == b'\n').map(convert).collect()
}

/// The charset of the header lines that are not UTF-8. The header is the first `length` bytes of the entity.
pub(crate) fn of_header(entity: &[u8], length: usize) -> &[u8] {
    first_named(&entity[..entity.len().min(length + LOOK_AHEAD_BYTES)])
}

/// Converts those lines from the named charset that are not UTF-8.
pub(crate) fn lines_in_utf8(name: &[u8], lines: &[u8]) -> String {
    let mut text = String::with_capacity(lines.len() * 2);
    for line in lines.split_inclusive(|byte| *byte == b'\n') {
        match str::from_utf8(line) {
            Ok(line) => text.push_str(line),
            Err(_) => text.push_str(&decode(name, line).map_or_else(|| guess(line), Cow::from)),
        }
    }
    text
}

/// The first charset that is named.
fn first_named(text: &[u8]) -> &[u8] {
    let lower = text.to_ascii_lowercase();
    let Some(at) = memmem::find(&lower, b"charset=") else { return LIKELIEST };
    let name = text[at + b"charset=".len()..].trim_ascii_start();
    let name = name.strip_prefix(b"\"").unwrap_or(name);
    let fits = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_.:".contains(byte);
    match &name[..name.iter().take_while(|byte| fits(byte)).count()] {
        // Its letters would have been read already.
        name if name.is_empty() || name.to_ascii_lowercase().starts_with(b"utf") => LIKELIEST,
        name if name.eq_ignore_ascii_case(b"us-ascii") => LIKELIEST,
        name => name,
    }
}

/// ISO-2022-KR has the letters of EUC-KR without their high bits, between shift characters (RFC 1557).
fn to_euc_kr(mut bytes: &[u8]) -> Vec<u8> {
    let (mut converted, mut is_shifted) = (Vec::with_capacity(bytes.len()), false);
    loop {
        bytes = bytes.strip_prefix(b"\x1b$)C").unwrap_or(bytes);
        match bytes.split_off_first() {
            None => return converted,
            Some(0x0e) => is_shifted = true,
            Some(0x0f) => is_shifted = false,
            Some(byte) if is_shifted && byte.is_ascii_graphic() => converted.push(byte | 0x80),
            Some(byte) => converted.push(*byte),
        }
    }
}

/// ISO-2022-JP and its extensions switch between sets by escapes (RFC 1468, RFC 1554). With their high bits set, the
/// bytes of each set are those of an EUC charset. The library's decoder knows only the first sets.
fn from_iso_2022_jp(bytes: &[u8]) -> String {
    /// An escape, the charset, and the byte that it puts before each character of that set.
    const SETS: [(&str, &str, &[u8]); 10] = [
        ("(B", "", &[]),
        ("(J", "", &[]),
        ("(I", "shift_jis", &[]),
        ("$@", "euc-jp", &[]),
        ("$B", "euc-jp", &[]),
        ("$(O", "euc-jp", &[]),
        ("$(Q", "euc-jp", &[]),
        ("$(D", "euc-jp", &[0x8f]),
        ("$A", "gbk", &[]),
        ("$(C", "euc-kr", &[]),
    ];
    let (mut text, mut set, mut upper_half) = (String::new(), SETS[0], LIKELIEST);
    for (position, mut run) in bytes.split(|byte| *byte == 0x1b).enumerate() {
        match (run, SETS.iter().find(|it| run.starts_with(it.0.as_bytes()))) {
            _ if position == 0 => {}
            (_, Some(next)) => (set, run) = (*next, &run[next.0.len()..]),
            ([b'.', last, rest @ ..], _) => {
                (upper_half, run) = (if *last == b'F' { b"iso-8859-7" } else { LIKELIEST }, rest);
            }
            ([b'N', letter, rest @ ..], _) => {
                text.extend(decode(upper_half, &[letter | 0x80]));
                run = rest;
            }
            _ => {}
        }
        let (_, name, prefix) = set;
        if name.is_empty() {
            text.push_str(&String::from_utf8_lossy(run));
            continue;
        }
        for same in run.chunk_by(|one, next| one.is_ascii_graphic() == next.is_ascii_graphic()) {
            if !same[0].is_ascii_graphic() {
                text.push_str(&String::from_utf8_lossy(same));
                continue;
            }
            let pairs = same.chunks(2).flat_map(|pair| prefix.iter().chain(pair));
            text.extend(decode(name.as_bytes(), &Vec::from_iter(pairs.map(|byte| byte | 0x80))));
        }
    }
    text
}
