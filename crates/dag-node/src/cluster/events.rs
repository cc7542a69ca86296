//! Passes the events of Raft groups to the journal, the watchers of mailboxes and the driver.

use std::path::Path;
use std::sync::Arc;

use dag_types::{DatabaseId, Generation};
use replication::{EventSink, GroupEvent};
use tokio::time::Instant;

use super::failovers::Failover;
use super::{ClusterNode, UNPOISONED};
use crate::journal::{CopyOf, Event, Journal, Role};

impl ClusterNode {
    /// Records a copy's generation. Call this before its group starts to send events.
    pub fn note_generation(&self, database: DatabaseId, generation: Generation) {
        self.generations.lock().expect(UNPOISONED).insert(database, generation);
    }

    /// The receiver of the events of all groups.
    pub(super) fn event_sink(&self) -> EventSink {
        let journal = self.journal.clone();
        let wake = self.wake.clone();
        let generations = self.generations.clone();
        let watchers = self.watchers.clone();
        let failovers = self.failovers.clone();
        let calls = self.calls.clone();
        Arc::new(move |GroupEvent { database, replica, event }| {
            if let replication::Event::TookOver { from, term, silence, ailment } = event {
                return failovers.add(Failover {
                    database,
                    from,
                    at: Instant::now(),
                    term,
                    silence,
                    ailment,
                });
            }
            match &event {
                replication::Event::Applied { took, .. } => {
                    calls.applied.note(*took);
                    watchers.applied(database);
                }
                replication::Event::Durable { .. } | replication::Event::Voted { .. } => {}
                replication::Event::Role { role, .. } => {
                    calls.placed(database, *role == replication::Role::Leader);
                    watchers.look(database);
                }
                replication::Event::Installed { .. } => {
                    watchers.changes.replaced(database);
                    watchers.look(database);
                }
                _ => watchers.look(database),
            }
            let known = generations.lock().expect(UNPOISONED).get(&database).copied();
            let copy = CopyOf::new(database, known.unwrap_or_default(), replica);
            write_to_journal(&*journal, copy, &event);
            if wakes_driver(database, &event) {
                wake.notify_one();
            }
        })
    }
}

/// Routine replication does not wake the driver, unless it changes the control group's state.
fn wakes_driver(database: DatabaseId, event: &replication::Event) -> bool {
    use replication::Event as E;
    match event {
        E::Applied { .. } => database == DatabaseId::CONTROL,
        E::Durable { .. }
        | E::Cut { .. }
        | E::Voted { .. }
        | E::LongerLog { .. }
        | E::HandsOver { .. }
        | E::TookOver { .. } => false,
        E::Role { .. }
        | E::Mounted(_)
        | E::Dismounted { .. }
        | E::Installed { .. }
        | E::Failed { .. } => true,
    }
}

fn write_to_journal(journal: &dyn Journal, copy: CopyOf, event: &replication::Event) {
    use replication::Event as E;
    match event {
        E::Role { role, term } => {
            let role = match role {
                replication::Role::Leader => Role::Leader,
                replication::Role::Candidate => Role::Candidate,
                replication::Role::Follower => Role::Follower,
                replication::Role::Learner => Role::Learner,
                replication::Role::Stopped => return,
            };
            journal.write(&Event::Role { copy, term: *term, role });
        }
        E::Voted { term, replica, committed: false } => {
            journal.write(&Event::Voted { copy, term: *term, voted_for: replica.0 });
        }
        E::Mounted(mounted) => {
            let term = mounted.at.term;
            let index = mounted.at.index;
            journal.write(&Event::Mounted { copy, term, index });
        }
        E::Dismounted { why } => journal.write(&Event::Dismounted { copy, why }),
        E::Failed { reason } => journal.write(&Event::ReplicaFailed { copy, why: reason }),
        E::Voted { committed: true, .. }
        | E::LongerLog { .. }
        | E::HandsOver { .. }
        | E::TookOver { .. }
        | E::Durable { .. }
        | E::Cut { .. }
        | E::Applied { .. }
        | E::Installed { .. } => {}
    }
}

/// Writes to the journal where a copy is stored, and why it was created if it is new.
pub fn journal_opening(node: &ClusterNode, copy: CopyOf, path: &Path, born: Option<&'static str>) {
    let store = node.store_id().to_string();
    if let Some(why) = born {
        node.journal.write(&Event::ReplicaBorn { copy, store: store.clone(), path, why });
    }
    node.journal.write(&Event::ReplicaOpened { copy, store, path });
}
