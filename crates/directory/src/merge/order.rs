//! The order that merges the mailboxes of an old copy, and how that copy is read. Tags never change.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::change::Fault;
use dag_types::{MailboxId, Stamp, StateView};
use prost::Message as _;

use crate::accounts::history::History;
use crate::accounts::page;
use crate::query;
use crate::record::MailboxRecord;
use crate::stamps::{self, MailboxStamps, PurgedAddress};
use crate::table::{MAILBOXES, STAMPS};

const ROWS_PER_ORDER: usize = 1_000;
const BYTES_PER_ORDER: usize = 1 << 20;

/// Mailboxes of an old copy of the directory. See [`crate::merge`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct MergeMailboxes {
    /// Which of their changes are merged.
    #[prost(enumeration = "Step", tag = "1")]
    pub step: i32,
    /// As the old copy has them.
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<OldEntry>,
    /// As in [`MergeAccounts`](crate::accounts::MergeAccounts).
    #[prost(bool, tag = "3")]
    pub ignores_eras: bool,
    /// How long a mailbox that the merge deletes can at least be undeleted.
    #[prost(uint64, tag = "4")]
    pub kept_ms: u64,
    /// A mailbox that is not listed is entered in the one of these with the fewest. Empty: it is not entered.
    #[prost(uint64, repeated, tag = "5")]
    pub databases: Vec<u64>,
}

/// All mailboxes take the first step before any takes the second, so that an address can pass from one to another.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Step {
    /// Purges and removals of addresses.
    Release = 0,
    /// Everything else.
    Claim = 1,
}

/// A mailbox in an old copy.
#[derive(Clone, PartialEq, prost::Message)]
pub struct OldEntry {
    /// Its stamps, which have its ID.
    #[prost(message, required, tag = "1")]
    pub stamps: MailboxStamps,
    /// The primary one first. Empty if it was purged.
    #[prost(string, repeated, tag = "2")]
    pub addresses: Vec<String>,
    /// It was deleted.
    #[prost(bool, tag = "3")]
    pub is_deleted: bool,
    /// Its database there.
    #[prost(uint64, tag = "4")]
    pub database: u64,
    /// The purges of its addresses that the old copy knew.
    #[prost(message, repeated, tag = "5")]
    pub known_purges: Vec<PurgedAddress>,
    /// The stamps that it had there before.
    #[prost(message, required, tag = "6")]
    pub history: History,
    /// The forwards of its addresses that were removed or replaced there.
    #[prost(message, required, tag = "7")]
    pub ended_forwards: History,
}

/// The result of [`MergeMailboxes`]. Each list has mailbox IDs.
#[derive(Clone, PartialEq, prost::Message)]
pub struct MergedMailboxes {
    /// Their databases have to follow their entries.
    #[prost(bytes = "bytes", repeated, tag = "1")]
    pub changed: Vec<Bytes>,
    /// The old copy has purged them. They are deleted now, and have to be purged or spared.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub purged: Vec<Bytes>,
    /// They are neither listed nor known to be purged.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub unlisted: Vec<Bytes>,
    /// One for each change that was added to the [report](crate::report).
    #[prost(bytes = "bytes", repeated, tag = "4")]
    pub conflicts: Vec<Bytes>,
    /// They cannot be deleted while they move, so the order has to be repeated.
    #[prost(bytes = "bytes", repeated, tag = "5")]
    pub moving: Vec<Bytes>,
}

impl OldEntry {
    /// For a mailbox that only its database knows. It is taken to know of the purges before its creation.
    pub fn unstamped(id: MailboxId, addresses: Vec<String>, created_ms: u64) -> Self {
        let at = Stamp { era: 0, ms: created_ms };
        let known =
            |text: &String| PurgedAddress { hash: stamps::hash(text), at, ..Default::default() };
        let stamps = MailboxStamps { mailbox: Bytes::copy_from_slice(&id.0), ..Default::default() };
        Self {
            stamps,
            known_purges: addresses.iter().map(known).collect(),
            addresses,
            ..Self::default()
        }
    }

    /// Its ID.
    pub fn id(&self) -> MailboxId {
        MailboxId::from_slice(&self.stamps.mailbox).unwrap_or(MailboxId::NIL)
    }

    fn read<V: StateView>(
        old: &V,
        record: MailboxRecord,
        stamps: MailboxStamps,
    ) -> Result<Option<Self>, Fault<V::Error>> {
        let MailboxRecord {
            database,
            address,
            other_addresses,
            confirmed,
            deleted_until_ms,
            // The stamps have the ID. Reservations and moves are not merged.
            mailbox: _,
            request_id: _,
            reserved_at_ms: _,
            former_homes: _,
            is_orphaned: _,
        } = record;
        let addresses: Vec<String> = [address].into_iter().chain(other_addresses).collect();
        let purges = addresses.iter().map(|text| stamps::last_purge(old, &stamps::hash(text)));
        let known_purges = purges.filter_map(Result::transpose).collect::<Result<_, _>>()?;
        let is_deleted = deleted_until_ms != 0;
        let history = History::of(old, STAMPS, &stamps.mailbox)?;
        let ended_forwards = History::ended_forwards(old, &stamps.mailbox)?;
        let entry =
            Self { stamps, addresses, is_deleted, database, known_purges, history, ended_forwards };
        Ok(confirmed.then_some(entry))
    }
}

/// Reads the mailboxes of an old copy that take one step.
#[derive(Debug, Clone)]
pub struct EntryReader {
    step: Step,
    /// None after the last page.
    after: Option<Bytes>,
    ready: Vec<OldEntry>,
}

impl EntryReader {
    /// Starts at the first mailbox.
    pub fn new(step: Step) -> Self {
        Self { step, after: Some(Bytes::new()), ready: Vec::new() }
    }

    /// The entries of the next order. There are none only at the end.
    pub fn next_entries<V: StateView>(
        &mut self,
        old: &V,
    ) -> Result<Vec<OldEntry>, Fault<V::Error>> {
        while self.ready.is_empty()
            && let Some(after) = self.after.take()
        {
            match self.step {
                Step::Release => self.read_releases(old, &after)?,
                Step::Claim => self.read_claims(old, &after)?,
            }
        }
        let mut bytes = 0;
        let fits = |entry: &&OldEntry| {
            let has_room = bytes < BYTES_PER_ORDER;
            bytes += entry.encoded_len();
            has_room
        };
        let count = self.ready.iter().take_while(fits).count();
        Ok(self.ready.drain(..count).collect())
    }

    fn read_releases<V: StateView>(
        &mut self,
        old: &V,
        after: &[u8],
    ) -> Result<(), Fault<V::Error>> {
        let rows: Vec<MailboxStamps>;
        (rows, self.after) = page(old, STAMPS, after, ROWS_PER_ORDER)?;
        let releases =
            |it: &MailboxStamps| it.was_purged() || it.addresses.iter().any(|it| it.is_removed);
        for stamps in rows.into_iter().filter(releases) {
            let id = MailboxId::from_slice(&stamps.mailbox).unwrap_or_default();
            self.ready.extend(match query::by_id(old, id)? {
                Some(record) => OldEntry::read(old, record, stamps)?,
                None => {
                    let history = History::of(old, STAMPS, &stamps.mailbox)?;
                    Some(OldEntry { stamps, history, ..OldEntry::default() })
                }
            });
        }
        Ok(())
    }

    fn read_claims<V: StateView>(&mut self, old: &V, after: &[u8]) -> Result<(), Fault<V::Error>> {
        let rows: Vec<MailboxRecord>;
        (rows, self.after) = page(old, MAILBOXES, after, ROWS_PER_ORDER)?;
        for record in rows {
            let stamps = stamps::of(old, &record.mailbox)?;
            self.ready.extend(OldEntry::read(old, record, stamps)?);
        }
        Ok(())
    }
}
