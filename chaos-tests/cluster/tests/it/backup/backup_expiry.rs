//! Readers tell what has expired from what is lost.

use std::fs;
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::ask::column;
use cluster::backup_agent::Backup;
use cluster::damage::files_below;
use cluster::mail::purge;
use cluster::secured::Secured;
use cluster::{ANN, BOB, CAT};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use testkit::scratch::Scratch;

use super::backup_admin::{expect, expect_saved, json, latest, store};

const SHORT: &str = "keep = '2s'\ncycle = '2s'";

/// Waits until the running agent has deleted every object that exists now in this directory and is not held.
fn wait_for_expiry(backup: &mut Backup, directory: &str) -> anyhow::Result<()> {
    let files = files_below(&backup.repository().join(directory))?;
    let newest = files.into_iter().max().context("the directory is empty")?;
    backup.wait_for("objects expire", |_| !newest.exists())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_points_behind_a_hold_have_expired_also_after_keep_was_raised() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    for (address, subject) in [(ANN, "evidence"), (BOB, "private"), (CAT, "other")] {
        store(&cluster, address, subject)?;
    }
    let mut backup = Backup::init_with(&cluster, "dag_interval = '1s'")?;
    // The second run records the bases of the first.
    (0..2).try_for_each(|_| backup.once())?;
    let held = latest(&backup)?;
    backup.dagctl(&format!("backup hold {ANN} --until 2100-01-01 --apply"))?;
    store(&cluster, ANN, "later")?;
    purge(&cluster, BOB)?;
    backup.once()?;
    let expired = latest(&backup)?;
    backup.set(SHORT)?;
    backup.start()?;
    backup.wait_complete()?;
    wait_for_expiry(&mut backup, "segments")?;
    backup.stop()?;

    for keep in ["2s", "30d"] {
        backup.set(&format!("keep = '{keep}'"))?;
        let history = |address| -> anyhow::Result<Value> {
            expect(backup.command(&format!("backup history {address}")), 0, "expired")?;
            Ok(column(&json(&backup, &format!("backup history {address}"))?["points"], "messages"))
        };
        assert_eq!([history(ANN)?, history(CAT)?], [json!([1, 2]), json!([1])], "{keep}");
        expect(backup.command(&format!("backup history {BOB}")), 1, "expired")?;
        let export = format!("mail export {ANN} {keep} --from-backup");
        let refused = expect(backup.command(&format!("{export} --at {expired}")), 1, "expired")?;
        let exported = expect(backup.command(&export), 0, "")?;
        ensure!(
            !refused.contains("missing") && !exported.contains("missing"),
            "{refused}{exported}"
        );
        expect_saved(&backup, &format!("{ANN} --at {held}"), &["evidence"])?;
        expect(backup.command("backup status"), 0, "HEALTHY")?;
    }
    backup.once()?;

    let segments = files_below(&backup.repository().join("segments"))?;
    fs::remove_file(segments.into_iter().min().context("no segment")?)?;
    expect(backup.command(&format!("backup history {ANN}")), 1, "missing")?;
    expect(backup.command("backup status"), 3, "missing").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_base_is_not_taken_for_one_that_was_never_written() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    store(&cluster, ANN, "first")?;
    let backup = Backup::init(&cluster)?;
    let (bases, aside) = (backup.repository().join("bases"), backup.folder().join("aside"));
    for is_purged in [false, true] {
        if is_purged {
            purge(&cluster, ANN)?;
        }
        backup.once()?;
        backup.dagctl("backup verify --no-report")?;
        fs::rename(&bases, &aside)?;
        expect(backup.command("backup status"), 3, "base")?;
        expect(backup.command("backup verify --no-report"), 3, "base")?;
        fs::rename(&aside, &bases)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reader_that_expiry_overtakes_finds_no_loss() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    store(&cluster, ANN, "first")?;
    let mut backup = Backup::init_with(&cluster, &format!("{SHORT}\ndag_interval = '1s'"))?;
    backup.start()?;
    backup.wait_complete()?;
    let (history, mut readers) = (format!("backup history {ANN}"), Vec::new());
    // Each reader is stopped at another moment of its work.
    for pause_ms in (0..12).map(|step| 4 + step * step) {
        let verify = format!("backup verify --no-report --state {pause_ms}.verification");
        for words in ["backup status", &verify, &history] {
            let mut command = backup.command(words);
            let reader = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
            tokio::time::sleep(Duration::from_millis(pause_ms)).await;
            kill_process(Pid::from_child(&reader), Signal::STOP)?;
            readers.push(reader);
        }
    }
    let waited = wait_for_expiry(&mut backup, "segments");
    let waited = waited.and_then(|()| wait_for_expiry(&mut backup, "bases"));
    let mut failed = Vec::new();
    for reader in readers {
        kill_process(Pid::from_child(&reader), Signal::CONT)?;
        let output = reader.wait_with_output()?;
        // A reader that was stopped while it asked the DAG warns that the answer is missing.
        let is_loss = |line: &str| line.contains("missing") && !line.contains("cannot be asked");
        let has_loss = String::from_utf8_lossy(&output.stdout).lines().any(is_loss);
        failed.extend((has_loss || !output.status.success()).then_some(output));
    }
    ensure!(failed.is_empty(), "{failed:#?}");
    waited
}
