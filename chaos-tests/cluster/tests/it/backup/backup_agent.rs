//! `holdfast-backup` follows a real DAG through its faults, and survives its own.

use std::collections::BTreeSet;
use std::fs;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use backup::{Key, Repository, Settings};
use cluster::backup_agent::Backup;
use cluster::mail::deliver_one;
use cluster::secured::Secured;
use cluster::sites::{ALPHA, ANNA, BETA, fill};
use cluster::trial::{Trial, client};
use cluster::{ANN, ask, setup};
use dag_client::Client;
use local_cluster::mail::{Dice, dense_lines};
use mailbox::keys::{self, table};
use mailbox::records::{EmailRecord, MessageRecord};
use prost::Message as _;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::store::sent::insist;

const CALM: Duration = Duration::from_secs(90);

/// The UID, MODSEQ, flags and content hash of each message in an INBOX.
type Inbox = BTreeSet<(u32, u64, u32, Vec<u8>)>;

async fn open(backup: &Backup) -> anyhow::Result<Repository> {
    Ok(Settings::read(&backup.settings())?.open(None).await?)
}

/// Reads the rows and every body from the repository. `None` is the latest point.
async fn saved_inbox(backup: &Backup, address: &str, point: Option<u64>) -> anyhow::Result<Inbox> {
    let repository = open(backup).await?;
    let point = repository.point(point.unwrap_or(repository.resolve(None)?.number)).await?;
    let id = point.find(address).with_context(|| format!("{address} is not saved"))?.id();
    let (saved, mut inbox) = (repository.mailbox(&point, id).await?, Inbox::new());
    mailbox::backup::check(id, saved.rows())?;
    // After a loss, clients see at least this MODSEQ.
    let floor = mailbox::lost_numbers::floor(&saved.view, id)?;
    for (key, value) in saved.rows().iter().filter(|(key, _)| key[0] == table::MESSAGE) {
        let message = MessageRecord::decode(value.clone())?;
        let email = EmailRecord::decode(saved.rows()[&keys::email(id, message.email)].clone())?;
        let body = repository.body(&saved.bodies, email.blake3[..].try_into()?).await?;
        let uid = u32::from_be_bytes(*key.last_chunk().context("a key ends with the UID")?);
        inbox.insert((
            uid,
            message.modseq.max(floor),
            message.flags,
            blake3::hash(&body).as_bytes().to_vec(),
        ));
    }
    Ok(inbox)
}

async fn live_inbox(client: &Client, address: &str) -> anyhow::Result<Inbox> {
    let messages = client.list_all(address, &client.inbox(address).await?.folder_id).await?;
    Ok(messages
        .into_iter()
        .map(|it| (it.uid, it.modseq, it.system_flags, it.blake3.into()))
        .collect())
}

async fn expect_saved(backup: &Backup, client: &Client, address: &str) -> anyhow::Result<()> {
    let (saved, live) =
        (saved_inbox(backup, address, None).await?, live_inbox(client, address).await?);
    let differing: Vec<_> = saved.symmetric_difference(&live).collect();
    ensure!(differing.is_empty(), "{address}: {differing:?}\n{}", backup.log());
    Ok(())
}

async fn deliver(client: &Client, address: &str, name: &str) -> anyhow::Result<()> {
    deliver_one(client, name, address, format!("Subject: {name}\r\n\r\n")).await?;
    Ok(())
}

/// One node with a mailbox that has one message.
async fn small() -> anyhow::Result<(ScratchCluster, Client)> {
    let cluster = setup::with_mailbox(Scratch::shape("single-node"), ANN).await?;
    let client = client(&cluster, CALM)?;
    deliver(&client, ANN, "first").await?;
    Ok((cluster, client))
}

fn wait_for_words(backup: &mut Backup, words: &str) -> anyhow::Result<()> {
    backup.wait_for(words, |backup| backup.log().contains(words))
}

#[tokio::test(flavor = "multi_thread")]
async fn it_follows_failovers_reseeds_moves_and_restarts_under_load() -> anyhow::Result<()> {
    let (mut trial, work) =
        Trial::under_load("three-node", &["DB1", "DB2"], "backup_agent::it_follows", "kill")
            .await?;
    let desks = ["desk0@example.org", "desk1@example.org", "desk2@example.org"];
    let client = trial.client(CALM)?;
    let mut backup = Backup::init_with(&trial.cluster, "compare = '5s'")?;
    backup.start()?;
    backup.wait_complete()?;
    // It is staged in chunks, and too large for a segment.
    let large = format!("Subject: large\r\n\r\n{}", dense_lines(1, 9 << 20));
    trial.cluster.dagctl(["mailbox", "create", ANN, "--db", "DB2"])?;
    backup.wait_complete()?;
    deliver_one(&client, "large", ANN, large).await?;

    for fault in ["failover", "frozen copy", "reseed", "moves"] {
        let cluster = &mut trial.cluster;
        match fault {
            "failover" => {
                let active = ask::active(cluster, "DB1")?;
                cluster.kill(&active)?;
                backup.wait_complete()?;
                cluster.restart(&[active]).await?;
            }
            "frozen copy" => {
                let passive = ask::passive(cluster, "DB1")?;
                cluster.pause(&passive)?;
                backup.wait_complete()?;
                cluster.resume(&passive)?;
            }
            "reseed" => {
                let passive = ask::passive(cluster, "DB1")?;
                insist(
                    cluster,
                    &format!("copy reseed DB1@{passive} --whole --follow --timeout 120"),
                )?;
            }
            _ => {
                for (address, to) in [(desks[0], "DB2"), (desks[0], "DB1"), (ANN, "DB1")] {
                    insist(cluster, &format!("mailbox move {address} --to {to} --timeout 120"))?;
                }
            }
        }
        ask::wait_healthy(cluster, CALM)?;
        work.progress(30, CALM).await?;
        work.rest().await;
        backup.wait_complete()?;
        for address in desks.into_iter().chain([ANN]) {
            expect_saved(&backup, &client, address).await.context(fault)?;
        }
        work.go_on();
    }
    work.stop().await?;

    // A change that no journal has, because every node restarts before the agent reads it.
    backup.wait_complete()?;
    ensure!(backup.metric("mirror_mismatches_total") == Some(0.0), "{}", backup.log());
    backup.stop()?;
    deliver(&client, ANN, "unseen").await?;
    let names = trial.cluster.names();
    ask::expect_equal(&trial.cluster, "DB1", 3)?;
    for name in &names {
        trial.cluster.stop(name)?;
    }
    trial.cluster.restart(&names).await?;
    backup.start()?;
    backup.wait_complete()?;
    ensure!(backup.metric("comparisons_total") >= Some(1.0));
    ensure!(backup.metric("uploaded_bodies_total") == Some(1.0));
    expect_saved(&backup, &client, ANN).await?;
    let problems = open(&backup).await?.problems(0);
    ensure!(problems.is_empty(), "{problems:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn it_resumes_after_kills_while_bases_are_renewed_and_objects_expire() -> anyhow::Result<()> {
    let (trial, work) =
        Trial::under_load("single-node", &["DB1", "DB2"], "backup_agent::it_resumes", "kill")
            .await?;
    let mut backup = Backup::init_with(
        &trial.cluster,
        "interval = '100ms'\ncycle = '2s'\nkeep = '4s'\ndag_interval = '1s'",
    )?;
    let mut dice = Dice::new(56);
    for kill in 0..24 {
        backup.start()?;
        // The moment of the kill is what varies, so nothing is waited for.
        tokio::time::sleep(Duration::from_millis(100 + dice.below(700))).await;
        ensure!(backup.exit_code()?.is_none(), "{}", backup.log());
        backup.kill();
        if kill % 10 == 9 {
            fs::remove_dir_all(backup.mirror())?;
        }
    }
    backup.start()?;
    backup.wait_for("objects expire", |it| it.metric("deleted_objects_total") > Some(0.0))?;
    work.stop().await?;
    backup.wait_complete()?;
    ensure!(backup.metric("damaged_objects") == Some(0.0), "{}", backup.log());
    backup.stop()?;

    let (client, repository) = (trial.client(CALM)?, open(&backup).await?);
    let points = repository.points();
    let start = points.last().context("there are points")?.time - Duration::from_secs(3);
    ensure!(points[0].number > 1, "the first segment has not expired");
    for address in ["desk0@example.org", "desk1@example.org", "desk2@example.org"] {
        expect_saved(&backup, &client, address).await?;
        for point in points.iter().filter(|point| point.time >= start).step_by(5) {
            saved_inbox(&backup, address, Some(point.number)).await?;
        }
    }
    ensure!(!backup.log().contains("ERROR"), "{}", backup.log());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn it_follows_a_site_activation_and_earlier_points_keep_what_was_lost() -> anyhow::Result<()>
{
    let mut cluster = Scratch::shape("two-site").formed().await?;
    fill(&cluster)?;
    ALPHA.deliver(&cluster, &["first"]).await?;
    ask::expect_equal(&cluster, "DB1", 4)?;
    let mut backup = Backup::init(&cluster)?;
    // It learns the other nodes from this one.
    backup.set(&format!("nodes = ['{}']", cluster.node("a1")?.admin))?;
    backup.start()?;
    cluster.kill_all(&BETA.names())?;
    ALPHA.deliver(&cluster, &["only alpha"]).await?;
    backup.wait_complete()?;
    let before = open(&backup).await?.resolve(None)?.number;

    cluster.kill_all(&ALPHA.names())?;
    cluster.restart(&BETA.names()).await?;
    let (_, apply) = BETA.plan(&cluster, "--lost alpha")?;
    ask::json(&cluster, &apply)?;
    BETA.deliver(&cluster, &["in beta"]).await?;
    backup.wait_complete()?;
    BETA.expect_inbox(&cluster, &["first", "in beta"]).await?;
    expect_saved(&backup, &BETA.client(&cluster)?, ANNA).await?;
    let lost = blake3::hash(b"Subject: only alpha\r\n\r\n");
    let earlier = saved_inbox(&backup, ANNA, Some(before)).await?;
    ensure!(earlier.iter().any(|(.., hash)| hash == lost.as_bytes()), "{earlier:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn it_saves_other_databases_while_one_is_lost_and_follows_its_reform() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-site-witness").formed().await?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["db", "create", "DB1", "--copies", "a1,a2,b1"])?;
    cluster.dagctl(["db", "create", "DB2", "--copies", "b1,b2,a1"])?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    cluster.dagctl(["mailbox", "create", ANNA, "--db", "DB2"])?;
    let (client, mut backup) = (client(&cluster, CALM)?, Backup::init(&cluster)?);
    deliver(&client, ANN, "kept").await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    cluster.dagctl(["copy", "suspend", "DB1@b1", "--reason", "it shall lack the next message"])?;
    deliver(&client, ANN, "lost").await?;
    backup.start()?;
    backup.wait_complete()?;
    let before = open(&backup).await?.resolve(None)?.number;

    cluster.kill_all(&ALPHA.names())?;
    cluster.dagctl(["copy", "resume", "DB1@b1"])?;
    deliver(&client, ANNA, "meanwhile").await?;
    let now = std::time::UNIX_EPOCH.elapsed()?.as_secs_f64();
    let series = "database_complete_until_timestamp_seconds{database=\"DB2\"}";
    backup.wait_for("DB2 is saved", |backup| backup.metric(series) > Some(now))?;
    expect_saved(&backup, &client, ANNA).await?;
    ensure!(backup.metric("complete_until_timestamp_seconds").is_some_and(|time| time < now));
    wait_for_words(&mut backup, "cannot save all changes of database DB1")?;
    ensure!(testkit::http::get(backup.metrics_address(), "/readyz")?.0 == 503);

    let plan = crate::store::reforming::possible(&cluster, "DB1")?;
    let token = plan["token"].as_str().context("a plan has a token")?;
    ask::json(&cluster, &format!("db reform DB1 --apply {token} --reason burnt --timeout 60"))?;
    deliver(&client, ANN, "new").await?;
    backup.wait_complete()?;
    expect_saved(&backup, &client, ANN).await?;
    let lost = blake3::hash(b"Subject: lost\r\n\r\n");
    for (point, has_it) in [(Some(before), true), (None, false)] {
        let inbox = saved_inbox(&backup, ANN, point).await?;
        ensure!(inbox.iter().any(|(.., hash)| hash == lost.as_bytes()) == has_it, "{inbox:?}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_second_agent_stops_and_the_first_continues() -> anyhow::Result<()> {
    let (cluster, client) = small().await?;
    let mut backup = Backup::init(&cluster)?;
    backup.start()?;
    backup.wait_complete()?;
    let same_mirror = backup.try_once()?;
    ensure!(same_mirror.code == 1 && same_mirror.words.contains("is using"), "{same_mirror:?}");
    let twin = backup.twin(&cluster)?.try_once()?;
    ensure!(twin.code == 3 && twin.words.contains("another agent is writing"), "{twin:?}");
    deliver(&client, ANN, "second").await?;
    backup.wait_complete()?;
    ensure!(open(&backup).await?.problems(0).is_empty());
    expect_saved(&backup, &client, ANN).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_key_an_unmounted_directory_and_an_empty_dag_change_nothing() -> anyhow::Result<()>
{
    let (cluster, client) = small().await?;
    let mut backup = Backup::init(&cluster)?;
    let check = |backup: &Backup| {
        let mut command = backup.agent();
        command.arg("--check");
        ask::within(command, CALM)
    };
    let valid = check(&backup)?;
    ensure!(valid.code == 0 && !backup.mirror().exists(), "{valid:?}");
    let key = fs::read(backup.key())?;
    fs::write(backup.key(), Key::generate().file_text())?;
    for ending in [check(&backup)?, backup.try_once()?] {
        ensure!(ending.code == 2 && ending.words.contains("key does not belong"), "{ending:?}");
    }
    fs::write(backup.key(), key)?;

    backup.start()?;
    backup.wait_complete()?;
    let (mount_point, disk) = (backup.repository(), backup.folder().join("disk"));
    fs::rename(&mount_point, &disk)?;
    fs::create_dir(&mount_point)?;
    deliver(&client, ANN, "unmounted").await?;
    wait_for_words(&mut backup, "mounted")?;
    let reports = |status: &serde_json::Value| {
        status["backups"][0]["failure"].to_string().contains("mounted")
    };
    ask::wait_for(&cluster, "the status shows the failure", CALM, reports)?;
    fs::remove_dir(&mount_point).context("the agent wrote to the mount point")?;
    fs::rename(&disk, &mount_point)?;
    backup.wait_complete()?;
    expect_saved(&backup, &client, ANN).await?;
    backup.stop()?;

    let (totals, inbox) = (open(&backup).await?.totals(), live_inbox(&client, ANN).await?);
    drop(cluster);
    let empty = Scratch::shape("single-node").formed().await?;
    backup.connect(&empty)?;
    let ending = backup.try_once()?;
    ensure!(ending.code == 1 && ending.words.contains("dagctl dag restore"), "{ending:?}");
    ensure!(open(&backup).await?.totals() == totals);
    ensure!(saved_inbox(&backup, ANN, None).await? == inbox);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn with_tls_it_needs_the_role_backup_and_no_other() -> anyhow::Result<()> {
    let cluster = Secured::single("").await?;
    let client = cluster.client_as("operator")?;
    deliver(&client, ANN, "first").await?;
    cluster.certify("backup", &["vault"])?;
    cluster.grant("")?;
    let backup = Backup::init(&cluster)?;
    backup.present(&cluster.files("vault"))?;
    let refused = backup.try_once()?;
    ensure!(refused.code == 1 && refused.words.contains("role"), "{refused:?}");

    cluster.grant("vault=backup")?;
    backup.once()?;
    expect_saved(&backup, &client, ANN).await?;
    let reported = |status: &serde_json::Value| status["backups"][0]["mailboxes"] == 1;
    ask::wait_for(&cluster, "the status shows the backup", CALM, reported).map(drop)
}
