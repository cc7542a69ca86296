//! What a source has besides its messages: the manifest of an export, and a server's subscriptions, rights and quotas.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dag_admin::manifest::{MANIFEST_FILE, Manifest};

use crate::belongings::{Belongings, Item};
use crate::files::index::{self, FolderFacts};
use crate::files::layout::{Layout, Spot};
use crate::files::names::from_stored;
use crate::files::{maildir, metadata};

/// Files of Dovecot that are not imported, and what they contain.
const SKIPPED: [(&str, &str); 3] = [
    ("dovecot-acl", "folder rights of another server are not imported; use --whole-user"),
    ("maildirsize", "quotas of another server are not imported; use --whole-user"),
    ("dovecot-quota", QUOTAS),
];
const QUOTAS: &str = "quotas of another server are not imported; use `dagctl mailbox set-quota`";
const UNUSED: &str = "its manifest is missing, excluded, or one of several, so all folders count as \
                      private; import each export by itself, with its hidden files";
const COURIER_LIST: &str = "courierimapsubscribed";
/// More names than a mailbox can have folders and subscribed names.
const NAMES_MAX: usize = 11_000;

/// What a survey has found besides messages.
#[derive(Debug, Default)]
pub struct Extras {
    /// The manifest, if the source is one export.
    pub manifest: Option<Manifest>,
    /// A manifest that cannot be used, and why. Nothing may be imported then.
    pub rejected: Option<(PathBuf, String)>,
    /// The source has an export that was written with a manifest. Its folders may have been private.
    pub has_export: bool,
    /// The subscribed paths, with or without a folder.
    pub subscriptions: BTreeSet<Vec<String>>,
    /// Whether a server lists them for every directory that the operator named; none if there is no such directory.
    pub lists_subscriptions: Option<bool>,
    /// Origin and reason of what is not imported.
    pub not_applied: Vec<(String, String)>,
    /// The paths of the source, which identify it in later runs.
    pub source: String,
    /// What only an import of whole users takes.
    pub belongings: Belongings,
}

/// The directories below one path of the source.
pub(crate) struct Directories<'a> {
    pub root: &'a Path,
    /// The source has no other path.
    pub is_alone: bool,
    /// Each with its names from the top.
    pub all: Vec<(&'a Path, &'a [String])>,
    pub layout: &'a Layout,
    pub excludes: &'a dyn Fn(&Path) -> bool,
    pub excludes_folder: &'a dyn Fn(&[String]) -> bool,
}

impl Extras {
    /// Adds those of one path. `folders` are its folders, whose facts it completes.
    pub(crate) fn gather(
        &mut self,
        tree: &Directories<'_>,
        folders: &mut Vec<(Vec<String>, FolderFacts)>,
    ) {
        self.source += &format!("{:?}", std::path::absolute(tree.root).unwrap_or_default());
        let (mut subscribed, mut has_list) = (BTreeSet::new(), false);
        self.belongings.add_home(tree.root);
        if self.belongings.values.keys().any(|it| matches!(it, Item::Script(_))) {
            self.skip(tree.root, "Sieve scripts are not imported; use --whole-user");
        }
        for (directory, levels) in &tree.all {
            let folder = tree.layout.folder(&Spot::Folder(levels.to_vec()));
            if !(tree.excludes_folder)(&folder) {
                self.belongings.add_directory(directory, folder);
            }
            self.export(tree, directory, folders);
            let file = |name: &str, least: u64| {
                let path = directory.join(name);
                let is_there =
                    path.symlink_metadata().is_ok_and(|it| it.is_file() && it.len() >= least);
                (is_there && !(tree.excludes)(&path) && metadata::is_file(&path, name, false))
                    .then_some(path)
            };
            for (path, why) in SKIPPED.iter().filter_map(|(name, why)| Some((file(name, 1)?, *why)))
            {
                self.skip(&path, why);
            }
            // Beside mbox files, an empty `subscriptions` is a folder.
            let is_maildir = maildir::is_one(directory);
            let lists = [
                ("subscriptions", u64::from(!is_maildir)),
                (".subscriptions", 0),
                (COURIER_LIST, 0),
            ];
            let Some(path) = lists.into_iter().find_map(|(name, least)| file(name, least)) else {
                continue;
            };
            match files::read_text(&path) {
                Ok(text) => {
                    has_list = true;
                    for mut name in subscribed_names(&text, is_maildir) {
                        // Courier shows the user's own folders below the INBOX.
                        if path.ends_with(COURIER_LIST) && name.remove(0) != "INBOX" {
                            continue;
                        }
                        subscribed.insert(
                            tree.layout.folder(&Spot::Folder([levels, &name[..]].concat())),
                        );
                    }
                }
                Err(error) => self.skip(&path, &error.to_string()),
            }
        }
        if !tree.all.is_empty() {
            *self.lists_subscriptions.get_or_insert(true) &= has_list;
        }
        for (path, facts) in folders.iter_mut().filter(|_| has_list) {
            facts.subscribed.get_or_insert(subscribed.contains(path));
        }
        self.subscriptions.append(&mut subscribed);
    }

    fn skip(&mut self, path: &Path, why: &str) {
        self.not_applied.push((path.display().to_string(), why.to_owned()));
    }

    /// Reads the manifest if this directory is the top of an export.
    fn export(
        &mut self,
        tree: &Directories<'_>,
        directory: &Path,
        folders: &mut Vec<(Vec<String>, FolderFacts)>,
    ) {
        let path = directory.join(MANIFEST_FILE);
        let is_there = path.symlink_metadata().is_ok();
        if !is_there && !index::folders(directory).values().any(|it| it.has_manifest) {
            return;
        }
        self.has_export = true;
        if !is_there || (tree.excludes)(&path) || !tree.is_alone || directory != tree.root {
            return self.skip(directory, UNUSED);
        }
        let manifest = match Manifest::load(&path) {
            Ok(manifest) => manifest,
            Err(why) => return self.rejected = Some((path, why)),
        };
        let levels = |path: &str| path.split('/').map(str::to_owned).collect::<Vec<_>>();
        for folder in &manifest.folders {
            let (special_use, subscribed) =
                (Some(folder.special_use.clone()), Some(folder.subscribed));
            folders.push((
                levels(&folder.path),
                FolderFacts { numbers: None, special_use, subscribed },
            ));
        }
        let subscribed = manifest.folders.iter().filter(|it| it.subscribed).map(|it| &it.path);
        self.subscriptions
            .extend(subscribed.chain(&manifest.subscribed_names).map(|it| levels(it)));
        self.manifest = Some(manifest);
    }
}

/// The names in a server's list. Dovecot's version 2 separates levels by tabs, and all others as the store does.
fn subscribed_names(text: &str, is_maildir: bool) -> impl Iterator<Item = Vec<String>> {
    let (lines, separators) = match text.strip_prefix("V\t2\n") {
        Some(rest) => (rest, &['\t'][..]),
        None if is_maildir => (text, &['.', '/'][..]),
        None => (text, &['/'][..]),
    };
    let lines = lines.lines().filter(|line| !line.is_empty()).take(NAMES_MAX);
    lines.map(move |line| line.split(separators).map(from_stored).collect())
}

#[cfg(test)]
#[path = "extras_test.rs"]
mod tests;
