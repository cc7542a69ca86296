//! Character sets: those that a message names, and the one that it uses without naming it.

use std::borrow::Cow;

use mail_parser::decoders::charsets::map::charset_decoder;
use memchr::memmem;

use crate::limits::LOOK_AHEAD_BYTES;

/// What text is in that says nothing of it and is not UTF-8, most of the time.
pub(crate) const LIKELIEST: &[u8] = b"windows-1252";
/// Names that mail programs use and the WHATWG Encoding Standard lacks.
const ALIASES: [(&str, &str); 5] = [
    ("cp932", "shift_jis"),
    ("cp936", "gbk"),
    ("cp949", "euc-kr"),
    ("cp950", "big5"),
    ("ks_c_5601", "euc-kr"),
];

/// Text in a named charset; none if the name is UTF-8 or unknown.
pub(crate) fn decode(name: &[u8], bytes: &[u8]) -> Option<String> {
    if name.eq_ignore_ascii_case(b"iso-2022-kr") {
        return decode(b"euc-kr", &to_euc_kr(bytes));
    }
    let alias = ALIASES.iter().find(|(alias, _)| alias.as_bytes().eq_ignore_ascii_case(name));
    charset_decoder(alias.map_or(name, |(_, known)| known.as_bytes())).map(|decode| decode(bytes))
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
    lines_in_utf8(of_header(entity, length), header).into_bytes().into()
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
