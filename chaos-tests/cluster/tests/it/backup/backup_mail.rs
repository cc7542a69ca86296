//! Messages come back out of a backup: into live mailboxes, and into files without any cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::ask::column;
use cluster::backup_agent::Backup;
use cluster::damage::files_below;
use cluster::front::{Front, Wire};
use cluster::mail::deliver_one;
use cluster::trial::client;
use cluster::{ANN, BOB, ask, setup};
use dag_client::Delivery;
use local_cluster::mail::{dense_lines, mixed};
use serde_json::{Value, json};
use testkit::scratch::Scratch;

const CALM: Duration = Duration::from_secs(120);

/// Runs a command with `-o json`, which must exit with `code`. Returns its result, or else its error.
fn answer(mut command: Command, code: i32) -> anyhow::Result<Value> {
    let output = command.args(["-o", "json"]).output()?;
    ensure!(output.status.code() == Some(code), "{command:?}: {output:?}");
    let text = if output.stdout.is_empty() { &output.stderr } else { &output.stdout };
    serde_json::from_slice(text).with_context(|| format!("{command:?}: {output:?}"))
}

fn text(value: &Value) -> anyhow::Result<&str> {
    value.as_str().with_context(|| format!("{value} is not a string"))
}

fn deliver(front: &Front, to: &str, subjects: &[&str]) -> anyhow::Result<()> {
    let mut lmtp = Wire::lmtp(front.host)?;
    subjects.iter().try_for_each(|it| lmtp.deliver(it, to, &format!("Subject: {it}\r\n\r\n{to}")))
}

fn run_all(wire: &mut Wire, commands: &[&str]) -> anyhow::Result<()> {
    commands.iter().try_for_each(|command| wire.ok(command).map(drop))
}

fn empty(wire: &mut Wire, folder: &str) -> anyhow::Result<()> {
    run_all(wire, &[&format!("SELECT {folder}"), "STORE 1:* +FLAGS (\\Deleted)", "CLOSE"])
}

/// Each message of a folder as its subject and flags, sorted.
fn listed(front: &Front, address: &str, folder: &str) -> anyhow::Result<Vec<String>> {
    let messages = ask::json(&front.cluster, &format!("mail list {address} --folder {folder}"))?;
    let line = |message: &Value| {
        let flags = message["flags"].as_array().into_iter().flatten();
        let words = [&message["subject"]].into_iter().chain(flags).filter_map(Value::as_str);
        words.collect::<Vec<_>>().join(" ")
    };
    let mut lines: Vec<String> = messages.as_array().context("a list")?.iter().map(line).collect();
    lines.sort();
    Ok(lines)
}

/// The content of every file below a directory.
fn tree(top: &Path) -> anyhow::Result<BTreeMap<PathBuf, Vec<u8>>> {
    let read = |file: PathBuf| Ok((file.strip_prefix(top)?.to_owned(), fs::read(&file)?));
    files_below(top)?.into_iter().map(read).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn mass_deletion() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let (mut ann, mut bob) = (front.login("ann")?, front.login("bob")?);
    ask::json(&front.cluster, "mailbox create cat@example.org dan@example.net")?;
    ask::json(&front.cluster, &format!("mailbox set-quota {BOB} --retention-days 0"))?;
    deliver(&front, ANN, &["unwanted", "plain", "filed", "trashed", "moved", "kept"])?;
    deliver(&front, BOB, &["first", "second"])?;
    deliver(&front, "cat@example.org", &["purr"])?;
    deliver(&front, "dan@example.net", &["foreign"])?;
    run_all(&mut ann, &["CREATE Work/Done", "SELECT INBOX", "UID MOVE 3 Work/Done"])?;
    run_all(&mut ann, &["UID STORE 2 +FLAGS (\\Flagged urgent)", "UID STORE 1 +FLAGS \\Deleted"])?;
    ann.ok("EXPUNGE")?;
    let backup = Backup::init(&front.cluster)?;
    backup.once()?;

    // The thief needs three restore points, and mail keeps arriving.
    run_all(&mut ann, &["UID MOVE 4 Trash", "UID MOVE 5 Junk", "UID STORE 2 FLAGS ()"])?;
    deliver(&front, BOB, &["late"])?;
    backup.once()?;
    deliver(&front, ANN, &["fleeting"])?;
    run_all(&mut ann, &["NOOP", "UID STORE 2,7 +FLAGS \\Deleted", "CLOSE", "DELETE Work/Done"])?;
    empty(&mut ann, "Trash")?;
    empty(&mut bob, "INBOX")?;
    ask::json(&front.cluster, "mailbox delete cat@example.org")?;
    backup.once()?;
    deliver(&front, BOB, &["afterwards"])?;

    let history = answer(backup.command(&format!("backup history {ANN}")), 0)?;
    let points = &history["points"];
    ensure!(column(points, "messages") == json!([5, 5, 2]), "{history:#}");
    ensure!(column(points, "moved") == json!([0, 2, 0]), "{history:#}");
    ensure!(column(points, "removed") == json!([0, 0, 3]), "{history:#}");
    let since = text(&points[1]["previous_time"])?;
    let restore = format!("mail restore @Example.org --from-backup --deleted-since {since}");
    let run = |more: &str, code| {
        answer(backup.command_on(&front.cluster, &format!("{restore} {more}")), code)
    };
    let plan = run("--plan", 10)?;
    ensure!(column(&plan["mailboxes"], "missing") == json!([4, 3, 0]), "{plan:#}");
    ensure!(plan["moved"] == 1 && listed(&front, BOB, "INBOX")? == ["afterwards"], "{plan:#}");
    let aside = run("--to Restored --plan", 10)?;
    ensure!(aside["moved"] == 1 && aside["missing"] == plan["missing"], "{aside:#}");

    // A full mailbox and a deleted one are reported, and hold up nobody else.
    ask::json(&front.cluster, &format!("mailbox set-quota {BOB} --messages 2"))?;
    let partly = run("", 1)?;
    let problem = |at: usize| text(&partly["mailboxes"][at]["problems"][0]);
    ensure!(partly["mailboxes"][0]["restored"] == 4, "{partly:#}");
    ensure!(
        problem(1)?.contains("quota") && problem(2)?.contains("mailbox undelete"),
        "{partly:#}"
    );
    ask::json(&front.cluster, &format!("mailbox set-quota {BOB} --messages 0"))?;
    ask::json(&front.cluster, "mailbox undelete cat@example.org")?;
    // The backup now also has the restored messages, which must not count twice.
    backup.once()?;
    ensure!(run("", 0)?["restored"] == 2);
    backup.once()?;
    ensure!(run("", 0)?["missing"] == 0 && run("--plan", 0)?["missing"] == 0);

    let inbox = listed(&front, ANN, "INBOX")?;
    ensure!(inbox == ["fleeting", "kept", "plain \\Flagged urgent", "trashed"], "{inbox:?}");
    ensure!(listed(&front, ANN, "Work/Done")? == ["filed"]);
    ensure!(listed(&front, ANN, "Junk")? == ["moved"] && listed(&front, ANN, "Trash")?.is_empty());
    ensure!(listed(&front, BOB, "INBOX")? == ["afterwards", "first", "late", "second"]);
    ensure!(listed(&front, "cat@example.org", "INBOX")? == ["purr"]);
    bob.ok("SELECT INBOX")?;
    ensure!(!bob.ok("UID FETCH 1:3 UID")?.contains("FETCH ("), "an expunged UID is in use again");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_a_folder_and_a_mailbox_come_back_once() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let (mut ann, _bob) = (front.login("ann")?, front.login("bob")?);
    let backup = Backup::init(&front.cluster)?;
    backup.once()?;
    deliver(&front, ANN, &["one", "two", "three"])?;
    run_all(&mut ann, &["CREATE Work", "SELECT INBOX", "STORE 3 +FLAGS \\Seen", "MOVE 3 Work"])?;
    let original = front.cluster.dagctl(["mail", "fetch", ANN, "2"])?;
    backup.once()?;
    empty(&mut ann, "INBOX")?;
    empty(&mut ann, "Work")?;
    ann.ok("RENAME Work Done")?;
    backup.once()?;

    let history = answer(backup.command(&format!("backup history {ANN} --removed")), 0)?;
    let removed = &history["removed"];
    ensure!(column(removed, "subject") == json!(["one", "two", "three"]), "{history:#}");
    ensure!(column(removed, "folder") == json!(["INBOX", "INBOX", "Work"]), "{history:#}");
    let (at, email_id) = (text(&removed[1]["last_saved"])?, text(&removed[1]["email_id"])?);
    let run = |words: &str, code| {
        let command = format!("mail restore {words} --from-backup");
        answer(backup.command_on(&front.cluster, &command), code)
    };
    let message = format!("{ANN} --message {email_id}");
    ensure!(text(&run(&message, 1)?["next"])?.contains("backup history"), "the latest has none");
    ensure!(run(&format!("{message} --at {at}"), 0)?["restored"] == 1);
    ensure!(front.cluster.dagctl(["mail", "fetch", ANN, "4"])? == original);
    ensure!(run(&format!("{ANN} --at {at} --folder Work"), 0)?["restored"] == 1);
    ensure!(listed(&front, ANN, "Done")? == ["three \\Seen"], "it follows the rename");
    let rest = run(&format!("{ANN} --at {at}"), 0)?;
    ensure!(rest["restored"] == 1 && rest["already_there"] == 2, "{rest:#}");
    run(&format!("{ANN} --at {at} --plan"), 0)?;
    ensure!(run(&format!("{ANN} --at {at} --to {BOB}"), 0)?["restored"] == 3);
    ensure!(listed(&front, BOB, "Work")? == ["three \\Seen"]);

    ensure!(run(&format!("{ANN} --at 2020-01-01"), 1)?["reason"] == "NO_RESTORE_POINT");
    ensure!(run(&format!("{ANN} --deleted-since 2020-01-01"), 1)?["reason"] == "NO_RESTORE_POINT");
    ensure!(
        run(&format!("@example.net --deleted-since {at}"), 1)?["reason"] == "MAILBOX_NOT_FOUND"
    );
    run("@example.org", 2)?;
    run(&format!("{ANN} --deleted-since 2999-01-01"), 2)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn customer_exported() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let run = |command: &str| ask::json(&front.cluster, command);
    let customer = ["ann", "bob", "cat", "dan", "eve", "zoe"].map(|it| format!("{it}@example.org"));
    run(&format!("mailbox create {} gone@example.org other@example.net", customer.join(" ")))?;
    run("mailbox add-address other@example.net help@example.org")?;
    for address in customer.iter().map(String::as_str).chain(["gone@example.org"]) {
        deliver(&front, address, &["one", "two"])?;
    }
    let backup = Backup::init(&front.cluster)?;
    backup.once()?;
    // These changes are in a segment, and the rest is in bases.
    let large = format!("Subject: large\r\n\r\n{}", dense_lines(1, 600_000));
    Wire::lmtp(front.host)?.deliver("large", "zoe@example.org", &large)?;
    let filing = ["CREATE Work/Done", "SELECT INBOX", "STORE 1:2 +FLAGS (\\Seen Later)"];
    run_all(&mut front.login("ann")?, &[&filing[..], &["MOVE 1 Work/Done"]].concat())?;
    run("mailbox delete gone@example.org")?;
    backup.once()?;
    let out = |name: &str| backup.folder().join(name);
    for address in &customer {
        let into = out("live").join(address);
        run(&format!("mail export {address} {} --all-folders --form maildir", into.display()))?;
    }
    let bob = run(&format!("mailbox show {BOB}"))?;
    drop(front);

    // The limit on the size of files kills the first run when it reaches the last mailbox.
    let export = "mail export @example.org customer --from-backup --form maildir";
    let (plain, mut limited) = (backup.command(export), Command::new("sh"));
    limited.args(["-c", "ulimit -c 0; ulimit -f 200; exec \"$@\"", "sh"]).arg(plain.get_program());
    let killed = limited.args(plain.get_args()).current_dir(backup.folder()).output()?;
    ensure!(killed.status.code().is_none() && !out("customer").exists(), "{killed:?}");
    let done = answer(plain, 0)?;
    let notes = done["notes"].to_string();
    ensure!(done["messages"] == 13 && done["complete_until"].is_string(), "{done:#}");
    for note in ["was resumed", "only its alias help@example.org", "gone@example.org was skipped"] {
        ensure!(notes.contains(note), "{done:#}");
    }
    ensure!(tree(&out("customer"))? == tree(&out("live"))?, "it differs from a live export");
    ensure!(!out("customer.partial").exists());
    answer(backup.command(export), 1)?;

    let one = |words: &str, code| {
        answer(backup.command(&format!("mail export {words} --from-backup")), code)
    };
    ensure!(one("Ann@Example.org done.mbox --folder Work/Done --form mbox", 0)?["messages"] == 1);
    ensure!(fs::read_to_string(out("done.mbox.index.json"))?.contains("Later"));
    ensure!(one("gone@example.org gone", 0)?["messages"] == 2, "a deleted mailbox, when named");
    ensure!(one("nobody@example.org nobody", 1)?["reason"] == "MAILBOX_NOT_FOUND");
    one(&format!("{ANN} typo --folder Wrok"), 1)?;
    ensure!(!out("typo").exists() && !out("typo.partial").exists());

    // Damage is reported for the mailbox that it affects, and the others are exported.
    for file in files_below(&backup.repository().join("bases").join(text(&bob["mailbox_id"])?))? {
        let content = fs::read(&file)?;
        fs::remove_file(&file)?;
        fs::write(&file, &content[..content.len() / 2])?;
    }
    let partly = one("@example.org partly --form maildir", 1)?;
    ensure!(
        partly["messages"] == 11 && text(&partly["problems"][0])?.starts_with(BOB),
        "{partly:#}"
    );
    ensure!(tree(&out("partly").join(ANN))? == tree(&out("live").join(ANN))?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gap_in_the_history_is_reported_and_what_lies_on_both_sides_comes_back()
-> anyhow::Result<()> {
    let front = Front::up("").await?;
    let mut ann = front.login("ann")?;
    // Every run of the agent writes a base.
    let backup = Backup::init_with(&front.cluster, "cycle = '100ms'\ndag_interval = '100ms'")?;
    for subject in ["before", "during", "after"] {
        deliver(&front, ANN, &[subject])?;
        backup.once()?;
    }
    empty(&mut ann, "INBOX")?;
    backup.once()?;
    let history = format!("backup history {ANN}");
    let points = answer(backup.command(&history), 0)?["points"].take();
    ensure!(column(&points, "messages") == json!([1, 2, 3, 0]), "{points:#}");
    let mut segments = files_below(&backup.repository().join("segments"))?;
    segments.sort();
    fs::remove_file(&segments[points[1]["point"].as_u64().context("a number")? as usize - 1])?;

    let damaged = answer(backup.command(&history), 1)?;
    ensure!(text(&damaged["problems"][0])?.contains("is missing"), "{damaged:#}");
    let since = text(&points[0]["time"])?;
    let restore = format!("mail restore {ANN} --from-backup --deleted-since {since}");
    let done = answer(backup.command_on(&front.cluster, &restore), 1)?;
    ensure!(text(&done["mailboxes"][0]["problems"][0])?.contains("may be missing"), "{done:#}");
    ensure!(listed(&front, ANN, "INBOX")? == ["after", "before", "during"], "{done:#}");
    Ok(())
}

/// Dangerous schedule 9.
#[tokio::test(flavor = "multi_thread")]
async fn what_a_reform_loses_is_in_the_history_and_comes_back() -> anyhow::Result<()> {
    let mut cluster = setup::with_one_copy_in_beta().await?;
    cluster.dagctl(["mailbox", "create", ANN, "--db", "DB1"])?;
    let mail = client(&cluster, CALM)?;
    let deliver = async |numbers: std::ops::Range<u64>| {
        for number in numbers {
            deliver_one(&mail, format!("d{number}"), ANN, mixed(number)).await?;
        }
        anyhow::Ok(())
    };
    let backup = Backup::init(&cluster)?;
    deliver(0..5).await?;
    backup.once()?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    cluster.dagctl(["copy", "suspend", "DB1@b1", "--reason", "it must miss the next messages"])?;
    deliver(5..8).await?;
    backup.once()?;
    let lost = ["a1".to_owned(), "a2".to_owned()];
    let copies = lost.each_ref().map(|node| cluster::node::copies_of(&cluster, node, "DB1"));
    cluster.kill_all(&lost)?;
    for copy in copies {
        std::fs::remove_dir_all(copy?)?;
    }
    cluster.dagctl(["copy", "resume", "DB1@b1"])?;
    let plan = crate::store::reforming::possible(&cluster, "DB1")?;
    let token = text(&plan["token"])?;
    ask::json(&cluster, &format!("db reform DB1 --apply {token} --reason fire --timeout 60"))?;
    // The directory needs them.
    cluster.restart(&lost).await?;
    ask::wait_healthy(&cluster, CALM)?;
    deliver(8..10).await?;
    backup.once()?;

    let history = answer(backup.command(&format!("backup history {ANN} --removed")), 0)?;
    let points = &history["points"];
    ensure!(column(points, "messages") == json!([5, 8, 7]), "{history:#}");
    ensure!(points[2]["event"] == "LOSS" && points[2]["added"] == 2, "{history:#}");
    ensure!(column(&history["removed"], "lost") == json!([true, true, true]), "{history:#}");
    ensure!(backup.dagctl(&format!("backup history {ANN}"))?.contains("LOST"));
    let since = text(&points[2]["previous_time"])?;
    let restore = format!("mail restore all --from-backup --deleted-since {since}");
    ensure!(answer(backup.command_on(&cluster, &restore), 0)?["restored"] == 3);
    let inbox = mail.inbox(ANN).await?.folder_id;
    let hashes = mail.list_all(ANN, &inbox).await?.into_iter().map(|it| it.blake3.to_vec());
    let sent = (0..10).map(|number| blake3::hash(&mixed(number)).as_bytes().to_vec());
    let [mut hashes, mut sent] = [hashes.collect::<Vec<_>>(), sent.collect()];
    hashes.sort();
    sent.sort();
    ensure!(hashes == sent, "the mailbox does not have each message once");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mailbox_that_came_and_went_is_reported_and_so_is_a_truncated_base() -> anyhow::Result<()>
{
    const EVE: &str = "eve@example.net";
    let cluster = Scratch::shape("single-node").formed().await?;
    let store = async |address: &str| {
        cluster.dagctl(["mailbox", "create", address])?;
        let message = Delivery::new(address, [address], b"Subject: hello\r\n\r\n".to_vec());
        client(&cluster, CALM)?.deliver(message).await?.recipients.remove(0).result?;
        anyhow::Ok(())
    };
    cluster.dagctl(["db", "create", "DB1"])?;
    store(ANN).await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    let since =
        text(&answer(backup.command("backup status"), 0)?["latest_point"]["time"])?.to_owned();
    store(EVE).await?;
    backup.once()?;
    cluster.dagctl(["mailbox", "delete", EVE])?;
    cluster.dagctl(["mailbox", "purge", EVE, "--apply"])?;
    ask::eventually("the backup records the purge", CALM, || {
        backup.once()?;
        Ok(answer(backup.command("backup status"), 0)?["mailboxes"] == 1)
    })?;

    let history = answer(backup.command(&format!("backup history {EVE}")), 0)?;
    ensure!(history["points"][0]["event"] == "CREATED", "{history}");
    let undo = format!("mail restore all --from-backup --deleted-since {since}");
    let report = answer(backup.command_on(&cluster, &undo), 1)?;
    ensure!(column(&report["mailboxes"], "address") == json!([ANN, EVE]), "{report}");
    let advice = text(&report["mailboxes"][1]["problems"][0])?;
    let command = advice.split('`').nth(3).and_then(|it| it.strip_prefix("dagctl "));
    backup.dagctl_on(&cluster, &format!("{} --apply", command.context("a command")?))?;

    for base in files_below(&backup.repository().join("bases"))? {
        let content = fs::read(&base)?;
        fs::remove_file(&base)?;
        fs::write(&base, &content[..content.len() / 2])?;
    }
    let status = answer(backup.command("backup status"), 3)?;
    ensure!(status["unprotected_mailboxes"] == json!([ANN]), "{status}");
    Ok(())
}
