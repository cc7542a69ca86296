//! Which mailboxes the mirror has, where each came from, and until when each is complete.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::{DagId, DatabaseId, MailboxId};
use mailbox::digest::Digest;

use crate::directory::{Directory, Kind, Presence, Slot};
use crate::round::{Capture, Round};
use crate::time::is_in_future;

/// Everything that the mirror knows apart from rows. Times are milliseconds since 1970, and 0 means never.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Ledger {
    /// The DAG that was read last.
    pub dag: DagId,
    /// The time until which the directory is complete.
    pub directory_until_ms: u64,
    /// The databases of this DAG that have been captured.
    pub databases: BTreeMap<DatabaseId, Progress>,
    /// The mailboxes that are saved, or that are listed and still have to be.
    pub mailboxes: BTreeMap<Slot, Entry>,
}

/// How far a database has been saved.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    /// The time until which the mailboxes that follow this database are complete.
    pub complete_until_ms: u64,
    /// The position of the last view, in the node's encoding. It is empty if it is not known.
    pub cursor: Bytes,
    /// Live mailboxes that the view had, but that were not taken from it. The journal would not show them again.
    pub strays: BTreeSet<MailboxId>,
}

/// One mailbox in the mirror.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry {
    /// The database that its rows came from, or that first listed it.
    pub database: DatabaseId,
    /// The digest of its rows, or nothing if none are saved yet.
    pub digest: Option<Digest>,
    /// The time until which it is complete, if it has kept an earlier state. Otherwise its rows are those at its
    /// database's cursor, and it has that database's time.
    pub kept_until_ms: Option<u64>,
}

impl Entry {
    /// Whether its rows are those at this database's cursor, so that the journal applies to them.
    pub fn follows(&self, database: DatabaseId) -> bool {
        self.database == database && self.kept_until_ms.is_none()
    }
}

/// What a commit does to the mirror's rows.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Effects {
    /// The mailboxes whose captured changes apply, with the database whose capture has them. All other captured changes
    /// must be discarded.
    pub taken: BTreeMap<Slot, DatabaseId>,
    /// The saved mailboxes that leave the mirror.
    pub removed: Vec<Slot>,
}

impl Ledger {
    /// Continues with this DAG. Cursors mean nothing in another DAG, so all its mailboxes will be compared.
    pub fn enter(&mut self, dag: DagId) {
        if self.dag != dag {
            self.forget_databases(|_| true);
            self.dag = dag;
        }
    }

    /// The time until which a mailbox is complete.
    pub fn complete_until_ms(&self, entry: &Entry) -> u64 {
        entry.kept_until_ms.unwrap_or_else(|| self.database_until_ms(entry.database))
    }

    /// The time until which the directory and every mailbox that can receive mail are complete.
    pub fn all_complete_until_ms(&self, directory: &Directory) -> u64 {
        let awaited = self.mailboxes.iter().filter(|(slot, _)| is_awaited(directory, **slot));
        awaited
            .map(|(_, entry)| self.complete_until_ms(entry))
            .fold(self.directory_until_ms, u64::min)
    }

    /// Moves to the next restore point, with the latest round and the captures that have finished. They may be from
    /// earlier rounds, but each database has only one at a time.
    pub fn commit<'a>(
        &mut self,
        round: &Round,
        captures: impl IntoIterator<Item = &'a Capture>,
    ) -> Effects {
        let directory = round.directory();
        self.enter(directory.dag);
        self.forget_future(round.noted_ms());
        self.forget_databases(|database| !directory.databases.contains_key(&database));
        let (mut effects, mut missing) = (Effects::default(), BTreeSet::new());
        for capture in captures {
            if capture.dag == self.dag && directory.databases.contains_key(&capture.database) {
                self.merge(capture, &mut effects, &mut missing);
            }
        }
        // One database may have lost a mailbox that another has supplied.
        missing.retain(|slot| !effects.taken.contains_key(slot));
        self.await_listed(directory);
        let slots = self.mailboxes.iter();
        let leaving = slots.filter(|(slot, entry)| self.leaves(directory, **slot, entry, &missing));
        for slot in leaving.map(|(slot, _)| *slot).collect::<Vec<Slot>>() {
            effects.taken.remove(&slot);
            if self.mailboxes.remove(&slot).is_some_and(|entry| entry.digest.is_some()) {
                effects.removed.push(slot);
            }
        }
        self.directory_until_ms = round.noted_ms();
        effects
    }

    /// A time from a clock that was ahead would claim that mail is saved which is not.
    fn forget_future(&mut self, now_ms: u64) {
        let databases = self.databases.values_mut().map(|it| &mut it.complete_until_ms);
        let mailboxes = self.mailboxes.values_mut().flat_map(|it| &mut it.kept_until_ms);
        let times = databases.chain(mailboxes).chain([&mut self.directory_until_ms]);
        times.filter(|time_ms| is_in_future(**time_ms, now_ms)).for_each(|time_ms| *time_ms = 0);
    }

    fn database_until_ms(&self, database: DatabaseId) -> u64 {
        self.databases.get(&database).map_or(0, |progress| progress.complete_until_ms)
    }

    fn forget_databases(&mut self, is_gone: impl Fn(DatabaseId) -> bool) {
        for entry in self.mailboxes.values_mut().filter(|entry| is_gone(entry.database)) {
            let progress = self.databases.get(&entry.database);
            entry.kept_until_ms.get_or_insert(progress.map_or(0, |it| it.complete_until_ms));
        }
        self.databases.retain(|database, _| !is_gone(*database));
    }

    fn merge(&mut self, capture: &Capture, effects: &mut Effects, missing: &mut BTreeSet<Slot>) {
        let database = capture.database;
        let (earlier_ms, mut strays) = (self.database_until_ms(database), BTreeSet::new());
        for (mailbox, finding) in &capture.findings {
            let slot = capture.slot(*mailbox);
            let entry = self.mailboxes.get(&slot);
            // Another database may have supplied the mailbox while this capture ran.
            let is_current = entry.and_then(|entry| entry.digest) == finding.before
                && !effects.taken.contains_key(&slot)
                && entry.is_none_or(|entry| {
                    entry.database == database
                        || entry.digest.is_none()
                        || self.complete_until_ms(entry) <= capture.noted_ms
                });
            if let Some(digest) = finding.after.filter(|_| is_current) {
                let entry = Entry { database, digest: Some(digest), kept_until_ms: None };
                self.mailboxes.insert(slot, entry);
                effects.taken.insert(slot, database);
                continue;
            }
            if finding.presence == Presence::Live && slot.kind == Kind::Ordinary {
                strays.insert(*mailbox);
            }
            let entry = self.mailboxes.get_mut(&slot).filter(|entry| entry.database == database);
            if let Some(entry) = entry {
                entry.kept_until_ms.get_or_insert(earlier_ms);
                if finding.presence == Presence::Missing && !finding.is_listed {
                    missing.insert(slot);
                }
            }
        }
        let (complete_until_ms, cursor) = (capture.noted_ms, capture.cursor.clone());
        self.databases.insert(database, Progress { complete_until_ms, cursor, strays });
    }

    /// A mailbox that the previous directory did not list had no mail at that time.
    fn await_listed(&mut self, directory: &Directory) {
        let kept_until_ms = Some(self.directory_until_ms);
        for (mailbox, listing) in directory.mailboxes.iter().filter(|(_, it)| it.is_live) {
            let entry = Entry { database: listing.database, digest: None, kept_until_ms };
            self.mailboxes.entry(directory.slot(listing.database, *mailbox)).or_insert(entry);
        }
    }

    fn leaves(
        &self,
        directory: &Directory,
        slot: Slot,
        entry: &Entry,
        missing: &BTreeSet<Slot>,
    ) -> bool {
        let listing = directory.mailboxes.get(&slot.mailbox);
        match (slot.kind, listing) {
            (Kind::Ordinary, Some(_)) => false,
            (_, None) if directory.is_restoring => false,
            (Kind::Ordinary, None) => {
                let has_database = directory.databases.get(&entry.database) == Some(&slot.kind);
                let is_stray = self.databases.values().any(|it| it.strays.contains(&slot.mailbox));
                (missing.contains(&slot) || !has_database) && !is_stray
            }
            (Kind::Holding, None) => true,
            // The held messages are in the restored mailbox once that has been saved after the switch.
            (Kind::Holding, Some(listing)) => {
                let restored = self.mailboxes.get(&Slot::ordinary(slot.mailbox));
                directory.listing(slot).is_none()
                    && restored.is_some_and(|restored| {
                        restored.follows(listing.database)
                            && self.complete_until_ms(restored) > self.complete_until_ms(entry)
                    })
            }
        }
    }
}

/// Whether the mailbox in this slot may be receiving mail.
pub fn is_awaited(directory: &Directory, slot: Slot) -> bool {
    match directory.mailboxes.get(&slot.mailbox) {
        Some(_) => directory.listing(slot).is_some_and(|listing| listing.is_live),
        None => !directory.is_restoring,
    }
}
