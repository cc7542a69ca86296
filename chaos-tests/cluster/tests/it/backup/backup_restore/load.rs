//! Every node is destroyed under load and faults, and the restore is disturbed too.

use std::process::Stdio;
use std::sync::{Arc, Mutex};
use std::time::{Instant, SystemTime};

use cluster::mail;
use tokio::task::JoinSet;

use super::*;

const MAILBOXES: usize = 12;

/// A message that was acknowledged, and what happened to it.
#[derive(Debug, Clone)]
struct Sent {
    address: String,
    number: u64,
    folder: &'static str,
    uid: u32,
    stored: SystemTime,
    /// `Some(None)`: the change was requested, but not acknowledged.
    flagged: Option<Option<SystemTime>>,
    expunged: Option<Option<SystemTime>>,
}

type Log = Arc<Mutex<Vec<Sent>>>;

/// A time as reports show it.
pub fn instant(text: &str) -> anyhow::Result<SystemTime> {
    Ok(text.parse::<jiff::Timestamp>()?.try_into()?)
}

fn address(index: usize) -> String {
    format!("user{index}@example.org")
}

fn change(log: &Log, at: usize, change: impl FnOnce(&mut Sent)) {
    change(&mut log.lock().expect("no panic while held")[at]);
}

/// Delivers or appends a message, and flags or expunges some of them.
async fn send(mail: &Client, address: &str, number: u64, log: &Log) -> anyhow::Result<()> {
    let folder = if number.is_multiple_of(4) { "Drafts" } else { "INBOX" };
    let folders = mail.folders(address).await?;
    let folder_id = &folders.iter().find(|it| it.display_name == folder).context(folder)?.folder_id;
    let uid = if folder == "INBOX" {
        mail::deliver_one(mail, format!("old-{number}"), address, mixed(number)).await?.result.uid
    } else {
        let (folder_id, content) = (folder_id.clone(), mixed(number).into());
        mail.append(address, Append { folder_id, content, ..Append::default() }).await?.uid
    };
    let at = {
        let (mut log, address) = (log.lock().expect("no panic while held"), address.to_owned());
        let stored = SystemTime::now();
        log.push(Sent { address, number, folder, uid, stored, flagged: None, expunged: None });
        log.len() - 1
    };
    let (folder_id, uids) = (folder_id.clone(), UidSet::range(uid, uid));
    if number.is_multiple_of(3) {
        change(log, at, |sent| sent.flagged = Some(None));
        mail.store_flags(address, mail::adding_flags(folder_id, uids, flags::FLAGGED)).await?;
        change(log, at, |sent| sent.flagged = Some(Some(SystemTime::now())));
    } else if number.is_multiple_of(5) {
        change(log, at, |sent| sent.expunged = Some(None));
        mail.expunge(address, Expunge { folder_id, uids, ..Expunge::default() }).await?;
        change(log, at, |sent| sent.expunged = Some(Some(SystemTime::now())));
    }
    Ok(())
}

/// Checks one message against the restored folder. Returns whether the point had to include it.
fn judge(sent: &Sent, folder: &[MessageMeta], until: SystemTime) -> anyhow::Result<bool> {
    let is_saved =
        |change: Option<Option<SystemTime>>| change.flatten().is_some_and(|at| at < until);
    let Some(found) = folder.iter().find(|message| message.uid == sent.uid) else {
        ensure!(sent.stored >= until || sent.expunged.is_some(), "it is lost");
        return Ok(false);
    };
    let is_same = blake3::hash(&mixed(sent.number)).as_bytes()[..] == found.blake3[..];
    ensure!(is_same, "its UID belongs to another message");
    ensure!(!is_saved(sent.expunged), "it was expunged");
    match found.system_flags {
        0 => ensure!(!is_saved(sent.flagged), "its flag is lost"),
        found => ensure!(found == flags::FLAGGED && sent.flagged.is_some(), "it has other flags"),
    }
    Ok(sent.stored < until)
}

/// Runs the old DAG through failovers, a mailbox move and a kill of the agent, and destroys it in mid-flight.
async fn live_and_die() -> anyhow::Result<(Backup, Vec<Sent>)> {
    let mut old = Scratch::shape("three-node").formed().await?;
    ask::json(&old, "db create DB1 DB2")?;
    let addresses: Vec<String> = (0..MAILBOXES).map(address).collect();
    ask::json(&old, &format!("mailbox create {}", addresses.join(" ")))?;
    let (mail, log, mut senders) = (client(&old, CALM)?, Log::default(), JoinSet::new());
    for (index, address) in addresses.into_iter().enumerate() {
        let (mail, log) = (mail.clone(), log.clone());
        senders.spawn(async move {
            for number in index as u64 * 1_000_000..u64::MAX {
                // The log has what was acknowledged.
                drop(send(&mail, &address, number, &log).await);
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        });
    }
    let progress = || {
        let count = || log.lock().expect("no panic while held").len();
        let wanted = count() + 100;
        ask::eventually("more messages are acknowledged", CALM, || Ok(count() >= wanted))
    };
    let mut backup = Backup::init(&old)?;
    progress()?;
    backup.start()?;
    backup.wait_complete()?;
    for database in ["DB1", "DB2"] {
        let active = ask::active(&old, database)?;
        old.kill(&active)?;
        progress()?;
        old.restart(&[active]).await?;
        ask::wait_healthy(&old, CALM)?;
        ask::json(&old, &format!("mailbox move {} --to {database}", address(0)))?;
        backup.kill();
        progress()?;
        backup.start()?;
    }
    backup.wait_complete()?;
    progress()?;
    drop(old);
    backup.kill();
    senders.shutdown().await;
    let sent = log.lock().expect("no panic while held").clone();
    Ok((backup, sent))
}

/// Delivers to every mailbox in turn like a mail server, until it is told to stop. Returns what was acknowledged.
async fn keep_delivering(
    mail: Client,
    stop: tokio::sync::watch::Receiver<bool>,
) -> anyhow::Result<Vec<(String, String)>> {
    let mut delivered = Vec::new();
    while !*stop.borrow() {
        let (id, to) = (format!("new-{}", delivered.len()), address(delivered.len() % MAILBOXES));
        while let Err(error) = deliver(&mail, &id, &to).await {
            let problem = error.downcast_ref::<dag_client::Error>().and_then(|it| it.problem());
            let bounces = problem.is_some_and(|it| it.reason == Reason::MailboxNotFound);
            ensure!(!bounces, "{id} to {to} would bounce: {error}");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        delivered.push((to, id));
    }
    Ok(delivered)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn everything_acknowledged_before_the_point_survives_kills_at_every_step()
-> anyhow::Result<()> {
    let (backup, sent) = live_and_die().await?;
    eprintln!("the old DAG is destroyed after {} messages", sent.len());
    let mut new = Scratch::shape("two-site-witness").up().await?;
    let plan = run(&backup, &new, "dag restore")?.expect(10, "")?;
    let until = instant(plan["complete_until"].as_str().context("a time")?)?;
    let (stop, stopped) = tokio::sync::watch::channel(false);
    let deliveries = tokio::spawn(keep_delivering(client(&new, Duration::from_secs(5))?, stopped));

    // Each run gets slightly longer than the last, so the kills fall into every step.
    let (mut kills, mut killed_node) = (0, None);
    loop {
        let mut command = backup.command_on(&new, "dag restore --parallel 2 --apply");
        let mut child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn()?;
        let end = Instant::now() + Duration::from_secs_f64(0.02 * 1.12_f64.powi(kills));
        while Instant::now() < end && child.try_wait()?.is_none() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        child.kill()?;
        let output = child.wait_with_output()?;
        if output.status.code().is_some() {
            ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            break;
        }
        kills += 1;
        ensure!(kills < 75, "the restore makes no progress");
        if killed_node.is_none()
            && let Ok(status) = ask::status(&new)
            && ask::active_in(&status, "DB2").is_some()
            && let Some(node) = ask::active_in(&status, "restore-holding")
        {
            new.kill(&node)?;
            killed_node = Some(node);
        }
    }
    new.restart(&[killed_node.context("no node was killed during the restore")?]).await?;
    eprintln!("the restore has finished after {kills} kills");
    stop.send(true)?;
    let delivered = tokio::time::timeout(CALM, deliveries).await???;
    expect_finished(&new, &["DB1", "DB2"])?;

    let (mail, mut checked) = (client(&new, CALM)?, 0);
    for address in (0..MAILBOXES).map(address) {
        let Contents { folders, .. } = Contents::read(&mail, &address).await?;
        for sent in sent.iter().filter(|sent| sent.address == address) {
            let was_due = judge(sent, &folders[sent.folder].1, until);
            checked += u32::from(was_due.with_context(|| format!("{sent:?}, until {until:?}"))?);
        }
        let ids = folders["INBOX"].1.iter().map(|message| &message.delivery_id);
        let found: Vec<&String> = ids.filter(|id| id.starts_with("new-")).collect();
        let own = delivered.iter().filter(|(to, _)| *to == address);
        let expected: Vec<&String> = own.map(|(_, id)| id).collect();
        ensure!(found == expected, "{address} has {found:?} instead of {expected:?}");
    }
    eprintln!(
        "{checked} of {} old messages, {} new ones, {kills} kills",
        sent.len(),
        delivered.len()
    );
    ensure!(checked >= 300 && kills >= 3 && !delivered.is_empty());
    ask::expect_equal(&new, "DB1", 4)?;
    ask::expect_equal(&new, "DB2", 4)
}
