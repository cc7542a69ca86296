//! What `dagctl mail export` writes beside mails: one object a line.
//!
//! `X.index.json` has flags and dates of the mails in X, a folder of single mails or an mbox;
//! `folders.index.json` says which folder each place of an export was.

use std::collections::HashMap;
use std::iter::Peekable;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::files::input;
use crate::files::maildir::Numbers;
use crate::files::marks::Marks;

/// How these files are called.
pub const INDEX_ENDING: &str = ".index.json";

#[derive(Deserialize)]
struct Line {
    uid: u32,
    #[serde(default)]
    size: u64,
    #[serde(default)]
    flags: Vec<String>,
    #[serde(default)]
    internal_date: Option<String>,
}

#[derive(Deserialize)]
struct FolderLine {
    path: String,
    place: PathBuf,
    #[serde(default)]
    uid_validity: u32,
    #[serde(default)]
    uid_next: u32,
    #[serde(default)]
    highest_modseq: u64,
    #[serde(default)]
    special_use: Option<String>,
    #[serde(default)]
    subscribed: Option<bool>,
    #[serde(default)]
    has_manifest: bool,
}

/// What a source knows of a folder beside its mails.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct FolderFacts {
    /// What mail programs know it by.
    pub numbers: Option<Numbers>,
    /// What it is for, by the name of the value in Holdfast's API.
    pub special_use: Option<String>,
    /// Whether mail programs show it.
    pub subscribed: Option<bool>,
}

/// A folder of an export.
#[derive(Debug, Clone)]
pub struct ExportedFolder {
    /// Its names from the top.
    pub levels: Vec<String>,
    /// What else is known of it.
    pub facts: FolderFacts,
    /// The export was written with a manifest.
    pub has_manifest: bool,
}

/// What is known of a mail that was exported.
#[derive(Debug)]
pub struct Exported {
    /// Its UID.
    pub uid: u32,
    /// Bytes of the mail: an mbox adds an end to a last line that has none.
    pub size: u64,
    /// Flags, keywords, date.
    pub marks: Marks,
}

/// The mails of one folder. It is read once, in its order.
pub struct Index {
    mails: Peekable<Box<dyn Iterator<Item = Exported>>>,
    /// Mails that were passed over, because nothing asked for them.
    passed: usize,
}

impl Index {
    /// The index of a folder or an mbox; none where there is none that can be read.
    pub fn beside(path: &Path) -> Option<Self> {
        let mut name = path.as_os_str().to_owned();
        name.push(INDEX_ENDING);
        let mails: Box<dyn Iterator<Item = Exported>> =
            Box::new(lines::<Line>(Path::new(&name))?.map(|line| {
                let received = line.internal_date.and_then(|date| date.parse::<Timestamp>().ok());
                let mut marks = Marks { received, ..Marks::default() };
                line.flags.iter().for_each(|flag| marks.set(flag));
                Exported { uid: line.uid, size: line.size, marks }
            }));
        Some(Self { mails: mails.peekable(), passed: 0 })
    }

    /// Of the next mail of an mbox.
    pub fn next(&mut self) -> Option<Exported> {
        self.mails.next()
    }

    /// Of the mail with this UID, which is higher than those asked for before.
    pub fn with_uid(&mut self, uid: u32) -> Option<Exported> {
        while self.mails.next_if(|mail| mail.uid < uid).is_some() {
            self.passed += 1;
        }
        self.mails.next_if(|mail| mail.uid == uid)
    }

    /// Explains the mails that nothing asked for, if there are any.
    pub fn missing(self) -> Option<String> {
        let missing = self.passed + self.mails.count();
        (missing > 0).then(|| {
            format!(
                "it lacks {missing} of the messages that its {INDEX_ENDING} file lists; copy the \
                 export again, or delete their lines if they were removed on purpose"
            )
        })
    }
}

/// Whether a directory is the top of an exported mailbox.
pub fn is_export(root: &Path) -> bool {
    !folders(root).is_empty()
}

/// Why a file that is named like an index cannot be used, if it cannot.
pub fn fault(path: &Path) -> Option<&'static str> {
    let is_index = path.as_os_str().as_encoded_bytes().ends_with(INDEX_ENDING.as_bytes());
    (is_index && path.is_file() && lines::<Line>(path).is_none() && lines::<FolderLine>(path).is_none()).then_some(
        "it is not an index as `dagctl mail export` writes it, so flags, dates and folder names may \
         be lost; restore it, or pass over it with --exclude-path",
    )
}

/// The folders of an export, by their places in it; empty where the folder is none.
pub fn folders(root: &Path) -> HashMap<PathBuf, ExportedFolder> {
    let lines = lines::<FolderLine>(&root.join(format!("folders{INDEX_ENDING}")));
    let folder = |line: FolderLine| {
        let FolderLine {
            path,
            place,
            uid_validity,
            uid_next,
            highest_modseq,
            special_use,
            subscribed,
            has_manifest,
        } = line;
        let numbers = Numbers { uid_validity, uid_next, highest_modseq };
        let numbers = Some(numbers).filter(|it| it.uid_validity > 0 && it.uid_next > 0);
        let levels = path.split('/').map(str::to_owned).collect();
        let facts = FolderFacts { numbers, special_use, subscribed };
        (root.join(place), ExportedFolder { levels, facts, has_manifest })
    };
    lines.into_iter().flatten().map(folder).collect()
}

/// A file that somebody else wrote under this name says nothing.
fn lines<T: DeserializeOwned>(path: &Path) -> Option<impl Iterator<Item = T> + use<T>> {
    let open = || {
        let lines = path.is_file().then(|| input::lines(path))?.ok()?;
        Some(lines.map(|line| serde_json::from_str::<T>(&line.ok()?).ok()))
    };
    open()?.all(|line| line.is_some()).then(open)?.map(Iterator::flatten)
}
