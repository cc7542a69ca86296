//! Whether there is a backup, whether an intruder could delete it, and whether it was ever restored.

use alloc::format;
use alloc::vec::Vec;

use super::{Code, Lint};
use crate::control::backup::{self, BackupRecord};

const DAY_MS: u64 = 86_400_000;
/// A monthly drill, with a few days to spare.
const DRILL_DAYS: u64 = 35;

impl Lint<'_> {
    pub(super) fn backups(&mut self) {
        let mut backups = backup::current(&self.state.backups, &self.reports.backups);
        backups.retain(|record| record.progress.is_some());
        if backups.is_empty() {
            let advice =
                "`dagctl backup init`, and then start holdfast-backup (see docs/backup.md)";
            self.of_dag(Code::NoBackup, "backup", "no backup agent has reported".into(), advice);
        } else if !backups.iter().flat_map(|record| &record.progress).any(|it| it.locked) {
            let names: Vec<&str> = backups.iter().map(BackupRecord::name).collect();
            let found = format!("no lock protects {}", names.join(", "));
            let advice = "use an S3 bucket with Object Lock (see docs/backup.md)";
            self.of_dag(Code::BackupNotLocked, "backup", found, advice);
        }
        for record in &backups {
            let age_ms = |time_ms| self.reports.at_ms.saturating_sub(time_ms);
            let found = match &record.drill {
                None => "no drill has been reported".into(),
                Some(drill) if !drill.passed => "the last drill failed".into(),
                Some(drill) if age_ms(drill.reported_ms) > DRILL_DAYS * DAY_MS => {
                    format!("the last drill was {} days ago", age_ms(drill.reported_ms) / DAY_MS)
                }
                Some(_) => continue,
            };
            let advice = "`dagctl backup drill`, on another machine and with the spare key";
            self.of_dag(Code::BackupNotDrilled, record.name(), found, advice);
        }
    }
}
