//! What earlier runs brought from a server into a mailbox: a file beside the program that runs them.
//!
//! One JSON object a line, so that a run which is killed loses no more than its last line. Without the file,
//! nothing is brought twice, and nothing that is there is changed or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::merge::{Flags, Pair};

/// The form of the file that this program writes.
const FORM: u32 = 1;

/// A line of the file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// The first: what the file is about.
    Import { form: u32, mailbox: String, source: String },
    /// What follows is about this folder. Under another UIDVALIDITY, or in another folder of the mailbox,
    /// nothing that was said before counts.
    Folder { name: String, path: Vec<String>, uid_validity: u32, here: String },
    /// These are about to be stored.
    Wanted(Vec<u32>),
    /// The mail with this UID there.
    Pair(u32, u32, Option<Flags>, bool),
    /// Nothing is known of it any more.
    Forget(u32),
}

/// What is known of a folder.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Folder {
    /// Where it is in the mailbox.
    pub path: Vec<String>,
    /// There.
    pub uid_validity: u32,
    /// The id of the mailbox's folder.
    pub here: String,
    /// By the UIDs there.
    pub pairs: BTreeMap<u32, Pair>,
    /// A run was about to store these, and nobody knows whether it did.
    pub wanted: BTreeSet<u32>,
}

/// The file, open for one run at a time.
#[derive(Debug)]
pub struct Record {
    path: PathBuf,
    /// None: nothing is written.
    file: Option<File>,
    /// Held while the run lasts.
    _lock: Option<File>,
    /// By their names there.
    folders: BTreeMap<String, Folder>,
    current: String,
}

impl Record {
    /// Reads what is known, for a plan. Nothing is written.
    pub fn look(path: &Path, mailbox: &str) -> io::Result<Self> {
        let (folders, current) = (load(path, mailbox)?, String::new());
        Ok(Self { path: path.to_owned(), file: None, _lock: None, folders, current })
    }

    /// Opens the record of what goes from a source into a mailbox, or begins it.
    pub fn open(path: &Path, mailbox: &str, source: &str) -> io::Result<Self> {
        if let Some(above) = path.parent() {
            // The names of somebody's folders stand in it.
            fs::DirBuilder::new().recursive(true).mode(0o700).create(above)?;
        }
        let lock = File::create(path.with_extension("lock"))?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                io::Error::other("another import of this account is running; wait for it to finish")
            }
            TryLockError::Error(error) => error,
        })?;
        let folders = load(path, mailbox)?;
        // Written anew, so that it does not grow with each run.
        let fresh = path.with_extension("new");
        let mut text = Vec::new();
        let first =
            Line::Import { form: FORM, mailbox: mailbox.to_owned(), source: source.to_owned() };
        write(&mut text, &first)?;
        for (name, folder) in &folders {
            write(&mut text, &folder.line(name))?;
            if !folder.wanted.is_empty() {
                write(&mut text, &Line::Wanted(folder.wanted.iter().copied().collect()))?;
            }
            for (uid, pair) in &folder.pairs {
                write(&mut text, &Line::Pair(*uid, pair.here, pair.flags.clone(), pair.brought))?;
            }
        }
        let mut file = File::create(&fresh)?;
        file.write_all(&text)?;
        file.sync_all()?;
        fs::rename(&fresh, path)?;
        let file = OpenOptions::new().append(true).open(path)?;
        let (file, lock, current) = (Some(file), Some(lock), String::new());
        Ok(Self { path: path.to_owned(), file, _lock: lock, folders, current })
    }

    /// The names of folders that are known.
    pub fn names(&self) -> Vec<String> {
        self.folders.keys().cloned().collect()
    }

    /// What is known of a folder.
    pub fn folder(&self, name: &str) -> Option<&Folder> {
        self.folders.get(name)
    }

    /// A folder is there, and this is what it is now. What is known of it before it was replaced does not count.
    pub fn enter(
        &mut self,
        name: &str,
        path: &[String],
        uid_validity: u32,
        here: &str,
    ) -> io::Result<&Folder> {
        let is_same =
            |it: &&Folder| it.path == path && it.uid_validity == uid_validity && it.here == here;
        if self.folders.get(name).filter(is_same).is_none() {
            let (path, here) = (path.to_vec(), here.to_owned());
            self.note(Line::Folder { name: name.to_owned(), path, uid_validity, here })?;
        }
        Ok(&self.folders[name])
    }

    /// These are about to be stored.
    pub fn want(&mut self, folder: &str, uids: Vec<u32>) -> io::Result<()> {
        self.note_in(folder, Line::Wanted(uids))
    }

    /// The mailbox has a mail of the server.
    pub fn pair(&mut self, folder: &str, uid: u32, pair: Pair) -> io::Result<()> {
        self.note_in(folder, Line::Pair(uid, pair.here, pair.flags, pair.brought))
    }

    /// Nothing is known of it any more.
    pub fn forget(&mut self, folder: &str, uid: u32) -> io::Result<()> {
        self.note_in(folder, Line::Forget(uid))
    }

    /// Notes something about a folder that was entered before.
    fn note_in(&mut self, folder: &str, line: Line) -> io::Result<()> {
        if self.current != folder
            && let Some(known) = self.folders.get(folder)
        {
            self.note(known.line(folder))?;
        }
        self.note(line)
    }

    fn note(&mut self, line: Line) -> io::Result<()> {
        let mut text = Vec::new();
        write(&mut text, &line)?;
        if let Some(file) = &mut self.file {
            file.write_all(&text).map_err(|error| {
                io::Error::new(error.kind(), format!("{}: {error}", self.path.display()))
            })?;
        }
        apply(&mut self.folders, &mut self.current, line);
        Ok(())
    }
}

impl Folder {
    fn line(&self, name: &str) -> Line {
        let Self { path, uid_validity, here, .. } = self.clone();
        Line::Folder { name: name.to_owned(), path, uid_validity, here }
    }
}

fn load(path: &Path, mailbox: &str) -> io::Result<BTreeMap<String, Folder>> {
    match fs::read_to_string(path) {
        Ok(text) => read(&text, mailbox).map_err(|why| {
            let help =
                "move the file elsewhere; messages already in the mailbox are then left unchanged";
            io::Error::other(format!("{}: {why}; {help}", path.display()))
        }),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(BTreeMap::new()),
        Err(error) => Err(error),
    }
}

fn write(into: &mut Vec<u8>, line: &Line) -> io::Result<()> {
    serde_json::to_writer(&mut *into, line)?;
    into.push(b'\n');
    Ok(())
}

fn read(text: &str, of: &str) -> Result<BTreeMap<String, Folder>, String> {
    let (mut folders, mut current) = (BTreeMap::new(), String::new());
    // A line without an end was being written when the run was killed.
    let whole = text.rfind('\n').map_or("", |end| &text[..end]);
    for (place, line) in whole.lines().enumerate() {
        match serde_json::from_str(line) {
            Ok(Line::Import { form, .. }) if form > FORM => {
                return Err("it was written by a newer version of dagctl".to_owned());
            }
            // The mailbox was made anew since, and has nothing of all this.
            Ok(Line::Import { mailbox, .. }) if mailbox != of => return Ok(BTreeMap::new()),
            Ok(Line::Import { .. }) => {}
            Ok(line) => apply(&mut folders, &mut current, line),
            Err(error) => return Err(format!("line {}: {error}", place + 1)),
        }
    }
    Ok(folders)
}

fn apply(folders: &mut BTreeMap<String, Folder>, current: &mut String, line: Line) {
    if let Line::Folder { name, path, uid_validity, here } = line {
        let folder = folders.entry(name.clone()).or_default();
        if (folder.uid_validity, &folder.here) != (uid_validity, &here) {
            *folder = Folder { uid_validity, here, ..Folder::default() };
        }
        folder.path = path;
        *current = name;
        return;
    }
    let folder = folders.entry(current.clone()).or_default();
    match line {
        Line::Wanted(uids) => folder.wanted.extend(uids),
        Line::Pair(uid, here, flags, brought) => {
            folder.wanted.remove(&uid);
            folder.pairs.insert(uid, Pair { here, flags, brought });
        }
        Line::Forget(uid) => {
            folder.pairs.remove(&uid);
        }
        Line::Import { .. } | Line::Folder { .. } => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pair(here: u32) -> Pair {
        Pair { here, flags: Some(Flags::new(1, &["$Forwarded".to_owned()])), brought: true }
    }

    #[test]
    fn a_record_goes_on_where_a_killed_run_stopped() {
        let scratch = tempfile::tempdir().expect("a folder");
        let path = scratch.path().join("ann.jsonl");
        let mut record = Record::open(&path, "m1", "ann at mail.example.org").expect("new");
        let second = Record::open(&path, "m1", "ann at mail.example.org").expect_err("two at once");
        assert!(second.to_string().contains("another import"), "{second}");
        record.enter("INBOX", &["INBOX".to_owned()], 9, "f1").expect("written");
        record.want("INBOX", vec![5, 6]).expect("written");
        record.pair("INBOX", 5, pair(5)).expect("written");
        let was = record.folder("INBOX").cloned().expect("known");
        drop(record);
        fs::write(&path, fs::read_to_string(&path).expect("text") + "{\"pair\":[6,").expect("cut");
        let mut record = Record::open(&path, "m1", "").expect("opened again");
        assert_eq!(record.folder("INBOX"), Some(&was));
        assert_eq!(was.wanted, BTreeSet::from([6]));
        // Another UIDVALIDITY: the numbers mean nothing any more.
        let now = record.enter("INBOX", &["INBOX".to_owned()], 10, "f1").expect("written");
        assert_eq!(now.pairs, BTreeMap::new());
        drop(record);
        assert_eq!(Record::open(&path, "m2", "").expect("of another mailbox").names(), [""; 0]);
    }

    #[test]
    fn a_damaged_record_is_refused_with_a_way_out() {
        let scratch = tempfile::tempdir().expect("a folder");
        let path = scratch.path().join("ann.jsonl");
        fs::write(&path, "no record\n").expect("written");
        let error = Record::open(&path, "m1", "").expect_err("damaged").to_string();
        assert!(error.contains("line 1") && error.contains("move the file"), "{error}");
    }
}
