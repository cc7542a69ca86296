//! A passive copy whose files are damaged is Failed; nothing is lost, the service goes on, and a new
//! copy is built by itself.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::damage::{cut, files_below, find_mail, flip_bit};
use cluster::mail::deliver_one;
use cluster::{ask, mail, node, ops, trial};
use cluster::{setup, sickness, wait};
use dag_types::Write;
use mailbox::records::DatabaseRecord;
use prost::Message as _;
use storage::state::rocks::{SharedResources, StateBudget};
use storage::state::{StateEngine as _, StateStore};
use testkit::scratch::{Scratch, ScratchCluster};

pub const ADDRESS: &str = "reader@example.org";

/// Delivers mails of these numbers.
pub async fn deliver(
    cluster: &ScratchCluster,
    numbers: std::ops::Range<u64>,
) -> anyhow::Result<()> {
    let client = trial::client(cluster, Duration::from_secs(20))?;
    for number in numbers {
        deliver_one(&client, format!("mail-{number}"), ADDRESS, local_cluster::mail::mixed(number))
            .await?;
    }
    Ok(())
}

/// Every mail of these numbers is there once, byte for byte, and no other.
pub async fn expect_mails(cluster: &ScratchCluster, count: u64) -> anyhow::Result<()> {
    let client = trial::client(cluster, Duration::from_secs(20))?;
    mail::expect_inbox(&client, ADDRESS, count, local_cluster::mail::mixed).await
}

/// The files of DB1's log or state on a node, the largest first.
pub fn files_of(cluster: &ScratchCluster, node: &str, part: &str) -> anyhow::Result<Vec<PathBuf>> {
    let copies = node::copies_of(cluster, node, "DB1")?;
    let files = files_below(&copies)?;
    let inside = |path: &&PathBuf| path.components().any(|name| name.as_os_str() == part);
    Ok(files.iter().filter(inside).cloned().collect())
}

/// The file of a node's log or state that holds mail, and where the first one lies in it. A log's body files are left
/// out, because their damage fails no copy.
fn mail_in(cluster: &ScratchCluster, node: &str, part: &str) -> anyhow::Result<(PathBuf, u64)> {
    let is_meant = |file: &PathBuf| part != "log" || name(file).ends_with(".seg");
    for file in files_of(cluster, node, part)?.into_iter().filter(is_meant) {
        if let Some(at) = find_mail(&file)? {
            return Ok((file, at));
        }
    }
    anyhow::bail!("no file below {part} of {node} holds mail")
}

/// A cluster with mail in it, one passive node of which is killed, damaged, and started again; its
/// copy must be Failed, all mail there, and new mail accepted.
async fn expect_failed_copy(
    damage: impl Fn(&ScratchCluster, &str) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    deliver(&cluster, 0..200).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    let victim = ask::passive(&cluster, "DB1")?;
    cluster.kill(&victim)?;
    damage(&cluster, &victim)?;
    cluster.restart(std::slice::from_ref(&victim)).await?;
    let status = ask::wait_failed(&cluster, &victim, Duration::from_secs(30))?;
    deliver(&cluster, 200..300).await?;
    expect_mails(&cluster, 300).await?;
    // Nobody has to do anything: a new copy is built from a sound one.
    let before = ask::copy(&status, "DB1", &victim)["replica_id"].as_u64();
    ask::wait_rebuilt(&cluster, &victim, before)?;
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bit_flip_in_the_log_of_a_passive_copy_fails_it_and_nothing_else() -> anyhow::Result<()> {
    expect_failed_copy(|cluster, victim| {
        let (file, at) = mail_in(cluster, victim, "log")?;
        flip_bit(&file, at)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_truncated_log_segment_of_a_passive_copy_fails_it_and_nothing_else() -> anyhow::Result<()>
{
    expect_failed_copy(|cluster, victim| {
        let (file, at) = mail_in(cluster, victim, "log")?;
        cut(&file, at)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_bodies_of_a_missing_log_file_are_repaired_and_the_copy_stays() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    deliver(&cluster, 0..200).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    let victim = ask::passive(&cluster, "DB1")?;
    let replica = |cluster: &ScratchCluster| {
        anyhow::Ok(ask::copy(&ask::status(cluster)?, "DB1", &victim)["replica_id"].clone())
    };
    let (before, files) = (replica(&cluster)?, files_of(&cluster, &victim, "log")?);
    cluster.kill(&victim)?;
    let file = files.iter().find(|path| name(path).ends_with(".body"));
    std::fs::remove_file(file.context("large mails lie in a body file")?)?;
    cluster.restart(std::slice::from_ref(&victim)).await?;
    deliver(&cluster, 200..300).await?;
    super::sent::activate(&cluster, &victim)?;
    expect_mails(&cluster, 300).await?;
    ensure!(cluster::damage::repairs(&cluster, &victim)? > 0 && replica(&cluster)? == before);
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bit_flip_in_the_table_of_contents_of_a_state_fails_the_copy_and_nothing_else()
-> anyhow::Result<()> {
    expect_failed_copy(|cluster, victim| {
        let manifests = files_of(cluster, victim, "state")?;
        let is_manifest = |path: &&PathBuf| name(path).starts_with("MANIFEST");
        let of_mail = |path: &&PathBuf| !path.to_string_lossy().contains("trash");
        let mut damaged = 0;
        for manifest in manifests.iter().filter(is_manifest).filter(of_mail) {
            flip_bit(manifest, std::fs::metadata(manifest)?.len() / 2)?;
            damaged += 1;
        }
        ensure!(damaged > 0, "no manifest below {manifests:?}");
        Ok(())
    })
    .await
}

/// What lies in a table is found damaged when it is read, and only the active copy is read from.
#[tokio::test(flavor = "multi_thread")]
async fn a_bit_flip_in_a_mail_of_the_state_fails_the_copy_that_reads_it_and_another_answers()
-> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    deliver(&cluster, 0..200).await?;
    // Otherwise the indexer could find the damage first.
    ask::wait_indexed(&cluster, "DB1")?;
    let victim = ask::passive(&cluster, "DB1")?;
    // A node that ends in good order has flushed its states.
    ensure!(cluster.stop(&victim)?, "{victim} had to be killed");
    let files = files_of(&cluster, &victim, "state")?;
    let of_kind = |kind: &'static str| {
        move |path: &&PathBuf| path.extension().is_some_and(|suffix| suffix == kind)
    };
    let bodies = files.iter().find(of_kind("blob")).or(files.iter().find(of_kind("sst")));
    let bodies = bodies.context("the state has tables")?;
    flip_bit(bodies, std::fs::metadata(bodies)?.len() / 2)?;
    cluster.restart(std::slice::from_ref(&victim)).await?;
    let status = ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    let before = ask::copy(&status, "DB1", &victim)["replica_id"].as_u64();
    // Its gate opens a moment after its start, and what the others heard of it is older.
    let activate = || cluster.dagctl(["db", "move", "DB1", "--to", &victim]);
    wait::for_success(Duration::from_secs(30), activate)?;
    expect_mails(&cluster, 200).await?;
    ask::wait_rebuilt(&cluster, &victim, before)?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    expect_mails(&cluster, 200).await
}

/// Nobody reads a passive copy, so its node does.
#[tokio::test(flavor = "multi_thread")]
async fn what_rots_in_a_passive_copy_is_found_by_reading_it_through() -> anyhow::Result<()> {
    let scratch = Scratch::shape("three-node").set("scrub.rate=64MiB").set("scrub.every=2s");
    let mut cluster = setup::with_mailbox(scratch, ADDRESS).await?;
    deliver(&cluster, 0..200).await?;
    // Otherwise the indexer could find the damage first.
    ask::wait_indexed(&cluster, "DB1")?;
    let victim = ask::passive(&cluster, "DB1")?;
    // A node that ends in good order has flushed its states.
    ensure!(cluster.stop(&victim)?, "{victim} had to be killed");
    cluster.restart(std::slice::from_ref(&victim)).await?;
    let status = ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    let before = ask::copy(&status, "DB1", &victim)["replica_id"].as_u64();
    let read = |status: &serde_json::Value| {
        ask::copies(status, "DB1").count() == 3
            && ask::copies(status, "DB1").all(|copy| copy["scrub"]["sound_at_ms"].is_u64())
    };
    ask::wait_for(&cluster, "every copy is read through", Duration::from_secs(30), read)?;
    let files = files_of(&cluster, &victim, "state")?;
    let table = files.iter().find(|path| name(path).ends_with(".sst")).context("a table")?;
    flip_bit(table, std::fs::metadata(table)?.len() / 2)?;
    ask::wait_rebuilt(&cluster, &victim, before)?;
    let log = std::fs::read_to_string(&cluster.node(&victim)?.log)?;
    ensure!(log.contains("scrub: "), "{victim} does not say how it was found");
    ask::expect_equal(&cluster, "DB1", 3)?;
    expect_mails(&cluster, 200).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bad_sector_fails_the_copy_and_a_restart_does_not_hide_it() -> anyhow::Result<()> {
    let scratch = Scratch::shape("single-node").set("scrub.every=2s");
    let mut cluster = setup::with_mailbox(scratch, ADDRESS).await?;
    deliver(&cluster, 0..1000).await?;
    ask::wait_indexed(&cluster, "DB1")?;
    let (names, within) = (cluster.names(), Duration::from_secs(60));
    ensure!(cluster.stop("n1")?, "the node had to be killed");
    let link = sickness::prepare_bad_sector(&mut cluster, "n1")?;
    cluster.restart(&names).await?;
    ask::wait_healthy(&cluster, within)?;
    let files = files_of(&cluster, "n1", "state")?;
    let table = files.iter().find(|path| name(path).ends_with(".sst")).context("a table")?;
    std::os::unix::fs::symlink(table, link)?;
    let is_found = |status: &serde_json::Value| {
        let message = ask::copy(status, "DB1", "n1")["message"].to_string();
        message.contains("scrub: ") && message.contains("Input/output error")
    };
    ask::wait_for(&cluster, "the scrub fails the copy", within, is_found)?;

    ensure!(cluster.stop("n1")?, "the node had to be killed");
    let settings = &cluster.node("n1")?.settings;
    let text = std::fs::read_to_string(settings)?;
    ensure!(text.contains(r#"every = "2s""#), "{text}");
    std::fs::write(settings, text.replace(r#"every = "2s""#, r#"every = "7d""#))?;
    cluster.restart(&names).await?;
    ask::wait_for(&cluster, "the scrub fails it again", within, is_found).map(drop)
}

/// A pass takes several times as long as the node ever runs.
#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_restarts_often_is_still_scrubbed_and_remembers_it() -> anyhow::Result<()> {
    let scratch = Scratch::shape("single-node").set("scrub.rate=256KiB").set("scrub.every=8s");
    let mut cluster = scratch.formed().await?;
    cluster.dagctl(["db", "create", "DB1"])?;
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    deliver(&cluster, 0..100).await?;
    let names = cluster.names();
    let verified = |status: &serde_json::Value| {
        ask::copies(status, "DB1").next()?["scrub"]["sound_at_ms"].as_u64()
    };
    let mut first = None;
    for _ in 0..40 {
        ensure!(cluster.stop(&names[0])?, "the node had to be killed");
        cluster.restart(&names).await?;
        let status = ask::wait_healthy(&cluster, Duration::from_secs(60))?;
        if first.is_some() {
            ensure!(verified(&status) >= first, "it is forgotten: {status}");
            return Ok(());
        }
        tokio::time::sleep(Duration::from_secs(3)).await;
        first = verified(&ask::status(&cluster)?);
    }
    anyhow::bail!("no pass ended")
}

fn name(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_torn_end_of_the_log_behind_the_last_claim_is_cut_and_the_copy_catches_up()
-> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    let victim = ask::passive(&cluster, "DB1")?;
    for round in 0..3 {
        deliver(&cluster, round * 50..(round + 1) * 50).await?;
        cluster.kill(&victim)?;
        cluster.restart(std::slice::from_ref(&victim)).await?;
    }
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    expect_mails(&cluster, 150).await.context("after three kills of a passive node")
}

/// Takes away a row of a closed copy's state, with a frame around everything that holds: no checksum
/// tells of it, nor does the digest that is kept with every command.
fn lose_a_row(cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
    let state = state_of(cluster, node)?;
    // A change of the reader's INBOX.
    let row = state.scan(&[0x19], &[0x1a], 1)?.pop().context("a change")?;
    state.write(vec![Write::Delete { key: row.0 }])?;
    Ok(state.flush()?)
}

/// The state of DB1's closed copy on a node.
fn state_of(cluster: &ScratchCluster, node: &str) -> anyhow::Result<Arc<dyn StateStore>> {
    let manifests = files_of(cluster, node, "state")?;
    let manifest = manifests.iter().find(|path| name(path) == "CURRENT").context("a state")?;
    let folder = manifest.parent().context("a state's folder")?;
    Ok(SharedResources::new(StateBudget::default())?.open(folder)?)
}

/// A copy with another history: the digest that is kept with every command is not that of the others.
#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_differs_is_told_of_without_a_command() -> anyhow::Result<()> {
    let mut cluster =
        setup::with_mailbox(Scratch::shape("three-node").set("scrub.compare=2s"), ADDRESS).await?;
    deliver(&cluster, 0..20).await?;
    let victim = ask::passive(&cluster, "DB1")?;
    ensure!(cluster.stop(&victim)?, "{victim} had to be killed");
    let state = state_of(&cluster, &victim)?;
    let key = mailbox::keys::database();
    let record = state.get(&key)?.context("a database's record")?;
    let mut record = DatabaseRecord::decode(record)?;
    record.digest_low ^= 1;
    state.write(vec![Write::Put { key, value: record.encode_to_vec().into() }])?;
    state.flush()?;
    drop(state);
    cluster.restart(std::slice::from_ref(&victim)).await?;
    let told = |status: &serde_json::Value| {
        let mut warnings = status["warnings"].as_array().into_iter().flatten();
        warnings.any(|it| it["code"] == "CONTENT_DIFFERS" && it["node"] == victim.as_str())
    };
    ask::wait_for(&cluster, "it is told of", Duration::from_secs(60), told)?;
    ops::follow(&cluster, &format!("copy reseed DB1@{victim} --follow"))?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    expect_mails(&cluster, 20).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_row_that_is_lost_behind_a_copys_back_is_found_by_comparing_deeply() -> anyhow::Result<()>
{
    let mut cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    cluster.dagctl(["mailbox", "create", "other@example.org"])?;
    deliver(&cluster, 0..50).await?;
    let deep = |cluster: &ScratchCluster| {
        let (code, said) = ask::outcome(cluster, "db verify DB1 --wait 60 --deep")?;
        anyhow::Ok((code == 0, said[0].clone()))
    };
    let (well, said) = deep(&cluster)?;
    ensure!(well && said["deep"]["compared"] == 2, "{said:#}");
    let victim = ask::passive(&cluster, "DB1")?;
    // A node that ends in good order has flushed its states.
    ensure!(cluster.stop(&victim)?, "{victim} had to be killed");
    lose_a_row(&cluster, &victim)?;
    cluster.restart(std::slice::from_ref(&victim)).await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    ask::expect_equal(&cluster, "DB1", 3).context("the kept digest does not tell of it")?;
    let (well, said) = deep(&cluster)?;
    ensure!(!well && said["equal"] == true, "{said:#}");
    let differing = said["deep"]["differing"].as_array().context("mailboxes")?;
    ensure!(differing.len() == 1 && differing[0]["address"] == ADDRESS, "{said:#}");
    ensure!(differing[0]["alone"] == serde_json::json!([victim]), "{said:#}");
    let words = cluster.try_dagctl(["db", "verify", "DB1", "--deep"])?;
    let words = String::from_utf8_lossy(&words.stdout).into_owned();
    let command = format!("dagctl copy reseed DB1@{victim}");
    ensure!(words.contains(&command), "{words}");
    ops::follow(&cluster, &format!("copy reseed DB1@{victim} --follow"))?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    let (well, said) = deep(&cluster)?;
    ensure!(well && said["deep"]["differing_count"] == 0, "{said:#}");
    expect_mails(&cluster, 50).await
}
