//! Copies of data directories are started at other addresses.

use std::fs;
use std::time::Duration;

use anyhow::ensure;
use cluster::correspondent::Correspondent;
use cluster::secured::Secured;
use cluster::{ask, node};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const CALM: Duration = Duration::from_secs(90);
/// Longer than a node's known address must be silent before the node is accepted elsewhere.
const BEYOND_MOVE_DELAY: Duration = Duration::from_secs(13);
const CODE: &str = "DUPLICATE_NODE";

/// Copies a node's data directory to a new machine, which is not started. Returns the machine's name.
fn clone_of(cluster: &mut ScratchCluster, original: &str) -> anyhow::Result<String> {
    let (name, node) = (format!("{original}-clone"), cluster.node(original)?.clone());
    cluster.add(original, &name, node.id)?;
    let clone = cluster.node(&name)?;
    let settings = fs::read_to_string(&clone.settings)?;
    fs::write(
        &clone.settings,
        settings.replace(&format!("\"{name}\""), &format!("\"{original}\"")),
    )?;
    node::copy_disk(cluster, original, &clone.folder).map(|()| name)
}

/// The option that points `dagctl` at these machines.
fn at(cluster: &ScratchCluster, names: &[String]) -> anyhow::Result<String> {
    let admin = |name: &String| Ok(cluster.node(name)?.admin.to_string());
    Ok(format!(
        "--nodes {}",
        names.iter().map(admin).collect::<anyhow::Result<Vec<_>>>()?.join(",")
    ))
}

/// Waits until a machine's status has the warning with the addresses of both processes, and its log has the code.
fn expect_warning(cluster: &ScratchCluster, on: &str, original: &str) -> anyhow::Result<()> {
    let both = [cluster.node(original)?.peers, cluster.node(&format!("{original}-clone"))?.peers];
    let names_both = |warning: &Value| {
        let message = warning["message"].as_str().unwrap_or_default();
        warning["code"] == CODE && both.iter().all(|address| message.contains(&address.to_string()))
    };
    ask::wait_for(cluster, &format!("{on} warns"), CALM, |_| {
        let status = ask::status_at(cluster, on).unwrap_or_default();
        status["warnings"].as_array().is_some_and(|warnings| warnings.iter().any(names_both))
    })?;
    ensure!(fs::read_to_string(&cluster.node(on)?.log)?.contains(CODE), "{on} logs nothing");
    Ok(())
}

/// The copies and the nodes' addresses, neither of which a clone may change.
fn layout(status: &Value) -> Vec<Value> {
    let each = |list: &str, key: &'static str| {
        status[list].as_array().cloned().into_iter().flatten().map(move |item| item[key].clone())
    };
    let layout: Vec<Value> = each("copies", "replica_id").chain(each("nodes", "clients")).collect();
    assert!(!layout.is_empty() && !layout.contains(&Value::Null), "{status}");
    layout
}

#[tokio::test(flavor = "multi_thread")]
async fn node_cloned() -> anyhow::Result<()> {
    let mut mail = Correspondent::before(Scratch::shape("three-node").formed().await?)?;
    let before = layout(&ask::status(&mail.front.cluster)?);
    let clone = [clone_of(&mut mail.front.cluster, "n3")?];
    mail.deliver(4)?;
    mail.front.cluster.restart(&clone).await?;
    let cluster = &mail.front.cluster;
    for on in ["n1", "n3", "n3-clone"] {
        expect_warning(cluster, on, "n3")?;
    }
    let mixed = at(cluster, &["n1".to_owned(), "n2".to_owned(), clone[0].clone()])?;
    ask::refused_by_check(cluster, &format!("node reconnect {mixed}"), "node-responds")?;
    ask::watch_never(cluster, "disturbed", BEYOND_MOVE_DELAY, |status| layout(status) != before)?;

    // The real n3 still votes.
    mail.front.cluster.kill("n2")?;
    mail.deliver(4)?;
    mail.front.cluster.restart(&["n2".to_owned()]).await?;
    mail.front.cluster.kill_all(&clone)?;
    let is_calm = |status: &Value| status["healthy"] == true && !status.to_string().contains(CODE);
    ensure!(layout(&ask::wait_for(&mail.front.cluster, "calm", CALM, is_calm)?) == before);
    mail.expect_all()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_clone_with_its_own_certificate_is_reported_and_cannot_be_reconnected()
-> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("three-node")).await?;
    cluster.admit("front-end", "mx", "mail")?;
    let before = layout(&ask::status(&cluster)?);
    let clone = [clone_of(&mut cluster, "n3")?];
    cluster.restart(&clone).await?;
    let is_reported = |status: &Value| status["warnings"].to_string().contains(CODE);
    ask::wait_for(&cluster, "the clone is reported", CALM, is_reported)?;
    let alone = format!("node reconnect {}", at(&cluster, &clone)?);
    let output = cluster.command_as("operator", &alone).output()?;
    let is_named = String::from_utf8_lossy(&output.stderr).contains("node-responds");
    ensure!(output.status.code() == Some(4) && is_named, "{output:?}");
    cluster.kill_all(&clone)?;
    let is_calm = |status: &Value| status["healthy"] == true && !is_reported(status);
    ensure!(layout(&ask::wait_for(&cluster, "calm", CALM, is_calm)?) == before);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cloned_cluster_leaves_production_alone_even_while_production_is_down()
-> anyhow::Result<()> {
    let mut mail = Correspondent::before(Scratch::shape("three-node").formed().await?)?;
    let cluster = &mut mail.front.cluster;
    let (production, before) = (cluster.names(), layout(&ask::status(cluster)?));
    let lab = production
        .iter()
        .map(|name| clone_of(cluster, name))
        .collect::<anyhow::Result<Vec<_>>>()?;
    cluster.restart(&lab).await?;
    for name in &production {
        expect_warning(cluster, "n1", name)?;
    }
    let reconnect_lab = format!("node reconnect {}", at(cluster, &lab)?);
    ask::refused_by_check(cluster, &reconnect_lab, "node-responds")?;
    mail.deliver(4)?;

    // The clones remember what they are when their originals no longer respond.
    let cluster = &mut mail.front.cluster;
    cluster.kill_all(&[&production[..], &lab[..]].concat())?;
    cluster.restart(&lab).await?;
    cluster.restart(&production[..1]).await?;
    tokio::time::sleep(BEYOND_MOVE_DELAY).await;
    cluster.restart(&production).await?;
    ensure!(layout(&ask::wait_healthy(cluster, CALM)?) == before);
    mail.deliver(4)?;
    mail.expect_all()?;

    // Without production in reach, the clones become a cluster of their own.
    let cluster = &mut mail.front.cluster;
    cluster.kill_all(&production)?;
    ask::json(cluster, &reconnect_lab)?;
    ask::wait_for(cluster, "the lab is healthy", CALM, |_| {
        ask::status_at(cluster, &lab[0]).is_ok_and(|status| status["healthy"] == true)
    })?;
    cluster.restart(&production).await?;
    ask::wait_for(cluster, "production is healthy", CALM, |_| {
        ask::status_at(cluster, "n1").is_ok_and(|it| it["healthy"] == true && layout(&it) == before)
    })?;
    mail.deliver(1)?;
    mail.expect_all()
}

#[tokio::test(flavor = "multi_thread")]
async fn reconnect_fails_until_a_displaced_node_can_return_and_then_works() -> anyhow::Result<()> {
    let mut mail = Correspondent::before(Scratch::shape("three-node").formed().await?)?;
    let cluster = &mut mail.front.cluster;
    let (names, n3) = (cluster.names(), ["n3".to_owned()]);
    let reconnect = format!("node reconnect {}", at(cluster, &names)?);
    let clone = [clone_of(cluster, "n3")?];
    cluster.kill_all(&n3)?;
    ask::refused(cluster, &reconnect)?;

    // With the original stopped, the clone is a node that has moved.
    cluster.restart(&clone).await?;
    let moved = cluster.node(&clone[0])?.clients.to_string();
    ask::wait_for(cluster, "moved", CALM, |it| {
        it["healthy"] == true && it.to_string().contains(&moved)
    })?;
    cluster.restart(&n3).await?;
    expect_warning(cluster, "n1", "n3")?;
    ask::refused_by_check(cluster, &reconnect, "node-responds")?;
    cluster.kill_all(&clone)?;
    ask::refused(cluster, &reconnect)?;

    cluster.kill_all(&n3)?;
    cluster.restart(&n3).await?;
    ask::json(cluster, &reconnect)?;
    ask::wait_healthy(cluster, CALM)?;
    cluster.kill("n2")?;
    mail.deliver(4)?;
    mail.expect_all()
}
