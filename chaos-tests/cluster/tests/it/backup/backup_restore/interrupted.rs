//! Restores that cannot finish at first, because a mailbox's backup is damaged or a disk is full.

use std::io::{BufRead as _, BufReader};
use std::process::Stdio;

use cluster::front::{Front, Wire};

use super::*;
use crate::operations::users;

const MESSAGE: &str = "Subject: held\r\n\r\nText.";

/// The reply to a recipient.
fn recipient(front: &Front, address: &str) -> anyhow::Result<String> {
    Wire::lmtp(front.host)?.codes(&format!("MAIL FROM:<>\r\nRCPT TO:<{address}>"), 2)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restore_onto_a_full_disk_says_so_and_resumes_when_there_is_room() -> anyhow::Result<()> {
    let (old, mail) = filled_dag().await?;
    let (backup, saved) = (Backup::init(&old)?, Contents::read(&mail, ANN).await?);
    backup.once()?;
    let mut new = Scratch::shape("single-node").set("budget.disk_reserve=1024TiB").up().await?;
    let ran = run(&backup, &new, "dag restore --apply --timeout 10")?;
    let told = "n1: the disk has less free space than its reserve";
    ensure!(ran.code != Some(0) && ran.errors.contains(told), "{ran:#?}");
    ensure!(ran.errors.contains("DISK_LOW"), "{ran:#?}");
    new.set(&"budget.disk_reserve=1MiB".parse()?)?;
    cluster::node::crash_all(&mut new).await?;
    run(&backup, &new, "dag restore --apply")?.expect(0, "")?;
    saved.expect(&client(&new, CALM)?, &[]).await
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_mailboxes_receive_mail_stay_closed_and_are_restored_in_order_of_demand()
-> anyhow::Result<()> {
    let (old, mail) = filled_dag().await?;
    ask::json(&old, "mailbox create dan@example.org eve@example.org")?;
    deliver(&mail, "larger", ANN).await?;
    deliver(&mail, "smallest", "dan@example.org").await?;
    let backup = Backup::init(&old)?;
    backup.once()?;
    let mut saved = Vec::new();
    for address in [ANN, BOB, CAT, "dan@example.org"] {
        saved.push(Contents::read(&mail, address).await?);
    }
    drop(old);
    let damage = saved.iter().map(|mailbox| Truncation::of(&backup, &mailbox.id));
    let mut damage = damage.collect::<anyhow::Result<Vec<_>>>()?;

    let front = Front::before(Scratch::shape("two-servers").up().await?, "patience_seconds = 2")?;
    let new = &front.cluster;
    let report = run(&backup, new, "dag restore --apply")?.expect(1, "The object bases/")?;
    ensure!(report["restored"] == 1 && listed(&report, "failed").len() == 4, "{report:#}");
    Wire::deliver_after_outage(front.host, "held", ANN, MESSAGE)?;
    Wire::lmtp(front.host)?.deliver("held", BOB, MESSAGE)?;
    ensure!(recipient(&front, "nobody@example.org")? == "250 450");
    let opened = front.login("ann").and_then(|mut ann| ann.ok("SELECT INBOX"));
    let refusal = opened.err().context("a partial mailbox was opened")?.to_string();
    ensure!(refusal.contains("NO [UNAVAILABLE]"), "{refusal}");

    let command = format!("dag restore --parallel 1 --first {CAT} --apply");
    let report = run(&backup, new, &command)?.expect(1, "--empty-if-damaged")?;
    // Ann's login does not wait for the listed mailbox, so these two end in either order.
    let mut failed = listed(&report, "failed");
    failed[..2].sort_unstable();
    ensure!(failed == [ANN, CAT, "dan@example.org", BOB], "{report:#}");

    damage.remove(1);
    damage.into_iter().try_for_each(Truncation::repair)?;
    // A waiting mailbox can also be restored by itself, as it would be from another point.
    restore(&backup, new, &format!("mailbox restore {CAT} --from-backup"))?;
    let report = restore(&backup, new, "dag restore --empty-if-damaged")?;
    ensure!(report["resumed"] == true && report["held_messages"] == 2, "{report:#}");
    ensure!(listed(&report, "empty") == [BOB], "{report:#}");
    let mail = client(new, CALM)?;
    saved[2].expect(&mail, &[]).await?;
    // A mail server that repeats the delivery does not add the message again.
    Wire::lmtp(front.host)?.deliver("held", ANN, MESSAGE)?;
    front.login("ann")?.expect("SELECT INBOX", "* 6 EXISTS")?;
    let (validity, messages) = &Contents::read(&mail, BOB).await?.folders["INBOX"];
    ensure!(*validity > saved[1].folders["INBOX"].0 && messages.len() == 1, "{messages:?}");
    expect_finished(new, &["DB1", "DB2"])?;
    let is_rejected = || Ok(recipient(&front, "nobody@example.org")? == "250 550");
    ask::eventually("an unknown address is rejected again", CALM, is_rejected)
}

/// The first restore goes back behind a mass deletion, so the agent's last state of bob is not the one to restore.
#[tokio::test(flavor = "multi_thread")]
async fn a_second_disaster_during_a_restore_loses_no_saved_mail_and_reuses_no_uid()
-> anyhow::Result<()> {
    let (old, mail) = filled_dag().await?;
    let cat = Contents::read(&mail, CAT).await?;
    // The second DAG does not get as far as this account before its point is taken.
    users::run(&old, &format!("user add {CAT}"), "password of cat\n", 0, "")?;
    ask::json(&old, &format!("mailbox delete {CAT}"))?;
    let mut backup = Backup::init(&old)?;
    backup.once()?;
    let at = latest_point(&backup, &old)?;
    let (ann, bob) = (Contents::read(&mail, ANN).await?, Contents::read(&mail, BOB).await?);
    expunge(&mail, ANN, UidSet::range(1, 5)).await?;
    expunge(&mail, BOB, UidSet::range(1, 5)).await?;
    backup.once()?;
    drop(old);

    let second = Scratch::shape("single-node").up().await?;
    let damage = [Truncation::of(&backup, &bob.id)?, Truncation::of(&backup, &cat.id)?];
    run(&backup, &second, &format!("dag restore --at {at} --apply"))?.expect(1, BOB)?;
    damage.into_iter().try_for_each(Truncation::repair)?;
    run(&backup, &second, "dag restore --at 0s --apply")?.expect(4, "same-point")?;
    let mail = client(&second, CALM)?;
    deliver(&mail, "saved", ANN).await?;
    deliver(&mail, "held", BOB).await?;
    backup.connect(&second)?;
    backup.start()?;
    backup.wait_complete()?;
    backup.kill();
    let unsaved_uid = deliver(&mail, "unsaved", ANN).await?;
    // Bob opens too, and his client learns UIDs that the backup never sees.
    restore(&backup, &second, "dag restore")?;
    let unsaved_uid_of_bob = deliver(&mail, "unsaved", BOB).await?;
    drop(second);

    let third = Scratch::shape("single-node").up().await?;
    restore(&backup, &third, "dag restore")?;
    let mail = client(&third, CALM)?;
    ensure!(deliver(&mail, "new", ANN).await? > unsaved_uid);
    ann.expect(&mail, &["saved", "new"]).await?;
    bob.expect(&mail, &["held"]).await?;
    let held = Contents::read(&mail, BOB).await?.folders["INBOX"].1.last().map(|it| it.uid);
    ensure!(held > Some(unsaved_uid_of_bob), "{held:?} is not above {unsaved_uid_of_bob}");
    ask::json(&third, &format!("mailbox undelete {CAT}"))?;
    cat.expect(&mail, &[]).await?;
    ensure!(users::admits(&mail, CAT, "password of cat").await?);
    expect_finished(&third, &["DB1", "DB2"])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drill_compares_every_message_and_the_status_shows_its_result() -> anyhow::Result<()> {
    let (cluster, mail) = filled_dag().await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    let folder = tempfile::tempdir()?;
    let drill = format!("backup drill --folder {}", folder.path().display());
    let last_drill = || anyhow::Ok(ask::status(&cluster)?["backups"][0]["last_drill"].clone());
    let objects = cluster::damage::files_below(&backup.repository())?;

    // Without a cluster on the command line, it reports to the agent's nodes.
    let drilled: Value = serde_json::from_str(&backup.dagctl(&format!("{drill} -o json"))?)?;
    ensure!(drilled["mailboxes"] == 3 && drilled["messages"] == 15, "{drilled:#}");
    ensure!(last_drill()?["passed"] == true && last_drill()?["messages"] == 15);
    ensure!(cluster::damage::files_below(&backup.repository())? == objects, "a drill only reads");

    Truncation::of(&backup, &mail.mailbox(BOB).await?.mailbox_id)?;
    let drilled = run(&backup, &cluster, &format!("{drill} --all"))?.expect(3, BOB)?;
    ensure!(listed(&drilled, "failed") == [BOB] && drilled["mailboxes"] == 2, "{drilled:#}");
    ensure!(last_drill()?["passed"] == false);
    run(&backup, &cluster, &format!("{drill} {ANN} --no-report"))?.expect(0, "")?;
    ensure!(last_drill()?["passed"] == false);
    ensure!(fs::read_dir(folder.path())?.next().is_none(), "restored mail was left behind");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_that_a_script_would_filter_is_deferred_until_its_mailbox_is_restored()
-> anyhow::Result<()> {
    const SCRIPT: &str = r#"require ["fileinto", "mailbox"]; fileinto :create "Drafts";"#;
    let (old, _) = filled_dag().await?;
    users::run(&old, &format!("sieve put {ANN} main - --activate"), SCRIPT, 0, "")?;
    users::run(&old, &format!("sieve put {BOB} unused -"), SCRIPT, 0, "")?;
    let backup = Backup::init(&old)?;
    backup.once()?;
    drop(old);

    // The command is killed while it creates the databases, so every mailbox keeps waiting.
    let front = Front::before(Scratch::shape("single-node").up().await?, "patience_seconds = 2")?;
    let new = &front.cluster;
    let mut command = backup.command_on(new, "dag restore --apply");
    let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
    let mut lines = BufReader::new(child.stderr.take().context("a pipe")?).lines();
    let is_receiving = lines.any(|line| line.is_ok_and(|it| it.contains("receive mail now")));
    child.kill()?;
    child.wait()?;
    ensure!(is_receiving, "the restore has ended early");

    Wire::deliver_after_outage(front.host, "held", BOB, MESSAGE)?;
    let send = |id: &str| {
        let envelope = format!("MAIL FROM:<>\r\nRCPT TO:<{ANN}>\r\nRCPT TO:<{BOB}>");
        let data = format!("BDAT {} LAST\r\n{MESSAGE}", MESSAGE.len() + 2);
        Wire::lmtp(front.host)?.codes(&format!("XFORWARD IDENT={id}\r\n{envelope}\r\n{data}"), 6)
    };
    let codes = send("both")?;
    ensure!(codes == "250 250 250 250 451 250", "{codes}");
    users::run(new, "sieve put operator before -", "keep;", 0, "")?;
    let defers_both = || Ok(send("both")?.ends_with("451 451"));
    ask::eventually("the operator's script counts for every mailbox", CALM, defers_both)?;
    ask::json(new, "sieve remove operator before")?;

    ensure!(restore(&backup, new, "dag restore")?["held_messages"] == 2);
    ask::eventually("the retry is accepted", CALM, || Ok(send("both")?.ends_with("250 250")))?;
    let mail = client(new, CALM)?;
    for (address, inbox, drafts) in [(ANN, 4, 1), (BOB, 6, 0)] {
        let Contents { folders, .. } = Contents::read(&mail, address).await?;
        let found = ["INBOX", "Drafts"].map(|name| folders.get(name).map_or(0, |it| it.1.len()));
        ensure!(found == [inbox, drafts], "{address}: {found:?}");
    }
    Ok(())
}
