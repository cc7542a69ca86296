//! Copies repair each other body by body, and none of them fails or loses its role for a bad body.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use cluster::damage::{
    cut, flip_bit, flip_bodies, flip_each, in_log, locate_bodies, numbered, repairs,
};
use cluster::front::Front;
use cluster::mail::{self, deliver_one};
use cluster::{ANN, BOB, ask, node, ops, setup, trial, wait};
use dag_api::admin::v1 as api;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_client::Reason;
use futures::{StreamExt as _, TryStreamExt as _};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};
use tonic::transport::Endpoint;

use super::sent::{CALM, activate};

const SMALL: usize = 2_000;
/// The log puts a body of this size into the file that it shares with the state.
const LARGE: usize = 100_000;

async fn with_mail(scratch: Scratch, count: u64, bytes: usize) -> anyhow::Result<ScratchCluster> {
    let cluster = setup::with_mailbox(scratch.set("compression=false"), ANN).await?;
    deliver(&cluster, 0..count, bytes).await.map(|()| cluster)
}

/// Message N gets the UID N + 1.
async fn deliver(
    cluster: &ScratchCluster,
    numbers: Range<u64>,
    bytes: usize,
) -> anyhow::Result<()> {
    let client = trial::client(cluster, CALM)?;
    for number in numbers {
        deliver_one(&client, format!("mail-{number}"), ANN, numbered(number, bytes)).await?;
    }
    Ok(())
}

/// The messages that cannot be fetched. All others must be right.
async fn unreadable(cluster: &ScratchCluster, bytes: usize) -> anyhow::Result<Vec<u64>> {
    let client = trial::client(cluster, CALM)?;
    let (inbox, mut bad) = (client.inbox(ANN).await?.folder_id, Vec::new());
    for message in client.list_all(ANN, &inbox).await? {
        let number = u64::from(message.uid) - 1;
        match client.fetch(ANN, &inbox, message.uid).await {
            Err(error) if error.problem().is_some_and(|it| it.reason == Reason::DigestMismatch) => {
                bad.push(number)
            }
            fetched => ensure!(fetched?.content == numbered(number, bytes), "{number} differs"),
        }
    }
    Ok(bad)
}

/// Each copy of DB1 with its state and term. A failure, a reseed or an election changes this.
fn roles(cluster: &ScratchCluster) -> anyhow::Result<Vec<[Value; 3]>> {
    let status = ask::status(cluster)?;
    let role = |copy: &Value| ["replica_id", "status", "term"].map(|key| copy[key].clone());
    Ok(ask::copies(&status, "DB1").map(role).collect())
}

fn wait_repaired(cluster: &ScratchCluster, node: &str, count: usize) -> anyhow::Result<()> {
    wait::until(CALM, || {
        let repaired = repairs(cluster, node)?;
        wait::expect(repaired >= count, || format!("{node} has repaired {repaired} of {count}"))
    })
}

/// Fails if the log of any node says that a copy has failed.
pub fn expect_no_failure(cluster: &ScratchCluster) -> anyhow::Result<()> {
    for node in cluster.nodes() {
        let log = std::fs::read_to_string(&node.log)?;
        let failure = log.lines().find(|line| line.contains("the copy has failed"));
        ensure!(failure.is_none(), "{}: {failure:?}", node.name);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_thousand_bad_bodies_cost_no_fetch_and_no_failover() -> anyhow::Result<()> {
    const MESSAGES: u64 = 750;
    let scratch = Scratch::shape("three-node").set("scrub.every=15s").set("compression=false");
    let front = Front::before(setup::with_mailbox(scratch, ANN).await?, "")?;
    let (cluster, client) = (&front.cluster, trial::client(&front.cluster, CALM)?);
    let deliveries = futures::stream::iter(0..MESSAGES)
        .map(|number| deliver_one(&client, format!("mail-{number}"), ANN, numbered(number, SMALL)));
    deliveries.buffered(16).try_collect::<Vec<_>>().await?;
    ask::expect_equal(cluster, "DB1", 3)?;
    let (before, nodes) = (roles(cluster)?, cluster.names());
    // Each message is bad on one copy, and every third on the next copy too.
    let bad_on = |place: u64| {
        (0..MESSAGES)
            .filter(move |it| it % 3 == place || (it / 3 % 3 == 0 && (it + 1) % 3 == place))
    };
    ensure!((0..3).flat_map(bad_on).count() >= 1_000);
    for (place, node) in (0..).zip(&nodes) {
        flip_bodies(cluster, node, "DB1", bad_on(place))?;
    }

    let mut imap = front.login("ann")?;
    imap.ok("SELECT INBOX")?;
    let fetched = imap.ok("FETCH 1:* BODY.PEEK[]")?;
    let whole =
        |number: &u64| fetched.contains(&*String::from_utf8_lossy(&numbered(*number, SMALL)));
    ensure!((0..MESSAGES).filter(whole).count() as u64 == MESSAGES);
    for (place, node) in (0..).zip(&nodes) {
        wait_repaired(cluster, node, bad_on(place).count())?;
    }
    ensure!(roles(cluster)? == before, "{:?} were {before:?}", roles(cluster)?);
    ask::expect_equal(cluster, "DB1", 3)?;
    let status = ask::wait_for(cluster, "all repairs are reported", CALM, |status| {
        let repairs = ask::copies(status, "DB1").filter_map(|it| it["damage"]["repairs"].as_u64());
        repairs.sum::<u64>() >= 1_000
    })?;
    let sent = ask::copies(&status, "DB1").filter_map(|it| it["damage"]["fetched_bytes"].as_u64());
    let damaged = (0..3).flat_map(bad_on).map(|number| numbered(number, SMALL).len() as u64);
    ensure!(sent.sum::<u64>() == damaged.sum::<u64>(), "a body was sent twice: {status:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_body_in_the_last_copy_costs_that_message() -> anyhow::Result<()> {
    let mut cluster = with_mail(Scratch::shape("two-servers"), 6, LARGE).await?;
    flip_bodies(&cluster, "n1", "DB1", [2])?;
    cluster.kill("n2")?;
    node::wipe(&cluster, "n2")?;
    cluster.restart(&["n2".to_owned()]).await?;
    wait::for_success(CALM, || cluster.dagctl(["node", "replace", "n2", "--timeout", "120"]))?;
    ask::wait_for(&cluster, "n2 has a copy", CALM, |status| {
        ask::copy_status(status, "DB1", "n2").as_deref() == Some("Healthy")
    })?;
    ensure!(unreadable(&cluster, LARGE).await? == [2]);

    node::crash_all(&mut cluster).await?;
    deliver(&cluster, 6..8, LARGE).await?;
    // A reseed by difference reads every body of its source.
    let passive = ask::passive(&cluster, "DB1")?;
    wait::for_success(CALM, || {
        ops::follow(&cluster, &format!("copy reseed DB1@{passive} --follow"))
    })?;
    ask::expect_equal(&cluster, "DB1", 2)?;
    activate(&cluster, &passive)?;
    ensure!(unreadable(&cluster, LARGE).await? == [2]);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_copy_has_other_damage_and_every_message_survives() -> anyhow::Result<()> {
    let cluster = with_mail(Scratch::shape("three-node"), 12, LARGE).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    flip_bodies(&cluster, "n1", "DB1", [0, 1, 9])?;
    let places = locate_bodies(&cluster, "n2", "DB1")?;
    let ((file, from), (_, to)) = (&places[&4], &places[&1]);
    let (content, opened) =
        (std::fs::read(file)?, std::fs::File::options().write(true).open(file)?);
    std::os::unix::fs::FileExt::write_all_at(&opened, &content[*from as usize..][..4096], *to)?;
    std::os::unix::fs::FileExt::write_all_at(&opened, &[0; 4096], places[&10].1)?;
    let (file, at) = &locate_bodies(&cluster, "n3", "DB1")?[&9];
    cut(file, *at)?;

    // The cut is noticed without a reader.
    wait_repaired(&cluster, "n3", 3)?;
    for node in cluster.names() {
        activate(&cluster, &node)?;
        ensure!(unreadable(&cluster, LARGE).await?.is_empty(), "on {node}");
    }
    ask::wait_healthy(&cluster, CALM)?;
    expect_no_failure(&cluster)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_catches_up_although_the_log_has_a_bad_body() -> anyhow::Result<()> {
    let mut cluster = with_mail(Scratch::shape("three-node"), 1, LARGE).await?;
    cluster.kill("n3")?;
    deliver(&cluster, 1..6, LARGE).await?;
    let others = ["n1".to_owned(), "n2".to_owned()];
    flip_bodies(&cluster, "n1", "DB1", [2])?;
    flip_bodies(&cluster, "n2", "DB1", [4])?;
    // This empties their caches of entries.
    for node in &others {
        ensure!(cluster.stop(node)?, "{node} had to be killed");
    }
    cluster.restart(&others).await?;
    ask::wait_for(&cluster, "DB1 serves", CALM, |it| ask::active_in(it, "DB1").is_some())?;
    cluster.restart(&["n3".to_owned()]).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    activate(&cluster, "n3")?;
    ensure!(unreadable(&cluster, LARGE).await?.is_empty());
    expect_no_failure(&cluster)
}

/// Flips a bit in a message that only the log of a killed node has.
fn flip_logged(cluster: &ScratchCluster, node: &str, number: u64) -> anyhow::Result<()> {
    let log = log_of(cluster, node)?;
    let (file, at) = in_log(&log, format!("<<{number}>>").as_bytes())?.context("it is logged")?;
    flip_bit(&file, at)
}

fn log_of(cluster: &ScratchCluster, node: &str) -> anyhow::Result<PathBuf> {
    let copies = std::fs::read_dir(cluster.node(node)?.folder.join("copies/16"))?.flatten();
    copies.map(|it| it.path().join("log")).find(|log| log.exists()).context("a log")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_body_that_a_start_replays_fails_no_copy() -> anyhow::Result<()> {
    for (shape, lost) in [("three-node", &[][..]), ("single-node", &[1])] {
        let mut cluster = with_mail(Scratch::shape(shape), 6, LARGE).await?;
        let names = cluster.names();
        ask::expect_equal(&cluster, "DB1", names.len())?;
        cluster.kill_all(&names)?;
        names.iter().zip(1..).try_for_each(|(node, number)| flip_logged(&cluster, node, number))?;
        cluster.restart(&names).await?;
        ensure!(unreadable(&cluster, LARGE).await? == lost, "{shape}");
        deliver(&cluster, 6..7, LARGE).await?;
        ask::expect_equal(&cluster, "DB1", names.len())?;
        expect_no_failure(&cluster)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_salvage_finds_a_body_in_the_log_of_another_failed_copy() -> anyhow::Result<()> {
    let mut cluster = with_mail(Scratch::shape("two-servers"), 4, LARGE).await?;
    ask::expect_equal(&cluster, "DB1", 2)?;
    let servers = ["n1".to_owned(), "n2".to_owned()];
    cluster.kill_all(&servers)?;
    for (node, number) in servers.iter().zip(1..) {
        flip_logged(&cluster, node, number)?;
        flip_each(log_of(&cluster, node)?.parent().context("a copy")?, "MANIFEST")?;
    }
    cluster.restart(&servers).await?;
    let plan = wait::for_success(CALM, || ask::plan(&cluster, "db salvage DB1"))?;
    let token = plan["token"].as_str().context("a token")?;
    ask::json(&cluster, &format!("db salvage DB1 --apply {token}"))?;
    ask::wait_healthy(&cluster, CALM)?;
    ensure!(unreadable(&cluster, LARGE).await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn catching_up_keeps_a_body_that_only_the_old_log_has() -> anyhow::Result<()> {
    let mut cluster = with_mail(Scratch::shape("two-servers"), 0, LARGE).await?;
    activate(&cluster, "n1")?;
    // No later write records that this entry is committed, so a start does not replay it.
    deliver(&cluster, 0..1, LARGE).await?;
    cluster.kill("n1")?;
    deliver(&cluster, 1..2, LARGE).await?;
    flip_bodies(&cluster, "n2", "DB1", [0])?;
    ensure!(unreadable(&cluster, LARGE).await? == [0]);
    // This purges the log. It cannot finish while a copy is down.
    let _ = cluster.dagctl(["db", "erase", "DB1", "--apply", "--timeout", "15"]);
    cluster.restart(&["n1".to_owned()]).await?;
    ask::wait_healthy(&cluster, CALM)?;
    // A copy that is a few entries behind is healthy, and n2 asks for the body only every few seconds.
    wait::until(CALM, || {
        let log = std::fs::read_to_string(&cluster.node("n1")?.log)?;
        wait::expect(log.contains("caught up by difference"), || "n1 has not caught up".to_owned())
    })?;
    wait_repaired(&cluster, "n2", 1)?;
    ensure!(unreadable(&cluster, LARGE).await?.is_empty());
    Ok(())
}

/// The node that asks would otherwise count the body as lost.
#[tokio::test(flavor = "multi_thread")]
async fn a_starting_node_does_not_deny_a_body_that_only_its_log_has() -> anyhow::Result<()> {
    let mut cluster = with_mail(Scratch::shape("two-servers"), 0, LARGE).await?;
    let url = format!("http://{}", cluster.node("n1")?.admin);
    let mut n1 =
        DagAdminServiceClient::new(Endpoint::from_shared(url)?.timeout(CALM).connect_lazy());
    let status = n1.get_status(api::GetStatusRequest {}).await?.into_inner();
    let copy = status.copies.iter().find(|it| it.database_name == "DB1").context("a copy")?;
    for number in 0..5 {
        deliver(&cluster, number..number + 1, LARGE).await?;
        ask::expect_equal(&cluster, "DB1", 2)?;
        cluster.kill("n1")?;
        let digest = blake3::hash(&numbered(number, LARGE));
        let request = api::ReadBodyRowsRequest {
            dag_id: status.dag_id.clone(),
            database_id: copy.database_id,
            keys: vec![mailbox::keys::body(digest.as_bytes(), 0)],
            everywhere: true,
            applied_index: u64::MAX,
        };
        let mut n1 = n1.clone();
        let asking = tokio::spawn(async move {
            loop {
                let response = n1.read_body_rows(request.clone()).await.map(|it| it.into_inner());
                if response.is_ok_and(|it| it.values[0].is_empty() && !it.is_behind) {
                    return;
                }
            }
        });
        cluster.restart(&["n1".to_owned()]).await?;
        ask::wait_healthy(&cluster, CALM)?;
        ensure!(!asking.is_finished(), "n1 has denied body {number}");
        asking.abort();
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_waits_for_the_only_copy_that_has_a_body() -> anyhow::Result<()> {
    let mut cluster = with_mail(Scratch::shape("three-node"), 3, SMALL).await?;
    cluster.dagctl(["db", "create", "DB2"])?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    for node in ["n1", "n2"] {
        locate_bodies(&cluster, node, "DB1")?;
    }
    ensure!(cluster.stop("n3")?, "n3 had to be killed");
    for node in ["n1", "n2"] {
        flip_bodies(&cluster, node, "DB1", [1])?;
    }
    ensure!(unreadable(&cluster, SMALL).await? == [1]);
    let mut moving = ask::begin(&cluster, &format!("mailbox move {ANN} --to DB2 --timeout 120"))?;
    wait::until(CALM, || {
        let logs: Vec<_> =
            cluster.nodes().iter().map(|it| std::fs::read_to_string(&it.log)).collect();
        let waits = logs.iter().flatten().any(|log| log.contains("a copy that may have it"));
        wait::expect(waits, || "the move does not wait")
    })?;
    cluster.restart(&["n3".to_owned()]).await?;
    ensure!(moving.wait()?.success());
    ensure!(unreadable(&cluster, SMALL).await?.is_empty());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_body_blocks_no_erasure_and_an_equal_message_puts_it_back() -> anyhow::Result<()> {
    let cluster = with_mail(Scratch::shape("three-node"), 3, LARGE).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    for node in cluster.names() {
        flip_bodies(&cluster, &node, "DB1", [1])?;
    }
    let client = trial::client(&cluster, CALM)?;
    cluster.dagctl(["mailbox", "create", BOB])?;
    deliver_one(&client, "erased", BOB, numbered(77, LARGE)).await?;
    mail::purge(&cluster, BOB)?;
    ask::json(&cluster, "db erase DB1 --apply --timeout 120")?;
    for node in cluster.names() {
        let kept: BTreeSet<u64> = locate_bodies(&cluster, &node, "DB1")?.into_keys().collect();
        ensure!(kept == [0, 2].into(), "{node} has {kept:?}");
    }
    ensure!(unreadable(&cluster, LARGE).await? == [1]);

    let again = deliver_one(&client, "again", ANN, numbered(1, LARGE)).await?;
    let inbox = client.inbox(ANN).await?.folder_id;
    for uid in [2, again.result.uid] {
        ensure!(client.fetch(ANN, &inbox, uid).await?.content == numbered(1, LARGE));
    }
    ask::wait_healthy(&cluster, CALM)?;
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_loses_repaired_bodies_again_gives_up_the_active_role() -> anyhow::Result<()> {
    let cluster = with_mail(Scratch::shape("three-node"), 3, SMALL).await?;
    let victim = ask::active(&cluster, "DB1")?;
    for _ in 0..2 {
        ensure!(ask::active(&cluster, "DB1")? == victim);
        flip_bodies(&cluster, &victim, "DB1", 0..3)?;
        ensure!(unreadable(&cluster, SMALL).await?.is_empty());
    }
    ask::wait_for(&cluster, "another copy serves", CALM, |status| {
        ask::active_in(status, "DB1").is_some_and(|active| active != victim)
            && ask::has_warning(status, "DISK_FAILING")
    })?;
    expect_no_failure(&cluster)
}
