//! The background tasks of a node.

use std::sync::Arc;

use futures::FutureExt as _;
use tokio::sync::oneshot;

use crate::cluster::version;
use crate::cluster::{ClusterNode, absences, drift, duplicates, gate, jump, time, timing};
use crate::copies::snapshots::{self};
use crate::copies::{
    CopyNode, compare, driver, erasure, indexer, log_offers, marks, presence, rebuild, repair,
    scrub, seeds, space, tidy,
};
use crate::mailboxes::default_retention;
use crate::mailboxes::{
    MailboxNode, accounts, autoexpunge, future_time, holds, merge, reconcile, relocation, sweep,
};
use crate::node::Node;

/// Starts all tasks. After a stop, the receiver is closed once the tasks that hold the copies and the gate have ended.
pub fn start(node: &Arc<Node>) -> oneshot::Receiver<()> {
    let cluster = || Arc::<ClusterNode>::clone(node);
    let copies = || Arc::<CopyNode>::clone(node);
    let mailboxes = || Arc::<MailboxNode>::clone(node);
    let (running, ended) = oneshot::channel::<()>();
    let running = Arc::new(running);
    node.spawn(duplicates::run(cluster()));
    for task in [
        driver::run(copies()).boxed(),
        gate::keeper::run(cluster()).boxed(),
        seeds::builder::run(copies()).boxed(),
    ] {
        let running = running.clone();
        node.spawn(async move {
            task.await;
            drop(running);
        });
    }
    node.spawn(driver::collect_reports(copies()));
    node.spawn(marks::collect(copies()));
    node.spawn(driver::keep_house(copies()));
    node.spawn(space::run(copies()));
    node.spawn(presence::run(copies()));
    node.spawn(repair::run(copies()));
    node.spawn(repair::census::run(copies()));
    node.spawn(rebuild::run(copies()));
    node.spawn(compare::run(copies()));
    node.spawn(time::run(cluster()));
    node.spawn(absences::run(cluster()));
    node.spawn(timing::run(cluster()));
    node.spawn(sweep::run(mailboxes()));
    node.spawn(autoexpunge::run(mailboxes()));
    node.spawn(accounts::run(mailboxes()));
    node.spawn(future_time::run(mailboxes()));
    node.spawn(relocation::run(mailboxes()));
    node.spawn(reconcile::run(mailboxes()));
    node.spawn(holds::run(mailboxes()));
    node.spawn(jump::run(cluster()));
    node.spawn(default_retention::run(mailboxes()));
    node.spawn(version::warn_while_too_old(cluster()));
    node.spawn(seeds::keep_house(copies()));
    node.spawn(drift::run(cluster()));
    node.spawn(indexer::run(copies()));
    node.spawn_blocking(merge::run(mailboxes()));
    node.spawn_blocking(seeds::old_copies::run(copies()));
    node.spawn_blocking(log_offers::run(copies()));
    node.spawn_blocking(scrub::run(copies()));
    node.spawn_blocking(snapshots::keeper::run(copies()));
    node.spawn_blocking(tidy::run(copies()));
    node.spawn_blocking(erasure::run(copies()));
    ended
}
