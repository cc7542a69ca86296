//! Disks that were turned back: the state of a running node, put back later, as a restored snapshot of a
//! virtual machine does it.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::mail::deliver_one;
use cluster::trial::client;
use cluster::{ask, mail, node, setup, wait};
use local_cluster::mail::mixed;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const ADDRESS: &str = "vm@example.org";
const CALM: Duration = Duration::from_secs(60);

async fn deliver(cluster: &ScratchCluster, name: &str, mails: u64) -> anyhow::Result<()> {
    let client = client(cluster, CALM)?;
    for number in 0..mails {
        let subject = format!("Subject: {name} {number}\r\n").into_bytes();
        let content = [&subject[..], &mixed(number)].concat();
        deliver_one(&client, format!("{name}-{number}"), ADDRESS, content).await?;
    }
    Ok(())
}

async fn mails(cluster: &ScratchCluster) -> anyhow::Result<usize> {
    Ok(mail::list_inbox(&client(cluster, CALM)?, ADDRESS).await?.len())
}

/// What the disk of a running node holds at one moment.
pub fn snapshot(cluster: &ScratchCluster, node: &str) -> anyhow::Result<PathBuf> {
    let kept = cluster.node(node)?.folder.with_extension("kept");
    node::copy_disk(cluster, node, &kept).map(|()| kept)
}

pub fn put_back(cluster: &ScratchCluster, node: &str, kept: &PathBuf) -> anyhow::Result<()> {
    let folder = cluster.node(node)?.folder.clone();
    std::fs::remove_dir_all(&folder)?;
    std::fs::rename(kept, &folder)?;
    Ok(())
}

async fn with_mail() -> anyhow::Result<ScratchCluster> {
    let cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    deliver(&cluster, "before", 30).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    Ok(cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_on_a_disk_that_was_turned_back_is_built_anew() -> anyhow::Result<()> {
    let mut cluster = with_mail().await?;
    let victim = ask::passive(&cluster, "DB1")?;
    let before = ask::copy(&ask::status(&cluster)?, "DB1", &victim)["replica_id"].as_u64();
    let kept = snapshot(&cluster, &victim)?;
    deliver(&cluster, "after", 30).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    // What was acknowledged is looked at once a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.kill(&victim)?;
    put_back(&cluster, &victim, &kept)?;
    cluster.restart(std::slice::from_ref(&victim)).await?;
    let said = |status: &Value| {
        let copies = status["copies"].as_array().into_iter().flatten();
        let mut here = copies.filter(|copy| copy["node"] == victim.as_str());
        here.any(|copy| copy["message"].as_str().is_some_and(|why| why.contains("rolled back")))
    };
    ask::wait_for(&cluster, "the status says why", Duration::from_secs(20), said)?;
    ask::wait_rebuilt(&cluster, &victim, before)?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    let other = cluster.names().into_iter().find(|name| *name != victim).context("another node")?;
    cluster.kill(&other)?;
    deliver(&cluster, "more", 10).await?;
    ensure!(mails(&cluster).await? == 70);
    Ok(())
}

/// Nobody who knows of the last mails is there when the turned-back node votes. They are merged when the node
/// that has them returns.
#[tokio::test(flavor = "multi_thread")]
async fn disk_turned_back() -> anyhow::Result<()> {
    let mut cluster = with_mail().await?;
    let active = ask::active(&cluster, "DB1")?;
    let others: Vec<String> = cluster.names().into_iter().filter(|name| *name != active).collect();
    let (absent, victim) = (others[0].clone(), others[1].clone());
    let kept = snapshot(&cluster, &victim)?;
    cluster.kill(&absent)?;
    deliver(&cluster, "lost", 1).await?;
    // The control group loses entries as well. That one is committed is on the disk with the next one.
    for hours in ["5h", "6h", "7h"] {
        cluster.dagctl(["dag", "set", "--nag-after", hours])?;
    }
    // Of the mail there is no next one: what the others acknowledged is noted within ten seconds.
    tokio::time::sleep(Duration::from_secs(10)).await;
    cluster.kill_all(&[victim.clone(), active.clone()])?;
    put_back(&cluster, &victim, &kept)?;
    cluster.restart(&others).await?;
    ask::wait_for(&cluster, "it serves", CALM, |status| ask::active_in(status, "DB1").is_some())?;
    ensure!(mails(&cluster).await? == 30, "nobody here knows of the other");
    deliver(&cluster, "new", 5).await?;
    cluster.restart(std::slice::from_ref(&active)).await?;
    wait::until_async(2 * CALM, async || {
        let count = mails(&cluster).await?;
        wait::expect(count == 36, || format!("{count} messages"))
    })
    .await?;
    ask::wait_healthy(&cluster, 2 * CALM)?;
    let log = std::fs::read_to_string(&cluster.node(&active)?.log)?;
    ensure!(log.contains("resetting this node's copy of it"), "the control group lost nothing");
    // The node that returned knows what was decided without it, and nothing of what was lost.
    cluster.dagctl(["dag", "set", "--nag-after", "9h"])?;
    cluster.kill_all(&others[..1])?;
    deliver(&cluster, "more", 5).await?;
    cluster.restart(&others[..1]).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::wait_for(&cluster, "nothing is left to do", CALM, |status| {
        !ask::has_warning(status, "MAIL_TO_RESTORE")
    })?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_servers_that_were_turned_back_are_recovered_as_advised() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("two-servers"), ADDRESS).await?;
    deliver(&cluster, "before", 30).await?;
    ask::expect_equal(&cluster, "DB1", 2)?;
    let servers = ["n1", "n2"].map(str::to_owned);
    let kept = [snapshot(&cluster, "n1")?, snapshot(&cluster, "n2")?];
    deliver(&cluster, "after", 30).await?;
    // The witness releases what both servers have.
    tokio::time::sleep(Duration::from_secs(5)).await;
    cluster.kill_all(&servers)?;
    servers.iter().zip(&kept).try_for_each(|(node, kept)| put_back(&cluster, node, kept))?;
    cluster.restart(&servers).await?;
    ask::wait_for(&cluster, "the advice to recover", CALM, |status| {
        status["verdict"]["command"] == "dagctl recover --plan"
    })?;
    let plan = ask::plan(&cluster, "recover")?;
    let line = ask::items(&plan["databases"]).find(|it| it["database"] == "DB1").context("DB1")?;
    ensure!(line["missing"] != "NOTHING", "{plan:#}");
    super::recover::obey_until_served(&cluster).await?;
    deliver(&cluster, "later", 1).await?;
    let inbox = mail::list_inbox(&client(&cluster, CALM)?, ADDRESS).await?;
    ensure!(inbox.len() == 31 && inbox[30].uid > 60, "{:?}", inbox.last());
    Ok(())
}
