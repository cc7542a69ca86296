//! Databases that move to another folder while they go on.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::damage::files_below;
use cluster::trial::{Trial, now};
use cluster::{ask, node, ops, work};
use cluster::{setup, wait};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

/// A folder of a database beside a node's root.
fn folder(cluster: &ScratchCluster, node: &str) -> anyhow::Result<PathBuf> {
    let root = &cluster.node(node)?.folder;
    Ok(root.with_file_name(format!("{node}-other-disk")).join("db1"))
}

fn move_path(cluster: &ScratchCluster, node: &str, to: &Path) -> anyhow::Result<Value> {
    let to = to.display();
    ops::follow(cluster, &format!("db move-path DB1 --to {to} --node {node} --follow"))
}

/// The copy lies in the new folder, and what lay in the old one is in its trash.
fn expect_moved(cluster: &ScratchCluster, node: &str, to: &Path) -> anyhow::Result<()> {
    let metas = |folder: &Path| -> anyhow::Result<(Vec<PathBuf>, Vec<PathBuf>)> {
        let files = files_below(folder)?.into_iter();
        let metas = files.filter(|file| file.file_name().is_some_and(|name| name == "META"));
        let in_trash = |file: &PathBuf| file.components().any(|part| part.as_os_str() == "trash");
        Ok(metas.partition(|file| !in_trash(file)))
    };
    let old = node::copies_of(cluster, node, "DB1")?;
    wait::until(Duration::from_secs(20), || {
        let (there, before) = (metas(to)?.0.len(), metas(&old)?);
        wait::expect((there, before.0.len(), before.1.len()) == (1, 0, 1), || {
            format!("{node}: {there} copies in {}, {before:?}", to.display())
        })
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_moves_to_another_folder_under_load_with_one_handing_over() -> anyhow::Result<()>
{
    let (trial, work) = Trial::under_load(
        "three-node",
        &["DB1"],
        "a_database_moves_to_another_folder",
        "path moved",
    )
    .await?;
    let active = ask::active(&trial.cluster, "DB1")?;
    let mut nodes = trial.cluster.names();
    nodes.sort_by_key(|node| *node == active);
    let from = now();
    for node in &nodes {
        let to = folder(&trial.cluster, node)?;
        move_path(&trial.cluster, node, &to)?;
        work.progress(20, Duration::from_secs(30)).await?;
        let again = format!("db move-path DB1 --to {} --node {node} --follow", to.display());
        let twice = ask::json(&trial.cluster, &again)?;
        ensure!(twice["moves"].as_array().is_some_and(Vec::is_empty), "{twice}");
    }
    trial.fault("path moved", &nodes, from, Some(now()))?;
    let events = ask::json(&trial.cluster, "ops list")?;
    let handed = events.to_string().matches("MoveDatabase").count();
    ensure!(handed == 1, "{handed} times handed over: {events}");
    ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
    for node in &nodes {
        expect_moved(&trial.cluster, node, &folder(&trial.cluster, node)?)?;
    }
    ask::expect_equal(&trial.cluster, "DB1", 3)?;
    trial.end(work).await
}

/// Of two copies in two sites only the active one votes: the other site takes over, with the vote, while
/// the active copy's folder moves.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_with_a_copy_in_each_site_moves_to_another_folder() -> anyhow::Result<()> {
    let cluster = setup::with_databases(Scratch::shape("two-site"), "DB1 --copies a1,b1").await?;
    let mails = tempfile::tempdir()?;
    setup::write_messages(mails.path(), 20)?;
    let import = format!("mail import {} --to a@example.org --create", mails.path().display());
    ensure!(ask::json(&cluster, &import)?["stored"] == 20);
    for node in ["a1", "b1"] {
        ensure!(ask::active(&cluster, "DB1")? == node, "each is active when its folder moves");
        move_path(&cluster, node, &folder(&cluster, node)?)?;
    }
    ensure!(ask::active(&cluster, "DB1")? == "a1", "and the first is active again");
    for node in ["a1", "b1"] {
        expect_moved(&cluster, node, &folder(&cluster, node)?)?;
    }
    ensure!(ask::json(&cluster, &import)?["already_there"] == 20);
    ask::expect_equal(&cluster, "DB1", 2)
}

/// Waits until the seed that moves a copy is at this step of its: 1 builds it, 2 has it join. A move
/// that is over was not killed on the way, and the test would show nothing.
fn until_step(cluster: &ScratchCluster, seed: u64, step: usize) -> anyhow::Result<()> {
    wait::closely(Duration::from_secs(30), || {
        let shown = ops::show(cluster, seed);
        if let Ok(shown) = &shown {
            ensure!(shown["ended"].is_null(), "it was over before step {step}: {shown}");
            if ops::steps(shown) == step {
                return Ok(());
            }
        }
        wait::not_yet(format!("it does not come to step {step}: {shown:?}"))
    })
}

/// The node whose copy moves, or the leader of the control group, is killed while the new copy is
/// built, and while it joins: the move goes on, and every copy opens where it is.
#[tokio::test(flavor = "multi_thread")]
async fn a_path_move_goes_on_after_kills() -> anyhow::Result<()> {
    let (mut trial, work) = Trial::under_load(
        "three-node",
        &["DB1"],
        "a_path_move_goes_on_after_kills",
        "killed while it moves",
    )
    .await?;
    let node = ask::passive(&trial.cluster, "DB1")?;
    for (round, (leads, step)) in
        [(false, 1), (true, 1), (false, 2), (true, 2)].into_iter().enumerate()
    {
        let victim = if leads { ask::control_leader(&trial.cluster)? } else { node.clone() };
        // Where the one that moves has become active meanwhile, another one has to be.
        let passive = ask::passive(&trial.cluster, "DB1")?;
        if ask::active(&trial.cluster, "DB1")? == node {
            trial.cluster.dagctl(["db", "move", "DB1", "--to", passive.as_str()])?;
        }
        let to = folder(&trial.cluster, &node)?.with_file_name(format!("db1-{round}"));
        let from = now();
        let command = format!("db move-path DB1 --to {} --node {node}", to.display());
        let operation = ops::begin(&trial.cluster, &command)?;
        until_step(&trial.cluster, operation + 1, step)?;
        trial.cluster.kill(&victim)?;
        std::thread::sleep(Duration::from_millis(300));
        trial.cluster.restart(std::slice::from_ref(&victim)).await?;
        trial.fault("killed while it moves", &[victim], from, Some(now()))?;
        ops::wait_done(&trial.cluster, operation, Duration::from_secs(90))?;
        ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
        ensure!(to.join("OWNER").exists(), "{} says whose it is", to.display());
    }
    let last = folder(&trial.cluster, &node)?.with_file_name("db1-3");
    expect_moved(&trial.cluster, &node, &last)?;
    ask::expect_equal(&trial.cluster, "DB1", 3)?;
    trial.end(work).await
}

#[tokio::test(flavor = "multi_thread")]
async fn folders_that_cannot_be_a_databases_are_refused_and_nothing_is_left_there()
-> anyhow::Result<()> {
    let cluster = Scratch::shape("three-node").formed().await?;
    cluster.dagctl(["db", "create", "DB1"])?;
    cluster.dagctl(["db", "create", "DB2"])?;
    ask::wait_healthy(&cluster, Duration::from_secs(30))?;
    let status = ask::status(&cluster)?;
    let (one, two) = (work::database_id(&status, "DB1")?, work::database_id(&status, "DB2")?);
    let root = cluster.node("n1")?.folder.clone();
    let beside = root.with_file_name("beside");
    std::fs::create_dir_all(beside.join("full/things"))?;
    std::fs::write(beside.join("file"), "a file")?;
    std::os::unix::fs::symlink(&beside, root.with_file_name("link"))?;
    let copies = root.join("copies");
    for (to, words) in [
        ("relative/folder".into(), "must be an absolute path"),
        (root.with_file_name("../away").display().to_string(), "without . or .."),
        (beside.join("full").display().to_string(), "not empty"),
        (beside.join("file").display().to_string(), "it is a file"),
        (root.with_file_name("link").join("db1").display().to_string(), "symbolic link"),
        (copies.join(two.to_string()).display().to_string(), "the directory of database"),
        (copies.join(one.to_string()).join("in").display().to_string(), "inside the other"),
        (root.join("other").display().to_string(), "this node's data directory"),
        ("/proc/db1".into(), "cannot create files"),
    ] {
        ask::refused_with(&cluster, &format!("db move-path DB1 --to {to} --node n1"), words)?;
    }
    ask::refused_with(&cluster, "db move-path DB9 --to /db9", "perhaps DB1")?;
    // One folder for the copies of several nodes of one machine: the second node sees the owner.
    let shared = beside.join("shared");
    let passive = ask::passive(&cluster, "DB1")?;
    let planned = format!("db move-path DB1 --to {} --node {passive}", shared.display());
    let shown = ask::plan(&cluster, &planned)?;
    ensure!(shown["moves"][0]["linked"] == true, "{shown}");
    ensure!(!shared.exists(), "a plan makes nothing");
    move_path(&cluster, &passive, &shared)?;
    let other = cluster.names().into_iter().find(|node| *node != passive).context("a node")?;
    let said = ask::refused(
        &cluster,
        &format!("db move-path DB1 --to {} --node {other}", shared.display()),
    )?;
    ensure!(said.contains("OWNER"), "{said}");
    let said = ask::refused(
        &cluster,
        &format!("db move-path DB2 --to {} --node {passive}", shared.display()),
    )?;
    ensure!(said.contains("the directory of database"), "{said}");
    ask::expect_equal(&cluster, "DB1", 3)
}
