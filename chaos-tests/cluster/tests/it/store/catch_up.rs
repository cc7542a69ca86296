//! A copy that was away, or is being built, is sent what it lacks and little more.

use std::fs;
use std::ops::Range;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::slow_link::SlowLink;
use cluster::volume::Volumes;
use cluster::{ask, cuts, ops};
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::seeding::replica;
use crate::store::sent::{CALM, MIB, Sent, activate, noise};

const LARGE: usize = 100_000;
const TRANSFER_FIELDS: [&str; 2] = ["received_bytes", "reused_bytes"];

/// A copy is flushed after every 2 MiB, and its log may then be purged.
fn flushing_often() -> Scratch {
    let log_level = "log_level=info,openraft=error,replication::purge=debug";
    Scratch::shape("three-node").set("budget.memory=8MiB").set(log_level)
}

fn with_tiny_log() -> Scratch {
    flushing_often().set("budget.log=64KiB")
}

fn noises(numbers: Range<u64>, size: usize) -> impl Iterator<Item = Vec<u8>> {
    numbers.map(move |number| noise(number, size))
}

/// The values of these fields in each line of a node's log that is about DB1 and has this text.
fn logged<const N: usize>(
    cluster: &ScratchCluster,
    node: &str,
    text: &str,
    fields: [&str; N],
) -> anyhow::Result<Vec<[u64; N]>> {
    let database = cluster::work::database_id(&ask::status(cluster)?, "DB1")?;
    let field = |line: &str, name: &str| -> anyhow::Result<u64> {
        let value = line.split(' ').find_map(|word| word.strip_prefix(name)?.strip_prefix('='));
        Ok(value.with_context(|| format!("no {name} in {line}"))?.parse()?)
    };
    let mut found = Vec::new();
    for line in fs::read_to_string(&cluster.node(node)?.log)?.lines() {
        if line.contains(text) && field(line, "db")? == database.0 {
            let mut values = [0; N];
            for (value, name) in values.iter_mut().zip(fields) {
                *value = field(line, name)?;
            }
            found.push(values);
        }
    }
    Ok(found)
}

/// The bytes that a node received and reused each time that its copy of DB1 caught up by difference.
pub fn differences(cluster: &ScratchCluster, node: &str) -> anyhow::Result<Vec<[u64; 2]>> {
    logged(cluster, node, "caught up by difference", TRANSFER_FIELDS)
}

/// A passive node that was killed while its copy was up to date.
struct Absentee {
    node: String,
    replica: u64,
    had_bytes: u64,
    /// Its log ends at or before this entry.
    last_index: u64,
}

impl Absentee {
    fn leave(cluster: &mut ScratchCluster, sent: &Sent) -> anyhow::Result<Self> {
        ask::expect_equal(cluster, "DB1", 3)?;
        let node = ask::passive(cluster, "DB1")?;
        let replica = replica(cluster, "DB1", &node)?;
        cluster.kill(&node)?;
        let status = ask::wait_for(cluster, "the node is missed", CALM, |status| {
            ask::copy_status(status, "DB1", &node).is_some_and(|it| it == "ServiceDown")
        })?;
        let ends = ask::copies(&status, "DB1").map(|it| it["last_log_index"].as_u64());
        let last_index = ends.max().flatten().context("a copy reports its log")?;
        Ok(Self { node, replica, had_bytes: sent.bytes(), last_index })
    }

    /// Waits until no other node has the entries that this one lacks.
    fn await_purge(&self, cluster: &ScratchCluster) -> anyhow::Result<()> {
        cluster.names().iter().filter(|node| **node != self.node).try_for_each(|node| {
            ask::eventually(&format!("{node} purges its log"), CALM, || {
                let purges = logged(cluster, node, "purged the log", ["index"])?;
                Ok(purges.iter().any(|[index]| *index > self.last_index))
            })
        })
    }

    async fn start(&self, cluster: &mut ScratchCluster) -> anyhow::Result<()> {
        cluster.restart(std::slice::from_ref(&self.node)).await
    }

    /// Waits until the same copy has caught up, and returns its [`differences`].
    fn await_level(&self, cluster: &ScratchCluster) -> anyhow::Result<Vec<[u64; 2]>> {
        ask::wait_healthy(cluster, CALM)?;
        ask::expect_equal(cluster, "DB1", 3)?;
        ensure!(replica(cluster, "DB1", &self.node)? == self.replica, "the copy was reseeded");
        differences(cluster, &self.node)
    }

    /// The same for a copy whose entries were purged. It must receive at most 1.5 times what it missed.
    fn expect_difference(&self, cluster: &ScratchCluster, sent: &Sent) -> anyhow::Result<()> {
        let (transfers, missed) = (self.await_level(cluster)?, sent.bytes() - self.had_bytes);
        ensure!(!transfers.is_empty(), "the copy caught up from the log");
        // A resumed transfer does not count what an earlier attempt has stored.
        let interrupted = "catching up by difference was interrupted";
        let attempts = logged(cluster, &self.node, interrupted, TRANSFER_FIELDS)?;
        eprintln!("{missed} bytes were missed; received and reused: {attempts:?}, {transfers:?}");
        let [received, reused] =
            [0, 1].map(|field| attempts.iter().chain(&transfers).map(|it| it[field]).sum::<u64>());
        ensure!(received <= missed * 3 / 2, "{received} bytes were received for {missed}");
        ensure!(reused >= self.had_bytes, "{reused} of {} bytes were reused", self.had_bytes);
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_missed_thousands_of_entries_and_a_failover_reads_the_log() -> anyhow::Result<()>
{
    let mut cluster = flushing_often().formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    let away = Absentee::leave(&mut cluster, &sent)?;
    // This is more commands and more bytes than a log keeps when every copy has them.
    sent.deliver_all(noises(0..3_000, 2_000), 32).await?;
    // The next active copy has never heard from the absent one.
    let first = ask::active(&cluster, "DB1")?;
    let second = cluster.names().into_iter().find(|node| *node != first && *node != away.node);
    cluster.kill(&first)?;
    cluster.restart(&[first]).await?;
    activate(&cluster, &second.context("there are three nodes")?)?;
    sent.deliver_all(noises(3_000..6_000, 2_000), 32).await?;

    away.start(&mut cluster).await?;
    let transfers = away.await_level(&cluster)?;
    ensure!(transfers.is_empty(), "the log was purged: {transfers:?}");
    cluster.dagctl(["db", "verify", "DB1", "--deep", "--wait", "60"]).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_whose_entries_were_purged_is_sent_only_the_difference() -> anyhow::Result<()> {
    let mut cluster = with_tiny_log().formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    sent.deliver_all(noises(0..300, LARGE), 4).await?;
    let away = Absentee::leave(&mut cluster, &sent)?;
    sent.deliver_all(noises(300..380, LARGE), 1).await?;
    away.await_purge(&cluster)?;
    away.start(&mut cluster).await?;
    away.expect_difference(&cluster, &sent)?;
    cluster.dagctl(["db", "verify", "DB1", "--deep", "--wait", "60"])?;
    sent.expect_all_on(&cluster, &away.node).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn a_crash_in_the_middle_of_a_difference_costs_no_whole_transfer() -> anyhow::Result<()> {
    let Some(mut cluster) = cuts::separable_cluster(with_tiny_log()).await? else {
        return Ok(());
    };
    ask::json(&cluster, "dag create")?;
    let mut sent = Sent::to_new_database(&cluster)?;
    sent.deliver_all(noises(0..160, LARGE), 4).await?;
    let away = Absentee::leave(&mut cluster, &sent)?;
    sent.deliver_all(noises(160..220, LARGE), 1).await?;
    away.await_purge(&cluster)?;
    let link = SlowLink::to(&cluster, &away.node)?;
    away.start(&mut cluster).await?;
    ask::eventually("the transfer has begun", CALM, || Ok(link.received()? > 2 * MIB as u64))?;
    cluster.kill(&away.node)?;
    ensure!(differences(&cluster, &away.node)?.is_empty(), "it was over before the crash");

    away.start(&mut cluster).await?;
    away.expect_difference(&cluster, &sent)?;
    let (received, missed) = (link.received()?, sent.bytes() - away.had_bytes);
    eprintln!("{received} bytes went over the link in both attempts");
    ensure!(received < 2 * missed, "{received} bytes went over the link for {missed}");
    // Reading every message over the link would take too long.
    cluster.dagctl(["db", "verify", "DB1", "--deep", "--wait", "60"]).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_seed_is_not_overtaken_by_the_log() -> anyhow::Result<()> {
    let cluster = with_tiny_log().formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    sent.deliver_all(noises(0..80, LARGE), 4).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    let target = ask::passive(&cluster, "DB1")?;
    let earlier = differences(&cluster, &target)?;
    let seed = ops::begin(&cluster, &format!("copy reseed DB1@{target} --whole --limit 800KB/s"))?;
    let mut next = 80;
    while next < 400 && ops::show(&cluster, seed)?["state"] == "Running" {
        sent.deliver_all(noises(next..next + 10, LARGE), 1).await?;
        next += 10;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    ensure!(next >= 130, "the copies were not flushed twice during the seed");
    ops::wait_done(&cluster, seed, CALM)?;
    ask::wait_healthy(&cluster, CALM)?;
    let transfers = differences(&cluster, &target)?;
    ensure!(transfers == earlier, "the seed was overtaken: {transfers:?}");
    ask::expect_equal(&cluster, "DB1", 3)?;
    sent.expect_all_on(&cluster, &target).await
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn a_nearly_full_volume_gives_up_the_log_and_mail_continues() -> anyhow::Result<()> {
    /// A message of this size that arrives alone is written to the log, and again to the state.
    const SMALL: usize = 60_000;
    const RESERVE_MIB: u64 = 64;
    let scratch = flushing_often().set(&format!("budget.disk_reserve={RESERVE_MIB}MiB"));
    let mut cluster = scratch.up().await?;
    let volumes = Volumes::give(&mut cluster).await?;
    ensure!(!matches!(volumes, Volumes::Limited), "no file system may be mounted here");
    ask::json(&cluster, "dag create")?;
    let mut sent = Sent::to_new_database(&cluster)?;
    let away = Absentee::leave(&mut cluster, &sent)?;
    sent.deliver_all(noises(0..800, SMALL), 1).await?;
    for node in cluster.names().into_iter().filter(|node| *node != away.node) {
        volumes.leave(&cluster, &node, (RESERVE_MIB + 24) << 20)?;
    }
    away.await_purge(&cluster)?;
    // These 27 MB only fit if the purge has given space back to the volume.
    sent.deliver_all(noises(800..1_250, SMALL), 1).await?;
    away.start(&mut cluster).await?;
    ensure!(!away.await_level(&cluster)?.is_empty(), "the log was not purged");
    sent.expect_all_on(&cluster, &away.node).await
}

/// Whatever is in flight when a connection is given up is sent again, which the link's counter shows.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn large_messages_and_a_seed_cross_a_slow_link_once() -> anyhow::Result<()> {
    let scratch = Scratch::shape("three-node");
    let Some(mut cluster) = cuts::separable_cluster(scratch).await? else { return Ok(()) };
    ask::json(&cluster, "dag create")?;
    let mut sent = Sent::to_new_database(&cluster)?;
    let far = Absentee::leave(&mut cluster, &sent)?;
    let link = SlowLink::to(&cluster, &far.node)?;
    far.start(&mut cluster).await?;
    far.await_level(&cluster)?;
    let mut counted = link.received()?;
    let mut expect_once = |what: &str, bytes: u64| {
        let before = std::mem::replace(&mut counted, link.received()?);
        let received = counted - before;
        eprintln!("{what}: {received} bytes went over the link for {bytes}");
        ensure!(
            received >= bytes && received < bytes * 5 / 4,
            "{what}: {received} bytes for {bytes}"
        );
        Ok(())
    };

    sent.deliver_all(noises(0..2, 4 * MIB), 1).await?;
    // Raft finds the end of a new copy's log by sending it entries from the second half of the leader's.
    sent.deliver_all(noises(2..42, 100), 1).await?;
    far.await_level(&cluster)?;
    expect_once("replication", sent.bytes())?;
    let seed = ops::begin(&cluster, &format!("copy reseed DB1@{} --whole", far.node))?;
    ops::wait_done(&cluster, seed, CALM)?;
    expect_once("the seed", sent.bytes())?;
    ask::expect_equal(&cluster, "DB1", 3)
}
