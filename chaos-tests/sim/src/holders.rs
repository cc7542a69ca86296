//! Counts who has a change on disk when it is acknowledged.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | A8 | fewer than two sites have it, although its node knows the database as paired |

use std::collections::BTreeSet;

use dag_types::{DatabaseId, Generation};

use crate::shape::site;
use crate::world::World;

impl World {
    /// Call it once the notes of all nodes have been gathered.
    pub(crate) fn count_holders(&mut self, node: u64, database: DatabaseId, term: u64, index: u64) {
        let control = self.nodes[&node].running().and_then(|it| it.control());
        if database == DatabaseId::CONTROL || !control.is_some_and(|it| it.is_paired(database)) {
            return;
        }
        let holders = self.promises.iter().filter(|(copy, promise)| {
            let is_current = self.held.get(copy) == Some(&Generation::of_term(term));
            copy.1 == database && is_current && promise.kept() >= Some(index)
        });
        let sites = BTreeSet::from_iter(holders.map(|(copy, _)| site(copy.0)));
        if sites.len() < 2 {
            self.find(format!(
                "A8: node {node} acknowledged entry {index} of database {database}, which only the \
                 sites {sites:?} have"
            ));
        }
    }
}
