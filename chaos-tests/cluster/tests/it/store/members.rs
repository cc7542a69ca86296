//! Nodes that leave the DAG: what is refused, what is left, and control leaders that die on the way.

use std::process::Child;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster::trial::{Promise, Trial, now};
use cluster::{ask, ops, setup};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const REMOVAL: &str = "RemoveNode";

pub(crate) fn nodes(status: &Value) -> Vec<String> {
    let nodes = status["nodes"].as_array().into_iter().flatten();
    nodes.filter_map(|node| node["name"].as_str().map(str::to_owned)).collect()
}

/// Whether a node is known not to answer.
pub(crate) fn misses(status: &Value, name: &str) -> bool {
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    nodes.any(|node| node["name"] == name && node["reachable"] == false)
}

/// The DAG goes on without the node, and the node itself, alive or started again, serves nothing.
async fn gone_for_good(cluster: &mut ScratchCluster, node: &str) -> anyhow::Result<()> {
    let without = |status: &Value| {
        let voters = status["control_voters"]
            .as_array()
            .is_some_and(|voters| !voters.is_empty() && voters.iter().all(|voter| voter != node));
        voters && !nodes(status).iter().any(|name| name == node) && status["healthy"] == true
    };
    ask::wait_for(cluster, "healthy without it", Duration::from_secs(60), without)?;
    ask::exits_with(cluster, &format!("node remove {node}"), 2, "There is no node")?;
    // One that lives may never hear of its removal: then its last lease runs out.
    let mut last_lease =
        cluster.is_running(node)?.then(|| Instant::now() + Duration::from_secs(30));
    cluster.restart(&[node.to_owned()]).await?;
    let admin = cluster.node(node)?.admin;
    let mut end = Instant::now() + Duration::from_secs(4);
    while Instant::now() < end {
        let (_, known) = ask::outcome(cluster, &format!("gate explain --nodes {admin}"))?;
        if ask::items(&known["gates"]).any(|gate| gate["node"] == node && gate["state"] == "open") {
            ensure!(last_lease > Some(Instant::now()), "{node} has an open gate: {known:#}");
            end = Instant::now() + Duration::from_secs(4);
        } else {
            last_lease = None;
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    ask::wait_for(cluster, "still without it", Duration::from_secs(30), without)?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_removed_under_load_and_nothing_that_needs_it() -> anyhow::Result<()> {
    let promise = Promise {
        reproduce: "make chaos ONLY=a_node_is_removed_under_load",
        faults: &["node removed"],
        acknowledged_min: 50,
    };
    let cluster = Scratch::shape("two-site-witness").formed().await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    cluster.dagctl(["db", "create", "DB1", "--copies", "a1,a2,b1"])?;
    let trial = Trial::over(cluster, &["DB1"], promise)?;
    trial.cluster.dagctl(["db", "create", "DB2", "--copies", "a1,a2,b1,b2"])?;
    ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
    let (mut trial, work) = trial.load().await?;
    let from = now();
    // What holds mail, leads, or is no data node is refused, and says what to do.
    ask::refused_by_check(&trial.cluster, "node remove b2", "holds-no-copies")?;
    ask::refused_by_check(&trial.cluster, "node remove w", "data-node")?;
    led_by_another(&mut trial.cluster, "b2").await?;
    trial.cluster.dagctl(["copy", "remove", "DB2@b2"])?;
    let left = |status: &Value| ask::copy_status(status, "DB2", "b2").is_none();
    ask::wait_for(&trial.cluster, "the copy is gone", Duration::from_secs(30), left)?;
    let parts = ["from its site's member list", "voters of the control group", "site-list"];
    ask::expect_plan(&trial.cluster, "node remove b2", &parts)?;
    ensure!(ops::of_kind(&trial.cluster, REMOVAL)?.is_empty(), "a plan is no operation");
    let done = ask::json(&trial.cluster, "node remove b2 --reason sold")?;
    ensure!(done["removed"] == true, "{done:#}");
    gone_for_good(&mut trial.cluster, "b2").await?;
    let events = trial.cluster.dagctl(["events", "--last", "1000"])?;
    for part in ["retire node", "place control voters", "remove node", "sold"] {
        ensure!(events.contains(part), "{part}: {events}");
    }
    // Two sites need a node each: the last one of a site stays.
    ask::refused_by_check(&trial.cluster, "node remove b1", "holds-no-copies")?;
    work.progress(50, Duration::from_secs(30)).await?;
    trial.fault("node removed", &["b2".to_owned()], from, Some(now()))?;
    trial.end(work).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_node_of_three_is_removed_and_of_two_it_is_refused() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    let leader = ask::control_leader(&cluster)?;
    let mut others = cluster.names();
    others.retain(|name| *name != leader);
    let dead = others.pop().context("three nodes")?;
    let copies = format!("{leader},{}", others[0]);
    cluster.dagctl(["db", "create", "DB1", "--copies", copies.as_str()])?;
    cluster.kill(&dead)?;
    ask::wait_for(&cluster, "it is missed", Duration::from_secs(30), |s| misses(s, &dead))?;
    // Where the dead one led the directory, another copy takes over first.
    let done = ask::json(&cluster, &format!("node remove {dead} --timeout 60"))?;
    ensure!(done["removed"] == true, "{done:#}");
    gone_for_good(&mut cluster, &dead).await?;
    // Two are left: the list of their site needs both. The one that dies now has no vote.
    let status = ask::status(&cluster)?;
    let votes = |name: &String| status["control_voters"][0] == name.as_str();
    let last = nodes(&status).into_iter().find(|name| !votes(name)).context("one of two")?;
    cluster.kill(&last)?;
    ask::wait_for(&cluster, "it is missed too", Duration::from_secs(30), |s| misses(s, &last))?;
    let (code, plan) = ask::outcome(&cluster, &format!("node remove {last} --plan"))?;
    ensure!(code == 4, "{code}: {plan:#}");
    let mut checks = plan["checks"].as_array().context("checks")?.iter();
    let list = checks.find(|check| check["name"] == "site-list").context("that check")?;
    ensure!(list["passed"] == false, "{plan:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_whose_list_is_on_no_majority_is_taken_back_or_cancelled() -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-site-witness").formed().await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    let leader = led_by_another(&mut cluster, "b2").await?;
    // Of a site's two nodes both must have the new list: one that stands still has not.
    let began = freeze_and_begin(&cluster, "b2", &leader)?;
    ops::wait_for_newest(&cluster, REMOVAL, "the first step", |known| {
        known["steps"][0]["what"].is_string()
    })?;
    let number = ops::wait_for_newest(&cluster, REMOVAL, "it runs", |known| {
        known["state"] == "Running"
    })?["operation"]
        .clone();
    let cancelled =
        cluster.try_dagctl(["ops", "cancel", number.to_string().as_str(), "--timeout", "60"])?;
    ensure!(cancelled.status.success(), "{}", String::from_utf8_lossy(&cancelled.stderr));
    cluster.resume("b2")?;
    let ended =
        ops::wait_for_newest(&cluster, REMOVAL, "it ended", |known| known["ended"].is_string())?;
    ensure!(ended["state"] == "Failed" || ended["state"] == "Cancelled", "{ended:#}");
    let steps = ended["steps"].as_array().context("steps")?;
    let undone = |step: &Value| step["what"].as_str().is_some_and(|what| what.starts_with("undo:"));
    ensure!(steps.iter().any(undone), "the list was not taken back: {ended:#}");
    let output = began.wait_with_output()?;
    ensure!(output.status.code() == Some(4), "{output:?}");
    // Nothing is left of it: the same command goes through.
    let status = ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    ensure!(nodes(&status).len() == 5, "{status:#}");
    ensure!(status["control_voters"].as_array().is_some_and(|voters| voters.len() == 5));
    cluster.dagctl(["node", "remove", "b2", "--timeout", "60"])?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_control_leader_that_loses_its_vote_with_a_site_steps_down() -> anyhow::Result<()> {
    site_removed_under("a2").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_site_is_removed_although_it_has_the_control_leader() -> anyhow::Result<()> {
    site_removed_under("b1").await
}

async fn site_removed_under(first_leader: &str) -> anyhow::Result<()> {
    let mut cluster = Scratch::shape("two-site").formed().await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    // The third voter misses a change, so that it cannot win the election.
    let third = if first_leader == "a2" { "b1" } else { "a2" };
    ensure!(ask::control_leader(&cluster)? == "a1");
    cluster.kill(third)?;
    cluster.dagctl(["node", "limit", "a1", "--preferred-active", "9"])?;
    cluster.kill("a1")?;
    cluster.restart(&[third.to_owned()]).await?;
    ask::wait_for(&cluster, "the wanted leader", Duration::from_secs(30), |status| {
        status["control_leader"] == first_leader
    })?;
    cluster.restart(&["a1".to_owned()]).await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    cluster.dagctl(["db", "move", "directory", "--to", "a1", "--skip", "move-block-time"])?;
    cluster.dagctl(["site", "remove", "beta"])?;
    ask::wait_for(&cluster, "the only voter leads", Duration::from_secs(30), |status| {
        status["control_leader"] == "a1" && status["control_voters"] == serde_json::json!(["a1"])
    })?;
    cluster.dagctl(["db", "create", "DB1"]).map(drop)
}

/// The checks take a node for one that answers for some seconds after its last word: it is frozen,
/// and the control leader is asked before they are over.
fn freeze_and_begin(cluster: &ScratchCluster, node: &str, leader: &str) -> anyhow::Result<Child> {
    let admin = cluster.node(leader)?.admin;
    cluster.pause(node)?;
    ask::begin(cluster, &format!("node remove {node} --timeout 90 --nodes {admin}"))
}

/// The control leader, which is another node than this one.
pub(crate) async fn led_by_another(
    cluster: &mut ScratchCluster,
    node: &str,
) -> anyhow::Result<String> {
    for _ in 0..5 {
        let leader = ask::control_leader(cluster)?;
        if leader != node {
            return Ok(leader);
        }
        // Its leadership is not moved by a command: the node is started again.
        cluster.restart(&[node.to_owned()]).await?;
        ask::wait_healthy(cluster, Duration::from_secs(60))?;
    }
    anyhow::bail!("{node} leads the control group after five starts")
}

/// Kills the control leader while a step is under way, brings it back, and sees the removal through.
async fn killed_at(step: usize) -> anyhow::Result<usize> {
    let mut cluster =
        setup::with_databases(Scratch::shape("two-site-witness"), "DB1 --copies a1,a2,b1").await?;
    let leader = led_by_another(&mut cluster, "b2").await?;
    let removing = ask::begin(&cluster, "node remove b2 --timeout 90")?;
    let begun = |known: &Value| ops::steps(known) >= step;
    ops::wait_for_newest(&cluster, REMOVAL, "the step is begun", begun)?;
    cluster.kill(&leader)?;
    let met = ops::of_kind(&cluster, REMOVAL)?.last().map_or(0, ops::steps);
    let ended =
        ops::wait_for_newest(&cluster, REMOVAL, "it ended", |known| known["ended"].is_string())?;
    ensure!(ended["state"] == "Done", "killed at step {step}: {ended:#}");
    let steps = ended["steps"].as_array().context("steps")?;
    ensure!(steps.len() == 4 && steps.iter().all(|step| step["ended"].is_string()), "{ended:#}");
    cluster.restart(std::slice::from_ref(&leader)).await?;
    drop(removing.wait_with_output()?);
    gone_for_good(&mut cluster, "b2").await?;
    ask::expect_equal(&cluster, "DB1", 3)?;
    Ok(met)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_removal_goes_on_when_its_control_leader_is_killed_at_any_step() -> anyhow::Result<()> {
    let mut met = Vec::new();
    for step in 1..=4 {
        met.push(killed_at(step).await?);
    }
    // Steps take some tens of milliseconds, so a kill may come one step late; not all of them.
    ensure!(met.iter().any(|steps| *steps < 4), "every kill came after the last step: {met:?}");
    Ok(())
}
