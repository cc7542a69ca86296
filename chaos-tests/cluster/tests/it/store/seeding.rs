//! Copies that are built from other copies: under load, through kills, by themselves, refused.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::damage::{files_below, find_mail, flip_bit};
use cluster::mail::deliver_one;
use cluster::trial::{Trial, now};
use cluster::{ask, mail, node, ops, trial};
use cluster::{setup, wait};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const ADDRESS: &str = "reader@example.org";

pub(crate) fn replica(cluster: &ScratchCluster, database: &str, node: &str) -> anyhow::Result<u64> {
    ask::copy(&ask::status(cluster)?, database, node)["replica_id"]
        .as_u64()
        .context("a copy has an id")
}

/// Waits until a seed has ended with this text. A seed that is still running shows its fault too, and blocks the next.
pub(crate) fn await_failure(cluster: &ScratchCluster, text: &str) -> anyhow::Result<()> {
    let has_failed = |known: &Value| {
        known["state"] == "Failed" && known["outcome"].as_str().is_some_and(|it| it.contains(text))
    };
    ask::eventually(&format!("a seed fails with `{text}`"), Duration::from_secs(90), || {
        let listed = ask::json(cluster, "ops list").unwrap_or_default();
        Ok(listed.as_array().is_some_and(|all| all.iter().any(has_failed)))
    })
}

/// Three copies that vote, all healthy and equal, and the replaced one in the trash.
fn expect_whole(cluster: &ScratchCluster, node: &str, before: u64) -> anyhow::Result<()> {
    let whole = |status: &Value| status["healthy"] == true && ask::voters(status, "DB1") == 3;
    ask::wait_for(cluster, "three healthy voters", Duration::from_secs(60), whole)?;
    ask::expect_equal(cluster, "DB1", 3)?;
    let after = replica(cluster, "DB1", node)?;
    ensure!(after > before, "replica {after} on {node} has no new id after {before}");
    let folder = node::copies_of(cluster, node, "DB1")?;
    let old = folder.join("trash").join(format!("gen-1-{before}"));
    wait::until(Duration::from_secs(20), || {
        wait::expect(old.exists(), || format!("{} is not in the trash", old.display()))
    })?;
    let staged = folder.join(format!("seed-{after}"));
    ensure!(!staged.exists(), "{} is left", staged.display());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removed_copy_keeps_no_checkpoint_of_the_seeds_that_it_served() -> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    ask::json(&cluster, "copy reseed DB1@n2 --from n3 --whole --follow")?;
    let checkpoints = node::copies_of(&cluster, "n3", "DB1")?.join("seed-source");
    ensure!(checkpoints.exists());
    super::sent::insist(&cluster, "copy remove DB1@n3")?;
    wait::until(Duration::from_secs(150), || wait::expect(!checkpoints.exists(), || "they stay"))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sound_copy_is_reseeded_under_load_and_nothing_is_lost_or_doubled() -> anyhow::Result<()>
{
    let (trial, work) = Trial::under_load(
        "three-node",
        &["DB1"],
        "a_sound_copy_is_reseeded_under_load",
        "reseeded",
    )
    .await?;
    let from = now();
    let target = ask::passive(&trial.cluster, "DB1")?;
    let before = replica(&trial.cluster, "DB1", &target)?;
    ops::follow(&trial.cluster, &format!("copy reseed DB1@{target} --follow"))?;
    work.progress(100, Duration::from_secs(30)).await?;
    trial.fault("reseeded", std::slice::from_ref(&target), from, Some(now()))?;
    expect_whole(&trial.cluster, &target, before)?;
    // The new copy can become active, and serves.
    trial.cluster.dagctl(["db", "move", "DB1", "--to", target.as_str()])?;
    trial.end(work).await
}

/// Mails that do not compress, so that a slow seed takes a while.
pub(crate) async fn fill(cluster: &ScratchCluster, mails: u64) -> anyhow::Result<()> {
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    deliver(cluster, 0..mails).await
}

async fn deliver(cluster: &ScratchCluster, numbers: std::ops::Range<u64>) -> anyhow::Result<()> {
    let client = trial::client(cluster, Duration::from_secs(20))?;
    for number in numbers {
        let content = noise(number);
        deliver_one(&client, format!("mail-{number}"), ADDRESS, content).await?;
    }
    Ok(())
}

fn noise(number: u64) -> Vec<u8> {
    crate::store::sent::noise(number, 257_000)
}

pub(crate) async fn every_mail_is_there(
    cluster: &ScratchCluster,
    mails: u64,
) -> anyhow::Result<()> {
    let client = trial::client(cluster, Duration::from_secs(20))?;
    mail::expect_inbox(&client, ADDRESS, mails, noise).await
}

/// Whom a kill in the middle of a seed hits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    Source,
    Target,
    ControlLeader,
}

/// A slow seed, one node of which is killed in the middle and started again; it must end with a
/// whole copy, and without receiving everything twice.
async fn expect_resumed(victim: Victim) -> anyhow::Result<()> {
    const MAILS: u64 = 80;
    let mut cluster = setup::with_database(Scratch::shape("three-node")).await?;
    fill(&cluster, MAILS).await?;
    let target = ask::passive(&cluster, "DB1")?;
    let before = replica(&cluster, "DB1", &target)?;
    let number = ops::begin(&cluster, &format!("copy reseed DB1@{target} --whole --limit 3MB/s"))?;
    let halfway = |status: &Value| {
        let seed = &ask::copy(status, "DB1", &target)["seed"];
        seed["phase"] == "Copying" && seed["source"].is_string()
    };
    let status = ask::wait_for(&cluster, "it copies", Duration::from_secs(30), halfway)?;
    std::thread::sleep(Duration::from_secs(2));
    let source = &ask::copy(&status, "DB1", &target)["seed"]["source"];
    let source = source.as_str().context("a source has a name")?.to_owned();
    let killed = match victim {
        Victim::Source => source,
        Victim::Target => target.clone(),
        Victim::ControlLeader => status["control_leader"].as_str().context("a leader")?.to_owned(),
    };
    let shown = ops::show(&cluster, number)?;
    ensure!(shown["state"] == "Running", "it was over before the kill: {shown}");
    cluster.kill(&killed)?;
    std::thread::sleep(Duration::from_secs(2));
    cluster.restart(std::slice::from_ref(&killed)).await?;
    let done = ops::wait_ended(&cluster, number, Duration::from_secs(120))?;
    ensure!(done["state"] == "Done", "{victim:?} killed: {done}");
    expect_whole(&cluster, &target, before)?;
    every_mail_is_there(&cluster, MAILS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_goes_on_from_another_source_when_its_source_is_killed() -> anyhow::Result<()> {
    expect_resumed(Victim::Source).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_goes_on_where_it_was_when_its_target_is_killed() -> anyhow::Result<()> {
    expect_resumed(Victim::Target).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_seed_goes_on_when_the_leader_of_control_is_killed() -> anyhow::Result<()> {
    expect_resumed(Victim::ControlLeader).await
}

/// The log waits for a checkpoint only while a seed is under way. A copy built from one that the log has
/// left behind would be sent whole once more, as a snapshot.
#[tokio::test(flavor = "multi_thread")]
async fn a_later_seed_takes_what_its_source_has_by_then() -> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let (source, target) = (ask::active(&cluster, "DB1")?, ask::passive(&cluster, "DB1")?);
    let reseed = format!("copy reseed DB1@{target} --whole --from {source} --follow");
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    for mails in [0..10, 10..20] {
        deliver(&cluster, mails).await?;
        ops::follow(&cluster, &reseed)?;
    }
    let written = std::fs::read_to_string(&cluster.node(&source)?.log)?;
    let taken = written.lines().filter(|line| line.contains("checkpoint taken")).count();
    ensure!(taken == 2, "two seeds, one after the other, began at {taken} checkpoints");
    ask::expect_equal(&cluster, "DB1", 3)?;
    every_mail_is_there(&cluster, 20).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_seed_leaves_the_old_copy_and_no_files() -> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    fill(&cluster, 40).await?;
    let target = ask::passive(&cluster, "DB1")?;
    let before = replica(&cluster, "DB1", &target)?;
    let number = ops::begin(&cluster, &format!("copy reseed DB1@{target} --whole --limit 1MB/s"))?;
    std::thread::sleep(Duration::from_secs(2));
    cluster.dagctl(["ops", "cancel", &number.to_string()])?;
    let over = ops::wait_ended(&cluster, number, Duration::from_secs(20))?;
    ensure!(over["state"] == "Cancelled", "{over}");
    ask::wait_healthy(&cluster, Duration::from_secs(30))?;
    ensure!(replica(&cluster, "DB1", &target)? == before);
    ask::expect_equal(&cluster, "DB1", 3)?;
    let folder = cluster.node(&target)?.folder.join("copies");
    let staged = |path: &PathBuf| path.to_string_lossy().contains("/seed-");
    wait::until(Duration::from_secs(20), || {
        wait::expect(!files_below(&folder)?.iter().any(staged), || "files of the seed are left")
    })
}

/// What is followed goes on by itself: giving up early says so, and silent nodes are asked again.
#[tokio::test(flavor = "multi_thread")]
async fn a_seed_is_followed_for_its_time_and_over_the_loss_of_every_node() -> anyhow::Result<()> {
    let mut cluster = setup::with_database(Scratch::shape("three-node")).await?;
    fill(&cluster, 10).await?;
    let target = ask::passive(&cluster, "DB1")?;
    let seed = format!("copy reseed DB1@{target} --whole --limit 1MB/s");
    let wait = format!("ops wait {} --timeout 1", ask::json(&cluster, &seed)?["operation"]);
    let early = cluster.try_dagctl(wait.split_whitespace())?;
    let words = String::from_utf8_lossy(&early.stderr).into_owned();
    ensure!(early.status.code() == Some(5) && words.contains("dagctl ops wait"), "{words}");
    let number = words.split_whitespace().last().context("its number")?;
    let following = ask::begin(&cluster, &format!("ops wait {number} --timeout 120"))?;
    std::thread::sleep(Duration::from_secs(1));
    let all = cluster.names();
    cluster.kill_all(&all)?;
    std::thread::sleep(Duration::from_secs(1));
    cluster.restart(&all).await?;
    let output = following.wait_with_output()?;
    ensure!(output.status.success(), "{output:?}");
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_are_added_and_removed_with_the_votes_that_their_number_asks_for()
-> anyhow::Result<()> {
    let cluster = setup::with_databases(Scratch::shape("three-node"), "DB1 --copies n1,n2").await?;
    fill(&cluster, 5).await?;
    let voters = |wanted: usize, copies: usize| {
        move |status: &Value| {
            let found = (ask::voters(status, "DB1"), ask::copies(status, "DB1").count());
            status["healthy"] == true && found == (wanted, copies)
        }
    };
    let within = Duration::from_secs(60);
    ask::wait_for(&cluster, "two voters", within, voters(2, 2))?;
    ops::follow(&cluster, "copy add DB1@n3 --follow")?;
    ask::wait_for(&cluster, "three voters", within, voters(3, 3))?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    // The group itself has them too: one of three may be lost.
    cluster.dagctl(["db", "move", "DB1", "--to", "n3"])?;
    cluster.dagctl(["copy", "remove", "DB1@n1"])?;
    ask::wait_for(&cluster, "two voters again", within, voters(2, 2))?;
    ask::expect_equal(&cluster, "DB1", 2)?;
    ask::refused_with(&cluster, "copy remove DB1@n3", "not-active")?;
    ops::follow(&cluster, "copy add DB1@n1 --follow")?;
    ask::wait_for(&cluster, "three voters again", within, voters(3, 3))?;
    every_mail_is_there(&cluster, 5).await
}

#[tokio::test(flavor = "multi_thread")]
async fn seeds_that_make_no_sense_are_refused_by_check_value_and_limit() -> anyhow::Result<()> {
    let mut cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let (active, passive) = (ask::active(&cluster, "DB1")?, ask::passive(&cluster, "DB1")?);
    let before = ask::json(&cluster, "ops list")?;
    for (command, check) in [
        (format!("copy reseed DB1@{active}"), "not-active"),
        (format!("copy seed DB1@{passive}"), "copy-not-sound"),
        (format!("copy add DB1@{passive}"), "copy-absent"),
        (format!("copy reseed DB1@{passive} --from {passive}"), "path-differs"),
        (format!("copy remove DB1@{active}"), "not-active"),
        (format!("copy reseed DB2@{passive}"), "perhaps DB1"),
        ("copy reseed DB1@n9".to_owned(), "known nodes: n1, n2, n3"),
        (format!("copy reseed DB1@{passive} --limit 0MB/s"), "invalid rate"),
        ("copy reseed DB1".to_owned(), "DATABASE@NODE"),
    ] {
        ask::refused_with(&cluster, &command, check)?;
    }
    let third = cluster.names().into_iter().find(|node| *node != active && *node != passive);
    let third = third.context("three nodes")?;
    cluster.kill(&third)?;
    let lost = |status: &Value| {
        ask::copy_status(status, "DB1", &third).is_some_and(|status| status == "ServiceDown")
    };
    ask::wait_for(&cluster, "a node is lost", Duration::from_secs(30), lost)?;
    for (command, check) in [
        (format!("copy reseed DB1@{passive}"), "majority"),
        (format!("copy remove DB1@{passive}"), "majority"),
        (format!("copy reseed DB1@{third}"), "target-reachable"),
        (format!("copy reseed DB1@{passive} --from {third}"), "majority"),
    ] {
        ask::refused_with(&cluster, &command, check)?;
    }
    ensure!(ask::json(&cluster, "ops list")? == before, "a refusal began an operation");
    Ok(())
}

/// Flips a bit in a record of a copy's log, which its next start finds, and one in a mail of its state.
fn rot(cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
    /// In the header of the second batch.
    const RECORD: u64 = 4096 + 10;
    let copies = node::copies_of(cluster, node, "DB1")?;
    let files = files_below(&copies)?;
    let segments = files.iter().filter(|file| file.extension().is_some_and(|it| it == "seg"));
    flip_bit(segments.min().context("the log has a segment")?, RECORD)?;
    for file in files {
        let inside = file.components().any(|name| name.as_os_str() == "state");
        if inside && let Some(at) = find_mail(&file)? {
            return flip_bit(&file, at);
        }
    }
    anyhow::bail!("no file of the state of {node} holds mail")
}

/// A cluster with mails in it, and a passive node whose copy is Failed: its log does not hold, one
/// mail of its state rotted, and it lacks what was delivered last.
async fn with_failed_copy(mails: u64, more: u64) -> anyhow::Result<(ScratchCluster, String, u64)> {
    let mut cluster = setup::with_database(Scratch::shape("three-node")).await?;
    fill(&cluster, mails).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    let victim = ask::passive(&cluster, "DB1")?;
    let before = replica(&cluster, "DB1", &victim)?;
    // A node that ends in good order has flushed its states.
    ensure!(cluster.stop(&victim)?, "{victim} had to be killed");
    rot(&cluster, &victim)?;
    deliver(&cluster, mails..mails + more).await?;
    cluster.restart(std::slice::from_ref(&victim)).await?;
    Ok((cluster, victim, before))
}

/// The bytes that a seed which is over was sent, and those that the old copy spared it.
fn by_delta(shown: &Value) -> anyhow::Result<(u64, u64)> {
    let outcome = shown["steps"][0]["outcome"].as_str().context("a step has an outcome")?;
    let (_, said) = outcome.split_once("by delta: ").with_context(|| outcome.to_owned())?;
    let number = |text: &str| -> anyhow::Result<u64> {
        Ok(text.split(' ').next().context("a number")?.parse()?)
    };
    let (sent, spared) = said.split_once(" bytes were sent, ").with_context(|| said.to_owned())?;
    Ok((number(sent)?, number(spared)?))
}

/// Every mail of the copy on this node, which becomes the active one.
async fn its_mails_are_whole(
    cluster: &ScratchCluster,
    node: &str,
    mails: u64,
) -> anyhow::Result<()> {
    cluster.dagctl(["db", "move", "DB1", "--to", node])?;
    every_mail_is_there(cluster, mails).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_copy_is_built_anew_of_itself_and_is_sent_only_what_it_lacks() -> anyhow::Result<()>
{
    const MAILS: u64 = 120;
    const MORE: u64 = 10;
    let (cluster, victim, before) = with_failed_copy(MAILS, MORE).await?;
    ask::wait_rebuilt(&cluster, &victim, Some(before))?;
    let seeds = ops::of_kind(&cluster, "SeedCopy")?;
    let number = seeds.iter().filter_map(|known| known["operation"].as_u64()).max();
    let shown = ops::show(&cluster, number.context("a seed is an operation")?)?;
    let (sent, spared) = by_delta(&shown)?;
    // What was delivered last, and the mail that rotted.
    let changed = (MAILS..=MAILS + MORE).map(|number| noise(number).len() as u64).sum::<u64>();
    eprintln!("{sent} bytes were sent for {changed} changed; {spared} were spared");
    ensure!(sent >= changed - changed / 50, "{sent} bytes sent of {changed}: the rotten mail too?");
    ensure!(sent <= changed + changed / 5, "{sent} bytes were sent for {changed}");
    ensure!(spared >= 20 * 1_000_000, "only {spared} bytes were spared");
    expect_whole(&cluster, &victim, before)?;
    // What was built is not read back before it joins: so it is the first that is read through.
    let read = |status: &Value| ask::copy(status, "DB1", &victim)["scrub"]["sound_at_ms"].is_u64();
    let status = ask::wait_for(&cluster, "it is read through", Duration::from_secs(60), read)?;
    let passed = status["copies"].as_array().into_iter().flatten();
    let passed = passed.filter(|copy| copy["scrub"]["sound_at_ms"].is_u64()).count();
    ensure!(passed == 1, "{passed} copies were read through, and one was built: {status}");
    its_mails_are_whole(&cluster, &victim, MAILS + MORE).await?;
    // A sound copy that goes on meanwhile gives what it has too, unless that is not wanted.
    let target = ask::passive(&cluster, "DB1")?;
    for (command, delta) in [("", true), (" --whole", false)] {
        let number = ops::begin(&cluster, &format!("copy reseed DB1@{target}{command}"))?;
        let done = ops::wait_done(&cluster, number, Duration::from_secs(60))?;
        ensure!(by_delta(&done).is_ok() == delta, "{done}");
        if delta {
            let (sent, _) = by_delta(&done)?;
            ensure!(sent < 1_000_000, "{sent} bytes were sent for nothing");
        }
        ask::wait_healthy(&cluster, Duration::from_secs(30))?;
    }
    ask::expect_equal(&cluster, "DB1", 3)?;
    its_mails_are_whole(&cluster, &target, MAILS + MORE).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delta_goes_on_whichever_of_its_nodes_is_killed() -> anyhow::Result<()> {
    const MAILS: u64 = 60;
    const MORE: u64 = 60;
    for kind in ["target", "source", "control leader"] {
        let (mut cluster, target, before) = with_failed_copy(MAILS, MORE).await?;
        ask::wait_failed(&cluster, &target, Duration::from_secs(30))?;
        let number = ops::begin(&cluster, &format!("copy seed DB1@{target} --limit 1500KB/s"))?;
        let copies = |status: &Value| {
            let seed = &ask::copy(status, "DB1", &target)["seed"];
            seed["phase"] == "Copying" && seed["way"] == "Delta"
        };
        ask::wait_for(&cluster, "a delta", Duration::from_secs(30), copies)?;
        std::thread::sleep(Duration::from_secs(3));
        let status = ask::status(&cluster)?;
        let word = match kind {
            "target" => Some(target.as_str()),
            "source" => ask::copy(&status, "DB1", &target)["seed"]["source"].as_str(),
            _ => status["control_leader"].as_str(),
        };
        let victim = word.with_context(|| format!("no {kind}: {status}"))?.to_owned();
        let shown = ops::show(&cluster, number)?;
        ensure!(shown["state"] == "Running", "it was over before the kill: {shown}");
        cluster.kill(&victim)?;
        std::thread::sleep(Duration::from_secs(1));
        cluster.restart(std::slice::from_ref(&victim)).await?;
        let done = ops::wait_ended(&cluster, number, Duration::from_secs(120))?;
        ensure!(done["state"] == "Done", "{kind}: {done}");
        let (sent, spared) = by_delta(&done)?;
        eprintln!("{kind} {victim} killed: {sent} bytes were sent, {spared} spared");
        expect_whole(&cluster, &target, before)?;
        ask::wait_healthy(&cluster, Duration::from_secs(30))?;
        ask::expect_equal(&cluster, "DB1", 3)?;
        its_mails_are_whole(&cluster, &target, MAILS + MORE).await?;
    }
    Ok(())
}
