//! The parts of a message that Holdfast writes itself, in forms that every mail server passes on unchanged.

use base64::prelude::*;

/// RFC 5322 2.1.1.
pub const LINE_BYTES_MAX: usize = 998;
/// Of text in one line of base64 (RFC 2045 6.8).
const BASE64_LINE_BYTES: usize = 57;

/// The field that precedes the [`encoded_body`] of a plain text.
pub const PLAIN_TEXT: &str = "Content-Type: text/plain; charset=utf-8\r\n";

/// The field that names a text's encoding, the empty line, and the body.
pub fn encoded_body(text: &str) -> String {
    let body: String = text.lines().flat_map(|line| [line, "\r\n"]).collect();
    let is_plain = |line: &str| {
        line.len() <= LINE_BYTES_MAX && line.bytes().all(|it| matches!(it, b'\t' | 32..127))
    };
    let (encoding, body) = match text.lines().all(is_plain) {
        true => ("7bit", body),
        false => {
            let lines = body.as_bytes().chunks(BASE64_LINE_BYTES);
            ("base64", lines.map(|line| BASE64_STANDARD.encode(line) + "\r\n").collect())
        }
    };
    format!("Content-Transfer-Encoding: {encoding}\r\n\r\n{body}")
}

/// An address or a domain, with the domain in ASCII. Only another local part then needs SMTPUTF8 (RFC 6531 3.2).
pub fn with_ascii_domain(address: &str) -> String {
    let (local, domain) = address.split_at(address.rfind('@').map_or(0, |at| at + 1));
    let converted = (!domain.is_ascii()).then(|| idna::domain_to_ascii(domain).ok()).flatten();
    [local, converted.as_deref().unwrap_or(domain)].concat()
}
