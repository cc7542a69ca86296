//! Finds the directories that contain mail below a path, and the account that each belongs to.
//! Files are only counted here. `source.rs` lists them again when it reads them, so that memory does
//! not grow with their number.

use std::collections::{BTreeSet, HashMap, HashSet, VecDeque};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;
use std::{fs, io};

use crate::files::extras::{Directories, Extras};
use crate::files::index::{self, ExportedFolder, FolderFacts};
use crate::files::item::{Item, Ledger, LeftOut};
use crate::files::layout::{Layout, Spot, file_spot};
use crate::files::links::{Boundary, Destination};
use crate::files::listing::{self, Entry, Identity, identity, name_of, why};
use crate::files::names::{from_stored, is_domain, is_inbox};
use crate::files::{maildir, metadata};

/// Files that a server writes only at the top of an account.
const ACCOUNT_FILES: &str = "maildirsize subscriptions .subscriptions dovecot-uidvalidity \
    dovecot.mailbox.log dovecot.list.index* courierimapsubscribed";

const HIDDEN: &str = "it is a hidden directory and not a Maildir folder; import it as a path of its \
                      own, or pass over it with --exclude-path";
const LINKED: &str = "it is a link to a folder outside this Maildir, which may be another user's; \
                      use --merge to import it, or pass over it with --exclude-path";
const CROSSING: &str = "it is a link to something that belongs to another user; use --merge to \
                        import it, or pass over it with --exclude-path";
const NESTED: &str = "it is a separate Maildir, which may be another user's; use --users to give \
                      each user their own mailbox, or --merge to import it into this one";
const AMONG_MESSAGES: &str = "a server does not show it, because it is hidden or a directory; move \
                              it out of the Maildir, or pass over it with --exclude-path";

/// What the operator wants read.
#[derive(Clone)]
pub struct Scope {
    /// Separate Maildirs under one path go into one mailbox.
    pub merge: bool,
    /// Whether a file or directory is to be passed over.
    pub excludes_path: Arc<dyn Fn(&Path) -> bool + Send + Sync>,
    /// Whether a folder is to be passed over.
    pub excludes_folder: Arc<dyn Fn(&[String]) -> bool + Send + Sync>,
    /// The directories of all users of this import, by device and inode.
    pub homes: Arc<HashSet<Identity>>,
}

impl Default for Scope {
    fn default() -> Self {
        Self {
            merge: false,
            excludes_path: Arc::new(|_| false),
            excludes_folder: Arc::new(|_| false),
            homes: Arc::default(),
        }
    }
}

/// What is stored below some paths.
#[derive(Default)]
pub struct Survey {
    /// Folders that are there with or without mail.
    pub folders: Vec<(Vec<String>, FolderFacts)>,
    /// The size of the files that will be read.
    pub bytes: u64,
    /// Separate Maildirs that one of the paths contains. Nothing under that path is read.
    pub mixed: Vec<PathBuf>,
    /// What the source has besides its messages.
    pub extras: Extras,
    pub(crate) trees: Vec<Tree>,
    pub(crate) ledger: Ledger,
    pub(crate) scope: Scope,
}

/// What is stored below one path.
pub(crate) struct Tree {
    /// In the order in which they are read; the same each time.
    pub places: Vec<Place>,
    pub layout: Layout,
    /// The folders of an export, by their places.
    pub export: HashMap<PathBuf, ExportedFolder>,
}

/// A directory, or a file that the operator named.
pub(crate) struct Place {
    pub path: PathBuf,
    /// Its names from the top of the tree.
    pub levels: Vec<String>,
    pub kind: PlaceKind,
    /// The directory at the top of its account.
    account: Option<PathBuf>,
    /// The levels of what it contains that is called like an inbox.
    inboxes: Vec<Vec<String>>,
    /// For a Maildir or a spool: whether it has Maildir++ folders.
    store: Option<bool>,
    /// The user's home, if this directory looks like the top of their mbox files.
    mbox_home: Option<PathBuf>,
    files: u64,
    bytes: u64,
}

pub(crate) enum PlaceKind {
    File,
    /// The files directly in a directory. `is_profile`: the top of a Thunderbird profile.
    Files {
        is_profile: bool,
    },
    /// The directories `new` and `cur`, with the time of their last change.
    Maildir(Vec<(PathBuf, Option<SystemTime>)>),
}

/// Looks at these paths, with nothing excluded.
pub fn survey(paths: &[PathBuf]) -> Survey {
    Scope::default().survey(paths)
}

impl Scope {
    /// Looks at these paths. Naming several says that they belong in one mailbox.
    pub fn survey(&self, paths: &[PathBuf]) -> Survey {
        let boundary = Boundary::new(paths, self.homes.clone());
        let survey = Survey { scope: self.clone(), ..Survey::default() };
        let mut walk = Walk { survey, boundary, ..Walk::default() };
        let paths: Vec<PathBuf> = paths.iter().map(|path| path.components().collect()).collect();
        for path in &paths {
            walk.tree(path, &paths);
        }
        let (Walk { mut survey, withheld, .. }, excludes) = (walk, self.excludes_path.clone());
        if !withheld.is_empty() {
            survey.scope.excludes_path = Arc::new(move |it| withheld.contains(it) || excludes(it));
        }
        survey
    }
}

/// How the walk reached a directory.
#[derive(Clone, Default)]
struct Context {
    levels: Vec<String>,
    account: Option<PathBuf>,
    /// It is in one of Apple's packages, whose inner directories are not folders.
    in_package: bool,
    in_export: bool,
    in_maildir: bool,
    /// Its parent is called like a domain and is not a folder.
    in_domain: bool,
}

#[derive(Default)]
struct Walk {
    survey: Survey,
    places: Vec<Place>,
    /// What cannot be read, unless its folder turns out to be excluded.
    left_out: Vec<(Vec<String>, PathBuf, String)>,
    /// Links are followed last, so that a folder gets its real name.
    links: VecDeque<(PathBuf, Context)>,
    boundary: Boundary,
    /// Links to other users' files, which have their outcome and must not be read.
    withheld: HashSet<PathBuf>,
    visited: HashSet<Identity>,
}

impl Place {
    fn new(path: &Path, kind: PlaceKind, context: &Context) -> Self {
        let Context { levels, account, .. } = context.clone();
        let (path, inboxes) = (path.to_path_buf(), Vec::new());
        Self {
            path,
            levels,
            kind,
            account,
            inboxes,
            store: None,
            mbox_home: None,
            files: 0,
            bytes: 0,
        }
    }

    fn count(&mut self, path: &Path) {
        self.files += 1;
        self.bytes += path.metadata().map_or(0, |facts| facts.len());
    }
}

impl Walk {
    fn tree(&mut self, root: &Path, named: &[PathBuf]) {
        match fs::metadata(root) {
            Ok(facts) if !facts.is_dir() => {
                let mut place = Place::new(root, PlaceKind::File, &Context::default());
                place.count(root);
                self.places.push(place);
            }
            Ok(_) => match maildir::above(root) {
                Some(maildir) => self.part_of(&maildir, root, named),
                None => self.directory(root, Context::default()),
            },
            Err(error) => self.survey.ledger.leave_out(root, why(&error)),
        }
        while let Some((link, context)) = self.links.pop_front() {
            self.link(&link, context);
        }
        let mut places = std::mem::take(&mut self.places);
        if !self.survey.scope.merge {
            self.keep_one_account(root, &mut places);
        }
        let mut layout = Layout::default();
        for place in &places {
            layout.note(&place.levels);
            place.inboxes.iter().for_each(|levels| layout.note(levels));
            if let Some(has_folders) = place.store {
                layout.note_store(&place.levels, has_folders);
            }
        }
        layout.settle();
        self.finish(root, named.len() == 1, Tree { places, layout, export: index::folders(root) });
    }

    /// Settles what depends on the names of the folders.
    fn finish(&mut self, root: &Path, is_alone: bool, tree: Tree) {
        let Survey { folders: of_all, bytes, ledger, scope, trees, extras, .. } = &mut self.survey;
        let mut folders = Vec::new();
        for (levels, path, why) in self.left_out.drain(..) {
            let folder = tree.layout.folder(&Spot::Folder(levels.clone()));
            match !levels.is_empty() && (scope.excludes_folder)(&folder) {
                true => ledger.add(listing::files_at(&path), Item::Excluded(folder.join("/"))),
                false => ledger.leave_out(&path, why),
            }
        }
        let mut exported: Vec<&ExportedFolder> = tree.export.values().collect();
        exported.sort_by_key(|folder| &folder.levels);
        folders.extend(exported.into_iter().map(|it| (it.levels.clone(), it.facts.clone())));
        for place in &tree.places {
            ledger.tally.found += place.files;
            *bytes += place.bytes;
            if matches!(place.kind, PlaceKind::Maildir(_)) {
                let (folder, numbers) =
                    tree.folder_at(&place.path, Spot::Folder(place.levels.clone()));
                let numbers = numbers.or_else(|| maildir::numbers(&place.path));
                folders.push((folder, FolderFacts { numbers, ..FolderFacts::default() }));
            }
        }
        let all = tree.places.iter().filter(|place| matches!(place.kind, PlaceKind::Files { .. }));
        let all = all.map(|place| (place.path.as_path(), place.levels.as_slice())).collect();
        let (layout, excludes) = (&tree.layout, &*scope.excludes_path);
        let excludes_folder = &*scope.excludes_folder;
        extras.gather(
            &Directories { root, is_alone, all, layout, excludes, excludes_folder },
            &mut folders,
        );
        folders.retain(|(folder, _)| !(scope.excludes_folder)(folder));
        of_all.append(&mut folders);
        trees.push(tree);
    }

    /// The rule that users are never mixed. If the path is itself a Maildir, it is the one that was
    /// meant. Otherwise nobody can tell, and nothing is read.
    fn keep_one_account(&mut self, root: &Path, places: &mut Vec<Place>) {
        let has_mail =
            |place: &&Place| place.files > 0 || place.path == root && place.store.is_some();
        let mut accounts: BTreeSet<PathBuf> =
            places.iter().filter(has_mail).filter_map(|place| place.account.clone()).collect();
        // One user can have mbox files beside a Maildir, or in several directories of their home.
        let homes: BTreeSet<&Path> =
            places.iter().filter_map(|it| it.mbox_home.as_deref()).collect();
        let is_outermost = |home: &&&Path| !home.ancestors().skip(1).any(|it| homes.contains(it));
        if homes.iter().filter(is_outermost).count() > 1 {
            accounts.extend(homes.iter().filter(is_outermost).map(|home| home.to_path_buf()));
        }
        if accounts.len() < 2 {
            return;
        }
        let is_meant = places.iter().any(|place| place.path == root && place.store.is_some());
        let mut dropped: HashMap<PathBuf, u64> = HashMap::new();
        places.retain(|place| {
            let account = place.account.as_deref().filter(|_| is_meant).unwrap_or(root);
            let is_kept = is_meant && account == root;
            if !is_kept {
                *dropped.entry(account.to_path_buf()).or_default() += place.files;
            }
            is_kept
        });
        let mut dropped: Vec<_> = dropped.into_iter().filter(|(_, files)| *files > 0).collect();
        dropped.sort();
        for (account, files) in dropped {
            let why = if is_meant { NESTED } else { "it contains several separate Maildirs" };
            self.survey.ledger.add(files, Item::LeftOut(LeftOut::at(&account, why)));
        }
        if !is_meant {
            self.survey.mixed.extend(accounts);
        }
    }

    /// The operator named `cur` or `new`, which is one level too low.
    fn part_of(&mut self, maildir: &Path, part: &Path, named: &[PathBuf]) {
        self.maildir(maildir, &[part.to_path_buf()], &Context::default());
        let named: Vec<PathBuf> = named.iter().filter_map(|it| it.canonicalize().ok()).collect();
        let is_omitted = |file: &Entry| {
            let part = file.path.parent().unwrap_or(maildir);
            maildir::PARTS.contains(&name_of(part).as_str()) && !named.iter().any(|it| it == part)
        };
        if listing::count(maildir, &is_omitted).is_ok_and(|messages| messages > 0) {
            let why = format!(
                "only its directory {} was given, and it has more messages; import the whole Maildir",
                name_of(part)
            );
            self.survey.ledger.add(0, Item::LeftOut(LeftOut::at(maildir, why)));
        }
    }

    fn link(&mut self, link: &Path, context: Context) {
        let is_seen = link.metadata().is_ok_and(|it| self.visited.contains(&identity(&it)));
        if is_seen && self.boundary.destination(link) != Destination::OtherUser {
            self.survey.ledger.metadata(link);
        } else if self.follows(link, &context.levels, context.in_maildir) {
            self.directory(link, context);
        }
    }

    /// Whether to read the directory that a link leads to. If not, the link gets its outcome.
    /// `is_folder`: it is a folder of a Maildir, or a part of such a folder.
    fn follows(&mut self, link: &Path, levels: &[String], is_folder: bool) -> bool {
        let why = match self.boundary.destination(link) {
            Destination::OtherUser => {
                self.survey.ledger.add(1, Item::Foreign(link.display().to_string()));
                return false;
            }
            _ if self.survey.scope.merge => return true,
            Destination::OtherOwner => CROSSING,
            Destination::Outside if is_folder => LINKED,
            Destination::Own | Destination::Outside => return true,
        };
        self.left_out.push((levels.to_vec(), link.to_path_buf(), why.to_owned()));
        false
    }

    fn directory(&mut self, path: &Path, context: Context) {
        let levels = context.levels.clone();
        if let Err(error) = self.try_directory(path, context) {
            self.left_out.push((levels, path.to_path_buf(), why(&error)));
        }
    }

    fn try_directory(&mut self, path: &Path, mut context: Context) -> io::Result<()> {
        let id = identity(&path.metadata()?);
        if self.boundary.is_foreign(&id) {
            self.survey.ledger.add(0, Item::Foreign(path.display().to_string()));
            return Ok(());
        }
        if !self.visited.insert(id) {
            return Ok(());
        }
        let is_profile = path.join("prefs.js").is_file();
        let mut place = Place::new(path, PlaceKind::Files { is_profile }, &context);
        let (mut below, mut has_account_files) = (Vec::new(), false);
        let Survey { scope, ledger, .. } = &mut self.survey;
        listing::scan(path, |entry| {
            has_account_files |= metadata::is_among(&entry.name, ACCOUNT_FILES);
            if (scope.excludes_path)(&entry.path) {
                ledger.exclude(&entry.path);
            } else if entry.is_directory {
                below.push(entry);
            } else if let Some(why) = index::fault(&entry.path) {
                ledger.leave_out(&entry.path, why);
            } else if metadata::is_file(&entry.path, &entry.name, is_profile) {
                ledger.metadata(&entry.path);
            } else if entry.is_link && !scope.merge && self.boundary.is_crossed_by(&entry.path) {
                ledger.leave_out(&entry.path, CROSSING);
                self.withheld.insert(entry.path);
            } else {
                place.count(&entry.path);
                let (Spot::Folder(levels) | Spot::Loose(levels)) =
                    file_spot(&entry.path, &context.levels);
                if levels.len() > context.levels.len()
                    && levels.last().is_some_and(|it| is_inbox(it))
                {
                    place.inboxes.push(levels);
                }
            }
            Ok(())
        })?;
        below.sort_by_cached_key(|entry| (listing::number(&entry.name), entry.name.clone()));

        let is_maildir = maildir::is_one(path);
        let has_folders = below.iter().any(is_subfolder);
        place.store = (is_maildir || is_spool(path)).then_some(has_folders && is_maildir);
        context.in_export |= index::is_export(path);
        if starts_account(&place, &context, &below, has_folders || has_account_files) {
            context.account = Some(path.to_path_buf());
            place.account.clone_from(&context.account);
        }
        place.mbox_home = mbox_home(&place, &context);
        context.in_maildir = is_maildir;
        context.in_domain = is_domain(&name_of(path))
            && place.store.is_none()
            && context.account.as_deref() != Some(path);
        if is_maildir {
            let is_part = |entry: &mut Entry| maildir::PARTS.contains(&entry.name.as_str());
            let mut parts: Vec<PathBuf> = below.extract_if(.., is_part).map(|it| it.path).collect();
            // Dovecot shares a folder by links to its parts, too.
            let is_folder = name_of(path).starts_with('.') && name_of(path) != ".maildir";
            parts.retain(|part| {
                !part.is_symlink() || self.follows(part, &context.levels, is_folder)
            });
            self.maildir(path, &parts, &context);
        }
        self.places.push(place);
        for entry in below {
            self.below(entry, context.clone(), is_profile);
        }
        Ok(())
    }

    /// A directory in another one.
    fn below(&mut self, entry: Entry, mut context: Context, in_profile: bool) {
        let Entry { name, path, .. } = &entry;
        let is_own = match name.as_str() {
            // What is still being delivered is in `tmp`.
            "tmp" if context.in_maildir => true,
            // Apple keeps what was attached to mails here.
            "Attachments" if context.in_package => true,
            "Mail" | "ImapMail" => false,
            _ if in_profile => {
                listing::count(path, &|file| file.name.ends_with(".msf")).is_ok_and(|it| it == 0)
            }
            _ => metadata::is_directory(name) && !maildir::is_one(path),
        };
        if is_own {
            return self.survey.ledger.metadata(path);
        }
        let package = name.strip_suffix(".mbox");
        if is_subfolder(&entry) {
            // Maildir++: `.Archive.2023` alongside `cur`.
            context.levels.extend(name[1..].split('.').map(from_stored));
            context.in_package = false;
        } else if name.starts_with('.') && name != ".maildir" {
            let is_data = |file: &Entry| !metadata::is_file(&file.path, &file.name, false);
            let why = match listing::count(path, &is_data) {
                Ok(0) => return self.survey.ledger.metadata(path),
                Ok(_) => HIDDEN.to_owned(),
                Err(error) => why(&error),
            };
            context.levels.extend(name[1..].split('.').map(from_stored));
            return self.left_out.push((context.levels, entry.path, why));
        } else if let Some(folder) = package.or_else(|| name.strip_suffix(".sbd")) {
            context.levels.push(folder.to_owned());
        } else if !context.in_package {
            context.levels.push(from_stored(name));
        }
        context.in_package |= package.is_some() && !name.starts_with('.');
        match entry.is_link {
            true => self.links.push_back((entry.path, context)),
            false => self.directory(path, context),
        }
    }

    fn maildir(&mut self, path: &Path, parts: &[PathBuf], context: &Context) {
        let mut place = Place::new(path, PlaceKind::File, context);
        let mut listed = Vec::new();
        for part in parts {
            let changed = maildir::changed(part);
            let (Survey { scope, ledger, .. }, left_out) = (&mut self.survey, &mut self.left_out);
            let scanned = listing::scan(part, |entry| {
                if (scope.excludes_path)(&entry.path) {
                    ledger.exclude(&entry.path);
                } else if maildir::is_message(&entry) {
                    if entry.is_link && !scope.merge && self.boundary.is_crossed_by(&entry.path) {
                        self.withheld.insert(entry.path.clone());
                        left_out.push((context.levels.clone(), entry.path, CROSSING.to_owned()));
                        return Ok(());
                    }
                    place.count(&entry.path);
                } else if match entry.is_directory {
                    true => {
                        metadata::is_directory(&entry.name) || listing::files_at(&entry.path) == 0
                    }
                    false => metadata::is_file(&entry.path, &entry.name, false),
                } {
                    ledger.metadata(&entry.path);
                } else {
                    left_out.push((context.levels.clone(), entry.path, AMONG_MESSAGES.to_owned()));
                }
                Ok(())
            });
            match scanned {
                Ok(()) => listed.push((part.clone(), changed)),
                Err(error) => {
                    self.left_out.push((context.levels.clone(), part.clone(), why(&error)))
                }
            }
        }
        self.places.push(Place { kind: PlaceKind::Maildir(listed), ..place });
    }
}

impl Tree {
    /// The folder that an export had at this path and its numbers, or else the folder of a spot.
    pub(crate) fn folder_at(
        &self,
        path: &Path,
        spot: Spot,
    ) -> (Vec<String>, Option<maildir::Numbers>) {
        match self.export.get(path) {
            Some(folder) => (folder.levels.clone(), folder.facts.numbers),
            None => (self.layout.folder(&spot), None),
        }
    }
}

/// Whether a directory is the top of one user's mail, rather than a folder or a level above.
/// `is_marked`: it has Maildir++ folders or a file of [`ACCOUNT_FILES`].
fn starts_account(place: &Place, context: &Context, below: &[Entry], is_marked: bool) -> bool {
    let (path, name) = (place.path.as_path(), name_of(&place.path));
    if context.in_export {
        return index::is_export(path);
    }
    let Some(account) = &context.account else {
        let is_usual = |name: &str| is_inbox(name) || metadata::is_among(name, "Sent Drafts");
        let has_usual = below.iter().any(|it| is_usual(&it.name) && maildir::is_one(&it.path));
        return place.store.is_some() || is_marked || has_usual;
    };
    let is_its_folder = path.parent() == Some(account)
        && (is_inbox(&name) || (name.starts_with('.') && name != ".maildir"));
    let is_home = context.in_domain || metadata::is_among(&name, "Maildir .maildir");
    !is_its_folder && (is_marked || (place.store.is_some() && is_home))
}

/// The home that a directory of mbox files belongs to: `USER/mail`, or a directory with an inbox that
/// is `DOMAIN/USER` or named after an address.
fn mbox_home(place: &Place, context: &Context) -> Option<PathBuf> {
    let name = name_of(&place.path);
    if place.account.is_some() || place.files == 0 {
        return None;
    }
    if name == "mail" {
        return place.path.parent().map(Path::to_path_buf);
    }
    // Thunderbird keeps subfolders in `SERVER/FOLDER.sbd`.
    let is_user = (context.in_domain || name.contains('@')) && !name.ends_with(".sbd");
    (is_user && !place.inboxes.is_empty()).then(|| place.path.clone())
}

/// Whether a directory is a folder of Cyrus.
pub(crate) fn is_spool(path: &Path) -> bool {
    path.join("cyrus.header").exists() || path.join("cyrus.index").exists()
}

/// Whether a directory is a folder of Maildir++.
pub(crate) fn is_subfolder(entry: &Entry) -> bool {
    entry.name.starts_with('.') && entry.name != ".maildir" && maildir::is_one(&entry.path)
}
