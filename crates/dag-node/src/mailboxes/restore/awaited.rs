//! The held mailboxes that clients have asked for, so that a restore can take them first.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard};

use dag_types::{DatabaseId, MailboxId};

/// The mailboxes that are remembered. Clients ask again, so others take the place of those that are restored.
const AWAITED_MAX: usize = 10_000;

/// The awaited mailboxes of the holding databases that are active on this node.
#[derive(Debug, Default)]
pub struct Awaited(Mutex<Queue>);

#[derive(Debug, Default)]
struct Queue {
    positions: BTreeMap<(DatabaseId, MailboxId), u64>,
    next: u64,
}

impl Awaited {
    /// Notes a request. A mailbox keeps the position of its first one.
    pub fn note(&self, database: DatabaseId, mailbox: MailboxId) {
        let Queue { positions, next } = &mut *self.lock();
        if positions.len() < AWAITED_MAX {
            positions.entry((database, mailbox)).or_insert(*next);
            *next += 1;
        }
    }

    /// The mailboxes of a database, the longest-awaited first.
    pub(super) fn of(&self, database: DatabaseId) -> Vec<MailboxId> {
        let queue = self.lock();
        let of_it = queue.positions.iter().filter(|((holding, _), _)| *holding == database);
        let mut found: Vec<_> =
            of_it.map(|((_, mailbox), position)| (*position, *mailbox)).collect();
        found.sort_unstable();
        found.into_iter().map(|(_, mailbox)| mailbox).collect()
    }

    pub(super) fn forget(&self, database: DatabaseId, mailbox: MailboxId) {
        self.lock().positions.remove(&(database, mailbox));
    }

    /// Forgets the mailboxes of databases that are no longer wanted.
    pub(super) fn retain(&self, is_wanted: impl Fn(DatabaseId) -> bool) {
        self.lock().positions.retain(|(database, _), _| is_wanted(*database));
    }

    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().expect("no panic while it is held")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOLDING: DatabaseId = DatabaseId(17);

    fn id(number: usize) -> MailboxId {
        MailboxId((number as u128).to_be_bytes())
    }

    #[test]
    fn mailboxes_keep_the_order_of_their_first_request() {
        let awaited = Awaited::default();
        [3, 1, 3, 2].into_iter().for_each(|number| awaited.note(HOLDING, id(number)));
        awaited.note(DatabaseId(18), id(4));
        awaited.forget(HOLDING, id(1));
        assert_eq!(awaited.of(HOLDING), [id(3), id(2)]);
    }

    #[test]
    fn a_full_list_takes_another_mailbox_once_one_is_restored() {
        let awaited = Awaited::default();
        (0..=AWAITED_MAX).for_each(|number| awaited.note(HOLDING, id(number)));
        assert_eq!(awaited.of(HOLDING).len(), AWAITED_MAX);
        awaited.forget(HOLDING, id(0));
        awaited.note(HOLDING, id(AWAITED_MAX));
        assert_eq!(awaited.of(HOLDING).last(), Some(&id(AWAITED_MAX)));
    }
}
