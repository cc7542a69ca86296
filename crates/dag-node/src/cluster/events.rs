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
    /// Remembers which incarnation a copy belongs to, before its group starts and tells events.
    pub fn note_generation(&self, database: DatabaseId, generation: Generation) {
        self.generations.lock().expect(UNPOISONED).insert(database, generation);
    }

    /// Where groups tell what happens to them: the journal, and the driver's bell.
    pub(super) fn event_sink(&self) -> EventSink {
        let (journal, wake) = (self.journal.clone(), self.wake.clone());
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
            tell(&*journal, copy, &event);
            if matters(database, &event) {
                wake.notify_one();
            }
        })
    }
}

/// Whether the driver has to look: anything but the daily work, and every change of the control
/// group's state.
fn matters(database: DatabaseId, event: &replication::Event) -> bool {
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

fn tell(journal: &dyn Journal, copy: CopyOf, event: &replication::Event) {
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
            let (term, index) = (mounted.at.term, mounted.at.index);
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

/// The journal's line on where a copy lies.
pub fn journal_opening(node: &ClusterNode, copy: CopyOf, path: &Path, born: Option<&'static str>) {
    let store = node.store_id().to_string();
    if let Some(why) = born {
        node.journal.write(&Event::ReplicaBorn { copy, store: store.clone(), path, why });
    }
    node.journal.write(&Event::ReplicaOpened { copy, store, path });
}
