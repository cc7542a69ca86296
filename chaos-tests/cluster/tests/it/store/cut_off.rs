//! Nodes that run and may not serve: a site that lost the control group, a node that was frozen, one
//! that nobody reaches.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::trial::{Promise, Trial, now};
use cluster::{ask, cuts};
use history::journal::{Entry, Event};
use serde_json::Value;
use testkit::scratch::Scratch;

/// The longest lease of a DAG with default timeouts.
const LEASE: Duration = Duration::from_secs(8);

/// What a node wrote of itself after a moment.
pub fn journal_after(trial: &Trial, node: &str, from: u64) -> anyhow::Result<Vec<Entry>> {
    let path = trial.cluster.node(node)?.folder.join("journal.jsonl");
    let text = std::fs::read_to_string(&path).with_context(|| format!("read {path:?}"))?;
    let lines = text.lines().filter_map(|line| serde_json::from_str::<Entry>(line).ok());
    Ok(lines.filter(|entry| entry.decided() > from).collect())
}

fn gate_of<'a>(status: &'a Value, node: &str) -> Option<&'a str> {
    let nodes = status["nodes"].as_array()?;
    nodes.iter().find(|known| known["name"] == node)?["gate"].as_str()
}

/// The site that is left has the majority of the database's voters, so Raft alone would go on for
/// ever; the other side may have been told to take over. Only the lease ends it.
#[tokio::test(flavor = "multi_thread")]
async fn a_site_that_is_cut_off_acknowledges_nothing_after_its_lease_and_follows_when_healed()
-> anyhow::Result<()> {
    let (trial, work) =
        Trial::under_load("two-site-witness", &["DB1"], "a_site_that_is_cut_off", "site cut off")
            .await?;
    cluster::sites::make_asynchronous(&trial.cluster)?;
    let (cut, left) = (["b1", "b2", "w"], ["a1", "a2"]);
    let from = now();
    for node in cut {
        trial.cluster.pause(node)?;
    }
    // Leases that were given still hold: the site serves on.
    work.progress(50, LEASE).await?;
    let closed = |status: &Value| left.iter().all(|node| gate_of(status, node) == Some("closed"));
    ask::wait_for(&trial.cluster, "the gates are closed", 2 * LEASE, closed)?;
    tokio::time::sleep(Duration::from_secs(3)).await;
    let served = |status: &Value| ask::active_in(status, "DB1").is_some();
    ask::watch_never(&trial.cluster, "served behind closed gates", LEASE / 4, served)?;
    for node in left {
        let explained = trial.cluster.try_dagctl(["gate", "explain", node])?;
        let words = String::from_utf8_lossy(&explained.stdout).into_owned();
        ensure!(
            explained.status.code() == Some(3) && words.contains("the lease expired"),
            "{words}"
        );
        let told = journal_after(&trial, node, from)?;
        let ended = told.iter().any(|entry| matches!(entry.event, Event::GateClosed { .. }));
        ensure!(ended, "{node} closed no gate");
        let end = from + LEASE.as_nanos() as u64;
        let late = |entry: &&Entry| {
            entry.decided() > end
                && matches!(entry.event, Event::Acknowledged { .. } | Event::Mounted { .. })
        };
        let late: Vec<_> = told.iter().filter(late).collect();
        ensure!(late.is_empty(), "{node} served after its lease: {late:?}");
    }
    for node in cut {
        trial.cluster.resume(node)?;
    }
    trial.fault("site cut off", &left.map(str::to_owned), from, Some(now()))?;
    ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
    trial.end(work).await
}

/// Longer than its lease, so that it wakes with a gate that time alone has closed.
#[tokio::test(flavor = "multi_thread")]
async fn the_late_answers_of_a_frozen_node_count_for_nobody() -> anyhow::Result<()> {
    let (trial, work) =
        Trial::under_load("three-node", &["DB1"], "the_late_answers", "active node frozen").await?;
    let frozen = ask::active(&trial.cluster, "DB1")?;
    let from = now();
    trial.cluster.pause(&frozen)?;
    work.progress(100, Duration::from_secs(30)).await?;
    tokio::time::sleep(LEASE + LEASE / 4).await;
    let woken = now();
    trial.cluster.resume(&frozen)?;
    trial.fault("active node frozen", std::slice::from_ref(&frozen), from, Some(woken))?;
    ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
    let told = journal_after(&trial, &frozen, woken)?;
    let first = told.iter().position(|entry| matches!(entry.event, Event::GateOpened(_)));
    let first = first.context("the gate of the woken node opened again")?;
    let late = |entry: &&Entry| matches!(entry.event, Event::Acknowledged { .. });
    let late: Vec<_> = told[..first].iter().filter(late).collect();
    ensure!(late.is_empty(), "{frozen} answered before its gate opened again: {late:?}");
    trial.end(work).await
}

/// It still reaches all others, so it would lead the control group and its databases for ever, and no
/// other gate would get more time.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn a_node_that_leads_everything_and_that_nobody_reaches_is_replaced() -> anyhow::Result<()> {
    if !cuts::in_own_network()? {
        return Ok(());
    }
    let promise = Promise {
        reproduce: "make chaos ONLY=a_node_that_leads_everything",
        faults: &["control leader cut off"],
        acknowledged_min: 50,
    };
    let trial = Trial::begin(Scratch::shape("three-node"), &["DB1"], promise).await?;
    let leader = ask::control_leader(&trial.cluster)?;
    if ask::active(&trial.cluster, "DB1")? != leader {
        trial.cluster.dagctl(["db", "move", "DB1", "--to", &leader])?;
    }
    let (trial, work) = trial.load().await?;
    let from = now();
    cuts::cut(&trial.cluster, &leader)?;
    // Half a lease until it gives way, one until its gate closes, and the elections.
    let elsewhere = |status: &Value| {
        let led = status["control_leader"].as_str().is_some_and(|led| led != leader);
        led && ask::active_in(status, "DB1").is_some_and(|active| active != leader)
    };
    ask::wait_for(&trial.cluster, "led and served elsewhere", 2 * LEASE + LEASE / 4, elsewhere)?;
    work.progress(100, LEASE / 2).await?;
    for node in trial.cluster.nodes().iter().filter(|node| node.name != leader) {
        let told = journal_after(&trial, &node.name, from)?;
        let closed = told.iter().any(|entry| matches!(entry.event, Event::GateClosed { .. }));
        ensure!(!closed, "the gate of {} closed, which others reach", node.name);
    }
    let log = std::fs::read_to_string(&trial.cluster.node(&leader)?.log)?;
    ensure!(log.contains("the other nodes seem unable to connect to this one"), "{log}");
    cuts::heal(&trial.cluster, &leader)?;
    trial.fault("control leader cut off", std::slice::from_ref(&leader), from, Some(now()))?;
    ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
    trial.end(work).await
}
