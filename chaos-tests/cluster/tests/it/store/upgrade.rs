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
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::{compression, snapshots};

/// The release that writes version 1.
pub const FIRST_RELEASE: &str = "5eecefc";
/// The release that writes version 2.
pub const SECOND_RELEASE: &str = "6445618";
/// The release that writes version 3.
pub const LAST_RELEASE: &str = "7755771";
const CALM: Duration = Duration::from_secs(120);
const DATABASES: [&str; 3] = ["DB1", "DB2", "DB3"];
const CATHY: &str = "cathy@example.org";

/// The programs of a release; built where this machine has none yet.
pub fn released(commit: &str) -> anyhow::Result<PathBuf> {
    let tool = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tools/released");
    let output = Command::new(tool).arg(commit).output().context("run tools/released")?;
    let words = String::from_utf8_lossy(&output.stderr).into_owned();
    ensure!(output.status.success(), "{words}");
    Ok(PathBuf::from(String::from_utf8(output.stdout)?.trim()))
}

/// A delivery after the other; gives how many, and the longest time that one took.
async fn deliver(
    mail: dag_client::Client,
    stopped: Arc<AtomicBool>,
) -> anyhow::Result<(u64, Duration)> {
    let (mut sent, mut longest) = (0, Duration::ZERO);
    while !stopped.load(Ordering::Relaxed) {
        let begun = Instant::now();
        deliver_one(&mail, format!("cathy-{sent}"), CATHY, mixed(sent)).await?;
        longest = longest.max(begun.elapsed());
        sent += 1;
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    Ok((sent, longest))
}

/// As the runbook has it: away with the databases, another program, and back.
pub async fn exchange(trial: &mut Trial, node: &str, programs: &Path) -> anyhow::Result<()> {
    trial.cluster.use_daemons(programs)?;
    let is_witness = trial.cluster.node(node)?.witness;
    if !is_witness {
        let drain = ["node", "drain", node, "--skip", "move-block-time", "--timeout", "60"];
        match trial.cluster.dagctl(drain) {
            // The first release fails a drain if a database has no active copy at that moment.
            Err(error) if error.to_string().contains("is mounted nowhere") => {
                ask::wait_for(&trial.cluster, "the directory", CALM, |status| {
                    ask::copies(status, "directory").any(|copy| copy["status"] == "Mounted")
                })?;
                trial.cluster.dagctl(drain)
            }
            drained => drained,
        }?;
    }
    ensure!(trial.cluster.stop(node)?, "{node} stops by itself");
    trial.cluster.restart(&[node.to_owned()]).await?;
    if !is_witness {
        trial.cluster.dagctl(["node", "undrain", node])?;
    }
    ask::wait_healthy(&trial.cluster, CALM).with_context(|| format!("after {node}")).map(drop)
}

/// A copy that came back a moment ago may fall behind once more under load, and is no target then.
async fn move_to(cluster: &ScratchCluster, database: &str, node: &str) -> anyhow::Result<()> {
    wait::until_async(CALM, async || {
        let output = cluster.try_dagctl(["db", "move", database, "--to", node])?;
        let words = String::from_utf8_lossy(&output.stderr).into_owned();
        ensure!(output.status.success() || words.contains("Resynchronizing"), "{words}");
        wait::expect(output.status.success(), || words)
    })
    .await
}

/// Run this after every change of what is stored: it proves that the last release still opens it before the raise.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs release-7755771"]
async fn upgrade() -> anyhow::Result<()> {
    upgrade_from(LAST_RELEASE).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs release-5eecefc"]
async fn upgrade_from_the_first_release() -> anyhow::Result<()> {
    upgrade_from(FIRST_RELEASE).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs release-6445618"]
async fn upgrade_from_the_second_release() -> anyhow::Result<()> {
    upgrade_from(SECOND_RELEASE).await
}

async fn upgrade_from(release: &str) -> anyhow::Result<()> {
    let old = released(release)?;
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
    let (from, nodes) = (now(), trial.cluster.names());

    exchange(&mut trial, &nodes[0], &new).await?;
    // The newer program leads, with older copies behind it.
    move_to(&trial.cluster, "DB1", &nodes[0]).await?;
    work.progress(100, Duration::from_secs(60)).await?;
    ask::refused_with(&trial.cluster, "dag version --raise", "an older program runs")?;
    exchange(&mut trial, &nodes[1], &new).await?;
    // Half way: a snapshot, and a copy that is built by one program from the other's.
    snapshots::create(&trial.cluster, "--protect --reason half-way")?;
    let active = ask::active(&trial.cluster, "DB2")?;
    let passive = |nodes: &[String]| nodes.iter().find(|node| **node != active).cloned();
    for node in [passive(&nodes[..2]), passive(&nodes[2..4])].into_iter().flatten() {
        let copy = format!("DB2@{node}");
        trial.cluster.dagctl(["copy", "reseed", copy.as_str(), "--follow", "--timeout", "120"])?;
        ask::wait_healthy(&trial.cluster, CALM)?;
    }
    stopped.store(true, Ordering::Relaxed);
    let (sent, longest) = sender.await??;
    eprintln!("{sent} deliveries during upgrades, the longest took {} ms", longest.as_millis());

    let killed = ask::active(&trial.cluster, "DB2")?;
    let at = now();
    trial.cluster.kill(&killed)?;
    work.progress(50, Duration::from_secs(60)).await?;
    trial.cluster.restart(std::slice::from_ref(&killed)).await?;
    ask::wait_healthy(&trial.cluster, CALM)?;
    trial.fault("killed", &[killed], at, Some(now()))?;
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
    let verified = ask::json(&trial.cluster, &format!("snapshot verify {snapshot}"))?;
    ensure!(verified["state"] == "Good", "the old program reads a new snapshot: {verified}");
    for node in &nodes {
        exchange(&mut trial, node, &new).await?;
    }
    trial.fault("upgrade", &nodes, from, Some(now()))?;

    mail::expect_inbox(&client(&trial.cluster, CALM)?, CATHY, sent, mixed).await?;
    raise(&mut trial, release, sent).await?;

    trial.phase(Phase::After)?;
    work.progress(100, Duration::from_secs(60)).await?;
    work.stop().await?;
    ask::wait_healthy(&trial.cluster, CALM)?;
    trial.judge()
}

/// Raises the version of the upgraded DAG, after which the release must reject its stores.
async fn raise(trial: &mut Trial, release: &str, sent: u64) -> anyhow::Result<()> {
    let (old, new) = (released(release)?, trial.cluster.bins().to_path_buf());
    let nodes = trial.cluster.names();
    if release == FIRST_RELEASE {
        let refused = ask::refused(&trial.cluster, &format!("mailbox delete {CATHY}"))?;
        ensure!(refused.contains("dag version --raise"), "{refused}");
    }
    let newest = ReadableVersions::OURS.newest.0;
    // The control leader may still have a node's report from before its last restart.
    ask::wait_for(&trial.cluster, "the leader knows every node's release", CALM, |_| {
        let shown = ask::json(&trial.cluster, "dag version");
        shown.is_ok_and(|shown| shown["newest_dag_version"] == newest)
    })?;
    let mut releases = [FIRST_RELEASE, SECOND_RELEASE, LAST_RELEASE].into_iter().zip(1..newest);
    let (_, written) =
        releases.find(|(it, _)| *it == release).context("the release writes an older version")?;
    let before = ask::json(&trial.cluster, "dag version")?;
    ensure!(before["dag_version"] == written, "{before}");
    trial.cluster.stop(&nodes[3])?;
    ask::refused_by_check(&trial.cluster, "dag version --raise", "nodes-answer")?;
    trial.cluster.restart(&nodes[3..4]).await?;
    ask::wait_healthy(&trial.cluster, CALM)?;
    let raised = ask::json(&trial.cluster, "dag version --raise")?;
    ensure!(raised["raised"] == true && raised["dag_version"] == newest, "{raised}");
    let again = ask::json(&trial.cluster, "dag version --raise")?;
    ensure!(again["raised"] == false && again["dag_version"] == newest, "{again}");
    // The other mailboxes are read to their last byte at the end, and the copies are compared.
    let compressed = compression::compress(&trial.cluster, "")?;
    ensure!(release == LAST_RELEASE || compressed >= sent, "fewer than {sent} messages");
    mail::expect_inbox(&client(&trial.cluster, CALM)?, CATHY, sent, mixed).await?;
    trial.cluster.dagctl(["db", "verify", "DB1", "--deep", "--wait", "60"])?;
    trial.cluster.dagctl(["mailbox", "delete", CATHY])?;

    // The older program opens nothing any more.
    trial.cluster.stop(&nodes[0])?;
    trial.cluster.use_daemons(&old)?;
    let started = trial.cluster.restart(&nodes[..1]).await;
    ensure!(started.is_err(), "the released program runs on a store that was raised");
    let log = trial.cluster.log_tail(&nodes[0])?;
    let advice =
        if release == FIRST_RELEASE { "use a newer Holdfast" } else { "start the newer program" };
    ensure!(log.contains(advice), "{log}");
    trial.cluster.use_daemons(&new)?;
    trial.cluster.restart(&nodes[..1]).await
}
