//! Differences between machines that should be alike, which would surface in a failover.
//!
//! | module | what it holds |
//! | --- | --- |
//! | [`inventory`] | what one machine has reported about itself |
//! | [`ledger`] | what a node keeps: the last inventory of every machine, and since when each difference exists |
//! | `compare` | the differences between machines of the same kind |
//! | `sites` | whether a site is large enough, and when it was last rehearsed |
//! | `difference` | one difference, its id, and how it stands |

mod compare;
mod difference;
pub mod inventory;
pub mod ledger;
mod sites;

use alloc::vec::Vec;

pub use self::difference::{Difference, Grace, Standing};
use self::ledger::Ledger;
use crate::control::ControlState;

/// Compares the ledger's inventories, and notes in it when each difference was first seen. The weightiest comes first.
pub fn survey(
    state: &ControlState,
    ledger: &mut Ledger,
    grace: &Grace,
    now_ms: u64,
) -> Vec<Difference> {
    ledger.prune(state);
    let mut seen = compare::observations(state, ledger, now_ms);
    seen.extend(sites::observations(state, ledger, now_ms));
    let since = ledger.sight(seen.iter().map(|it| it.topic.as_str()), now_ms);
    let mut found = difference::judge(state, seen.into_iter().zip(since), grace, now_ms);
    found.sort_by_key(|it| it.finding.code);
    found
}

#[cfg(test)]
#[path = "drift_test.rs"]
mod tests;
