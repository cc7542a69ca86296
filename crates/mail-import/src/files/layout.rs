//! Which folder a place in a tree of files is.
//!
//! Directories above the mail (`Mail/pop.example.org/`) are no folders. Where one is called like an inbox, the
//! folders begin beside it; a Maildir that stands alone is the inbox itself. Mails and mboxes that no program
//! put in an order go to the inbox.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use unicode_normalization::UnicodeNormalization as _;

use crate::files::listing::name_of;
use crate::files::names::{INBOX, is_inbox};

/// Where the mails of a file belong, until the whole tree is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Spot {
    /// A program keeps its folders so; names from the top of the tree.
    Folder(Vec<String>),
    /// A file somewhere.
    Loose(Vec<String>),
}

/// Where the mails of a file belong if it holds many. `levels` are those of its directory.
pub(crate) fn file_spot(path: &Path, levels: &[String]) -> Spot {
    let name = name_of(path);
    let below = |name: &str| levels.iter().cloned().chain([name.to_owned()]).collect();
    let beside = |ending: &str| path.with_file_name(format!("{name}{ending}")).exists();
    let packed = [".gz", ".bz2", ".xz", ".zst", ".lz4"];
    let plain = packed.iter().find_map(|ending| name.strip_suffix(ending)).unwrap_or(&name);
    if plain == "mbox" && !levels.is_empty() {
        Spot::Folder(levels.to_vec())
    } else if let Some(stem) = plain.strip_suffix(".mbox").or_else(|| plain.strip_suffix(".mbx")) {
        Spot::Loose(below(stem))
    } else if !plain.contains('.')
        || (!plain.ends_with(".eml") && (beside(".msf") || beside(".sbd")))
    {
        Spot::Folder(below(plain))
    } else {
        Spot::Loose(levels.to_vec())
    }
}

/// What a tree tells of its folders.
#[derive(Debug, Default)]
pub(crate) struct Layout {
    /// Folders begin below these.
    tops: BTreeSet<Vec<String>>,
    /// The name of the inbox in each directory that has something called like one.
    inbox_names: BTreeMap<Vec<String>, String>,
    /// These are inboxes, and folders begin below them.
    inboxes: BTreeSet<Vec<String>>,
    /// Maildirs and the like.
    stores: BTreeSet<Vec<String>>,
}

impl Layout {
    /// There is something of this name.
    pub fn note(&mut self, levels: &[String]) {
        if let Some((last, above)) = levels.split_last()
            && is_inbox(last)
        {
            self.tops.insert(above.to_vec());
            // The choice must not depend on the order in which a directory is listed.
            let rank = |name: &str| (!name.eq_ignore_ascii_case(INBOX), name.to_owned());
            let chosen = self.inbox_names.entry(above.to_vec()).or_insert_with(|| last.clone());
            if rank(last) < rank(chosen) {
                chosen.clone_from(last);
            }
        }
    }

    /// There is a Maildir or the like. `top`: it has the other folders in it.
    pub fn note_store(&mut self, levels: &[String], top: bool) {
        self.stores.insert(levels.to_vec());
        if top || levels.is_empty() {
            self.inboxes.insert(levels.to_vec());
        }
    }

    /// Is called when all is noted.
    pub fn settle(&mut self) {
        let is_below = |levels: &Vec<String>, others: &BTreeSet<Vec<String>>| {
            others.iter().any(|other| other != levels && levels.starts_with(other))
        };
        let alone = self.stores.iter().filter(|levels| {
            !is_below(levels, &self.stores)
                && !is_below(levels, &self.tops)
                && !self.inboxes.contains(*levels)
        });
        let alone: Vec<Vec<String>> = alone.cloned().collect();
        if let [only] = alone.as_slice()
            && self.inboxes.is_empty()
        {
            self.inboxes.insert(only.clone());
        }
        // `Archive/Inbox` is a folder like any other.
        let outer = self.tops.union(&self.inboxes).cloned().collect();
        self.tops.retain(|top| !is_below(top, &outer));
    }

    /// The folder of a spot, from the top of the mailbox.
    pub fn folder(&self, spot: &Spot) -> Vec<String> {
        let (levels, is_folder) = match spot {
            Spot::Folder(levels) => (levels, true),
            Spot::Loose(levels) => (levels, false),
        };
        let longest = |of: &BTreeSet<Vec<String>>| {
            of.iter().filter(|top| levels.starts_with(top)).map(Vec::len).max()
        };
        let begins = longest(&self.tops).max(longest(&self.inboxes));
        let folder = match begins {
            Some(begins) => &levels[begins..],
            None if is_folder => levels,
            None => &[],
        };
        // macOS takes letters apart that others write as one.
        let mut folder: Vec<String> = folder.iter().map(|name| name.nfc().collect()).collect();
        match folder.first_mut() {
            None => folder.push(INBOX.to_owned()),
            Some(first) if self.is_the_inbox(&levels[..begins.unwrap_or(0)], first) => {
                INBOX.clone_into(first)
            }
            Some(_) => {}
        }
        folder
    }

    /// Whether a folder directly below `top` is the inbox. A translated name counts only if there is no other.
    fn is_the_inbox(&self, top: &[String], name: &str) -> bool {
        let is_chosen = self.inbox_names.get(top).is_none_or(|chosen| chosen == name);
        name.eq_ignore_ascii_case(INBOX)
            || (is_inbox(name) && is_chosen && !self.inboxes.contains(top))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn levels(path: &str) -> Vec<String> {
        path.split('/').filter(|name| !name.is_empty()).map(str::to_owned).collect()
    }

    #[test]
    fn folders_begin_beside_the_inbox() {
        let mut layout = Layout::default();
        layout.note(&levels("Mail/pop.example.org/Inbox"));
        layout.settle();
        for (path, folder) in [
            ("Mail/pop.example.org/Inbox", "INBOX"),
            ("Mail/pop.example.org/Archives/2023", "Archives/2023"),
            ("Mail/pop.example.org", "INBOX"),
        ] {
            assert_eq!(layout.folder(&Spot::Folder(levels(path))), levels(folder), "{path}");
            assert_eq!(layout.folder(&Spot::Loose(levels(path))), levels(folder), "{path}");
        }
        assert_eq!(layout.folder(&Spot::Loose(levels("Documents"))), ["INBOX"]);
        assert_eq!(layout.folder(&Spot::Folder(levels("Other/Sent"))), levels("Other/Sent"));
    }

    #[test]
    fn a_maildir_that_stands_alone_is_the_inbox() {
        let mut layout = Layout::default();
        layout.note_store(&levels("home/ann"), false);
        layout.note_store(&levels("home/ann/Sent"), false);
        layout.settle();
        assert_eq!(layout.folder(&Spot::Folder(levels("home/ann"))), ["INBOX"]);
        assert_eq!(layout.folder(&Spot::Folder(levels("home/ann/Sent"))), ["Sent"]);
        let mut layout = Layout::default();
        layout.note_store(&levels("Sent"), false);
        layout.note_store(&levels("Lists"), false);
        layout.settle();
        assert_eq!(layout.folder(&Spot::Folder(levels("Sent"))), ["Sent"]);
    }
}
