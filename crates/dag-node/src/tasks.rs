//! What runs on a node from its start to its end.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::oneshot;

use crate::cluster::failovers::Failover;
use crate::cluster::{absences, drift, duplicates, gate, jump, notes, time, timing};
use crate::copies::snapshots::{self, SnapshotEvent};
use crate::copies::{
    compare, driver, erasure, indexer, marks, presence, rebuild, repair, scrub, seeds, space, tidy,
};
use crate::mailboxes::{
    accounts, autoexpunge, future_time, holds, merge, reconcile, relocation, sweep,
};
use crate::node::Node;
use crate::{leader, upgrade};

/// Starts everything. The answer is closed when what holds copies and the gate has ended, after a stop.
pub fn start(node: &Arc<Node>) -> oneshot::Receiver<()> {
    let here = || node.clone();
    let (running, ended) = oneshot::channel::<()>();
    let running = Arc::new(running);
    node.spawn(duplicates::run(here()));
    for task in [
        driver::run(here()).boxed(),
        gate::keeper::run(here()).boxed(),
        seeds::builder::run(here()).boxed(),
    ] {
        let running = running.clone();
        node.spawn(async move {
            task.await;
            drop(running);
        });
    }
    node.spawn(leader::run(here()));
    node.spawn(driver::collect_reports(here()));
    node.spawn(marks::collect(here()));
    node.spawn(driver::keep_house(here()));
    node.spawn(space::run(here()));
    node.spawn(presence::run(here()));
    node.spawn(repair::run(here()));
    node.spawn(repair::census::run(here()));
    node.spawn(rebuild::run(here()));
    node.spawn(compare::run(here()));
    node.spawn(time::run(here()));
    node.spawn(absences::run(here()));
    node.spawn(timing::run(here()));
    node.spawn(sweep::run(here()));
    node.spawn(autoexpunge::run(here()));
    node.spawn(accounts::run(here()));
    node.spawn(future_time::run(here()));
    node.spawn(relocation::run(here()));
    node.spawn(reconcile::run(here()));
    node.spawn(holds::run(here()));
    node.spawn(jump::run(here()));
    node.spawn(upgrade::run(here()));
    node.spawn(seeds::keep_house(here()));
    node.spawn(notes::tell::<SnapshotEvent>(here()));
    node.spawn(notes::tell::<Failover>(here()));
    node.spawn(leader::notes::tell_events(here()));
    node.spawn(drift::run(here()));
    node.spawn(indexer::run(here()));
    node.spawn_blocking(merge::run(here()));
    node.spawn_blocking(seeds::old_copies::run(here()));
    node.spawn_blocking(scrub::run(here()));
    node.spawn_blocking(snapshots::keeper::run(here()));
    node.spawn_blocking(tidy::run(here()));
    node.spawn_blocking(erasure::run(here()));
    ended
}
