//! Wall clocks jump, by libfaketime: `docs/runbooks/clock-wrong.md`. The monotonic clocks stay as they are.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use cluster::front::{Front, Wire};
use cluster::trial::client;
use cluster::{ANN, ask};
use dag_api::mailbox::v1::ListRecoverableItemsRequest;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const OLD: &str = "old@example.org";
const PATIENCE: Duration = Duration::from_secs(90);
/// Longer than the time from a node's start to its first sweep.
const FIRST_SWEEP: Duration = Duration::from_secs(63);
/// Longer than two rounds of the task that removes snapshots.
const SNAPSHOT_ROUNDS: Duration = Duration::from_secs(11);

pub fn libfaketime() -> anyhow::Result<PathBuf> {
    let folders = fs::read_dir("/usr/lib")?.filter_map(Result::ok);
    let mut files = folders.map(|folder| folder.path().join("faketime/libfaketimeMT.so.1"));
    files.find(|file| file.exists()).context("install the package faketime")
}

/// Sets clocks to an offset such as `+400d`. A node reads it within a second.
fn set_clocks(cluster: &ScratchCluster, nodes: &[String], offset: &str) -> anyhow::Result<()> {
    for node in nodes {
        let new = cluster.folder().join("new.clock");
        fs::write(&new, offset)?;
        fs::rename(new, cluster.folder().join(format!("{node}.clock")))?;
    }
    Ok(())
}

/// A DAG with DB1 whose clocks can be set, and when its nodes started.
async fn with_fake_clocks(shape: &str) -> anyhow::Result<(ScratchCluster, Instant)> {
    let mut cluster = Scratch::shape(shape).up().await?;
    let nodes = cluster.names();
    cluster.kill_all(&nodes)?;
    set_clocks(&cluster, &nodes, "+0")?;
    for node in &nodes {
        let command = [
            "env".to_owned(),
            format!("LD_PRELOAD={}", libfaketime()?.display()),
            format!("FAKETIME_TIMESTAMP_FILE={}/{node}.clock", cluster.folder().display()),
            "FAKETIME_CACHE_DURATION=1".to_owned(),
            "FAKETIME_DONT_FAKE_MONOTONIC=1".to_owned(),
            "NO_FAKE_STAT=1".to_owned(),
        ];
        cluster.start_through(node, command.map(Into::into).to_vec());
    }
    cluster.restart(&nodes).await?;
    let started = Instant::now();
    ask::json(&cluster, &format!("dag create --from {}", cluster.dag_file().display()))?;
    ask::json(&cluster, "db create DB1")?;
    ask::wait_healthy(&cluster, PATIENCE)?;
    Ok((cluster, started))
}

/// Leaves a deleted mailbox and a snapshot on this node.
fn delete_and_snapshot(cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
    ask::json(cluster, &format!("mailbox create {OLD}"))?;
    ask::json(cluster, &format!("mailbox delete {OLD}"))?;
    ask::json(cluster, &format!("snapshot create DB1 --node {node} --reason kept-by-hand"))
        .map(drop)
}

fn has_snapshot(cluster: &ScratchCluster) -> anyhow::Result<bool> {
    Ok(ask::json(cluster, "snapshot list DB1")?.to_string().contains("kept-by-hand"))
}

async fn recoverable(cluster: &ScratchCluster) -> anyhow::Result<usize> {
    let request = ListRecoverableItemsRequest::default();
    Ok(client(cluster, PATIENCE)?.recoverable_items(ANN, request).await?.items.len())
}

/// The reason for which a command about the deleted mailbox fails. One that gives up retrying has none.
fn refusal(cluster: &ScratchCluster, verb: &str) -> anyhow::Result<Value> {
    let words = ask::refused(cluster, &format!("mailbox {verb} {OLD} -o json"))?;
    Ok(serde_json::from_str::<Value>(&words).context(words)?["reason"].take())
}

/// The nodes that a status names with this code; an empty name where it names none.
fn named<'a>(status: &'a Value, code: &str) -> Vec<&'a str> {
    let warnings = status["warnings"].as_array().into_iter().flatten();
    let warnings = warnings.filter(|warning| warning["code"] == code);
    warnings.map(|warning| warning["node"].as_str().unwrap_or_default()).collect()
}

fn eventually(what: &str, holds: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    ask::eventually(what, PATIENCE, holds)
}

/// Waits until every node names exactly these for their clocks.
fn all_name(cluster: &ScratchCluster, odd: &[String]) -> anyhow::Result<()> {
    cluster.nodes().iter().try_for_each(|node| {
        eventually(&format!("{} names {odd:?}", node.name), || {
            let status = ask::status_at(cluster, &node.name)?;
            Ok(status["healthy"] == true && named(&status, "CLOCK_SKEW") == odd)
        })
    })
}

fn wait_for_jump(cluster: &ScratchCluster, jumped: bool) -> anyhow::Result<()> {
    let is_so = |status: &Value| {
        status["healthy"] == true
            && named(status, "CLOCKS_JUMPED").is_empty() != jumped
            && (jumped || named(status, "DATABASE_TIME_AHEAD").is_empty())
    };
    ask::wait_for(cluster, "CLOCKS_JUMPED", PATIENCE, is_so).map(drop)
}

/// Whether the newest message in the INBOX has the real date.
fn newest_is_of_now(imap: &mut Wire) -> anyhow::Result<bool> {
    imap.ok("SELECT INBOX")?;
    let fetched = imap.ok("FETCH * INTERNALDATE")?;
    let date = fetched.split('"').nth(1).context("a date")?;
    let seconds = Command::new("date").args(["+%s", "-d", date]).output()?.stdout;
    let seconds: u64 = String::from_utf8(seconds)?.trim().parse()?;
    Ok(seconds.abs_diff(SystemTime::UNIX_EPOCH.elapsed()?.as_secs()) < 80)
}

fn deliver_with_real_date(front: &Front, id: &str) -> anyhow::Result<()> {
    Wire::lmtp(front.host)?.deliver(id, ANN, &format!("Subject: {id}\r\n"))?;
    ensure!(newest_is_of_now(&mut front.login("ann")?)?, "{id} has a wrong date");
    Ok(())
}

/// Two servers and a witness, with one, two and all clocks wrong.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn clock_wrong() -> anyhow::Result<()> {
    let (cluster, started) = with_fake_clocks("two-servers").await?;
    let mut front = Front::before(cluster, "")?;
    let (all, active) = (front.cluster.names(), [ask::active(&front.cluster, "DB1")?]);
    let mut ann = front.login("ann")?;
    ask::json(&front.cluster, &format!("mailbox set-quota {ANN} --retention-days 30"))?;
    deliver_with_real_date(&front, "first")?;
    for command in ["SELECT INBOX", "STORE 1 +FLAGS \\Deleted", "EXPUNGE"] {
        ann.ok(command)?;
    }
    delete_and_snapshot(&front.cluster, &active[0])?;

    for offset in ["-400d", "+400d"] {
        set_clocks(&front.cluster, &active, "+0")?;
        all_name(&front.cluster, &[])?;
        set_clocks(&front.cluster, &active, offset)?;
        all_name(&front.cluster, &active)?;
        deliver_with_real_date(&front, &format!("one{offset}"))?;
    }
    std::thread::sleep(SNAPSHOT_ROUNDS);

    // The first sweep finds a majority of wrong clocks, and the witness is named for its correct one.
    let servers = ["n1", "n2"].map(String::from);
    set_clocks(&front.cluster, &servers, "+400d")?;
    all_name(&front.cluster, &["w".to_owned()])?;
    wait_for_jump(&front.cluster, true)?;
    Wire::lmtp(front.host)?.deliver("most", ANN, "Subject: most\r\n")?;
    ensure!(!newest_is_of_now(&mut ann)?, "the majority dates it");
    std::thread::sleep(FIRST_SWEEP.saturating_sub(started.elapsed()).max(SNAPSHOT_ROUNDS));

    set_clocks(&front.cluster, &all, "+400d")?;
    front.cluster.kill_all(&all)?;
    front.cluster.restart(&all).await?;
    wait_for_jump(&front.cluster, true)?;
    ensure!(ask::plan(&front.cluster, "dag time --accept")?["accepted"] == false);

    // The clocks are corrected, except that of a node that restarts.
    let passive = [ask::passive(&front.cluster, "DB1")?];
    front.cluster.kill_all(&passive)?;
    set_clocks(&front.cluster, &all, "+0")?;
    set_clocks(&front.cluster, &passive, "+3d")?;
    front.cluster.restart(&passive).await?;
    all_name(&front.cluster, &passive)?;
    ask::json(&front.cluster, &format!("db move DB1 --to {}", passive[0]))?;
    deliver_with_real_date(&front, "afterwards")?;
    let mut ann = front.login("ann")?;
    eventually("the database's time is corrected", || {
        ann.ok("APPEND INBOX {1+}\r\nx")?;
        newest_is_of_now(&mut ann)
    })?;
    wait_for_jump(&front.cluster, false)?;
    ensure!(recoverable(&front.cluster).await? == 1 && has_snapshot(&front.cluster)?);
    ask::json(&front.cluster, &format!("mailbox undelete {OLD}"))?;
    ask::expect_equal(&front.cluster, "DB1", 2)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs faketime"]
async fn a_single_node_expires_by_a_new_time_only_once_it_is_accepted() -> anyhow::Result<()> {
    let (mut cluster, _) = with_fake_clocks("single-node").await?;
    let node = cluster.names();
    delete_and_snapshot(&cluster, &node[0])?;
    let is_listed = |cluster: &ScratchCluster| -> anyhow::Result<bool> {
        Ok(ask::json(cluster, "mailbox list")?.to_string().contains(OLD))
    };

    // A new DAG stores its time within a second. Without a stored time, a start trusts the clock.
    let stored = cluster.node(&node[0])?.folder.join("steady-time");
    eventually("the time is stored", || Ok(stored.exists()))?;
    cluster.kill_all(&node)?;
    set_clocks(&cluster, &node, "+400d")?;
    cluster.restart(&node).await?;
    let started = Instant::now();
    wait_for_jump(&cluster, true)?;
    std::thread::sleep(SNAPSHOT_ROUNDS);
    ensure!(has_snapshot(&cluster)? && is_listed(&cluster)?);
    ensure!(refusal(&cluster, "create")? == "MAILBOX_EXISTS");

    ensure!(ask::json(&cluster, "dag time --accept")?["accepted"] == true);
    eventually("the snapshot expires", || Ok(!has_snapshot(&cluster)?))?;
    ensure!(!is_listed(&cluster)?);
    std::thread::sleep(FIRST_SWEEP.saturating_sub(started.elapsed()));

    // The time was wrong after all. The directory lists the mailbox again, but the sweep has removed it.
    set_clocks(&cluster, &node, "+0")?;
    wait_for_jump(&cluster, true)?;
    ensure!(ask::json(&cluster, "dag time --accept")?["accepted"] == true);
    wait_for_jump(&cluster, false)?;
    ensure!(refusal(&cluster, "undelete")? == "MAILBOX_NOT_FOUND");
    ask::json(&cluster, &format!("mailbox create {OLD}")).map(drop)
}
