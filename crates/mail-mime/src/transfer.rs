//! Content-Transfer-Encodings (RFC 2045 6), read as leniently as mail needs it.

/// An encoding that nobody can undo.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UnknownEncoding;

/// The bytes behind an encoding, by its name in lower case.
pub fn decode(encoding: &str, bytes: &[u8]) -> Result<Vec<u8>, UnknownEncoding> {
    match encoding {
        _ if is_identity(encoding) => Ok(bytes.to_vec()),
        "base64" => Ok(base64(bytes)),
        "quoted-printable" => Ok(quoted_printable(bytes)),
        _ => Err(UnknownEncoding),
    }
}

/// Whether an encoding leaves the bytes as they are (RFC 2045 6.2).
pub fn is_identity(encoding: &str) -> bool {
    matches!(encoding, "" | "7bit" | "8bit" | "binary")
}

/// Cuts encoded bytes into pieces of about `step` bytes, each of which the returned function decodes on its own.
pub(crate) fn pieces<'b>(
    encoding: &str,
    mut bytes: &'b [u8],
    step: usize,
) -> Result<(fn(&[u8]) -> Vec<u8>, impl Iterator<Item = &'b [u8]> + use<'b>), UnknownEncoding> {
    let (convert, piece_length): (fn(&[u8]) -> Vec<u8>, fn(&[u8], usize) -> usize) = match encoding
    {
        "base64" => {
            bytes = &bytes[..memchr::memchr(b'=', bytes).unwrap_or(bytes.len())];
            (base64, base64_piece)
        }
        "quoted-printable" => (quoted_printable, quoted_printable_piece),
        _ if is_identity(encoding) => (<[u8]>::to_vec, |bytes, most| bytes.len().min(most)),
        _ => return Err(UnknownEncoding),
    };
    let next = move || {
        let length = piece_length(bytes, step);
        bytes.split_off(..length).filter(|piece| !piece.is_empty())
    };
    Ok((convert, std::iter::from_fn(next)))
}

/// The length of the first piece that decodes on its own: at least `least` bytes, or all of them.
fn base64_piece(bytes: &[u8], least: usize) -> usize {
    let is_letter = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'/');
    let mut length = least.min(bytes.len());
    let mut letters = bytes[..length].iter().filter(|byte| is_letter(byte)).count();
    while !letters.is_multiple_of(4) && length < bytes.len() {
        letters += usize::from(is_letter(&bytes[length]));
        length += 1;
    }
    length
}

/// The same for quoted-printable: it ends with a line, or else outside of an escape and of white space.
fn quoted_printable_piece(bytes: &[u8], least: usize) -> usize {
    let can_end = |end: &usize| match bytes[..*end] {
        [.., b'\n'] => true,
        [.., before, last] => before != b'=' && last != b'=' && !last.is_ascii_whitespace(),
        _ => false,
    };
    (least..bytes.len()).find(can_end).unwrap_or(bytes.len())
}

/// The Q encoding of headers (RFC 2047 4.2).
pub(crate) fn q(bytes: &[u8]) -> Vec<u8> {
    let spaced: Vec<u8> =
        bytes.iter().map(|&byte| if byte == b'_' { b' ' } else { byte }).collect();
    let mut decoded = Vec::with_capacity(bytes.len());
    unescape(&spaced, &mut decoded);
    decoded
}

/// Letters that do not belong are passed over (RFC 2045 6.8); padding ends it.
pub(crate) fn base64(bytes: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(bytes.len() / 4 * 3);
    let (mut bits, mut count) = (0_u32, 0);
    for byte in bytes {
        let value = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            b'=' => break,
            _ => continue,
        };
        bits = bits << 6 | u32::from(value);
        count += 1;
        if count == 4 {
            decoded.extend_from_slice(&bits.to_be_bytes()[1..]);
            (bits, count) = (0, 0);
        }
    }
    match count {
        2 => decoded.push((bits >> 4) as u8),
        3 => decoded.extend_from_slice(&((bits >> 2) as u16).to_be_bytes()),
        _ => {}
    }
    decoded
}

/// What is no escape stays as it is; blanks at a line's end go (RFC 2045 6.7).
pub(crate) fn quoted_printable(bytes: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(bytes.len());
    for line in bytes.split_inclusive(|byte| *byte == b'\n') {
        let text = line.strip_suffix(b"\n").unwrap_or(line);
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        let end = &line[text.len()..];
        let text = text.trim_ascii_end();
        let (text, end) = match text.strip_suffix(b"=") {
            Some(text) => (text, &b""[..]),
            None => (text, end),
        };
        unescape(text, &mut decoded);
        decoded.extend_from_slice(end);
    }
    decoded
}

fn unescape(text: &[u8], into: &mut Vec<u8>) {
    let mut at = 0;
    while at < text.len() {
        let escaped = text[at..].strip_prefix(b"=").and_then(|rest| rest.get(..2));
        let byte = escaped.and_then(|pair| Some(digit(pair[0])? << 4 | digit(pair[1])?));
        match byte {
            Some(byte) => {
                into.push(byte);
                at += 3;
            }
            None => {
                into.push(text[at]);
                at += 1;
            }
        }
    }
}

fn digit(byte: u8) -> Option<u8> {
    char::from(byte).to_digit(16).map(|digit| digit as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn base64_reads_what_mail_has() {
        for (encoded, expected) in [
            ("SGVsbG8=", "Hello"),
            ("SGVs\r\nbG8", "Hello"),
            ("SGVsbG8h!?", "Hello!"),
            ("", ""),
            ("S", ""),
            ("QQ==QQ==", "A"),
        ] {
            assert_eq!(base64(encoded.as_bytes()), expected.as_bytes(), "{encoded}");
        }
    }

    #[test]
    fn quoted_printable_reads_what_mail_has() {
        for (encoded, expected) in [
            ("a=3Db", "a=b"),
            ("long =\r\nline", "long line"),
            ("caf=C3=A9  \r\nx", "café\r\nx"),
            ("50% = half =zz =4", "50% = half =zz =4"),
        ] {
            let decoded = String::from_utf8(quoted_printable(encoded.as_bytes())).expect("UTF-8");
            assert_eq!(decoded, expected, "{encoded}");
        }
    }

    #[test]
    fn an_encoding_that_is_not_known_is_said_to_be() {
        assert_eq!(decode("x-uuencode", b"x"), Err(UnknownEncoding));
        assert_eq!(decode("8bit", b"\xff\0"), Ok(b"\xff\0".to_vec()));
    }
}
