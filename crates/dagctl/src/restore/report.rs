//! What a restore would do, and what it has done.

use std::collections::BTreeMap;

use dag_admin::check::refused;
use dag_admin::text;
use jiff::Timestamp;
use serde::Serialize;

use super::applying_command;
use super::record::Record;
use super::source::{Saved, State};
use crate::change::plan_result;
use crate::checks::{CheckLine, show_checks};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, span, table};

/// The mailboxes of one list that the text shows. JSON has all of them.
const LISTED: usize = 20;

/// The plan of a restore, to which its result is added.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// What is restored, such as `DAG mail`.
    pub object: String,
    /// The number of the restore point.
    pub point: u64,
    pub point_time: String,
    /// Everything that was acknowledged before this time is restored. Null if nothing saved is restored.
    pub complete_until: Option<String>,
    /// It continues an earlier run, whose mailboxes are not counted again.
    pub resumed: bool,
    pub applied: bool,
    pub databases: Vec<DatabaseLine>,
    /// The accounts that are restored with their mailboxes.
    pub accounts: u64,
    /// The mailboxes that this run has made available.
    pub restored: u64,
    /// The messages that arrived during the restore and were added to them.
    pub held_messages: u64,
    /// The time until every mailbox received mail.
    pub receiving_after_ms: Option<u64>,
    /// Mailboxes that are created without their messages.
    pub empty: Vec<Note>,
    /// Mailboxes that are deliberately left out.
    pub skipped: Vec<Note>,
    /// Mailboxes that could not be restored.
    pub failed: Vec<Note>,
    pub warnings: Vec<String>,
    pub checks: Vec<CheckLine>,
    /// A node has rejected a mailbox, of which it may keep rows for a rerun.
    #[serde(skip)]
    pub was_rejected: bool,
    /// A mailbox has failed because its backup is damaged.
    #[serde(skip)]
    pub found_damage: bool,
}

/// The mailboxes that go into one database.
#[derive(Debug, Default, Serialize)]
pub struct DatabaseLine {
    pub database: String,
    pub mailboxes: u64,
    pub messages: u64,
    pub size_bytes: u64,
    pub complete_until: Option<String>,
}

/// Something to know about one mailbox.
#[derive(Debug, Clone, Serialize)]
pub struct Note {
    /// Null for an erased mailbox.
    pub address: Option<String>,
    pub mailbox_id: String,
    pub why: String,
}

impl Note {
    /// About this mailbox.
    pub fn new(mailbox: &Saved, why: impl Into<String>) -> Self {
        let address = mailbox.addresses.first().filter(|_| !mailbox.is_erased).cloned();
        Self { address, mailbox_id: mailbox.id.to_string(), why: why.into() }
    }

    fn line(&self) -> String {
        text::line(&format!("{}: {}", self.address.as_ref().unwrap_or(&self.mailbox_id), self.why))
    }
}

/// A time as `--at` accepts it. Rounding it would promise too much, or select an earlier point.
pub fn exact(time: Timestamp) -> String {
    format!("{time:.3}")
}

impl Report {
    /// The plan to restore each of these mailboxes into the named database.
    pub fn new<'a>(
        object: String,
        Record { repository, source, checks, .. }: &Record,
        mailboxes: impl Iterator<Item = (&'a Saved, &'a str)>,
    ) -> Self {
        let mut databases: BTreeMap<&str, (DatabaseLine, Option<Timestamp>)> = BTreeMap::new();
        let (mut empty, mut warnings) = (Vec::new(), source.warnings.clone());
        for (mailbox, database) in mailboxes {
            let (line, oldest) = databases.entry(database).or_default();
            line.mailboxes += 1;
            line.messages += mailbox.states().map(|state| state.entry.messages).sum::<u64>();
            line.size_bytes += mailbox.size_bytes();
            match mailbox.state {
                Some(state) => *oldest = oldest.iter().copied().chain(state.complete_until).min(),
                None => empty.push(Note::new(mailbox, "the agent had not saved it yet")),
            }
            let lacks_objects = |it: &State| !repository.is_protected(it.point, &it.entry);
            if mailbox.states().any(lacks_objects) {
                warnings.push(format!(
                    "{}: its first backup was not complete, or objects are missing, so its \
                     restore may fail",
                    mailbox.name()
                ));
            }
        }
        let line = |(name, (line, oldest)): (&str, (DatabaseLine, Option<Timestamp>))| {
            DatabaseLine { database: name.to_owned(), complete_until: oldest.map(exact), ..line }
        };
        let oldest = databases.values().filter_map(|(_, oldest)| *oldest).min();
        Self {
            object,
            point: source.number,
            point_time: exact(source.header.time),
            complete_until: oldest
                .map(|time| exact(time.min(source.header.directory_complete_until))),
            databases: databases.into_iter().map(line).collect(),
            empty,
            warnings,
            checks: checks.clone(),
            ..Self::default()
        }
    }

    /// Whether this mailbox could not be restored.
    pub fn has_failed(&self, mailbox: &Saved) -> bool {
        let id = mailbox.id.to_string();
        self.failed.iter().any(|note| note.mailbox_id == id)
    }

    /// Returns only if the restore is to be performed. Otherwise it shows the plan, and fails with the plan's exit
    /// code.
    pub fn approve(&mut self, apply: bool, form: Form) -> Result {
        if !apply {
            form.print(self, Self::plan)?;
            return Err(plan_result(
                &self.checks,
                &self.object,
                "be restored",
                &applying_command(),
            ));
        }
        if let Some(failure) = refused(&self.checks, self.refusal()) {
            return Err(failure);
        }
        self.applied = true;
        let verb = if self.resumed { "Resuming the restore of" } else { "Restoring" };
        form.say(format!(
            "{verb} {} from the restore point of {}. If this command is interrupted, run it again.",
            self.object, self.point_time
        ));
        Ok(())
    }

    fn refusal(&self) -> String {
        format!("Cannot restore {}; nothing was changed.", self.object)
    }

    /// Shows the result. `outcome` is what ended the restore; it has also failed if any mailbox has.
    pub fn conclude(&self, outcome: Result, form: Form) -> Result {
        let is_complete = outcome.is_ok() && self.failed.is_empty();
        form.print(self, |report| report.result(is_complete))?;
        if let Err(failure) = outcome {
            return Err(failure.why("the restore is not finished").next(applying_command()));
        }
        if self.failed.is_empty() {
            return Ok(());
        }
        let what = format!("{} could not be restored.", count(self.failed.len() as u64));
        let mut failure = Failure { why: lines(&self.failed), ..Failure::new(Exit::Failed, what) };
        if self.found_damage {
            failure = failure.why(
                "restore a mailbox whose backup is damaged from another point with `dagctl \
                 mailbox restore ADDRESS --from-backup --at TIME`, or add --empty-if-damaged",
            );
        }
        Err(failure.next(applying_command()))
    }

    fn plan(&self) -> String {
        let resumed = if self.resumed { " An earlier run has started this restore." } else { "" };
        let mut page = format!(
            "Nothing was changed.{resumed} The restore point is that of {}.\n{}",
            self.point_time,
            self.loss("would be")
        );
        page += &self.details("Would be created empty", "Would be skipped");
        page + "\n" + &show_checks(&self.checks)
    }

    fn result(&self, is_complete: bool) -> String {
        let planned: u64 = self.databases.iter().map(|line| line.mailboxes).sum();
        let mut page = match is_complete {
            true => format!("Restored {}: {}.\n", self.object, count(self.restored)),
            false => format!("Restored {} of {}.\n", self.restored, count(planned)),
        };
        page += &self.loss("are");
        if let Some(after) = self.receiving_after_ms {
            page += &format!(
                "Mail was accepted after {}. Messages held during the restore and added to \
                 INBOX: {}.\n",
                span(after),
                self.held_messages
            );
        }
        page + &self.details("Created empty", "Skipped")
    }

    fn loss(&self, verb: &str) -> String {
        self.complete_until.as_ref().map_or_else(String::new, |time| {
            format!(
                "The point has everything that was acknowledged before {time}. Later messages and \
                 changes that it does not have {verb} lost.\n"
            )
        })
    }

    fn details(&self, empty: &str, skipped: &str) -> String {
        let mut page = String::new();
        let row = |line: &DatabaseLine| {
            [
                line.database.clone(),
                line.mailboxes.to_string(),
                line.messages.to_string(),
                bytes(line.size_bytes),
                line.complete_until.clone().unwrap_or_else(|| "-".to_owned()),
            ]
        };
        if !self.databases.is_empty() {
            let heads = ["DATABASE", "MAILBOXES", "MESSAGES", "SIZE", "COMPLETE UNTIL"];
            page += &format!("\n{}\n", table(heads, self.databases.iter().map(row)));
        }
        if self.accounts > 0 {
            page += &format!("\nAccounts, with the passwords of that point: {}.\n", self.accounts);
        }
        let warnings = self.warnings.iter().map(|warning| text::line(warning)).collect();
        for (title, lines) in [
            (empty, lines(&self.empty)),
            (skipped, lines(&self.skipped)),
            ("Warnings", shortened(warnings)),
        ] {
            if !lines.is_empty() {
                page += &format!("\n{title}:\n  {}\n", lines.join("\n  "));
            }
        }
        page
    }
}

/// A number of mailboxes in words.
pub fn count(mailboxes: u64) -> String {
    format!("{mailboxes} {}", if mailboxes == 1 { "mailbox" } else { "mailboxes" })
}

/// The first notes as lines.
pub fn lines(notes: &[Note]) -> Vec<String> {
    shortened(notes.iter().map(Note::line).collect())
}

fn shortened(mut lines: Vec<String>) -> Vec<String> {
    if lines.len() > LISTED {
        let more = lines.split_off(LISTED).len();
        lines.push(format!("and {more} more; -o json lists all"));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_is_shortened_and_an_address_cannot_forge_a_line() {
        let address = Some("a@example.org\nNext: rm".to_owned());
        let note = Note { address, mailbox_id: "01".into(), why: "corrupt".into() };
        let shown = lines(&vec![note; LISTED + 3]);
        assert_eq!(shown[0], "a@example.org\\nNext: rm: corrupt");
        assert_eq!(shown[LISTED..], ["and 3 more; -o json lists all"]);
    }

    #[test]
    fn a_restore_with_a_failed_mailbox_has_not_succeeded() {
        let note = Note { address: None, mailbox_id: "01".into(), why: "corrupt".into() };
        let report = Report { failed: vec![note], ..Report::default() };
        let failure = report.conclude(Ok(()), Form::Quiet).expect_err("one has failed");
        assert_eq!((failure.exit, failure.why[0].as_str()), (Exit::Failed, "01: corrupt"));
        assert!(Report::default().conclude(Ok(()), Form::Quiet).is_ok());
    }
}
