//! The members that are Protocol Buffers. A tag is never used twice.

use std::collections::BTreeMap;

use bytes::Bytes;
use dag_types::{DatabaseId, Write};
use mailbox::backup::Counters;
use prost::Message;

use crate::text::{millis, timestamp};
use crate::{Damage, MailboxEntry, MailboxRef};

/// A member `rows-N.pb.zst`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Block {
    #[prost(message, repeated, tag = "1")]
    pub sections: Vec<Section>,
}

/// The part of a block that belongs to one mailbox. A reader decodes only the sections that it needs.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Section {
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// An encoded [`Piece`].
    #[prost(bytes = "bytes", tag = "2")]
    pub piece: Bytes,
}

/// Some of a mailbox's data. Encoded pieces can be concatenated.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Piece {
    #[prost(message, repeated, tag = "1")]
    pub rows: Vec<Row>,
    #[prost(message, repeated, tag = "2")]
    pub bodies: Vec<Body>,
    #[prost(message, repeated, tag = "3")]
    pub steps: Vec<Step>,
}

/// A row without a value is deleted.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Row {
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub value: Option<Bytes>,
}

/// Where a body is. The fields mean the same as those of [`crate::index::Member`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Body {
    #[prost(bytes = "bytes", tag = "1")]
    pub hash: Bytes,
    #[prost(uint32, tag = "2")]
    pub object: u32,
    #[prost(uint64, tag = "3")]
    pub offset: u64,
    #[prost(uint32, tag = "4")]
    pub length: u32,
    #[prost(uint32, tag = "5")]
    pub size: u32,
}

/// A point at which the mailbox changed. Rollups keep every step.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Step {
    #[prost(uint64, tag = "1")]
    pub number: u64,
    #[prost(uint64, tag = "2")]
    pub time_ms: u64,
    /// Absent if the mailbox was removed.
    #[prost(message, optional, tag = "3")]
    pub entry: Option<Entry>,
    #[prost(uint64, tag = "4")]
    pub removed_messages: u64,
}

/// A [`MailboxEntry`].
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Entry {
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    #[prost(uint64, tag = "2")]
    pub database: u64,
    #[prost(bytes = "bytes", tag = "3")]
    pub digest: Bytes,
    #[prost(uint64, tag = "4")]
    pub messages: u64,
    #[prost(uint64, tag = "5")]
    pub size_bytes: u64,
    #[prost(uint64, tag = "6")]
    pub entered: u64,
    #[prost(bool, tag = "7")]
    pub needs_base: bool,
    #[prost(uint64, optional, tag = "8")]
    pub complete_until_ms: Option<u64>,
}

/// A member `catalog-N.pb.zst`.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct CatalogPart {
    #[prost(message, repeated, tag = "1")]
    pub entries: Vec<Entry>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub removed: Vec<Bytes>,
    #[prost(message, repeated, tag = "3")]
    pub directory: Vec<Row>,
    #[prost(message, repeated, tag = "4")]
    pub highest: Vec<Highest>,
}

/// The highest counters in the rows of one mailbox.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Highest {
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    #[prost(message, optional, tag = "2")]
    pub counters: Option<Counters>,
}

pub(crate) fn decode<M: Message + Default>(bytes: Bytes) -> Result<M, Damage> {
    M::decode(bytes).map_err(Damage::corrupt)
}

pub(crate) fn mailbox_bytes(mailbox: MailboxRef) -> Bytes {
    Bytes::copy_from_slice(&mailbox.to_bytes())
}

pub(crate) fn read_mailbox(bytes: &[u8]) -> Result<MailboxRef, Damage> {
    MailboxRef::from_bytes(bytes).ok_or_else(|| Damage::corrupt("a mailbox id is invalid"))
}

impl From<&MailboxEntry> for Entry {
    fn from(entry: &MailboxEntry) -> Self {
        Self {
            mailbox: mailbox_bytes(entry.mailbox),
            database: entry.database.0,
            digest: Bytes::copy_from_slice(&entry.digest),
            messages: entry.messages,
            size_bytes: entry.size_bytes,
            entered: entry.entered,
            needs_base: entry.needs_base,
            complete_until_ms: entry.complete_until.map(millis),
        }
    }
}

impl Entry {
    pub fn read(&self) -> Result<MailboxEntry, Damage> {
        let digest = self.digest.as_ref().try_into();
        Ok(MailboxEntry {
            mailbox: read_mailbox(&self.mailbox)?,
            database: DatabaseId(self.database),
            digest: digest.map_err(|_| Damage::corrupt("a digest is invalid"))?,
            messages: self.messages,
            size_bytes: self.size_bytes,
            entered: self.entered,
            needs_base: self.needs_base,
            complete_until: self.complete_until_ms.map(timestamp),
        })
    }
}

impl From<Write> for Row {
    fn from(write: Write) -> Self {
        match write {
            Write::Put { key, value } => Self { key, value: Some(value) },
            Write::Delete { key } => Self { key, value: None },
        }
    }
}

impl From<Row> for Write {
    fn from(Row { key, value }: Row) -> Self {
        match value {
            Some(value) => Self::Put { key, value },
            None => Self::Delete { key },
        }
    }
}

/// The changes of the directory and of the list of mailboxes. `None` is a removal.
#[derive(Debug, Clone, Default)]
pub(crate) struct Catalog {
    pub entries: BTreeMap<MailboxRef, Option<MailboxEntry>>,
    pub directory: BTreeMap<Bytes, Option<Bytes>>,
    pub highest: BTreeMap<MailboxRef, Counters>,
    /// Nothing from before these changes counts.
    pub is_fresh: bool,
}

impl Catalog {
    /// Adds a stored part. Rows are copied, so that they do not keep the whole part in memory.
    pub fn read(&mut self, part: Bytes) -> Result<(), Damage> {
        let part: CatalogPart = decode(part)?;
        for entry in part.entries {
            let entry = entry.read()?;
            self.entries.insert(entry.mailbox, Some(entry));
        }
        for mailbox in part.removed {
            self.entries.insert(read_mailbox(&mailbox)?, None);
        }
        for Row { key, value } in part.directory {
            let value = value.as_deref().map(Bytes::copy_from_slice);
            self.directory.insert(Bytes::copy_from_slice(&key), value);
        }
        for Highest { mailbox, counters } in part.highest {
            self.raise(read_mailbox(&mailbox)?, &counters.unwrap_or_default());
        }
        Ok(())
    }

    pub fn raise(&mut self, mailbox: MailboxRef, counters: &Counters) {
        self.highest.entry(mailbox).or_default().raise(counters);
    }

    /// Adds the changes that precede these.
    pub fn prepend(&mut self, earlier: Self) {
        for (mailbox, counters) in &earlier.highest {
            self.raise(*mailbox, counters);
        }
        if self.is_fresh {
            return;
        }
        self.is_fresh = earlier.is_fresh;
        for (mailbox, entry) in earlier.entries {
            self.entries.entry(mailbox).or_insert(entry);
        }
        for (key, value) in earlier.directory {
            self.directory.entry(key).or_insert(value);
        }
    }

    /// Each record as an encoded [`CatalogPart`]. These can be concatenated.
    pub fn into_records(self) -> impl Iterator<Item = Vec<u8>> {
        let empty = CatalogPart::default;
        let entries = self.entries.into_iter().map(move |(mailbox, entry)| match entry {
            Some(entry) => CatalogPart { entries: vec![(&entry).into()], ..empty() },
            None => CatalogPart { removed: vec![mailbox_bytes(mailbox)], ..empty() },
        });
        let directory = self.directory.into_iter().map(move |(key, value)| CatalogPart {
            directory: vec![Row { key, value }],
            ..empty()
        });
        let highest = self.highest.into_iter().map(move |(mailbox, counters)| CatalogPart {
            highest: vec![Highest { mailbox: mailbox_bytes(mailbox), counters: Some(counters) }],
            ..empty()
        });
        entries.chain(directory).chain(highest).map(|part| part.encode_to_vec())
    }
}
