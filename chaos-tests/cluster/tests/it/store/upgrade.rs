//! Nodes get a newer program one at a time, under load, from the released one: `docs/runbooks/upgrade.md`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster::mail::deliver_one;
use cluster::trial::{Promise, Trial, client, now};
use cluster::work::{Load, Work};
use cluster::{ask, mail, wait};
use dag_types::ReadableVersions;
use history::event::Phase;
use local_cluster::mail::mixed;
use testkit::scratch::{self, Scratch, ScratchCluster};

use crate::store::samples::{Sample, expect_same, shown};
use crate::store::snapshots;

const LAST_RELEASE: &str = "95e3d34e";
/// The newest DAG version of that release.
const LAST_VERSION: u32 = 4;
const CALM: Duration = Duration::from_secs(120);
const DATABASES: [&str; 3] = ["DB1", "DB2", "DB3"];
const CATHY: &str = "cathy@example.org";

/// The directory of the last release's programs, which are built if this machine has none yet.
pub fn released() -> anyhow::Result<PathBuf> {
    let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tools/released");
    let output = Command::new(tool).arg(LAST_RELEASE).output().context("run tools/released")?;
    let words = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{words}");
    Ok(PathBuf::from(String::from_utf8(output.stdout)?.trim()))
}

/// Delivers one message after the other. Returns their number, and the longest time that one took.
async fn deliver(
    mail: dag_client::Client,
    stopped: Arc<AtomicBool>,
) -> anyhow::Result<(u64, Duration)> {
    let mut sent = 0;
    let mut longest = Duration::ZERO;
    while !stopped.load(Ordering::Relaxed) {
        let begun = Instant::now();
        deliver_one(&mail, format!("cathy-{sent}"), CATHY, mixed(sent)).await?;
        longest = longest.max(begun.elapsed());
        sent += 1;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok((sent, longest))
}

/// Drains a node, restarts it with other programs and ends its maintenance, as the runbook does.
pub async fn exchange(trial: &mut Trial, node: &str, programs: &Path) -> anyhow::Result<()> {
    trial.cluster.use_daemons(programs)?;
    let is_witness = trial.cluster.node(node)?.witness;
    if !is_witness {
        let drain = ["node", "drain", node, "--skip", "move-block-time", "--timeout", "60"];
        trial.cluster.dagctl(drain)?;
    }
    ensure!(trial.cluster.stop(node)?, "{node} stops by itself");
    trial.cluster.restart(&[node.to_owned()]).await?;
    if !is_witness {
        trial.cluster.dagctl(["node", "undrain", node])?;
    }
    ask::wait_healthy(&trial.cluster, CALM).with_context(|| format!("after {node}")).map(drop)
}

/// A copy that has just returned may fall behind again under load, and is then rejected as a target.
async fn move_to(cluster: &ScratchCluster, database: &str, node: &str) -> anyhow::Result<()> {
    wait::until_async(CALM, async || {
        let output = cluster.try_dagctl(["db", "move", database, "--to", node])?;
        let words = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.success() || words.contains("Resynchronizing"), "{words}");
        wait::expect(output.status.success(), || words)
    })
    .await
}

fn expect_equal_copies(cluster: &ScratchCluster) -> anyhow::Result<()> {
    DATABASES.into_iter().try_for_each(|database| ask::expect_equal(cluster, database, 4))
}

/// Run this after every change of what is stored: it proves that the last release still opens it before the raise.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs release-95e3d34e"]
async fn upgrade() -> anyhow::Result<()> {
    let old = released()?;
    let promise = Promise {
        reproduce: "make chaos ONLY=upgrade",
        faults: &["upgrade", "killed"],
        acknowledged_min: 50,
    };
    let scratch = Scratch::shape("two-site-witness").daemons(&old);
    let mut trial = Trial::begin(scratch, &DATABASES, promise).await?;
    let new = trial.cluster.bins().to_path_buf();
    trial.cluster.dagctl(["mailbox", "create", CATHY, "--db", "DB1"])?;
    let work = Work::begin(&trial, &Load { mailboxes: 3, ..Load::default() }).await?;
    let stopped = Arc::new(AtomicBool::new(false));
    let sender = tokio::spawn(deliver(client(&trial.cluster, CALM)?, stopped.clone()));
    work.progress(100, Duration::from_secs(60)).await?;
    trial.phase(Phase::Faults)?;
    let from = now();
    let nodes = trial.cluster.names();

    exchange(&mut trial, &nodes[0], &new).await?;
    // The databases switch over to the new program, back to the old one, and to the new one again.
    for node in [&nodes[0], &nodes[1], &nodes[0]] {
        for database in DATABASES {
            move_to(&trial.cluster, database, node).await?;
        }
        work.progress(100, Duration::from_secs(60)).await?;
        expect_equal_copies(&trial.cluster)?;
    }
    ask::refused_with(&trial.cluster, "dag version --raise", "an older program runs")?;
    stopped.store(true, Ordering::Relaxed);
    let (sent, longest) = sender.await??;
    eprintln!("{sent} deliveries during switchovers, the longest took {} ms", longest.as_millis());

    // The active node fails, first with the new program and then with the old one.
    for (node, programs) in [(&nodes[0], &new), (&nodes[1], &old)] {
        move_to(&trial.cluster, "DB2", node).await?;
        let killed = std::slice::from_ref(node);
        let at = now();
        trial.cluster.kill(node)?;
        ask::wait_for(&trial.cluster, "another copy serves", CALM, |status| {
            ask::active_in(status, "DB2").is_some_and(|active| active != *node)
        })?;
        work.progress(50, Duration::from_secs(60)).await?;
        trial.cluster.use_daemons(programs)?;
        trial.cluster.restart(killed).await?;
        ask::wait_healthy(&trial.cluster, CALM)?;
        trial.fault("killed", killed, at, Some(now()))?;
        expect_equal_copies(&trial.cluster)?;
    }

    exchange(&mut trial, &nodes[1], &new).await?;
    // Half way: a snapshot, and a seed from each program to the other.
    snapshots::create(&trial.cluster, "--protect --reason half-way")?;
    let active = ask::active(&trial.cluster, "DB2")?;
    let upgraded = nodes[..2].iter().find(|node| **node != active).context("a passive copy")?;
    for (target, source) in [(upgraded, &nodes[2]), (&nodes[3], upgraded)] {
        let reseed = format!("copy reseed DB2@{target} --from {source} --follow --timeout 120");
        trial.cluster.dagctl(reseed.split(' '))?;
        ask::wait_healthy(&trial.cluster, CALM)?;
    }
    for node in &nodes[2..] {
        exchange(&mut trial, node, &new).await?;
    }
    // Every node writes with the new program, and then every node is rolled back and upgraded again.
    work.progress(100, Duration::from_secs(60)).await?;
    let (snapshot, _) = snapshots::create(&trial.cluster, "--protect --reason upgraded")?;
    for node in &nodes {
        exchange(&mut trial, node, &old).await?;
    }
    work.progress(100, Duration::from_secs(60)).await?;
    expect_equal_copies(&trial.cluster)?;
    let verified = ask::json(&trial.cluster, &format!("snapshot verify {snapshot}"))?;
    ensure!(verified["state"] == "Good", "the old program reads a new snapshot: {verified}");
    for node in &nodes {
        exchange(&mut trial, node, &new).await?;
    }
    trial.fault("upgrade", &nodes, from, Some(now()))?;

    mail::expect_inbox(&client(&trial.cluster, CALM)?, CATHY, sent, mixed).await?;
    raise(&mut trial, sent).await?;

    trial.phase(Phase::After)?;
    work.progress(100, Duration::from_secs(60)).await?;
    work.stop().await?;
    ask::wait_healthy(&trial.cluster, CALM)?;
    trial.judge()
}

/// Raises the version of the upgraded DAG, after which the release must reject its stores.
async fn raise(trial: &mut Trial, sent: u64) -> anyhow::Result<()> {
    let nodes = trial.cluster.names();
    let newest = ReadableVersions::OURS.newest.0;
    // The control leader may still have a node's report from before its last restart.
    ask::wait_for(&trial.cluster, "the leader knows every node's release", CALM, |_| {
        let shown = ask::json(&trial.cluster, "dag version");
        shown.is_ok_and(|shown| shown["newest_dag_version"] == newest)
    })?;
    let before = ask::json(&trial.cluster, "dag version")?;
    ensure!(before["dag_version"] == LAST_VERSION, "{before}");
    trial.cluster.stop(&nodes[3])?;
    ask::refused_by_check(&trial.cluster, "dag version --raise", "nodes-answer")?;
    trial.cluster.restart(&nodes[3..4]).await?;
    ask::wait_healthy(&trial.cluster, CALM)?;
    let raised = ask::json(&trial.cluster, "dag version --raise")?;
    ensure!(raised["raised"] == true && raised["dag_version"] == newest, "{raised}");
    let again = ask::json(&trial.cluster, "dag version --raise")?;
    ensure!(again["raised"] == false && again["dag_version"] == newest, "{again}");
    // The other mailboxes are read to their last byte at the end, and the copies are compared.
    mail::expect_inbox(&client(&trial.cluster, CALM)?, CATHY, sent, mixed).await?;
    trial.cluster.dagctl(["db", "verify", "DB1", "--deep", "--wait", "60"])?;
    trial.cluster.dagctl(["mailbox", "delete", CATHY])?;

    // The older program opens nothing any more.
    trial.cluster.stop(&nodes[0])?;
    trial.cluster.use_daemons(&released()?)?;
    let started = trial.cluster.restart(&nodes[..1]).await;
    ensure!(started.is_err(), "the released program runs on a store that was raised");
    let log = trial.cluster.log_tail(&nodes[0])?;
    ensure!(log.contains("start the newer program"), "{log}");
    trial.cluster.use_daemons(&scratch::bins()?)?;
    trial.cluster.restart(&nodes[..1]).await
}

/// The operator has not raised the last release's cluster, and upgrades one node too early.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs release-95e3d34e"]
async fn a_node_that_is_upgraded_at_version_3_names_the_raise_and_nothing_is_lost()
-> anyhow::Result<()> {
    const RAISE: &str = "dagctl dag version --raise";
    let old = released()?;
    let mut sample = Sample::unpack("version-3")?;
    let addresses = sample.addresses();
    sample.cluster.use_daemons(&old)?;
    sample.start(None).await?;
    ask::wait_healthy(&sample.cluster, CALM)?;
    let early = ask::active(&sample.cluster, "DB1")?;
    ensure!(sample.cluster.stop(&early)?, "{early} had to be killed");
    sample.cluster.use_daemons(&scratch::bins()?)?;
    sample.start(None).await?;
    expect_same(&shown(&sample.client, &addresses).await?, &sample.expected)?;
    sample.deliver_to_all().await?;
    let before = shown(&sample.client, &addresses).await?;
    let log = sample.cluster.node(&early)?.log.clone();
    ask::eventually("the node's log names the command", CALM, || {
        Ok(std::fs::read_to_string(&log)?.contains(RAISE))
    })?;
    let status = ask::status(&sample.cluster)?;
    ensure!(status["warnings"].to_string().contains(RAISE), "{status:#}");
    ensure!(ask::items(&status["databases"]).all(|it| it["active"] != *early), "{status:#}");

    let raised = ask::json(&sample.cluster, "dag version --raise")?;
    ensure!(raised["dag_version"] == LAST_VERSION, "{raised}");
    sample.expect_equal_copies()?;
    move_to(&sample.cluster, "DB1", &early).await?;
    expect_same(&shown(&sample.client, &addresses).await?, &before)
}
