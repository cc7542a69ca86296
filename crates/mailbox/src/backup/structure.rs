//! Verifies that the rows of a mailbox fit together, as far as `apply` and the queries rely on it.
//!
//! Most relations have the form "these rows follow from those": a message implies its place in an email's record and
//! its row in the change feed. Each such relation is a sum of hashes, to which one side adds and from which the other
//! subtracts. One pass is therefore enough, and the memory depends only on the number of folders.

use alloc::borrow::ToOwned as _;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dag_types::MailboxId;
use prost::Message as _;

use super::row::{self, PREFIX, Record};
use super::{Counters, Damage, RowSum, State, state_of};
use crate::apply::INBOX;
use crate::digest::{Digest, RowHasher};
use crate::keys::{self, table};
use crate::records::{
    ChangeRecord, EmailRecord, FolderName, FolderProfile, FolderRecord, MailboxRecord,
    MessageRecord,
};
use crate::{flags, limits, special_use};

/// What a [`Checker`] found in a consistent mailbox.
#[derive(Debug, Clone, PartialEq)]
pub struct Summary {
    /// The mailbox's own record, with its settings and totals.
    pub record: MailboxRecord,
    /// [`State::Live`] or [`State::Deleted`].
    pub state: State,
    /// The [`RowSum`] of all rows.
    pub digest: Digest,
    /// The number of rows, including the record.
    pub rows: u64,
    /// The number of rows that reference a body.
    pub emails: u64,
    /// The total size of the bodies that these rows reference.
    pub body_bytes: u64,
    /// The counters in this state.
    pub counters: Counters,
}

/// Checks all rows of a mailbox, which must be in the order of their keys.
pub fn check<K: AsRef<[u8]>, V: AsRef<[u8]>>(
    mailbox: MailboxId,
    rows: impl IntoIterator<Item = (K, V)>,
) -> Result<Summary, Damage> {
    let mut checker = Checker::new(mailbox);
    for (key, value) in rows {
        checker.add(key.as_ref(), value.as_ref())?;
    }
    checker.finish()
}

/// Rows that must correspond to each other.
#[derive(Debug, Clone, Copy)]
enum Relation {
    Names,
    Placements,
    Changes,
    Items,
    ThreadKeys,
    Threads,
    Redirects,
}

/// What it means if the sum of a [`Relation`] is not zero, in the same order.
const MISMATCHES: [&str; 7] = [
    "the folders do not match the index of their names and special uses",
    "the messages do not match the emails",
    "the messages do not match the change feed",
    "the recoverable items do not match the emails",
    "the emails do not match the thread keys",
    "the emails do not match the threads",
    "the outbox does not match the emails",
];

/// What the messages of a folder add up to.
#[derive(Debug, Default, PartialEq, Eq)]
struct Totals {
    exists: u64,
    unseen: u64,
    deleted: u64,
    bytes: u128,
}

#[derive(Debug)]
struct Folder {
    record: FolderRecord,
    parent: Option<u32>,
    found: Totals,
}

/// Checks the rows of one mailbox as they stream past.
#[derive(Debug, Default)]
pub struct Checker {
    id: MailboxId,
    last_key: Vec<u8>,
    record: Option<Box<MailboxRecord>>,
    folders: BTreeMap<u32, Folder>,
    with_keywords: BTreeSet<u32>,
    /// Folders that have messages but are not live. Each must turn out to be a dead folder.
    awaited: BTreeSet<u32>,
    balances: [u128; MISMATCHES.len()],
    hasher: RowHasher,
    sum: RowSum,
    counters: Counters,
    rows: u64,
    emails: u64,
    body_bytes: u64,
    items: (u64, u128),
    subscribed_names: u64,
    /// Mail and lessons in the outbox.
    outgoing: [u64; 2],
}

impl Checker {
    /// Starts with no rows.
    pub fn new(mailbox: MailboxId) -> Self {
        Self { id: mailbox, ..Self::default() }
    }

    /// Takes the next row. Keys must ascend, so the mailbox's own record comes first.
    pub fn add(&mut self, key: &[u8], value: &[u8]) -> Result<(), Damage> {
        let record = row::read(self.id, key, value)?;
        if key <= self.last_key.as_slice() {
            return Err(Damage::row(key, "it is repeated or out of order"));
        }
        if self.record.is_none() && key[0] != table::MAILBOX {
            return Err(NO_RECORD);
        }
        key.clone_into(&mut self.last_key);
        self.sum.0 = self.sum.0.wrapping_add(self.hasher.row(key, value));
        self.rows += 1;
        self.counters.observe(key, value)?;
        self.relate(key, value, record).map_err(|detail| Damage::row(key, detail))
    }

    fn relate(&mut self, key: &[u8], value: &[u8], record: Record) -> Result<(), &'static str> {
        match record {
            Record::Mailbox(record) => {
                let widest = record.highest_modseq.max(record.last_email).max(record.last_item);
                self.record = Some(record);
                require(widest <= limits::MODSEQ_MAX, "a counter is out of range")
            }
            Record::Folder(record) => {
                self.check_folder(keys::last_u32(key), &record)?;
                let folder = Folder { record, parent: None, found: Totals::default() };
                self.folders.insert(keys::last_u32(key), folder);
                Ok(())
            }
            Record::DeadFolder(record) => {
                let id = keys::last_u32(key);
                self.awaited.remove(&id);
                self.check_folder(id, &record)?;
                require(!self.folders.contains_key(&id), "the folder is both live and deleted")
            }
            Record::Profile(profile) => self.add_profile(keys::last_u32(key), &profile),
            Record::Message(message) => self.add_message(key, &message),
            Record::Email(email) => self.add_email(keys::last_u64(key), &email),
            Record::Change(change) => {
                if !change.vanished {
                    self.find(Relation::Changes, key, value, 1);
                }
                self.check_modseq(keys::parse_change(key).0)
            }
            Record::Item(item) => {
                self.items = (self.items.0 + 1, self.items.1 + u128::from(item.size));
                self.find(Relation::Items, &[], &numbers([item.email, item.size]), 1);
                require(keys::last_u64(key) <= self.counters.last_item, UNASSIGNED)
            }
            Record::ThreadKey(known) => {
                self.find(Relation::ThreadKeys, &[], &key[PREFIX..], known.references);
                Ok(())
            }
            Record::Outgoing(row) => {
                self.outgoing[usize::from(row.kind().is_lesson())] += 1;
                self.find(
                    Relation::Redirects,
                    &[],
                    &row.email.to_be_bytes(),
                    row.holds_email().into(),
                );
                Ok(())
            }
            Record::Other => self.add_other(key, value),
        }
    }

    fn add_other(&mut self, key: &[u8], value: &[u8]) -> Result<(), &'static str> {
        match key[0] {
            table::FOLDER_NAME | table::SPECIAL_USE => self.find(Relation::Names, key, value, 1),
            table::KEYWORDS => {
                require(keys::last_u32(key) <= self.counters.last_folder, UNASSIGNED)?;
                self.with_keywords.insert(keys::last_u32(key));
            }
            table::SUBSCRIBED_NAME => self.subscribed_names += 1,
            // The email that began a thread has a row only if an early version stored it.
            table::THREAD if key[PREFIX..PREFIX + 8] != key[PREFIX + 8..] => {
                self.find(Relation::Threads, key, &[], 1);
            }
            table::GONE_FOLDER => self.check_modseq(keys::parse_gone_folder(key).0)?,
            table::LOST_NUMBERS => self.check_modseq(keys::last_u64(key))?,
            _ => {}
        }
        Ok(())
    }

    fn check_modseq(&self, modseq: u64) -> Result<(), &'static str> {
        require(modseq <= self.counters.modseq, UNASSIGNED)
    }

    fn check_folder(&self, id: u32, record: &FolderRecord) -> Result<(), &'static str> {
        require((1..=self.counters.last_folder).contains(&id), UNASSIGNED)?;
        require(record.uid_next > 0 && record.taken_over <= record.uid_next, "UIDNEXT is invalid")
    }

    fn add_profile(&mut self, id: u32, profile: &FolderProfile) -> Result<(), &'static str> {
        self.folders.get_mut(&id).ok_or("its folder is missing")?.parent = Some(profile.parent);
        let named = FolderName { folder: id }.encode_to_vec();
        let name = keys::folder_name(self.id, profile.parent, &profile.name);
        self.expect(Relation::Names, &name, &named, 1);
        if profile.special_use != special_use::NONE {
            let key = keys::special_use(self.id, profile.special_use);
            self.expect(Relation::Names, &key, &named, 1);
        }
        Ok(())
    }

    fn add_message(&mut self, key: &[u8], message: &MessageRecord) -> Result<(), &'static str> {
        let (id, uid) = (keys::last_u32(&key[..PREFIX + 4]), keys::last_u32(key));
        let has_keywords = message.keywords() == 0 || self.with_keywords.contains(&id);
        require(has_keywords, "the keywords of its folder are missing")?;
        if let Some(folder) = self.folders.get_mut(&id) {
            require((1..folder.record.uid_next).contains(&uid), UNASSIGNED)?;
            folder.found.exists += 1;
            folder.found.unseen += u64::from(message.flags & flags::SEEN == 0);
            folder.found.deleted += u64::from(message.flags & flags::DELETED != 0);
            folder.found.bytes += u128::from(message.size);
        } else {
            self.awaited.insert(id);
        }
        self.expect(Relation::Placements, key, &numbers([message.email, message.size]), 1);
        let (email, created_modseq) = (message.email, message.created_modseq);
        let change = ChangeRecord { email, created_modseq, vanished: false }.encode_to_vec();
        self.expect(Relation::Changes, &keys::change(self.id, id, message.modseq, uid), &change, 1);
        Ok(())
    }

    fn add_email(&mut self, id: u64, email: &EmailRecord) -> Result<(), &'static str> {
        self.emails += 1;
        self.body_bytes = self.body_bytes.saturating_add(email.size);
        let identity = numbers([id, email.size]);
        for at in &email.placements {
            self.find(
                Relation::Placements,
                &keys::message(self.id, at.folder, at.uid),
                &identity,
                1,
            );
        }
        self.expect(Relation::Items, &[], &identity, email.items.into());
        if email.outgoing > 0 {
            self.expect(Relation::Redirects, &[], &id.to_be_bytes(), email.outgoing.into());
        }
        for thread_key in email.thread_keys.as_chunks::<16>().0 {
            self.expect(Relation::ThreadKeys, &[], thread_key, 1);
        }
        if !email.thread_keys.is_empty() && email.thread != id {
            self.expect(Relation::Threads, &keys::thread(self.id, email.thread, id), &[], 1);
        }
        require(id <= self.counters.last_email, UNASSIGNED)
    }

    /// Notes that another row must state this fact, `times` times.
    fn expect(&mut self, relation: Relation, key: &[u8], value: &[u8], times: u64) {
        let weight = self.hasher.row(key, value).wrapping_mul(times.into());
        let balance = &mut self.balances[relation as usize];
        *balance = balance.wrapping_add(weight);
    }

    /// Notes that a row states this fact, `times` times.
    fn find(&mut self, relation: Relation, key: &[u8], value: &[u8], times: u64) {
        let weight = self.hasher.row(key, value).wrapping_mul(times.into());
        let balance = &mut self.balances[relation as usize];
        *balance = balance.wrapping_sub(weight);
    }

    /// Verifies that no row is missing, and that the mailbox was complete when its rows were read.
    pub fn finish(mut self) -> Result<Summary, Damage> {
        let record = *self.record.take().ok_or(NO_RECORD)?;
        let state = state_of(&record);
        self.check_whole(&record, state).map_err(Damage::Structure)?;
        let Self { sum, rows, emails, body_bytes, counters, .. } = self;
        Ok(Summary { record, state, digest: sum.digest(), rows, emails, body_bytes, counters })
    }

    fn check_whole(&self, record: &MailboxRecord, state: State) -> Result<(), &'static str> {
        require(state.is_complete(), "the mailbox was being moved or purged")?;
        require(self.folders.contains_key(&INBOX), "INBOX is missing")?;
        require(self.awaited.is_empty(), "the folder of a message is missing")?;
        for (balance, mismatch) in self.balances.iter().zip(MISMATCHES) {
            require(*balance == 0, mismatch)?;
        }
        let (mut messages, mut bytes) = (0, 0);
        for (id, Folder { record, found, .. }) in &self.folders {
            require(self.reaches_root(*id), "the name or the parent of a folder is missing")?;
            let counted = Totals {
                exists: record.exists.into(),
                unseen: record.unseen.into(),
                deleted: record.deleted.into(),
                bytes: record.size_bytes.into(),
            };
            require(counted == *found, "the totals of a folder do not match its messages")?;
            (messages, bytes) = (messages + found.exists, bytes + found.bytes);
        }
        let matches = (record.messages, u128::from(record.size_bytes)) == (messages, bytes)
            && (record.items, u128::from(record.items_bytes)) == self.items
            && [record.outgoing, record.lessons].map(u64::from) == self.outgoing
            && record.folders as usize == self.folders.len()
            && u64::from(record.subscribed_names) == self.subscribed_names;
        require(matches, "the totals of the mailbox do not match its rows")
    }

    /// False for a folder in a loop, which `apply` would follow forever.
    fn reaches_root(&self, mut folder: u32) -> bool {
        for _ in 0..=limits::FOLDER_DEPTH.max {
            match self.folders.get(&folder).and_then(|it| it.parent) {
                Some(0) => return true,
                Some(parent) => folder = parent,
                None => break,
            }
        }
        false
    }
}

const NO_RECORD: Damage = Damage::Structure("the mailbox's own record is missing");
const UNASSIGNED: &str = "it uses a number that has not been assigned yet";

fn require(condition: bool, otherwise: &'static str) -> Result<(), &'static str> {
    if condition { Ok(()) } else { Err(otherwise) }
}

fn numbers([first, second]: [u64; 2]) -> [u8; 16] {
    (u128::from(first) << 64 | u128::from(second)).to_be_bytes()
}
