//! New mail is on two disks when it is acknowledged, and a log that was given up is merged.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::ask::has_warning;
use cluster::damage::in_log;
use cluster::mail::{deliver_one, expunge, list_inbox};
use cluster::sites::ALPHA;
use cluster::trial::client;
use cluster::{ANN, ask, node, setup, wait};
use dag_client::v1::UidSet;
use local_cluster::mail::dense_lines;
use testkit::scratch::{Scratch, ScratchCluster};

const CALM: Duration = Duration::from_secs(90);
const DEFERRED_AFTER: Duration = Duration::from_secs(4);

async fn deliver(cluster: &ScratchCluster, id: &str, patience: Duration) -> anyhow::Result<()> {
    let content = format!("Subject: {id}\r\n\r\n{}", id.repeat(100));
    deliver_one(&client(cluster, patience)?, id, ANN, content).await?;
    Ok(())
}

async fn expect_deferral(cluster: &ScratchCluster, id: &str) -> anyhow::Result<()> {
    let status = ask::wait_for(cluster, "an error", CALM, |it| has_warning(it, "NO_SECOND_DISK"))?;
    ensure!(status.to_string().contains("dagctl dag accept-one-disk"), "{status:#}");
    ensure!(deliver(cluster, id, DEFERRED_AFTER).await.is_err(), "one disk has acknowledged");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn new_mail_needs_a_second_disk_or_a_consent_for_this_outage() -> anyhow::Result<()> {
    let mut cluster =
        setup::with_databases(Scratch::shape("three-node"), "DB1 --copies n1,n2").await?;
    cluster.dagctl(["mailbox", "create", ANN])?;
    deliver(&cluster, "before", CALM).await?;
    cluster.kill("n2")?;
    expect_deferral(&cluster, "first-outage").await?;
    let reader = client(&cluster, CALM)?;
    ensure!(list_inbox(&reader, ANN).await?.len() == 1);
    expunge(&reader, ANN, UidSet::range(1, 1)).await?;

    cluster.dagctl(["dag", "accept-one-disk"])?;
    deliver(&cluster, "first-outage", CALM).await?;
    ask::wait_for(&cluster, "the risk", CALM, |it| has_warning(it, "ONE_DISK_ACCEPTED"))?;
    cluster.restart(&["n2".into()]).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::eventually("the consent ends", CALM, || {
        Ok(ask::json(&cluster, "events")?.to_string().contains("require two disks"))
    })?;
    cluster.kill("n2")?;
    expect_deferral(&cluster, "second-outage").await?;
    ensure!(list_inbox(&reader, ANN).await?.len() == 1);
    Ok(())
}

/// Alpha is lost, and b1 has acknowledged one appended message with the witness.
async fn lone_survivor() -> anyhow::Result<ScratchCluster> {
    let scratch = Scratch::shape("two-site-witness");
    let mut cluster = setup::with_databases(scratch, "DB1 --copies a1,a2,b1").await?;
    cluster.dagctl(["mailbox", "create", ANN])?;
    deliver(&cluster, "before", CALM).await?;
    cluster.kill_all(&ALPHA.names())?;
    wait::for_success(CALM, || import(&cluster, "appended", 100, 60))?;
    Ok(cluster)
}

fn import(cluster: &ScratchCluster, name: &str, bytes: usize, seconds: u64) -> anyhow::Result<()> {
    let file = cluster.folder().join(format!("{name}.eml"));
    if !file.exists() {
        std::fs::write(&file, format!("Subject: {name}\r\n\r\n{}", dense_lines(1, bytes)))?;
    }
    let command = format!("mail import {} --to {ANN} --timeout {seconds}", file.display());
    cluster.dagctl(command.split(' ')).map(drop)
}

/// Continues from alpha's old copies, without b1.
async fn reform(cluster: &mut ScratchCluster, loses_witness: bool) -> anyhow::Result<()> {
    cluster.kill("b1")?;
    cluster.restart(&ALPHA.names()).await?;
    if loses_witness {
        ask::wait_for(cluster, "alpha votes", CALM, |it| {
            ask::items(&it["control_voters"]).any(|it| it == "a1")
        })?;
        cluster.kill("w")?;
    }
    wait::for_success(CALM, || {
        let plan = ask::plan(cluster, "db reform --all")?;
        ensure!(plan.to_string().contains("DB1"), "{plan:#}");
        let token = plan["token"].as_str().context("a token")?;
        ask::json(cluster, &format!("db reform --all --apply {token} --timeout 60")).map(drop)
    })
}

async fn wait_for_messages(cluster: &ScratchCluster, count: usize) -> anyhow::Result<()> {
    let reader = client(cluster, CALM)?;
    wait::until_async(CALM, async || {
        let found = list_inbox(&reader, ANN).await?.len();
        wait::expect(found == count, || format!("{found} messages instead of {count}"))
    })
    .await
}

/// The witness is away in between, so it has two logs. The large message's first attempt reaches only b1.
#[tokio::test(flavor = "multi_thread")]
async fn the_witness_is_the_second_disk_of_a_lone_survivor() -> anyhow::Result<()> {
    let mut cluster = lone_survivor().await?;
    cluster.kill("w")?;
    ask::wait_for(&cluster, "an error", CALM, |it| has_warning(it, "NO_SECOND_DISK"))?;
    ensure!(import(&cluster, "large", 9 << 20, 8).is_err(), "one disk has acknowledged");
    cluster.restart(&["w".into()]).await?;
    wait::for_success(CALM, || import(&cluster, "large", 9 << 20, 60))?;
    reform(&mut cluster, false).await?;
    wait_for_messages(&cluster, 3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_log_of_a_late_witness_doubles_nothing_that_was_merged() -> anyhow::Result<()> {
    let mut cluster = lone_survivor().await?;
    reform(&mut cluster, true).await?;
    cluster.restart(&["b1".into()]).await?;
    wait_for_messages(&cluster, 2).await?;
    cluster.restart(&["w".into()]).await?;
    let log = cluster.node("w")?.log.clone();
    ask::eventually("the witness offers its log", CALM, || {
        Ok(std::fs::read_to_string(&log)?.contains("offered a replaced log"))
    })?;
    ensure!(list_inbox(&client(&cluster, CALM)?, ANN).await?.len() == 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_witness_keeps_mail_that_a_quota_rejects() -> anyhow::Result<()> {
    let mut cluster = lone_survivor().await?;
    reform(&mut cluster, true).await?;
    cluster.dagctl(["mailbox", "set-quota", ANN, "--messages", "1"])?;
    cluster.restart(&["w".into()]).await?;
    ask::wait_for(&cluster, "an error", CALM, |it| has_warning(it, "LOG_NOT_MERGED"))?;
    cluster.dagctl(["mailbox", "set-quota", ANN, "--messages", "9"])?;
    wait_for_messages(&cluster, 2).await?;
    ask::wait_for(&cluster, "its end", CALM, |it| !has_warning(it, "LOG_NOT_MERGED")).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_witness_gives_up_the_mail_of_a_purged_mailbox() -> anyhow::Result<()> {
    let mut cluster = lone_survivor().await?;
    reform(&mut cluster, true).await?;
    cluster.restart(&["b1".into()]).await?;
    wait_for_messages(&cluster, 2).await?;
    cluster.dagctl(["mailbox", "delete", ANN])?;
    wait::for_success(CALM, || cluster.dagctl(["mailbox", "purge", ANN, "--apply"]))?;
    // This empties the active copy's log, and then fails for the absent witness.
    drop(cluster.dagctl(["db", "erase", "--apply"]));
    cluster.restart(&["w".into()]).await?;
    let log = cluster.node("w")?.log.clone();
    let offer = wait::for_success(CALM, || {
        let text = std::fs::read_to_string(&log)?;
        text.lines()
            .find(|it| it.contains("offered a replaced"))
            .map(String::from)
            .context("an offer")
    })?;
    ensure!(offer.contains("missing=0"), "{offer}");
    Ok(())
}

/// The damage covers the end of the log, so it passes for a write that the crash has torn.
#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_waits_for_the_witness_that_has_its_end() -> anyhow::Result<()> {
    let scratch = Scratch::shape("two-servers").set("compression=false");
    let mut cluster = setup::with_databases(scratch, "DB1 --copies n1,n2").await?;
    cluster.dagctl(["mailbox", "create", ANN])?;
    ask::expect_equal(&cluster, "DB1", 2)?;
    let copies = node::copies_of(&cluster, "n1", "DB1")?;
    cluster.kill("n2")?;
    deliver(&cluster, "marzipan", CALM).await?;
    cluster.kill_all(&["n1".into(), "w".into()])?;
    let (segment, at) = in_log(&copies, b"marzipanmarzipan")?.context("the message")?;
    let mut bytes = std::fs::read(&segment)?;
    bytes[at as usize..].fill(0);
    std::fs::write(&segment, bytes)?;

    cluster.restart(&["n1".into(), "n2".into()]).await?;
    tokio::time::sleep(Duration::from_secs(8)).await;
    cluster.restart(&["w".into()]).await?;
    ensure!(list_inbox(&client(&cluster, CALM)?, ANN).await?.len() == 1);
    ask::wait_healthy(&cluster, CALM).map(drop)
}
