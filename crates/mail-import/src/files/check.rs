//! The one check that bytes are a message, whichever source they come from.

use crate::files::form::{Form, Unread, field_name, first_field, header_lines, is_header};

/// Bytes at the start of a message that are examined.
const HEAD: usize = 16 << 10;

/// The subject of what Exchange sends in place of a message that it cannot convert.
const SUBSTITUTE: [&str; 2] =
    ["retrieval using the ", " protocol failed for the following message"];

/// Why bytes are not stored as a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Defect {
    /// There is nothing but line endings.
    #[error("it is empty")]
    Empty,
    /// It is encrypted, compressed or in a container.
    #[error("{}", .0.words())]
    Unread(Unread),
    /// It is not text.
    #[error("it is binary data, not a message")]
    Binary,
    /// It is text without a header.
    #[error("it does not start with a header field, so it is not a message")]
    NoHeader,
    /// It is Exchange's notice about a message that it could not send.
    #[error(
        "it is the substitute that Exchange sends for a message that it cannot convert; move or \
         export the original with Outlook"
    )]
    Substitute,
}

/// Checks that these bytes look like a message. A malformed header is accepted, since real mail has
/// them, as long as it is text and has a field.
pub fn check_message(content: &[u8]) -> Result<(), Defect> {
    let Some(start) = content.iter().position(|byte| !matches!(byte, b'\r' | b'\n')) else {
        return Err(Defect::Empty);
    };
    let head = &content[start..content.len().min(start + HEAD)];
    let head = head.strip_prefix(b"\xef\xbb\xbf").unwrap_or(head);
    if !is_header(head) {
        if let Form::Unread(form) = Form::of(head) {
            return Err(Defect::Unread(form));
        }
        // ISO-2022 text has escapes.
        if head.iter().any(|byte| *byte < b' ' && !b"\t\n\x0c\r\x1b".contains(byte)) {
            return Err(Defect::Binary);
        }
        if !header_lines(head).any(|line| field_name(line).is_some()) {
            return Err(Defect::NoHeader);
        }
    }
    if is_substitute(head) { Err(Defect::Substitute) } else { Ok(()) }
}

/// A message that travelled has a `Received` field, so a person's question about this error is not
/// mistaken for it.
fn is_substitute(head: &[u8]) -> bool {
    if first_field(head, "Received").is_some() {
        return false;
    }
    let Some(field) = first_field(head, "Subject") else { return false };
    let field = String::from_utf8_lossy(&field).to_lowercase();
    let words: Vec<&str> = field.split_once(':').unwrap_or_default().1.split_whitespace().collect();
    let subject = words.join(" ");
    subject.starts_with(SUBSTITUTE[0]) && subject.contains(SUBSTITUTE[1])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_not_a_message_is_rejected_with_its_cause() {
        let substitute = b"From: Microsoft Exchange Server\r\nSubject: Retrieval using the IMAP4 \
                           protocol failed for the following\r\n\tmessage: 2\r\n\r\nThe server";
        for (content, defect) in [
            (&b""[..], Defect::Empty),
            (b"\r\n\r\n", Defect::Empty),
            (b"CRYPTED\x03\x07\x02\0\0\0\x02", Defect::Unread(Unread::Encrypted)),
            (b"Dovecot-LZ4\r*\x9b\xc5\0\x01\0\0Subject: a\n", Defect::Unread(Unread::Packed)),
            (b"\x1f\x8b\x08\0", Defect::Unread(Unread::Packed)),
            (b"\0\0\0\0\0\0\0\0", Defect::Binary),
            (b"a:\x93\x01\xfe\n", Defect::Binary),
            (b"Dear all\n\nSubject: a\n", Defect::NoHeader),
            (substitute, Defect::Substitute),
        ] {
            assert_eq!(check_message(content), Err(defect), "{}", content.escape_ascii());
        }
    }

    #[test]
    fn odd_messages_are_messages() {
        let subject = "Retrieval using the IMAP4 protocol failed for the following message: 2";
        let ustar = format!("Subject: {}ustar\n\n", "x".repeat(248));
        for content in [
            &b"Subject: a"[..],
            b"X-Own: 1\n\ntext",
            b"\r\nTo: a\r\n\r\n\0\x01",
            b"Subject: \0\xff\n\n",
            b"\xef\xbb\xbfFrom: a\n\n",
            b"a broken line\nFrom: a\n\n",
            b"From a@b Tue Mar 12 09:14:02 2024\nTo: b\n\n",
            ustar.as_bytes(),
            format!("Subject: Re: {subject}\n\n").as_bytes(),
            format!("Received: by a\nSubject: {subject}\n\n").as_bytes(),
        ] {
            assert_eq!(check_message(content), Ok(()), "{}", content.escape_ascii());
        }
    }
}
