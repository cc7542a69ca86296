//! The sample stores of released versions open under faults, and can be maintained afterwards.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::mail::deliver_one;
use cluster::sites::{ALPHA, BETA};
use cluster::{ANN, ask, mail, node, wait};
use dag_client::v1::FieldText;
use dag_client::v1::query::Condition;
use dag_client::{Append, Client};
use dag_types::{DagVersion, ReadableVersions};
use local_cluster::mail::mixed;

use crate::store::samples::{self, EVE, PATIENCE, Sample, expect_same, numbered, shown, without};
use crate::store::scanner::{scan, word};
use crate::store::{compression, searched};

const DEFAULT_RETENTION_MS: u64 = 14 * 24 * 3_600_000;

fn is_raised_at_start(name: &str) -> bool {
    samples::version_of(name) < DagVersion::SERVING.0
}

#[tokio::test(flavor = "multi_thread")]
async fn every_store_opens_with_one_node_absent() -> anyhow::Result<()> {
    samples::for_each(|_| true, opens_with_one_node_absent).await
}

async fn opens_with_one_node_absent(mut sample: Sample) -> anyhow::Result<()> {
    // These nodes leave every group its majority.
    let spare = sample.cluster.names().into_iter().find(|name| name == "n3" || name == "a2");
    let absent = sample.late_node().or(spare).context("no node can be absent")?;
    sample.start(Some(&absent)).await?;
    sample.expect_content().await?;
    sample.deliver_to_all().await?;
    let before = shown(&sample.client, &sample.addresses()).await?;
    sample.start(None).await?;
    sample.expect_equal_copies()?;
    expect_same(&shown(&sample.client, &sample.addresses()).await?, &before)
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_are_killed_during_the_raise() -> anyhow::Result<()> {
    samples::for_each(is_raised_at_start, opens_after_kills).await
}

/// The raise follows the election of a control leader, so the kills come ever later after that.
async fn opens_after_kills(mut sample: Sample) -> anyhow::Result<()> {
    let names = sample.cluster.names();
    sample.start(None).await?;
    for delay_ms in [0, 50, 200, 600] {
        node::crash_all(&mut sample.cluster).await?;
        let leader = ask::control_leader(&sample.cluster)?;
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        sample.cluster.kill(&leader)?;
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
    }
    sample.cluster.kill_all(&names)?;
    sample.start(None).await?;
    sample.expect_content().await?;
    sample.deliver_to_all().await?;
    sample.expect_equal_copies()
}

#[tokio::test(flavor = "multi_thread")]
async fn one_node_recovers_a_dag_that_is_not_raised_yet() -> anyhow::Result<()> {
    let is_chosen = |name: &str| is_raised_at_start(name) && name.matches('-').count() == 1;
    samples::for_each(is_chosen, async |mut sample| {
        sample.cluster.restart(&["n1".to_owned()]).await?;
        let command = "dag recover --lost n2,n3 --timeout 90";
        let plan = wait::for_success(PATIENCE, || ask::plan(&sample.cluster, command))?;
        let token = plan["token"].as_str().context("a plan has a token")?;
        let done = ask::json(&sample.cluster, &format!("{command} --apply {token}"))?;
        ensure!(done["active"] == true, "{done:#}");
        sample.expect_serving_version()?;
        expect_all_messages(&sample).await?;
        sample.start(None).await?;
        sample.expect_equal_copies()?;
        expect_all_messages(&sample).await
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_activated_in_a_dag_that_is_not_raised_yet() -> anyhow::Result<()> {
    let is_chosen = |name: &str| is_raised_at_start(name) && name.ends_with("-merge");
    samples::for_each(is_chosen, async |mut sample| {
        sample.cluster.restart(&ALPHA.names()).await?;
        wait::for_success(PATIENCE, || ALPHA.plan(&sample.cluster, "--lost beta"))?;
        ALPHA.activate(&sample.cluster, "--lost beta")?;
        sample.expect_serving_version()?;
        sample.cluster.restart(&BETA.names()).await?;
        ALPHA.wait_for_return(&sample.cluster, BETA)?;
        sample.expect_equal_copies()?;
        expect_all_messages(&sample).await
    })
    .await
}

/// Fails unless each folder has exactly its messages. A recovery may give the last ones new numbers.
async fn expect_all_messages(sample: &Sample) -> anyhow::Result<()> {
    let contents = |shown| {
        let mut shown = without(shown, &["uid", "uid_next", "modseq", "exists", "unseen"]);
        for messages in samples::folders(&mut shown).filter_map(|it| it["messages"].as_array_mut())
        {
            messages.sort_by_key(|message| message["blake3"].to_string());
        }
        shown
    };
    let found = sample.without_merged(shown(&sample.client, &sample.addresses()).await?)?;
    expect_same(&contents(found), &contents(sample.expected.clone()))
}

#[tokio::test(flavor = "multi_thread")]
async fn old_mail_is_indexed_and_compressed_at_the_newest_version() -> anyhow::Result<()> {
    samples::for_each(|_| true, is_maintained).await
}

async fn is_maintained(mut sample: Sample) -> anyhow::Result<()> {
    sample.start(None).await?;
    sample.expect_content().await?;
    sample.expect_equal_copies()?;
    let addresses = sample.addresses();
    let is_compressed = sample.version >= 3;
    let had_no_retention = sample.version < 3;
    let Sample { cluster, client, .. } = &mut sample;
    old_mail_is_indexed(client).await?;
    let mut before = shown(client, &addresses).await?;
    let raised = ask::json(cluster, "dag version --raise --skip newer-clients")?;
    ensure!(raised["dag_version"] == ReadableVersions::OURS.newest.0, "{raised}");
    node::crash_all(cluster).await?;
    for address in &addresses {
        wait::for_success(PATIENCE, || {
            let mailbox = ask::json(cluster, &format!("mailbox show {address}"))?;
            ensure!(mailbox["retention_ms"] == DEFAULT_RETENTION_MS, "{mailbox:#}");
            Ok(())
        })?;
    }
    // A mailbox that had no retention period counts the new one as a change.
    let raised = shown(client, &addresses).await?;
    if had_no_retention {
        for address in &addresses {
            before[address]["modseq"] = raised[address]["modseq"].clone();
        }
    }
    expect_same(&raised, &before).context("after the raise")?;
    let compressed = compression::compress(cluster, "")?;
    ensure!(is_compressed || compressed > 0, "no message was compressed");
    expect_same(&shown(client, &addresses).await?, &before).context("after the compression")?;
    sample.expect_equal_copies()
}

/// The copy builds whatever index the sample lacks. Both kinds of files then answer without reading a message.
async fn old_mail_is_indexed(client: &Client) -> anyhow::Result<()> {
    // A build that runs out of time can leave a short tail without files. These messages keep old mail out of it.
    let newer = client.create_folder(ANN, "", "Newer").await?.folder_id;
    for number in 0..searched::TAIL {
        let (folder_id, content) = (newer.clone(), numbered(number.into()).into());
        client.append(ANN, Append { folder_id, content, ..Append::default() }).await?;
    }
    let folder_id = client.inbox(ANN).await?.folder_id;
    let (mut all, mut some) = (Vec::new(), Vec::new());
    for message in client.list_all(ANN, &folder_id).await? {
        let content = client.fetch(ANN, &folder_id, message.uid).await?.content;
        all.push(message.uid);
        some.extend(memchr::memmem::find(&content, b"Subject: Matter 1").map(|_| message.uid));
    }
    ensure!(!some.is_empty() && some != all, "the sample has other subjects");
    for (name, text, expected) in [("Subject", "matter 1", some), ("To", "", all)] {
        let field = Condition::Field(FieldText { name: name.into(), text: text.into() });
        ensure!(searched::until_indexed(client, field, 0).await? == expected, "{name} {text}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn old_bodies_are_erased() -> anyhow::Result<()> {
    samples::for_each(|name| name.ends_with("-interrupted"), is_erased).await
}

async fn is_erased(mut sample: Sample) -> anyhow::Result<()> {
    let secret = word(EVE);
    let files_with_secret = |sample: &Sample| -> anyhow::Result<BTreeSet<_>> {
        let findings = scan(sample.cluster.folder())?.into_iter();
        Ok(findings.filter(|it| it.word == secret).map(|it| it.file).collect())
    };
    let files = files_with_secret(&sample)?;
    let kind = if sample.version <= 2 { "blob" } else { "body" };
    ensure!(files.iter().any(|file| file.extension().is_some_and(|it| it == kind)), "{files:#?}");
    sample.start(None).await?;
    sample.expect_content().await?;
    sample.expect_equal_copies()?;
    // Expiry has not advanced since the sample was recorded, and an erasure waits for it.
    ask::json(&sample.cluster, "dag time --accept")?;
    mail::purge(&sample.cluster, EVE)?;
    let erase = || ask::json(&sample.cluster, "db erase --apply --timeout 120");
    // A scheduled snapshot may have been taken before the purge. The manual says to delete it, and to erase again.
    let erased = erase()?;
    for snapshot in ask::items(&erased["snapshots"]) {
        let command = snapshot["command"].as_str().context("a command")?;
        ask::json(&sample.cluster, command.trim_start_matches("dagctl "))?;
    }
    if !erased["snapshots"][0].is_null() {
        erase()?;
    }
    let files = files_with_secret(&sample)?;
    ensure!(files.is_empty(), "erased content is left: {files:#?}");
    sample.expected.as_object_mut().context("mailboxes by address")?.remove(EVE);
    sample.expect_content().await?;
    sample.expect_equal_copies()
}

/// In version 1, the witness had no log of the databases.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_of_version_1_gets_the_witness_by_one_command() -> anyhow::Result<()> {
    let mut sample = Sample::unpack("version-1-witness")?;
    sample.start(None).await?;
    sample.expect_content().await?;
    sample.expect_equal_copies()?;
    let status = ask::status(&sample.cluster)?;
    ensure!(status["witness_logs"][0].is_null(), "the upgrade changed the voters: {status:#}");
    for _ in 0..2 {
        ensure!(ask::json(&sample.cluster, "db set --all --survive node")?[1]["voters"][2] == "w");
    }
    let active = ask::active(&sample.cluster, "DB1")?;
    sample.cluster.kill(&active)?;
    sample.expect_content().await?;
    deliver_one(&sample.client, "with-the-witness", ANN, mixed(0)).await?;
    sample.start(None).await?;
    sample.expect_equal_copies()
}
