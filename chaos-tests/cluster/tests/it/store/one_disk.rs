//! New mail is on two disks when it is acknowledged, and a log that was given up is merged.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::ask::has_warning;
use cluster::damage::in_log;
use cluster::mail::{deliver_one, expunge, list_inbox};
use cluster::sites::{ALPHA, ANNA, BETA};
use cluster::trial::client;
use cluster::{ANN, ask, node, setup, wait};
use dag_client::v1::UidSet;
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

#[tokio::test(flavor = "multi_thread")]
async fn the_witness_is_the_second_disk_of_a_lone_survivor() -> anyhow::Result<()> {
    let scratch = Scratch::shape("two-site-witness");
    let mut cluster = setup::with_databases(scratch, "DB1 --copies a1,a2,b1").await?;
    cluster.dagctl(["mailbox", "create", ANNA])?;
    ALPHA.deliver(&cluster, &["before"]).await?;
    cluster.kill_all(&ALPHA.names())?;
    BETA.deliver(&cluster, &["on b1 and the witness"]).await?;

    cluster.kill("b1")?;
    node::wipe(&cluster, "b1")?;
    cluster.restart(&ALPHA.names()).await?;
    wait::for_success(CALM, || {
        let plan = ask::plan(&cluster, "db reform --all")?;
        ensure!(plan.to_string().contains("DB1"), "{plan:#}");
        let token = plan["token"].as_str().context("a token")?;
        ask::json(&cluster, &format!("db reform --all --apply {token} --timeout 60"))
    })?;
    let subjects = ["before", "on b1 and the witness"];
    wait::until_async(CALM, async || match ALPHA.expect_inbox(&cluster, &subjects).await {
        Ok(_) => Ok(()),
        Err(error) => wait::not_yet(error.to_string()),
    })
    .await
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
