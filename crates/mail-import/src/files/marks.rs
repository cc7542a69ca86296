//! What a source knows of a mail beside its content: flags, keywords, when it was received, labels.

use std::sync::LazyLock;

use jiff::Timestamp;
use mail_parser::{DateTime, HeaderForm, Message, MessageParser};

use crate::files::form::first_field;

/// Flags, keywords and date of a mail.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "IMAP has these five flags")]
pub struct Marks {
    /// It was read.
    pub seen: bool,
    /// It was answered.
    pub answered: bool,
    /// It was marked as important.
    pub flagged: bool,
    /// It is to be removed.
    pub deleted: bool,
    /// It is not finished.
    pub draft: bool,
    /// Whatever else it was marked with.
    pub keywords: Vec<String>,
    /// When it was received; none where nothing says it.
    pub received: Option<Timestamp>,
}

impl Marks {
    /// Sets a flag by its name in IMAP, or a keyword.
    pub fn set(&mut self, name: &str) {
        match name.to_ascii_lowercase().as_str() {
            "\\seen" => self.seen = true,
            "\\answered" => self.answered = true,
            "\\flagged" => self.flagged = true,
            "\\deleted" => self.deleted = true,
            "\\draft" => self.draft = true,
            _ => self.add_keyword(name),
        }
    }

    fn add_keyword(&mut self, name: &str) {
        let is_known = self.keywords.iter().any(|known| known.eq_ignore_ascii_case(name));
        // A keyword that a mailbox rejects is kept here, so that the import reports it.
        if !name.is_empty() && !name.starts_with('\\') && !is_known {
            self.keywords.push(name.to_owned());
        }
    }

    /// Of the name of a file in a Maildir: `1672646400.M1P77.mail:2,RSa`. Some systems cannot write a colon.
    pub fn of_maildir(name: &str, keywords: &[String]) -> Self {
        let mut marks = Self::default();
        let letters = [":2,", ";2,", "!2,"].iter().find_map(|sign| name.rsplit_once(sign));
        for letter in letters.map_or("", |(_, letters)| letters).chars() {
            match letter {
                'S' => marks.seen = true,
                'R' => marks.answered = true,
                'F' => marks.flagged = true,
                'T' => marks.deleted = true,
                'D' => marks.draft = true,
                'P' => marks.add_keyword("$Forwarded"),
                'a'..='z' => {
                    if let Some(name) = keywords.get(letter as usize - 'a' as usize) {
                        marks.add_keyword(name);
                    }
                }
                _ => {}
            }
        }
        marks
    }

    /// Of the list behind a mail in an `.emlx` file.
    pub fn of_emlx(list: &str) -> Self {
        let number = |key: &str| -> Option<i64> {
            let (_, behind) = list.split_once(&format!("<key>{key}</key>"))?;
            let (_, number) = behind.split_once('>')?;
            number.split_once(['<', '.'])?.0.trim().parse().ok()
        };
        let flags = number("flags").unwrap_or_default();
        let has = |bit: u32| flags >> bit & 1 == 1;
        let mut marks = Self {
            seen: has(0),
            deleted: has(1),
            answered: has(2),
            flagged: has(4),
            draft: has(6),
            received: number("date-received").and_then(|at| Timestamp::from_second(at).ok()),
            ..Self::default()
        };
        if has(8) {
            marks.add_keyword("$Forwarded");
        }
        marks
    }
}

/// What programs write into the header of a mail that they keep.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// Flags and keywords.
    pub marks: Marks,
    /// When the last server took it.
    pub taken: Option<Timestamp>,
    /// When it was written.
    pub written: Option<Timestamp>,
    /// Thunderbird removed it, and has not yet written the file anew.
    pub removed: bool,
    /// It is no mail: a program keeps its own numbers in it.
    pub internal: bool,
    /// The labels that Gmail gave it.
    pub labels: Option<Vec<String>>,
}

static PARSER: LazyLock<MessageParser> = LazyLock::new(|| {
    let parser = MessageParser::new().unknown_headers(HeaderForm::Ignore);
    let own = [
        "Status",
        "X-Status",
        "X-Keywords",
        "X-Mozilla-Status",
        "X-Mozilla-Keys",
        "X-Gmail-Labels",
        "X-IMAP",
        "X-IMAPbase",
    ];
    own.into_iter().fold(parser, |parser, name| parser.header(name, HeaderForm::Text))
});

/// Bytes of a header that are read.
const HEADER_MAX: usize = 256 << 10;

impl Kept {
    /// Reads the header of a mail.
    pub fn of(mail: &[u8]) -> Self {
        let Some(header) = PARSER.parse_headers(&mail[..mail.len().min(HEADER_MAX)]) else {
            return Self::default();
        };
        let mut kept = Self::default();
        let marks = &mut kept.marks;
        marks.seen = text(&header, "Status").contains('R');
        for letter in text(&header, "X-Status").chars() {
            match letter {
                'A' => marks.answered = true,
                'F' => marks.flagged = true,
                'T' => marks.draft = true,
                'D' => marks.deleted = true,
                _ => {}
            }
        }
        let mozilla = u32::from_str_radix(text(&header, "X-Mozilla-Status").trim(), 16);
        let mozilla = mozilla.unwrap_or_default();
        marks.seen |= mozilla & 1 != 0;
        marks.answered |= mozilla & 2 != 0;
        marks.flagged |= mozilla & 4 != 0;
        kept.removed = mozilla & 8 != 0;
        if mozilla & 0x1000 != 0 {
            marks.add_keyword("$Forwarded");
        }
        for keys in [text(&header, "X-Keywords"), text(&header, "X-Mozilla-Keys")] {
            keys.split([' ', ',']).for_each(|key| marks.add_keyword(key));
        }
        kept.taken = taken(mail);
        kept.written = timestamp(header.date());
        let subject = header.subject().unwrap_or_default();
        let counts = !text(&header, "X-IMAP").is_empty() || !text(&header, "X-IMAPbase").is_empty();
        kept.internal = counts && subject.ends_with("FOLDER INTERNAL DATA");
        let labels = text(&header, "X-Gmail-Labels");
        if !labels.is_empty() {
            let names = labels.split(',').map(|name| name.trim().trim_matches('"').to_owned());
            kept.labels = Some(names.filter(|name| !name.is_empty()).collect());
        }
        kept
    }
}

/// When the last server took a message, and when it was written, as far as its header tells.
pub(crate) fn dates_in_header(mail: &[u8]) -> impl Iterator<Item = Timestamp> + use<> {
    let Kept { taken, written, .. } = Kept::of(mail);
    taken.into_iter().chain(written)
}

fn text<'h>(header: &'h Message<'_>, name: &'static str) -> &'h str {
    header.headers().value(name).and_then(|it| it.as_text()).unwrap_or_default()
}

/// What the topmost `Received` says: the last server writes it, with the date behind the last semicolon.
fn taken(mail: &[u8]) -> Option<Timestamp> {
    let field = first_field(&mail[..mail.len().min(HEADER_MAX)], "Received")?;
    let text = String::from_utf8_lossy(&field);
    let (_, date) = text.rsplit_once(';')?;
    timestamp(DateTime::parse_rfc822(date.trim()))
}

fn timestamp(date: Option<DateTime>) -> Option<Timestamp> {
    let date = date.filter(|date| date.is_valid())?;
    Timestamp::from_second(date.to_timestamp()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keywords(marks: &Marks) -> Vec<&str> {
        marks.keywords.iter().map(String::as_str).collect()
    }

    #[test]
    fn a_maildirs_names_say_the_flags() {
        let names = ["$Work".to_owned(), "later".to_owned()];
        let marks = Marks::of_maildir("1672.M1P7.mail,S=21:2,FPRSb", &names);
        assert!(marks.seen && marks.answered && marks.flagged && !marks.draft && !marks.deleted);
        assert_eq!(keywords(&marks), ["$Forwarded", "later"]);
        assert!(Marks::of_maildir("1;2,D", &names).draft);
        assert_eq!(Marks::of_maildir("1.a", &names), Marks::default());
    }

    #[test]
    fn an_emlx_says_flags_and_date_behind_the_mail() {
        let list = "<dict>\n<key>date-received</key>\n<integer>1706857200</integer>\n<key>flags</key>\n\
                    <integer>8590195713</integer>";
        let marks = Marks::of_emlx(list);
        assert!(marks.seen && !marks.deleted && !marks.flagged);
        assert_eq!(marks.received.map(Timestamp::as_second), Some(1_706_857_200));
    }

    #[test]
    fn the_fields_of_mail_programs_are_read() {
        let kept = Kept::of(
            b"Status: RO\r\nX-Status: AF\r\nX-Keywords: $Work later\r\nReceived: by a [127.0.0.1]\r\n\tfor <a@b>; Tue, 12 Mar 2024 05:14:02 -0400 (EDT)\r\n\
              Received: by b; Mon, 1 Jan 2024 00:00:00 +0000\r\n\
              Date: Mon, 11 Mar 2024 09:14:02 +0000\r\n\r\nStatus: D",
        );
        assert!(kept.marks.seen && kept.marks.answered && kept.marks.flagged && !kept.removed);
        assert_eq!(keywords(&kept.marks), ["$Work", "later"]);
        assert_eq!(kept.taken.expect("a date").to_string(), "2024-03-12T09:14:02Z");
        assert_eq!(kept.written.expect("a date").to_string(), "2024-03-11T09:14:02Z");
        let kept =
            Kept::of(b"X-Mozilla-Status: 100b\nX-Mozilla-Keys: $label1      \nSubject: a\n\n");
        assert!(kept.removed && kept.marks.seen && kept.marks.answered);
        assert_eq!(keywords(&kept.marks), ["$Forwarded", "$label1"]);
        assert_eq!((kept.taken, kept.written), (None, None));
        let kept = Kept::of(b"X-Gmail-Labels: =?UTF-8?Q?Gesendet,Ge=C3=B6ffnet,\"A/B\"?=\n\n");
        assert_eq!(kept.labels.expect("labels"), ["Gesendet", "Geöffnet", "A/B"]);
        let internal =
            b"Subject: DON'T DELETE THIS MESSAGE -- FOLDER INTERNAL DATA\nX-IMAP: 1 2\n\n";
        assert!(Kept::of(internal).internal);
    }
}
