//! When a response may leave, so that the loss of a site loses nothing that was acknowledged.
//!
//! While the control log records a database as paired, two sites have each acknowledged change on disk. The active
//! copy stops waiting for the other site only after the log has recorded that the database runs alone.
//!
//! ```text
//!  a term begins ──► waiting ── no progress ──► `Alone` is proposed ── it is in force ──► alone
//!                     │  ▲─────────────────────────── the other site is nearly level ───────┘
//!                     └── both sites have all earlier entries ──► `Paired` is proposed
//! ```
//! An order whose outcome is unknown can still commit, at any later time. Orders are therefore numbered by their
//! proposer, and the record keeps the greatest.

mod keeper;
mod policy;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

pub use self::keeper::{Keeper, Observation};
pub use self::policy::{Member, Policy, Spread};
use crate::Mutant;

/// Sorts the orders of one database. A later generation has greater terms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Epoch {
    pub term: u64,
    pub number: u64,
}

/// What an active copy proposes to the control group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Order {
    Alone(Epoch),
    /// `removals` is the value of [`Record::removals`] for which the active copy has checked its copies.
    Paired {
        epoch: Epoch,
        removals: u64,
    },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum State {
    /// Responses wait for the other site, but it may lack earlier changes.
    #[default]
    Unproven,
    Paired,
    Alone,
}

/// What the control log knows about one database.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct Record {
    pub epoch: Epoch,
    pub state: State,
    /// How often a copy has been removed or replaced.
    pub removals: u64,
}

impl Record {
    /// Returns whether the order is in force. A repeated order changes nothing.
    pub fn apply(&mut self, order: Order) -> bool {
        let (epoch, state) = match order {
            Order::Alone(epoch) => (epoch, State::Alone),
            Order::Paired { epoch, removals } if removals == self.removals => {
                (epoch, State::Paired)
            }
            Order::Paired { epoch, .. } => (epoch, State::Unproven),
        };
        if epoch > self.epoch || (state == State::Paired && Mutant::LatePaired.planted()) {
            self.epoch = epoch;
            self.state = state;
        }
        self.epoch == epoch
    }

    /// The copy that is removed or replaced may have been the only one in its site with the newest changes.
    pub fn note_removal(&mut self) {
        self.removals += 1;
        if self.state == State::Paired && !Mutant::RemovalKeepsPaired.planted() {
            self.state = State::Unproven;
        }
    }
}

/// The last log index that two sites have on disk. Each item is the site and the last synced index of a member of the
/// group, as the leader has learned it in its own term.
pub fn in_two_sites<S: Ord>(members: impl IntoIterator<Item = (S, u64)>) -> u64 {
    let mut sites = BTreeMap::new();
    for (site, index) in members {
        let greatest = sites.entry(site).or_default();
        *greatest = index.max(*greatest);
    }
    let mut indexes = Vec::from_iter(sites.into_values());
    indexes.sort_unstable();
    indexes.into_iter().nth_back(1).unwrap_or_default()
}

/// What a response tells its client about.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Response {
    /// The entry with this index.
    Written(u64),
    /// The state at this index, as for a repeated delivery, which writes no entry.
    Unchanged(u64),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Mode {
    /// Entries up to `barrier` may have been acknowledged without the present copies of both sites.
    Waiting {
        barrier: u64,
        removals: Option<u64>,
    },
    AloneProposed,
    Alone,
}

/// The decisions of an active copy. There must be only one for each term.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Acknowledger {
    epoch: Epoch,
    mode: Mode,
}

impl Acknowledger {
    /// Waiting is right whatever the record says, so a failover within a site needs no order.
    pub fn new(term: u64) -> Self {
        let mode = Mode::Waiting { barrier: 0, removals: None };
        Self { epoch: Epoch { term, number: 0 }, mode }
    }

    /// `confirmed` is the result of [`in_two_sites`].
    pub fn may_respond(&self, response: Response, confirmed: u64) -> bool {
        match (self.mode, response) {
            (Mode::Alone, _) => true,
            (Mode::AloneProposed, _) if Mutant::EarlyResponse.planted() => true,
            (_, Response::Unchanged(_)) if Mutant::RetryDoesNotWait.planted() => true,
            (_, Response::Written(index) | Response::Unchanged(index)) => index <= confirmed,
        }
    }

    pub fn propose_alone(&mut self) -> Order {
        self.epoch.number += 1;
        self.mode = Mode::AloneProposed;
        Order::Alone(self.epoch)
    }

    /// The control log lists no copy in another site, and the group has none. The removal of the last one has voided
    /// every `Paired`, so this needs no order.
    pub fn run_in_one_site(&mut self) {
        self.mode = Mode::Alone;
    }

    /// The control log has shown this order to be in force.
    pub fn hear_in_force(&mut self, order: Order) {
        if self.mode == Mode::AloneProposed && order == Order::Alone(self.epoch) {
            self.mode = Mode::Alone;
        }
    }

    /// Makes responses wait from now on, and prepares a `Paired`. `applied` must include the entry that mounted this
    /// term, and the group's committed members must include none of the `removals` copies.
    pub fn begin_pairing(&mut self, applied: u64, removals: u64) {
        self.epoch.number += 1;
        self.mode = Mode::Waiting { barrier: applied, removals: Some(removals) };
    }

    /// The order that is due once both sites have everything that was acknowledged without them.
    pub fn paired(&self, confirmed: u64) -> Option<Order> {
        let Mode::Waiting { barrier, removals } = self.mode else { return None };
        let is_level = confirmed >= barrier || Mutant::EarlyPaired.planted();
        is_level.then_some(Order::Paired { epoch: self.epoch, removals: removals? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_index_counts_once_any_two_sites_have_it() {
        assert_eq!(in_two_sites([("a", 9), ("a", 9)]), 0);
        assert_eq!(in_two_sites([("a", 9), ("a", 8), ("b", 3), ("b", 5)]), 5);
        assert_eq!(in_two_sites([("a", 4), ("b", 1), ("c", 7)]), 4);
    }
}
