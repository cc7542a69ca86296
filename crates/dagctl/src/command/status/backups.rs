//! The backups in the status.

use dag_admin::view::backups::BackupLine;

use crate::output::{span, table};

/// A table after an empty line, or nothing if there is no backup.
pub fn show(backups: &[BackupLine]) -> String {
    if backups.is_empty() {
        return String::new();
    }
    let headers = ["BACKUP", "AGE", "PROTECTED", "LOCK", "LAST DRILL", "REPOSITORY"];
    let mut text = format!("\n\n{}", table(headers, backups.iter().map(row)));
    for backup in backups {
        let name = backup.location.as_ref().unwrap_or(&backup.repository_id);
        if let Some(time) = &backup.last_verified {
            text.push_str(&format!("\nAll of {name} was last read at {time}."));
        }
        if let Some(failure) = &backup.failure {
            text.push_str(&format!("\nThe last attempt to back up to {name} failed: {failure}"));
        }
    }
    text
}

fn row(backup: &BackupLine) -> [String; 6] {
    let unknown = || "-".to_owned();
    // The agent's count does not include damage that it has not heard of.
    let unprotected = backup.unprotected_mailboxes.filter(|it| *it > 0 || !backup.awaits_repair);
    let protected = backup.mailboxes.zip(unprotected);
    let drill = backup.last_drill.as_ref().map(|drill| {
        format!("{} {} ago", if drill.passed { "passed" } else { "FAILED" }, span(drill.age_ms))
    });
    [
        backup.location.clone().unwrap_or_else(unknown),
        backup.age_ms.map_or_else(|| "no restore point".to_owned(), span),
        protected.map_or_else(unknown, |(all, not)| format!("{}/{all}", all.saturating_sub(not))),
        backup.locked.map_or("-", |it| if it { "locked" } else { "not locked" }).to_owned(),
        drill.unwrap_or_else(|| "never".to_owned()),
        backup.repository_id.clone(),
    ]
}

#[cfg(test)]
mod tests {
    use dag_admin::view::backups::line;
    use dag_api::admin::v1::{BackupDrill, BackupProgress, BackupStatus};

    use super::*;

    #[test]
    fn what_was_not_reported_is_not_shown_as_good() {
        let progress = BackupProgress {
            location: "s3://mail".into(),
            mailboxes: 10,
            unprotected_mailboxes: 3,
            locked: true,
            failure: "the bucket is full".into(),
            ..BackupProgress::default()
        };
        let status = BackupStatus { repository_id: "r1".into(), ..BackupStatus::default() };
        let running =
            line(&BackupStatus { progress: Some(progress), age_ms: Some(8_000), ..status.clone() });
        assert_eq!(row(&running), ["s3://mail", "8.0 s", "7/10", "locked", "never", "r1"]);
        assert!(show(&[running]).ends_with("s3://mail failed: the bucket is full"));
        let drill = Some(BackupDrill::default());
        let drilled = line(&BackupStatus { drill, drill_age_ms: 600_000, ..status });
        assert_eq!(row(&drilled), ["-", "no restore point", "-", "-", "FAILED 10 min ago", "r1"]);
        assert_eq!(show(&[]), "");
    }
}
