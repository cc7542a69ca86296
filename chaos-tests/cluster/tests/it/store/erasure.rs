//! Removed mail is gone from every node's files after an erasure, and all other mail stays.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::trial::{Trial, client, now};
use cluster::{ANN, ask, mail, node};
use dag_client::FieldMask;
use dag_client::v1::{MailboxSettings, UidSet, UpdateMailboxRequest};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::catch_up::differences;
use crate::store::scanner::{Encoding, Finding, scan, word};
use crate::store::sent::{CALM, MIB, Sent, insist, restart_with, text};
use crate::store::snapshots;

const EVE: &str = "eve@example.org";
const ERASE: &str = "db erase --apply --timeout 120";
/// Bytes of padding for messages that are stored in the state's tables, with small bodies, and with large ones.
const SIZES: [usize; 3] = [0, 8_000, 200_000];

/// Words that only certain messages contain.
#[derive(Default)]
struct Secrets(BTreeSet<String>);

impl Secrets {
    /// A message with words of its own in its subject, and at both ends of its body.
    fn message(&mut self, name: &str, padding: usize) -> Vec<u8> {
        let words = ["subject", "start", "end"].map(|at| word(&format!("{name} {padding} {at}")));
        self.0.extend(words.clone());
        let [subject, start, end] = words;
        // A word is repeated because the border between two frames may divide it.
        let head = format!("From: s@example.net\r\nSubject: {subject}\r\n\r\n{start}\r\n");
        let padding = if padding > 0 { text(0, padding) } else { Vec::new() };
        [head.into_bytes(), padding, format!("{end} {end}\r\n").into_bytes()].concat()
    }

    /// Delivers such a message of each size to Eve, and one of the same size to Ann.
    async fn deliver(
        &mut self,
        sent: &mut Sent,
        name: &str,
        sizes: &[usize],
    ) -> anyhow::Result<()> {
        for size in sizes {
            sent.deliver(EVE, self.message(name, *size)).await?;
            sent.deliver(ANN, Self::default().message(&format!("{name} kept"), *size)).await?;
        }
        Ok(())
    }

    fn below(&self, folder: &Path) -> anyhow::Result<Vec<Finding>> {
        Ok(scan(folder)?.into_iter().filter(|finding| self.0.contains(&finding.word)).collect())
    }

    /// Fails unless the scanner finds every word below a folder, and returns where.
    fn expect_below(&self, folder: &Path) -> anyhow::Result<Vec<Finding>> {
        let mut found = Vec::new();
        // A copy may still be catching up, or move a word to a file that was already scanned.
        ask::eventually(&format!("every word is in {}", folder.display()), CALM, || {
            found = self.below(folder)?;
            Ok(found.iter().map(|it| &it.word).collect::<BTreeSet<_>>().len() == self.0.len())
        })?;
        Ok(found)
    }

    /// The same for every node that stores mail.
    fn expect_present(&self, cluster: &ScratchCluster) -> anyhow::Result<Vec<Finding>> {
        let mut found = Vec::new();
        for node in cluster.nodes().iter().filter(|node| !node.witness) {
            found.append(&mut self.expect_below(&node.folder)?);
        }
        Ok(found)
    }

    /// Fails if a node has one of the words anywhere but below `spared`.
    fn expect_gone(&self, cluster: &ScratchCluster, spared: Option<&Path>) -> anyhow::Result<()> {
        let mut left = self.below(cluster.folder())?;
        left.retain(|finding| spared.is_none_or(|spared| !finding.file.starts_with(spared)));
        ensure!(left.is_empty(), "erased content is left: {left:#?}");
        Ok(())
    }
}

/// Creates DB1 with mailboxes for Ann and Eve.
fn with_eve(cluster: &ScratchCluster) -> anyhow::Result<Sent> {
    let sent = Sent::to_new_database(cluster)?;
    ask::json(cluster, &format!("mailbox create {EVE} --db DB1")).map(|_| sent)
}

fn purge_eve(cluster: &ScratchCluster, sent: &mut Sent) -> anyhow::Result<()> {
    sent.messages.retain(|message| message.address != EVE);
    mail::purge(cluster, EVE)
}

/// Leaves the old copy of a passive node in its trash.
fn reseed(cluster: &ScratchCluster, secrets: &Secrets) -> anyhow::Result<()> {
    let node = ask::passive(cluster, "DB1")?;
    insist(cluster, &format!("copy reseed DB1@{node} --whole --follow --timeout 120"))?;
    let database = cluster::work::database_id(&ask::wait_healthy(cluster, CALM)?, "DB1")?;
    secrets
        .expect_below(&cluster.node(&node)?.folder.join(format!("copies/{database}/trash")))
        .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_servers_and_a_witness_erase_a_purged_mailbox() -> anyhow::Result<()> {
    let cluster = Scratch::shape("two-servers").formed().await?;
    let (mut sent, mut secrets) = (with_eve(&cluster)?, Secrets::default());
    secrets.deliver(&mut sent, "only", &SIZES).await?;
    purge_eve(&cluster, &mut sent)?;
    let plan = cluster.try_dagctl(["db", "erase"])?;
    ensure!(plan.status.code() == Some(10), "{plan:?}");
    secrets.expect_present(&cluster)?;
    ask::json(&cluster, ERASE)?;
    secrets.expect_gone(&cluster, None)?;
    ask::expect_equal(&cluster, "DB1", 2)?;
    sent.expect_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn purged_mail_leaves_logs_bodies_tables_and_trash_but_not_snapshots() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").set("compression=false").formed().await?;
    let (mut sent, mut secrets) = (with_eve(&cluster)?, Secrets::default());
    secrets.deliver(&mut sent, "plain", &SIZES).await?;
    restart_with(&mut cluster, &["compression=true"]).await?;
    secrets.deliver(&mut sent, "compressed", &SIZES).await?;
    sent.deliver(EVE, secrets.message("large", 5 * MIB)).await?;
    let mut shared = Secrets::default();
    for address in [EVE, ANN] {
        sent.deliver(address, shared.message("shared", 200_000)).await?;
    }
    ask::expect_equal(&cluster, "DB1", 3)?;
    reseed(&cluster, &secrets)?;
    let (snapshot, taken) = snapshots::create(&cluster, "--protect")?;
    let snapshot_folder = PathBuf::from(taken["path"].as_str().context("a snapshot has a path")?);
    secrets.deliver(&mut sent, "unflushed", &SIZES).await?;
    purge_eve(&cluster, &mut sent)?;

    let found = secrets.expect_present(&cluster)?;
    for encoding in [Encoding::Plain, Encoding::Zstd, Encoding::Lz4] {
        ensure!(found.iter().any(|it| it.encoding == encoding), "nothing is found in {encoding:?}");
    }
    let said = cluster.dagctl(ERASE.split(' '))?;
    ensure!(said.contains(&snapshot), "the snapshot {snapshot} is not named: {said}");
    secrets.expect_gone(&cluster, Some(&snapshot_folder))?;
    shared.expect_present(&cluster)?;
    ensure!(!secrets.below(&snapshot_folder)?.is_empty(), "the snapshot was changed");
    let verified = ask::json(&cluster, &format!("snapshot verify {snapshot}"))?;
    ensure!(verified["state"] == "Good", "{verified}");

    ask::json(&cluster, &format!("snapshot delete {snapshot} --skip snapshot-protected"))?;
    // The deleted snapshot is in the trash.
    ask::json(&cluster, ERASE)?;
    node::crash_all(&mut cluster).await?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["db", "verify", "DB1", "--deep", "--wait", "60"])?;
    sent.expect_all().await?;
    secrets.expect_gone(&cluster, None)
}

#[tokio::test(flavor = "multi_thread")]
async fn expunged_mail_is_erased_after_its_retention_unless_it_is_held() -> anyhow::Result<()> {
    const SHORT: Duration = Duration::from_secs(1);
    const HELD: &str = "held@example.org";
    const RETAINED: &str = "retained@example.org";
    let cluster = Scratch::shape("three-node").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    let (mut expired, mut kept) = (Secrets::default(), Secrets::default());
    for (address, retention, litigation_hold) in
        [(EVE, SHORT, false), (HELD, SHORT, true), (RETAINED, 86_400 * SHORT, false)]
    {
        ask::json(&cluster, &format!("mailbox create {address}"))?;
        let retention_ms = retention.as_millis() as u64;
        let request = UpdateMailboxRequest {
            settings: Some(MailboxSettings { retention_ms, litigation_hold, ..Default::default() }),
            update_mask: Some(FieldMask {
                paths: vec!["retention_ms".into(), "litigation_hold".into()],
            }),
            ..Default::default()
        };
        sent.client.update_mailbox(address, request).await?;
        let secrets = if address == EVE { &mut expired } else { &mut kept };
        for size in SIZES {
            sent.deliver(address, secrets.message(address, size)).await?;
        }
        expired.expect_present(&cluster)?;
        mail::expunge(&sent.client, address, UidSet::range(1, 3)).await?;
    }
    // The retention is the subject here, so its time has to pass.
    tokio::time::sleep(2 * SHORT).await;
    ask::json(&cluster, ERASE)?;
    expired.expect_gone(&cluster, None)?;
    kept.expect_present(&cluster)?;
    for address in [HELD, RETAINED] {
        let recovered = ask::json(&cluster, &format!("mail recover {address} --all"))?;
        ensure!(recovered["recovered"] == SIZES.len(), "{recovered}");
    }
    sent.messages.retain(|message| message.address != EVE);
    sent.messages.iter_mut().for_each(|message| message.uid += SIZES.len() as u32);
    sent.expect_all().await
}

/// This takes over a minute, because a node's first sweep is a minute after its start.
#[tokio::test(flavor = "multi_thread")]
async fn the_deadline_erases_without_a_command() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    let (mut sent, mut secrets) = (with_eve(&cluster)?, Secrets::default());
    secrets.deliver(&mut sent, "only", &SIZES).await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    reseed(&cluster, &secrets)?;
    restart_with(&mut cluster, &["erasure.deadline=10s"]).await?;
    secrets.expect_present(&cluster)?;
    purge_eve(&cluster, &mut sent)?;
    let waited = ask::eventually("the mail is erased", CALM, || {
        std::thread::sleep(Duration::from_secs(2));
        Ok(secrets.expect_gone(&cluster, None).is_ok())
    });
    secrets.expect_gone(&cluster, None).and(waited)?;
    ask::wait_healthy(&cluster, CALM)?;
    sent.expect_all().await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_is_away_keeps_no_log_alive_and_is_erased_by_a_rerun() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    let (mut sent, mut secrets) = (with_eve(&cluster)?, Secrets::default());
    secrets.deliver(&mut sent, "before", &SIZES).await?;
    secrets.expect_present(&cluster)?;
    let away = [ask::passive(&cluster, "DB1")?];
    cluster.kill_all(&away)?;
    // The others keep these entries for the node.
    secrets.deliver(&mut sent, "missed", &SIZES).await?;
    purge_eve(&cluster, &mut sent)?;

    let ending = ask::within(cluster.command("db erase --apply --timeout 15".split(' ')), CALM)?;
    ensure!(ending.code != 0 && ending.words.contains(&away[0]), "{ending:?}");
    let root = cluster.node(&away[0])?.folder.clone();
    secrets.expect_gone(&cluster, Some(&root)).context(ending.words)?;
    ensure!(!secrets.below(&root)?.is_empty(), "the stopped node has its files");

    cluster.restart(&away).await?;
    ask::json(&cluster, ERASE)?;
    secrets.expect_gone(&cluster, None)?;
    ensure!(!differences(&cluster, &away[0])?.is_empty(), "the log was still there");
    ask::wait_healthy(&cluster, CALM)?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    sent.expect_all_on(&cluster, &away[0]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trash_of_a_removed_database_is_erased() -> anyhow::Result<()> {
    let cluster = Scratch::shape("three-node").formed().await?;
    let (mut sent, mut secrets) = (Sent::to_new_database(&cluster)?, Secrets::default());
    ask::json(&cluster, "db create DB2")?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::json(&cluster, &format!("mailbox create {EVE} --db DB2"))?;
    secrets.deliver(&mut sent, "only", &SIZES).await?;
    ask::expect_equal(&cluster, "DB2", 3)?;
    purge_eve(&cluster, &mut sent)?;
    insist(&cluster, "db remove DB2")?;
    secrets.expect_present(&cluster)?;
    ask::json(&cluster, ERASE)?;
    secrets.expect_gone(&cluster, None)?;
    sent.expect_all().await
}

/// The node on which DB1's copy is being erased.
fn erasing(status: &Value) -> Option<String> {
    let copy = ask::copies(status, "DB1").find(|it| it["erasure"]["running"] == true)?;
    copy["node"].as_str().map(str::to_owned)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_crash_during_an_erasure_under_load_loses_nothing() -> anyhow::Result<()> {
    const TEST: &str = "a_crash_during_an_erasure";
    let (mut trial, work) = Trial::under_load("three-node", &["DB1"], TEST, "killed").await?;
    ask::json(&trial.cluster, &format!("mailbox create {ANN}"))?;
    let mut sent = Sent { client: client(&trial.cluster, CALM)?, messages: Vec::new() };
    let (mut secrets, mut crashes) = (Secrets::default(), 0);
    for round in 0.. {
        ensure!(round < 10, "only {crashes} of {round} erasures were seen running");
        let cluster = &mut trial.cluster;
        ask::json(cluster, &format!("mailbox create {EVE} --timeout 120"))?;
        secrets.deliver(&mut sent, &format!("round {round}"), &SIZES).await?;
        purge_eve(cluster, &mut sent)?;
        let (mut command, mut victim) = (ask::begin(cluster, ERASE)?, None);
        while victim.is_none() && command.try_wait()?.is_none() {
            victim = ask::status(cluster).ok().as_ref().and_then(erasing);
        }
        let (from, victims) = (now(), Vec::from_iter(victim));
        cluster.kill_all(&victims)?;
        command.kill()?;
        command.wait()?;
        if victims.is_empty() {
            continue;
        }
        work.progress(20, CALM).await?;
        cluster.restart(&victims).await?;
        ask::wait_healthy(cluster, CALM)?;
        trial.fault("killed", &victims, from, Some(now()))?;
        crashes += 1;
        if crashes == 2 {
            break;
        }
    }
    ask::json(&trial.cluster, ERASE)?;
    secrets.expect_gone(&trial.cluster, None)?;
    sent.expect_all().await?;
    trial.end(work).await
}
