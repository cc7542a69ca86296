//! Which events reach a hook, also across changes of the control leader.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::{ask, ops, setup, sickness, wait};
use serde_json::Value;
use tempfile::TempDir;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::operations::monitoring::pager;

const CALM: Duration = Duration::from_secs(60);

/// A cluster that can run the hook `page-me`, the hook's directory, and the file to which it appends its input.
async fn with_pager(shape: &str) -> anyhow::Result<(ScratchCluster, TempDir, PathBuf)> {
    let folder = tempfile::tempdir()?;
    let told = pager(folder.path())?;
    let setting = format!("hooks=\"{}\"", folder.path().display());
    Ok((setup::with_database(Scratch::shape(shape).set(&setting)).await?, folder, told))
}

/// The objects of the events that the hook has received.
fn objects(told: &Path) -> anyhow::Result<Vec<String>> {
    let object = |line| {
        let event: Value = serde_json::from_str(line)?;
        Ok(event["object"].as_str().context("an object")?.to_owned())
    };
    std::fs::read_to_string(told)?.lines().map(object).collect()
}

/// A hook that hangs and one that fails are shown, and nothing waits for them.
#[tokio::test(flavor = "multi_thread")]
async fn hooks_run_with_their_operation_and_a_failing_one_blocks_nothing() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let told = folder.path().join("told");
    let make = |name: &str, body: String| -> anyhow::Result<()> {
        let path = folder.path().join(name);
        std::fs::write(&path, format!("#!/bin/sh\n{body}\n"))?;
        Ok(std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755))?)
    };
    make("tell", format!("cat >> {}", told.display()))?;
    make("fail", "echo no such pager >&2; exit 3".into())?;
    make("hang", "exec sleep 60".into())?;
    let setting = format!("hooks=\"{}\"", folder.path().display());
    let mut cluster =
        setup::with_database(Scratch::shape("two-site-witness").set(&setting)).await?;
    for hook in ["tell", "fail", "hang", "missing"] {
        cluster.dagctl(["dag", "hook", "add", "database-moved", hook, "--limit", "2"])?;
    }
    cluster.dagctl(["dag", "hook", "add", "gate-closed", "tell"])?;
    ask::refused_by_check(&cluster, "dag hook add database-moves ../tell", "there is no event")?;
    let to = ask::passive(&cluster, "DB1")?;
    cluster.dagctl(["db", "move", "DB1", "--to", to.as_str()])?;
    let over = wait::until(Duration::from_secs(30), || {
        let mut over = ops::of_kind(&cluster, "Hook")?;
        over.retain(|hook| hook["ended"].is_string());
        if over.len() >= 4 {
            return Ok(over);
        }
        wait::not_yet(format!("hooks end: {over:#?}"))
    })?;
    let outcome = |program: &str| {
        let found =
            over.iter().find(|op| op["plan"].as_str().is_some_and(|p| p.starts_with(program)));
        found.map(|op| (op["state"].to_string(), op["outcome"].to_string())).unwrap_or_default()
    };
    ensure!(outcome("tell").0.contains("Done"), "{over:#?}");
    ensure!(outcome("fail").1.contains("no such pager"), "{over:#?}");
    ensure!(outcome("hang").1.contains("killed after 2000 ms"), "{over:#?}");
    ensure!(outcome("missing").0.contains("Failed"), "{over:#?}");
    let text = std::fs::read_to_string(&told)?;
    let first: Value = serde_json::from_str(text.lines().next().context("a line")?)?;
    ensure!(first["event"] == "database-moved" && first["operation"].is_number(), "{text}");
    // The next leader begins nothing twice. With one site silent after a power cut it leads the
    // control group and opens no gate, and a hook tells of each that is closed.
    let all = cluster.names();
    cluster.kill_all(&all)?;
    let some = ["a1", "a2", "w"].map(str::to_owned);
    cluster.restart(&some).await?;
    wait::until(Duration::from_secs(30), || {
        wait::expect(
            std::fs::read_to_string(&told)?.contains("gate-closed"),
            || "a gate that is closed is told",
        )
    })?;
    cluster.restart(&["b1", "b2"].map(str::to_owned)).await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    let text = std::fs::read_to_string(&told)?;
    let moves = text.lines().filter(|line| line.contains("database-moved")).count();
    ensure!(moves == 1, "{text}");
    Ok(())
}

/// After a kill, the hook is only in the log. Slow syncs keep the new leader from applying that log for a while.
#[tokio::test(flavor = "multi_thread")]
async fn a_hook_runs_although_the_new_leader_is_slow_to_apply_its_log() -> anyhow::Result<()> {
    let (mut cluster, _folder, told) = with_pager("two-site-witness").await?;
    // A clean stop saves the control state, with the openings of the gates.
    let all = cluster.names();
    for node in &all {
        cluster.stop(node)?;
    }
    sickness::prepare_sync_delay(&mut cluster, Duration::from_millis(600)).await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    cluster.dagctl(["dag", "hook", "add", "gate-closed", "page-me"])?;
    cluster.kill_all(&all)?;
    std::fs::write(&told, "")?;
    let some = ["a1", "a2", "w"].map(str::to_owned);
    some.iter().try_for_each(|node| sickness::slow_disk(&cluster, node, true))?;
    cluster.restart(&some).await?;
    wait::until(Duration::from_secs(120), || {
        let is_told = std::fs::read_to_string(&told)?.contains("gate-closed");
        wait::expect(is_told, || "the hook reports a closed gate")
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_leader_gives_a_hook_no_event_from_before_its_registration() -> anyhow::Result<()> {
    let (mut cluster, _folder, told) = with_pager("three-node").await?;
    cluster.dagctl(["db", "create", "DB2"])?;
    // The first leader looks at that event before the hook exists.
    tokio::time::sleep(Duration::from_secs(2)).await;
    cluster.dagctl(["dag", "hook", "add", "database-created", "page-me"])?;
    let leader = [ask::control_leader(&cluster)?];
    cluster.stop(&leader[0])?;
    cluster.restart(&leader).await?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["db", "create", "DB3"])?;
    wait::until(CALM, || {
        wait::expect(objects(&told)?.contains(&"DB3".to_owned()), || "the hook hears of DB3")
    })?;
    ensure!(objects(&told)?.iter().all(|it| it == "DB3"), "{:?}", objects(&told)?);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gate_that_has_just_opened_is_not_reported_as_closed() -> anyhow::Result<()> {
    let (mut cluster, _folder, told) = with_pager("three-node").await?;
    cluster.dagctl(["dag", "hook", "add", "gate-closed", "page-me"])?;
    for _ in 0..8 {
        let leader = [ask::control_leader(&cluster)?];
        cluster.stop(&leader[0])?;
        cluster.restart(&leader).await?;
        ask::wait_healthy(&cluster, CALM)?;
        tokio::time::sleep(Duration::from_secs(1)).await;
        let closed = objects(&told)?;
        let gates = ask::json(&cluster, "gate explain")?;
        for gate in gates["gates"].as_array().context("the gates")? {
            let opening = format!(" {}", gate["opening"].as_str().unwrap_or_default());
            ensure!(!closed.iter().any(|it| it.ends_with(&opening)), "{gate} is among {closed:?}");
        }
    }
    Ok(())
}
