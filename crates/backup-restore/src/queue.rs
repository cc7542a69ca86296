//! The order in which mailboxes are restored.

use std::collections::{BTreeSet, HashMap};

use dag_types::MailboxId;

/// Transfers beyond the usual number, for mailboxes that somebody is waiting for. Without them, a login would wait
/// until one of the large mailboxes in progress has finished.
const RESERVE: usize = 4;

/// Who needs a mailbox, the most urgent first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Demand {
    /// It has this position in `--first`.
    Listed(usize),
    /// A client has tried to open it.
    Awaited,
    /// It only receives mail.
    Idle,
    /// It is deleted.
    Deleted,
}

/// The mailboxes that have not been started. Among those with the same demand, the smallest is next.
#[derive(Debug)]
pub struct Queue {
    order: BTreeSet<(Demand, u64, MailboxId)>,
    waiting: HashMap<MailboxId, (Demand, u64)>,
    parallel: usize,
}

impl Queue {
    /// Takes each mailbox with its demand and its size.
    pub fn new(mailboxes: impl Iterator<Item = (MailboxId, Demand, u64)>, parallel: usize) -> Self {
        let waiting: HashMap<_, _> =
            mailboxes.map(|(id, demand, size)| (id, (demand, size))).collect();
        let order = waiting.iter().map(|(id, (demand, size))| (*demand, *size, *id)).collect();
        Self { order, waiting, parallel }
    }

    /// Notes that a client has tried to open a mailbox.
    pub fn awaited(&mut self, id: MailboxId) {
        if let Some((demand, size)) = self.waiting.get_mut(&id)
            && *demand > Demand::Awaited
        {
            self.order.remove(&(*demand, *size, id));
            *demand = Demand::Awaited;
            self.order.insert((*demand, *size, id));
        }
    }

    /// Removes the mailbox to start while `running` others are in progress, if there is room for it.
    pub fn next(&mut self, running: usize) -> Option<MailboxId> {
        let (demand, ..) = self.order.first()?;
        let reserve = if *demand == Demand::Awaited { RESERVE } else { 0 };
        if running >= self.parallel + reserve {
            return None;
        }
        let (.., id) = self.order.pop_first()?;
        self.waiting.remove(&id);
        Some(id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(number: u8) -> MailboxId {
        MailboxId([number; 16])
    }

    fn queue(mailboxes: &[(u8, Demand, u64)]) -> Queue {
        Queue::new(mailboxes.iter().map(|(number, demand, size)| (id(*number), *demand, *size)), 2)
    }

    #[test]
    fn listed_mailboxes_precede_awaited_ones_which_go_smallest_first() {
        let mut queue = queue(&[
            (1, Demand::Deleted, 0),
            (2, Demand::Idle, 7),
            (3, Demand::Idle, 5),
            (4, Demand::Idle, 900),
            (5, Demand::Idle, 800),
            (6, Demand::Listed(1), 1),
            (7, Demand::Listed(0), 999),
        ]);
        [4, 5, 4, 7, 99].into_iter().for_each(|number| queue.awaited(id(number)));
        let order: Vec<_> = std::iter::from_fn(|| queue.next(0)).collect();
        assert_eq!(order, [7, 6, 5, 4, 3, 2, 1].map(id));
    }

    #[test]
    fn a_login_does_not_wait_for_the_mailboxes_in_progress() {
        let mut queue = queue(&[(1, Demand::Idle, 1), (2, Demand::Idle, 2), (3, Demand::Idle, 3)]);
        assert_eq!(queue.next(1), Some(id(1)));
        assert_eq!(queue.next(2), None);
        queue.awaited(id(1));
        assert_eq!(queue.next(2), None, "a mailbox is started once");
        queue.awaited(id(3));
        assert_eq!(queue.next(2 + RESERVE), None);
        assert_eq!(queue.next(2), Some(id(3)));
        assert_eq!(queue.next(2), None);
    }
}
