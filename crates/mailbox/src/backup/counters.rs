//! The highest numbers that a mailbox is known to have assigned.

use alloc::collections::BTreeMap;

use prost::Message;

use super::{Damage, decode};
use crate::keys::{self, table};
use crate::records::{FolderRecord, MailboxRecord};

/// The highest value of each counter of one mailbox, over any number of its states. A restore jumps from these, so
/// that no number is assigned twice. Repositories may store the encoded form.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Counters {
    /// The last mod-sequence.
    #[prost(uint64, tag = "1")]
    pub modseq: u64,
    /// The last email id.
    #[prost(uint64, tag = "2")]
    pub last_email: u64,
    /// The last id of a recoverable item.
    #[prost(uint64, tag = "3")]
    pub last_item: u64,
    /// The last folder id.
    #[prost(uint32, tag = "4")]
    pub last_folder: u32,
    /// The highest UIDVALIDITY of its folders. Raise it to the counter of the mailbox's database if that is known.
    #[prost(uint32, tag = "5")]
    pub uid_validity: u32,
    /// The UIDNEXT of each folder, by folder id.
    #[prost(btree_map = "uint32, uint32", tag = "6")]
    pub uid_next: BTreeMap<u32, u32>,
}

impl Counters {
    /// Whether [`Self::observe`] looks at the row with this key.
    pub fn depend_on(key: &[u8]) -> bool {
        matches!(key.first(), Some(&(table::MAILBOX | table::FOLDER | table::DEAD_FOLDER)))
    }

    /// Raises the counters to those of a row. Rows may come in any order, and from any state of the mailbox.
    pub fn observe(&mut self, key: &[u8], value: &[u8]) -> Result<(), Damage> {
        match key.first() {
            Some(&table::MAILBOX) => {
                let mailbox: MailboxRecord = decode(key, value)?;
                self.modseq = self.modseq.max(mailbox.highest_modseq);
                self.last_email = self.last_email.max(mailbox.last_email);
                self.last_item = self.last_item.max(mailbox.last_item);
                self.last_folder = self.last_folder.max(mailbox.last_folder);
            }
            Some(&(table::FOLDER | table::DEAD_FOLDER)) => {
                super::row::check_key(key)?;
                let folder: FolderRecord = decode(key, value)?;
                self.uid_validity = self.uid_validity.max(folder.uid_validity);
                self.raise_uid_next(keys::last_u32(key), folder.uid_next);
            }
            _ => {}
        }
        Ok(())
    }

    /// Raises each counter to that of `other`.
    pub fn raise(&mut self, other: &Self) {
        self.modseq = self.modseq.max(other.modseq);
        self.last_email = self.last_email.max(other.last_email);
        self.last_item = self.last_item.max(other.last_item);
        self.last_folder = self.last_folder.max(other.last_folder);
        self.uid_validity = self.uid_validity.max(other.uid_validity);
        for (folder, uid_next) in &other.uid_next {
            self.raise_uid_next(*folder, *uid_next);
        }
    }

    fn raise_uid_next(&mut self, folder: u32, uid_next: u32) {
        let known = self.uid_next.entry(folder).or_default();
        *known = uid_next.max(*known);
    }
}
