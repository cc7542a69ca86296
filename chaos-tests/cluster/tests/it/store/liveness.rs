//! Which faults cause an election and which do not, also while nodes of two releases run together.

use std::time::Duration;

use anyhow::ensure;
use cluster::trial::{Promise, Trial, now};
use cluster::{ask, cuts};
use history::journal::Event;
use testkit::scratch::Scratch;

use super::cut_off::journal_after;
use super::upgrade::{exchange, released};

const DATABASES: [&str; 3] = ["DB1", "DB2", "DB3"];
const CALM: Duration = Duration::from_secs(120);
/// Longer than a lease.
const LONG: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn no_node_votes_after_a_pause_of_all_nodes_under_load() -> anyhow::Result<()> {
    let (trial, work) =
        Trial::under_load("three-node", &DATABASES, "no_node_votes", "all paused").await?;
    let (nodes, from) = (trial.cluster.names(), now());
    for pause in [Duration::from_secs(3), LONG] {
        nodes.iter().try_for_each(|node| trial.cluster.pause(node))?;
        tokio::time::sleep(pause).await;
        nodes.iter().try_for_each(|node| trial.cluster.resume(node))?;
        work.progress(100, CALM).await?;
        ask::wait_healthy(&trial.cluster, CALM)?;
    }
    trial.fault("all paused", &nodes, from, Some(now()))?;
    for node in &nodes {
        let mut journal = journal_after(&trial, node, from)?;
        ensure!(journal.iter().any(|it| matches!(it.event, Event::GateClosed { .. })), "{node}");
        journal.retain(|it| matches!(it.event, Event::Voted { .. }));
        ensure!(journal.is_empty(), "{node} voted: {journal:?}");
    }
    trial.end(work).await
}

/// With one and then two of three nodes upgraded, every node is killed and cut off in turn.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces, release-95e3d34e"]
async fn a_mixed_cluster_under_load_loses_nothing_in_failovers_and_partitions() -> anyhow::Result<()>
{
    let old = released()?;
    let scratch = Scratch::shape("three-node").daemons(&old);
    let Some(cluster) = cuts::separable_cluster(scratch).await? else { return Ok(()) };
    cluster.dagctl(["dag", "create"])?;
    let (reproduce, faults) = ("make chaos ONLY=a_mixed_cluster", &["killed", "cut off"]);
    let promise = Promise { reproduce, faults, acknowledged_min: 50 };
    let (mut trial, work) = Trial::with(cluster, &DATABASES, promise)?.load().await?;
    let nodes = trial.cluster.names();
    let new = trial.cluster.bins().to_path_buf();
    for upgraded in 0..2 {
        exchange(&mut trial, &nodes[upgraded], &new).await?;
        for (number, node) in nodes.iter().enumerate() {
            let only = std::slice::from_ref(node);
            trial.cluster.use_daemons(if number <= upgraded { &new } else { &old })?;
            for fault in faults {
                activate(&trial, node)?;
                let from = now();
                match *fault {
                    "killed" => trial.cluster.kill(node)?,
                    _ => cuts::cut_both_ways(&trial.cluster, node)?,
                }
                ask::wait_for(&trial.cluster, "other copies serve", CALM, |status| {
                    DATABASES
                        .iter()
                        .all(|db| ask::active_in(status, db).is_some_and(|it| it != *node))
                })?;
                work.progress(50, CALM).await?;
                match *fault {
                    "killed" => trial.cluster.restart(only).await?,
                    _ => {
                        tokio::time::sleep(LONG).await;
                        cuts::heal_both_ways(&trial.cluster, node)?;
                    }
                }
                trial.fault(fault, only, from, Some(now()))?;
                ask::wait_healthy(&trial.cluster, CALM)?;
            }
        }
    }
    trial.end(work).await
}

/// Makes DB1 active on a node, once its copy there has caught up.
fn activate(trial: &Trial, node: &str) -> anyhow::Result<()> {
    ask::wait_for(&trial.cluster, "DB1 has moved", CALM, |status| {
        let command = ["db", "move", "DB1", "--to", node, "--skip", "move-block-time"];
        ask::active_in(status, "DB1").as_deref() == Some(node)
            || trial.cluster.dagctl(command).is_ok()
    })
    .map(drop)
}
