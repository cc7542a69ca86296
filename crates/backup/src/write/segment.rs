//! Segments: the changes from one restore point to the next.

use std::collections::BTreeMap;
use std::sync::Arc;

use dag_types::Write;
use mailbox::backup::{Counters, owner_of};
use mailbox::keys::{BodyDigest, table};

use super::{BodyLocation, Packer, Sealed, Sealer, number_of};
use crate::text::{hex, millis, timestamp};
use crate::wire::{self, Catalog};
use crate::{Error, Findings, Kind, MailboxEntry, MailboxRef, ObjectName, PointHeader};

/// Writes the segment of one round. Rows and bodies may be added in any order and in any number of calls; of two
/// writes to one key, the later counts.
///
/// A mailbox with rows or bodies also needs [`Self::set_mailbox`]. It needs a body, or its location, for every hash
/// that its rows reference now and did not reference at the previous point, unless that body exists nowhere.
#[derive(Debug)]
pub struct SegmentWriter {
    packer: Packer,
    number: u64,
    earliest_ms: u64,
    catalog: Catalog,
    /// The mailboxes with rows or bodies, and how many messages have left their folders.
    touched: BTreeMap<MailboxRef, u64>,
}

impl SegmentWriter {
    pub(crate) fn new(
        sealer: Arc<Sealer>,
        previous: Option<ObjectName>,
        bases: Vec<ObjectName>,
    ) -> Result<Self, Error> {
        let number = previous.map(number_of).transpose()?.unwrap_or(0) + 1;
        let earliest_ms = match previous.map(|previous| previous.kind) {
            Some(Kind::Segment { time_ms, .. }) => time_ms + 1,
            _ => 0,
        };
        let mut packer = Packer::new(sealer, Kind::Segment { number, time_ms: earliest_ms });
        (packer.index.previous, packer.index.bases) = (previous, bases);
        let catalog = Catalog { is_fresh: previous.is_none(), ..Catalog::default() };
        Ok(Self { packer, number, earliest_ms, catalog, touched: BTreeMap::new() })
    }

    /// The number of the new point.
    pub fn number(&self) -> u64 {
        self.number
    }

    /// Makes the point independent of the earlier ones: it has only the directory rows and the mailboxes that this
    /// segment sets, all of which enter at it. For an agent that has lost its mirror and cannot read the latest point.
    pub fn start_afresh(&mut self) {
        self.catalog.is_fresh = true;
    }

    /// Lets the point have an earlier time than the previous one, which a wrong clock has dated.
    pub fn correct_time(&mut self) {
        self.earliest_ms = 0;
    }

    /// Records what checks have found, for the next start of the agent and for other readers.
    pub fn set_findings(&mut self, findings: Findings) {
        self.packer.index.findings = findings;
    }

    /// Adds changed and deleted rows of a mailbox. It fails for a key of another mailbox.
    pub fn add_rows(
        &mut self,
        mailbox: MailboxRef,
        rows: impl IntoIterator<Item = Write>,
    ) -> Result<(), Error> {
        for row in rows {
            check_key(mailbox, row.key())?;
            let removed = self.touched.entry(mailbox).or_default();
            match &row {
                Write::Delete { key } => *removed += u64::from(key[0] == table::MESSAGE),
                Write::Put { key, value } if Counters::depend_on(key) => {
                    let counters = self.catalog.highest.entry(mailbox).or_default();
                    counters.observe(key, value).map_err(|it| Error::Invalid(it.to_string()))?;
                }
                Write::Put { .. } => {}
            }
            self.packer.add_row(mailbox, row.into());
        }
        Ok(())
    }

    /// Adds a whole, uncompressed body for a mailbox. It is stored once per segment, however many mailboxes have it.
    /// It fails if the body does not have this hash.
    pub fn add_body(
        &mut self,
        mailbox: MailboxRef,
        hash: &BodyDigest,
        body: &[u8],
    ) -> Result<(), Error> {
        self.touched.entry(mailbox).or_default();
        self.packer.add_body(mailbox, hash, body)
    }

    /// Gives a mailbox a body that [`Self::add_body`] has added for another. Returns false if there is none.
    #[must_use]
    pub fn share_body(&mut self, mailbox: MailboxRef, hash: &BodyDigest) -> bool {
        let is_shared = self.packer.share_body(mailbox, hash);
        if is_shared {
            self.touched.entry(mailbox).or_default();
        }
        is_shared
    }

    /// Gives a mailbox a body of a [`BodyWriter`](crate::BodyWriter), whose object must be uploaded before the segment.
    pub fn add_location(&mut self, mailbox: MailboxRef, hash: &BodyDigest, at: &BodyLocation) {
        self.touched.entry(mailbox).or_default();
        self.packer.add_location(mailbox, hash, at);
    }

    /// Records the state of a mailbox that is new, or whose rows or entry have changed.
    pub fn set_mailbox(&mut self, entry: MailboxEntry) {
        self.catalog.entries.insert(entry.mailbox, Some(entry));
    }

    /// Records that a mailbox has left the mirror. If it returns, its entry must have a new `entered`.
    pub fn remove_mailbox(&mut self, mailbox: MailboxRef) {
        self.catalog.entries.insert(mailbox, None);
    }

    /// Records the counters of a mailbox whose rows are not added, because it waits for a base.
    pub fn raise_counters(&mut self, mailbox: MailboxRef, counters: &Counters) {
        self.catalog.raise(mailbox, counters);
    }

    /// Adds changed and deleted rows of the directory. The first segment needs all of them.
    pub fn add_directory_rows(&mut self, rows: impl IntoIterator<Item = Write>) {
        let rows = rows.into_iter().map(wire::Row::from);
        self.catalog.directory.extend(rows.map(|row| (row.key, row.value)));
    }

    /// The objects that are full. They must be uploaded before the segment.
    pub fn take_ready(&mut self) -> Vec<Sealed> {
        self.packer.take_ready()
    }

    /// The objects that have not been taken, and last the segment.
    pub fn finish(mut self, mut header: PointHeader) -> Result<Vec<Sealed>, Error> {
        let (number, time_ms) = (self.number, millis(header.time).max(self.earliest_ms));
        if let Some(mailbox) = self.touched.keys().find(|it| !self.catalog.entries.contains_key(it))
        {
            return Err(Error::Invalid(format!("mailbox {mailbox} has changes but no entry")));
        }
        let first = if self.catalog.is_fresh { number } else { 1 };
        for (mailbox, entry) in &self.catalog.entries {
            if entry.is_some_and(|entry| !(first..=number).contains(&entry.entered)) {
                let detail =
                    format!("mailbox {mailbox} must enter between points {first} and {number}");
                return Err(Error::Invalid(detail));
            }
            let removed_messages = self.touched.get(mailbox).copied().unwrap_or(0);
            let entry = entry.as_ref().map(wire::Entry::from);
            self.packer.add_step(*mailbox, wire::Step { number, time_ms, entry, removed_messages });
        }
        header.time = timestamp(time_ms);
        self.packer.index.point = Some(header);
        self.packer.add_catalog(self.catalog);
        Ok(self.packer.finish(Kind::Segment { number, time_ms }))
    }
}

pub(super) fn check_key(mailbox: MailboxRef, key: &[u8]) -> Result<(), Error> {
    if owner_of(key) == Some(mailbox.id) {
        return Ok(());
    }
    Err(Error::Invalid(format!("the row {} does not belong to mailbox {mailbox}", hex(key))))
}
