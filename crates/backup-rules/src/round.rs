//! What a round takes from each database.

use alloc::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use dag_types::{DagId, DatabaseId, MailboxId};
use mailbox::digest::Digest;

use crate::directory::{Directory, Kind, Presence, Slot};
use crate::ledger::Ledger;

/// The start of a round. Every capture that starts from it decides by these values, however long it runs.
#[derive(Debug, Clone)]
pub struct Round {
    noted_ms: u64,
    directory: Directory,
    ledger: Ledger,
    /// By database, the mailboxes that need a decision even if none of their rows has changed.
    unsettled: BTreeMap<DatabaseId, BTreeSet<MailboxId>>,
}

/// How a capture finds changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Method {
    /// The copy accepted the database's cursor, and lists the rows that changed since then.
    Journal,
    /// The digest of every mailbox is compared with the mirror.
    Comparison,
}

/// What a capture does with one mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// Applies the journal's rows to the mirror's state.
    Follow,
    /// Compares the whole mailbox with the mirror's state.
    Compare,
    /// Leaves the mirror's state and its time as they are.
    Keep,
}

/// What a capture found of one mailbox.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Finding {
    pub(crate) presence: Presence,
    pub(crate) is_listed: bool,
    /// The digest of the state that its changes apply to.
    pub(crate) before: Option<Digest>,
    /// Its digest in the view, if it was taken.
    pub(crate) after: Option<Digest>,
}

/// What was read from one view of one database.
#[derive(Debug, Clone)]
pub struct Capture {
    pub(crate) dag: DagId,
    pub(crate) database: DatabaseId,
    pub(crate) kind: Kind,
    pub(crate) noted_ms: u64,
    pub(crate) cursor: Bytes,
    pub(crate) findings: BTreeMap<MailboxId, Finding>,
    method: Method,
}

impl Round {
    /// `noted_ms` is a time before the directory was read, and before any commit token of this round was requested.
    /// The ledger has [entered](Ledger::enter) the directory's DAG.
    pub fn new(noted_ms: u64, directory: Directory, ledger: Ledger) -> Self {
        let mut unsettled: BTreeMap<DatabaseId, BTreeSet<MailboxId>> = BTreeMap::new();
        let mut add = |database, mailbox| unsettled.entry(database).or_default().insert(mailbox);
        for (mailbox, listing) in &directory.mailboxes {
            let entry = ledger.mailboxes.get(&directory.slot(listing.database, *mailbox));
            if !entry.is_some_and(|entry| entry.follows(listing.database)) {
                add(listing.database, *mailbox);
            }
        }
        for (slot, entry) in &ledger.mailboxes {
            if directory.listing(*slot).is_none_or(|listing| listing.database != entry.database) {
                add(entry.database, slot.mailbox);
            }
        }
        for (database, progress) in &ledger.databases {
            for mailbox in &progress.strays {
                add(*database, *mailbox);
            }
        }
        Self { noted_ms, directory, ledger, unsettled }
    }

    /// Everything acknowledged before this time is in the views of this round.
    pub fn noted_ms(&self) -> u64 {
        self.noted_ms
    }

    /// The directory that was read.
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    /// The mirror's ledger at the start.
    pub fn ledger(&self) -> &Ledger {
        &self.ledger
    }

    /// The mailboxes that a capture must [examine](Self::examine) or [defer](Self::defer), apart from those that the journal or the view's
    /// list of digests shows.
    pub fn unsettled(&self, database: DatabaseId, method: Method) -> BTreeSet<MailboxId> {
        let mut found = self.unsettled.get(&database).cloned().unwrap_or_default();
        if method == Method::Comparison {
            // No journal reports a mailbox that has disappeared.
            let entries = self.ledger.mailboxes.iter().filter(|(_, it)| it.database == database);
            found.extend(entries.map(|(slot, _)| slot.mailbox));
        }
        found
    }

    /// Starts a capture of a view at `cursor`. The view must include a commit token that the active copy confirmed
    /// with a majority after this round's time, because an isolated copy would report no changes.
    pub fn capture(&self, database: DatabaseId, cursor: Bytes, method: Method) -> Capture {
        Capture {
            dag: self.directory.dag,
            database,
            kind: self.directory.databases.get(&database).copied().unwrap_or_default(),
            noted_ms: self.noted_ms,
            cursor,
            findings: BTreeMap::new(),
            method,
        }
    }

    /// Decides about one mailbox. Unless it is then [taken](Capture::take), it keeps its previous state.
    pub fn examine(&self, capture: &mut Capture, mailbox: MailboxId, presence: Presence) -> Step {
        let (database, slot) = (capture.database, capture.slot(mailbox));
        let (entry, listing) =
            (self.ledger.mailboxes.get(&slot), self.directory.mailboxes.get(&mailbox));
        let before = entry.and_then(|entry| entry.digest);
        let finding = Finding { presence, is_listed: listing.is_some(), before, after: None };
        capture.findings.insert(mailbox, finding);
        let is_source = match (presence, listing) {
            (Presence::Missing | Presence::Partial, _) => false,
            (_, Some(listing)) => listing.database == database,
            (_, None) if slot.kind == Kind::Holding => false,
            (Presence::Deleted, None) => entry.is_some_and(|entry| entry.database == database),
            // If two databases have it, the one that is being followed remains the source.
            (Presence::Live, None) => {
                entry.is_none_or(|it| it.database == database || it.kept_until_ms.is_some())
            }
        };
        let follows = entry.is_some_and(|entry| entry.follows(database));
        match is_source {
            false => Step::Keep,
            true if follows && capture.method == Method::Journal => Step::Follow,
            true => Step::Compare,
        }
    }

    /// Leaves a mailbox to a later capture without reading its record. It keeps its previous state, and stays unsettled.
    pub fn defer(&self, capture: &mut Capture, mailbox: MailboxId) {
        self.examine(capture, mailbox, Presence::Live);
    }
}

impl Capture {
    /// The database that was read.
    pub fn database(&self) -> DatabaseId {
        self.database
    }

    /// The time of the round that it started from.
    pub fn noted_ms(&self) -> u64 {
        self.noted_ms
    }

    /// The place in the mirror for a mailbox of this database.
    pub fn slot(&self, mailbox: MailboxId) -> Slot {
        Slot { mailbox, kind: self.kind }
    }

    /// Whether a decision about this mailbox has been made.
    pub fn has_examined(&self, mailbox: MailboxId) -> bool {
        self.findings.contains_key(&mailbox)
    }

    /// Records that the changes of a mailbox and their bodies were read, and the digest that they lead to.
    ///
    /// # Panics
    /// If the mailbox was not examined.
    pub fn take(&mut self, mailbox: MailboxId, digest: Digest) {
        self.findings.get_mut(&mailbox).expect("only an examined mailbox is taken").after =
            Some(digest);
    }
}
