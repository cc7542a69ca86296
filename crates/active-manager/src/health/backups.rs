//! Findings about backups that were set up and do not work. That there is none is a matter for `lint`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dag_types::Millis;

use super::clocks::span;
use super::{Code, Finding};
use crate::control::ControlState;
use crate::control::backup::{self, Progress};
use crate::report::Reports;

/// A backup is behind after this time, or after three of its intervals if that is longer.
const BEHIND_MS: u64 = 10 * 60_000;
/// A new mailbox is unprotected until its first base is written, which is normal for this long.
const INCOMPLETE_MS: u64 = 3_600_000;

pub(super) fn findings(state: &ControlState, reports: &Reports) -> Vec<Finding> {
    let mut found = Vec::new();
    let mut say = |code, message| found.push(Finding { code, node: None, database: None, message });
    for record in backup::current(&state.backups, &reports.backups) {
        let name = record.name();
        if let Some(what) = record.progress.as_ref().and_then(|it| behind(it, reports.at_ms)) {
            say(Code::BackupBehind, format!("the backup in {name} {what}"));
        }
        let unrepaired = || "has damage that its agent has not repaired yet".into();
        let what = record.progress.as_ref().and_then(|it| incomplete(it, reports.at_ms));
        if let Some(what) = what.or_else(|| record.awaits_repair().then(unrepaired)) {
            say(Code::BackupIncomplete, format!("the backup in {name} {what}"));
        }
        if let Some(drill) = record.drill.as_ref().filter(|drill| !drill.passed) {
            let ago = span(Millis(reports.at_ms.saturating_sub(drill.reported_ms)));
            let why = after_colon(&drill.failure);
            let message = format!("the last drill of the backup in {name} failed {ago} ago{why}");
            say(Code::BackupDrillFailed, message);
        }
    }
    found
}

/// The age beyond which a backup with this interval is behind.
pub fn backup_age_limit_ms(interval_ms: u64) -> u64 {
    BEHIND_MS.max(interval_ms.saturating_mul(3))
}

fn behind(progress: &Progress, now_ms: u64) -> Option<String> {
    let limit_ms = backup_age_limit_ms(progress.interval_ms);
    let too_old = |time_ms| Some(now_ms.saturating_sub(time_ms)).filter(|age| *age > limit_ms);
    let silence = too_old(progress.reported_ms);
    let what = match progress.complete_until_ms {
        0 => silence.map(|_| "has no complete restore point".into())?,
        time_ms => format!("is {} old", span(Millis(too_old(time_ms)?))),
    };
    Some(match silence {
        Some(ms) => format!("{what}, and its agent has not reported for {}", span(Millis(ms))),
        None => format!("{what}{}", after_colon(&progress.failure)),
    })
}

fn incomplete(progress: &Progress, now_ms: u64) -> Option<String> {
    let Progress { damaged_objects, unprotected_mailboxes, mailboxes, .. } = *progress;
    if damaged_objects > 0 {
        let noun = if damaged_objects == 1 { "object" } else { "objects" };
        return Some(format!("has {damaged_objects} missing or corrupt {noun}"));
    }
    let since_ms = Some(progress.incomplete_since_ms).filter(|since_ms| *since_ms > 0)?;
    let lasted = Some(now_ms.saturating_sub(since_ms)).filter(|ms| *ms > INCOMPLETE_MS)?;
    let what = match unprotected_mailboxes {
        0 => "it has no complete restore point".into(),
        count => format!("it cannot restore {count} of {mailboxes} mailboxes"),
    };
    Some(format!("has been incomplete for {}: {what}", span(Millis(lasted))))
}

fn after_colon(text: &str) -> String {
    if text.is_empty() { String::new() } else { format!(": {text}") }
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::control::backup::{BackupRecord, Drill};
    use crate::scene::{NOW, Scene};

    const MINUTE: u64 = 60_000;

    fn found(change: fn(&mut Progress, &mut Drill)) -> Vec<String> {
        let mut progress = Progress {
            reported_ms: NOW,
            location: "s3://mail".into(),
            complete_until_ms: NOW - 10 * MINUTE,
            mailboxes: 9,
            ..Progress::default()
        };
        let mut drill = Drill { passed: true, reported_ms: NOW - 5 * MINUTE, ..Drill::default() };
        change(&mut progress, &mut drill);
        let mut scene = Scene::new("A1", &[]);
        let record =
            BackupRecord { repository: "r".into(), drill: Some(drill), ..Default::default() };
        scene.reports.backups = vec![BackupRecord { progress: Some(progress), ..record.clone() }];
        scene.control.backups = vec![record];
        let found = findings(&scene.control, &scene.reports);
        assert!(found.iter().all(|finding| !finding.code.is_error()));
        found.iter().map(|it| format!("{}: {}", it.code.name(), it.message)).collect()
    }

    #[test]
    fn a_backup_that_is_recent_or_just_beginning_is_no_finding() {
        assert!(found(|_, _| ()).is_empty());
        assert!(
            found(|it, _| (it.complete_until_ms, it.incomplete_since_ms) = (0, NOW)).is_empty()
        );
        let hourly = |it: &mut Progress, _: &mut Drill| {
            (it.interval_ms, it.complete_until_ms) = (60 * MINUTE, NOW - 180 * MINUTE);
        };
        assert!(found(hourly).is_empty());
    }

    #[test]
    fn each_finding_names_the_repository_and_the_cause() {
        let cases: [(fn(&mut Progress, &mut Drill), &str); 6] = [
            (
                |it, _| {
                    (it.complete_until_ms, it.failure) = (NOW - 11 * MINUTE, "disk full".into())
                },
                "BACKUP_BEHIND: the backup in s3://mail is 11 minutes old: disk full",
            ),
            (
                |it, _| (it.complete_until_ms, it.reported_ms) = (0, NOW - 20 * MINUTE),
                "BACKUP_BEHIND: the backup in s3://mail has no complete restore point, and its \
                 agent has not reported for 20 minutes",
            ),
            (
                |it, _| it.damaged_objects = 2,
                "BACKUP_INCOMPLETE: the backup in s3://mail has 2 missing or corrupt objects",
            ),
            (
                |it, _| (it.unprotected_mailboxes, it.incomplete_since_ms) = (4, NOW - 61 * MINUTE),
                "BACKUP_INCOMPLETE: the backup in s3://mail has been incomplete for 61 minutes: it \
                 cannot restore 4 of 9 mailboxes",
            ),
            (
                |it, _| (it.complete_until_ms, it.incomplete_since_ms) = (0, NOW - 61 * MINUTE),
                "BACKUP_INCOMPLETE: the backup in s3://mail has been incomplete for 61 minutes: it \
                 has no complete restore point",
            ),
            (
                |_, it| (it.passed, it.failure) = (false, "a body is missing".into()),
                "BACKUP_DRILL_FAILED: the last drill of the backup in s3://mail failed 5 minutes \
                 ago: a body is missing",
            ),
        ];
        for (change, expected) in cases {
            assert_eq!(found(change), [expected]);
        }
    }
}
