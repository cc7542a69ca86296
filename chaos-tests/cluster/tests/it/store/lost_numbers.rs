//! After an accepted loss, the lost numbers are not used again, and the mail returns with its copies.

use std::collections::BTreeSet;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, ensure};
use cluster::mail::deliver_one;
use cluster::trial::client;
use cluster::{ask, mail, node, setup, wait};
use dag_client::v1::GetChangesRequest;
use dag_client::{Client, Reason};
use local_cluster::mail::mixed;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const ADDRESS: &str = "ann@example.org";
const CALM: Duration = Duration::from_secs(60);
const MAILS: u64 = 20;

/// UIDVALIDITY and UIDs of new mails.
async fn deliver(client: &Client, name: &str) -> anyhow::Result<(u32, BTreeSet<u32>)> {
    let (mut validity, mut uids) = (0, BTreeSet::new());
    for number in 0..MAILS {
        let stored =
            deliver_one(client, format!("{name}-{number}"), ADDRESS, mixed(number)).await?.result;
        (validity, _) = (stored.uid_validity, uids.insert(stored.uid));
    }
    Ok((validity, uids))
}

async fn changes(client: &Client, since_modseq: u64) -> Result<usize, dag_client::Error> {
    let request = GetChangesRequest { since_modseq, ..GetChangesRequest::default() };
    client.changes(ADDRESS, request).await.map(|answer| answer.changes.len())
}

#[tokio::test(flavor = "multi_thread")]
async fn numbers_of_lost_mail_are_given_to_nothing_else() -> anyhow::Result<()> {
    let mut cluster = setup::with_one_copy_in_beta().await?;
    cluster.dagctl(["mailbox", "create", ADDRESS, "--db", "DB1"])?;
    let mail = client(&cluster, CALM)?;
    let (validity, kept) = deliver(&mail, "kept").await?;
    let now = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    ensure!(
        now - u64::from(validity) < 600,
        "a new folder's UIDVALIDITY is its time: {validity} at {now}"
    );
    let known = mail.mailbox(ADDRESS).await?.highest_modseq;
    ask::expect_equal(&cluster, "DB1", 3)?;

    cluster.dagctl(["copy", "suspend", "DB1@b1", "--reason", "it shall lack the next mails"])?;
    let (_, lost) = deliver(&mail, "lost").await?;
    let gone = mail.mailbox(ADDRESS).await?.highest_modseq;
    cluster.kill_all(&["a1".to_owned(), "a2".to_owned()])?;
    cluster.dagctl(["copy", "resume", "DB1@b1"])?;
    let plan = super::reforming::possible(&cluster, "DB1")?;
    let token = plan["token"].as_str().context("a plan has a token")?;
    let command = format!("db reform DB1 --apply {token} --reason burnt --timeout 60");
    ensure!(ask::json(&cluster, &command)?["formed"] == true);

    let listed = mail::list_inbox(&mail, ADDRESS).await?;
    let listed: BTreeSet<u32> = listed.iter().map(|message| message.uid).collect();
    ensure!(listed == kept, "{listed:?} instead of {kept:?}");
    let (same, new) = deliver(&mail, "new").await?;
    ensure!(same == validity, "UIDVALIDITY {same} instead of {validity}");
    ensure!(new.is_disjoint(&lost) && new.is_disjoint(&kept), "{new:?}, and lost were {lost:?}");
    ensure!(changes(&mail, known).await? == new.len(), "who knew nothing of it reads on");
    let refused = changes(&mail, gone).await.err().context("a reader who knows what was lost")?;
    let reason = refused.problem().map(|problem| problem.reason);
    ensure!(reason == Some(Reason::ChangesTooOld), "{refused:?}");

    cluster.restart(&["a1".to_owned(), "a2".to_owned()]).await?;
    expect_merged(&cluster, &mail, 3 * MAILS, &lost).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_returns_after_a_restore_from_a_snapshot_is_merged() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["db", "create", "DB1", "--copies", "n1,n2"])?;
    cluster.dagctl(["mailbox", "create", ADDRESS, "--db", "DB1"])?;
    let mail = client(&cluster, CALM)?;
    deliver(&mail, "kept").await?;
    ask::expect_equal(&cluster, "DB1", 2)?;
    let taken = ask::json(&cluster, "snapshot create DB1 --node n2")?;
    let snapshot = taken["snapshot_id"].as_str().context("a snapshot has an ID")?;
    let (_, lost) = deliver(&mail, "lost").await?;
    let copies = node::copies_of(&cluster, "n2", "DB1")?;
    cluster.kill_all(&["n1".to_owned(), "n2".to_owned()])?;
    for copy in std::fs::read_dir(copies)? {
        let log = copy?.path().join("log");
        if log.is_dir() {
            std::fs::remove_dir_all(log)?;
        }
    }
    cluster.restart(&["n2".to_owned()]).await?;
    let restore = format!("db restore DB1 --from-snapshot {snapshot}");
    wait::for_success(CALM, || ask::plan(&cluster, &restore))?;
    ask::json(&cluster, &format!("{restore} --apply --timeout 60"))?;
    ask::json(&cluster, "dag accept-one-disk")?;
    deliver(&mail, "new").await?;

    cluster.restart(&["n1".to_owned()]).await?;
    expect_merged(&cluster, &mail, 3 * MAILS, &lost).await
}

/// Waits until every merge has ended. The inbox must then have `count` messages, none with a lost UID.
async fn expect_merged(
    cluster: &ScratchCluster,
    client: &Client,
    count: u64,
    lost: &BTreeSet<u32>,
) -> anyhow::Result<()> {
    ask::wait_healthy(cluster, 2 * CALM)?;
    wait::until(CALM, || {
        let sites = ask::json(cluster, "site status")?;
        let is_pending = |site: &Value| ask::items(&site["merged"]["pending"]).next().is_some();
        wait::expect(!ask::items(&sites).any(is_pending), || format!("{sites:#}"))
    })?;
    let listed = mail::list_inbox(client, ADDRESS).await?;
    ensure!(listed.len() as u64 == count, "{} messages instead of {count}", listed.len());
    ensure!(listed.iter().all(|it| !lost.contains(&it.uid)), "a lost UID was used again");
    Ok(())
}
