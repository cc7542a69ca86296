//! The forms that one message can have, so that imports of different kinds recognise each other's work.
//!
//! A server stores a message with LF and sends it with CRLF. In an mbox file, the message also has fields with its
//! flags and numbers, which IMAP does not show, and its lines that begin with `From ` may be quoted.

use std::io;

use crate::files::{Mail, field_name};

/// The fields that Dovecot and UW IMAP keep in an mbox file. The first three show that a server wrote them.
const SERVER_FIELDS: [&str; 7] =
    ["X-UID", "X-IMAP", "X-IMAPbase", "Status", "X-Status", "X-Keywords", "Content-Length"];
/// Those that mutt, Thunderbird and Google Takeout add.
const OTHER_FIELDS: [&str; 6] = [
    "Lines",
    "X-Mozilla-Status",
    "X-Mozilla-Status2",
    "X-Mozilla-Keys",
    "X-GM-THRID",
    "X-Gmail-Labels",
];

fn lines(content: &[u8]) -> impl Iterator<Item = &[u8]> {
    content.split_inclusive(|byte| *byte == b'\n')
}

fn without_fields(content: &[u8], names: &[&str]) -> Vec<u8> {
    let (mut kept, mut rest, mut is_dropped) = (Vec::with_capacity(content.len()), content, false);
    for line in lines(content).take_while(|line| !matches!(*line, b"\n" | b"\r\n")) {
        if !matches!(line, [b' ' | b'\t', ..]) {
            let is_listed = |name: &str| names.iter().any(|it| it.eq_ignore_ascii_case(name));
            is_dropped = field_name(line).is_some_and(is_listed);
        }
        if !is_dropped {
            kept.extend_from_slice(line);
        }
        rest = &rest[line.len()..];
    }
    kept.extend_from_slice(rest);
    kept
}

/// The line without its quoting, if an mbox file would quote it.
fn from_line(line: &[u8]) -> Option<&[u8]> {
    let quotes = line.iter().take_while(|byte| **byte == b'>').count();
    Some(&line[quotes..]).filter(|text| text.starts_with(b"From "))
}

fn quoted(content: &[u8]) -> Vec<u8> {
    let mut quoted = Vec::with_capacity(content.len());
    for line in lines(content) {
        quoted.extend(from_line(line).map(|_| b'>'));
        quoted.extend_from_slice(line);
    }
    quoted
}

/// A message from a server's mbox file without that server's fields, which change while the message stays the same.
pub fn as_served(mail: &Mail) -> Option<Vec<u8>> {
    let content = &mail.content;
    (mail.is_from_mbox && without_fields(content, &SERVER_FIELDS[..3]).len() < content.len())
        .then(|| without_fields(content, &SERVER_FIELDS))
}

/// The first other form of a message that `is_known` accepts.
pub fn find(
    mail: &Mail,
    mut is_known: impl FnMut(&[u8]) -> io::Result<bool>,
) -> io::Result<Option<Vec<u8>>> {
    let other = with_other_endings(&mail.content);
    if is_known(&other)? {
        return Ok(Some(other));
    }
    if !mail.is_from_mbox {
        return Ok(None);
    }
    // Two of these forms are equal if they have the same length and the same quoting.
    let mut tried = vec![(mail.content.len(), 0)];
    // A sender can write `Lines` too.
    for others in [&[][..], &OTHER_FIELDS[1..], &OTHER_FIELDS] {
        let bare = without_fields(&mail.content, &[&SERVER_FIELDS[..], others].concat());
        let (length, quoted) = (bare.len(), quoted(&bare));
        for form in [bare, quoted] {
            let shape = (length, form.len() - length);
            if tried.contains(&shape) {
                continue;
            }
            tried.push(shape);
            let other = with_other_endings(&form);
            for form in [form, other] {
                if is_known(&form)? {
                    return Ok(Some(form));
                }
            }
        }
    }
    Ok(None)
}

/// Whether a message has any of the fields that a program adds to its mbox file.
pub fn has_flags(content: &[u8]) -> bool {
    without_fields(content, &[&SERVER_FIELDS[..], &OTHER_FIELDS].concat()).len() < content.len()
}

/// What all forms of a message have in common.
pub fn essence(content: &[u8]) -> Vec<u8> {
    let bare = without_fields(content, &[&SERVER_FIELDS[..], &OTHER_FIELDS].concat());
    let mut essence = Vec::with_capacity(bare.len());
    for line in lines(&bare) {
        let line = from_line(line).unwrap_or(line);
        let text = line.strip_suffix(b"\r\n");
        essence.extend_from_slice(text.unwrap_or(line));
        essence.extend(text.map(|_| b'\n'));
    }
    essence
}

/// The content with CRLF throughout if it has a bare LF, and otherwise with LF throughout.
pub fn with_other_endings(content: &[u8]) -> Vec<u8> {
    let has_bare = lines(content).any(|line| line.ends_with(b"\n") && !line.ends_with(b"\r\n"));
    let ending: &[u8] = if has_bare { b"\r\n" } else { b"\n" };
    let mut other = Vec::with_capacity(content.len() + content.len() / 16);
    for line in lines(content) {
        match line.strip_suffix(b"\n") {
            Some(text) => {
                other.extend_from_slice(text.strip_suffix(b"\r").unwrap_or(text));
                other.extend_from_slice(ending);
            }
            None => other.extend_from_slice(line),
        }
    }
    other
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::Marks;

    const IN_FILE: &str = "Subject: a\nX-IMAPbase: 7 0000000003\nX-UID: 1\nStatus: RO\nX-Keywords:\n  later\n\
                           Content-Length: 20\n\nStatus: b\nFrom here\n";
    const OVER_IMAP: &str = "Subject: a\r\n\r\nStatus: b\r\n>From here\r\n";

    fn mail(content: &str, is_from_mbox: bool) -> Mail {
        let (origin, folders, marks) = (String::new(), Vec::new(), Marks::default());
        Mail {
            origin,
            folders,
            marks,
            numbers: None,
            content: content.into(),
            weight: 0,
            is_from_mbox,
        }
    }

    #[test]
    fn a_message_of_an_mbox_file_is_the_one_that_its_server_sends() {
        assert_eq!(essence(IN_FILE.as_bytes()), essence(OVER_IMAP.as_bytes()));
        assert_ne!(
            essence(IN_FILE.replace(": b", ": c").as_bytes()),
            essence(OVER_IMAP.as_bytes())
        );
        for sent in [OVER_IMAP.to_owned(), OVER_IMAP.replace('>', "")] {
            let found = |mail| find(&mail, |form| Ok(form == sent.as_bytes())).expect("no error");
            assert_eq!(found(mail(IN_FILE, true)), Some(sent.clone().into_bytes()));
            assert_eq!(found(mail(IN_FILE, false)), None);
        }
    }

    #[test]
    fn only_the_fields_of_a_server_are_removed() {
        let served = as_served(&mail(IN_FILE, true));
        assert_eq!(served, Some("Subject: a\n\nStatus: b\nFrom here\n".into()));
        assert_eq!(as_served(&mail(IN_FILE, false)), None);
        assert_eq!(as_served(&mail("Status: open\n\nX-UID: 1\n", true)), None);
    }

    #[test]
    fn only_line_endings_change() {
        for (content, other) in [
            ("a\n\nb\rc\nd", "a\r\n\r\nb\rc\r\nd"),
            ("a\r\n\r\nb\rc\r\nd", "a\n\nb\rc\nd"),
            ("a\r\nb\n", "a\r\nb\r\n"),
            ("", ""),
        ] {
            assert_eq!(with_other_endings(content.as_bytes()), other.as_bytes());
        }
    }
}
