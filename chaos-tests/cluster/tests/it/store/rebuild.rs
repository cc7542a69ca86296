//! A node's copy of the control group or of the directory is damaged, and its mail stays.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::correspondent::Correspondent;
use cluster::{ask, damage, wait};
use dag_types::DatabaseId;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const CALM: Duration = Duration::from_secs(90);
const CONTROL: DatabaseId = DatabaseId::CONTROL;

async fn with_mail(shape: &str) -> anyhow::Result<Correspondent> {
    Correspondent::before(Scratch::shape(shape).formed().await?)
}

/// The directory of a node's only copy of a group.
fn copy_of(cluster: &ScratchCluster, node: &str, group: DatabaseId) -> anyhow::Result<PathBuf> {
    let entries = fs::read_dir(cluster.node(node)?.folder.join(format!("copies/{group}")))?;
    let mut copies =
        entries.flatten().filter(|it| it.file_name().to_string_lossy().starts_with("gen-"));
    Ok(copies.next().context("a copy")?.path())
}

/// Damages the files of a stopped node's copy, and starts the node. Returns the copy's directory.
async fn restart_damaged(
    cluster: &mut ScratchCluster,
    node: &str,
    (group, part): (DatabaseId, &str),
) -> anyhow::Result<PathBuf> {
    cluster.stop(node)?;
    let copy = copy_of(cluster, node, group)?;
    damage::flip_each(&copy, part)?;
    cluster.restart(&[node.to_owned()]).await?;
    Ok(copy)
}

fn await_replaced(cluster: &ScratchCluster, copy: &std::path::Path) -> anyhow::Result<Value> {
    wait::until(CALM, || {
        wait::expect(!copy.exists(), || format!("{} is still there", copy.display()))
    })?;
    ask::wait_healthy(cluster, CALM)
}

fn mail_copies(status: &Value) -> Vec<Value> {
    ask::copies(status, "DB1").map(|copy| copy["replica_id"].clone()).collect()
}

/// Each kind of file is damaged once while `victims` are stopped or running. Then `last` fails, and their votes count.
async fn expect_rebuilds(shape: &str, victims: [&str; 2], last: &str) -> anyhow::Result<()> {
    let mut mail = with_mail(shape).await?;
    let before = mail_copies(&ask::status(&mail.front.cluster)?);
    for (victim, part) in victims.into_iter().cycle().zip([".sst", "MANIFEST", ".seg", "META"]) {
        let copy = restart_damaged(&mut mail.front.cluster, victim, (CONTROL, part)).await?;
        await_replaced(&mail.front.cluster, &copy).context(part)?;
        mail.deliver(1)?;
    }
    for victim in victims {
        let copy = copy_of(&mail.front.cluster, victim, CONTROL)?;
        damage::flip_each(&copy, "META")?;
        let status = await_replaced(&mail.front.cluster, &copy).context("while running")?;
        ensure!(mail_copies(&status) == before, "a copy of the mail was replaced: {status:#}");
    }
    mail.front.cluster.kill(last)?;
    wait::for_success(CALM, || ask::json(&mail.front.cluster, "dag set --snapshots-kept 3"))?;
    mail.deliver(1)?;
    mail.expect_all()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_control_copy_is_rebuilt_on_three_servers() -> anyhow::Result<()> {
    expect_rebuilds("three-node", ["n1", "n2"], "n3").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_control_copy_is_rebuilt_on_a_server_and_on_the_witness() -> anyhow::Result<()> {
    expect_rebuilds("two-servers", ["n1", "w"], "n2").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_directory_copy_is_rebuilt_and_the_mail_stays() -> anyhow::Result<()> {
    for (shape, victim, part) in
        [("three-node", "n1", ".sst"), ("two-servers", "n1", ".sst"), ("two-servers", "w", ".seg")]
    {
        let mut mail = with_mail(shape).await?;
        let cluster = &mut mail.front.cluster;
        let before = mail_copies(&ask::status(cluster)?);
        let copy = restart_damaged(cluster, victim, (DatabaseId::DIRECTORY, part)).await?;
        ensure!(mail_copies(&await_replaced(cluster, &copy)?) == before);
        mail.front.cluster.kill("n2")?;
        mail.deliver(1)?;
        mail.expect_all()?;
    }
    Ok(())
}

/// Follows the advice that a damaged node gives, and expects all mail afterwards.
fn expect_recovery(mail: &mut Correspondent, damaged: &str, command: &str) -> anyhow::Result<()> {
    let (cluster, advised) =
        (&mail.front.cluster, format!("{} --plan", command.replace("dag ", "dagctl ")));
    let warnings = wait::for_success(CALM, || {
        let warnings = ask::status_at(cluster, damaged)?["warnings"].to_string();
        ensure!(
            warnings.contains(&advised) && warnings.contains("CONTROL_COPY_DOWN"),
            "{warnings}"
        );
        Ok(warnings)
    })?;
    ensure!(!warnings.contains("empty"), "{warnings}");
    let plan = wait::for_success(CALM, || ask::plan(cluster, command))?;
    let is_found =
        |database: &Value| database["refused"].is_null() && database["fate"] == "goes on";
    ensure!(ask::items(&plan["databases"]).filter(|it| is_found(it)).count() == 2, "{plan:#}");
    let token = plan["token"].as_str().context("a token")?;
    ask::json(cluster, &format!("{command} --apply {token}"))?;
    mail.deliver(1)?;
    mail.expect_all()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_recovery_finds_the_mail_beside_a_damaged_control_copy() -> anyhow::Result<()> {
    for shape in ["two-servers", "three-node"] {
        let mut mail = with_mail(shape).await?;
        mail.front.cluster.kill("n2")?;
        mail.deliver(1)?;
        restart_damaged(&mut mail.front.cluster, "n1", (CONTROL, ".sst")).await?;
        expect_recovery(&mut mail, "n1", "dag recover --lost n2").context(shape)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn two_damaged_control_copies_of_three_open_no_gate_until_a_recovery() -> anyhow::Result<()> {
    let mut mail = with_mail("three-node").await?;
    let (cluster, victims) = (&mut mail.front.cluster, ["n1".to_owned(), "n2".to_owned()]);
    for victim in &victims {
        cluster.stop(victim)?;
        damage::flip_each(&copy_of(cluster, victim, CONTROL)?, ".sst")?;
    }
    cluster.restart(&victims).await?;
    let is_closed = |status: &Value| {
        ask::has_warning(status, "GATE_CLOSED") && ask::active_in(status, "DB1").is_none()
    };
    ask::wait_for(cluster, "closed gates", CALM, is_closed)?;
    expect_recovery(&mut mail, "n1", "dag recover")?;
    ask::wait_healthy(&mail.front.cluster, CALM).map(drop)
}
