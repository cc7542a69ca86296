//! How often a database's counters may have jumped in branches of its history that it does not contain.
//!
//! Each activation lets a database jump at most once. Clients know the resulting numbers, so a database that
//! continues without such an activation has to jump above them before it serves.
//!
//! | the activation | how it is recognized |
//! | --- | --- |
//! | belongs to a branch that an operator rejected | a link lists it as rejected |
//! | was heard of, but its site was lost before its data arrived | the control log knows its link only from a chain |
//! | formed a generation that was abandoned for an older copy | the database's record counts it |

use alloc::collections::BTreeSet;

use dag_types::{DatabaseId, LineageChain};

use super::record::LineageLink;
use super::state::ControlState;

impl ControlState {
    /// An upper bound of these jumps. It never decreases while the DAG continues from this state.
    pub fn foreign_jumps(&self, database: DatabaseId) -> u32 {
        if database < DatabaseId::FIRST_MAILBOX_DATABASE {
            return 0;
        }
        let rejected: BTreeSet<_> = self.lineage.iter().flat_map(|link| &link.rejected).collect();
        let is_hearsay = |link: &&LineageLink| link.started_sites.is_empty();
        let links = rejected.len() + self.lineage.iter().skip(1).filter(is_hearsay).count();
        links as u32 + self.database(database).map_or(0, |record| record.abandoned_generations)
    }
}

/// The part of [`ControlState::foreign_jumps`] that a chain shows. A node can have the chain before the state.
pub fn rejected_links(chain: &LineageChain) -> u32 {
    let rejected: BTreeSet<_> = chain.links().iter().flat_map(|link| &link.rejected).collect();
    rejected.len() as u32
}
