//! Alpha moves mailboxes while beta is down, and is then lost. Beta's directory knows of none of these moves.

use std::time::Duration;

use anyhow::ensure;
use cluster::mail::deliver_one;
use cluster::sites::{ALPHA, BETA};
use cluster::trial::client;
use cluster::{ask, wait};
use dag_client::Client;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::mailboxes::remove_when_empty;
use crate::store::sent::insist;

pub(super) const PATIENCE: Duration = Duration::from_secs(120);
/// Each mailbox with its source and its target. Only alpha has the databases `A1` to `A3`.
const MOVES: [(&str, &str, &str); 5] = [
    ("to-alpha@example.org", "DB1", "A2"),
    ("repeated@example.org", "DB1", "A1"),
    ("within-alpha@example.org", "A1", "A2"),
    ("from-alpha@example.org", "A1", "DB1"),
    ("source-removed@example.org", "A3", "A1"),
];
/// Alpha moves it to `A1` and puts it on hold. Beta purges it, and gives its address to a new mailbox.
const PURGED: (&str, &str, &str) = ("purged@example.org", "DB1", "A1");

/// The subject's length identifies the message.
pub(super) async fn deliver(mail: &Client, address: &str, length: usize) -> anyhow::Result<u32> {
    let (id, text) = (format!("{address}-{length}"), message(length));
    Ok(deliver_one(mail, &id, address, text).await?.result.uid)
}

pub(super) fn message(length: usize) -> String {
    format!("Subject: {}\r\n\r\n", "x".repeat(length))
}

pub(super) async fn expect_messages(
    mail: &Client,
    address: &str,
    lengths: &[usize],
) -> anyhow::Result<()> {
    let wanted: Vec<_> = lengths.iter().map(|it| message(*it).len() as u64).collect();
    let end = tokio::time::Instant::now() + PATIENCE;
    loop {
        let listed = mail.list_all(address, &mail.inbox(address).await?.folder_id).await?;
        let mut sizes: Vec<_> = listed.iter().map(|it| it.size).collect();
        sizes.sort_unstable();
        if sizes == wanted {
            return Ok(());
        }
        ensure!(tokio::time::Instant::now() < end, "{address} has {sizes:?}, not {wanted:?}");
        tokio::time::sleep(Duration::from_millis(500)).await;
    }
}

pub(super) fn wait_until_listed(
    cluster: &ScratchCluster,
    address: &str,
    db: &str,
) -> anyhow::Result<()> {
    wait::until(PATIENCE, || {
        let list = ask::json(cluster, &format!("mailbox list --db {db}"))?;
        wait::expect(list.to_string().contains(address), || format!("{address} is not in {db}"))
    })
}

/// Waits until the node has a trash in this many databases.
pub(super) fn wait_until_discarded(
    cluster: &ScratchCluster,
    node: &str,
    databases: usize,
) -> anyhow::Result<()> {
    let copies = cluster.node(node)?.folder.join("copies");
    wait::until(PATIENCE, || {
        let folders = std::fs::read_dir(&copies)?.flatten();
        let found = folders.filter(|it| it.path().join("trash").exists()).count();
        wait::expect(found >= databases, || format!("{node} has discarded {found} copies"))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_that_arrived_after_a_forgotten_move_is_merged() -> anyhow::Result<()> {
    forget_moves("two-site-witness").await.map(drop)
}

/// Without a witness, beta has not heard of the removal of `A3` either.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_whose_removal_is_forgotten_returns_from_the_trash() -> anyhow::Result<()> {
    let cluster = forget_moves("two-site").await?;
    wait::until(PATIENCE, || {
        let line = BETA.wait_until(&cluster, ALPHA, "serves")?;
        let is_merged = line["merged"]["pending"].as_array().is_none_or(Vec::is_empty);
        wait::expect(is_merged, || format!("alpha is not merged: {line:#}"))
    })?;
    remove_when_empty(&cluster, "A3").await
}

async fn forget_moves(shape: &str) -> anyhow::Result<ScratchCluster> {
    let mut cluster = Scratch::shape(shape).with_changes_while_apart().formed().await?;
    cluster.dagctl(["db", "create", "DB1"])?;
    cluster.dagctl([
        "db",
        "create",
        "A1",
        "A2",
        "A3",
        "--copies",
        "a1,a2",
        "--skip",
        "both-sites",
    ])?;
    let mail = client(&cluster, PATIENCE)?;
    for (address, source, _) in MOVES.into_iter().chain([PURGED]) {
        insist(&cluster, &format!("mailbox create {address} --db {source}"))?;
        deliver(&mail, address, 1).await?;
    }
    ask::expect_equal(&cluster, "DB1", 4)?;
    ask::expect_equal(&cluster, "directory", 4)?;

    cluster.kill_all(&BETA.names())?;
    let mut lost_uid = 0;
    for (address, _, target) in MOVES.into_iter().chain([PURGED]) {
        insist(&cluster, &format!("mailbox move {address} --to {target} --no-wait"))?;
        wait_until_listed(&cluster, address, target)?;
        lost_uid = deliver(&mail, address, 2).await?;
    }
    insist(&cluster, &format!("mailbox set-quota {} --hold true", PURGED.0))?;
    remove_when_empty(&cluster, "A3").await?;
    ALPHA.nodes.iter().try_for_each(|node| wait_until_discarded(&cluster, node, 1))?;
    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;
    // The exit code reports that beta has no copy of two databases.
    let (_, apply) = BETA.plan(&cluster, "--lost alpha")?;
    ensure!(cluster.try_dagctl(apply.split_whitespace())?.status.code() == Some(4));
    for (address, ..) in &MOVES[..2] {
        deliver(&mail, address, 3).await?;
    }
    for command in [
        format!("mailbox move {} --to A1 --no-wait", MOVES[1].0),
        format!("mailbox delete {}", PURGED.0),
        format!("mailbox purge {} --apply", PURGED.0),
        format!("mailbox create {} --db DB1", PURGED.0),
    ] {
        cluster.dagctl(BETA.command(&cluster, &command)?.split_whitespace())?;
    }

    cluster.restart(&ALPHA.names()).await?;
    deliver(&mail, PURGED.0, 3).await?;
    wait_until_listed(&cluster, MOVES[1].0, "A1")?;
    for (address, ..) in &MOVES[2..] {
        ensure!(deliver(&mail, address, 3).await? > lost_uid, "{address} has reused a UID");
    }
    for (address, ..) in MOVES {
        expect_messages(&mail, address, &[1, 2, 3]).await?;
    }
    expect_messages(&mail, PURGED.0, &[3]).await?;
    wait::until(PATIENCE, || {
        let listed = ask::json(&cluster, "site unmerged")?.to_string();
        let has_both = listed.contains("missing-message") && listed.contains("purged-hold");
        wait::expect(has_both, || listed.clone())
    })?;
    remove_when_empty(&cluster, "A2").await?;
    Ok(cluster)
}
