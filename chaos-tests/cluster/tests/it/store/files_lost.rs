//! Files are deleted, replaced or unmounted under running nodes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster::correspondent::Correspondent;
use cluster::volume::Volumes;
use cluster::{ask, damage};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const CALM: Duration = Duration::from_secs(90);
const LOSS: &str = "while in use";

async fn with_mail(shape: &str) -> anyhow::Result<Correspondent> {
    Correspondent::before(Scratch::shape(shape).formed().await?)
}

/// The directory of a node's open copy.
fn directory(cluster: &ScratchCluster, database: &str, node: &str) -> anyhow::Result<PathBuf> {
    let number = match database {
        "control" => dag_types::DatabaseId::CONTROL.0,
        "directory" => dag_types::DatabaseId::DIRECTORY.0,
        _ => cluster::work::database_id(&ask::status(cluster)?, database)?.0,
    };
    only_copy_in(&cluster.node(node)?.folder.join(format!("copies/{number}")))
}

fn only_copy_in(parent: &Path) -> anyhow::Result<PathBuf> {
    let mut entries = fs::read_dir(parent)?.filter_map(Result::ok);
    let copy = entries.find(|entry| entry.file_name().to_string_lossy().starts_with("gen-"));
    Ok(copy.with_context(|| format!("no copy in {}", parent.display()))?.path())
}

fn remove_one(directory: &Path, part: &str) -> anyhow::Result<()> {
    let named =
        |file: &PathBuf| file.file_name().is_some_and(|it| it.to_string_lossy().contains(part));
    let file = damage::files_below(directory)?.into_iter().find(named);
    Ok(fs::remove_file(file.with_context(|| format!("no {part} in {}", directory.display()))?)?)
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output()?;
    ensure!(output.status.success(), "{command:?}: {output:?}");
    Ok(())
}

/// Runs a shell script in the mount namespace of a node, with a path as its argument.
fn in_namespace(
    cluster: &ScratchCluster,
    node: &str,
    script: &str,
    path: &Path,
) -> anyhow::Result<()> {
    let pid = cluster.node(node)?.process.as_ref().context("the node was started")?.pid;
    let mut command = Command::new("nsenter");
    command.args(["--mount", "--target", &pid.to_string()]);
    if !rustix::process::geteuid().is_root() {
        command.args(["--user", "--preserve-credentials"]);
    }
    run(command.args(["sh", "-ec", script, "sh"]).arg(path))
}

/// Waits until the status and the node's log report that a copy has lost its files.
fn expect_failed(cluster: &ScratchCluster, database: &str, node: &str) -> anyhow::Result<()> {
    let (began, prefix) = (Instant::now(), format!("{database} on {node}:"));
    let is_named = |status: &Value| {
        status["warnings"].as_array().into_iter().flatten().any(|warning| {
            let message = warning["message"].as_str().unwrap_or_default();
            warning["code"] == "COPY_FAILED"
                && message.starts_with(&prefix)
                && message.contains(LOSS)
        })
    };
    ask::wait_for(cluster, &format!("{prefix} Failed"), CALM, is_named)?;
    eprintln!("{prefix} reported as Failed after {:?}", began.elapsed());
    ensure!(fs::read_to_string(&cluster.node(node)?.log)?.contains(LOSS));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn files_lost() -> anyhow::Result<()> {
    let mut mail = with_mail("three-node").await?;
    let victim = ask::active(&mail.front.cluster, "DB1")?;
    let root = mail.front.cluster.node(&victim)?.folder.clone();
    // Until `node.meta` is gone, the node rightly replaces files that the first pass has already removed.
    run(Command::new("sh").args(["-c", r#"rm -rf "$1"/*; rm -rf "$1"/*"#, "sh"]).arg(&root))?;
    mail.deliver(3)?;
    for database in ["control", "directory", "DB1"] {
        expect_failed(&mail.front.cluster, database, &victim)?;
    }

    // The node has no vote any more, so a second failure leaves no majority.
    let other =
        [mail.front.cluster.names().into_iter().find(|name| *name != victim).context("a node")?];
    mail.front.cluster.kill_all(&other)?;
    mail.expect_deferral()?;
    mail.front.cluster.restart(&other).await?;
    mail.deliver(3)?;
    let created = fs::read_dir(&root)?.next();
    ensure!(created.is_none(), "the node created files again: {created:?}");

    mail.front.cluster.stop(&victim)?;
    mail.front.cluster.restart(std::slice::from_ref(&victim)).await?;
    let replace = ["node", "replace", &victim];
    ask::wait_for(&mail.front.cluster, "replaced", CALM, |_| {
        mail.front.cluster.dagctl(replace).is_ok()
    })?;
    ask::wait_healthy(&mail.front.cluster, CALM)?;
    mail.front.cluster.kill_all(&other)?;
    mail.deliver(1)?;
    mail.expect_all()
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_copies_miss_a_single_file_and_are_rebuilt() -> anyhow::Result<()> {
    let mut mail = with_mail("three-node").await?;
    let cluster = &mail.front.cluster;
    for database in ["DB2", "DB3", "DB4"] {
        cluster.dagctl(["db", "create", database])?;
    }
    ask::wait_healthy(cluster, CALM)?;
    ask::expect_equal(cluster, "DB1", 3)?;
    let cases = [
        ("DB1", "n1", "state", ".body"),
        ("directory", "n1", "log", ".seg"),
        ("DB2", "n2", "state", "MANIFEST"),
        ("DB3", "n2", "", "META"),
    ];
    for (database, node, part, name) in cases {
        remove_one(&directory(cluster, database, node)?.join(part), name)?;
    }
    let (swapped, away) = (directory(cluster, "DB4", "n3")?, cluster.folder().join("away"));
    fs::rename(&swapped, &away)?;
    run(Command::new("cp").arg("-a").args([&away, &swapped]))?;
    for (database, node, ..) in cases.into_iter().chain([("DB4", "n3", "", "")]) {
        expect_failed(cluster, database, node)?;
    }
    mail.deliver(3)?;
    ask::wait_healthy(&mail.front.cluster, CALM)?;
    mail.front.cluster.dagctl(["db", "move", "DB1", "--to", "n1"])?;
    mail.expect_all()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_only_copy_refuses_mail_without_its_files_and_is_never_served_empty()
-> anyhow::Result<()> {
    let mut mail = with_mail("single-node").await?;
    let names = mail.front.cluster.names();
    let home =
        directory(&mail.front.cluster, "DB1", "n1")?.parent().context("a parent")?.to_owned();
    let away = mail.front.cluster.folder().join("away");
    fs::rename(&home, &away)?;
    mail.expect_deferral()?;
    expect_failed(&mail.front.cluster, "DB1", "n1")?;

    mail.front.cluster.stop("n1")?;
    mail.front.cluster.restart(&names).await?;
    let is_failed = |it: &Value| ask::copy_status(it, "DB1", "n1").is_some_and(|it| it == "Failed");
    ask::wait_for(&mail.front.cluster, "still Failed", CALM, is_failed)?;
    mail.expect_deferral()?;
    let selected = mail.front.login("ann").and_then(|mut ann| ann.ok("SELECT INBOX"));
    ensure!(selected.is_err() && !home.exists(), "{selected:?}");

    mail.front.cluster.stop("n1")?;
    fs::rename(&away, &home)?;
    mail.front.cluster.restart(&names).await?;
    mail.deliver(1)?;
    mail.expect_all()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_witness_without_its_files_does_not_acknowledge() -> anyhow::Result<()> {
    let mut mail = with_mail("two-servers").await?;
    let cluster = &mail.front.cluster;
    let damaged = directory(cluster, "DB1", "w")?;
    remove_one(&damaged, ".seg")?;
    let is_named = |status: &Value| ask::has_warning(status, "WITNESS_LOG_FAILED");
    let log = &cluster.node("w")?.log;
    // The log may be replaced between two looks at the status.
    let is_logged = || fs::read_to_string(log).is_ok_and(|text| text.contains(LOSS));
    ask::wait_for(cluster, "noticed", CALM, |status| is_named(status) || is_logged())?;
    mail.deliver(1)?;
    // The status can still be healthy from before the loss, so wait for the new log first.
    ask::wait_for(&mail.front.cluster, "replaced", CALM, |_| !damaged.exists())?;
    ask::wait_healthy(&mail.front.cluster, CALM)?;

    let passive = [ask::passive(&mail.front.cluster, "DB1")?];
    mail.front.cluster.kill_all(&passive)?;
    mail.deliver(1)?;
    let (root, away) =
        (mail.front.cluster.node("w")?.folder.clone(), mail.front.cluster.folder().join("away"));
    fs::rename(&root, &away)?;
    mail.expect_deferral()?;
    ensure!(!root.exists());
    mail.front.cluster.restart(&passive).await?;
    expect_failed(&mail.front.cluster, "control", "w")?;
    mail.deliver(1)?;

    mail.front.cluster.stop("w")?;
    fs::rename(&away, &root)?;
    mail.front.cluster.restart(&["w".to_owned()]).await?;
    ask::wait_healthy(&mail.front.cluster, CALM)?;
    mail.expect_all()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs namespaces"]
async fn nothing_is_rebuilt_on_the_volume_under_an_unmounted_one() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").up().await?;
    let volumes = Volumes::give(&mut cluster).await?;
    ensure!(!matches!(volumes, Volumes::Limited), "no file system may be mounted here");
    cluster.dagctl(["dag", "create"])?;
    let mut mail = Correspondent::before(cluster)?;
    let cluster = &mail.front.cluster;
    let (mount, moved) = (cluster.folder().join("disk"), cluster.folder().join("disk/db1"));
    fs::create_dir(&mount)?;
    in_namespace(cluster, "n1", r#"mount -t tmpfs -o size=2g disk "$1""#, &mount)?;
    ask::json(cluster, &format!("db move-path DB1 --to {} --node n1 --follow", moved.display()))?;
    ask::wait_healthy(cluster, CALM)?;

    in_namespace(cluster, "n1", r#"umount --lazy "$1""#, &mount)?;
    expect_failed(cluster, "DB1", "n1")?;
    crate::store::seeding::await_failure(cluster, "--path")?;
    ensure!(fs::read_dir(&mount)?.next().is_none(), "the node wrote under the mount point");
    ask::json(cluster, &format!("copy reseed DB1@n1 --path {} --follow", moved.display()))?;
    ask::wait_healthy(cluster, CALM)?;

    let copies = cluster.node("n2")?.folder.join("copies");
    in_namespace(cluster, "n2", r#"mount -t tmpfs over "$1""#, &copies)?;
    for database in ["control", "directory", "DB1"] {
        expect_failed(cluster, database, "n2")?;
    }
    mail.deliver(3)?;
    ensure!(fs::read_dir(volumes.copies(&mail.front.cluster, "n2")?)?.next().is_none());
    in_namespace(&mail.front.cluster, "n2", r#"umount "$1""#, &copies)?;
    mail.front.cluster.stop("n2")?;
    mail.front.cluster.restart(&["n2".to_owned()]).await?;
    ask::wait_healthy(&mail.front.cluster, CALM)?;
    mail.expect_all()
}

#[tokio::test(flavor = "multi_thread")]
async fn seeds_moves_and_removals_are_not_taken_for_lost_files() -> anyhow::Result<()> {
    let mut mail = with_mail("three-node").await?;
    let passive = ask::passive(&mail.front.cluster, "DB1")?;
    let path = mail.front.cluster.folder().join("moved");
    for command in [
        "snapshot create DB1".to_owned(),
        format!("copy reseed DB1@{passive} --follow"),
        format!("copy reseed DB1@{passive} --whole --follow"),
        format!("db move-path DB1 --to {} --node {passive} --follow", path.display()),
        format!("copy suspend DB1@{passive}"),
        format!("copy resume DB1@{passive}"),
        "db create DB2".to_owned(),
    ] {
        let mut running = ask::begin(&mail.front.cluster, &command)?;
        mail.deliver(10)?;
        while running.try_wait()?.is_none() {
            mail.deliver(1)?;
        }
        let output = running.wait_with_output()?;
        ensure!(output.status.success(), "{command}: {output:?}");
        if !command.contains("suspend") {
            ask::wait_healthy(&mail.front.cluster, CALM)?;
        }
    }
    let cluster = &mail.front.cluster;
    cluster.dagctl(["db", "remove", "DB2"])?;
    ask::watch_never(cluster, "a failure", Duration::from_secs(3), |it| {
        it.to_string().contains("COPY_FAILED")
    })?;
    for node in cluster.nodes() {
        let log = fs::read_to_string(&node.log)?;
        ensure!(!log.contains(LOSS), "{}", cluster.log_tail(&node.name)?);
    }
    mail.expect_all()
}
