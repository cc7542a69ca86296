//! What earlier runs brought from a server into a mailbox: a file beside the program that runs them.
//!
//! One JSON object a line, so that a run which is killed loses no more than its last line. Without the file,
//! nothing is brought twice, and nothing that is there is changed or deleted.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::io::{self, BufRead as _, BufReader, BufWriter, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use files::Access;
use serde::{Deserialize, Serialize};

use super::merge::{FlagSets, Flags, Pair};
use super::spill::{Cursor, SpillMap};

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
    /// A run was about to store these, and nobody knows whether it did.
    pub wanted: BTreeSet<u32>,
    /// The first half of the keys of its pairs.
    table: u32,
}

/// The file, open for one run at a time.
#[derive(Debug, Default)]
pub struct Record {
    path: PathBuf,
    /// None: nothing is written.
    file: Option<BufWriter<File>>,
    /// Held while the run lasts.
    _lock: Option<File>,
    /// By their names there.
    folders: BTreeMap<String, Folder>,
    /// The folder that the last line is about.
    current: String,
    /// By table and UID there.
    pairs: SpillMap<2, 4>,
    tables: u32,
    /// The flags that pairs refer to.
    pub flags: FlagSets,
}

fn pack(pair: Pair) -> [u32; 4] {
    [pair.here, pair.flags.map_or(0, |id| id + 1), pair.brought.into(), pair.is_fresh.into()]
}

fn unpack([here, flags, brought, is_fresh]: [u32; 4]) -> Pair {
    Pair { here, flags: flags.checked_sub(1), brought: brought == 1, is_fresh: is_fresh == 1 }
}

impl Record {
    /// Reads what is known, for a plan. Nothing is written.
    pub fn look(path: &Path, mailbox: &str) -> io::Result<Self> {
        let mut record = Self { path: path.to_owned(), ..Self::default() };
        let mut file = match File::open(path) {
            Ok(file) => BufReader::new(file),
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(record),
            Err(error) => return Err(record.located(&error)),
        };
        let damaged = |why: String| {
            let help =
                "move the file elsewhere; messages already in the mailbox are then left unchanged";
            io::Error::other(format!("{}: {why}; {help}", path.display()))
        };
        let mut text = Vec::new();
        for number in 1_u64.. {
            text.clear();
            file.read_until(b'\n', &mut text)?;
            // A line without an end was being written when the run was killed.
            if !text.ends_with(b"\n") {
                break;
            }
            match serde_json::from_slice(&text) {
                Ok(Line::Import { form, .. }) if form > FORM => {
                    return Err(damaged("it was written by a newer version of dagctl".to_owned()));
                }
                // The mailbox was made anew since, and has nothing of all this.
                Ok(Line::Import { mailbox: other, .. }) if other != mailbox => break,
                Ok(line) => record.apply(line)?,
                Err(error) => return Err(damaged(format!("line {number}: {error}"))),
            }
        }
        Ok(record)
    }

    /// Opens the record of what goes from a source into a mailbox, or begins it.
    pub fn open(path: &Path, mailbox: &str, source: &str) -> io::Result<Self> {
        let above = path.parent().unwrap_or(Path::new("."));
        // The names of somebody's folders stand in it.
        let made = fs::DirBuilder::new().recursive(true).mode(0o700).create(above);
        let lock =
            made.and_then(|()| File::create(path.with_extension("lock"))).map_err(|error| {
                let help = "choose another directory with --records";
                io::Error::other(format!("{}: {error}; {help}", above.display()))
            })?;
        lock.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => {
                io::Error::other("another import of this account is running; wait for it to finish")
            }
            TryLockError::Error(error) => error,
        })?;
        let mut record = Self::look(path, mailbox)?;
        record._lock = Some(lock);
        // Written anew, so that it does not grow with each run.
        files::replace_with(path, Access::mode(0o600), |file| {
            record.file = Some(BufWriter::new(file.try_clone()?));
            let (mailbox, source) = (mailbox.to_owned(), source.to_owned());
            record.write(&Line::Import { form: FORM, mailbox, source })?;
            for (name, folder) in record.folders.clone() {
                record.write(&folder.line(&name))?;
                if !folder.wanted.is_empty() {
                    record.write(&Line::Wanted(folder.wanted.into_iter().collect()))?;
                }
                let mut cursor = record.cursor(&name);
                while let Some((uid, pair)) = record.next(&mut cursor)? {
                    record.write(&record.line(uid, pair))?;
                }
                record.current = name;
            }
            record.flush()
        })?;
        Ok(record)
    }

    /// The folders that are known, by their names there.
    pub fn folders(&self) -> &BTreeMap<String, Folder> {
        &self.folders
    }

    /// A folder is there, and this is what it is now. What is known of it before it was replaced does not count.
    pub fn enter(
        &mut self,
        name: &str,
        path: &[String],
        uid_validity: u32,
        here: &str,
    ) -> io::Result<()> {
        let (name, path, here) = (name.to_owned(), path.to_vec(), here.to_owned());
        self.note(Line::Folder { name, path, uid_validity, here })
    }

    /// These are about to be stored.
    pub fn want(&mut self, folder: &str, uids: Vec<u32>) -> io::Result<()> {
        self.turn_to(folder)?;
        self.note(Line::Wanted(uids))?;
        self.flush()
    }

    /// The mailbox has a mail of the server.
    pub fn pair(&mut self, folder: &str, uid: u32, pair: Pair) -> io::Result<()> {
        self.turn_to(folder)?;
        self.write(&self.line(uid, pair))?;
        self.keep(uid, pair)
    }

    /// Nothing is known of it any more.
    pub fn forget(&mut self, folder: &str, uid: u32) -> io::Result<()> {
        self.turn_to(folder)?;
        self.note(Line::Forget(uid))
    }

    /// The pair of a message, by its UID there.
    pub fn get(&mut self, folder: &str, uid: u32) -> io::Result<Option<Pair>> {
        Ok(self.pairs.get([self.table(folder), uid])?.map(unpack))
    }

    /// The position before the first pair of a folder.
    pub fn cursor(&self, folder: &str) -> Cursor<2> {
        Cursor::new(&[self.table(folder)])
    }

    /// The next pair, with its UID there.
    pub fn next(&mut self, cursor: &mut Cursor<2>) -> io::Result<Option<(u32, Pair)>> {
        Ok(self.pairs.next(cursor)?.map(|([_, uid], pair)| (uid, unpack(pair))))
    }

    /// Hands what was noted to the operating system.
    pub fn flush(&mut self) -> io::Result<()> {
        let flushed = self.file.as_mut().map_or(Ok(()), BufWriter::flush);
        flushed.map_err(|error| self.located(&error))
    }

    /// No pair is in table 0.
    fn table(&self, folder: &str) -> u32 {
        self.folders.get(folder).map_or(0, |folder| folder.table)
    }

    fn line(&self, uid: u32, pair: Pair) -> Line {
        Line::Pair(uid, pair.here, pair.flags.map(|id| self.flags.get(id).clone()), pair.brought)
    }

    /// Makes the following lines refer to a folder that was entered before.
    fn turn_to(&mut self, folder: &str) -> io::Result<()> {
        match self.current == folder {
            true => Ok(()),
            false => self.note(self.folders[folder].line(folder)),
        }
    }

    fn note(&mut self, line: Line) -> io::Result<()> {
        self.write(&line)?;
        self.apply(line)
    }

    fn write(&mut self, line: &Line) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        let mut text = serde_json::to_vec(line)?;
        text.push(b'\n');
        file.write_all(&text).map_err(|error| self.located(&error))
    }

    fn located(&self, error: &io::Error) -> io::Error {
        io::Error::new(error.kind(), format!("{}: {error}", self.path.display()))
    }

    fn apply(&mut self, line: Line) -> io::Result<()> {
        match line {
            Line::Import { .. } => {}
            Line::Folder { name, path, uid_validity, here } => {
                let folder = self.folders.entry(name.clone()).or_default();
                if folder.table == 0 || (folder.uid_validity, &folder.here) != (uid_validity, &here)
                {
                    self.tables += 1;
                    *folder =
                        Folder { uid_validity, here, table: self.tables, ..Folder::default() };
                }
                folder.path = path;
                self.current = name;
            }
            Line::Wanted(uids) => {
                self.folders.get_mut(&self.current).ok_or_else(no_folder)?.wanted.extend(uids);
            }
            Line::Pair(uid, here, flags, brought) => {
                let flags = flags.map(|flags| self.flags.id(flags));
                self.keep(uid, Pair { here, flags, brought, is_fresh: false })?;
            }
            Line::Forget(uid) => {
                self.pairs.remove([self.table(&self.current), uid])?;
            }
        }
        Ok(())
    }

    fn keep(&mut self, uid: u32, pair: Pair) -> io::Result<()> {
        let folder = self.folders.get_mut(&self.current).ok_or_else(no_folder)?;
        folder.wanted.remove(&uid);
        self.pairs.insert([folder.table, uid], pack(pair)).map(drop)
    }
}

fn no_folder() -> io::Error {
    io::Error::other("the record names a message before any folder; move the file elsewhere")
}

impl Folder {
    fn line(&self, name: &str) -> Line {
        let (name, path, here) = (name.to_owned(), self.path.clone(), self.here.clone());
        Line::Folder { name, path, uid_validity: self.uid_validity, here }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_goes_on_where_a_killed_run_stopped() {
        let scratch = tempfile::tempdir().expect("a folder");
        let path = scratch.path().join("ann.jsonl");
        let mut record = Record::open(&path, "m1", "ann at mail.example.org").expect("new");
        let second = Record::open(&path, "m1", "ann at mail.example.org").expect_err("two at once");
        assert!(second.to_string().contains("another import"), "{second}");
        let flags = Flags::new(1, &["$Forwarded".to_owned()]);
        let id = Some(record.flags.id(flags.clone()));
        let pair = Pair { here: 5, flags: id, brought: true, is_fresh: true };
        record.enter("INBOX", &["INBOX".to_owned()], 9, "f1").expect("written");
        record.enter("Sent", &["Sent".to_owned()], 9, "f2").expect("written");
        record.want("INBOX", vec![5, 6]).expect("written");
        record.pair("INBOX", 5, pair).expect("written");
        drop(record);
        fs::write(&path, fs::read_to_string(&path).expect("text") + "{\"pair\":[6,").expect("cut");
        drop(Record::open(&path, "m1", "").expect("rewritten"));
        let mut record = Record::open(&path, "m1", "").expect("opened again");
        assert_eq!(record.get("INBOX", 5).expect("io"), Some(Pair { is_fresh: false, ..pair }));
        assert_eq!(record.flags.get(0), &flags);
        assert_eq!(record.get("Sent", 5).expect("io"), None);
        assert_eq!(record.folders()["INBOX"].wanted, BTreeSet::from([6]));
        // Another UIDVALIDITY: the numbers mean nothing any more.
        record.enter("INBOX", &["INBOX".to_owned()], 10, "f1").expect("written");
        assert_eq!(record.get("INBOX", 5).expect("io"), None);
        drop(record);
        assert!(Record::open(&path, "m2", "").expect("of another mailbox").folders().is_empty());
    }

    #[test]
    fn a_damaged_record_is_refused_with_a_way_out() {
        let scratch = tempfile::tempdir().expect("a folder");
        let path = scratch.path().join("ann.jsonl");
        fs::write(&path, "no record\n").expect("written");
        let error = Record::open(&path, "m1", "").expect_err("damaged").to_string();
        assert!(error.contains("line 1") && error.contains("move the file"), "{error}");
        let error = Record::open(&path.join("below"), "m1", "").expect_err("a file").to_string();
        assert!(error.contains("ann.jsonl: ") && error.contains("--records"), "{error}");
    }
}
