//! What a source has besides its messages: the manifest of an export, and Dovecot's subscriptions, rights and quotas.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use dag_admin::manifest::{MANIFEST_FILE, Manifest};
use mail_mime::from_utf7;

use crate::files::index::{self, FolderFacts};
use crate::files::layout::{Layout, Spot};
use crate::files::{maildir, metadata};

/// Files of Dovecot that are not imported, and what they contain.
const SKIPPED: [(&str, &str); 3] = [
    ("dovecot-acl", "folder rights of another server are not imported"),
    ("maildirsize", QUOTAS),
    ("dovecot-quota", QUOTAS),
];
const QUOTAS: &str = "quotas of another server are not imported; use `dagctl mailbox set-quota`";
const UNUSED: &str = "its manifest is missing, excluded, or one of several, so all folders count as \
                      private; import each export by itself, with its hidden files";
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
    /// Origin and reason of what is not imported.
    pub not_applied: Vec<(String, String)>,
    /// The paths of the source, which identify it in later runs.
    pub source: String,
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
}

impl Extras {
    /// Adds those of one path. `folders` are its folders, whose facts it completes.
    pub(crate) fn gather(
        &mut self,
        tree: &Directories<'_>,
        folders: &mut Vec<(Vec<String>, FolderFacts)>,
    ) {
        self.source += &format!("{:?}", std::path::absolute(tree.root).unwrap_or_default());
        let mut subscribed = BTreeSet::new();
        for (directory, levels) in &tree.all {
            self.export(tree, directory, folders);
            let file = |name: &str| {
                let path = directory.join(name);
                let has_content =
                    path.symlink_metadata().is_ok_and(|it| it.is_file() && it.len() > 0);
                (has_content && !(tree.excludes)(&path) && metadata::is_file(&path, name, false))
                    .then_some(path)
            };
            for (path, why) in SKIPPED.iter().filter_map(|(name, why)| Some((file(name)?, *why))) {
                self.skip(&path, why);
            }
            let Some(path) = file("subscriptions").or_else(|| file(".subscriptions")) else {
                continue;
            };
            match files::read_text(&path) {
                Ok(text) => {
                    subscribed.extend(subscribed_names(&text, maildir::is_one(directory)).map(
                        |name| tree.layout.folder(&Spot::Folder([levels, &name[..]].concat())),
                    ))
                }
                Err(error) => self.skip(&path, &error.to_string()),
            }
        }
        for (path, facts) in folders.iter_mut().filter(|_| !subscribed.is_empty()) {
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

/// The names in Dovecot's file. Its version 2 separates levels by tabs, and version 1 as the store does.
fn subscribed_names(text: &str, is_maildir: bool) -> impl Iterator<Item = Vec<String>> {
    let (lines, separators) = match text.strip_prefix("V\t2\n") {
        Some(rest) => (rest, &['\t'][..]),
        None if is_maildir => (text, &['.', '/'][..]),
        None => (text, &['/'][..]),
    };
    let lines = lines.lines().filter(|line| !line.is_empty()).take(NAMES_MAX);
    lines.map(move |line| line.split(separators).map(from_utf7).collect())
}

#[cfg(test)]
#[path = "extras_test.rs"]
mod tests;
