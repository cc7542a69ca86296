//! The commands of docs/reference/backup-format.md recover mail with `age`, `tar` and `zstd` alone.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::{ANN, CAT, ask};
use serde_json::Value;
use tempfile::TempDir;
use testkit::scratch::Scratch;

use crate::store::sent::{CALM, KIB, MIB, Sent, noise, text};

const MANUAL: &str = include_str!("../../../../../docs/reference/backup-format.md");
const OWNER: usize = 0;
const FORMER_OWNERS: usize = 1;
const FROM_A_BASE: usize = 2;
const FROM_SEGMENTS: usize = 3;

/// Runs one of the manual's scripts in an empty directory. Returns that, and what the script printed. `subject` is the
/// address or the mailbox's ID.
fn run(
    script: usize,
    key: &Path,
    repository: &Path,
    subject: &str,
) -> anyhow::Result<(TempDir, String)> {
    let mut scripts = MANUAL.split("```sh\n").skip(1).filter_map(|rest| rest.split("```").next());
    let lines = scripts.nth(script).context("the manual has the script")?;
    let folder = tempfile::tempdir()?;
    let mut command = Command::new("sh");
    command.args(["-eu", "-c", lines]).current_dir(folder.path());
    command.env("KEY", key).env("REPOSITORY", repository);
    command.env(if script == FROM_A_BASE { "MAILBOX" } else { "ADDRESS" }, subject);
    let ending = ask::within(command, CALM)?;
    ensure!(ending.code == 0, "{}: {}", ending.code, ending.words);
    Ok((folder, ending.words.trim().to_owned()))
}

/// Runs a script that unpacks messages.
fn recover(script: usize, key: &Path, repository: &Path, mailbox: &str) -> anyhow::Result<TempDir> {
    let (folder, words) = run(script, key, repository, mailbox)?;
    ensure!(words.is_empty(), "{words}");
    Ok(folder)
}

fn expect_failure<T>(result: anyhow::Result<T>, words: &str) -> anyhow::Result<()> {
    let error = result.err().map(|error| error.to_string());
    ensure!(error.as_ref().is_some_and(|it| it.contains(words)), "{error:?} instead of {words}");
    Ok(())
}

/// The folder, the UID and the text of every message in the lists of an unpacked base.
fn listed(folder: &Path) -> anyhow::Result<Vec<(String, u64, Vec<u8>)>> {
    let mut messages = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().starts_with("messages-") {
            let list: Value = serde_json::from_slice(&fs::read(entry.path())?)?;
            for message in list["messages"].as_array().context("messages")? {
                let file = message["file"].as_str().context("a file")?.trim_end_matches(".zst");
                let path = message["folder"].as_str().context("a folder")?.to_owned();
                let uid = message["uid"].as_u64().context("a UID")?;
                messages.push((path, uid, fs::read(folder.join(file))?));
            }
        }
    }
    Ok(messages)
}

fn unpacked(folder: &Path, message: &[u8]) -> Option<Vec<u8>> {
    fs::read(folder.join(format!("{}.eml", blake3::hash(message)))).ok()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs age"]
async fn the_manual_recovers_what_the_agent_saved_without_holdfast() -> anyhow::Result<()> {
    let cluster = Scratch::shape("single-node").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    ask::json(&cluster, "mailbox create ben@example.org --db DB1")?;
    let of_ben = sent.deliver("ben@example.org", text(0, KIB)).await?;
    let mut expected = Vec::new();
    for content in [text(1, 4 * KIB), noise(2, 5 * MIB)] {
        let message = sent.deliver(ANN, content).await?;
        expected.push(("INBOX".to_owned(), u64::from(message.uid), message.content.to_vec()));
    }
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    let late = sent.deliver(ANN, text(3, 4 * KIB)).await?.content;
    backup.once()?;
    drop(cluster);

    let ann = run(OWNER, &backup.key(), &backup.repository(), ANN)?.1;
    let base = recover(FROM_A_BASE, &backup.key(), &backup.repository(), &ann)?;
    ensure!(listed(base.path())? == expected, "the base has other messages than Ann had");
    ensure!(unpacked(base.path(), &of_ben.content).is_none(), "Ann's base has Ben's mail");
    let segments = recover(FROM_SEGMENTS, &backup.key(), &backup.repository(), ANN)?;
    ensure!(unpacked(segments.path(), &late).is_some_and(|it| it == late), "the late message");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs age"]
async fn the_manual_never_takes_a_folder_or_a_former_alias_for_a_new_mailbox() -> anyhow::Result<()>
{
    let cluster = Scratch::shape("single-node").formed().await?;
    let mut sent = Sent::to_new_database(&cluster)?;
    sent.deliver(ANN, text(0, KIB)).await?;
    ask::json(&cluster, &format!("mailbox add-address {ANN} {CAT}"))?;
    cluster::trial::client(&cluster, CALM)?.create_folder(ANN, "", "dan@example.org").await?;
    let backup = Backup::init(&cluster)?;
    backup.once()?;
    ask::json(&cluster, &format!("mailbox remove-address {ANN} {CAT}"))?;
    ask::json(&cluster, &format!("mailbox create {CAT} --db DB1"))?;
    let own = sent.deliver(CAT, text(1, KIB)).await?;
    backup.once()?;

    let (key, repository) = (backup.key(), backup.repository());
    for script in [OWNER, FORMER_OWNERS] {
        expect_failure(run(script, &key, &repository, "dan@example.org"), "this address")?;
    }
    let cat = run(OWNER, &key, &repository, CAT)?.1;
    ensure!(run(FORMER_OWNERS, &key, &repository, CAT)?.1 == run(OWNER, &key, &repository, ANN)?.1);
    expect_failure(recover(FROM_A_BASE, &key, &repository, &cat), "has no base")?;

    // A short cycle stands in for the hour after which a new mailbox gets its base.
    backup.set("cycle = '100ms'")?;
    let mut base = None;
    ask::eventually("the new mailbox has a base", CALM, || {
        backup.once()?;
        base = recover(FROM_A_BASE, &key, &repository, &cat).ok();
        Ok(base.is_some())
    })?;
    let expected = [("INBOX".to_owned(), u64::from(own.uid), own.content.to_vec())];
    ensure!(listed(base.context("a base")?.path())? == expected, "the base is not Cat's");
    Ok(())
}

#[test]
#[ignore = "needs age"]
fn the_manual_recovers_the_sample_repository_whose_base_has_several_parts() -> anyhow::Result<()> {
    let sample =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../crates/backup/tests/samples/format-1");
    let (key, repository) = (sample.join("backup.key"), sample.join("repository"));
    let found = run(OWNER, &key, &repository, "usera1@example.org")?.1;
    // This mailbox was purged after the first point.
    expect_failure(run(OWNER, &key, &repository, "userc3@example.org"), "no mailbox")?;
    let base = recover(FROM_A_BASE, &key, &repository, &found)?;
    let messages = listed(base.path())?;
    let places: Vec<_> = messages.iter().map(|(folder, uid, _)| (folder.as_str(), *uid)).collect();
    ensure!(places == [("INBOX", 1), ("INBOX", 2), ("Archive/2027", 1)], "{places:?}");
    ensure!(messages[2].2 == b"Subject: Filed\r\n\r\nIn a subfolder.\r\n");

    let late = b"Subject: Late\r\n\r\nAfter the base.\r\n";
    let segments = recover(FROM_SEGMENTS, &key, &repository, "")?;
    ensure!(unpacked(segments.path(), late).is_some_and(|it| it == late), "the late message");

    expect_failure(
        run(FORMER_OWNERS, &key, &repository, "a1@example.org"),
        "no base has this address",
    )
}
