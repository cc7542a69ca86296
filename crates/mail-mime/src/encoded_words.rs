//! The text of a header field, without its folding and the encodings of RFC 2047.

use base64::prelude::*;
use memchr::memmem;

use crate::{charset, transfer};

/// Bytes of a charset's name, with a language (RFC 2231 5).
const CHARSET_BYTES: usize = 64;

/// Leaves ASCII as it is, and turns other text into encoded words with at most `word_bytes` (4 or more) of it each.
pub fn encode_text(mut text: &str, word_bytes: usize, separator: &str) -> String {
    if text.is_ascii() {
        return text.to_owned();
    }
    let mut words = Vec::new();
    while !text.is_empty() {
        let (word, rest) = text.split_at(text.floor_char_boundary(word_bytes));
        words.push(format!("=?utf-8?B?{}?=", BASE64_STANDARD.encode(word)));
        text = rest;
    }
    words.join(separator)
}

/// Never fails: what is no encoded word stays as it is, and undeclared 8-bit text is guessed.
pub fn decode_text(value: &[u8]) -> String {
    let unfolded;
    let mut rest = value.trim_ascii();
    if memchr::memchr(b'\n', rest).is_some() {
        unfolded = unfold(rest);
        rest = &unfolded;
    }
    let mut text = String::with_capacity(rest.len());
    // Programs cut a letter between two words, so words in one charset are decoded together.
    let mut run: Option<(&[u8], Vec<u8>)> = None;
    while let Some(word) = next_word(rest) {
        // RFC 2047 6.2: the space between two encoded words does not count.
        let is_adjacent = run.is_some() && word.before.trim_ascii().is_empty();
        match &mut run {
            Some((name, bytes)) if is_adjacent && continues(name, word.charset) => {
                bytes.extend(word.bytes);
            }
            _ => {
                text.extend(run.replace((word.charset, word.bytes)).map(in_unicode));
                if !is_adjacent {
                    text.push_str(&charset::guess(word.before));
                }
            }
        }
        rest = word.after;
    }
    text.extend(run.map(in_unicode));
    text.push_str(&charset::guess(rest));
    text
}

/// Writes the bytes beyond ASCII that stand inside encoded words as the Q encoding demands.
pub(crate) fn escape_raw_bytes(mut line: &[u8]) -> Vec<u8> {
    let mut escaped = Vec::with_capacity(line.len());
    while let Some(word) = next_word(line) {
        escaped.extend_from_slice(word.before);
        let written = &line[word.before.len()..line.len() - word.after.len()];
        let is_q =
            written.split(|byte| *byte == b'?').nth(2).is_some_and(|it| it != b"B" && it != b"b");
        for byte in written {
            match byte.is_ascii() || !is_q {
                true => escaped.push(*byte),
                false => escaped.extend(format!("={byte:02X}").bytes()),
            }
        }
        line = word.after;
    }
    escaped.extend_from_slice(line);
    escaped
}

/// RFC 5322 2.2.3. A tab that begins a folded line stands for a space.
fn unfold(value: &[u8]) -> Vec<u8> {
    let mut line = Vec::with_capacity(value.len());
    for (at, byte) in value.iter().enumerate() {
        match byte {
            b'\r' | b'\n' => {}
            b'\t' if value[..at].ends_with(b"\n") => line.push(b' '),
            _ => line.push(*byte),
        }
    }
    line
}

/// Each word in ISO 2022 starts in ASCII, whatever set the one before it ended in.
fn continues(name: &[u8], next: &[u8]) -> bool {
    name.eq_ignore_ascii_case(next) && memmem::find(name, b"2022").is_none()
}

fn in_unicode((name, bytes): (&[u8], Vec<u8>)) -> String {
    charset::decode(name, &bytes).unwrap_or_else(|| charset::guess(&bytes).into_owned())
}

struct Word<'v> {
    before: &'v [u8],
    charset: &'v [u8],
    bytes: Vec<u8>,
    after: &'v [u8],
}

/// RFC 2047 2: `=?charset?encoding?text?=`.
fn next_word(value: &[u8]) -> Option<Word<'_>> {
    let (at, name, encoding, rest) = memchr::memchr_iter(b'=', value).find_map(|at| {
        let rest = value[at..].strip_prefix(b"=?")?;
        let length = rest.iter().take(CHARSET_BYTES).position(|byte| *byte == b'?')?;
        match rest.split_at(length) {
            (name, [b'?', encoding @ (b'b' | b'B' | b'q' | b'Q'), b'?', rest @ ..])
                if !name.is_empty() =>
            {
                Some((at, name, encoding.to_ascii_uppercase(), rest))
            }
            _ => None,
        }
    })?;
    let (encoded, after) = rest.split_at(memmem::find(rest, b"?=")?);
    let bytes = if encoding == b'B' { transfer::base64(encoded) } else { transfer::q(encoded) };
    let charset = name.split(|byte| *byte == b'*').next().unwrap_or(name);
    Some(Word { before: &value[..at], charset, bytes, after: &after[2..] })
}

#[cfg(test)]
mod tests {
    use super::decode_text;

    #[test]
    fn encoded_words_are_decoded() {
        for (value, text) in [
            // RFC 2047 8
            ("=?ISO-8859-1?Q?a?= b", "a b"),
            ("=?ISO-8859-1?Q?a?=  =?ISO-8859-1?Q?b?=", "ab"),
            ("=?ISO-8859-1?Q?a?=\r\n    =?ISO-8859-1?Q?b?=", "ab"),
            ("=?ISO-8859-1?Q?a?= =?ISO-8859-2?Q?_b?=", "a b"),
            ("x =?ISO-8859-1?Q?Andr=E9?= y =?utf-8?b?w6k=?=", "x André y é"),
            // RFC 2231 5
            ("=?US-ASCII*EN?Q?Keith_Moore?=", "Keith Moore"),
            // RFC 5322 2.2.3
            ("a  b\r\n\tc\r\n d", "a  b c d"),
            // What RFC 2047 5 forbids and programs write.
            ("=?utf-8?Q?J=C3?= =?utf-8?Q?=B6rg?=", "Jörg"),
            ("H=?iso-8859-1?Q?=F6?=hn", "Höhn"),
            ("=?utf-8?Q?why??=", "why?"),
            ("=?cp932?B?k/qWew==?=", "日本"),
            ("=?iso-2022-jp?B?GyRCRnwbKEI=?= =?iso-2022-jp?B?GyRCS1wbKEI=?=", "日本"),
            ("=?iso-2022-kr?Q?=1B$)C=0EGQ=0F!?=", "한!"),
            ("=?unknown-8bit?Q?J=F6rg?=", "Jörg"),
            ("=?utf-8?Q?open", "=?utf-8?Q?open"),
            ("1 =? 2 =?utf-8?X?a?=", "1 =? 2 =?utf-8?X?a?="),
        ] {
            assert_eq!(decode_text(value.as_bytes()), text, "{value}");
        }
        assert_eq!(decode_text(b"R\xfcckfrage \x80"), "Rückfrage €");
    }
}
