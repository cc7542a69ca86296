//! Two servers and a witness: `docs/topologies.md`, `docs/runbooks/one-of-two-lost.md`.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use cluster::ask::has_warning;
use cluster::damage::in_log;
use cluster::mail::deliver_one;
use cluster::trial::{Trial, client, now};
use cluster::{ask, mail, node, setup, wait};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::operations::monitoring::pager;
use crate::store::accounts::{app_password, forward, hash, password, set};
use crate::store::turned_back::{put_back, snapshot};

const SHAPE: &str = "two-servers";
const CALM: Duration = Duration::from_secs(90);
const ADDRESS: &str = "zebulon@quagga.example";
const SECRET: &str = "marzipan";

/// Waits until the witness holds mail of DB1 for a node.
fn wait_held_for(cluster: &ScratchCluster, node: &str) -> anyhow::Result<Value> {
    ask::wait_for(cluster, "the witness holds mail", CALM, |status| {
        let mut logs = status["witness_logs"].as_array().into_iter().flatten();
        logs.any(|log| log["database"] == "DB1" && log["held_for"][0] == node)
    })
}

async fn deliver(cluster: &ScratchCluster, id: &str, bytes: usize) -> anyhow::Result<()> {
    let mail = format!("Subject: {SECRET} {id}\r\n\r\n{}", SECRET.repeat(bytes / SECRET.len()));
    deliver_one(&client(cluster, CALM)?, id, ADDRESS, mail).await?;
    Ok(())
}

async fn expect_mails(cluster: &ScratchCluster, count: usize) -> anyhow::Result<()> {
    let found = mail::list_inbox(&client(cluster, CALM)?, ADDRESS).await?.len();
    ensure!(found == count, "{found} mails instead of {count}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_lost() -> anyhow::Result<()> {
    let (mut trial, work) =
        Trial::under_load(SHAPE, &["DB1", "DB2"], "one_of_two_lost", "killed").await?;
    for node in trial.cluster.names() {
        let (from, node) = (now(), [node]);
        trial.cluster.kill_all(&node)?;
        work.progress(300, CALM).await?;
        ask::wait_for(&trial.cluster, "a warning", CALM, |it| {
            has_warning(it, "DATABASE_ONE_FROM_STOPPING")
        })?;
        trial.cluster.restart(&node).await?;
        ask::wait_healthy(&trial.cluster, CALM)?;
        trial.fault("killed", &node, from, Some(now()))?;
    }
    trial.end(work).await
}

#[tokio::test(flavor = "multi_thread")]
async fn each_machine_burns_and_is_replaced() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape(SHAPE), ADDRESS).await?;
    for node in ["n1", "w", "n2"] {
        cluster.kill(node)?;
        node::wipe(&cluster, node)?;
        cluster.restart(&[node.into()]).await?;
        deliver(&cluster, node, 100_000).await?;
        let is_allowed = |_: &Value| ask::plan(&cluster, &format!("node replace {node}")).is_ok();
        ask::wait_for(&cluster, "its lease is over", CALM, is_allowed)?;
        cluster.dagctl(["node", "replace", node, "--timeout", "90"])?;
        ask::wait_healthy(&cluster, CALM)?;
    }
    ask::expect_equal(&cluster, "DB1", 2)?;
    expect_mails(&cluster, 3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn both_lost_in_turn() -> anyhow::Result<()> {
    let (mut trial, work) =
        Trial::under_load(SHAPE, &["DB1"], "both_lost_in_turn", "killed").await?;
    let from = now();
    trial.cluster.kill("n1")?;
    work.progress(300, CALM).await?;
    wait_held_for(&trial.cluster, "n1")?;
    trial.cluster.kill("n2")?;
    trial.cluster.restart(&["n1".into()]).await?;
    work.progress(300, CALM).await?;
    trial.cluster.restart(&["n2".into()]).await?;
    trial.fault("killed", &["n1".into(), "n2".into()], from, Some(now()))?;
    trial.end(work).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_witness_passes_on_mail_of_which_its_disk_shows_no_word() -> anyhow::Result<()> {
    // Compression would hide the words from the search even if they were not encrypted.
    let mut cluster = setup::with_database(Scratch::shape(SHAPE).set("compression=false")).await?;
    cluster.kill("n1")?;
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    deliver(&cluster, "small", 100).await?;
    deliver(&cluster, "large", 3 << 20).await?;
    let provisioner = client(&cluster, CALM)?;
    set(&provisioner, [password(ADDRESS, "nougat"), password("yolanda@okapi.example", "praline")])
        .await?;
    set(&provisioner, [app_password(ADDRESS, "typewriter", "liquorice")]).await?;
    forward(&provisioner, "@narwhal.example", &["xerxes@pangolin.example"]).await?;
    wait_held_for(&cluster, "n1")?;
    ask::eventually("the witness has the audit's rows", CALM, || {
        Ok(in_log(&cluster.node("w")?.folder, b"set forwards")?.is_some())
    })?;
    cluster.kill_all(&["n2".into(), "w".into()])?;
    let of_accounts = "nougat yolanda okapi praline typewriter liquorice narwhal xerxes pangolin";
    for word in [SECRET, "zebulon", "quagga", "Subject"].into_iter().chain(of_accounts.split(' ')) {
        let found = |node| in_log(&cluster.node(node)?.folder, word.as_bytes());
        ensure!(found("n2")?.is_some(), "the search does not work");
        ensure!(found("w")?.is_none(), "{word}: {:?}", found("w")?);
    }
    cluster.restart(&["n1".into(), "w".into()]).await?;
    ensure!(hash(&provisioner, ADDRESS).await? == "nougat");
    expect_mails(&cluster, 2).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_or_full_witness_stops_mail_only_with_a_lost_server() -> anyhow::Result<()> {
    let hooks = tempfile::tempdir()?;
    let told = pager(hooks.path())?;
    let mut cluster = setup::with_database(
        Scratch::shape(SHAPE).set(&format!("hooks=\"{}\"", hooks.path().display())),
    )
    .await?;
    cluster.dagctl(["dag", "hook", "add", "health-error", "page-me"])?;
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    cluster.pause("w")?;
    deliver(&cluster, "frozen", 100).await?;

    let file = cluster.node("w")?.settings.clone();
    let roomy = fs::read_to_string(&file)?;
    fs::write(&file, format!("{roomy}\n[budget]\ndisk_reserve = \"1024TiB\"\n"))?;
    cluster.kill("w")?;
    cluster.restart(&["w".into()]).await?;
    deliver(&cluster, "full", 100).await?;
    cluster.kill("n2")?;
    let is_told = || fs::read_to_string(&told).is_ok_and(|it| it.contains("running on n1 alone"));
    ask::wait_for(&cluster, "status and hook", CALM, |it| {
        has_warning(it, "WITNESS_NOT_VOTING") && is_told()
    })?;
    expect_mails(&cluster, 2).await?;
    ask::wait_for(&cluster, "mail is deferred", CALM, |it| has_warning(it, "NO_SECOND_DISK"))?;
    cluster.dagctl(["dag", "accept-one-disk"])?;
    deliver(&cluster, "alone", 100).await?;

    fs::write(&file, roomy)?;
    cluster.kill("w")?;
    cluster.restart(&["w".into(), "n2".into()]).await?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.kill("n1")?;
    expect_mails(&cluster, 3).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_from_an_old_image_does_not_vote() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape(SHAPE), ADDRESS).await?;
    let image = snapshot(&cluster, "w")?;
    cluster.kill("n2")?;
    deliver(&cluster, "held", 100).await?;
    wait_held_for(&cluster, "n2")?;
    // What was acknowledged is looked at once a second.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.kill("w")?;
    put_back(&cluster, "w", &image)?;
    cluster.restart(&["w".into()]).await?;
    let says_why = |it: &Value| {
        has_warning(it, "WITNESS_LOG_FAILED") && it.to_string().contains("rolled back")
    };
    ask::wait_for(&cluster, "the status says why", CALM, says_why)?;
    cluster.restart(&["n2".into()]).await?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.kill("n1")?;
    expect_mails(&cluster, 1).await
}

/// Rolls n1 back to an image, after it has acknowledged a message that only the witness has too.
async fn roll_back_the_active_server(
    cluster: &mut ScratchCluster,
    image: &PathBuf,
) -> anyhow::Result<()> {
    deliver(cluster, "everywhere", 100).await?;
    ask::expect_equal(cluster, "DB1", 2)?;
    cluster.kill("n2")?;
    deliver(cluster, "held", 100).await?;
    wait_held_for(cluster, "n2")?;
    // The witness saves that an entry is committed together with the next one.
    deliver(cluster, "next", 100).await?;
    cluster.kill("n1")?;
    put_back(cluster, "n1", image)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_is_created_on_one_server_says_so() -> anyhow::Result<()> {
    const CREATE: &str = "db create DB1 --copies n1,n2";
    const WARNING: &str = "defers mail until n2 has returned";
    let mut cluster = Scratch::shape(SHAPE).formed().await?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.kill_all(&["n2".into()])?;
    ask::wait_for(&cluster, "n2 is missed", CALM, |it| has_warning(it, "NODE_UNREACHABLE"))?;
    ensure!(ask::plan(&cluster, CREATE)?.to_string().contains(WARNING));
    ask::exits_with(&cluster, "db create DB1 --copies n2,n1", 4, "name a running node first")?;
    let reversed =
        ask::plan(&cluster, "db create DB1 --copies n2,n1 --skip first-node")?.to_string();
    ensure!(reversed.contains("not mounted until its first node, n2,"), "{reversed}");
    ask::exits_with(&cluster, CREATE, 0, WARNING)?;
    // By load, n2 would now come first.
    ask::exits_with(&cluster, "db create DB2", 0, WARNING)?;
    ask::exits_with(&cluster, "db create DB3 --copies 2", 0, WARNING)?;
    ask::wait_for(&cluster, "an error", CALM, |it| has_warning(it, "WITNESS_NOT_VOTING"))?;
    cluster.restart(&["n2".into()]).await?;
    ask::wait_healthy(&cluster, CALM).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_server_from_before_a_database_does_not_form_it_again() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape(SHAPE).formed().await?;
    ask::wait_healthy(&cluster, CALM)?;
    let image = snapshot(&cluster, "n1")?;
    cluster.dagctl(["db", "create", "DB1", "--copies", "n1,n2"])?;
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    roll_back_the_active_server(&mut cluster, &image).await?;
    cluster.restart(&["n1".into(), "n2".into()]).await?;
    expect_mails(&cluster, 3).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::expect_equal(&cluster, "DB1", 2)
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_that_only_an_absent_witness_had_is_merged() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape(SHAPE), ADDRESS).await?;
    let image = snapshot(&cluster, "n1")?;
    roll_back_the_active_server(&mut cluster, &image).await?;
    cluster.kill("w")?;
    cluster.restart(&["n1".into(), "n2".into()]).await?;
    expect_mails(&cluster, 1).await?;
    cluster.restart(&["w".into()]).await?;
    ask::eventually("the audit log tells of the loss", CALM, || {
        let events = ask::json(&cluster, "events")?.to_string();
        Ok(events.contains("were committed, but the leader lacks them"))
    })?;
    let reader = client(&cluster, CALM)?;
    wait::until_async(CALM, async || {
        let count = mail::list_inbox(&reader, ADDRESS).await?.len();
        wait::expect(count == 3, || format!("{count} messages"))
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_witness_is_no_copy() -> anyhow::Result<()> {
    let mut cluster = setup::with_database(Scratch::shape(SHAPE)).await?;
    for (command, check) in [
        ("copy add DB1@w", "data-node"),
        ("db move DB1 --to w", "copy-exists"),
        ("db move-path DB1 --to /srv/db1 --node w", "copy-exists"),
        ("copy reseed DB1@n2 --from w", "source-exists"),
        ("db set DB1 --survive SITE", "two-sites"),
        ("db create DB2 --survive site", "two-sites"),
    ] {
        ask::refused_by_check(&cluster, command, check)?;
    }
    cluster.add("w", "w2", 4)?;
    cluster.restart(&["w2".into()]).await?;
    cluster.kill("n2")?;
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    wait_held_for(&cluster, "n2")?;
    let replace = format!("witness replace --to w2/{} --timeout 90", cluster.node("w2")?.admin);
    ask::refused_by_check(&cluster, &replace, "witness-mail")?;
    cluster.restart(&["n2".into()]).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::json(&cluster, &replace)?;
    cluster.kill("w")?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.kill("n1")?;
    deliver(&cluster, "new", 100).await
}
