//! Long operations: what becomes of them when their control leader dies, and of two at once.

use std::process::{Child, Output};
use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use cluster::trial::{Promise, Trial, now};
use cluster::{ask, ops, setup, wait};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

/// Databases that a drain has to move, so that it can be met half way.
const MANY: usize = 16;

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Begins a drain and comes back while it is under way.
fn drain_half_way(cluster: &ScratchCluster, node: &str) -> anyhow::Result<Child> {
    for _ in 0..10 {
        let mut draining = ask::begin(cluster, &format!("node drain {node} --timeout 90"))?;
        let before =
            ops::of_kind(cluster, "DrainNode")?.pop().map(|known| known["operation"].clone());
        while draining.try_wait()?.is_none() {
            let known = ops::of_kind(cluster, "DrainNode")?.pop();
            let running = known.is_some_and(|known| {
                known["state"] == "Running" && Some(&known["operation"]) != before.as_ref()
            });
            if running {
                return Ok(draining);
            }
        }
        // It was over too soon; everything goes back, and again.
        cluster.dagctl(["node", "undrain", node])?;
        for number in 1..=MANY {
            let name = format!("DB{number}");
            if ask::active(cluster, &name)? != node {
                cluster.dagctl(["db", "move", name.as_str(), "--to", node])?;
            }
        }
    }
    bail!("ten drains of {MANY} databases were over before anybody could look")
}

async fn drained_without_its_leader(kill: bool) -> anyhow::Result<()> {
    let kind = if kill { "control leader killed" } else { "control leader frozen" };
    let promise =
        Promise { reproduce: "make chaos ONLY=operations", faults: &[kind], acknowledged_min: 50 };
    let trial = Trial::begin(Scratch::shape("three-node"), &["WORK"], promise).await?;
    let leader = ask::control_leader(&trial.cluster)?;
    let others: Vec<String> =
        trial.cluster.names().into_iter().filter(|name| *name != leader).collect();
    // All of them prefer the node that is drained, and it does not lead the control group.
    let order = [others.clone(), vec![leader]].concat().join(",");
    let names: Vec<String> = (1..=MANY).map(|number| format!("DB{number}")).collect();
    let create = ["db", "create", "--copies", order.as_str()].into_iter();
    trial.cluster.dagctl(create.chain(names.iter().map(String::as_str)))?;
    ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
    let (mut trial, work) = trial.load().await?;
    let node = others[0].clone();
    let leader = ask::control_leader(&trial.cluster)?;
    ensure!(leader != node, "the control leader changed without a fault");
    let draining = drain_half_way(&trial.cluster, &node)?;
    let from = now();
    match kill {
        true => trial.cluster.kill(&leader)?,
        false => trial.cluster.pause(&leader)?,
    }
    // With one node drained and one gone a single node may serve, so nothing is refused for that
    // and what can move has moved; the operation reaches an end all the same.
    let ended = wait::until(Duration::from_secs(60), || {
        let known =
            ops::of_kind(&trial.cluster, "DrainNode")?.pop().context("the drain is on record")?;
        if known["ended"].is_string() {
            return Ok(known);
        }
        wait::not_yet(format!("nobody took the drain up: {known:#}"))
    })?;
    match kill {
        true => trial.cluster.restart(std::slice::from_ref(&leader)).await?,
        false => trial.cluster.resume(&leader)?,
    }
    trial.fault(kind, std::slice::from_ref(&leader), from, Some(now()))?;
    let output = draining.wait_with_output()?;
    ensure!(output.status.code().is_some(), "the drain's own command ends: {}", said(&output));
    ask::wait_healthy(&trial.cluster, Duration::from_secs(60))?;
    // What was refused while the leader was gone is moved by the same command again.
    trial.cluster.dagctl(["node", "drain", node.as_str(), "--timeout", "60"])?;
    for name in &names {
        ensure!(ask::active(&trial.cluster, name)? != node, "{name} stayed: {ended:#}");
    }
    let known = ask::json(&trial.cluster, "ops list")?;
    for known in known.as_array().context("a list")? {
        ensure!(known["ended"].is_string(), "left behind: {known:#}");
        let steps = known["steps"].as_array().context("steps")?;
        ensure!(steps.iter().all(|step| step["ended"].is_string()), "{known:#}");
    }
    trial.cluster.dagctl(["node", "undrain", node.as_str()])?;
    trial.end(work).await
}

/// A copy that rests takes no log, also after its node was started anew, and catches up when it is
/// resumed. One that is needed does not rest.
#[tokio::test(flavor = "multi_thread")]
async fn a_suspended_copy_rests_until_it_is_resumed() -> anyhow::Result<()> {
    let mut cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let (active, rests) = (ask::active(&cluster, "DB1")?, ask::passive(&cluster, "DB1")?);
    let other = cluster.names().into_iter().find(|node| *node != active && *node != rests);
    ask::refused_by_check(&cluster, &format!("copy suspend DB1@{active}"), "not-active")?;
    cluster.dagctl(["copy", "suspend", &format!("DB1@{rests}"), "--reason", "a slow disk"])?;
    let other = other.context("three nodes")?;
    ask::refused_by_check(&cluster, &format!("copy suspend DB1@{other}"), "majority")?;
    let is_suspended = |status: &Value| {
        ask::copy_status(status, "DB1", &rests).is_some_and(|status| status == "Suspended")
    };
    ask::wait_for(&cluster, "the copy rests", Duration::from_secs(10), is_suspended)?;
    let mails = tempfile::tempdir()?;
    setup::write_messages(mails.path(), 50)?;
    let import = format!("mail import {} --to a@example.org --create", mails.path().display());
    ensure!(ask::json(&cluster, &import)?["stored"] == 50);
    cluster.kill(&rests)?;
    cluster.restart(std::slice::from_ref(&rests)).await?;
    let told = |status: &Value| {
        let words = ask::copy(status, "DB1", &rests)["message"].to_string();
        is_suspended(status) && words.contains("a slow disk; it will catch up when it is resumed")
    };
    ask::wait_for(&cluster, "it rests still, and says why", Duration::from_secs(20), told)?;
    cluster.dagctl(["copy", "resume", &format!("DB1@{rests}")])?;
    ask::wait_healthy(&cluster, Duration::from_secs(30))?;
    let only =
        ["copy", "suspend", &format!("DB1@{rests}"), "--activation-only", "--reason", "slow"];
    cluster.dagctl(only)?;
    let told = |status: &Value| {
        status["copies"]
            .to_string()
            .contains("its activation is suspended by (no name: no TLS): slow")
    };
    ask::wait_for(&cluster, "it says by whom", Duration::from_secs(10), told)?;
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_whose_control_leader_is_killed_is_taken_up_by_the_next() -> anyhow::Result<()>
{
    drained_without_its_leader(true).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_control_leader_that_wakes_up_repeats_no_step() -> anyhow::Result<()> {
    drained_without_its_leader(false).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_that_has_left_a_node_meanwhile_is_not_moved_back_by_its_evacuation()
-> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    let names: Vec<String> = (1..=MANY).map(|number| format!("DB{number}")).collect();
    ask::json(&cluster, &format!("db create {} --copies n1,n2,n3", names.join(" ")))?;
    // The first moves wait for their target to settle after its start.
    cluster.kill("n2")?;
    cluster.restart(&["n2".to_owned()]).await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    let evacuation = ask::begin(&cluster, "db move --from-node n1")?;
    ask::eventually("the evacuation has begun", Duration::from_secs(30), || {
        Ok(ops::of_kind(&cluster, "DrainNode")?.pop().is_some())
    })?;
    // This is refused if the evacuation is already moving the database.
    cluster.try_dagctl(["db", "move", &names[MANY - 1], "--to", "n3"])?;
    let ended = evacuation.wait_with_output()?;
    ensure!(ended.status.success(), "{}", said(&ended));
    ask::wait_for(&cluster, "no database is active on n1", Duration::from_secs(10), |status| {
        names.iter().all(|name| ask::active_in(status, name).is_some_and(|node| node != "n1"))
    })
    .map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn two_administrators_cannot_move_one_database_at_once_and_the_same_move_twice_changes_nothing()
-> anyhow::Result<()> {
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let mut met = false;
    for _ in 0..20 {
        let active = ask::active(&cluster, "DB1")?;
        let others: Vec<String> =
            cluster.names().into_iter().filter(|name| *name != active).collect();
        let moves =
            others.iter().map(|node| ask::begin(&cluster, &format!("db move DB1 --to {node}")));
        let moves: Vec<Child> = moves.collect::<anyhow::Result<_>>()?;
        let ends: Vec<Output> =
            moves.into_iter().map(Child::wait_with_output).collect::<Result<_, _>>()?;
        ensure!(ends.iter().any(|end| end.status.success()), "one of them moves it: {ends:?}");
        for refused in ends.iter().filter(|end| !end.status.success()) {
            ensure!(refused.status.code() == Some(4), "{}", said(refused));
            met |= said(refused).contains("operation-running");
        }
        ask::wait_healthy(&cluster, Duration::from_secs(30))?;
        if met {
            break;
        }
    }
    ensure!(met, "twenty pairs of moves never met");
    let active = ask::active(&cluster, "DB1")?;
    let again = cluster.try_dagctl(["db", "move", "DB1", "--to", active.as_str()])?;
    ensure!(again.status.success(), "{}", said(&again));
    ensure!(ask::active(&cluster, "DB1")? == active, "it moved away");
    // An operation that is over is not cancelled, and one that never was is not found.
    let last =
        ops::of_kind(&cluster, "MoveDatabase")?.pop().context("a move")?["operation"].to_string();
    cluster.dagctl(["ops", "wait", last.as_str()])?;
    ask::refused_by_check(&cluster, &format!("ops cancel {last}"), "operation-running")?;
    ask::refused_with(&cluster, "ops wait 9999", "There is no operation 9999")?;
    Ok(())
}

/// Two voters and the leader where the database is active, and one voter where it was.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_moves_to_another_site_with_its_voters_and_back() -> anyhow::Result<()> {
    let (trial, work) = Trial::under_load(
        "two-site-witness",
        &["DB1"],
        "a_database_moves_to_another_site",
        "moved to another site",
    )
    .await?;
    let (cluster, from) = (&trial.cluster, now());
    let site_of = |status: &Value, node: &str| super::everything::site_of(status, node).ok();
    let status = ask::status(cluster)?;
    let before = ask::active(cluster, "DB1")?;
    let home = site_of(&status, &before).context("the active node has a site")?;
    let nodes = status["nodes"].as_array().context("nodes")?;
    let away = nodes.iter().filter(|node| node["witness"] == false);
    let away = away.filter_map(|node| node["site"].as_str()).find(|site| *site != home);
    let away = away.context("there is another site")?.to_owned();
    ask::expect_plan(cluster, &format!("db move DB1 --to-site {away}"), &["the voters"])?;
    cluster.dagctl(["db", "move", "DB1", "--to-site", away.as_str()])?;
    let moved = |status: &Value| -> Option<bool> {
        let databases = status["databases"].as_array()?;
        let found = databases.iter().find(|known| known["name"] == "DB1")?;
        let voters = found["voters"].as_array()?;
        let there = voters.iter().filter(|node| {
            node.as_str().and_then(|node| site_of(status, node)).as_deref() == Some(away.as_str())
        });
        let active = site_of(status, found["active"].as_str()?)?;
        Some(active == away && voters.len() == 3 && there.count() == 2)
    };
    let there = |status: &Value| moved(status) == Some(true);
    ask::wait_for(cluster, "two voters and the leader away", Duration::from_secs(10), there)?;
    work.progress(50, Duration::from_secs(30)).await?;
    ask::refused_by_check(cluster, &format!("db move DB1 --to-site {home}"), "move-block-time")?;
    let skipped = ["db", "move", "DB1", "--to-site", home.as_str(), "--skip", "move-block-time"];
    cluster.dagctl(skipped)?;
    ensure!(site_of(&status, &ask::active(cluster, "DB1")?).as_deref() == Some(home.as_str()));
    ask::refused_with(cluster, "db move DB1 --to-site nowhere", "there is no site nowhere")?;
    trial.fault("moved to another site", &[before], from, Some(now()))?;
    trial.end(work).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_at_its_maximum_is_not_elected_and_databases_go_back_by_themselves()
-> anyhow::Result<()> {
    let mut cluster = Scratch::shape("three-node").formed().await?;
    let names = cluster.names();
    let [first, second, third] = [&names[0], &names[1], &names[2]];
    let create = |name: &str, order: [&String; 3]| {
        let order = order.map(String::as_str).join(",");
        cluster.dagctl(["db", "create", name, "--copies", order.as_str()])
    };
    create("DB1", [first, second, third])?;
    create("DB2", [second, first, third])?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    for (name, node) in [("DB1", first), ("DB2", second)] {
        if ask::active(&cluster, name)? != *node {
            cluster.dagctl(["db", "move", name, "--to", node.as_str()])?;
        }
    }
    ask::refused_with(&cluster, "node limit n9 --maximum-active 1", "There is no node `n9`")?;
    cluster.dagctl(["node", "limit", second.as_str(), "--maximum-active", "1"])?;
    ask::refused_by_check(&cluster, &format!("db move DB1 --to {second}"), "maximum-active")?;
    cluster.kill(first)?;
    let elsewhere = |status: &Value| ask::active_in(status, "DB1").as_ref() == Some(third);
    ask::wait_for(&cluster, "the third copy serves", Duration::from_secs(30), elsewhere)?;
    cluster.restart(std::slice::from_ref(first)).await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    // Not at once: the block time counts from when the preferred copy could serve again.
    ensure!(ask::active(&cluster, "DB1")? == *third);
    cluster.dagctl(["dag", "set", "--move-block", "2"])?;
    let back = |status: &Value| ask::active_in(status, "DB1").as_ref() == Some(first);
    ask::wait_for(&cluster, "back on the preferred copy", Duration::from_secs(20), back)?;
    let known = ops::of_kind(&cluster, "Rebalance")?.pop().context("it is an operation")?;
    ensure!(known["who"].as_str().is_some_and(|who| who.starts_with("node ")), "{known:#}");
    ask::refused_by_check(&cluster, "dag set --nag-after 1", "nag_after_ms")?;
    Ok(())
}

/// The node that `dagctl` asks first keeps reporting the operation as running, because it hears nobody.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn the_end_of_an_operation_is_seen_although_the_followed_node_is_cut_off()
-> anyhow::Result<()> {
    use cluster::cuts;
    let patience = Duration::from_secs(60);
    let scratch = testkit::scratch::Scratch::shape("three-node");
    let Some(cluster) = cuts::separable_cluster(scratch).await? else { return Ok(()) };
    cluster.dagctl(["dag", "create"])?;
    ask::wait_healthy(&cluster, patience)?;
    cluster.dagctl(["db", "create", "DB1", "--copies", "n2,n3,n1"])?;
    ask::wait_healthy(&cluster, patience)?;
    let target = if ask::active(&cluster, "DB1")? == "n2" { "n3" } else { "n2" };
    let number = ops::begin(&cluster, &format!("copy reseed DB1@{target} --whole --limit 1B/s"))?;
    let (first, others) = (cluster.node("n1")?.admin, cluster.node("n2")?.admin);
    wait::until(patience, || {
        let shown = ask::json(&cluster, &format!("ops show {number} --nodes {first}"));
        wait::expect(shown.is_ok(), || "n1 never lists the operation")
    })?;
    cuts::cut_between(&cluster, &["n1"], &["n2", "n3"])?;
    cuts::cut_between(&cluster, &["n2", "n3"], &["n1"])?;
    let third = cluster.node("n3")?.admin;
    ask::json(&cluster, &format!("ops cancel {number} --nodes {others},{third} --timeout 60"))?;

    let waited = cluster.try_dagctl(["ops", "wait", &number.to_string(), "--timeout", "40"])?;
    ensure!(said(&waited).contains("Cancelled"), "{}", said(&waited));
    Ok(())
}
