//! What must be true of a witness that votes in databases, watched from outside.
//!
//! | rule | what is broken |
//! | --- | --- |
//! | W1 | it votes with several servers, and lacks a body that no majority of servers has had on disk |
//! | W2 | it serves |
//! | W3 | it hands over to a copy that lacks entries |

use std::collections::BTreeMap;

use dag_format::witness::STUB;
use dag_types::{DatabaseId, ReplicaId};
use replication::Event;

use crate::shape::{WITNESS, mailbox_databases};
use crate::world::World;

/// What is known of logs.
#[derive(Default)]
pub struct LogEnds {
    /// The furthest that each has been on disk.
    durable: BTreeMap<ReplicaId, u64>,
    /// The last stub in each of the witness's.
    stubs: BTreeMap<ReplicaId, u64>,
}

impl World {
    /// Looks at the witness at the end of a tick.
    pub fn watch_witness(&mut self) {
        for database in mailbox_databases() {
            for id in 1..=WITNESS {
                let Some(group) = self.nodes[&id].group(database) else { continue };
                let Some(copy) =
                    self.nodes[&id].running().and_then(|node| node.store.copy(database))
                else {
                    continue;
                };
                let bounds = copy.log().bounds();
                let end = bounds.durable.max(bounds.purged).map_or(0, |at| at.index);
                let known = self.log_ends.durable.entry(group.replica()).or_default();
                let new = *known + 1..=end;
                *known = end.max(*known);
                if id != WITNESS || new.is_empty() {
                    continue;
                }
                let is_stub = |at: &u64| {
                    copy.log()
                        .read(*at, at + 1, 0)
                        .is_ok_and(|read| read.iter().any(|it| it.payload == STUB))
                };
                let stub = self.log_ends.stubs.entry(group.replica()).or_default();
                *stub = new.rev().find(is_stub).unwrap_or(*stub);
                let lacking = bounds.purged.map_or(0, |at| at.index).max(*stub);
                self.check_lacking(&group, lacking);
            }
            if self.nodes[&WITNESS].group(database).is_some_and(|group| group.serving().is_ok()) {
                self.find_first(format!("W2: the witness serves database {database}"));
            }
        }
    }

    /// Judges a hand-over of the witness.
    pub fn note_hand_over(&mut self, database: DatabaseId, event: &Event) {
        let Event::HandsOver { to, last: Some(last) } = event else { return };
        *self.operations.done.entry("WitnessHandedOver".to_owned()).or_default() += 1;
        if !self.has_had(*to, last.index) {
            self.find_first(format!(
                "W3: database {database} is handed to replica {to}, which lacks entry {last}"
            ));
        }
    }

    fn check_lacking(&mut self, witness: &replication::Group, index: u64) {
        let status = witness.status();
        let voters = status.members.iter().filter(|member| member.voter);
        let holders =
            voters.clone().filter(|it| !it.log_only && self.has_had(it.replica, index)).count();
        // Beside a lone server, it cannot help to elect another, and is the second disk only for later entries.
        let can_elect = voters.clone().count() > 2 && witness.is_voter(status.replica);
        if !status.joint && can_elect && holders <= voters.count() / 2 {
            self.find_first(format!(
                "W1: database {}: the witness lacks entry {index}, and {holders} voters have it",
                status.database
            ));
        }
    }

    fn has_had(&self, replica: ReplicaId, index: u64) -> bool {
        self.log_ends.durable.get(&replica).copied().unwrap_or(0) >= index
    }

    fn find_first(&mut self, what: String) {
        if !self.findings.iter().any(|found| found[..2] == what[..2]) {
            self.find(what);
        }
    }
}
