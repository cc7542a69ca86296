//! What a file is, by how it begins. Names help only where the content says nothing.

use crate::files::from_line;

/// What the first bytes of a file are taken for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Form {
    /// One mail.
    Mail,
    /// Many mails, each behind a line that begins with `From `.
    Mbox,
    /// Apple's: the number of bytes, one mail, and a list of its marks.
    Emlx,
    /// Nothing, or nothing but empty lines.
    Empty,
    /// Mail in a form that is not read here.
    Unread(Unread),
    /// No mail: an index, a list, a picture.
    Other,
}

/// Forms that may hold mail and are not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unread {
    /// Outlook's store.
    Pst,
    /// Dovecot's sdbox or mdbox.
    Dbox,
    /// Files in one file.
    Archive,
    /// Compressed, and not decompressed by whoever read it.
    Packed,
    /// Encrypted by Dovecot's `mail_crypt`.
    Encrypted,
}

impl Unread {
    /// What it is, and a way that works.
    pub const fn words(self) -> &'static str {
        match self {
            Self::Pst => {
                "it is an Outlook data file (PST), which is not supported; convert it with \
                 `readpst -D -o DIRECTORY FILE` and import that directory"
            }
            Self::Dbox => {
                "it is in Dovecot's sdbox or mdbox format, which is not supported; convert it \
                 with `doveadm backup -u USER maildir:DIRECTORY` and import that Maildir"
            }
            Self::Archive => "it is an archive; extract it and import the directory",
            Self::Packed => {
                "it is still compressed; decompress it, or if a server sent it, enable the \
                 server's compression plugin"
            }
            Self::Encrypted => {
                "it is encrypted by Dovecot's mail_crypt plugin; import over IMAP from a Dovecot \
                 that has the key, or write a decrypted copy there with `doveadm -o \
                 plugin/mail_crypt_save_version=0 backup -u USER maildir:DIRECTORY` and import \
                 that"
            }
        }
    }
}

const PACKED: [&[u8]; 6] = [
    b"\x1f\x8b",
    b"BZh91AY&SY",
    b"\xfd7zXZ\0",
    b"\x28\xb5\x2f\xfd",
    b"\x04\x22\x4d\x18",
    b"Dovecot-LZ4",
];
const ARCHIVES: [&[u8]; 3] = [b"PK\x03\x04", b"7z\xbc\xaf\x27\x1c", b"Rar!\x1a\x07"];

/// Fields that mails have and settings, cards and calendars have not.
const FIELDS: [&str; 22] = [
    "bcc",
    "cc",
    "content-type",
    "date",
    "delivered-to",
    "envelope-to",
    "from",
    "in-reply-to",
    "message-id",
    "mime-version",
    "newsgroups",
    "received",
    "references",
    "reply-to",
    "resent-from",
    "return-path",
    "sender",
    "status",
    "subject",
    "to",
    "x-mozilla-status",
    "x-uidl",
];

impl Form {
    /// Of a file that begins so; a few kilobytes are enough.
    pub fn of(head: &[u8]) -> Self {
        let begins = |with: &&[u8]| head.starts_with(with);
        if head.starts_with(b"!BDN") {
            return Self::Unread(Unread::Pst);
        }
        if head.starts_with(b"CRYPTED\x03\x07") {
            return Self::Unread(Unread::Encrypted);
        }
        let is_tar = head.get(257..262) == Some(b"ustar") && !is_header(head);
        if ARCHIVES.iter().any(begins) || is_tar {
            return Self::Unread(Unread::Archive);
        }
        if PACKED.iter().any(begins) {
            return Self::Unread(Unread::Packed);
        }
        let Some(text) = head.iter().position(|byte| !matches!(byte, b'\r' | b'\n')) else {
            return Self::Empty;
        };
        let text = &head[text..];
        let (first, rest) = split_line(text);
        if is_dbox(first) {
            return Self::Unread(Unread::Dbox);
        }
        if first.starts_with(b"From ") && (from_line::date(first).is_some() || is_header(rest)) {
            return Self::Mbox;
        }
        let digits = first.trim_ascii_end();
        if !digits.is_empty() && digits.iter().all(u8::is_ascii_digit) && is_header(rest) {
            return Self::Emlx;
        }
        if is_header(text) {
            return Self::Mail;
        }
        // The end of a mail may stand before the first whole one, where a file was cut in pieces.
        let mut rest = rest;
        while !rest.is_empty() {
            let (line, next) = split_line(rest);
            if from_line::date(line).is_some() && is_header(next) {
                return Self::Mbox;
            }
            rest = next;
        }
        Self::Other
    }
}

/// `2 M1e C65a1b2c3`: version, size of a message's header, time of creation.
fn is_dbox(line: &[u8]) -> bool {
    let mut words = line.trim_ascii_end().split(|byte| *byte == b' ');
    let version = words.next().is_some_and(|word| matches!(word, [b'1'..=b'9']));
    let hex = |word: Option<&[u8]>, letter: u8| {
        word.and_then(|word| word.strip_prefix(&[letter]))
            .is_some_and(|hex| !hex.is_empty() && hex.iter().all(u8::is_ascii_hexdigit))
    };
    version && hex(words.next(), b'M') && hex(words.next(), b'C') && words.next().is_none()
}

/// The first line without its end, and what is behind it.
pub(crate) fn split_line(text: &[u8]) -> (&[u8], &[u8]) {
    let (line, rest) = match memchr::memchr(b'\n', text) {
        Some(at) => (&text[..at], &text[at + 1..]),
        None => (text, &text[text.len()..]),
    };
    (line.strip_suffix(b"\r").unwrap_or(line), rest)
}

/// The name of a line's header field (RFC 5322 2.2); none where it is no such line.
pub(crate) fn field_name(line: &[u8]) -> Option<&str> {
    let end = line.iter().position(|byte| *byte == b':')?;
    let name = line[..end].trim_ascii_end();
    let fits = !name.is_empty() && name.iter().all(|byte| (33..=126).contains(byte));
    fits.then(|| std::str::from_utf8(name).ok()).flatten()
}

/// The lines before the first empty one, without their endings.
pub(crate) fn header_lines(mut rest: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (line, next) = split_line(rest);
        rest = next;
        (!line.is_empty()).then_some(line)
    })
}

/// The first header field of this name, with the name and unfolded.
pub(crate) fn first_field(message: &[u8], name: &str) -> Option<Vec<u8>> {
    let is_named = |line: &[u8]| field_name(line).is_some_and(|it| it.eq_ignore_ascii_case(name));
    let mut lines = header_lines(message);
    let first = lines.find(|line| is_named(line))?;
    let folded = lines.take_while(|line| matches!(line, [b' ' | b'\t', ..]));
    Some(std::iter::once(first).chain(folded).flatten().copied().collect())
}

/// Whether a text begins with a mail's header: fields, one of them known. An mbox' own line may stand there.
pub(crate) fn is_header(text: &[u8]) -> bool {
    let mut rest = text;
    let mut fields = 0;
    while !rest.is_empty() {
        let (line, next) = split_line(rest);
        match line {
            [] => break,
            [b' ' | b'\t', ..] if fields > 0 => {}
            _ if fields == 0 && (line.starts_with(b">From ") || line.starts_with(b"From ")) => {}
            _ => {
                let Some(name) = field_name(line) else { return false };
                if FIELDS.binary_search(&name.to_ascii_lowercase().as_str()).is_ok() {
                    return true;
                }
                fields += 1;
            }
        }
        rest = next;
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_is_known_by_how_it_begins() {
        let tar = [&[b'a'; 257][..], b"ustar"].concat();
        for (head, form) in [
            (&b"Subject: a\n\nb"[..], Form::Mail),
            (b"X-Own: 1\r\n continued\r\nTO: b\r\n\r\n", Form::Mail),
            (b"\r\n\r\nMessage-ID: <1@a>\r\n", Form::Mail),
            (b">From a@b Thu\nSubject: b\n", Form::Mail),
            (b"From a@b Tue Mar 12 09:14:02 2024\nX: y\n", Form::Mbox),
            (b"From a\nSubject: b\n", Form::Mbox),
            (b"\nFrom - Tue Mar 12 09:14:02 2024\r\n", Form::Mbox),
            (b"the end\n\nFrom a Tue Mar 12 09:14:02 2024\nTo: b\n", Form::Mbox),
            (b"241       \nSubject: a\n", Form::Emlx),
            (b"", Form::Empty),
            (b"\r\n\n", Form::Empty),
            (b"!BDN\0", Form::Unread(Unread::Pst)),
            (b"2 M1e C65a1b2c3\n", Form::Unread(Unread::Dbox)),
            (b"PK\x03\x04", Form::Unread(Unread::Archive)),
            (&tar, Form::Unread(Unread::Archive)),
            (b"\xfd7zXZ\0", Form::Unread(Unread::Packed)),
            (b"From now on we write letters.\nDear all\n", Form::Other),
            (b"BEGIN:VCARD\nFN:Ann\nEND:VCARD\n", Form::Other),
            (b"# Read me\nSubject: b", Form::Other),
            (b"{\"from\":\"a\"}\n", Form::Other),
            (b"\0\0\0", Form::Other),
        ] {
            assert_eq!(Form::of(head), form, "{}", head.escape_ascii());
        }
    }

    #[test]
    fn known_fields_are_found_by_halves() {
        assert!(FIELDS.is_sorted());
    }
}
