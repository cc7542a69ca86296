//! Reads the mails of one file.

use std::io::{self, BufRead as _, Read as _};
use std::path::Path;

use jiff::Timestamp;
use mail_parser::MessageParser;

use crate::files::check::{Defect, check_message};
use crate::files::form::Form;
use crate::files::gmail;
use crate::files::index::{Exported, Index};
use crate::files::input::{self, Opened};
use crate::files::item::{Item, LeftOut, Mail};
use crate::files::listing::why;
use crate::files::maildir::{self, Numbers};
use crate::files::marks::{Kept, Marks};
use crate::files::mbox::{Entry, Mails};

/// What a file is to be taken for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Kind {
    /// By its place and its content.
    #[default]
    Auto,
    /// Many mails.
    Mbox,
    /// One mail, whatever text it begins with.
    Mail,
}

/// What the source says of the size of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Size {
    Unknown,
    /// The name of its file states it. Its line endings may have been shortened since.
    InName(u64),
    /// An export wrote this many bytes, whatever they are; 0 if it did not record them.
    Exported(u64),
}

/// A file that may hold mail.
pub(crate) struct MailFile<'a> {
    pub path: &'a Path,
    /// Files with the same number are one folder of the source.
    pub holder: u32,
    /// The folder of its mails if it holds many; levels from the top, `INBOX` for the inbox.
    pub many: &'a [String],
    /// The folder of its mail if it holds one.
    pub one: &'a [String],
    /// Somebody named this very file, so it should hold mail.
    pub named: bool,
    /// What its place says: it is a mail, and has these marks.
    pub marks: Option<Marks>,
    pub size: Size,
    /// What an export wrote beside it.
    pub index: Option<Index>,
    /// An export wrote it: what the mail says of itself (dates, labels, flags) counts for nothing.
    pub exported: bool,
    /// The numbers of its folder, and its own UID in it; 0: nobody knows.
    pub numbers: Option<(Numbers, u32)>,
}

/// The first mail was sent in 1971.
const SECONDS_MIN: i64 = 365 * 24 * 60 * 60;
/// Bytes of the list behind a mail in an `.emlx` file.
const LIST_MAX: u64 = 1 << 20;

const EMPTY: &str = "the file is empty";
const UNKNOWN: &str = "it is neither mail nor a known metadata file; if it does not matter, pass \
                       over it with --exclude-path";
const DANGLING: &str = "it is a link to nothing; restore its target, or pass over it with \
                        --exclude-path";
const UNFINISHED: &str = "the file ends in the middle of the message";
const PARTIAL: &str = "its attachments are stored in separate files; use `Export Mailbox` in \
                       Apple Mail to export complete messages";
const FRAGMENT: &str = "bytes before the first message belong to a message that starts in another \
                        file; join the files and import the result";
pub(crate) const CHANGED: &str = "it changed while it was being read, so messages may have been \
                                  missed; stop deliveries and logins before the last run";
const CUT: &str = "the file ends at the start of a message";

impl Item {
    fn left_out(origin: String, why: impl Into<String>) -> Self {
        Self::LeftOut(LeftOut { origin, why: why.into() })
    }

    fn skipped(origin: String, why: impl ToString) -> Self {
        Self::Skipped(LeftOut { origin, why: why.to_string() })
    }

    fn too_large(origin: String, bytes: u64, limit: u64) -> Self {
        let mebi = |bytes: u64| bytes.div_ceil(1 << 20);
        Self::skipped(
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
    is_in_mbox: bool,
}

impl<'a> MailFile<'a> {
    /// A file of which only its folder is known.
    pub fn new(path: &'a Path, holder: u32, folder: &'a [String]) -> Self {
        Self {
            path,
            holder,
            many: folder,
            one: folder,
            named: false,
            marks: None,
            size: Size::Unknown,
            index: None,
            exported: false,
            numbers: None,
        }
    }

    /// Hands over what is in this file, until `take` says that it has enough. A mail of more than `limit` bytes
    /// is left out.
    pub fn read(mut self, kind: Kind, limit: u64, take: &mut dyn FnMut(Item) -> bool) {
        if let Err(error) = self.read_as(kind, limit, take) {
            let is_dangling = error.kind() == io::ErrorKind::NotFound && self.path.is_symlink();
            let why = if is_dangling { DANGLING.to_owned() } else { why(&error) };
            take(match self.marks {
                Some(_) => Item::skipped(self.origin(), why),
                None => Item::left_out(self.origin(), why),
            });
        }
    }

    fn read_as(
        &mut self,
        kind: Kind,
        limit: u64,
        take: &mut dyn FnMut(Item) -> bool,
    ) -> io::Result<()> {
        if !self.path.metadata()?.is_file() {
            // A socket or a pipe stores nothing.
            take(Item::Metadata(1));
            return Ok(());
        }
        if self.marks.is_some() || kind == Kind::Mail {
            take(self.one(input::open_mail(self.path)?, kind, limit)?);
            return Ok(());
        }
        let opened = input::open(self.path)?;
        let path = self.path;
        let ends =
            |ending: &str| path.extension().is_some_and(|it| it.eq_ignore_ascii_case(ending));
        let item = match opened.form {
            _ if kind == Kind::Mbox => return self.many(opened, limit, take),
            Form::Mbox if !ends("eml") => return self.many(opened, limit, take),
            Form::Mail | Form::Mbox => self.one(opened, kind, limit)?,
            Form::Emlx if self.origin().ends_with(".partial.emlx") => {
                Item::skipped(self.origin(), PARTIAL)
            }
            Form::Emlx => self.emlx(opened, limit)?,
            Form::Unread(form) => Item::left_out(self.origin(), form.words()),
            Form::Empty if self.exported => return self.many(opened, limit, take),
            Form::Empty if self.named || ends("eml") => Item::left_out(self.origin(), EMPTY),
            Form::Other if self.named || ends("eml") || ends("mbox") => {
                Item::left_out(self.origin(), Defect::NoHeader.to_string())
            }
            Form::Other => Item::left_out(self.origin(), UNKNOWN),
            // Only the start has been seen, and a compressed file may fail after it.
            Form::Empty => {
                let mut rest = Vec::new();
                opened.text.take(limit).read_to_end(&mut rest)?;
                match rest.trim_ascii() {
                    [] => Item::Metadata(1),
                    _ => Item::left_out(self.origin(), UNKNOWN),
                }
            }
        };
        take(item);
        Ok(())
    }

    fn origin(&self) -> String {
        self.path.display().to_string()
    }

    fn bytes(&self) -> u64 {
        self.path.metadata().map_or(0, |facts| facts.len())
    }

    fn one(&self, mut opened: Opened, kind: Kind, limit: u64) -> io::Result<Item> {
        let mut content = Vec::new();
        opened.text.by_ref().take(limit + 1).read_to_end(&mut content)?;
        if content.len() as u64 > limit {
            return Ok(Item::too_large(self.origin(), self.bytes().max(limit + 1), limit));
        }
        if self.marks.is_none() {
            // Some programs put an empty line before a mail that they save.
            let begin = content.iter().position(|byte| !matches!(byte, b'\r' | b'\n'));
            content.drain(..begin.unwrap_or(0));
        }
        let uid = self.numbers.map_or(0, |(_, uid)| uid);
        if let Some(why) = defect(&content, self.size, kind) {
            return Ok(Item::skipped(self.origin(), why));
        }
        let beside = Beside {
            folder: self.one,
            marks: self.marks.clone(),
            separator: None,
            uid,
            is_in_mbox: false,
        };
        let kept = Kept::of(&content);
        Ok(self.mail(self.origin(), content, kept, beside, self.bytes()))
    }

    fn emlx(&self, mut opened: Opened, limit: u64) -> io::Result<Item> {
        let mut first = Vec::new();
        opened.text.read_until(b'\n', &mut first)?;
        let told = std::str::from_utf8(first.trim_ascii()).ok().and_then(|text| text.parse().ok());
        let bytes: u64 = told.unwrap_or(u64::MAX);
        if bytes > limit {
            return Ok(Item::too_large(self.origin(), self.bytes().max(limit + 1), limit));
        }
        let mut content = Vec::new();
        opened.text.by_ref().take(bytes).read_to_end(&mut content)?;
        if (content.len() as u64) < bytes {
            return Ok(Item::skipped(self.origin(), UNFINISHED));
        }
        if let Some(why) = defect(&content, Size::Unknown, Kind::Auto) {
            return Ok(Item::skipped(self.origin(), why));
        }
        let mut list = Vec::new();
        opened.text.by_ref().take(LIST_MAX).read_to_end(&mut list)?;
        let marks = Some(Marks::of_emlx(&String::from_utf8_lossy(&list)));
        let kept = Kept::of(&content);
        let beside = Beside { folder: self.one, marks, separator: None, uid: 0, is_in_mbox: false };
        Ok(self.mail(self.origin(), content, kept, beside, self.bytes()))
    }

    fn many(
        &mut self,
        opened: Opened,
        limit: u64,
        take: &mut dyn FnMut(Item) -> bool,
    ) -> io::Result<()> {
        let most = usize::try_from(limit).unwrap_or(usize::MAX);
        let mails = match self.index {
            Some(_) => Mails::exact(opened.text, most),
            None => Mails::new(opened.text, most),
        };
        let (mut place, before) = (0, maildir::changed(self.path));
        for entry in mails {
            let item = match entry {
                Ok(Entry::Fragment(bytes)) => {
                    Item::left_out(self.origin(), format!("{bytes} {FRAGMENT}"))
                }
                Ok(entry) => {
                    place += 1;
                    let exported = self.index.as_mut().and_then(Index::next);
                    self.entry(place, entry, exported, limit)
                }
                Err(error) => {
                    take(Item::left_out(self.place(place + 1), why(&error)));
                    return Ok(());
                }
            };
            if !take(item) {
                return Ok(());
            }
        }
        if let Some(why) = self.index.take().and_then(Index::missing) {
            take(Item::left_out(self.origin(), why));
        }
        if maildir::changed(self.path) != before {
            take(Item::left_out(self.origin(), CHANGED));
        }
        Ok(())
    }

    /// The n-th mail, as people count.
    fn place(&self, place: usize) -> String {
        format!("{} mail {place}", self.path.display())
    }

    fn entry(&self, place: usize, entry: Entry, exported: Option<Exported>, limit: u64) -> Item {
        let origin = self.place(place);
        let (mut content, separator) = match entry {
            Entry::Mail(content, _) if content.is_empty() => return Item::skipped(origin, CUT),
            Entry::Mail(content, separator) => (content, separator),
            Entry::Fragment(bytes) | Entry::TooLarge(bytes) => {
                return Item::too_large(origin, bytes, limit);
            }
        };
        let kept = Kept::of(&content);
        if (kept.removed || kept.internal) && !self.exported {
            return if kept.removed { Item::Deleted(1) } else { Item::Metadata(1) };
        }
        if exported.as_ref().is_some_and(|it| it.size + 1 == content.len() as u64) {
            content.pop();
        }
        let size = exported.as_ref().map_or(Size::Unknown, |it| Size::Exported(it.size));
        if let Some(why) = defect(&content, size, Kind::Auto) {
            return Item::skipped(origin, why);
        }
        if exported.is_none() && is_unfinished(&content) {
            return Item::skipped(origin, UNFINISHED);
        }
        let uid = exported.as_ref().map_or(0, |it| it.uid);
        let marks = exported.map(|it| it.marks);
        let weight = content.len() as u64;
        self.mail(
            origin,
            content,
            kept,
            Beside { folder: self.many, marks, separator, uid, is_in_mbox: true },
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
        let Beside { folder, marks, separator, uid, is_in_mbox } = beside;
        // A sender can write labels too, so they count only where nothing else gives the folder.
        let has_place = marks.is_some() || self.exported;
        let mut marks = marks.unwrap_or(kept.marks);
        let folders = match &kept.labels {
            Some(labels) if !has_place => gmail::apply(labels, &mut marks),
            _ => vec![folder.to_vec()],
        };
        // A clock that was never set says 1970, and some programs write years of three digits.
        let is_date = |at: &Timestamp| at.as_second() > SECONDS_MIN;
        let dates = [marks.received, kept.taken, separator, kept.written, self.changed()];
        let exact = marks.received.filter(|_| self.exported);
        marks.received = exact.or_else(|| dates.into_iter().flatten().find(is_date));
        let numbers = self.numbers.map(|(numbers, _)| (numbers, uid));
        let is_from_mbox = is_in_mbox && !self.exported;
        let mail = Mail { origin, folders, marks, numbers, content, weight, is_from_mbox };
        Item::Mail(Box::new(mail), self.holder)
    }

    /// When the file was written last: better than nothing.
    fn changed(&self) -> Option<Timestamp> {
        Timestamp::try_from(maildir::changed(self.path)?).ok()
    }
}

/// Why these bytes are not the message that the source has, if they are not.
fn defect(content: &[u8], size: Size, kind: Kind) -> Option<String> {
    let bytes = content.len() as u64;
    if size == Size::Exported(bytes) && bytes > 0 {
        return None;
    }
    match check_message(content) {
        Err(Defect::NoHeader | Defect::Substitute) if kind == Kind::Mail => {}
        Err(defect) => return Some(defect.to_string()),
        Ok(()) => {}
    }
    let (stated, slack) = match size {
        Size::Unknown => return None,
        Size::InName(stated) => {
            let ends = memchr::memchr_iter(b'\n', content).count();
            (stated, ends - memchr::memmem::find_iter(content, b"\r\n").count())
        }
        Size::Exported(stated) => (stated, 0),
    };
    let is_complete = bytes >= stated || bytes + slack as u64 == stated || kind == Kind::Mail;
    (!is_complete).then(|| {
        "it is shorter than its name or index states, so it is truncated; restore it from a \
         backup, or use --format eml to import it as it is"
            .to_owned()
    })
}

/// Whether the last message of an mbox stops inside a line of its header or of an open multipart.
fn is_unfinished(content: &[u8]) -> bool {
    if content.ends_with(b"\n") {
        return false;
    }
    let has = |text: &[u8]| memchr::memmem::find(content, text).is_some();
    let header = MessageParser::new().parse_headers(content);
    let boundary =
        header.as_ref().and_then(|it| it.root_part().content_type()?.attribute("boundary"));
    !(has(b"\n\n") || has(b"\n\r\n"))
        || boundary.is_some_and(|boundary| !has(format!("--{boundary}--").as_bytes()))
}

#[cfg(test)]
#[path = "read_test.rs"]
pub(crate) mod tests;
