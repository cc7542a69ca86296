//! Finds the files that may hold mail below a path, and the folder that each belongs to. Only names are looked
//! at, so that a hundred thousand files take less than a second.

use std::collections::{HashMap, HashSet};
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use jiff::Timestamp;

use crate::index::{self, ExportedFolder, FolderFacts, INDEX_ENDING, Index};
use crate::layout::{Layout, Spot};
use crate::maildir::{self, Numbers};
use crate::marks::Marks;
use crate::mh;
use crate::names::from_utf7;

/// A file that may hold mail.
#[derive(Debug, Clone)]
pub struct MailFile {
    /// Where it is.
    pub path: PathBuf,
    /// Its size in bytes.
    pub size: u64,
    /// Files with the same number are one folder of the source: a mail that stands twice in it is two mails.
    pub holder: u32,
    /// The folder of its mails if it holds many; levels from the top, `INBOX` for the inbox.
    pub(crate) many: Vec<String>,
    /// The folder of its mail if it holds one.
    pub(crate) one: Vec<String>,
    /// Somebody named this very file, so it should hold mail.
    pub(crate) named: bool,
    /// What its place says: it is a mail, whatever it begins with, and has these marks.
    pub(crate) marks: Option<Marks>,
    /// What an export wrote beside it.
    pub(crate) index: Option<Arc<Index>>,
    /// An export wrote it: what the mail says of itself (dates, labels, flags) counts for nothing.
    pub(crate) exported: bool,
    /// The numbers of its folder, and its own UID in it; 0: nobody knows.
    pub(crate) numbers: Option<(Numbers, u32)>,
}

/// Something that is there and is not read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeftOut {
    /// Which file, and the place in it.
    pub origin: String,
    /// Why, and what helps.
    pub why: String,
}

/// What lies below some paths.
#[derive(Debug, Default)]
pub struct Survey {
    /// In the order in which they are read; the same each time.
    pub files: Vec<MailFile>,
    /// Folders that are there with or without mail.
    pub folders: Vec<(Vec<String>, FolderFacts)>,
    /// Folders that cannot be read.
    pub left_out: Vec<LeftOut>,
    /// Files that hold no mail, by their names.
    pub passed_over: u64,
}

/// Looks at these paths.
pub fn survey(paths: &[PathBuf]) -> Survey {
    let mut walk = Walk::default();
    for path in paths {
        walk.path(path);
    }
    walk.survey
}

/// A file whose folder is not settled yet.
struct Found {
    file: MailFile,
    many: Spot,
    one: Spot,
}

#[derive(Default)]
struct Walk {
    survey: Survey,
    found: Vec<Found>,
    folders: Vec<(Spot, FolderFacts)>,
    layout: Layout,
    /// The folders of an export, by their places.
    export: HashMap<PathBuf, ExportedFolder>,
    /// Directories by device and number: a link may lead back.
    visited: HashSet<(u64, u64)>,
    holders: u32,
}

/// An entry of a directory.
struct Entry {
    name: String,
    path: PathBuf,
    facts: Metadata,
}

impl Walk {
    fn path(&mut self, path: &Path) {
        match fs::metadata(path) {
            Ok(facts) if facts.is_dir() => {
                self.export = index::folders(path);
                let exported = self.export.values();
                let folder =
                    |it: &ExportedFolder| (Spot::Exact(it.levels.clone()), it.facts.clone());
                self.folders.extend(exported.map(folder));
                self.directory(path, &facts, &[], false);
            }
            Ok(facts) => {
                let spot = Spot::Loose(Vec::new());
                let index = Index::beside(path).map(Arc::new);
                let holder = self.holder();
                self.add(path, &facts, holder, (spot.clone(), spot), None, index);
                self.found.iter_mut().for_each(|found| found.file.named = true);
            }
            Err(error) => self.leave_out(path, &error),
        }
        self.layout.settle();
        for Found { file, many, one } in self.found.drain(..) {
            let (many, one) = (self.layout.folder(&many), self.layout.folder(&one));
            self.survey.files.push(MailFile { many, one, ..file });
        }
        for (spot, facts) in self.folders.drain(..) {
            self.survey.folders.push((self.layout.folder(&spot), facts));
        }
        self.layout = Layout::default();
    }

    fn holder(&mut self) -> u32 {
        self.holders += 1;
        self.holders
    }

    fn leave_out(&mut self, path: &Path, error: &io::Error) {
        self.survey.left_out.push(LeftOut { origin: path.display().to_string(), why: why(error) });
    }

    fn add(
        &mut self,
        path: &Path,
        facts: &Metadata,
        holder: u32,
        (many, one): (Spot, Spot),
        marks: Option<Marks>,
        index: Option<Arc<Index>>,
    ) {
        let path = path.to_path_buf();
        let (size, none) = (facts.len(), Vec::new());
        let named = false;
        let file = MailFile {
            path,
            size,
            holder,
            many: none.clone(),
            one: none,
            named,
            marks,
            exported: index.is_some(),
            index,
            numbers: None,
        };
        self.found.push(Found { file, many, one });
    }

    /// What a directory has in it, in an order that follows numbers.
    fn entries(&mut self, path: &Path) -> Vec<Entry> {
        let listed = match fs::read_dir(path) {
            Ok(listed) => listed,
            Err(error) => {
                self.leave_out(path, &error);
                return Vec::new();
            }
        };
        let mut entries = Vec::new();
        for entry in listed {
            let path = match entry {
                Ok(entry) => entry.path(),
                Err(error) => {
                    self.leave_out(path, &error);
                    continue;
                }
            };
            // A link that leads nowhere holds nothing.
            let Ok(facts) = fs::metadata(&path) else {
                self.survey.passed_over += 1;
                continue;
            };
            let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
            entries.push(Entry { name, path, facts });
        }
        entries.sort_by_cached_key(|entry| (number(&entry.name), entry.name.clone()));
        entries
    }

    /// `package`: it lies in one of Apple's, whose inner directories are no folders.
    fn directory(&mut self, path: &Path, facts: &Metadata, levels: &[String], package: bool) {
        if !self.visited.insert((facts.dev(), facts.ino())) {
            return;
        }
        self.layout.note(levels);
        let entries = self.entries(path);
        let names: HashSet<&str> = entries.iter().map(|entry| entry.name.as_str()).collect();
        let is_maildir = names.contains("cur") || (names.contains("new") && names.contains("tmp"));
        let is_spool = names.contains("cyrus.header") || names.contains("cyrus.index");
        let unseen = names.contains(".mh_sequences").then(|| mh::unseen(path));
        if is_maildir {
            let has_folders = entries.iter().any(is_subfolder);
            self.layout.note_store(levels, has_folders);
            self.maildir(path, levels);
        } else if is_spool {
            self.layout.note_store(levels, false);
        }
        let index = Index::beside(path).map(Arc::new);
        let holder = self.holder();
        for entry in &entries {
            let name = entry.name.as_str();
            if entry.facts.is_dir() {
                if !(is_maildir && ["cur", "new", "tmp"].contains(&name)) {
                    self.below(entry, levels, package);
                }
                continue;
            }
            let numbered = name.trim_end_matches('.').bytes().all(|it| it.is_ascii_digit());
            let mine = Spot::Folder(levels.to_vec());
            if !entry.facts.is_file() || is_maildir || is_own_file(name) {
                self.survey.passed_over += 1;
            } else if (is_spool || unseen.is_some()) && numbered {
                let seen = unseen.as_ref().is_some_and(|unseen| !unseen.contains(&number(name)));
                let marks = Some(Marks { seen, ..Marks::default() });
                self.add(&entry.path, &entry.facts, holder, (mine.clone(), mine), marks, None);
            } else if let Some(mail) = index.as_ref().and_then(|index| index.named(name)) {
                let (marks, uid) = (Some(mail.marks.clone()), mail.uid);
                let (spot, numbers) = self.exported(path, mine);
                self.add(&entry.path, &entry.facts, holder, (spot.clone(), spot), marks, None);
                self.number_last(numbers, uid);
                self.exported_last();
            } else {
                self.file(entry, levels, &names);
            }
        }
    }

    /// Where an export had the folder of this place, and its numbers; else what is known without it.
    fn exported(&self, place: &Path, otherwise: Spot) -> (Spot, Option<Numbers>) {
        match self.export.get(place) {
            Some(folder) => (Spot::Exact(folder.levels.clone()), folder.facts.numbers),
            None => (otherwise, None),
        }
    }

    fn exported_last(&mut self) {
        if let Some(found) = self.found.last_mut() {
            found.file.exported = true;
        }
    }

    fn number_last(&mut self, numbers: Option<Numbers>, uid: u32) {
        if let Some(found) = self.found.last_mut() {
            found.file.numbers = numbers.map(|numbers| (numbers, uid));
        }
    }

    /// A file that no program's order explains.
    fn file(&mut self, entry: &Entry, levels: &[String], names: &HashSet<&str>) {
        let name = entry.name.as_str();
        let below =
            |name: &str| levels.iter().cloned().chain([name.to_owned()]).collect::<Vec<_>>();
        let beside = |ending: &str| names.contains(format!("{name}{ending}").as_str());
        let plain = name.strip_suffix(".gz").or_else(|| name.strip_suffix(".bz2")).unwrap_or(name);
        let stem = plain.strip_suffix(".mbox").or_else(|| plain.strip_suffix(".mbx"));
        let many = if plain == "mbox" && !levels.is_empty() {
            Spot::Folder(levels.to_vec())
        } else if let Some(stem) = stem {
            self.layout.note(&below(stem));
            Spot::Loose(below(stem))
        } else if beside(".msf") || beside(".sbd") || !plain.contains('.') {
            self.layout.note(&below(plain));
            Spot::Folder(below(plain))
        } else {
            Spot::Loose(levels.to_vec())
        };
        let index =
            beside(INDEX_ENDING).then(|| Index::beside(&entry.path)).flatten().map(Arc::new);
        let (many, numbers) = self.exported(&entry.path, many);
        let (one, holder) = (Spot::Loose(levels.to_vec()), self.holder());
        self.add(&entry.path, &entry.facts, holder, (many, one), None, index);
        self.number_last(numbers, 0);
    }

    /// A directory in another one.
    fn below(&mut self, entry: &Entry, levels: &[String], package: bool) {
        let Entry { name, path, facts } = entry;
        // Apple keeps what was attached to mails here.
        if package && name == "Attachments" {
            return;
        }
        let mut levels = levels.to_vec();
        if let Some(folders) = name.strip_prefix('.') {
            // Maildir++: `.Archive.2023` beside `cur`. Other hidden directories are a program's own.
            if is_subfolder(entry) {
                levels.extend(folders.split('.').map(from_utf7));
                self.directory(path, facts, &levels, false);
            }
            return;
        }
        let mailbox = name.strip_suffix(".mbox");
        if let Some(folder) = mailbox.or_else(|| name.strip_suffix(".sbd")) {
            levels.push(folder.to_owned());
        } else if !package {
            levels.push(from_utf7(name));
        }
        self.directory(path, facts, &levels, package || mailbox.is_some());
    }

    /// The mails of a Maildir, in the order that its clients know. What is still being written lies in `tmp`.
    fn maildir(&mut self, path: &Path, levels: &[String]) {
        let (keywords, (numbers, uids)) = (maildir::keywords(path), maildir::uids(path));
        let index = Index::beside(path);
        let mut entries = self.entries(&path.join("cur"));
        if path.join("new").is_dir() {
            entries.extend(self.entries(&path.join("new")));
        }
        entries.sort_by_cached_key(|Entry { name, .. }| {
            let uid = uids.get(maildir::unique(name)).copied().unwrap_or(u32::MAX);
            (uid, number(name), name.clone())
        });
        let holder = self.holder();
        let (spot, exported) = self.exported(path, Spot::Folder(levels.to_vec()));
        let facts = FolderFacts { numbers: exported.or(numbers), ..FolderFacts::default() };
        self.folders.push((spot.clone(), facts));
        for Entry { name, path, facts } in entries {
            if !facts.is_file() || name.starts_with('.') {
                self.survey.passed_over += 1;
                continue;
            }
            let mut marks = Marks::of_maildir(&name, &keywords);
            marks.received = Timestamp::from_second(facts.mtime()).ok();
            // There are no more letters than 26.
            let uid = u32::try_from(number(&name)).unwrap_or_default();
            if let Some(known) = index.as_ref().and_then(|index| index.with_uid(uid)) {
                let more = known.marks.keywords.iter().filter(|it| !keywords.contains(it));
                more.for_each(|keyword| marks.set(keyword));
                marks.received = known.marks.received.or(marks.received);
            }
            self.add(&path, &facts, holder, (spot.clone(), spot.clone()), Some(marks), None);
            // An export puts the UID in front of the name.
            let own = exported.and_then(|_| u32::try_from(number(&name)).ok());
            let uid = own.or_else(|| uids.get(maildir::unique(&name)).copied());
            self.number_last(exported.or(numbers), uid.unwrap_or(0));
            if index.is_some() {
                self.exported_last();
            }
        }
    }
}

/// A folder of Maildir++, which has the letters that its mails are in.
fn is_subfolder(entry: &Entry) -> bool {
    entry.name.starts_with('.') && entry.facts.is_dir() && entry.path.join("cur").is_dir()
}

/// Names that programs have for their own files beside mails.
fn is_own_file(name: &str) -> bool {
    let endings = [INDEX_ENDING, ".msf"];
    let beginnings = [".", "cyrus.", "dovecot", "courierimap"];
    endings.iter().any(|ending| name.ends_with(ending))
        || beginnings.iter().any(|beginning| name.starts_with(beginning))
        || ["maildirfolder", "maildirsize", "subscriptions"].contains(&name)
}

/// What a name begins with, so that 10 comes after 9.
fn number(name: &str) -> u64 {
    let digits = name.bytes().take_while(u8::is_ascii_digit).count();
    name[..digits].parse().unwrap_or(u64::MAX)
}

/// The cause of an error with what helps.
pub(crate) fn why(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "permission denied; run the import as a user who can read it".to_owned()
        }
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::UnexpectedEof => "the compressed file is truncated".to_owned(),
        _ => error.to_string(),
    }
}
