//! The backups that a DAG has been told about.

use dag_api::admin::v1::{BackupDrill, BackupStatus};
use serde::Serialize;

use crate::time::time;

/// One repository. What its agent has not reported is null.
#[derive(Debug, Serialize)]
pub struct BackupLine {
    pub repository_id: String,
    pub location: Option<String>,
    /// The repository has everything that was acknowledged before this time.
    pub complete_until: Option<String>,
    /// The time since then.
    pub age_ms: Option<u64>,
    /// The time since the agent's last report.
    pub report_age_ms: Option<u64>,
    pub mailboxes: Option<u64>,
    pub unprotected_mailboxes: Option<u64>,
    pub locked: Option<bool>,
    pub damaged_objects: Option<u64>,
    /// Why the agent's last round failed. Null if it did not.
    pub failure: Option<String>,
    pub last_drill: Option<DrillLine>,
    /// A drill or a verification has found damage that the agent has not repaired yet.
    pub awaits_repair: bool,
    /// When the last verification that read all objects started.
    pub last_verified: Option<String>,
}

/// The result of a drill.
#[derive(Debug, Serialize)]
pub struct DrillLine {
    pub time: Option<String>,
    pub age_ms: u64,
    pub passed: bool,
    pub mailboxes: u64,
    pub messages: u64,
    /// The restore point that was tested.
    pub point: Option<String>,
    pub failure: Option<String>,
}

/// A repository as people see it.
pub fn line(backup: &BackupStatus) -> BackupLine {
    let progress = backup.progress.as_ref();
    let text = |text: &String| Some(text.clone()).filter(|text| !text.is_empty());
    let drill = |drill: &BackupDrill| DrillLine {
        time: time(backup.drill_time_ms),
        age_ms: backup.drill_age_ms,
        passed: drill.passed,
        mailboxes: drill.mailboxes,
        messages: drill.messages,
        point: time(drill.point_ms),
        failure: text(&drill.failure),
    };
    BackupLine {
        repository_id: backup.repository_id.clone(),
        location: progress.and_then(|it| text(&it.location)),
        complete_until: progress.and_then(|it| time(it.complete_until_ms)),
        age_ms: backup.age_ms,
        report_age_ms: backup.report_age_ms,
        mailboxes: progress.map(|it| it.mailboxes),
        unprotected_mailboxes: progress.map(|it| it.unprotected_mailboxes),
        locked: progress.map(|it| it.locked),
        damaged_objects: progress.map(|it| it.damaged_objects),
        failure: progress.and_then(|it| text(&it.failure)),
        last_drill: backup.drill.as_ref().map(drill),
        awaits_repair: backup.awaits_repair,
        last_verified: progress.and_then(|it| time(it.verified_ms)),
    }
}
