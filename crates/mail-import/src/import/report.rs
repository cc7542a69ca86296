//! The books of an import, for every kind of source.
//!
//! A source counts each message in `in_source` when it lists it, and later gives it exactly one
//! outcome. [`Report::check`] is the only place that decides whether an import is complete.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_admin::text;
use dag_admin::words;
use serde::Serialize;
use units::show::bytes;

use crate::files::Tally;

/// Lines of one kind that are shown one by one; `-o json` has them all.
const SHOWN_MAX: usize = 20;

/// The advice for an import that another run can complete.
pub const RUN_AGAIN: &str =
    "fix the cause and run the same command again: messages already stored are not duplicated";

/// The kind of run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Messages are stored.
    Import,
    /// The run shows what an import would do.
    Plan,
    /// The run compares the source with the mailbox.
    Verify,
}

/// The reasons for leaving something out that still permit exit code 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Ignored {
    /// A file that a mail program keeps for itself.
    Metadata,
    /// A message that was deleted at the source.
    DeletedAtSource,
    /// A shared folder, or a folder of another user.
    OtherNamespace,
    /// A folder that `--exclude` names.
    Excluded,
    /// A message of a view, such as Gmail's All Mail, that is imported from another folder.
    InAnotherFolder,
}

/// How many items were ignored for one reason.
#[derive(Debug, Clone, Default, Serialize)]
pub struct IgnoredItems {
    /// Files, messages or folders, depending on the reason.
    pub count: u64,
    /// The names of the folders.
    pub names: Vec<String>,
}

/// What became of an import.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Report {
    /// Mails that are in the mailbox now and were not before.
    pub stored: u64,
    /// Mails that the mailbox had.
    pub already_there: u64,
    /// What `failures` names: messages, and files or folders that may contain some.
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
    /// Mails that changed there and stay as they are: somebody changed them here, or no run stored them.
    pub kept: u64,
    /// Folders that do not have the source's UIDVALIDITY, or in which a message did not get the source's UID.
    pub renumbered: BTreeSet<String>,
    /// The failures that are messages of `in_source`.
    pub skipped: u64,
    /// What was left out on purpose. None of it counts in `in_source`.
    pub ignored: BTreeMap<Ignored, IgnoredItems>,
    /// Origin and description of each folder name or keyword that could not be kept.
    pub adapted: Vec<(String, String)>,
    /// The files of the source. All counts are 0 for a server.
    pub files: Tally,
    /// Deletions that were not applied because there are too many.
    pub deletions_refused: u64,
    /// Deletions that wait for a run in which nothing fails.
    pub deletions_postponed: u64,
    /// The reasons that the server gave for making the import pause.
    pub pauses: Vec<String>,
    /// The subscriptions, addresses, settings and rights that were changed, or would be.
    pub applied: Vec<String>,
    /// How many of those are subscriptions that a plan has found. Like empty folders, they do not change its exit code.
    #[serde(skip)]
    pub planned_subscriptions: usize,
    /// Name and reason of each of those that the source has and the mailbox does not get.
    pub not_applied: Vec<(String, String)>,
    /// How many of `failed` are belongings of a whole user.
    #[serde(skip)]
    pub left_behind: u64,
    /// Who has rights on the folders of a whole user.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub shared_with: BTreeSet<String>,
    /// What is still to be applied for a whole user.
    #[serde(skip)]
    pub belongings: Option<crate::belongings::Belongings>,
}

impl Report {
    /// Records a file or folder that may contain messages and could not be read.
    pub fn fail(&mut self, origin: String, why: String) {
        self.failed += 1;
        self.failures.push((origin, why));
    }

    /// Records a message of `in_source` that is not in the mailbox, or that differs from it.
    pub fn skip(&mut self, origin: String, why: String) {
        self.skipped += 1;
        self.fail(origin, why);
    }

    /// Records several messages of `in_source` that are skipped for one reason.
    pub fn skip_many(&mut self, count: u64, origin: &str, why: String) {
        if count > 0 {
            self.skipped += count;
            self.failed += count;
            self.failures.push((format!("{origin} ({})", words::messages(count)), why));
        }
    }

    /// Adds the books of one folder of a server.
    pub fn add_folder(&mut self, folder: Self) {
        self.in_source += folder.in_source;
        self.stored += folder.stored;
        self.bytes += folder.bytes;
        self.already_there += folder.already_there;
        self.deleted += folder.deleted;
        self.skipped += folder.skipped;
        self.failed += folder.failed;
        self.changed += folder.changed;
        self.kept += folder.kept;
        self.longest_gap_ms = self.longest_gap_ms.max(folder.longest_gap_ms);
        self.failures.extend(folder.failures);
        self.adapted.extend(folder.adapted);
        self.renumbered.extend(folder.renumbered);
        for (name, count) in folder.folders {
            *self.folders.entry(name).or_default() += count;
        }
        for (why, items) in folder.ignored {
            self.ignore(why, items.count);
        }
    }

    /// A mail came in, or would.
    pub fn store(&mut self, folder: &str, size: usize) {
        self.stored += 1;
        self.bytes += size as u64;
        *self.folders.entry(folder.to_owned()).or_default() += 1;
    }

    /// Records files or messages that are left out on purpose.
    pub fn ignore(&mut self, why: Ignored, count: u64) {
        if count == 0 {
            return;
        }
        self.ignored.entry(why).or_default().count += count;
        if matches!(why, Ignored::Metadata | Ignored::DeletedAtSource) {
            self.passed_over += count;
        }
    }

    /// Records a folder that is left out on purpose. A folder counts once.
    pub fn ignore_folder(&mut self, why: Ignored, name: String) {
        let items = self.ignored.entry(why).or_default();
        if !items.names.contains(&name) {
            items.count += 1;
            items.names.push(name);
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

    /// Whether the run changed the mailbox, or would.
    pub fn has_changes(&self) -> bool {
        self.stored + self.changed + self.removed > 0
            || self.applied.len() > self.planned_subscriptions
    }

    /// Notes that something other than mail stays behind, which fails the run.
    pub fn leave(&mut self, what: String, why: String) {
        self.left_behind += 1;
        self.fail(what, why);
    }

    /// Describes each sum that does not add up.
    fn imbalances(&self) -> Vec<String> {
        let Tally { found, read, ignored, skipped } = self.files;
        let outcomes = self.stored + self.already_there + self.deleted + self.skipped;
        let sums =
            [("messages", self.in_source, outcomes), ("files", found, read + ignored + skipped)];
        let wrong = sums.into_iter().filter(|(_, listed, known)| listed != known);
        let mut lines: Vec<String> = wrong
            .map(|(what, listed, known)| {
                format!("the source has {listed} {what}, but {known} are accounted for")
            })
            .collect();
        if self.failed == 0 && skipped + self.deletions_postponed > 0 {
            lines.push("part of the work was left undone without a reason".to_owned());
        }
        lines
    }

    /// Summarises the counts in one line.
    pub fn headline(&self, address: &str, mode: Mode) -> String {
        let Self { stored, already_there, failed, seconds, rate, .. } = self;
        let source = format!("{address}: {} in the source", words::messages(self.in_source));
        let size = bytes(self.bytes);
        let rest = format!("{already_there} already present, {failed} skipped");
        match mode {
            Mode::Import => format!(
                "{source}, {stored} stored ({size}), {rest}; {seconds:.1} s, {rate:.0} messages/s"
            ),
            Mode::Plan => format!("{source}, {stored} would be stored ({size}), {rest}"),
            Mode::Verify => format!(
                "{source}, {already_there} identical in the mailbox, {} missing, different or \
                 unreadable",
                failed + self.deleted
            ),
        }
    }

    /// Describes what changed on either side since an earlier run.
    pub fn changes(&self, mode: Mode) -> Vec<String> {
        let mut lines = Vec::new();
        if self.changed + self.removed > 0 {
            let done = if mode == Mode::Import { "changed" } else { "would change" };
            let (changed, removed) = (words::messages(self.changed), words::messages(self.removed));
            lines.push(format!(
                "Since the last run: flags of {changed} {done}, {removed} deleted or moved."
            ));
        }
        // Every right is shown, because the plan is where the operator reviews them.
        let verb = if mode == Mode::Import { "Applied" } else { "Would apply" };
        lines.extend(self.applied.iter().map(|what| text::line(&format!("{verb}: {what}."))));
        if self.deletions_postponed > 0 {
            lines.push(format!(
                "No longer on the server: {}; they stay here until a run skips nothing.",
                words::messages(self.deletions_postponed)
            ));
        }
        if self.kept > 0 {
            lines.push(format!(
                "Changed or deleted on the server, but left as they are here: {}; they were changed \
                 here, or no import over IMAP stored them.",
                words::messages(self.kept)
            ));
        }
        if self.deleted > 0 {
            lines.push(format!(
                "Deleted or moved in the mailbox: {}; --again imports the deleted ones again.",
                words::messages(self.deleted)
            ));
        }
        lines
    }

    /// Describes what was ignored or adapted.
    pub fn notes(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (why, items) in &self.ignored {
            let title = match why {
                Ignored::Metadata => "Ignored as metadata",
                Ignored::DeletedAtSource => "Ignored as deleted at the source",
                Ignored::OtherNamespace => "Ignored as shared or as another user's",
                Ignored::Excluded => "Excluded",
                Ignored::InAnotherFolder => "Ignored in views because another folder has them",
            };
            let mut names: Vec<String> = items.names.iter().take(SHOWN_MAX).cloned().collect();
            match items.count - names.len() as u64 {
                0 => {}
                more if names.is_empty() => names.push(more.to_string()),
                more => names.push(format!("and {more} more")),
            }
            lines.push(format!("{title}: {}.", names.join(", ")));
        }
        lines.extend(by_cause(&self.adapted).into_iter().map(|line| format!("Adapted {line}.")));
        lines.extend(
            by_cause(&self.not_applied).into_iter().map(|line| format!("Not applied: {line}.")),
        );
        if !self.renumbered.is_empty() {
            lines.push(format!(
                "In these folders, the UIDVALIDITY or some UIDs differ from those of the source: {}. \
                 A mail client that has those messages from the source will download them again.",
                Vec::from_iter(self.renumbered.iter().cloned()).join(", ")
            ));
        }
        lines.iter().map(|line| text::line(line)).collect()
    }

    /// Succeeds only if every message and file is accounted for and nothing was skipped.
    pub fn check(&self, mode: Mode) -> Result {
        let mut why = by_cause(&self.failures);
        let imbalances = self.imbalances();
        let (exit, what, next) = if mode == Mode::Verify && self.failed + self.deleted > 0 {
            if self.deleted > 0 {
                why.push(format!(
                    "imported and then deleted in Holdfast: {}; --again imports them again",
                    words::messages(self.deleted)
                ));
            }
            let next = "run the same command without --verify, and then verify again";
            let what = "The mailbox does not match the source. Do not switch the old server off.";
            (Exit::Unhealthy, what.to_owned(), next.to_owned())
        } else if self.failed > 0 {
            let what = match self.failed {
                all if all == self.left_behind => {
                    "Not everything of the user is imported.".to_owned()
                }
                1 => "1 message or file was skipped.".to_owned(),
                many => format!("{many} messages or files were skipped."),
            };
            (Exit::Failed, what, RUN_AGAIN.to_owned())
        } else if !imbalances.is_empty() {
            let next = "run the same command again, and report this error if it recurs";
            (Exit::Failed, "The import cannot account for everything.".to_owned(), next.to_owned())
        } else if self.deletions_refused > 0 {
            let count = self.deletions_refused;
            why.push(format!(
                "no longer on the server: {}, a large part of what was imported; the account may \
                 have been emptied or closed",
                words::messages(count)
            ));
            let next = format!(
                "to delete them here as well, run the same command with --allow-deletions {count}"
            );
            (Exit::Refused, "Nothing was deleted.".to_owned(), next)
        } else {
            return Ok(());
        };
        why.extend(imbalances);
        Err(why.into_iter().fold(Failure::new(exit, what), Failure::why).next(next))
    }
}

/// One line for each item, or one line for many items that have the same cause.
fn by_cause(items: &[(String, String)]) -> Vec<String> {
    let mut causes: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for (origin, why) in items {
        causes.entry(why).or_default().push(origin);
    }
    let mut lines = Vec::new();
    for (why, origins) in causes {
        match origins.as_slice() {
            [first, .., last] if origins.len() > SHOWN_MAX => {
                lines.push(format!("{} of them, from {first} to {last}: {why}", origins.len()));
            }
            few => lines.extend(few.iter().map(|origin| format!("{origin}: {why}"))),
        }
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit(report: &Report, mode: Mode) -> Exit {
        report.check(mode).map_or_else(|failure| failure.exit, |()| Exit::Done)
    }

    #[test]
    fn a_message_without_exactly_one_outcome_fails_the_import() {
        let mut report = Report { in_source: 10, stored: 3, ..Report::default() };
        let failure = report.check(Mode::Import).expect_err("seven are missing");
        assert_eq!(failure.why, ["the source has 10 messages, but 3 are accounted for"]);
        (report.already_there, report.deleted) = (6, 1);
        assert_eq!(exit(&report, Mode::Import), Exit::Done);
        assert_eq!(exit(&report, Mode::Verify), Exit::Unhealthy, "one was deleted here");
        report.store("INBOX", 1);
        assert_eq!(exit(&report, Mode::Import), Exit::Failed, "one was counted twice");
    }

    #[test]
    fn a_file_without_an_outcome_or_a_reason_fails_the_import() {
        let of = |read, skipped| Report {
            files: Tally { found: 3, read, ignored: 1, skipped },
            ..Report::default()
        };
        assert_eq!(exit(&of(2, 0), Mode::Import), Exit::Done);
        assert_eq!(exit(&of(1, 0), Mode::Import), Exit::Failed);
        assert_eq!(exit(&of(1, 1), Mode::Import), Exit::Failed);
    }

    #[test]
    fn what_is_ignored_permits_success_and_what_is_skipped_does_not() {
        let mut report = Report { in_source: 1, already_there: 1, ..Report::default() };
        report.ignore(Ignored::Metadata, 4);
        report.ignore_folder(Ignored::Excluded, "Trash".to_owned());
        report.ignore_folder(Ignored::Excluded, "Trash".to_owned());
        assert_eq!(exit(&report, Mode::Import), Exit::Done);
        assert!(report.notes().iter().any(|note| note == "Excluded: Trash."));
        report.in_source += 1;
        report.skip("INBOX UID 2".to_owned(), "it is empty".to_owned());
        assert_eq!(
            report.check(Mode::Plan).expect_err("skipped").why,
            ["INBOX UID 2: it is empty"]
        );
        assert_eq!(exit(&report, Mode::Verify), Exit::Unhealthy);
    }
}
