//! Reads everything that a survey found, and gives each file its outcome.

use std::collections::{HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use jiff::Timestamp;

use crate::files::Sorter;
use crate::files::index::Index;
use crate::files::item::{Item, LeftOut, Tally};
use crate::files::layout::{Spot, file_spot};
use crate::files::listing::{self, name_of, number, why};
use crate::files::marks::Marks;
use crate::files::read::{CHANGED, Kind, MailFile, Size};
use crate::files::tree::{Place, PlaceKind, Scope, Survey, Tree, is_spool};
use crate::files::{courier, maildir, metadata, mh};

struct Reader<'a> {
    scope: &'a Scope,
    kind: Kind,
    limit: u64,
    take: &'a mut dyn FnMut(Item) -> bool,
    is_wanted: bool,
    tally: Tally,
    holders: u32,
    /// The excluded folders that have been reported.
    excluded: HashSet<String>,
}

impl Survey {
    /// Hands over all that the source contains, until `take` returns false, and returns the count
    /// of its files. A message of more than `limit` bytes is skipped.
    pub fn read(&self, kind: Kind, limit: u64, mut take: impl FnMut(Item) -> bool) -> Tally {
        let (scope, tally, take) = (&self.scope, self.ledger.tally, &mut take);
        let mut reader = Reader {
            scope,
            kind,
            limit,
            take,
            is_wanted: true,
            tally,
            holders: 0,
            excluded: HashSet::new(),
        };
        self.ledger.items.iter().for_each(|item| reader.give(item.clone()));
        let places =
            || self.trees.iter().flat_map(|tree| tree.places.iter().map(move |it| (tree, it)));
        for (tree, place) in places() {
            let read = match &place.kind {
                _ if !reader.is_wanted => break,
                PlaceKind::File => {
                    reader.loose(tree, &place.path, &[], true);
                    Ok(())
                }
                PlaceKind::Files { is_profile } => reader.files(tree, place, *is_profile),
                PlaceKind::Maildir(parts) => reader.maildir(tree, place, parts),
            };
            if let Err(error) = read {
                reader.give(Item::LeftOut(LeftOut::at(&place.path, why(&error))));
            }
        }
        // A message can move from a folder that is still to be read into one that has been read.
        for (tree, place) in places() {
            if let PlaceKind::Maildir(parts) = &place.kind
                && parts.iter().any(|(part, before)| maildir::changed(part) != *before)
                && !(scope.excludes_folder)(
                    &tree.layout.folder(&Spot::Folder(place.levels.clone())),
                )
            {
                reader.give(Item::LeftOut(LeftOut::at(&place.path, CHANGED)));
            }
        }
        reader.tally
    }
}

impl Reader<'_> {
    fn give(&mut self, item: Item) {
        if matches!(&item, Item::Excluded(name) if !self.excluded.insert(name.clone())) {
            return;
        }
        self.is_wanted = self.is_wanted && (self.take)(item);
    }

    fn holder(&mut self) -> u32 {
        self.holders += 1;
        self.holders
    }

    fn file(&mut self, file: MailFile<'_>) {
        let excludes = self.scope.excludes_folder.clone();
        let (own, is_message) = (file.many, file.marks.is_some());
        if is_message && excludes(own) {
            self.tally.ignored += 1;
            return self.give(Item::Excluded(own.join("/")));
        }
        let (mut is_read, mut is_skipped) = (false, false);
        file.read(self.kind, self.limit, &mut |mut item| {
            match &mut item {
                Item::Mail(mail, _) => {
                    let excluded: Vec<_> = mail.folders.extract_if(.., |it| excludes(it)).collect();
                    excluded.iter().for_each(|folder| self.give(Item::Excluded(folder.join("/"))));
                    if mail.folders.is_empty() {
                        return self.is_wanted;
                    }
                    is_read = true;
                }
                // What is in no folder of its own may contain messages of any folder.
                Item::Skipped(_) | Item::LeftOut(_)
                    if own != [crate::files::INBOX] && excludes(own) =>
                {
                    item = Item::Excluded(own.join("/"));
                }
                Item::Skipped(_) | Item::LeftOut(_) => is_skipped = true,
                _ => {}
            }
            self.give(item);
            self.is_wanted
        });
        match (is_skipped, is_read) {
            (true, _) => self.tally.skipped += 1,
            (false, true) => self.tally.read += 1,
            (false, false) => self.tally.ignored += 1,
        }
    }

    /// A file that no program's order explains.
    fn loose(&mut self, tree: &Tree, path: &Path, levels: &[String], named: bool) {
        let above = Spot::Loose(levels.to_vec());
        let spot = if named { above.clone() } else { file_spot(path, levels) };
        let ((many, numbers), one) = (tree.folder_at(path, spot), tree.layout.folder(&above));
        let (numbers, index) = (numbers.map(|numbers| (numbers, 0)), Index::beside(path));
        let file = MailFile::new(path, self.holder(), &one);
        self.file(MailFile {
            many: &many,
            named,
            exported: index.is_some(),
            index,
            numbers,
            ..file
        });
    }

    fn files(&mut self, tree: &Tree, place: &Place, is_profile: bool) -> io::Result<()> {
        let Place { path, levels, .. } = place;
        let mut names = Sorter::default();
        listing::scan(path, |entry| {
            let is_settled = entry.is_directory
                || (self.scope.excludes_path)(&entry.path)
                || metadata::is_file(&entry.path, &entry.name, is_profile);
            let name = entry.path.file_name().unwrap_or_default().as_bytes();
            let record = [&number(&entry.name).to_be_bytes(), name].concat();
            if is_settled { Ok(()) } else { names.push(record) }
        })?;
        let unseen = path.join(".mh_sequences").exists().then(|| mh::unseen(path));
        let has_numbered = unseen.is_some() || is_spool(path);
        // The index of a Maildir describes the files in its parts.
        let mut index = Index::beside(path).filter(|_| !maildir::is_one(path));
        let (folder, numbers) = tree.folder_at(path, Spot::Folder(levels.clone()));
        let holder = self.holder();
        for record in names.sorted()? {
            let path = path.join(OsStr::from_bytes(&record?[8..]));
            let (name, file) = (name_of(&path), MailFile::new(&path, holder, &folder));
            let uid = name.strip_suffix(".eml").and_then(|uid| uid.parse().ok());
            if has_numbered && name.trim_end_matches('.').bytes().all(|it| it.is_ascii_digit()) {
                let seen = unseen.as_ref().is_some_and(|unseen| !unseen.contains(&number(&name)));
                self.file(MailFile { marks: Some(Marks { seen, ..Marks::default() }), ..file });
            } else if let Some(known) = uid.and_then(|uid| index.as_mut()?.with_uid(uid)) {
                let (marks, size) = (Some(known.marks), Size::Exported(known.size));
                let numbers = numbers.map(|numbers| (numbers, known.uid));
                self.file(MailFile { marks, size, numbers, exported: true, ..file });
            } else {
                self.loose(tree, &path, levels, false);
            }
            if !self.is_wanted {
                return Ok(());
            }
        }
        self.missing(path, &folder, index);
        Ok(())
    }

    fn maildir(
        &mut self,
        tree: &Tree,
        place: &Place,
        parts: &[(PathBuf, Option<SystemTime>)],
    ) -> io::Result<()> {
        let parts: Vec<&Path> = parts.iter().map(|(part, _)| part.as_path()).collect();
        let (keywords, mut index) = (maildir::keywords(&place.path), Index::beside(&place.path));
        let (folder, exported) = tree.folder_at(&place.path, Spot::Folder(place.levels.clone()));
        let numbers = exported.or_else(|| maildir::numbers(&place.path));
        for list in ["dovecot-keywords", "dovecot-uidlist"].map(|name| place.path.join(name)) {
            if let Err(error) = File::open(&list)
                && error.kind() != io::ErrorKind::NotFound
                && !((self.scope.excludes_folder)(&folder) || (self.scope.excludes_path)(&list))
            {
                self.give(Item::LeftOut(LeftOut::at(&list, why(&error))));
            }
        }
        let of_courier = courier::keywords(&place.path).unwrap_or_else(|error| {
            let list = place.path.join(courier::DIRECTORY);
            if !((self.scope.excludes_folder)(&folder) || (self.scope.excludes_path)(&list)) {
                self.give(Item::LeftOut(LeftOut::at(&list, why(&error))));
            }
            HashMap::new()
        });
        let holder = self.holder();
        for message in maildir::messages(&place.path, &parts, exported.is_some())? {
            let (path, listed) = message?;
            let name = name_of(&path);
            // An export puts the UID in front of the name.
            let own = u32::try_from(number(&name)).unwrap_or_default();
            let known = index.as_mut().and_then(|index| index.with_uid(own));
            if (self.scope.excludes_path)(&path) {
                continue;
            }
            let mut marks = Marks::of_maildir(&name, &keywords);
            of_courier
                .get(maildir::unique(&name))
                .into_iter()
                .flatten()
                .for_each(|it| marks.set(it));
            let changed = maildir::changed(&path).and_then(|at| Timestamp::try_from(at).ok());
            marks.received = changed.and_then(|at| Timestamp::from_second(at.as_second()).ok());
            let mut size = maildir::stated_size(&name).map_or(Size::Unknown, Size::InName);
            if let Some(known) = &known {
                // There are no more letters than 26.
                let more = known.marks.keywords.iter().filter(|it| !keywords.contains(it));
                more.for_each(|keyword| marks.set(keyword));
                marks.received = known.marks.received.or(marks.received);
                size = Size::Exported(known.size);
            }
            let uid = if exported.is_some() { own } else { listed };
            let (marks, numbers) = (Some(marks), numbers.map(|numbers| (numbers, uid)));
            let file = MailFile::new(&path, holder, &folder);
            self.file(MailFile { marks, size, numbers, exported: index.is_some(), ..file });
            if !self.is_wanted {
                return Ok(());
            }
        }
        self.missing(&place.path, &folder, index);
        Ok(())
    }

    /// Reports the messages that an export lists and that have no file.
    fn missing(&mut self, path: &Path, folder: &[String], index: Option<Index>) {
        if let Some(why) = index.and_then(Index::missing)
            && !(self.scope.excludes_folder)(folder)
        {
            self.give(Item::LeftOut(LeftOut::at(path, why)));
        }
    }
}
