//! A body that is bad on every copy costs one message, and one command gets it back.

use std::fs;

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::damage::{flip_bit, locate_bodies, numbered};
use cluster::front::Front;
use cluster::{ANN, ask, mail};
use dag_client::v1::{FetchMessagesRequest, SectionRequest};
use serde_json::{Value, json};
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::sent::{CALM, KIB, Sent, insist};

/// Ann's messages, whose numbers are their UIDs.
async fn deliver(sent: &mut Sent, numbers: impl IntoIterator<Item = u64>) -> anyhow::Result<()> {
    sent.deliver_all(numbers.into_iter().map(|number| numbered(number, 8 * KIB)), 1).await
}

async fn with_three_messages() -> anyhow::Result<(ScratchCluster, Sent)> {
    let cluster = Scratch::shape("three-node").set("compression=false").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    deliver(&mut sent, 1..=3).await?;
    Ok((cluster, sent))
}

/// Damages messages on these nodes, all at once so that no repair comes between.
fn damage(cluster: &ScratchCluster, nodes: &[String], numbers: &[u64]) -> anyhow::Result<()> {
    let mut places = Vec::new();
    for node in nodes {
        places.push(cluster::wait::until(CALM, || {
            let found = locate_bodies(cluster, node, "DB1")?;
            let has_all = numbers.iter().all(|number| found.contains_key(number));
            cluster::wait::expect(has_all, || format!("{node} has {found:?}")).map(|()| found)
        })?);
    }
    let mut places = places.iter().flat_map(|found| numbers.iter().map(|number| &found[number]));
    places.try_for_each(|(file, at)| flip_bit(file, *at))
}

async fn expect_damaged(sent: &Sent, uid: u32) -> anyhow::Result<()> {
    let inbox = sent.client.inbox(ANN).await?.folder_id;
    let error = sent.client.fetch(ANN, &inbox, uid).await.err().context("it was served")?;
    let check = error.problem().and_then(|problem| problem.facts.check.as_deref());
    ensure!(check == Some("body-damaged") && !error.is_retryable(), "{error}");
    Ok(())
}

fn wait_lost(cluster: &ScratchCluster, text: &str) -> anyhow::Result<Value> {
    ask::wait_for(cluster, text, CALM, |status| {
        let mut lost = ask::items(&status["warnings"]).filter(|it| it["code"] == "MESSAGE_LOST");
        lost.next().is_some_and(|it| it["message"].to_string().contains(text))
            && lost.next().is_none()
    })
}

/// The exit code of `mail repair`, and the UID and state of each message.
fn repair(
    cluster: &ScratchCluster,
    backup: Option<&Backup>,
    options: &str,
) -> anyhow::Result<(i32, Value)> {
    let words = format!("mail repair {options} -o json");
    let output = match backup {
        Some(backup) => backup.command_on(cluster, &format!("{words} --from-backup")).output()?,
        None => cluster.try_dagctl(words.split_whitespace())?,
    };
    let report: Value =
        serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    let states = ask::items(&report["messages"]).map(|it| json!([it["uid"], it["state"]]));
    Ok((output.status.code().context("an exit code")?, states.collect()))
}

#[tokio::test(flavor = "multi_thread")]
async fn reads_continue_past_a_lost_message_and_name_it() -> anyhow::Result<()> {
    let (cluster, sent) = with_three_messages().await?;
    damage(&cluster, &cluster.names(), &[2])?;
    expect_damaged(&sent, 2).await?;

    // A released gateway does not ask for the list of damaged messages, and so gets no incomplete page.
    let request = FetchMessagesRequest {
        folder_id: sent.client.inbox(ANN).await?.folder_id,
        sections: vec![SectionRequest::default()],
        ..FetchMessagesRequest::default()
    };
    ensure!(sent.client.fetch_messages(ANN, request).await.is_err());

    let front = Front::before(cluster, "")?;
    let mut ann = front.login("ann")?;
    ann.ok("SELECT INBOX")?;
    // This marks the other two as seen, which must not end the session.
    let fetched = ann.command("FETCH 1:3 BODY[]")?.join("\n");
    let has = |text: &str| fetched.contains(text);
    ensure!(has("<<1>>") && has("<<3>>") && !has("* 2 FETCH"), "{fetched:.500}");
    ensure!(has("NO [CORRUPTION] damaged messages cannot be read: UID 2;"), "{fetched:.500}");
    ann.expect("UID FETCH 2 BODY.PEEK[]", "NO [CORRUPTION]")?;
    ann.expect("FETCH 1:3 (FLAGS RFC822.SIZE)", "* 2 FETCH (FLAGS () RFC822.SIZE")?;
    for (command, result) in [
        ("SEARCH BODY \"the same\"", "* SEARCH 1 3\n"),
        ("SEARCH NOT BODY \"the same\"", "* SEARCH\n"),
        ("SORT (SUBJECT) UTF-8 ALL", "* SORT 2 1 3\n"),
        ("THREAD ORDEREDSUBJECT UTF-8 ALL", "(2)"),
    ] {
        let said = ann.ok(command)?;
        ensure!(said.contains(result) && said.contains("* NO [CORRUPTION]"), "{command}: {said}");
    }
    let decided = ann.ok("SEARCH OR UNSEEN BODY nowhere")?;
    ensure!(decided.contains("* SEARCH 2\n") && !decided.contains("CORRUPTION"), "{decided}");

    let cluster = &front.cluster;
    wait_lost(cluster, &format!("{ANN} (INBOX, UID 2)"))?;
    let page = String::from_utf8(cluster.try_dagctl(["status"])?.stdout)?;
    ensure!(page.starts_with("AT RISK: DB1 is served, but 1 message of DB1"), "{page}");
    let trace = ask::json(cluster, &format!("mail trace --mailbox {ANN}"))?;
    ensure!(ask::column(&trace, "damaged") == json!([false, true, false]), "{trace:#}");
    ensure!(repair(cluster, None, "--plan")? == (10, json!([[2, "LOST"]])));
    ensure!(repair(cluster, None, "DB1")? == (1, json!([[2, "LOST"]])));

    let snapshots = ask::json(cluster, "snapshot list DB1")?;
    let snapshot = snapshots["snapshots"][0]["snapshot_id"].as_str().context("a snapshot")?;
    for source in [String::new(), format!("--from-snapshot {snapshot}")] {
        let out = tempfile::tempdir()?;
        let into = out.path().join("inbox");
        let export = format!("mail export {ANN} {} {source}", into.display());
        ask::exits_with(cluster, &export, 1, "folder INBOX, UID 2")?;
        ensure!(fs::read(into.join("00000003.eml"))? == sent.messages[2].content);
        ensure!(fs::read_dir(&into)?.count() == 2);
    }

    // The warning follows the message, and ends when it is expunged.
    ask::json(cluster, "db create DB2")?;
    insist(cluster, &format!("mailbox move {ANN} --to DB2"))?;
    wait_lost(cluster, "1 message of DB2")?;
    expect_damaged(&sent, 2).await?;
    ann.expect("UID FETCH 3 BODY.PEEK[]", "<<3>>")?;
    ann.ok("UID STORE 2 +FLAGS (\\Deleted)")?;
    ann.ok("EXPUNGE")?;
    ask::wait_healthy(cluster, CALM).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_from_a_stopped_node_skips_only_the_damaged_message() -> anyhow::Result<()> {
    let (mut cluster, sent) = with_three_messages().await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    let bodies = locate_bodies(&cluster, "n1", "DB1")?;
    let (file, at) = bodies.get(&2).context("the second message is in no body file")?;
    cluster.stop("n1")?;
    flip_bit(file, *at)?;
    let root = cluster.node("n1")?.folder.display();
    let into = cluster.folder().join("inbox");
    let export = format!("mail export {ANN} {} --from-data-dir {root}", into.display());
    ask::exits_with(&cluster, &export, 1, &format!("{ANN}, folder INBOX, UID 2"))?;
    ensure!(fs::read(into.join("00000003.eml"))? == sent.messages[2].content);
    ensure!(fs::read_dir(&into)?.count() == 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_backup_puts_a_lost_message_back_and_continues_without_one_it_never_had()
-> anyhow::Result<()> {
    let (cluster, mut sent) = with_three_messages().await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    deliver(&mut sent, 4..=5).await?;
    damage(&cluster, &cluster.names(), &[2, 4])?;
    let ending = backup.try_once()?;
    ensure!(
        ending.code == 1 && ending.words.contains("lacks the content of 1 message"),
        "{ending:?}"
    );
    let status = ask::within(backup.command("backup status"), CALM)?;
    ensure!(status.code == 3 && status.words.contains("content of 1 message"), "{status:?}");
    let export =
        ask::within(backup.command(&format!("mail export {ANN} out --from-backup")), CALM)?;
    ensure!(export.code == 1 && export.words.contains("UID 4"), "{export:?}");
    ensure!(fs::read_dir(backup.folder().join("out"))?.count() == 4);

    expect_damaged(&sent, 2).await?;
    expect_damaged(&sent, 4).await?;
    let status = wait_lost(&cluster, "2 messages of DB1")?;
    ensure!(status.to_string().contains("dagctl mail repair --from-backup"), "{status:#}");
    ensure!(status.to_string().contains("or expunge it"), "{status:#}");
    let backed = Some(&backup);
    ensure!(repair(&cluster, backed, "--plan")? == (10, json!([[2, "IN_BACKUP"], [4, "LOST"]])));
    expect_damaged(&sent, 2).await?;
    ensure!(repair(&cluster, backed, "")? == (1, json!([[2, "REPAIRED"], [4, "LOST"]])));
    let inbox = sent.client.inbox(ANN).await?.folder_id;
    ensure!(sent.client.fetch(ANN, &inbox, 2).await?.content == sent.messages[1].content);
    ask::eventually("the repair is audited", CALM, || {
        Ok(cluster.dagctl(["events"])?.contains("put messages back"))
    })?;

    // A point with a gap restores everything else.
    mail::purge(&cluster, ANN)?;
    let restore =
        backup.command_on(&cluster, &format!("mailbox restore {ANN} --from-backup --apply"));
    let restore = ask::within(restore, CALM)?;
    ensure!(restore.code == 1 && restore.words.contains("folder INBOX, UID 4"), "{restore:?}");
    ensure!(sent.client.fetch(ANN, &inbox, 5).await?.content == sent.messages[4].content);
    expect_damaged(&sent, 4).await?;

    // The same message from elsewhere heals the lost one, and then the backup.
    let other = "bob@example.org";
    ask::json(&cluster, &format!("mailbox create {other} --db DB1"))?;
    sent.deliver(other, numbered(4, 8 * KIB)).await?;
    ensure!(repair(&cluster, None, "")? == (0, json!([])));
    ask::wait_healthy(&cluster, CALM)?;
    backup.once()?;
    let status = ask::within(backup.command("backup status"), CALM)?;
    ensure!(!status.words.contains("lacks the content"), "{status:?}");
    for node in cluster.names() {
        sent.expect_all_on(&cluster, &node).await?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_not_lost_while_a_copy_has_not_answered() -> anyhow::Result<()> {
    let (mut cluster, sent) = with_three_messages().await?;
    let absent = ask::passive(&cluster, "DB1")?;
    let present: Vec<String> = cluster.names().into_iter().filter(|it| *it != absent).collect();
    cluster.kill(&absent)?;
    damage(&cluster, &present, &[2])?;
    ask::wait_for(&cluster, "its absence", CALM, |it| ask::has_warning(it, "NODE_UNREACHABLE"))?;
    expect_damaged(&sent, 2).await?;
    let status =
        ask::wait_for(&cluster, "the wait", CALM, |it| ask::has_warning(it, "BODIES_UNREPAIRED"))?;
    ensure!(!ask::has_warning(&status, "MESSAGE_LOST"), "{status:#}");
    ensure!(repair(&cluster, None, "")? == (1, json!([[2, "AWAITED"]])));

    cluster.restart(&[absent]).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::wait_for(&cluster, "the repair", CALM, |it| !ask::has_warning(it, "BODIES_UNREPAIRED"))?;
    sent.expect_all().await
}
