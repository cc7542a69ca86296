//! What became of an import.

use std::collections::BTreeMap;
use std::time::Duration;

use dag_admin::text;
use serde::Serialize;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{bytes, table};

/// Failures of one cause that are shown one by one; `-o json` has them all.
const SHOWN_MAX: usize = 20;

/// What became of an import.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// Mails that are in the mailbox now and were not before.
    pub stored: u64,
    /// Mails that the mailbox had.
    pub already_there: u64,
    /// Mails, or files that may hold some, that are not in the mailbox.
    pub failed: u64,
    /// Bytes of the mails stored.
    pub bytes: u64,
    /// From the first to the last.
    pub seconds: f64,
    /// Mails a second.
    pub rate: f64,
    /// The longest time in which no mail was acknowledged.
    pub longest_gap_ms: u64,
    /// Origin and reason of each failure.
    pub failures: Vec<(String, String)>,
    /// Mails that the source has.
    pub in_source: u64,
    /// Mails that somebody deleted in the mailbox; `--again` brings them back.
    pub deleted: u64,
    /// Files that hold no mail.
    pub passed_over: u64,
    /// How many mails came to each folder.
    pub folders: BTreeMap<String, u64>,
    /// Folders that were made.
    pub folders_made: u64,
    /// Mails whose flags changed at the server since the last run, and here now.
    pub changed: u64,
    /// Mails that were deleted or moved at the server since the last run, and here now.
    pub removed: u64,
    /// Mails that changed there and stay as they are: somebody changed them here.
    pub kept: u64,
    /// Folders that could not take over the UIDs of the source: they had messages before.
    pub renumbered: Vec<String>,
}

fn mails(count: u64) -> String {
    format!("{count} {}", if count == 1 { "message" } else { "messages" })
}

impl Report {
    /// A mail, or a file that may hold some, is not in the mailbox.
    pub fn fail(&mut self, origin: String, why: String) {
        self.failed += 1;
        self.failures.push((origin, why));
    }

    /// A mail came in, or would.
    pub fn store(&mut self, folder: &str, size: usize) {
        self.stored += 1;
        self.bytes += size as u64;
        match self.folders.get_mut(folder) {
            Some(count) => *count += 1,
            None => {
                self.folders.insert(folder.to_owned(), 1);
            }
        }
    }

    /// So long no mail was acknowledged.
    pub fn gap(&mut self, gap: Duration) {
        self.longest_gap_ms = self.longest_gap_ms.max(gap.as_millis() as u64);
    }

    /// All is done.
    pub fn end(&mut self, took: Duration, folders_made: u64) {
        self.seconds = took.as_secs_f64();
        self.rate = (self.stored + self.already_there) as f64 / self.seconds.max(0.001);
        self.folders_made = folders_made;
    }

    /// For people.
    pub fn text(&self, address: &str, plan: bool) -> String {
        let stored = if plan { "would be stored" } else { "stored" };
        let mut text = format!(
            "{address}: {} in the source, {} {stored} ({}), {} already present, {} skipped",
            mails(self.in_source),
            self.stored,
            bytes(self.bytes),
            self.already_there,
            self.failed
        );
        if !plan {
            text += &format!("; {:.1} s, {:.0} messages/s", self.seconds, self.rate);
        }
        if self.changed + self.removed > 0 {
            let done = if plan { "would change" } else { "changed" };
            text += &format!(
                "\nSince the last run: flags of {} {done}, {} deleted or moved.",
                mails(self.changed),
                mails(self.removed)
            );
        }
        if self.kept > 0 {
            text += &format!(
                "\nChanged both on the server and here: {}; the local state is kept.",
                mails(self.kept)
            );
        }
        if self.deleted > 0 {
            text += &format!(
                "\nDeleted in the mailbox: {}; use --again to import them again.",
                mails(self.deleted)
            );
        }
        if self.passed_over > 0 {
            text +=
                &format!("\nNot a message, or deleted in its mail client: {}.", self.passed_over);
        }
        if !self.renumbered.is_empty() {
            let folders = text::line(&self.renumbered.join(", "));
            text += &format!(
                "\nNew UIDs were assigned in folders that already had messages: {folders}. Mail \
                 clients will download them again."
            );
        }
        if self.folders.len() > 1 {
            let row = |(folder, count): (&String, &u64)| [folder.clone(), count.to_string()];
            text += &format!("\n\n{}", table(["FOLDER", "MESSAGES"], self.folders.iter().map(row)));
        }
        text
    }

    /// A failure where something was left out.
    pub fn check(&self) -> Result {
        if self.failed == 0 {
            return Ok(());
        }
        let what = match self.failed {
            1 => "1 message or file was skipped.".to_owned(),
            many => format!("{many} messages or files were skipped."),
        };
        let mut failure = Failure::new(Exit::Failed, what);
        let mut by_cause: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for (origin, why) in &self.failures {
            by_cause.entry(why).or_default().push(origin);
        }
        for (why, origins) in by_cause {
            failure = match origins.as_slice() {
                [first, .., last] if origins.len() > SHOWN_MAX => {
                    failure.why(format!("{} of them, from {first} to {last}: {why}", origins.len()))
                }
                few => few.iter().fold(failure, |it, origin| it.why(format!("{origin}: {why}"))),
            };
        }
        Err(failure.next(
            "fix the cause and run the same command again: messages already stored are not \
             duplicated",
        ))
    }
}
