//! Quota warnings, and emptying Junk and Trash by age.

use std::fs;
use std::time::{Duration, Instant};

use anyhow::ensure;
use cluster::front::{Front, Wire};
use cluster::gateway::GatewayProcess;
use cluster::{ANN, BOB, ask};

/// The same configuration on another address.
fn second_gateway(front: &Front) -> anyhow::Result<GatewayProcess> {
    let folder = front.cluster.folder().join("second");
    fs::create_dir(&folder)?;
    fs::copy(front.cluster.folder().join("masters"), folder.join("masters"))?;
    let host = front.cluster.nodes()[0].peers.ip();
    let settings = fs::read_to_string(front.cluster.folder().join("front.toml"))?;
    let settings = settings.replace(&format!("'{}:", front.host), &format!("'{host}:"));
    let mut gateway = GatewayProcess::prepare(front.cluster.bins(), &folder, host, &settings)?;
    gateway.start().map(|()| gateway)
}

fn until(what: &str, holds: impl FnMut() -> anyhow::Result<bool>) -> anyhow::Result<()> {
    ask::eventually(what, Duration::from_secs(120), holds)
}

/// Counts the messages of a folder that match a search.
fn count(session: &mut Wire, folder: &str, search: &str) -> anyhow::Result<usize> {
    session.ok(&format!("EXAMINE {folder}"))?;
    let lines = session.command(&format!("SEARCH {search}"))?;
    let found = lines.iter().find_map(|line| line.strip_prefix("* SEARCH"));
    found.map(|it| it.split_whitespace().count()).ok_or_else(|| anyhow::anyhow!("{lines:?}"))
}

fn is_rejected(lmtp: &mut Wire, to: &str) -> anyhow::Result<bool> {
    let mail = format!("MAIL FROM:<>\r\nRCPT TO:<{to}>\r\nBDAT 6 LAST\r\nA: b");
    Ok(lmtp.codes(&mail, 3)? == "250 250 552")
}

#[tokio::test(flavor = "multi_thread")]
async fn two_gateways_warn_once_and_old_junk_and_trash_are_expunged() -> anyhow::Result<()> {
    let mut front = Front::up("quota_warnings = { thresholds = [50, 90], period = '14d' }").await?;
    let second = second_gateway(&front)?;
    let period = || std::time::UNIX_EPOCH.elapsed().map(|now| now.as_secs() / (14 * 86_400));
    let first_period = period()?;
    let mut ann = front.login("ann")?;
    ask::json(&front.cluster, &format!("mailbox set-quota {ANN} --messages 10"))?;
    let mut gateways = [Wire::lmtp(front.host)?, Wire::lmtp(second.host)?];
    let mut deliver = |numbers: std::ops::RangeInclusive<usize>| {
        numbers
            .into_iter()
            .try_for_each(|it| gateways[it % 2].deliver(&format!("Q{it}"), ANN, "A: b"))
    };
    let mut warned = |subject: &str| count(&mut ann, "INBOX", &format!("SUBJECT \"{subject}\""));

    deliver(1..=4)?;
    ensure!(warned("mailbox")? == 0);
    deliver(5..=5)?;
    until("the first warning", || Ok(warned("is 50% full")? == 1))?;
    // With the warning, these are the messages 7 to 9.
    deliver(6..=8)?;
    until("the second warning", || Ok(warned("is 90% full")? == 1))?;
    for gateway in &mut gateways {
        ensure!(is_rejected(gateway, ANN)?);
    }
    until("a notice in the full mailbox", || Ok(warned("did not fit")? == 1))?;
    ann.expect("GETQUOTAROOT INBOX", "(MESSAGE 11 10)")?;

    // Neither a restart nor the deletion of the warnings brings them back.
    ann.ok("SELECT INBOX")
        .and(ann.ok("STORE 6,10,11 +FLAGS (\\Deleted)"))
        .and(ann.ok("EXPUNGE"))?;
    front.restart()?;
    let mut lmtp = Wire::lmtp(front.host)?;
    lmtp.deliver("Q9", ANN, "A: b").and(lmtp.deliver("Q10", ANN, "A: b"))?;
    ensure!(is_rejected(&mut lmtp, ANN)?);

    junk_and_trash_are_emptied(&front)?;
    let warnings = count(&mut front.login("ann")?, "INBOX", "SUBJECT mailbox")?;
    ensure!(warnings == 0 || period()? != first_period, "{warnings} warnings were repeated");
    a_new_period_brings_a_new_warning(&mut front)
}

fn junk_and_trash_are_emptied(front: &Front) -> anyhow::Result<()> {
    let run = |command: &str| ask::json(&front.cluster, command);
    let mut ann = front.login("ann")?;
    let mut bob = front.login("bob")?;
    ann.ok("SELECT INBOX").and(ann.ok("MOVE 1:2 Trash")).and(ann.ok("MOVE 1 Junk"))?;
    run(&format!("mailbox set-quota {BOB} --hold true --retention-days 0"))?;
    Wire::lmtp(front.host)?.deliver("S1", BOB, "X-Spam-Flag: YES")?;

    ensure!(run("dag set --expunge-junk 30").is_err(), "a number without a unit was accepted");
    ensure!(run("dag set --expunge-junk 1s").is_err(), "an age of one second was accepted");
    let settings = run("dag set --expunge-junk 10s --expunge-trash 30d")?;
    ensure!(settings["expunge_junk_s"] == 10 && settings["expunge_trash_s"] == 30 * 86_400);
    for session in [&mut ann, &mut bob] {
        until("an empty Junk folder", || Ok(count(session, "Junk", "ALL")? == 0))?;
    }
    ensure!(count(&mut ann, "Trash", "ALL")? == 2);

    // The other copy continues the work.
    let status = ask::json(&front.cluster, "status")?;
    let other = if status["databases"][0]["active"] == "n1" { "n2" } else { "n1" };
    run(&format!("db move DB1 --to {other}"))?;
    run("dag set --expunge-trash 10s")?;
    until("an empty Trash folder", || Ok(count(&mut ann, "Trash", "ALL")? == 0))?;
    ensure!(count(&mut ann, "INBOX", "NOT SUBJECT mailbox")? == 7);
    run("dag set --expunge-junk 0 --expunge-trash 0")?;

    // Retention keeps Ann's messages, and the hold keeps Bob's.
    for (address, kept) in [(ANN, 6), (BOB, 1)] {
        let listed = run(&format!("mail recoverable {address}"))?;
        ensure!(listed.as_array().map(Vec::len) == Some(kept), "{listed}");
    }
    run("db verify DB1").map(drop)
}

fn a_new_period_brings_a_new_warning(front: &mut Front) -> anyhow::Result<()> {
    let file = front.cluster.folder().join("front.toml");
    fs::write(&file, fs::read_to_string(&file)?.replace("'14d'", "'10s'"))?;
    front.restart()?;
    let mut cat = front.login("cat")?;
    ask::json(&front.cluster, "mailbox set-quota cat@example.org --storage 1B")?;
    let mut lmtp = Wire::lmtp(front.host)?;
    let began = Instant::now();
    until("a second notice", || {
        ensure!(is_rejected(&mut lmtp, "cat@example.org")?);
        let notices = count(&mut cat, "INBOX", "ALL")?;
        ensure!(notices as u64 <= began.elapsed().as_secs() / 10 + 2, "{notices} notices");
        Ok(notices >= 2)
    })
}
