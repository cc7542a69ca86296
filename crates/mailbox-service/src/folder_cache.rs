//! What a node remembers of large folders between reads, in memory only.
//!
//! A value describes a folder at one MODSEQ. A later read brings it up to date from the change feed, like the view of
//! an IMAP session, or discards it if the feed cannot continue it.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dag_api::Token;
use dag_node::store::machine::{ReadFault, View};
use dag_types::MailboxId;
use mailbox::query::{self, Change, ChangesSince, FeedPosition, Folder};
use mailbox::records::MailboxRecord;
use mailbox::{Fault, keys, lost_numbers};
use prost::Message as _;

/// Changes that are listed one by one.
const CHANGES_MAX: usize = 2_000;
/// Of one cache.
const FOLDERS_MAX: usize = 1_024;

/// A folder in one view.
pub(super) struct FolderState<'a> {
    pub view: View<'a>,
    pub mailbox: MailboxId,
    /// The mailbox's MODSEQ.
    pub modseq: u64,
    pub folder: &'a Folder,
    pub key: Key,
}

/// For one key, a MODSEQ identifies the state of a folder.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Key {
    mailbox: MailboxId,
    folder: u32,
    uid_validity: u32,
    /// These change when the mailbox is removed and comes back.
    move_id: u64,
    created_ms: u64,
    /// A token without its position.
    history: Token,
}

impl<'a> FolderState<'a> {
    /// `token` and `folder` belong to the view.
    pub fn new(
        view: View<'a>,
        token: Token,
        mailbox: MailboxId,
        folder: &'a Folder,
    ) -> Result<Self, ReadFault> {
        let damaged = |detail| Fault::DamagedRecord { key: format!("mailbox {mailbox}"), detail };
        let record = view.0.get(&keys::mailbox(mailbox))?;
        let record = record.ok_or_else(|| damaged("it is missing, but has a folder".into()))?;
        let MailboxRecord { highest_modseq, move_id, created_ms, .. } =
            MailboxRecord::decode(record).map_err(|error| damaged(error.to_string()))?;
        let (history, uid_validity) = (Token { log_index: 0, ..token }, folder.uid_validity);
        let key = Key { mailbox, folder: folder.id, uid_validity, move_id, created_ms, history };
        Ok(Self { view, mailbox, modseq: highest_modseq, folder, key })
    }

    /// The latest change of each message after a MODSEQ; none if there are too many, or they are no longer known.
    pub fn changes_since(&self, known: u64) -> Result<Option<Vec<Change>>, ReadFault> {
        if !(1..=self.modseq).contains(&known) {
            return Ok(None);
        }
        // Neither a jump nor the end of the feed lies above the mailbox's MODSEQ.
        if known == self.modseq {
            return Ok(Some(Vec::new()));
        }
        // Below the last jump, the caller may have seen lost changes, of which the feed has no record.
        if known < lost_numbers::floor(&self.view, self.mailbox)? {
            return Ok(None);
        }
        let (folder, from) = (Some(self.folder.id), FeedPosition::at(known));
        Ok(match query::changes_since(&self.view, self.mailbox, folder, from, CHANGES_MAX)? {
            ChangesSince::Changes(feed) if !feed.more => Some(feed.changes),
            _ => None,
        })
    }
}

/// The values that were stored last, up to a total size.
pub(super) struct FolderCache<T, K = Key> {
    /// The newest first, each with its size.
    entries: Mutex<VecDeque<(K, Arc<T>, usize)>>,
    bytes_max: usize,
}

impl<T, K: PartialEq> FolderCache<T, K> {
    pub const fn new(bytes_max: usize) -> Self {
        Self { entries: Mutex::new(VecDeque::new()), bytes_max }
    }

    pub fn get(&self, key: &K) -> Option<Arc<T>> {
        self.entries().iter().find(|(it, ..)| it == key).map(|(_, value, _)| value.clone())
    }

    /// Replaces the key's value. One that is larger than the whole cache displaces no other.
    pub fn put(&self, key: K, value: Arc<T>, bytes: usize) {
        let mut entries = self.entries();
        entries.retain(|(it, ..)| *it != key);
        if bytes <= self.bytes_max {
            entries.push_front((key, value, bytes));
        }
        let mut total = 0;
        let fits = |(.., bytes): &&(K, Arc<T>, usize)| {
            total += bytes;
            total <= self.bytes_max
        };
        let kept = entries.iter().take(FOLDERS_MAX).take_while(fits).count();
        entries.truncate(kept);
    }

    fn entries(&self) -> MutexGuard<'_, VecDeque<(K, Arc<T>, usize)>> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_values_make_room_but_not_for_one_that_cannot_fit() {
        let cache = FolderCache::new(10);
        let values = || ['a', 'b', 'c'].map(|key| cache.get(&key).map(|value| *value));
        for (key, value) in [('a', 1), ('b', 2), ('a', 3), ('c', 4)] {
            cache.put(key, Arc::new(value), 4);
        }
        assert_eq!(values(), [Some(3), None, Some(4)]);
        cache.put('c', Arc::new(5), 11);
        assert_eq!(values(), [Some(3), None, None]);
    }
}
