//! Which mailboxes are protected, by what is known so far. It reads nothing; `survey` does.

use std::collections::BTreeSet;

use backup_rules::{Losses, Start, Verdict};

use super::Repository;
use super::listing::{Listing, Loss};
use crate::{Kind, MailboxEntry, MailboxRef, ObjectName};

/// The protection of the mailboxes at one point.
#[derive(Debug)]
pub struct Protection {
    repository: Repository,
    point: u64,
    losses: Losses,
    /// The losses that no survey has traced to their mailboxes yet count for all.
    doubts: Losses,
    has_directory: bool,
    is_hidden: bool,
}

impl Listing {
    /// What is lost up to a point. This includes the segments that have expired.
    pub(super) fn losses(&self, point: u64) -> Vec<Loss> {
        let (mut losses, mut first) = (Vec::new(), 1);
        let sound = self.chain(1..=point).filter(|name| !self.damage.contains_key(name));
        for number in sound.filter_map(|name| name.kind.point()).chain([point.saturating_add(1)]) {
            losses.extend((first < number).then(|| Loss::Segments { first, last: number - 1 }));
            first = number.saturating_add(1);
        }
        let is_bodies =
            |name: &&ObjectName| matches!(name.kind, Kind::Bodies { number } if number <= point);
        losses.extend(self.damage.keys().filter(is_bodies).map(|name| Loss::Bodies(*name)));
        losses
    }

    pub(super) fn start_of(&self, point: u64, entry: &MailboxEntry) -> Start {
        let base = self.bases(entry.mailbox, entry.entered..=point).next_back();
        match base.and_then(|head| Some((head, head.kind.point()?))) {
            Some((head, point)) => Start::Base { point, is_sound: self.is_sound(head) },
            None if entry.needs_base => Start::Nothing,
            None => Start::Entrance(entry.entered),
        }
    }

    /// The number of the `dag/` object from which a point is read, or 0.
    pub(super) fn directory_start(&self, point: u64) -> u64 {
        let dag = self.dags(0..=point).rfind(|head| self.is_sound(*head));
        dag.and_then(|head| head.kind.point()).unwrap_or(0)
    }
}

impl Repository {
    /// Notes which mailboxes lack the content of a message now. Only the agent knows more than the latest segment.
    pub fn set_incomplete(&self, mailboxes: BTreeSet<MailboxRef>) {
        self.listing_mut().incomplete = (mailboxes, false);
    }

    /// Judges a point by the listing and by what reading has found. Only a [survey](Self::survey) shows that an object
    /// of bodies or a part of a base is missing.
    pub fn protection(&self, point: u64) -> Protection {
        let listing = self.listing();
        let (mut losses, mut doubts, mut last_lost) =
            (listing.failed.clone(), Losses::default(), 0);
        for loss in listing.losses(point) {
            match (listing.reach.get(&loss), loss) {
                (Some(reach), _) => {
                    losses.merge(&reach.losses);
                    last_lost = last_lost.max(if reach.has_catalog { reach.point } else { 0 });
                }
                (None, Loss::Segments { last, .. }) => {
                    doubts.of_all = doubts.of_all.max(last);
                    last_lost = last_lost.max(last);
                }
                (None, Loss::Bodies(_)) => doubts.of_all = point + 1,
            }
        }
        let has_directory = last_lost < point && last_lost <= listing.directory_start(point);
        // A restore rejects the latest segment while other objects show that there was a later one.
        let has_successor = listing.chain(point + 1..=u64::MAX).next().is_some();
        let is_hidden = listing.last_mentioned > point && !has_successor;
        Protection { repository: self.clone(), point, losses, doubts, has_directory, is_hidden }
    }
}

impl Protection {
    /// Whether the mailbox is protected: every object that it needs exists, none is known to be bad, and no message
    /// was saved without its content.
    pub fn covers(&self, entry: &MailboxEntry) -> bool {
        self.has_objects(entry) && !self.has_gaps(entry)
    }

    /// Whether a message may have been saved without its content. A new base helps only when the DAG has that again.
    pub fn has_gaps(&self, entry: &MailboxEntry) -> bool {
        let listing = self.repository.listing();
        let base = listing.bases(entry.mailbox, entry.entered..=self.point).next_back();
        let counted_from = base.and_then(|head| listing.gaps_counted_from.get(&head));
        let (named, has_unnamed) = &listing.incomplete;
        *has_unnamed
            || named.contains(&entry.mailbox)
            || counted_from.is_some_and(|from| self.point < *from)
    }

    /// Whether all that was saved of the mailbox can be restored.
    pub fn has_objects(&self, entry: &MailboxEntry) -> bool {
        let start = self.repository.listing().start_of(self.point, entry);
        let is_spared = |by: &Losses| by.verdict(entry.mailbox.id, start) == Verdict::Protected;
        self.has_directory && !self.is_hidden && is_spared(&self.losses) && is_spared(&self.doubts)
    }

    /// Whether the mailbox needs a base. It ignores doubts, so that one lost object does not cause a full backup.
    pub fn verdict(&self, entry: &MailboxEntry) -> Verdict {
        let start = self.repository.listing().start_of(self.point, entry);
        self.losses.verdict(entry.mailbox.id, start)
    }

    /// Whether the mailbox lacks objects for another reason than that it waits for a first base.
    pub fn is_damaged(&self, entry: &MailboxEntry) -> bool {
        !self.has_objects(entry) && self.verdict(entry) != Verdict::Waiting
    }

    /// Whether the directory and the list of mailboxes can be read. If not, a new `dag/` object is needed.
    pub fn has_directory(&self) -> bool {
        self.has_directory
    }
}
