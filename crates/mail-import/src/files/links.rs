//! Tells whose mail a symbolic link leads to.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::files::listing::{Identity, identity};

/// Where a link leads.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    /// Into the paths that are being read for this mailbox.
    Own,
    /// Into the directory of another user of this import.
    OtherUser,
    /// To something that its maker does not own. An import of many users runs as root, and must not
    /// hand a user what they could not read themselves.
    OtherOwner,
    /// Anywhere else, or nowhere.
    Outside,
}

/// The border between one mailbox's paths and everything else.
#[derive(Default)]
pub(crate) struct Boundary {
    /// The directories of all users; none if only one mailbox is imported.
    homes: Arc<HashSet<Identity>>,
    own: HashSet<Identity>,
}

impl Boundary {
    pub fn new(paths: &[PathBuf], homes: Arc<HashSet<Identity>>) -> Self {
        let own = paths.iter().filter_map(|path| Some(identity(&path.metadata().ok()?))).collect();
        Self { homes, own }
    }

    /// Whether this is the directory of another user.
    pub fn is_foreign(&self, id: &Identity) -> bool {
        self.homes.contains(id) && !self.own.contains(id)
    }

    /// The nearest home counts, because cPanel keeps users inside another user's Maildir.
    pub fn destination(&self, link: &Path) -> Destination {
        let target = link.canonicalize().unwrap_or_default();
        let mut above = target.ancestors().filter_map(|it| Some(identity(&it.metadata().ok()?)));
        match above.find(|id| self.homes.contains(id) || self.own.contains(id)) {
            Some(id) if self.is_foreign(&id) => Destination::OtherUser,
            Some(_) => Destination::Own,
            None => match (link.symlink_metadata(), target.metadata()) {
                (Ok(link), Ok(target))
                    if !self.homes.is_empty() && ![0, target.uid()].contains(&link.uid()) =>
                {
                    Destination::OtherOwner
                }
                _ => Destination::Outside,
            },
        }
    }

    /// Whether a link leads to something that belongs to somebody else.
    pub fn is_crossed_by(&self, link: &Path) -> bool {
        matches!(self.destination(link), Destination::OtherUser | Destination::OtherOwner)
    }
}
