//! What backup agents have reported to this node and to the others, and what the status shows of it.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use active_manager::control::ControlState;
use active_manager::control::backup::{self, BackupRecord, Drill, Progress};
use dag_api::admin::v1 as api;

use crate::cluster::ClusterNode;

/// The most memory for the keys that the latest entries changed, for all copies of a node.
const JOURNAL_BYTES_MAX: u64 = 64 << 20;

/// The last report that this node has received about each repository.
#[derive(Debug, Default)]
pub struct OwnReports(Mutex<BTreeMap<String, BackupRecord>>);

impl OwnReports {
    /// All of them, to be told to the other nodes.
    pub fn all(&self) -> Vec<BackupRecord> {
        self.held().values().cloned().collect()
    }

    /// Keeps a report, and drops those about repositories that were forgotten.
    pub fn keep(&self, record: BackupRecord, state: &ControlState) {
        let mut held = self.held();
        held.retain(|id, _| state.backups.iter().any(|known| known.repository == *id));
        held.insert(record.repository.clone(), record);
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<String, BackupRecord>> {
        self.0.lock().expect("no panic while it is held")
    }
}

impl ClusterNode {
    /// Starts the journals of this node's copies. Every node does so once the DAG has a backup, so that the agent's
    /// cursors are accepted after a failover.
    pub fn journal_changes(&self) {
        if let Ok(member) = self.member() {
            let bytes = JOURNAL_BYTES_MAX.min(self.settings.budget.memory.0 / 4);
            member.registry.journal_changes(bytes as usize);
        }
    }

    /// The reports that this node and the others have received.
    pub fn heard_backups(&self) -> Vec<BackupRecord> {
        let mut heard = self.reports.backups();
        heard.extend(self.backups.all());
        heard
    }

    /// The repositories of the DAG, as the status shows them.
    pub fn backup_status(&self, state: &ControlState) -> Vec<api::BackupStatus> {
        let current = backup::current(&state.backups, &self.heard_backups());
        current.into_iter().map(|record| shown(record, self.wall().0)).collect()
    }
}

/// A record at this time.
pub fn shown(record: BackupRecord, now_ms: u64) -> api::BackupStatus {
    let awaits_repair = record.awaits_repair();
    let BackupRecord { repository, progress, drill, .. } = record;
    let age = |time_ms: u64| (time_ms > 0).then(|| now_ms.saturating_sub(time_ms));
    let drill_time_ms = drill.as_ref().map_or(0, |drill| drill.reported_ms);
    api::BackupStatus {
        repository_id: repository,
        age_ms: progress.as_ref().and_then(|it| age(it.complete_until_ms)),
        report_age_ms: progress.as_ref().and_then(|it| age(it.reported_ms)),
        progress: progress.map(shown_progress),
        drill: drill.map(shown_drill),
        drill_time_ms,
        drill_age_ms: age(drill_time_ms).unwrap_or_default(),
        awaits_repair,
    }
}

fn shown_progress(progress: Progress) -> api::BackupProgress {
    api::BackupProgress {
        location: progress.location,
        complete_until_ms: progress.complete_until_ms,
        interval_ms: progress.interval_ms,
        mailboxes: progress.mailboxes,
        unprotected_mailboxes: progress.unprotected_mailboxes,
        locked: progress.locked,
        damaged_objects: progress.damaged_objects,
        failure: progress.failure,
        verified_ms: progress.verified_ms,
        ..api::BackupProgress::default()
    }
}

fn shown_drill(drill: Drill) -> api::BackupDrill {
    let Drill { passed, mailboxes, messages, point_ms, failure, .. } = drill;
    api::BackupDrill { passed, mailboxes, messages, point_ms, failure }
}
