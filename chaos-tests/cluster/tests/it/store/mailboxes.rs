//! Mailboxes are deleted, come back, get other addresses, and move while mail flows and nodes die. Their runbooks
//! have the same names.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::mail::deliver_one;
use cluster::sites::{self, BETA};
use cluster::trial::client;
use cluster::{ANN, ask, mail, setup, wait};
use dag_client::Client;
use local_cluster::mail::mixed;
use testkit::scratch::{Scratch, ScratchCluster};
use tokio::task::JoinHandle;

use crate::store::sent::insist;
use crate::store::snapshots;

const CALM: Duration = Duration::from_secs(60);
const SENDERS: u64 = 3;

/// UIDVALIDITY and UID of each delivery that was acknowledged.
type Acknowledged = BTreeMap<String, (u32, u32)>;

async fn send(mail: Client, sender: u64, stopped: Arc<AtomicBool>) -> anyhow::Result<Acknowledged> {
    let mut acknowledged = Acknowledged::new();
    while !stopped.load(Ordering::Relaxed) {
        let number = acknowledged.len() as u64;
        let id = format!("{sender}-{number}");
        let stored = deliver_one(&mail, &id, ANN, mixed(sender * 1_000_000 + number)).await?.result;
        acknowledged.insert(id, (stored.uid_validity, stored.uid));
    }
    Ok(acknowledged)
}

fn senders(
    mail: &Client,
    stopped: &Arc<AtomicBool>,
) -> Vec<JoinHandle<anyhow::Result<Acknowledged>>> {
    let one = |sender| tokio::spawn(send(mail.clone(), sender, stopped.clone()));
    (0..SENDERS).map(one).collect()
}

/// Moves the mailbox, and kills the node that carries it on a while `after` the order.
async fn move_under_fire(
    cluster: &mut ScratchCluster,
    (from, to): (&str, &str),
    after: Duration,
) -> anyhow::Result<()> {
    let moving = ask::begin(cluster, &format!("mailbox move {ANN} --to {to} --timeout 120"))?;
    let carrier = ask::active(cluster, from)?;
    tokio::time::sleep(after).await;
    cluster.kill_all(std::slice::from_ref(&carrier))?;
    let ended = tokio::task::spawn_blocking(move || moving.wait_with_output()).await??;
    ensure!(ended.status.success(), "{}", String::from_utf8_lossy(&ended.stderr));
    cluster.restart(std::slice::from_ref(&carrier)).await?;
    ask::wait_healthy(cluster, CALM)?;
    let list = ask::json(cluster, "mailbox list")?;
    ensure!(list[0]["database"] == to, "{list}");
    Ok(())
}

/// The rows of what moved away stay until a copy in each site has them elsewhere.
pub async fn remove_when_empty(cluster: &ScratchCluster, database: &str) -> anyhow::Result<()> {
    // A mailbox that has left is swept once a minute, and can miss a sweep while expiry lags after a restart.
    wait::until(3 * CALM, || {
        let output = cluster.try_dagctl(["db", "remove", database])?;
        wait::expect(output.status.success(), || {
            format!("{database} is never empty: {}", String::from_utf8_lossy(&output.stderr))
        })
    })?;
    Ok(())
}

/// Each command costs round trips, and mail waits for the last ones.
#[tokio::test(flavor = "multi_thread")]
async fn a_small_mailbox_moves_in_a_few_commands() -> anyhow::Result<()> {
    let cluster = setup::with_databases(Scratch::shape("three-node"), "DB1 DB2").await?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    deliver_one(&client(&cluster, CALM)?, "one", ANN, "Subject: one\r\n\r\n").await?;
    let mark = || anyhow::Ok(ask::digests(&cluster, "DB2")?.0);
    let before = mark()?;
    cluster.dagctl(["mailbox", "move", ANN, "--to", "DB2"])?;
    let commands = mark()? - before;
    ensure!(commands <= 8, "the move took {commands} commands");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_that_waits_for_a_site_does_not_hold_up_the_next() -> anyhow::Result<()> {
    let mut cluster =
        Scratch::shape("two-site-witness").with_changes_while_apart().formed().await?;
    sites::fill(&cluster)?;
    let addresses = [1, 2, 3].map(|number| format!("user{number}@example.org"));
    cluster.kill_all(&BETA.names())?;
    for address in &addresses {
        insist(&cluster, &format!("mailbox create {address} --db DB1"))?;
        insist(&cluster, &format!("mailbox move {address} --to DB2 --no-wait"))?;
    }
    let have_arrived =
        || Ok(ask::items(&ask::json(&cluster, "mailbox list --db DB2")?).count() == 3);
    ask::eventually("all mailboxes are served by DB2", CALM, have_arrived)?;
    cluster.restart(&BETA.names()).await?;
    insist(&cluster, &format!("mailbox move {} --to DB2", sites::ANNA))?;
    remove_when_empty(&cluster, "DB1").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_that_waits_for_a_site_copies_again_what_its_target_loses() -> anyhow::Result<()> {
    let mut cluster =
        Scratch::shape("two-site-witness").with_changes_while_apart().formed().await?;
    for database in ["DB1", "DB2"] {
        cluster.dagctl(["db", "create", database, "--copies", "a1,a2,b1"])?;
    }
    insist(&cluster, &format!("mailbox create {ANN} --db DB2"))?;
    let mail = client(&cluster, CALM)?;
    let old = deliver_one(&mail, "old", ANN, mixed(1)).await?.result.uid;
    let snapshot = ask::json(&cluster, "snapshot create DB1 --node a1")?["snapshot_id"].clone();
    cluster.kill_all(&BETA.names())?;
    insist(&cluster, &format!("mailbox move {ANN} --to DB1 --no-wait"))?;
    let has_arrived = || Ok(ask::json(&cluster, "mailbox list")?[0]["database"] == "DB1");
    ask::eventually("DB1 serves the mailbox", CALM, has_arrived)?;
    let lost = deliver_one(&mail, "lost", ANN, mixed(2)).await?.result.uid;
    delete_old_logs(&mut cluster).await?;
    let snapshot = snapshot.as_str().context("a snapshot has an id")?;
    insist(&cluster, &format!("db restore DB1 --from-snapshot {snapshot} --apply"))?;
    let new = deliver_one(&mail, "new", ANN, mixed(3)).await?.result.uid;
    let listed = mail.list_all(ANN, &mail.inbox(ANN).await?.folder_id).await?;
    ensure!(new > lost && listed.iter().map(|it| it.uid).eq([old, new]), "{listed:?}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn mailbox_moved() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-site-witness").formed().await?;
    for database in ["DB1", "DB2"] {
        cluster.dagctl(["db", "create", database, "--copies", "a1,a2,b1"])?;
    }
    ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    let mail = client(&cluster, Duration::from_secs(90))?;
    let stopped = Arc::new(AtomicBool::new(false));
    let at_work = senders(&mail, &stopped);
    tokio::time::sleep(Duration::from_secs(6)).await;
    move_under_fire(&mut cluster, ("DB1", "DB2"), Duration::from_millis(1_400)).await?;
    move_under_fire(&mut cluster, ("DB2", "DB1"), Duration::from_millis(2_300)).await?;
    stopped.store(true, Ordering::Relaxed);
    let mut acknowledged = Acknowledged::new();
    for sender in at_work {
        acknowledged.append(&mut sender.await??);
    }
    let inbox = mail.inbox(ANN).await?;
    let listed = mail.list_all(ANN, &inbox.folder_id).await?;
    let mut seen = Acknowledged::new();
    for message in &listed {
        let at = (inbox.uid_validity, message.uid);
        ensure!(
            seen.insert(message.delivery_id.clone(), at).is_none(),
            "stored twice: {message:?}"
        );
    }
    ensure!(acknowledged.len() > 100, "only {} deliveries", acknowledged.len());
    ensure!(seen == acknowledged, "{} are there of {}", seen.len(), acknowledged.len());
    for database in ["DB1", "DB2"] {
        ask::expect_equal(&cluster, database, 3)?;
    }
    remove_when_empty(&cluster, "DB2").await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn mailbox_deleted() -> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    cluster.dagctl(["mailbox", "create", ANN, "ben@example.org"])?;
    cluster.dagctl(["mailbox", "add-address", ANN, "sales@example.org"])?;
    let mail = client(&cluster, CALM)?;
    let deliver = async |id: &str, to: &str| -> anyhow::Result<u32> {
        Ok(deliver_one(&mail, id, to, mixed(1)).await?.result.uid)
    };
    ensure!(deliver("d1", "Sales@example.org").await? == 1);
    for command in [
        format!("mailbox add-address {ANN} ben@example.org"),
        format!("mailbox purge {ANN}"),
        format!("mailbox purge {ANN} --apply"),
        format!("mailbox move {ANN} --to DB9"),
        "mailbox delete nobody@example.org".to_owned(),
    ] {
        ask::refused(&cluster, &command)?;
    }
    cluster.dagctl(["mailbox", "set-quota", ANN, "--hold", "true"])?;
    ask::refused_with(&cluster, &format!("mailbox delete {ANN}"), "hold")?;
    cluster.dagctl(["mailbox", "set-quota", ANN, "--hold", "false"])?;
    for _ in 0..2 {
        cluster.dagctl(["mailbox", "delete", "sales@example.org"])?;
    }
    ensure!(deliver("d2", ANN).await.is_err(), "a deleted mailbox takes no mail");
    let taken = ask::refused(&cluster, &format!("mailbox create {ANN}"))?;
    let next = taken.lines().find_map(|line| line.strip_prefix("Next: dagctl "));
    cluster.dagctl(next.context("there is a way out")?.split_whitespace())?;
    ensure!(deliver("d3", ANN).await? == 2, "UIDs go on");
    cluster.dagctl(["mailbox", "delete", ANN])?;
    cluster.dagctl(["mailbox", "purge", ANN, "--apply"])?;
    cluster.dagctl(["mailbox", "create", "sales@example.org"])?;
    ensure!(deliver("d4", "sales@example.org").await? == 1);
    ask::expect_equal(&cluster, "DB1", 3)?;

    ask::refused_with(&cluster, "db remove DB1", "move them away")?;
    cluster.dagctl(["db", "create", "DB2"])?;
    for address in ["sales@example.org", "ben@example.org"] {
        cluster.dagctl(["mailbox", "move", address, "--to", "DB2"])?;
    }
    remove_when_empty(&cluster, "DB1").await?;
    ensure!(deliver("d5", "sales@example.org").await? == 2);
    ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["db", "create", "DB1"])?;
    Ok(())
}

/// Every copy of a database is damaged, and a snapshot is left.
#[tokio::test(flavor = "multi_thread")]
async fn database_lost() -> anyhow::Result<()> {
    let mut cluster = setup::with_databases(Scratch::shape("three-node"), "DB1 DB2").await?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    let mail = client(&cluster, CALM)?;
    let deliver = async |name: &str| -> anyhow::Result<Vec<u32>> {
        let mut uids = Vec::new();
        for number in 0..30 {
            let stored =
                deliver_one(&mail, format!("{name}-{number}"), ANN, mixed(number)).await?.result;
            uids.push(stored.uid);
        }
        Ok(uids)
    };
    let kept = deliver("kept").await?;
    let snapshot = ask::json(&cluster, "snapshot create DB1")?;
    let snapshot = snapshot["snapshot_id"].as_str().context("a snapshot has an id")?.to_owned();
    let lost = deliver("lost").await?;
    cluster.dagctl(["mailbox", "set-quota", ANN, "--hold", "true"])?;
    cluster.dagctl(["mailbox", "create", "new@example.org", "--db", "DB1"])?;
    cluster.dagctl(["mailbox", "create", "ben@example.org", "--db", "DB2"])?;
    let ben = format!("mail restore {ANN} --from-snapshot {snapshot} --to ben@example.org");
    ensure!(ask::json(&cluster, &ben)?["restored"] == kept.len());
    ensure!(mail.inbox("ben@example.org").await?.exists == kept.len() as u64);
    let restore = format!("db restore DB1 --from-snapshot {snapshot}");
    ask::refused_by_check(&cluster, &format!("{restore} --to DB2"), "mounted")?;
    ask::refused_by_check(&cluster, &format!("{restore} --apply"), "not-mounted")?;

    delete_old_logs(&mut cluster).await?;
    let (code, words) = snapshots::ended(&cluster, &format!("{restore} --timeout 60"))?;
    ensure!(code == 10 && words.contains("--apply"), "{code}: {words}");
    ask::json(&cluster, &format!("{restore} --apply --timeout 60"))?;
    let restored = async |new: &str| -> anyhow::Result<()> {
        // The snapshot is older than the hold, and a deletion waits until that is back.
        let deletion = dag_client::v1::DeleteMailboxRequest { mailbox: ANN.into() };
        let refusal = format!("{:?}", mail.delete_mailbox(deletion).await);
        ensure!(refusal.contains("HoldActive"), "{refusal}");
        let listed = mail::list_inbox(&mail, ANN).await?;
        let listed: Vec<u32> = listed.iter().map(|message| message.uid).collect();
        ensure!(listed == kept, "{listed:?} instead of {kept:?}");
        let new = deliver(new).await?;
        ensure!(new.iter().all(|uid| uid > lost.last().expect("thirty")), "{new:?} after {lost:?}");
        ensure!(mail.inbox("new@example.org").await?.exists == 0);
        Ok(())
    };
    restored("later").await?;
    ask::wait_healthy(&cluster, CALM)?;

    // The same once more, into another database.
    delete_old_logs(&mut cluster).await?;
    let restore = format!("{restore} --to DB2 --timeout 60");
    let (code, words) = snapshots::ended(&cluster, &restore)?;
    ensure!(code == 10 && words.contains("2 mailboxes"), "{code}: {words}");
    ask::json(&cluster, &format!("{restore} --apply"))?;
    restored("last").await?;
    cluster.dagctl(["db", "remove", "DB1", "--skip", "copies-readable", "--timeout", "60"])?;
    ask::wait_healthy(&cluster, CALM)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_names_the_mailboxes_that_it_empties() -> anyhow::Result<()> {
    let mut cluster = setup::with_databases(Scratch::shape("three-node"), "DB1 DB2").await?;
    let mail = client(&cluster, CALM)?;
    ask::json(&cluster, "dag set --retention 14")?;
    ask::json(&cluster, &format!("mailbox create {ANN} --db DB2"))?;
    deliver_one(&mail, "old", ANN, mixed(1)).await?;
    let known = mail.inbox(ANN).await?.highest_modseq;
    let take = |database| {
        let taken = ask::json(&cluster, &format!("snapshot create {database}"))?;
        anyhow::Ok(taken["snapshot_id"].as_str().context("a snapshot has an id")?.to_owned())
    };
    let (new_home, old_home) = (take("DB1")?, take("DB2")?);
    ask::json(&cluster, &format!("mailbox move {ANN} --to DB1"))?;
    delete_old_logs(&mut cluster).await?;
    let is_mounted = |copy: &serde_json::Value| copy["status"] == "Mounted";
    ask::wait_for(&cluster, "the directory", CALM, |it| {
        ask::copies(it, "directory").any(is_mounted)
    })?;
    let restore = format!("db restore DB1 --from-snapshot {new_home} --timeout 60");
    for option in ["--to DB2", "--plan", "--apply"] {
        let (_, words) = snapshots::ended(&cluster, &format!("{restore} {option}"))?;
        ensure!(words.contains(&format!("{ANN}, from DB2")), "{option}: {words}");
    }
    insist(&cluster, &format!("mail restore {ANN} --from-snapshot {old_home}"))?;
    let inbox = mail.inbox(ANN).await?;
    ensure!(inbox.exists == 1 && inbox.highest_modseq > known + (1 << 40), "{inbox:?}");
    let settings = mail.mailbox(ANN).await?.settings.unwrap_or_default();
    ensure!(settings.retention_ms == 14 * 86_400_000, "{settings:?}");
    Ok(())
}

/// The first restore leaves a checkpoint of its generation on the node that seeds the others.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_restore_reseeds_the_other_copies_too() -> anyhow::Result<()> {
    let mut cluster = setup::with_databases(Scratch::shape("three-node"), "DB1 DB2").await?;
    let taken = ask::json(&cluster, "snapshot create DB1")?;
    let snapshot = taken["snapshot_id"].as_str().context("a snapshot has an id")?;
    for _ in 0..2 {
        delete_old_logs(&mut cluster).await?;
        insist(&cluster, &format!("db restore DB1 --from-snapshot {snapshot} --apply"))?;
        ask::wait_healthy(&cluster, CALM)?;
    }
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restored_database_is_removed_while_the_witness_leads() -> anyhow::Result<()> {
    let mut cluster = setup::with_databases(Scratch::shape("two-servers"), "DB1 DB2").await?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    let snapshot = ask::json(&cluster, "snapshot create DB1")?;
    let snapshot = snapshot["snapshot_id"].as_str().context("a snapshot has an id")?;
    delete_old_logs(&mut cluster).await?;
    insist(&cluster, &format!("db restore DB1 --from-snapshot {snapshot} --to DB2 --apply"))?;
    // The witness wins the election because n2 has missed an entry.
    cluster.kill("n2")?;
    insist(&cluster, "dag set --snapshot-every 0")?;
    cluster.kill("n1")?;
    cluster.restart(&["n2".into()]).await?;
    ask::eventually("the witness leads", CALM, || Ok(ask::control_leader(&cluster)? == "w"))?;
    cluster.restart(&["n1".into()]).await?;
    ask::json(&cluster, "db remove DB1 --skip copies-readable --timeout 60")?;
    ask::wait_healthy(&cluster, CALM).map(drop)
}

/// "Old logs" of DB1, deleted on every node by somebody who needed room.
pub async fn delete_old_logs(cluster: &mut ScratchCluster) -> anyhow::Result<()> {
    let all: Vec<String> = cluster.nodes().iter().map(|node| node.name.clone()).collect();
    let folders: Vec<_> =
        cluster.nodes().iter().map(|node| node.folder.join("copies/16")).collect();
    cluster.kill_all(&all)?;
    for folder in folders.iter().filter(|it| it.exists()) {
        for copy in std::fs::read_dir(folder)? {
            let log = copy?.path().join("log");
            if log.is_dir() {
                std::fs::remove_dir_all(&log)?;
            }
        }
    }
    cluster.restart(&all).await?;
    let are_open = |status: &serde_json::Value| {
        ask::items(&status["nodes"]).all(|it| it["gate"] == "open" || it["gate"] == "none")
    };
    ask::wait_for(cluster, "every gate is open", CALM, are_open)?;
    ask::active(cluster, "DB2")?;
    Ok(())
}

/// A repeated request is answered like one whose flags are read just after the mailbox has left.
#[tokio::test(flavor = "multi_thread")]
async fn a_store_reports_its_flags_or_fails_when_the_mailbox_leaves() -> anyhow::Result<()> {
    use dag_client::v1::mailbox_service_client::MailboxServiceClient;
    use dag_client::v1::{FlagOperation, MailboxRef, StoreFlagsRequest, UidSet};

    let cluster = setup::with_databases(Scratch::shape("single-node"), "DB1 DB2").await?;
    let mail = client(&cluster, CALM)?;
    let endpoint = format!("http://{}", cluster.node("n1")?.clients);
    let mut service = MailboxServiceClient::connect(endpoint).await?;
    for (address, leave) in [(ANN, "move ADDRESS --to DB2"), ("ben@example.org", "delete ADDRESS")]
    {
        cluster.dagctl(["mailbox", "create", address, "--db", "DB1"])?;
        deliver_one(&mail, address, address, mixed(0)).await?;
        let request = StoreFlagsRequest {
            mailbox: Some(MailboxRef {
                mailbox_id: mail.mailbox(address).await?.mailbox_id,
                database_id: cluster::work::database_id(&ask::status(&cluster)?, "DB1")?.0,
                ..Default::default()
            }),
            folder_id: mail.inbox(address).await?.folder_id,
            uids: Some(UidSet::range(1, 1)),
            operation: FlagOperation::Add.into(),
            system_flags: mailbox::flags::FLAGGED,
            request_id: format!("store-{address}"),
            with_flags: true,
            ..StoreFlagsRequest::default()
        };
        ensure!(service.store_flags(request.clone()).await?.get_ref().messages.len() == 1);
        let command = format!("mailbox {} --timeout 60", leave.replace("ADDRESS", address));
        let mut leaving = ask::begin(&cluster, &command)?;
        loop {
            let ended = leaving.try_wait()?;
            if let Ok(stored) = service.store_flags(request.clone()).await {
                ensure!(stored.get_ref().messages.len() == 1, "{command}: {stored:?}");
            }
            if let Some(status) = ended {
                ensure!(status.success(), "{command}");
                break;
            }
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mailbox_moves_again_at_once() -> anyhow::Result<()> {
    let cluster = setup::with_databases(Scratch::shape("two-site"), "DB1 DB2").await?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    for database in ["DB2", "DB1", "DB2", "DB1"] {
        let moved = ask::json(&cluster, &format!("mailbox move {ANN} --to {database}"))?;
        ensure!(moved["database"] == database, "{moved}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_that_was_withdrawn_or_narrowed_after_a_snapshot_stays_so() -> anyhow::Result<()> {
    let mut cluster = setup::with_databases(Scratch::shape("three-node"), "DB1 DB2").await?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    let [ben, cat] = ["ben@example.org", "cat@example.org"];
    for user in [ben, cat] {
        cluster.dagctl(["mailbox", "create", user, "--db", "DB2"])?;
        ask::json(&cluster, &format!("mailbox share {ANN} --with {user} --rights write"))?;
    }
    let taken = ask::json(&cluster, "snapshot create DB1")?;
    let snapshot = taken["snapshot_id"].as_str().context("a snapshot has an id")?;
    ask::json(&cluster, &format!("mailbox share {ANN} --with {ben} --rights none"))?;
    let trace = ask::json(&cluster, &format!("mail trace --mailbox {ANN}"))?.to_string();
    ensure!(trace.contains(&format!("{ben} loses all rights")), "{trace}");
    ask::json(&cluster, &format!("mailbox share {ANN} --with {cat} --rights read"))?;
    ask::json(&cluster, &format!("mailbox share {ANN} --with -anyone --rights r"))?;
    let narrowed = ask::json(&cluster, &format!("mailbox share {ANN}"))?.to_string();
    ensure!(narrowed.contains(cat) && !narrowed.contains(ben), "{narrowed}");
    ensure!(narrowed.contains("-anyone"), "{narrowed}");
    // The directory follows within two comparisons.
    tokio::time::sleep(Duration::from_secs(25)).await;
    for target in ["", "--to DB2"] {
        delete_old_logs(&mut cluster).await?;
        insist(&cluster, &format!("db restore DB1 --from-snapshot {snapshot} {target} --apply"))?;
        wait::until(CALM, || {
            let shares = ask::json(&cluster, &format!("mailbox share {ANN}"))?.to_string();
            wait::expect(shares == narrowed, || shares.clone())
        })?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_move_is_followed_by_a_snapshot_that_restores_the_mailbox() -> anyhow::Result<()> {
    let mut cluster = setup::with_databases(Scratch::shape("three-node"), "DB1 DB2").await?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB2"])?;
    deliver_one(&client(&cluster, CALM)?, "one", ANN, "Subject: hello\r\n\r\n").await?;
    ask::json(&cluster, &format!("mailbox move {ANN} --to DB1"))?;
    let snapshot = wait::until(2 * CALM, || {
        let listed = ask::json(&cluster, "snapshot list DB1")?;
        match listed["snapshots"][0]["snapshot_id"].as_str() {
            Some(id) => Ok(id.to_owned()),
            None => wait::not_yet(listed.to_string()),
        }
    })?;
    delete_old_logs(&mut cluster).await?;
    insist(&cluster, &format!("db restore DB1 --from-snapshot {snapshot} --apply"))?;
    ensure!(mail::list_inbox(&client(&cluster, CALM)?, ANN).await?.len() == 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_trace_of_a_primary_address_includes_its_aliases() -> anyhow::Result<()> {
    let cluster = setup::with_mailbox(Scratch::shape("three-node"), ANN).await?;
    let (alias, mail) = ("accounts@example.org", client(&cluster, CALM)?);
    cluster.dagctl(["mailbox", "add-address", ANN, alias])?;
    for (id, address) in [("one", ANN), ("two", alias)] {
        deliver_one(&mail, id, address, "Subject: hello\r\n\r\n").await?;
    }
    for (address, expected) in [(ANN, &["one", "two"][..]), (alias, &["two"])] {
        let events = ask::json(&cluster, &format!("mail trace --to {address}"))?;
        ensure!(ask::column(&events, "delivery_id") == serde_json::json!(expected), "{events:#}");
    }
    Ok(())
}
