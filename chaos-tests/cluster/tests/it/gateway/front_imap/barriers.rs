//! What a command costs in read barriers and calls, and what it sees in return.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::ask;
use cluster::front::{Front, Wire, with_literal};

use crate::gateway::front_load::NODE_WEB;

const BARRIERS: &str = "holdfast_front_read_barriers_total";
const HITS: &str = "holdfast_front_read_ahead_hits_total";
const HELD: &str = "holdfast_front_read_ahead_bytes";
const PATIENCE: Duration = Duration::from_secs(60);

/// By how much a counter rises.
fn rise(
    front: &Front,
    name: &str,
    work: impl FnOnce() -> anyhow::Result<()>,
) -> anyhow::Result<u64> {
    let before = front.metric(name)?;
    work()?;
    Ok(front.metric(name)? - before)
}

/// A call that times out on a busy machine is retried with another barrier, so the least of some runs counts.
fn expect_barriers(
    front: &Front,
    what: &str,
    expected: u64,
    mut work: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut counts = Vec::new();
    while counts.len() < 5 && counts.last().is_none_or(|count| *count > expected) {
        counts.push(rise(front, BARRIERS, &mut work)?);
    }
    ensure!(counts.last() == Some(&expected), "{what}: {counts:?} barriers, not {expected}");
    Ok(())
}

fn message(number: u32) -> String {
    format!("Subject: number {number}\r\n\r\n{}\r\n", "x".repeat(number as usize % 50))
}

fn append(wire: &mut Wire, messages: impl Iterator<Item = String>) -> anyhow::Result<()> {
    let literals: String = messages.map(|it| format!(" {{{}+}}\r\n{it}", it.len())).collect();
    wire.ok(&format!("APPEND INBOX{literals}")).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_has_at_most_one_barrier() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let (mut ann, mut other) = (front.login("ann")?, front.login("ann")?);
    append(&mut ann, (1..=20).map(message))?;
    // Several pages, and several pieces of one message.
    append(
        &mut ann,
        [700, 700, 2_500].map(|lines| format!("{:01022}\r\n", 0).repeat(lines)).into_iter(),
    )?;
    ann.ok("SELECT INBOX").and(other.ok("SELECT INBOX"))?;
    let mut changes = ["+", "-"].into_iter().cycle();
    for (command, expected) in [
        ("CAPABILITY", 0),
        ("ID NIL", 0),
        ("NAMESPACE", 0),
        ("NOOP", 1),
        ("SELECT INBOX", 1),
        ("STATUS Sent (MESSAGES APPENDLIMIT)", 1),
        ("LIST (SUBSCRIBED) \"\" * RETURN (STATUS (UNSEEN))", 1),
        ("GETQUOTAROOT INBOX", 1),
        ("FETCH 1:* (FLAGS)", 1),
        ("FETCH 1:* (FLAGS) (CHANGEDSINCE 1)", 1),
        ("FETCH 1:* BODY.PEEK[]", 1),
        ("SEARCH TEXT number", 1),
        ("UID SORT (SUBJECT) UTF-8 ALL", 1),
        ("THREAD REFERENCES UTF-8 UNSEEN", 1),
        ("COPY 1 Sent", 1),
        // The commit of a change serves as its barrier.
        ("STORE 2 +FLAGS \\Answered", 0),
        ("EXPUNGE", 0),
        ("APPEND Sent {1+}\r\nx", 0),
    ] {
        expect_barriers(&front, command, expected, || {
            // It has no barrier itself, unless it is retried, and gives the command some news to fetch.
            other.ok(&format!("STORE 1 {}FLAGS \\Flagged", changes.next().context("a cycle")?))?;
            let said = ann.ok(command)?;
            let is_silent = ["CAPABILITY", "ID NIL", "NAMESPACE"].contains(&command);
            let has_news = said.contains("* 1 FETCH") || command.starts_with("SELECT");
            ensure!(has_news != is_silent, "{command}: {said:.300}");
            if is_silent {
                ann.ok("STORE 2 +FLAGS \\Answered")?;
            }
            Ok(())
        })?;
    }

    let mut pipelining = front.login("ann")?;
    pipelining.expect_bytes("SELECT INBOX", "t OK")?;
    expect_barriers(&front, "a pipeline", 1, || {
        pipelining.send_bytes(b"a NOOP\r\nb STATUS Sent (MESSAGES)\r\nc FETCH 1 FLAGS")?;
        while !pipelining.line_bytes()?.starts_with(b"c OK") {}
        Ok(())
    })?;
    // A command that arrives while another runs has its own barrier, and sees what was acknowledged before it.
    pipelining.send_bytes(b"a FETCH 21:23 BODY.PEEK[]")?;
    pipelining.line_bytes()?;
    append(&mut other, [message(24)].into_iter())?;
    pipelining.send_bytes(b"b STATUS INBOX (MESSAGES)")?;
    loop {
        let line = pipelining.line_bytes()?;
        if line.starts_with(b"* STATUS") {
            ensure!(line.ends_with(b"(MESSAGES 24)\r\n"));
            return Ok(());
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_is_one_call_and_one_commit_and_brings_the_news() -> anyhow::Result<()> {
    let front = crate::gateway::front_load::front().await?;
    let (mut ann, mut other) = (front.login("ann")?, front.login("ann")?);
    // More than one entry can expunge.
    (0..2).try_for_each(|_| append(&mut ann, (1..=600).map(message)))?;
    ann.ok("SELECT INBOX").and(other.ok("SELECT INBOX"))?;
    let calls = || {
        // The node keeps its page for half a second.
        std::thread::sleep(Duration::from_millis(600));
        let page = testkit::http::get((front.host, NODE_WEB).into(), "/metrics")?.1;
        let counts = page.lines().filter_map(|line| {
            let (call, count) = line
                .strip_prefix("holdfast_call_duration_seconds_count{call=\"")?
                .split_once("\"} ")?;
            Some((call.to_owned(), count.parse::<u64>().ok()?))
        });
        anyhow::Ok(BTreeMap::from_iter(counts))
    };
    for (round, (command, call, wanted)) in [
        ("FETCH 3 BODY[]", "FetchMessages", "* 3 FETCH (UID 3 FLAGS (\\Seen) BODY[]"),
        ("FETCH 3 BODY[]", "FetchMessages", "* 3 FETCH (BODY[]"),
        ("STORE 2 +FLAGS \\Deleted", "StoreFlags", "* 2 FETCH (UID 2 FLAGS (\\Deleted))"),
        ("EXPUNGE", "ExpungeMessages", "* 2 EXPUNGE"),
        ("MOVE 5 Trash", "MoveMessages", "* 5 EXPUNGE"),
        ("APPEND INBOX {1+}\r\nx", "AppendMessage", "* 1200 EXISTS"),
        ("APPEND INBOX {1+}\r\nx {1+}\r\ny", "AppendBatch", "* 1202 EXISTS"),
    ]
    .into_iter()
    .enumerate()
    {
        other.ok(&format!("UID STORE 1 FLAGS Round{round}"))?;
        let (before, said) = (calls()?, ann.ok(command)?);
        ensure!(
            said.contains(wanted) && said.contains(&format!("(UID 1 FLAGS (Round{round}))")),
            "{command}: {said}"
        );
        let mut made = calls()?;
        // The gateway's own work on the directory and the outboxes continues.
        let is_for_mail =
            |name: &str| ["Message", "Folder", "Flags", "Batch"].iter().any(|it| name.contains(it));
        made.retain(|name, count| is_for_mail(name) && before.get(name).unwrap_or(&0) != count);
        ensure!(made.keys().eq([call]), "{command}: {made:?}");
    }
    // What another session has flagged is expunged too, and a missing folder is reported as before.
    other.ok("UID STORE 10 +FLAGS \\Deleted")?;
    ann.ok("UID STORE 11 +FLAGS \\Deleted")?;
    ensure!(ann.ok("EXPUNGE")?.matches(" EXPUNGE").count() == 2);
    ann.expect("APPEND Missing {0+}\r\n", "NO [TRYCREATE]")?;
    ann.expect("MOVE 1 Missing", "NO [TRYCREATE]")?;
    ann.expect("APPEND Missing {1+}\r\nx", "NO [TRYCREATE]")
}

/// The message is larger than the buffers between the gateway and its reader, so most of its calls come afterwards.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_continues_after_a_mailbox_move_and_a_failover() -> anyhow::Result<()> {
    let mut front = Front::up("").await?;
    let (mut reader, mut other) = (front.login("ann")?, front.login("ann")?);
    let text: String = (0..150_000).map(|number| format!("{number:078}\r\n")).collect();
    reader.expect_bytes(with_literal("APPEND INBOX ", text.as_bytes()), "t OK")?;
    reader.expect_bytes("SELECT INBOX", "t OK")?;
    front.cluster.dagctl(["db", "create", "DB2"])?;
    ask::wait_healthy(&front.cluster, PATIENCE)?;
    for count in [2, 3] {
        reader.send_bytes(b"t FETCH 1 BODY.PEEK[]")?;
        let start = reader.line_bytes()?;
        if count == 2 {
            ask::json(&front.cluster, "mailbox move ann@example.org --to DB2 --timeout 90")?;
        } else {
            let active = [ask::active(&front.cluster, "DB2")?];
            front.cluster.kill_all(&active)?;
        }
        append(&mut other, [message(count)].into_iter())?;
        ensure!(reader.literal(&start)? == text.as_bytes());
        let mut said = Vec::new();
        reader.send_bytes(b"n NOOP")?;
        while !said.ends_with(b"n OK done\r\n") {
            said.extend(reader.line_bytes()?);
        }
        let said = String::from_utf8(said)?;
        ensure!(said.contains("t OK") && said.contains(&format!("* {count} EXISTS")), "{said}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_barrier_no_read_claims_that_nothing_has_changed() -> anyhow::Result<()> {
    let mut front = Front::up("patience_seconds = 2").await?;
    let mut ann = None;
    // On a busy machine, so little patience may not suffice for a login.
    ask::eventually("the folder is selected", PATIENCE, || {
        ann = front.login("ann").and_then(|mut it| it.ok("SELECT INBOX").map(|_| it)).ok();
        Ok(ann.is_some())
    })?;
    let mut ann = ann.context("it is selected")?;
    let others = [ask::passive(&front.cluster, "DB1")?, "w".to_owned()];
    front.cluster.kill_all(&others)?;
    for command in ["NOOP", "UID SORT (DATE) UTF-8 ALL", "UID FETCH 1:* FLAGS"] {
        ann.expect(command, "NO [UNAVAILABLE]")?;
    }
    ann.ok("CAPABILITY")?;
    front.cluster.restart(&others).await?;
    ask::eventually("the session continues", PATIENCE, || {
        Ok(ann.command("NOOP")?.last().is_some_and(|line| line.starts_with("OK")))
    })
}

/// Fetches messages by UID, each of which must be right.
fn walk(wire: &mut Wire, uids: impl IntoIterator<Item = u32>) -> anyhow::Result<()> {
    uids.into_iter().try_for_each(|uid| {
        let wanted = format!("(UID {uid} BODY[] {{{}}}\r\n{})", message(uid).len(), message(uid));
        wire.expect(&format!("UID FETCH {uid} BODY.PEEK[]"), &wanted)
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_sequential_reader_is_read_ahead() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let (mut ann, mut other) = (front.login("ann")?, front.login("ann")?);
    (0..3).try_for_each(|at| append(&mut ann, (at * 100 + 1..=at * 100 + 100).map(message)))?;
    other.ok("SELECT INBOX")?;
    other.ok("UID MOVE 50:59,200 Trash")?;
    ann.ok("SELECT INBOX")?;
    let ascending: Vec<u32> = (1..50).chain(60..200).chain(201..=300).collect();
    for uids in [ascending.clone(), ascending.into_iter().rev().collect()] {
        ask::eventually("most messages are read ahead", PATIENCE, || {
            let before = front.metric(BARRIERS)?;
            let hits = rise(&front, HITS, || walk(&mut ann, uids.iter().copied()))?;
            Ok(hits > 250 && front.metric(BARRIERS)? - before < 40)
        })?;
    }
    ask::eventually("idle sessions hold nothing", PATIENCE, || Ok(front.metric(HELD)? == 0))?;

    // Flags are never read ahead, and what is marked as seen goes to the store.
    walk(&mut ann, 1..=5)?;
    other.ok("UID STORE 6 +FLAGS \\Flagged")?;
    let hits = rise(&front, HITS, || {
        ann.expect("UID FETCH 6 (FLAGS BODY.PEEK[])", "FLAGS (\\Flagged) BODY[]")?;
        (7..12).try_for_each(|uid| ann.expect(&format!("UID FETCH {uid} BODY[]"), "\\Seen"))
    })?;
    ensure!(hits == 0);

    // Once the session knows of an expunge, the message is gone, even if its number is not.
    walk(&mut ann, 20..=25)?;
    other.ok("UID MOVE 26 Trash")?;
    ann.ok("FETCH 1 FLAGS")?;
    ensure!(!ann.command("FETCH 26 BODY.PEEK[]")?.concat().contains("number 26"));
    ann.ok("NOOP")?;

    // Until then it can be served, but not for ever, and the expunge is reported without being asked for.
    walk(&mut ann, 100..=105)?;
    other.ok("UID MOVE 106 Trash")?;
    ask::eventually("the expunge is reported", PATIENCE, || {
        Ok(ann.ok("UID FETCH 106 BODY.PEEK[]")?.contains("EXPUNGE"))
    })?;
    ensure!(!ann.ok("UID FETCH 106 BODY.PEEK[]")?.contains("number 106"));
    Ok(())
}

/// The node remembers the outline and the rows of a large folder, and the gateway lists it from columns.
#[tokio::test(flavor = "multi_thread")]
async fn select_and_listings_follow_random_changes() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let mut ann = front.login("ann")?;
    append(&mut ann, (1..=100).map(message))?;
    ann.ok("SELECT INBOX")?;
    (0..4).try_for_each(|_| ann.ok("COPY 1:* INBOX").map(drop))?;
    ann.ok("STORE 1:* +FLAGS.SILENT \\Seen")?;
    // Whether each UID is seen.
    let mut model: BTreeMap<u32, bool> = (1..=1_600).map(|uid| (uid, true)).collect();
    let (mut uid_next, mut seed) = (1_601, 60_u32);
    let mut random = |bound: u32| {
        seed = seed.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
        (seed >> 8) % bound
    };
    for round in 0..60 {
        let first_unseen = model.iter().find(|(_, is_seen)| !**is_seen).map(|(uid, _)| *uid);
        let first = first_unseen.filter(|_| random(2) == 0).unwrap_or(1 + random(uid_next));
        let last = first + random(20);
        match random(5) {
            0 => {
                append(&mut ann, [message(round)].into_iter())?;
                model.insert(uid_next, false);
                uid_next += 1;
            }
            1 => {
                ann.ok(&format!("UID MOVE {first}:{last} Trash"))?;
                model.retain(|uid, _| !(first..=last).contains(uid));
            }
            kind => {
                let sign = if kind == 2 { '-' } else { '+' };
                ann.ok(&format!("UID STORE {first}:{last} {sign}FLAGS.SILENT \\Seen"))?;
                model.range_mut(first..=last).for_each(|(_, is_seen)| *is_seen = kind != 2);
            }
        }
        let selected = ann.ok("SELECT INBOX")?;
        let unseen = selected.split("[UNSEEN ").nth(1).and_then(|it| it.split(']').next());
        let wanted = model.values().position(|is_seen| !is_seen).map(|at| (at + 1).to_string());
        ensure!(unseen == wanted.as_deref(), "round {round}: not {wanted:?}: {selected}");
        let line = |(at, (uid, is_seen)): (usize, (&u32, &bool))| {
            let flags = if *is_seen { "\\Seen" } else { "" };
            format!("* {} FETCH (UID {uid} FLAGS ({flags}))", at + 1)
        };
        let wanted = model.iter().enumerate().map(line).chain(["OK done".to_owned()]);
        ensure!(wanted.eq(ann.command("UID FETCH 1:* FLAGS")?), "round {round}");
        let sorted = ann.command("UID SORT (SIZE) UTF-8 ALL")?.remove(0);
        let sorted =
            sorted.split(' ').skip(2).map(str::parse).collect::<Result<BTreeSet<u32>, _>>()?;
        ensure!(sorted.iter().eq(model.keys()), "round {round}");
    }

    // More changes than the feed lists at once.
    ann.ok("COPY 1:* INBOX")?;
    for (sign, count) in [('+', 2 * model.len()), ('-', 0)] {
        ann.ok("FETCH 1:* FLAGS")?;
        ann.ok(&format!("STORE 1:* {sign}FLAGS.SILENT Everywhere"))?;
        let listed = ann.command("FETCH 1:* FLAGS")?;
        ensure!(listed.iter().filter(|it| it.ends_with("Everywhere))")).count() == count);
    }

    // One message is not listed from columns, so the two ways can be compared.
    ann.ok("STORE 2:4 +FLAGS (Project $Forwarded)")?;
    let items =
        "(FLAGS MODSEQ INTERNALDATE RFC822.SIZE ENVELOPE BODY.PEEK[HEADER.FIELDS (Subject X)])";
    ann.ok("ENABLE CONDSTORE")?;
    let mut singly = Vec::new();
    for number in 1..=30 {
        singly.push(ann.command(&format!("FETCH {number} {items}"))?.remove(0));
    }
    for set in ["1:30", "1:*"] {
        ensure!(ann.command(&format!("FETCH {set} {items}"))?[..30] == singly);
    }
    Ok(())
}
