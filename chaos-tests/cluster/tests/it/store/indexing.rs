//! The life of the index files: every copy builds them, erases them, and survives without them.

use std::collections::BTreeSet;
use std::fs;
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use cluster::volume::Volumes;
use cluster::{ANN, ask, mail};
use dag_client::FieldMask;
use dag_client::v1::query::Condition;
use dag_client::v1::{MailboxSettings, UidSet, UpdateMailboxRequest};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::catch_up::differences;
use crate::store::damage::files_of;
use crate::store::scanner::{scan, word};
use crate::store::searched::{self, TAIL};
use crate::store::sent::{CALM, Sent, restart_with, text};

const EVE: &str = "eve@example.org";
const ERASE: &str = "db erase --apply --timeout 120";

/// Every fourth message has the word "zebra".
fn message(number: u32) -> Vec<u8> {
    let animal = if number.is_multiple_of(4) { "zebra" } else { "horse" };
    format!("From: ben@example.org\r\nSubject: {number}\r\n\r\nA {animal}.\r\n").into_bytes()
}

/// A message with one word of its own in its subject, and one in its body.
fn marked(name: &str) -> (Vec<u8>, [String; 2]) {
    let [subject, body] = ["subject", "body"].map(|at| word(&format!("{name} {at}")));
    let content = format!("From: ben@example.org\r\nSubject: {subject}\r\n\r\n{body}\r\n");
    (content.into_bytes(), [subject, body])
}

async fn deliver(sent: &mut Sent, numbers: Range<u32>) -> anyhow::Result<()> {
    sent.deliver_all(numbers.map(message), 16).await
}

pub fn index<'a>(status: &'a Value, node: &str) -> &'a Value {
    &ask::copy(status, "DB1", node)["index"]
}

fn files(cluster: &ScratchCluster, node: &str, kind: &str) -> anyhow::Result<Vec<PathBuf>> {
    let mut files = files_of(cluster, node, "index")?;
    files.retain(|file| file.extension().is_some_and(|it| it == kind));
    Ok(files)
}

/// Waits until the files of each kind on a node have all but a short tail of so many messages.
fn wait_for_files(cluster: &ScratchCluster, node: &str, messages: u32) -> anyhow::Result<()> {
    let emails =
        |file: &PathBuf| file.file_name()?.to_str()?.split('-').nth(3)?.parse::<u32>().ok();
    for kind in ["words", "summaries"] {
        ask::eventually(&format!("{node} has the {kind} of {messages} messages"), CALM, || {
            let found: u32 = files(cluster, node, kind)?.iter().filter_map(emails).sum();
            Ok(found <= messages && found + TAIL > messages)
        })?;
    }
    Ok(())
}

/// Fails unless a search finds exactly Ann's messages with this word. Returns how many messages the node read.
async fn search(sent: &Sent, term: &str) -> anyhow::Result<u32> {
    let has_term = |content: &[u8]| memchr::memmem::find(content, term.as_bytes()).is_some();
    let expected = sent.messages.iter().filter(|it| it.address == ANN && has_term(&it.content));
    let expected: BTreeSet<u32> = expected.map(|message| message.uid).collect();
    let (found, read) = searched::once(&sent.client, Condition::Body(term.into())).await?;
    ensure!(found.iter().eq(&expected), "{term}: found {found:?} instead of {expected:?}");
    Ok(read)
}

/// Removes Ann's messages up to a UID for good.
async fn expunge(sent: &mut Sent, last: u32) -> anyhow::Result<()> {
    let no_retention = UpdateMailboxRequest {
        settings: Some(MailboxSettings::default()),
        update_mask: Some(FieldMask { paths: vec!["retention_ms".into()] }),
        ..Default::default()
    };
    sent.client.update_mailbox(ANN, no_retention).await?;
    mail::expunge(&sent.client, ANN, UidSet::range(1, last)).await?;
    sent.messages.retain(|message| message.address != ANN || message.uid > last);
    Ok(())
}

/// The marked words in a node's files of one kind.
fn words_in(cluster: &ScratchCluster, node: &str, kind: &str) -> anyhow::Result<BTreeSet<String>> {
    let mut words = BTreeSet::new();
    for file in files(cluster, node, kind)? {
        words.extend(scan(&file)?.into_iter().map(|finding| finding.word));
    }
    Ok(words)
}

#[tokio::test(flavor = "multi_thread")]
async fn erasure_removes_words_and_header_fields_from_every_copy() -> anyhow::Result<()> {
    let cluster = Scratch::shape("three-node").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    ask::json(&cluster, &format!("mailbox create {EVE} --db DB1"))?;
    let [expunged, kept, purged] = ["expunged", "kept", "purged"].map(marked);
    for (address, (content, _)) in [(ANN, &expunged), (ANN, &kept), (EVE, &purged)] {
        sent.deliver(address, content.clone()).await?;
    }
    deliver(&mut sent, 0..2 * TAIL).await?;
    // One large message makes a mailbox worth its files.
    sent.deliver(EVE, text(0, 1_200_000)).await?;
    for node in cluster.names() {
        ask::eventually(&format!("{node} has indexed every word"), CALM, || {
            let (words, fields) =
                (words_in(&cluster, &node, "words")?, words_in(&cluster, &node, "summaries")?);
            Ok([&expunged, &kept, &purged].iter().all(|(_, [subject, body])| {
                words.contains(subject) && words.contains(body) && fields.contains(subject)
            }))
        })?;
    }

    expunge(&mut sent, 1).await?;
    sent.messages.retain(|message| message.address != EVE);
    mail::purge(&cluster, EVE)?;
    search(&sent, &expunged.1[1]).await?;
    ask::json(&cluster, ERASE)?;

    let mut left = scan(cluster.folder())?;
    left.retain(|finding| !kept.1.contains(&finding.word));
    ensure!(left.is_empty(), "erased content is left: {left:#?}");
    for node in cluster.names() {
        ask::eventually(&format!("{node} still has the other words"), CALM, || {
            Ok(words_in(&cluster, &node, "words")?.contains(&kept.1[1]))
        })?;
    }
    ensure!(search(&sent, "zebra").await? < TAIL, "the rewritten index is not used");
    let (_, snapshot) = crate::store::snapshots::create(&cluster, "--protect")?;
    let snapshot = PathBuf::from(snapshot["path"].as_str().context("a snapshot has a path")?);
    let in_snapshot = cluster::damage::files_below(&snapshot)?;
    let is_index = |file: &PathBuf| file.components().any(|name| name.as_os_str() == "index");
    ensure!(!in_snapshot.is_empty() && !in_snapshot.iter().any(is_index), "{in_snapshot:#?}");
    sent.expect_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_catches_up_by_difference_updates_its_index() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    let (content, secrets) = marked("missed");
    sent.deliver(ANN, content).await?;
    deliver(&mut sent, 0..100).await?;
    let away = [ask::passive(&cluster, "DB1")?];
    wait_for_files(&cluster, &away[0], 101)?;
    cluster.kill_all(&away)?;
    expunge(&mut sent, 1).await?;
    deliver(&mut sent, 100..300).await?;
    // The erasure fails for the absent node, but purges the others' logs.
    ask::within(cluster.command("db erase --apply --timeout 5".split(' ')), CALM)?;

    cluster.restart(&away).await?;
    ask::eventually("the state is replaced", CALM, || {
        Ok(!differences(&cluster, &away[0])?.is_empty())
    })?;
    wait_for_files(&cluster, &away[0], 301)?;
    ask::json(&cluster, ERASE)?;
    let left = words_in(&cluster, &away[0], "words")?;
    ensure!(secrets.iter().all(|secret| !left.contains(secret)), "{left:?}");
    crate::store::sent::activate(&cluster, &away[0])?;
    ensure!(search(&sent, "zebra").await? < TAIL, "the passive copy had no usable index");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn indexing_stops_before_mail_is_refused_and_resumes_by_itself() -> anyhow::Result<()> {
    let scratch = Scratch::shape("single-node").set("budget.disk_reserve=16MiB");
    let mut cluster = scratch.set("budget.snapshot_floor=256MiB").up().await?;
    let volumes = Volumes::give(&mut cluster).await?;
    ensure!(!matches!(volumes, Volumes::Limited), "no file system may be mounted here");
    cluster.dagctl(["dag", "create"])?;
    let mut sent = Sent::to_new_database(&cluster)?;
    volumes.leave(&cluster, "n1", 200 << 20)?;
    deliver(&mut sent, 0..200).await?;
    let status = ask::wait_for(&cluster, "the index reports the disk", CALM, |status| {
        let index = index(status, "n1");
        index["obstacle"].as_str().is_some_and(|cause| cause.contains("disk space"))
            && index["backlog_messages"] == 200
    })?;
    ensure!(index(&status, "n1")["word_bytes"] == 0, "{status:#}");
    ensure!(search(&sent, "zebra").await? == 200);
    deliver(&mut sent, 200..210).await?;

    let resume = async || {
        volumes.free(&cluster, "n1")?;
        ask::wait_for(&cluster, "the backlog is indexed", CALM, |status| {
            let index = index(status, "n1");
            index["obstacle"].is_null() && index["backlog_messages"] == 0
        })?;
        ensure!(search(&sent, "zebra").await? < TAIL);
        Ok(())
    };
    resume().await?;

    // The files are lost, and not one byte is free for their replacements.
    for file in cluster::damage::files_below(&volumes.copies(&cluster, "n1")?)? {
        if file.extension().is_some_and(|kind| kind == "words" || kind == "summaries") {
            fs::remove_file(file)?;
        }
    }
    volumes.fill(&cluster, "n1")?;
    ensure!(search(&sent, "zebra").await? == 210);
    ask::wait_for(&cluster, "the index reports the full disk", CALM, |status| {
        index(status, "n1")["obstacle"].is_string()
    })?;
    ensure!(search(&sent, "horse").await? == 210);
    resume().await?;
    ask::wait_healthy(&cluster, CALM)?;
    sent.expect_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn old_mail_is_indexed_across_crashes_and_words_can_be_turned_off() -> anyhow::Result<()> {
    const MESSAGES: u32 = 600;
    let mut cluster = Scratch::shape("single-node").formed().await?;
    let (mut sent, node) = (Sent::to_new_database(&cluster)?, cluster.names());
    deliver(&mut sent, 0..MESSAGES).await?;
    wait_for_files(&cluster, "n1", MESSAGES)?;
    let file = files(&cluster, "n1", "words")?.pop().context("a file")?;
    let mailbox = file.parent().context("a mailbox")?;

    // Earlier releases left no index. The next start is killed as soon as it has begun to write one.
    cluster.kill_all(&node)?;
    fs::remove_dir_all(mailbox.parent().context("an index")?)?;
    cluster.restart(&node).await?;
    ask::eventually("indexing has begun", CALM, || Ok(mailbox.exists()))?;
    cluster.kill_all(&node)?;
    let leftover = mailbox.join("unfinished");
    fs::write(&leftover, "the start of a file")?;
    cluster.restart(&node).await?;
    ask::eventually("the unfinished file is deleted", CALM, || Ok(!leftover.exists()))?;
    wait_for_files(&cluster, "n1", MESSAGES)?;
    ensure!(search(&sent, "zebra").await? < TAIL);
    let status = ask::wait_for(&cluster, "nothing is left to do", CALM, |status| {
        index(status, "n1")["backlog_messages"] == 0
    })?;
    ensure!(index(&status, "n1")["corrupt_files"] == 0, "{status:#}");

    restart_with(&mut cluster, &["index.words=false"]).await?;
    ask::eventually("the words are deleted", CALM, || {
        Ok(files(&cluster, "n1", "words")?.is_empty())
    })?;
    ensure!(!files(&cluster, "n1", "summaries")?.is_empty(), "the summaries are gone too");
    ensure!(search(&sent, "zebra").await? == MESSAGES);

    // The files shrink by themselves once most of their messages are gone.
    restart_with(&mut cluster, &["index.words=true"]).await?;
    wait_for_files(&cluster, "n1", MESSAGES)?;
    expunge(&mut sent, MESSAGES - 10).await?;
    wait_for_files(&cluster, "n1", TAIL - 1)?;
    search(&sent, "zebra").await.map(drop)
}
