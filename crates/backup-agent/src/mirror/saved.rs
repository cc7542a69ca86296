//! What the mirror keeps in memory about the latest restore point, and its stored form.

use std::collections::BTreeMap;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use backup::{MailboxEntry, MailboxRef, ObjectName};
use backup_rules::{Entry, Kind, Ledger, Progress, Slot};
use bytes::Bytes;
use dag_types::{DagId, DatabaseId, MailboxId, Write};
use prost::Message;
use storage::state::StateRead;

use super::rows::write;
use super::table;

/// The layout of the mirror. A mirror with another one is rebuilt.
const LAYOUT: u32 = 1;

pub type DirectoryRows = BTreeMap<Bytes, Bytes>;

/// One restore point, without the mailboxes' rows.
#[derive(Debug, Clone, Default)]
pub struct Saved {
    /// Its segment, or nothing before the first.
    pub segment: Option<ObjectName>,
    pub ledger: Ledger,
    /// The mailboxes as the repository lists them. The mirror has the rows of those with a digest in the ledger.
    pub entries: BTreeMap<Slot, MailboxEntry>,
    pub directory: Arc<DirectoryRows>,
    /// When each database was last compared with another copy.
    pub compared_ms: BTreeMap<DatabaseId, u64>,
}

#[derive(Message)]
struct Head {
    #[prost(uint32, tag = "1")]
    layout: u32,
    #[prost(string, tag = "2")]
    repository: String,
    #[prost(string, optional, tag = "3")]
    segment: Option<String>,
    #[prost(bytes = "vec", tag = "4")]
    dag: Vec<u8>,
    #[prost(uint64, tag = "5")]
    directory_until_ms: u64,
    #[prost(message, repeated, tag = "6")]
    databases: Vec<Database>,
    #[prost(message, repeated, tag = "7")]
    unsaved: Vec<Unsaved>,
    #[prost(btree_map = "uint64, uint64", tag = "8")]
    compared_ms: BTreeMap<u64, u64>,
}

#[derive(Message)]
struct Database {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(uint64, tag = "2")]
    complete_until_ms: u64,
    #[prost(bytes = "bytes", tag = "3")]
    cursor: Bytes,
    #[prost(bytes = "vec", repeated, tag = "4")]
    strays: Vec<Vec<u8>>,
}

/// A mailbox of the ledger that has no rows in the mirror.
#[derive(Message)]
struct Unsaved {
    #[prost(bytes = "vec", tag = "1")]
    mailbox: Vec<u8>,
    #[prost(uint64, tag = "2")]
    database: u64,
    #[prost(uint64, optional, tag = "3")]
    kept_until_ms: Option<u64>,
}

/// A slot as the repository names it.
pub fn reference(slot: Slot) -> MailboxRef {
    MailboxRef { id: slot.mailbox, is_holding: slot.kind == Kind::Holding }
}

/// The reverse of [`reference()`].
pub fn slot(mailbox: MailboxRef) -> Slot {
    Slot {
        mailbox: mailbox.id,
        kind: if mailbox.is_holding { Kind::Holding } else { Kind::Ordinary },
    }
}

impl Saved {
    /// The number of the point, or 0 before the first.
    pub fn number(&self) -> u64 {
        self.segment.and_then(|segment| segment.kind.point()).unwrap_or(0)
    }

    /// Whether the mirror has the rows of this mailbox.
    pub fn has_rows(&self, slot: Slot) -> bool {
        self.ledger.mailboxes.get(&slot).is_some_and(|entry| entry.digest.is_some())
    }

    pub(super) fn load(store: &dyn StateRead, repository: &str) -> anyhow::Result<Self> {
        let Some(head) = store.get(&[table::HEAD])? else { return Ok(Self::default()) };
        let head = Head::decode(head)?;
        ensure!(head.layout == LAYOUT, "another release wrote it");
        ensure!(head.repository == repository, "it belongs to another repository");
        let all = |table: u8| store.scan_once(&[table], &[table + 1], usize::MAX);
        let mut saved = Self {
            segment: head
                .segment
                .map(|name| name.parse())
                .transpose()
                .map_err(anyhow::Error::msg)?,
            directory: Arc::new(
                all(table::DIRECTORY)?
                    .into_iter()
                    .map(|(key, value)| (key.slice(1..), value))
                    .collect(),
            ),
            compared_ms: head
                .compared_ms
                .into_iter()
                .map(|(id, ms)| (DatabaseId(id), ms))
                .collect(),
            ..Self::default()
        };
        let ledger = &mut saved.ledger;
        ledger.dag = DagId::from_slice(&head.dag).context("its DAG id is invalid")?;
        ledger.directory_until_ms = head.directory_until_ms;
        for Database { id, complete_until_ms, cursor, strays } in head.databases {
            let strays = strays.iter().filter_map(|id| MailboxId::from_slice(id)).collect();
            ledger.databases.insert(DatabaseId(id), Progress { complete_until_ms, cursor, strays });
        }
        for (_, value) in all(table::ENTRY)? {
            let listed = MailboxEntry::from_bytes(&value).context("an entry is invalid")?;
            let kept_until_ms = listed.complete_until.map(backup::millis);
            let entry =
                Entry { database: listed.database, digest: Some(listed.digest), kept_until_ms };
            ledger.mailboxes.insert(slot(listed.mailbox), entry);
            saved.entries.insert(slot(listed.mailbox), listed);
        }
        for Unsaved { mailbox, database, kept_until_ms } in head.unsaved {
            let mailbox = MailboxRef::from_bytes(&mailbox).context("a mailbox id is invalid")?;
            let entry = Entry { database: DatabaseId(database), digest: None, kept_until_ms };
            ledger.mailboxes.insert(slot(mailbox), entry);
        }
        Ok(saved)
    }

    /// The writes that turn the stored form of `old` into this one's.
    pub(super) fn changes_from(&self, old: &Self, repository: &str) -> Vec<Write> {
        let key = |table: u8, rest: &[u8]| Bytes::from([&[table], rest].concat());
        let entries = differences(&old.entries, &self.entries).map(|(slot, entry)| {
            let value = entry.map(|entry| entry.to_bytes().into());
            write(key(table::ENTRY, &reference(*slot).to_bytes()), value)
        });
        let directory = differences(&old.directory, &self.directory)
            .map(|(row, value)| write(key(table::DIRECTORY, row), value.cloned()));
        let head = write(key(table::HEAD, &[]), Some(self.head(repository).encode_to_vec().into()));
        entries.chain(directory).chain([head]).collect()
    }

    /// The changes of the directory's rows since `old`.
    pub fn directory_changes(&self, old: &Self) -> Vec<Write> {
        let changed = differences(&old.directory, &self.directory);
        changed.map(|(key, value)| write(key.clone(), value.cloned())).collect()
    }

    /// The mailboxes whose entries have changed since `old`, without one if they have left.
    pub fn entry_changes<'a>(
        &'a self,
        old: &'a Self,
    ) -> impl Iterator<Item = (&'a Slot, Option<&'a MailboxEntry>)> {
        differences(&old.entries, &self.entries)
    }

    fn head(&self, repository: &str) -> Head {
        let database = |(id, progress): (&DatabaseId, &Progress)| Database {
            id: id.0,
            complete_until_ms: progress.complete_until_ms,
            cursor: progress.cursor.clone(),
            strays: progress.strays.iter().map(|id| id.0.to_vec()).collect(),
        };
        let unsaved = self.ledger.mailboxes.iter().filter(|(_, entry)| entry.digest.is_none());
        let unsaved = unsaved.map(|(slot, entry)| Unsaved {
            mailbox: reference(*slot).to_bytes().to_vec(),
            database: entry.database.0,
            kept_until_ms: entry.kept_until_ms,
        });
        Head {
            layout: LAYOUT,
            repository: repository.to_owned(),
            segment: self.segment.map(|name| name.to_string()),
            dag: self.ledger.dag.0.to_vec(),
            directory_until_ms: self.ledger.directory_until_ms,
            databases: self.ledger.databases.iter().map(database).collect(),
            unsaved: unsaved.collect(),
            compared_ms: self.compared_ms.iter().map(|(id, ms)| (id.0, *ms)).collect(),
        }
    }
}

fn differences<'a, K: Ord, V: PartialEq>(
    old: &'a BTreeMap<K, V>,
    new: &'a BTreeMap<K, V>,
) -> impl Iterator<Item = (&'a K, Option<&'a V>)> {
    let changed = new.iter().filter(|(key, value)| old.get(key) != Some(value));
    let removed = old.keys().filter(|key| !new.contains_key(key));
    changed.map(|(key, value)| (key, Some(value))).chain(removed.map(|key| (key, None)))
}
