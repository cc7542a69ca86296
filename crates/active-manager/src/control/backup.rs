//! What the agents and drills have reported about each repository. From DAG version 3.
//!
//! An agent reports after every round, which is too often for the log. The node that receives a report tells the other
//! nodes, and the control leader records the newest one now and then. [`current`] combines both.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::change::{Change, read, read_table};
use dag_types::{DatabaseId, StateView};

use super::apply::{Ruling, Verdict, reject_if};
use super::record::text_key;
use super::response::FailedCheck;

pub(crate) const BACKUPS: u8 = 0x26;

/// The repositories of one DAG.
pub const REPOSITORIES_MAX: usize = 16;
/// The objects, and the mailboxes, that [`Findings`] name one by one.
pub const FINDINGS_MAX: usize = 256;
/// The log gets at most one progress report of a repository in this time.
pub const RECORDED_EVERY_MS: u64 = 60_000;

/// One repository.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct BackupRecord {
    /// Its id.
    #[prost(string, tag = "1")]
    pub repository: String,
    /// The agent's last report.
    #[prost(message, optional, tag = "2")]
    pub progress: Option<Progress>,
    /// The last drill.
    #[prost(message, optional, tag = "3")]
    pub drill: Option<Drill>,
    /// What the agent still has to record or repair. From DAG version 4.
    #[prost(message, optional, tag = "4")]
    pub findings: Option<Findings>,
    /// The newest DAG version that the agent supports; 0 if it reports none. Only the nodes' memory has it. It is
    /// always 0 in the log, because an older node would store the record without it.
    #[prost(uint32, tag = "13")]
    pub newest_dag_version: u32,
    /// [`Progress::complete_until_ms`] for each database whose saved mailboxes can all be restored. It too is only in
    /// the nodes' memory.
    #[prost(btree_map = "uint64, uint64", tag = "14")]
    pub databases_until_ms: BTreeMap<u64, u64>,
}

/// A report of an agent. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Progress {
    /// The time of its arrival, or more if that is needed to exceed the report before it.
    #[prost(uint64, tag = "1")]
    pub serial: u64,
    /// When a node received it.
    #[prost(uint64, tag = "2")]
    pub reported_ms: u64,
    /// The repository's URL or path.
    #[prost(string, tag = "3")]
    pub location: String,
    /// The repository has everything that was acknowledged before this time. 0: it has no complete point yet.
    #[prost(uint64, tag = "4")]
    pub complete_until_ms: u64,
    /// The time between two rounds.
    #[prost(uint64, tag = "5")]
    pub interval_ms: u64,
    /// The mailboxes that the agent knows.
    #[prost(uint64, tag = "6")]
    pub mailboxes: u64,
    /// Those that have no base yet, or need an object that is missing or known to be bad.
    #[prost(uint64, tag = "7")]
    pub unprotected_mailboxes: u64,
    /// Since when every report has had such mailboxes, or no complete point. 0: this one has neither.
    #[prost(uint64, tag = "8")]
    pub incomplete_since_ms: u64,
    /// The target keeps its objects from being deleted.
    #[prost(bool, tag = "9")]
    pub locked: bool,
    /// Retained objects that are missing or corrupt.
    #[prost(uint64, tag = "10")]
    pub damaged_objects: u64,
    /// Why the last round failed; empty if it did not.
    #[prost(string, tag = "11")]
    pub failure: String,
    /// The serial of the [`Findings`] that the agent has recorded and repaired. From DAG version 4.
    #[prost(uint64, tag = "12")]
    pub repaired_serial: u64,
    /// When the last verification that read all objects started. From DAG version 4.
    #[prost(uint64, tag = "13")]
    pub verified_ms: u64,
}

/// What drills and verifications have found. They may run on a machine that cannot write to the repository.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Findings {
    /// The time of the last report, or more if that is needed to exceed the serials before it.
    #[prost(uint64, tag = "1")]
    pub serial: u64,
    /// The names of the objects that cannot be read.
    #[prost(string, repeated, tag = "2")]
    pub objects: Vec<String>,
    /// The ids of the mailboxes that failed a drill.
    #[prost(bytes = "vec", repeated, tag = "3")]
    pub mailboxes: Vec<Vec<u8>>,
    /// These mailboxes need a base at this restore point or a later one.
    #[prost(uint64, tag = "4")]
    pub base_from: u64,
    /// The same for all mailboxes.
    #[prost(uint64, tag = "5")]
    pub all_bases_from: u64,
    /// See [`Progress::verified_ms`].
    #[prost(uint64, tag = "6")]
    pub verified_ms: u64,
}

/// The result of a drill. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Drill {
    /// When a node received it.
    #[prost(uint64, tag = "1")]
    pub reported_ms: u64,
    /// Everything that was restored matched the repository.
    #[prost(bool, tag = "2")]
    pub passed: bool,
    /// How many were restored.
    #[prost(uint64, tag = "3")]
    pub mailboxes: u64,
    /// How many were compared.
    #[prost(uint64, tag = "4")]
    pub messages: u64,
    /// The restore point.
    #[prost(uint64, tag = "5")]
    pub point_ms: u64,
    /// Why it failed.
    #[prost(string, tag = "6")]
    pub failure: String,
}

/// See [`Order::NoteBackup`](super::Order::NoteBackup).
#[derive(Clone, PartialEq, prost::Message)]
pub struct NoteBackup {
    /// A part that is missing stays as it is.
    #[prost(message, required, tag = "1")]
    pub record: BackupRecord,
    /// It has no effect on a repository that was forgotten meanwhile.
    #[prost(bool, tag = "2")]
    pub only_if_known: bool,
}

/// See [`Order::ForgetBackup`](super::Order::ForgetBackup).
#[derive(Clone, PartialEq, prost::Message)]
pub struct ForgetBackup {
    /// Its id.
    #[prost(string, tag = "1")]
    pub repository: String,
}

impl BackupRecord {
    /// The repository as people know it.
    pub fn name(&self) -> &str {
        let location = self.progress.as_ref().map(|progress| progress.location.as_str());
        location.filter(|location| !location.is_empty()).unwrap_or(&self.repository)
    }

    /// Whether a drill or a verification has found damage that the agent has not repaired.
    pub fn awaits_repair(&self) -> bool {
        self.findings.as_ref().is_some_and(|it| {
            !it.objects.is_empty() || !it.mailboxes.is_empty() || it.all_bases_from > 0
        })
    }

    /// The record with this report of the agent, and without the findings that it says are repaired.
    #[must_use]
    pub fn with_progress(&self, progress: Option<Progress>) -> Self {
        let repaired = progress.as_ref().map(|it| it.repaired_serial);
        let findings = self.findings.clone().filter(|it| Some(it.serial) != repaired);
        Self { progress, findings, ..self.clone() }
    }
}

impl Findings {
    /// Adds a report. If there is too much to name, every mailbox needs a base.
    pub fn add(&mut self, more: &Self) {
        self.serial = more.serial.max(self.serial.saturating_add(1));
        self.base_from = self.base_from.max(more.base_from);
        self.all_bases_from = self.all_bases_from.max(more.all_bases_from);
        self.verified_ms = self.verified_ms.max(more.verified_ms);
        let fits =
            [unite(&mut self.objects, &more.objects), unite(&mut self.mailboxes, &more.mailboxes)];
        if fits.contains(&false) {
            self.all_bases_from = self.all_bases_from.max(self.base_from);
        }
    }
}

/// Returns whether all items fit.
fn unite<T: Ord + Clone>(items: &mut Vec<T>, more: &[T]) -> bool {
    items.extend_from_slice(more);
    items.sort_unstable();
    items.dedup();
    let fits = items.len() <= FINDINGS_MAX;
    items.truncate(FINDINGS_MAX);
    fits
}

impl Progress {
    /// Completes a report that has just arrived. An agent's clock cannot make its backup newer than the report.
    pub fn received(self, before: Option<&Self>, now_ms: u64) -> Self {
        let is_incomplete = self.unprotected_mailboxes > 0 || self.complete_until_ms == 0;
        let since = before.map(|before| before.incomplete_since_ms).filter(|since| *since > 0);
        Self {
            serial: before.map_or(0, |before| before.serial.saturating_add(1)).max(now_ms),
            reported_ms: now_ms,
            complete_until_ms: self.complete_until_ms.min(now_ms),
            incomplete_since_ms: if is_incomplete {
                since.unwrap_or(now_ms).min(now_ms)
            } else {
                0
            },
            ..self
        }
    }
}

/// The newest report about a repository among these records.
pub fn newest<'a>(
    repository: &str,
    records: impl IntoIterator<Item = &'a BackupRecord>,
) -> Option<&'a Progress> {
    let about_it = records.into_iter().filter(|record| record.repository == repository);
    about_it.filter_map(|record| record.progress.as_ref()).max_by_key(|it| it.serial)
}

/// The recorded repositories, each with the newest report that is known. One that is only `heard` was forgotten.
pub fn current(recorded: &[BackupRecord], heard: &[BackupRecord]) -> Vec<BackupRecord> {
    let updated = |record: &BackupRecord| {
        record.with_progress(newest(&record.repository, heard.iter().chain([record])).cloned())
    };
    recorded.iter().map(updated).collect()
}

/// Until when a repository has everything of one database, if the newest report about it says so.
pub fn database_until_ms(
    current: &BackupRecord,
    heard: &[BackupRecord],
    database: DatabaseId,
) -> Option<u64> {
    let is_newest =
        |it: &&BackupRecord| it.repository == current.repository && it.progress == current.progress;
    let until = *heard.iter().find(is_newest)?.databases_until_ms.get(&database.0)?;
    // An agent's clock cannot make its backup newer than the report.
    Some(until.min(current.progress.as_ref()?.reported_ms))
}

/// The reports that the control leader should record now.
pub fn due(recorded: &[BackupRecord], heard: &[BackupRecord], now_ms: u64) -> Vec<NoteBackup> {
    let is_due = |(old, new): &(&BackupRecord, BackupRecord)| {
        let is_old = |it: &Progress| now_ms.abs_diff(it.reported_ms) >= RECORDED_EVERY_MS;
        old.progress != new.progress && old.progress.as_ref().is_none_or(is_old)
    };
    let due = recorded.iter().zip(current(recorded, heard)).filter(is_due);
    let order = |record| NoteBackup { record, only_if_known: true };
    due.map(|(_, new)| order(BackupRecord { drill: None, findings: None, ..new })).collect()
}

/// Why one more repository cannot be recorded beside these, if it cannot.
pub fn no_room(recorded: &[BackupRecord], repository: &str) -> Option<FailedCheck> {
    let is_new = recorded.iter().all(|record| record.repository != repository);
    (is_new && recorded.len() >= REPOSITORIES_MAX).then(|| {
        let found = format!("{} other repositories", recorded.len());
        FailedCheck::new("repositories", repository, found, format!("at most {REPOSITORIES_MAX}"))
            .advice("remove those that are no longer used with `dagctl backup forget`")
    })
}

/// Reports leave no row in the audit, from which they would displace everything else.
pub(super) fn note<V: StateView>(
    change: &mut Change<'_, V>,
    NoteBackup { record, only_if_known }: &NoteBackup,
) -> Ruling<V> {
    let recorded: Vec<BackupRecord> = read_table(change.before(), BACKUPS, "a backup")?;
    let before = recorded.iter().find(|known| known.repository == record.repository);
    if before.is_none() && *only_if_known {
        return Ok(Verdict::was_so());
    }
    reject_if(no_room(&recorded, &record.repository))?;
    let progress = newest(&record.repository, before.into_iter().chain([record])).cloned();
    let repository = record.repository.clone();
    let first = BackupRecord { repository, ..BackupRecord::default() };
    let mut after = before.unwrap_or(&first).with_progress(progress);
    // Another drill may have passed only because it chose other mailboxes.
    let keeps_failure = after.awaits_repair() && after.drill.as_ref().is_some_and(|it| !it.passed);
    if let Some(drill) = record.drill.as_ref().filter(|it| !(it.passed && keeps_failure)) {
        after.drill = Some(drill.clone());
    }
    if let Some(findings) = &record.findings {
        let serial = after.progress.as_ref().map_or(0, |it| it.repaired_serial);
        after.findings.get_or_insert(Findings { serial, ..Findings::default() }).add(findings);
    }
    change.put(text_key(BACKUPS, &record.repository), &after);
    Ok(Verdict::Audited)
}

pub(super) fn forget<V: StateView>(change: &mut Change<'_, V>, order: &ForgetBackup) -> Ruling<V> {
    let key = text_key(BACKUPS, &order.repository);
    if read::<V, BackupRecord>(change.before(), &key, "a backup")?.is_none() {
        return Ok(Verdict::was_so());
    }
    change.delete(key);
    Ok(Verdict::changed())
}

#[cfg(test)]
#[path = "backup_test.rs"]
mod tests;
