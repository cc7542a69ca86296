//! What reading a source yields, and the count of its files.

use std::path::Path;

use serde::Serialize;

use crate::files::listing::files_at;
use crate::files::maildir::Numbers;
use crate::files::marks::Marks;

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
    /// It comes from an mbox file that is not an export, so a program may have added fields to it.
    pub is_from_mbox: bool,
}

/// Something that is there and is not read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftOut {
    /// Which file, and the place in it.
    pub origin: String,
    /// Why, and what helps.
    pub why: String,
}

impl LeftOut {
    pub(crate) fn at(path: &Path, why: impl ToString) -> Self {
        Self { origin: path.display().to_string(), why: why.to_string() }
    }
}

/// What a source has in it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// A message and its holder. Messages with the same holder are one folder of the source, so two
    /// identical ones are two messages.
    Mail(Box<Mail>, u32),
    /// A message that cannot be imported.
    Skipped(LeftOut),
    /// A file or directory that may contain messages and cannot be imported.
    LeftOut(LeftOut),
    /// This many files or entries that a program keeps for itself.
    Metadata(u64),
    /// This many messages or files that their owner deleted.
    Deleted(u64),
    /// A folder or path that the operator excluded.
    Excluded(String),
    /// A path that leads to the mail of another user.
    Foreign(String),
}

/// The files of a source. They are counted when they are found, and again by their outcome.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Tally {
    /// All files.
    pub found: u64,
    /// Files whose messages were all read.
    pub read: u64,
    /// Metadata and excluded files.
    pub ignored: u64,
    /// Files that are named as skipped, or are in a directory that is.
    pub skipped: u64,
}

/// The outcomes that are settled before any message is read.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    /// What was left out, and why.
    pub items: Vec<Item>,
    /// The count of files so far.
    pub tally: Tally,
}

impl Ledger {
    /// Records this many files that are not read, with the item that explains it.
    pub(crate) fn add(&mut self, files: u64, item: Item) {
        self.tally.found += files;
        match item {
            Item::LeftOut(_) | Item::Skipped(_) => self.tally.skipped += files,
            _ => self.tally.ignored += files,
        }
        match (self.items.last_mut(), item) {
            (Some(Item::Metadata(sum)), Item::Metadata(more)) => *sum += more,
            (_, item) => self.items.push(item),
        }
    }

    pub(crate) fn metadata(&mut self, path: &Path) {
        let files = files_at(path);
        self.add(files, Item::Metadata(files));
    }

    pub(crate) fn exclude(&mut self, path: &Path) {
        self.add(files_at(path), Item::Excluded(path.display().to_string()));
    }

    pub(crate) fn leave_out(&mut self, path: &Path, why: impl ToString) {
        self.add(files_at(path), Item::LeftOut(LeftOut::at(path, why)));
    }
}
