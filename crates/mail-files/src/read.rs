//! Reads the mails of one file.

use std::io::{self, BufRead as _, Read as _};

use jiff::Timestamp;

use crate::form::Form;
use crate::gmail;
use crate::input::{self, Opened};
use crate::maildir::Numbers;
use crate::marks::{Kept, Marks};
use crate::mbox::{Entry, Mails};
use crate::tree::{LeftOut, MailFile, why};

/// What a file is to be taken for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Kind {
    /// By its place and its content.
    #[default]
    Auto,
    /// Many mails.
    Mbox,
    /// One mail, whatever it begins with.
    Mail,
}

/// A mail, and all that its source knows of it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Mail {
    /// The file, and the place in it where there are several.
    pub origin: String,
    /// The folders that it is in, levels from the top; mostly one.
    pub folders: Vec<Vec<String>>,
    /// Flags, keywords, date.
    pub marks: Marks,
    /// The numbers of its folder on the server that it comes from, and its UID there; 0: nobody knows.
    pub numbers: Option<(Numbers, u32)>,
    /// The bytes of the mail.
    pub content: Vec<u8>,
    /// Bytes of the file that are read once this mail is done.
    pub weight: u64,
}

/// What a file has in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// A mail.
    Mail(Box<Mail>),
    /// Mail that is there and cannot be read.
    LeftOut(LeftOut),
    /// No mail, or one that its owner removed.
    PassedOver,
}

/// The first mail was sent in 1971.
const SECONDS_MIN: i64 = 365 * 24 * 60 * 60;
/// Bytes of the list behind a mail in an `.emlx` file.
const LIST_MAX: u64 = 1 << 20;

const EMPTY: &str = "the file is empty";
const NO_MAIL: &str = "it does not start with a header field, so it is not a message";
const PARTIAL: &str = "its attachments are stored in separate files; use `Export Mailbox` in \
                       Apple Mail to export complete messages";
const FRAGMENT: &str = "bytes before the first message belong to a message that starts in another \
                        file; join the files and import the result";
const CUT: &str = "the file ends at the start of a message";

impl Item {
    fn left_out(origin: String, why: impl Into<String>) -> Self {
        Self::LeftOut(LeftOut { origin, why: why.into() })
    }

    fn too_large(origin: String, bytes: u64, limit: u64) -> Self {
        let mebi = |bytes: u64| bytes.div_ceil(1 << 20);
        Self::left_out(
            origin,
            format!(
                "it is {} MiB, and the limit for a message is {} MiB",
                mebi(bytes),
                mebi(limit)
            ),
        )
    }
}

/// What is known of a mail from outside of it.
struct Beside<'a> {
    folder: &'a [String],
    marks: Option<Marks>,
    /// The date in front of it.
    separator: Option<Timestamp>,
    /// Its UID where it comes from; 0: nobody knows.
    uid: u32,
}

impl MailFile {
    /// Hands over what is in this file, until `take` says that it has enough. A mail of more than `limit` bytes
    /// is left out.
    pub fn read(&self, kind: Kind, limit: u64, mut take: impl FnMut(Item) -> bool) {
        if let Err(error) = self.read_as(kind, limit, &mut take) {
            take(Item::left_out(self.origin(), why(&error)));
        }
    }

    fn read_as(
        &self,
        kind: Kind,
        limit: u64,
        take: &mut dyn FnMut(Item) -> bool,
    ) -> io::Result<()> {
        if self.marks.is_some() || kind == Kind::Mail {
            let opened = input::open_mail(&self.path)?;
            let item = match opened.form {
                Form::Unread(form) if kind == Kind::Auto => {
                    Item::left_out(self.origin(), form.words())
                }
                _ => self.one(opened, limit)?,
            };
            take(item);
            return Ok(());
        }
        let opened = input::open(&self.path)?;
        let ends =
            |ending: &str| self.path.extension().is_some_and(|it| it.eq_ignore_ascii_case(ending));
        let item = match opened.form {
            _ if kind == Kind::Mbox => return self.many(opened, limit, take),
            Form::Mbox if !ends("eml") => return self.many(opened, limit, take),
            Form::Mail | Form::Mbox => self.one(opened, limit)?,
            Form::Emlx if self.origin().ends_with(".partial.emlx") => {
                Item::left_out(self.origin(), PARTIAL)
            }
            Form::Emlx => self.emlx(opened, limit)?,
            Form::Unread(form) => Item::left_out(self.origin(), form.words()),
            Form::Empty if self.named || ends("eml") => Item::left_out(self.origin(), EMPTY),
            Form::Other if self.named || ends("eml") || ends("mbox") => {
                Item::left_out(self.origin(), NO_MAIL)
            }
            Form::Empty | Form::Other => Item::PassedOver,
        };
        take(item);
        Ok(())
    }

    fn origin(&self) -> String {
        self.path.display().to_string()
    }

    fn one(&self, mut opened: Opened, limit: u64) -> io::Result<Item> {
        let mut content = Vec::new();
        opened.text.by_ref().take(limit + 1).read_to_end(&mut content)?;
        if content.len() as u64 > limit {
            return Ok(Item::too_large(self.origin(), self.size, limit));
        }
        if self.marks.is_none() {
            // Some programs put an empty line before a mail that they save.
            let begin = content.iter().position(|byte| !matches!(byte, b'\r' | b'\n'));
            content.drain(..begin.unwrap_or(0));
        }
        let uid = self.numbers.map_or(0, |(_, uid)| uid);
        let beside = Beside { folder: &self.one, marks: self.marks.clone(), separator: None, uid };
        let kept = Kept::of(&content);
        Ok(self.mail(self.origin(), content, kept, beside, self.size))
    }

    fn emlx(&self, mut opened: Opened, limit: u64) -> io::Result<Item> {
        let mut first = Vec::new();
        opened.text.read_until(b'\n', &mut first)?;
        let told = std::str::from_utf8(first.trim_ascii()).ok().and_then(|text| text.parse().ok());
        let bytes: u64 = told.unwrap_or(u64::MAX);
        if bytes > limit {
            return Ok(Item::too_large(self.origin(), self.size, limit));
        }
        let mut content = Vec::new();
        opened.text.by_ref().take(bytes).read_to_end(&mut content)?;
        if (content.len() as u64) < bytes {
            return Ok(Item::left_out(self.origin(), "the file ends in the middle of the message"));
        }
        let mut list = Vec::new();
        opened.text.by_ref().take(LIST_MAX).read_to_end(&mut list)?;
        let marks = Some(Marks::of_emlx(&String::from_utf8_lossy(&list)));
        let kept = Kept::of(&content);
        let beside = Beside { folder: &self.one, marks, separator: None, uid: 0 };
        Ok(self.mail(self.origin(), content, kept, beside, self.size))
    }

    fn many(
        &self,
        opened: Opened,
        limit: u64,
        take: &mut dyn FnMut(Item) -> bool,
    ) -> io::Result<()> {
        let most = usize::try_from(limit).unwrap_or(usize::MAX);
        let mails = match self.index {
            Some(_) => Mails::exact(opened.text, most),
            None => Mails::new(opened.text, most),
        };
        let mut place = 0;
        for entry in mails {
            let item = match entry {
                Ok(Entry::Fragment(bytes)) => {
                    Item::left_out(self.origin(), format!("{bytes} {FRAGMENT}"))
                }
                Ok(entry) => {
                    place += 1;
                    self.entry(place, entry, limit)
                }
                Err(error) => {
                    take(Item::left_out(self.place(place + 1), why(&error)));
                    break;
                }
            };
            if !take(item) {
                break;
            }
        }
        Ok(())
    }

    /// The n-th mail, as people count.
    fn place(&self, place: usize) -> String {
        format!("{} mail {place}", self.path.display())
    }

    fn entry(&self, place: usize, entry: Entry, limit: u64) -> Item {
        let origin = self.place(place);
        let (mut content, separator) = match entry {
            Entry::Mail(content, _) if content.is_empty() => return Item::left_out(origin, CUT),
            Entry::Mail(content, separator) => (content, separator),
            Entry::Fragment(bytes) | Entry::TooLarge(bytes) => {
                return Item::too_large(origin, bytes, limit);
            }
        };
        let kept = Kept::of(&content);
        if (kept.removed || kept.internal) && !self.exported {
            return Item::PassedOver;
        }
        let exported = self.index.as_ref().and_then(|index| index.at(place - 1));
        if exported.is_some_and(|it| it.size + 1 == content.len() as u64) {
            content.pop();
        }
        let marks = exported.map(|it| it.marks.clone());
        let uid = exported.map_or(0, |it| it.uid);
        let weight = content.len() as u64;
        self.mail(
            origin,
            content,
            kept,
            Beside { folder: &self.many, marks, separator, uid },
            weight,
        )
    }

    fn mail(
        &self,
        origin: String,
        content: Vec<u8>,
        kept: Kept,
        beside: Beside<'_>,
        weight: u64,
    ) -> Item {
        let Beside { folder, marks, separator, uid } = beside;
        let mut marks = marks.unwrap_or(kept.marks);
        let folders = match &kept.labels {
            Some(labels) if !self.exported => gmail::apply(labels, &mut marks),
            _ => vec![folder.to_vec()],
        };
        // A clock that was never set says 1970, and some programs write years of three digits.
        let is_date = |at: &Timestamp| at.as_second() > SECONDS_MIN;
        let dates = [marks.received, kept.taken, separator, kept.written, self.changed()];
        let exact = marks.received.filter(|_| self.exported);
        marks.received = exact.or_else(|| dates.into_iter().flatten().find(is_date));
        let numbers = self.numbers.map(|(numbers, _)| (numbers, uid));
        Item::Mail(Box::new(Mail { origin, folders, marks, numbers, content, weight }))
    }

    /// When the file was written last: better than nothing.
    fn changed(&self) -> Option<Timestamp> {
        let changed = self.path.metadata().and_then(|facts| facts.modified()).ok()?;
        Timestamp::try_from(changed).ok()
    }
}

#[cfg(test)]
#[path = "read_test.rs"]
mod tests;
