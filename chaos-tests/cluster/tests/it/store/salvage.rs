//! Every copy of a database is damaged, or the source of a reform or a restore is.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::damage::{files_below, files_like, flip_bit, flip_each, in_log};
use cluster::mail::deliver_one;
use cluster::{ask, mail, node, setup, trial, wait};
use dag_client::Append;
use local_cluster::mail::{dense_lines, mixed};
use serde_json::{Value, json};
use testkit::scratch::{Scratch, ScratchCluster};

use super::damage::{ADDRESS, deliver, expect_mails, files_of};

const CALM: Duration = Duration::from_secs(90);
const MAILS: u64 = 20;

async fn with_mail(shape: &str) -> anyhow::Result<ScratchCluster> {
    let cluster = setup::with_mailbox(Scratch::shape(shape), ADDRESS).await?;
    deliver(&cluster, 0..MAILS).await?;
    ask::expect_equal(&cluster, "DB1", cluster.names().len())?;
    Ok(cluster)
}

/// Flips a bit in the log entry that delivered a message.
fn damage_entry(cluster: &ScratchCluster, node: &str, number: u64) -> anyhow::Result<()> {
    let segment = files_of(cluster, node, "log")?.pop().context("a log")?;
    let found =
        in_log(segment.parent().context("a directory")?, format!("mail-{number}").as_bytes())?;
    let (file, at) = found.context("the entry is in the log")?;
    flip_bit(&file, at)
}

/// Delivers a message that goes to a body file, and returns that file.
async fn deliver_large(cluster: &ScratchCluster) -> anyhow::Result<PathBuf> {
    let client = trial::client(cluster, CALM)?;
    let text = format!("Subject: large\r\n\r\n{}", dense_lines(1, 300_000));
    deliver_one(&client, "large".to_owned(), ADDRESS, text.into_bytes()).await?;
    let is_body = |file: &PathBuf| file.extension().is_some_and(|kind| kind == "body");
    files_of(cluster, "n1", "log")?.into_iter().find(is_body).context("a body file")
}

/// Starts all nodes, and salvages DB1. Returns the plan.
async fn salvage(cluster: &mut ScratchCluster) -> anyhow::Result<Value> {
    cluster.restart(&cluster.names()).await?;
    let plan = wait::for_success(CALM, || ask::plan(cluster, "db salvage DB1"))?;
    ask::refused_with(cluster, "db salvage DB1", "loss-acknowledged")?;
    let token = plan["token"].as_str().context("a token")?;
    ask::json(cluster, &format!("db salvage DB1 --apply {token}"))?;
    Ok(plan)
}

/// Runs the recovery that the status advises, which must choose a salvage for DB1.
pub fn recover_by_salvage(cluster: &ScratchCluster) -> anyhow::Result<()> {
    let is_advised = |it: &Value| it["verdict"]["command"] == "dagctl recover --plan";
    ask::wait_for(cluster, "the advice to recover", CALM, is_advised)?;
    let plan = wait::for_success(CALM, || ask::plan(cluster, "recover"))?;
    let line = ask::items(&plan["databases"]).find(|it| it["database"] == "DB1").context("DB1")?;
    ensure!(line["source"] == "salvage" && line["findings"].is_string(), "{plan:#}");
    let token = plan["token"].as_str().context("a token")?;
    ask::json(cluster, &format!("recover --apply {token}")).map(drop)
}

/// Waits until these nodes have merged their old copies.
pub fn wait_merged(cluster: &ScratchCluster, nodes: &[String]) -> anyhow::Result<()> {
    wait::until(CALM, || {
        let (_, sites) = ask::outcome(cluster, "site status")?;
        let mut pending = ask::items(&sites).flat_map(|it| ask::items(&it["merged"]["pending"]));
        let is_done = sites.is_array() && !pending.any(|it| nodes.iter().any(|node| it == node));
        wait::expect(is_done, || format!("old copies are not merged: {sites:#}"))
    })
}

/// Each of these messages is there once, in any order, and no other.
async fn expect_once(
    cluster: &ScratchCluster,
    numbers: std::ops::Range<u64>,
) -> anyhow::Result<()> {
    let client = trial::client(cluster, CALM)?;
    let (inbox, mut found) = (client.inbox(ADDRESS).await?.folder_id, Vec::new());
    let sent: Vec<_> = numbers.clone().map(|number| (number, mixed(number))).collect();
    for listed in client.list_all(ADDRESS, &inbox).await? {
        let content = client.fetch(ADDRESS, &inbox, listed.uid).await?.content;
        found.push(sent.iter().find(|it| content == it.1).context("an altered message")?.0);
    }
    found.sort_unstable();
    ensure!(found.iter().copied().eq(numbers), "these messages are there: {found:?}");
    Ok(())
}

fn stop_all(cluster: &mut ScratchCluster) -> anyhow::Result<()> {
    cluster.names().iter().try_for_each(|name| cluster.stop(name).map(drop))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flipped_bit_in_the_tables_of_every_copy_costs_no_mail() -> anyhow::Result<()> {
    for shape in ["three-node", "single-node"] {
        let mut cluster = with_mail(shape).await?;
        let names = cluster.names();
        let folders = names.iter().map(|name| node::copies_of(&cluster, name, "DB1"));
        let folders = folders.collect::<anyhow::Result<Vec<_>>>()?;
        stop_all(&mut cluster)?;
        folders.iter().try_for_each(|folder| flip_each(folder, ".sst"))?;
        let plan = salvage(&mut cluster).await?;
        ensure!(plan["source"]["rows_lost"] == false && plan["estimated_loss"] == 0, "{plan:#}");
        ensure!(plan["no_loss_found"] == true, "{plan:#}");
        deliver(&cluster, MAILS..MAILS + 5).await?;
        expect_mails(&cluster, MAILS + 5).await?;
        ask::wait_healthy(&cluster, CALM)?;
        ask::expect_equal(&cluster, "DB1", names.len())?;
        for folder in folders {
            let is_table = |file: &PathBuf| file.extension().is_some_and(|kind| kind == "sst");
            let is_kept =
                || files_below(&folder.join("trash")).is_ok_and(|it| it.iter().any(is_table));
            wait::until(CALM, || {
                wait::expect(is_kept(), || "the damaged files are not in the trash")
            })?;
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_copy_with_newer_mail_is_preferred_to_a_stale_one() -> anyhow::Result<()> {
    let mut cluster = with_mail("three-node").await?;
    let folders =
        [node::copies_of(&cluster, "n1", "DB1")?, node::copies_of(&cluster, "n2", "DB1")?];
    cluster.kill("n3")?;
    deliver(&cluster, MAILS..MAILS + 2).await?;
    ["n1", "n2"].into_iter().try_for_each(|name| cluster.stop(name).map(drop))?;
    folders.iter().try_for_each(|folder| flip_each(folder, ".sst"))?;
    cluster.restart(&cluster.names()).await?;
    recover_by_salvage(&cluster)?;
    expect_mails(&cluster, MAILS + 2).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_to_the_flushed_part_of_the_last_log_costs_nothing() -> anyhow::Result<()> {
    let mut cluster = with_mail("single-node").await?;
    damage_entry(&cluster, "n1", 5)?;
    stop_all(&mut cluster)?;
    let plan = salvage(&mut cluster).await?;
    ensure!(plan["verdict_reason"].to_string().contains("every row and log entry"), "{plan:#}");
    expect_mails(&cluster, MAILS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_that_is_damaged_on_every_copy_costs_only_its_message() -> anyhow::Result<()> {
    let mut cluster = with_mail("three-node").await?;
    for (node, number) in [("n1", 5), ("n1", 7), ("n2", 5), ("n3", 5), ("n3", 9)] {
        damage_entry(&cluster, node, number)?;
    }
    let names = cluster.names();
    cluster.kill_all(&names)?;
    let plan = salvage(&mut cluster).await?;
    ensure!(plan["node"] == "n2" && plan["estimated_loss"] == 1, "{plan:#}");
    let client = trial::client(&cluster, CALM)?;
    mail::expect_inbox(&client, ADDRESS, MAILS - 1, |n| mixed(if n < 5 { n } else { n + 1 }))
        .await?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn logs_that_are_damaged_in_different_places_cost_no_mail() -> anyhow::Result<()> {
    let mut cluster = with_mail("three-node").await?;
    // It has no delivery ID by which the merges could recognise it.
    let client = trial::client(&cluster, CALM)?;
    let (folder_id, content) = (client.inbox(ADDRESS).await?.folder_id, mixed(MAILS).into());
    client.append(ADDRESS, Append { folder_id, content, ..Append::default() }).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    // The salvage chooses n1. Only n2 has message 5, and only n3 has message 7.
    let damage = [("n1", &[5, 7][..]), ("n2", &[3, 7, 9]), ("n3", &[5, 6, 8])];
    for (node, numbers) in damage {
        numbers.iter().try_for_each(|number| damage_entry(&cluster, node, *number))?;
    }
    let names = cluster.names();
    cluster.kill_all(&names)?;
    let plan = salvage(&mut cluster).await?;
    ensure!(plan["node"] == "n1" && plan["estimated_loss"] == 2, "{plan:#}");
    ensure!(plan["verdict_reason"].to_string().contains("merged afterwards"), "{plan:#}");
    ask::wait_healthy(&cluster, CALM)?;
    wait_merged(&cluster, &names)?;
    expect_once(&cluster, 0..MAILS + 1).await?;
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn tables_that_are_damaged_in_different_places_cost_no_mail() -> anyhow::Result<()> {
    const COUNT: u64 = 400;
    let mut cluster = with_mail("three-node").await?;
    deliver(&cluster, MAILS..COUNT).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    // A complete log would replace the tables.
    cluster.names().iter().try_for_each(|node| damage_entry(&cluster, node, 5))?;
    stop_all(&mut cluster)?;
    for (node, place) in [("n1", 3), ("n2", 4), ("n3", 5)] {
        for table in files_like(&cluster, node, "copies/16/gen-*/state/*.sst")? {
            let at = table.metadata()?.len() * place / 8;
            (at..at + 8).try_for_each(|at| flip_bit(&table, at))?;
        }
    }
    let plan = salvage(&mut cluster).await?;
    ensure!(plan["source"]["lost_messages"].as_u64() > Some(0), "{plan:#}");
    ask::wait_healthy(&cluster, CALM)?;
    wait_merged(&cluster, &cluster.names())?;
    expect_once(&cluster, 0..COUNT).await?;
    ask::expect_equal(&cluster, "DB1", 3)
}

/// The copy on b2 is stale, and that on b1 is current and damaged. If b1 has noticed that, the witness is lost too, so
/// that the control group is re-formed as by `dag recover`.
#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_merges_the_newer_mail_of_a_damaged_copy() -> anyhow::Result<()> {
    let left = ["b1", "b2"].map(String::from);
    for is_noticed in [true, false] {
        let shape = Scratch::shape("two-site-witness");
        let mut cluster = setup::with_databases(shape, "DB1 --copies a1,a2,b1,b2").await?;
        cluster.dagctl(["mailbox", "create", ADDRESS])?;
        deliver(&cluster, 0..MAILS).await?;
        ask::expect_equal(&cluster, "DB1", 4)?;
        // Without a2, every acknowledgement needs b1.
        cluster.kill_all(&["a2", "b2"].map(String::from))?;
        deliver(&cluster, MAILS..MAILS + 2).await?;
        // The running copy does not notice this.
        damage_entry(&cluster, "b1", 5)?;
        cluster.kill("a1")?;
        if is_noticed {
            cluster.kill_all(&["b1", "w"].map(String::from))?;
            cluster.restart(&left[..1]).await?;
        }
        cluster.restart(&left[1..]).await?;
        let recover =
            format!("site activate beta --lost alpha{}", if is_noticed { ",w" } else { "" });
        let recover = recover.as_str();
        let (source, failed) = if is_noticed { ("b2", json!(["b1"])) } else { ("b1", json!([])) };
        let plan = wait::for_success(CALM, || {
            let plan = ask::plan(&cluster, recover)?;
            let is_planned = |it: &Value| {
                it["database"] == "DB1" && it["node"] == source && it["failed_copies"] == failed
            };
            ensure!(ask::items(&plan["databases"]).any(is_planned), "{plan:#}");
            Ok(plan)
        })?;
        let token = plan["token"].as_str().context("a token")?;
        let mut apply = format!("{recover} --apply {token}");
        if !is_noticed {
            // The operator has not accepted the loss of the next source.
            ask::exits_with(&cluster, &apply, 4, "would lose more than the plan has stated")?;
            let plan = wait::for_success(CALM, || ask::plan(&cluster, "recover"))?;
            apply = format!("recover --apply {}", plan["token"].as_str().context("a token")?);
        }
        ask::json(&cluster, &apply)?;
        wait_merged(&cluster, &left)?;
        expect_once(&cluster, 0..MAILS + 2).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_body_in_the_last_log_costs_only_that_body() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("single-node"), ADDRESS).await?;
    let file = deliver_large(&cluster).await?;
    deliver(&cluster, 0..3).await?;
    cluster.kill("n1")?;
    flip_bit(&file, 2_000)?;
    flip_each(file.parent().and_then(|log| log.parent()).context("a copy")?, "MANIFEST")?;
    let plan = salvage(&mut cluster).await?;
    let (source, mailbox) = (&plan["source"], &plan["source"]["mailboxes"][0]);
    ensure!(plan["estimated_loss"] == 0 && source["bodies_read"] == 4, "{plan:#}");
    ensure!(mailbox["mailbox"] == ADDRESS && mailbox["bad_bodies"] == 1, "{plan:#}");
    deliver(&cluster, 3..5).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reform_gives_nothing_up_for_a_damaged_copy() -> anyhow::Result<()> {
    let mut cluster =
        setup::with_databases(Scratch::shape("three-node"), "DB1 --copies n1,n2").await?;
    cluster.dagctl(["mailbox", "create", ADDRESS])?;
    deliver(&cluster, 0..MAILS).await?;
    // The running copy does not notice this, and would be reformed automatically.
    damage_entry(&cluster, "n1", 5)?;
    cluster.kill("n2")?;
    ask::wait_failed(&cluster, "n1", CALM)?;
    let folder = node::copies_of(&cluster, "n1", "DB1")?;
    ensure!(!files_below(&folder)?.iter().any(|it| it.to_string_lossy().contains("gen-2")));
    let plan = wait::for_success(CALM, || ask::plan(&cluster, "db salvage DB1"))?;
    ensure!(plan["generation"] == 2, "{plan:#}");
    cluster.restart(&["n2".to_owned()]).await?;
    ask::wait_healthy(&cluster, CALM)?;
    expect_mails(&cluster, MAILS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_from_a_damaged_copy_keeps_its_files_for_a_salvage() -> anyhow::Result<()> {
    let mut cluster = with_mail("three-node").await?;
    // The running copy does not notice this.
    damage_entry(&cluster, "n1", 5)?;
    cluster.kill_all(&["n2".to_owned(), "n3".to_owned()])?;
    let recover = "dag recover --lost n2,n3";
    let plan = wait::for_success(CALM, || ask::plan(&cluster, recover))?;
    let token = plan["token"].as_str().context("a token")?;
    ask::refused_with(&cluster, &format!("{recover} --apply {token}"), "DB1")?;
    recover_by_salvage(&cluster)?;
    let left = trial::client(&cluster, CALM)?.inbox(ADDRESS).await?.exists;
    ensure!(left >= MAILS - 1, "{left} messages are left: {plan:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_verifies_its_snapshot_first_and_accepts_bad_bodies() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("single-node"), ADDRESS).await?;
    let body_file = deliver_large(&cluster).await?;
    let snapshot = || -> anyhow::Result<(String, PathBuf)> {
        let taken = ask::json(&cluster, "snapshot create DB1")?;
        let text = |name: &str| taken[name].as_str().map(str::to_owned).context("a text");
        Ok((text("snapshot_id")?, text("path")?.into()))
    };
    let ((damaged, files), (usable, _)) = (snapshot()?, snapshot()?);
    flip_each(&files, "MANIFEST")?;
    flip_bit(&body_file, 2_000)?;
    ask::exits_with(&cluster, &format!("snapshot verify {usable}"), 3, "is usable")?;
    deliver(&cluster, 0..1).await?;

    let log = body_file.parent().context("a directory")?;
    cluster.kill("n1")?;
    std::fs::remove_dir_all(log)?;
    cluster.restart(&cluster.names()).await?;
    let restore = |id: &str| format!("db restore DB1 --from-snapshot {id}");
    let plan = wait::for_success(CALM, || ask::plan(&cluster, &restore(&usable)))?;
    ensure!(plan["source"]["bad_bodies"] == 1, "{plan:#}");
    ask::refused_with(&cluster, &format!("{} --apply", restore(&damaged)), "source-verified")?;
    let restored = ask::json(&cluster, &format!("{} --apply", restore(&usable)))?;
    ensure!(restored["generation"] == 2, "{restored:#}");
    deliver(&cluster, 1..2).await
}
