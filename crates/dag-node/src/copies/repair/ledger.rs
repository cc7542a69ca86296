//! The bodies that are known to be bad on this node's copies, and what its disks have done.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard};

use active_manager::damage::{BodyVerdict, DiskFault, DiskFaults};
use bytes::Bytes;
use dag_types::{DatabaseId, Millis};
use mailbox::keys::{self, BodyDigest};
use storage::state::DamageKind;

use super::draft::Draft;

/// How many repairs of a copy are remembered, to notice a body that goes bad again.
const REPAIRS_KEPT: usize = 1024;
/// A bad body is read again after this time, because it may have been put back or removed.
const EXAMINE_AGAIN: Millis = Millis(5_000);
/// Each bad body of a copy lengthens that time by this much, which bounds the rate of those reads.
const EXAMINE_EACH_MS: u64 = 100;

/// The bad bodies of all copies of a node.
#[derive(Default)]
pub struct BadBodies(Mutex<Table>);

#[derive(Default)]
struct Table {
    copies: BTreeMap<DatabaseId, CopyLedger>,
    /// By file system.
    disks: BTreeMap<Option<u64>, DiskFaults>,
    is_unsaved: bool,
}

#[derive(Default)]
struct CopyLedger {
    bodies: BTreeMap<BodyDigest, Entry>,
    repaired: VecDeque<BodyDigest>,
    repairs: u64,
    fetched_bytes: u64,
    is_unflushed: bool,
    lost_messages: Option<LostMessages>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
struct Entry {
    examined: Option<Millis>,
    /// Whether it has been counted against its disk.
    is_counted: bool,
    /// The result of the last search among the other nodes, and its time.
    verdict: Option<(BodyVerdict, Millis)>,
}

/// What is known of the bodies of one copy. The counters begin with the process.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DamageSummary {
    /// Bad bodies that another copy may still have.
    pub unrepaired: u64,
    /// Those of them for which a node that has not answered is needed.
    pub awaited: u64,
    /// Bodies that are bad on every copy.
    pub lost: u64,
    /// Bodies that were repaired.
    pub repairs: u64,
    /// Bytes that other nodes have sent for that.
    pub fetched_bytes: u64,
}

/// The messages in folders that have lost bodies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct LostMessages {
    pub(super) count: u64,
    /// The first few.
    pub(super) names: Vec<String>,
}

/// The content of the file: the digests of each database, one after the other. Verdicts are found again after a start.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Saved {
    #[prost(btree_map = "uint64, bytes", tag = "1")]
    digests: BTreeMap<u64, Vec<u8>>,
}

impl BadBodies {
    /// Notes rows of bodies that a reader could not read.
    pub fn note(&self, database: DatabaseId, rows: impl IntoIterator<Item = Bytes>) {
        for digest in rows.into_iter().filter_map(|key| keys::body_of(&key)) {
            self.change(database, |copy| {
                copy.bodies.entry(digest).or_default();
            });
        }
    }

    /// Whether this body is known or suspected to be bad.
    pub fn contains(&self, database: DatabaseId, digest: &[u8]) -> bool {
        self.read(database, |copy| copy.bodies.contains_key(digest))
    }

    /// All bodies that are known or suspected to be bad.
    pub fn all(&self, database: DatabaseId) -> Vec<BodyDigest> {
        self.read(database, |copy| copy.bodies.keys().copied().collect())
    }

    /// The bodies for which no source was found, with the reason.
    pub fn verdicts(&self, database: DatabaseId) -> BTreeMap<BodyDigest, BodyVerdict> {
        let decided = |(digest, it): (&BodyDigest, &Entry)| Some((*digest, it.verdict.clone()?.0));
        self.read(database, |copy| copy.bodies.iter().filter_map(decided).collect())
    }

    /// The numbers of one copy.
    pub fn summary(&self, database: DatabaseId) -> DamageSummary {
        self.read(database, |CopyLedger { bodies, repairs, fetched_bytes, .. }| {
            let is_lost = |it: &&Entry| matches!(it.verdict, Some((BodyVerdict::Lost, _)));
            let lost = bodies.values().filter(is_lost).count() as u64;
            let awaited = bodies.values().filter(|it| it.verdict.is_some()).count() as u64 - lost;
            let (unrepaired, repairs, fetched_bytes) =
                (bodies.len() as u64 - lost, *repairs, *fetched_bytes);
            DamageSummary { unrepaired, awaited, lost, repairs, fetched_bytes }
        })
    }

    /// Whether any disk has had a bad body.
    pub(super) fn has_disk_faults(&self) -> bool {
        !self.table().disks.is_empty()
    }

    /// Whether the disk with this file system keeps failing.
    pub fn is_failing(&self, disk: Option<u64>, now: Millis) -> bool {
        self.table().disks.get(&disk).is_some_and(|faults| faults.is_failing(now))
    }

    /// How many bodies were noted and have not been looked at.
    pub fn unexamined(&self, database: DatabaseId) -> usize {
        self.read(database, |copy| copy.bodies.values().filter(|it| it.examined.is_none()).count())
    }

    /// The bodies to look at now, the new ones first.
    pub(super) fn due(&self, database: DatabaseId, now: Millis, limit: usize) -> Vec<BodyDigest> {
        self.read(database, |copy| {
            let pause = EXAMINE_AGAIN.0 + EXAMINE_EACH_MS * copy.bodies.len() as u64;
            let new = copy.bodies.iter().filter(|(_, it)| it.examined.is_none());
            let old = (copy.bodies.iter())
                .filter(|(_, it)| it.examined.is_some_and(|at| now.saturating_sub(at).0 >= pause));
            new.chain(old).take(limit).map(|(digest, _)| *digest).collect()
        })
    }

    /// None while they are being looked for.
    pub(super) fn lost_messages(&self, database: DatabaseId) -> Option<LostMessages> {
        self.read(database, |copy| copy.lost_messages.clone())
    }

    pub(super) fn set_lost_messages(&self, database: DatabaseId, found: Option<LostMessages>) {
        self.change(database, |copy| copy.lost_messages = found);
    }

    /// Held during a repair, so that no body is fetched twice.
    pub(super) fn turn(&self, database: DatabaseId) -> Arc<tokio::sync::Mutex<()>> {
        self.table().copies.entry(database).or_default().turn.clone()
    }

    /// Makes the next repair ask the other nodes, however recently it has.
    pub(super) fn expire_verdicts(&self, database: DatabaseId) {
        if let Some(copy) = self.table().copies.get_mut(&database) {
            let verdicts = copy.bodies.values_mut().flat_map(|entry| &mut entry.verdict);
            verdicts.for_each(|(_, asked)| *asked = Millis(0));
        }
    }

    pub(super) fn postpone(&self, database: DatabaseId, digest: BodyDigest, now: Millis) {
        self.change(database, |copy| copy.bodies.entry(digest).or_default().examined = Some(now));
    }

    /// Notes that a body is bad, and returns the last verdict on it with its time.
    pub(super) fn confirm(
        &self,
        database: DatabaseId,
        disk: Option<u64>,
        draft: &Draft,
        now: Millis,
    ) -> Option<(BodyVerdict, Millis)> {
        let (fault, verdict) = self.change(database, |copy| {
            let entry = copy.bodies.entry(draft.body.digest).or_default();
            entry.examined = Some(now);
            let fault = match draft.kind {
                _ if std::mem::replace(&mut entry.is_counted, true) => None,
                DamageKind::Gap => None,
                _ if copy.repaired.contains(&draft.body.digest) => Some(DiskFault::Relapse),
                DamageKind::Altered => Some(DiskFault::Altered),
                DamageKind::ReadError => Some(DiskFault::ReadError),
            };
            (fault, entry.verdict.clone())
        });
        if let Some(fault) = fault {
            self.table().disks.entry(disk).or_default().note(fault, now);
        }
        verdict
    }

    /// Notes that no source was found. Returns whether the verdict is new.
    pub(super) fn decide(
        &self,
        database: DatabaseId,
        digest: BodyDigest,
        verdict: &BodyVerdict,
        now: Millis,
    ) -> bool {
        self.change(database, |copy| {
            let entry = copy.bodies.entry(digest).or_default();
            entry.verdict.replace((verdict.clone(), now)).is_none_or(|(last, _)| last != *verdict)
        })
    }

    pub(super) fn repaired(&self, database: DatabaseId, digest: BodyDigest) {
        self.change(database, |copy| {
            copy.bodies.remove(&digest);
            (copy.repairs, copy.is_unflushed) = (copy.repairs + 1, true);
            copy.repaired.truncate(REPAIRS_KEPT - 1);
            copy.repaired.push_front(digest);
        });
    }

    pub(super) fn forget(&self, database: DatabaseId, digest: &BodyDigest) {
        self.change(database, |copy| drop(copy.bodies.remove(digest)));
    }

    pub(super) fn count_fetched(&self, database: DatabaseId, bytes: u64) {
        self.change(database, |copy| copy.fetched_bytes += bytes);
    }

    /// Whether a body was repaired since the last call.
    pub(super) fn take_unflushed(&self, database: DatabaseId) -> bool {
        let copies = &mut self.table().copies;
        copies.get_mut(&database).is_some_and(|copy| std::mem::take(&mut copy.is_unflushed))
    }

    pub(super) fn restore(&self, saved: Saved) {
        for (database, digests) in saved.digests {
            let entries = digests.as_chunks().0.iter().map(|digest| (*digest, Entry::default()));
            self.change(DatabaseId(database), |copy| copy.bodies.extend(entries));
        }
    }

    /// What to save, if it has changed since the last call. Copies that no longer exist are forgotten.
    pub(super) fn take_unsaved(&self, has_copy: impl Fn(DatabaseId) -> bool) -> Option<Saved> {
        let Table { copies, is_unsaved, .. } = &mut *self.table();
        *is_unsaved |= copies.extract_if(.., |database, _| !has_copy(*database)).count() > 0;
        let bad = copies.iter().filter(|(_, copy)| !copy.bodies.is_empty());
        let digests = bad.map(|(id, copy)| (id.0, copy.bodies.keys().flatten().copied().collect()));
        std::mem::take(is_unsaved).then(|| Saved { digests: digests.collect() })
    }

    fn read<T: Default>(&self, database: DatabaseId, read: impl FnOnce(&CopyLedger) -> T) -> T {
        self.table().copies.get(&database).map(read).unwrap_or_default()
    }

    fn change<T>(&self, database: DatabaseId, change: impl FnOnce(&mut CopyLedger) -> T) -> T {
        let Table { copies, is_unsaved, .. } = &mut *self.table();
        let copy = copies.entry(database).or_default();
        let before = copy.bodies.len();
        let result = change(copy);
        *is_unsaved |= copy.bodies.len() != before;
        result
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().expect("no holder of this lock panics")
    }
}
