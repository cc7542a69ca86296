//! What a restore would do, and what it has done.

use std::collections::BTreeMap;

use dag_admin::check::CheckLine;
use jiff::Timestamp;
use serde::Serialize;

use super::record::Record;
use super::source::{Saved, State, UNKNOWN_ORIGIN};
use crate::saved::exact;

const RIGHTS_RETURN: &str = "folders get only the rights that the last trusted point of their mailbox has too; rights that were withdrawn after that are unknown, and return";

/// The plan of a restore, to which its result is added.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// What is restored, such as `DAG mail`.
    pub object: String,
    /// The number of the restore point.
    pub point: u64,
    /// The time of the restore point.
    pub point_time: String,
    /// Everything that was acknowledged before this time is restored. Null if nothing saved is restored.
    pub complete_until: Option<String>,
    /// It continues an earlier run, whose mailboxes are not counted again.
    pub resumed: bool,
    /// The restore was executed, and not only planned.
    pub applied: bool,
    /// The databases that receive mailboxes.
    pub databases: Vec<DatabaseLine>,
    /// The accounts that are restored with their mailboxes.
    pub accounts: u64,
    /// What becomes of the forwards that named purged mailboxes. The targets that are not restored come first.
    pub forwards: Vec<String>,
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
    /// Messages that were restored without their content, which the backup lacks or cannot read.
    pub damaged_messages: Vec<Note>,
    /// The problems that do not stop the restore.
    pub warnings: Vec<String>,
    /// What every restore to an earlier time undoes, and the operator may have to repeat.
    pub notes: Vec<String>,
    /// The checks that the restore has to pass.
    pub checks: Vec<CheckLine>,
    /// A node has rejected a mailbox, of which it may keep rows for a rerun.
    #[serde(skip)]
    pub was_rejected: bool,
    /// A mailbox has failed because its backup is damaged.
    #[serde(skip)]
    pub found_damage: bool,
    /// An earlier run had restored the whole DAG.
    #[serde(skip)]
    pub was_complete: bool,
}

/// The mailboxes that go into one database.
#[derive(Debug, Default, Serialize)]
pub struct DatabaseLine {
    /// The database's name.
    pub database: String,
    /// The number of mailboxes.
    pub mailboxes: u64,
    /// The number of their messages.
    pub messages: u64,
    /// Their total size.
    pub size_bytes: u64,
    /// They have everything that was acknowledged before this time.
    pub complete_until: Option<String>,
}

/// Something to know about one mailbox.
#[derive(Debug, Clone, Serialize)]
pub struct Note {
    /// Null for an erased mailbox.
    pub address: Option<String>,
    /// The mailbox's id.
    pub mailbox_id: String,
    /// The reason for the note.
    pub why: String,
}

impl Note {
    /// About this mailbox.
    pub fn new(mailbox: &Saved, why: impl Into<String>) -> Self {
        let address = mailbox.addresses.first().filter(|_| !mailbox.is_erased).cloned();
        Self { address, mailbox_id: mailbox.id.to_string(), why: why.into() }
    }
}

impl Report {
    /// The plan to restore each of these mailboxes into the named database.
    pub(crate) fn new<'a>(
        object: String,
        record: &Record,
        mailboxes: impl Iterator<Item = (&'a Saved, &'a str)>,
    ) -> Self {
        let Record { repository, source, checks, .. } = record;
        let mut databases: BTreeMap<&str, (DatabaseLine, Option<Timestamp>)> = BTreeMap::new();
        let (mut empty, mut warnings) = (Vec::new(), source.warnings.clone());
        let mut protections = BTreeMap::new();
        for (mailbox, database) in mailboxes {
            let (line, oldest) = databases.entry(database).or_default();
            line.mailboxes += 1;
            line.messages += mailbox.states().map(|state| state.entry.messages).sum::<u64>();
            line.size_bytes += mailbox.size_bytes();
            match mailbox.state {
                Some(state) => *oldest = oldest.iter().copied().chain(state.complete_until).min(),
                None if mailbox.lacks_origin => {
                    warnings.push(format!("{}: {UNKNOWN_ORIGIN}", mailbox.name()));
                }
                None => empty.push(Note::new(mailbox, "the agent had not saved it yet")),
            }
            let lacks_objects = |it: &State| {
                let protection = protections.entry(it.point);
                !protection.or_insert_with(|| repository.protection(it.point)).covers(&it.entry)
            };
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
            notes: vec![RIGHTS_RETURN.to_owned()],
            checks: checks.clone(),
            resumed: record.is_resumed(),
            ..Self::default()
        }
    }

    /// Whether this mailbox could not be restored.
    pub fn has_failed(&self, mailbox: &Saved) -> bool {
        let id = mailbox.id.to_string();
        self.failed.iter().any(|note| note.mailbox_id == id)
    }
}
