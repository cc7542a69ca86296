//! Databases that lost the majority of their voters: refused too early, formed anew from the best
//! copy, by itself where nothing is lost, through kills, and never served by what was left behind.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::trial::{Promise, Trial, now};
use cluster::work::{Work, database_id};
use cluster::{ask, ops, setup, wait};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const SHAPE: &str = "two-site-witness";

fn names(nodes: &[&str]) -> Vec<String> {
    nodes.iter().map(|node| (*node).to_owned()).collect()
}

fn plan(cluster: &ScratchCluster, database: &str) -> anyhow::Result<(i32, Value)> {
    ask::outcome(cluster, &format!("db reform {database} --plan"))
}

fn check<'a>(plan: &'a Value, name: &str) -> anyhow::Result<&'a Value> {
    let checks = plan["checks"].as_array().context("checks")?;
    let found = checks.iter().find(|check| check["name"] == name);
    found.with_context(|| format!("no check {name} in {plan:#}"))
}

/// Waits until a plan may be carried out.
pub fn possible(cluster: &ScratchCluster, database: &str) -> anyhow::Result<Value> {
    let command = format!("db reform {database}");
    wait::for_success(Duration::from_secs(40), || ask::plan(cluster, &command))
}

fn generation(status: &Value, database: &str) -> u64 {
    let mounted = ask::copies(status, database).find(|copy| copy["status"] == "Mounted");
    mounted.and_then(|copy| copy["generation"].as_u64()).unwrap_or(0)
}

/// What the nodes keep of a database is gone from their disks.
fn wipe_copies(
    cluster: &ScratchCluster,
    database: dag_types::DatabaseId,
    nodes: &[&str],
) -> anyhow::Result<()> {
    for node in nodes {
        let folder = cluster.node(node)?.folder.join("copies").join(database.to_string());
        std::fs::remove_dir_all(&folder).with_context(|| folder.display().to_string())?;
    }
    Ok(())
}

/// Copies of the second generation that count. Where the site in which it is active holds but one of
/// them, that one alone votes.
fn sound(status: &Value, database: &str) -> usize {
    let ours = ask::copies(status, database).filter(|copy| copy["generation"] == 2);
    ours.filter(|copy| copy["status"] == "Mounted" || copy["status"] == "Healthy").count()
}

async fn trial(
    shape: &str,
    copies: &str,
    test: &str,
    fault: &str,
) -> anyhow::Result<(Trial, Work)> {
    let cluster = Scratch::shape(shape).formed().await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    cluster.dagctl(["db", "create", "DB1", "--copies", copies])?;
    let reproduce = format!("make chaos ONLY={test}");
    let promise = Promise { reproduce: &reproduce, faults: &[fault], acknowledged_min: 50 };
    Trial::over(cluster, &["DB1"], promise)?.load().await
}

/// The gates stay closed until half of the other site answers: a reform would give mail up and open
/// nothing, and all of it comes back with the other site.
#[tokio::test(flavor = "multi_thread")]
async fn after_a_power_cut_nothing_is_given_up_while_a_site_is_awaited() -> anyhow::Result<()> {
    let (mut trial, work) =
        trial(SHAPE, "a1,a2,b1", "after_a_power_cut_nothing_is_given_up", "power cut").await?;
    let (from, all) = (now(), trial.cluster.names());
    trial.cluster.kill_all(&all)?;
    trial.cluster.restart(&names(&["b1", "b2", "w"])).await?;
    let lost = |status: &Value| ask::has_warning(status, "DATABASE_MAJORITY_LOST");
    ask::wait_for(&trial.cluster, "a lost majority", Duration::from_secs(60), lost)?;
    // Once nothing else forbids it, the closed gate alone does.
    wait::until(Duration::from_secs(60), || {
        let (code, refused) = plan(&trial.cluster, "DB1")?;
        ensure!(code == 4, "{code:?} {refused:#}");
        let checks = refused["checks"].as_array().context("checks")?;
        let mut failing = checks.iter().filter(|check| check["passed"] == false);
        wait::expect(failing.all(|check| check["name"] == "survivor-gate"), || {
            format!("something else forbids it: {refused:#}")
        })
    })?;
    let output = trial.cluster.try_dagctl(["db", "reform", "--all", "--plan"])?;
    let words = String::from_utf8_lossy(&output.stderr);
    eprintln!("{words}");
    let told = words.contains("survivor-gate: found") && words.contains("`dagctl gate explain`");
    ensure!(output.status.code() == Some(4) && told, "{output:?}");
    trial.cluster.restart(&names(&["a1", "a2"])).await?;
    trial.fault("power cut", &all, from, Some(now()))?;
    work.progress(100, Duration::from_secs(60)).await?;
    let status = ask::wait_healthy(&trial.cluster, Duration::from_secs(90))?;
    ensure!(generation(&status, "DB1") == 1, "{status:#}");
    trial.end(work).await
}

#[tokio::test(flavor = "multi_thread")]
async fn one_of_two_copies_goes_on_by_itself_under_load_and_nothing_is_lost() -> anyhow::Result<()>
{
    let (mut trial, work) =
        trial("three-node", "n1,n2", "one_of_two_copies_goes_on_by_itself", "majority lost")
            .await?;
    let lost = ask::active(&trial.cluster, "DB1")?;
    let from = now();
    trial.cluster.kill(&lost)?;
    // Nobody asks: after the takeover wait and some seconds it is known that nothing is lost.
    let anew = |status: &Value| generation(status, "DB1") == 2;
    ask::wait_for(&trial.cluster, "generation 2", Duration::from_secs(60), anew)?;
    trial.cluster.dagctl(["dag", "accept-one-disk"])?;
    work.progress(100, Duration::from_secs(30)).await?;
    // What was left behind comes back with its old log, serves nothing, and is built anew.
    trial.cluster.restart(std::slice::from_ref(&lost)).await?;
    let whole = |status: &Value| status["healthy"] == true && ask::voters(status, "DB1") == 2;
    ask::wait_for(&trial.cluster, "two voters again", Duration::from_secs(90), whole)?;
    trial.fault("majority lost", std::slice::from_ref(&lost), from, Some(now()))?;
    trial.cluster.dagctl(["db", "move", "DB1", "--to", lost.as_str()])?;
    trial.end(work).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_majority_is_given_up_by_a_plan_that_states_the_loss() -> anyhow::Result<()> {
    let (mut trial, work) = trial(
        "two-site-witness",
        "a1,a2,b1",
        "a_lost_majority_is_given_up_by_a_plan",
        "majority lost",
    )
    .await?;
    cluster::sites::make_asynchronous(&trial.cluster)?;
    let (code, healthy) = plan(&trial.cluster, "DB1")?;
    ensure!(code == 4 && check(&healthy, "majority-lost")?["passed"] == false, "{healthy:#}");
    // The third copy has everything when the two others go; who knows that, and how, is not told.
    work.rest().await;
    ask::expect_equal(&trial.cluster, "DB1", 3)?;
    let from = now();
    let database = database_id(&ask::status(&trial.cluster)?, "DB1")?;
    trial.cluster.kill_all(&names(&["a1", "a2"]))?;
    wipe_copies(&trial.cluster, database, &["a1", "a2"])?;
    let led = |status: &Value| {
        let unheard = |node: &Value| node["reachable"] == false;
        let nodes = status["nodes"].as_array().cloned().unwrap_or_default();
        status["control_leader"].as_str().is_some_and(|leader| !leader.starts_with('a'))
            && nodes.iter().filter(|node| unheard(node)).count() == 2
    };
    ask::wait_for(&trial.cluster, "they are missed", Duration::from_secs(30), led)?;
    let (code, early) = plan(&trial.cluster, "DB1")?;
    let wait = check(&early, "takeover-wait")?;
    ensure!(code == 4 && wait["passed"] == false, "{early:#}");
    let words = wait["value"].as_str().context("words")?;
    ensure!(words.contains(" s left for a1, a2"), "{words}");
    let found = possible(&trial.cluster, "DB1")?;
    ensure!(found["verdict"] == "UNKNOWN" && found["node"] == "b1", "{found:#}");
    // Without the token of the plan that states the loss, nothing happens.
    ask::refused_by_check(&trial.cluster, "db reform DB1", "loss-acknowledged")?;
    ask::refused_by_check(
        &trial.cluster,
        "db reform DB1 --apply r1-0000000000000000",
        "plan-token",
    )?;
    ensure!(generation(&ask::status(&trial.cluster)?, "DB1") == 0, "it is mounted nowhere");
    let token = found["token"].as_str().context("a plan has a token")?;
    let command = format!("db reform DB1 --apply {token} --reason burnt --timeout 60");
    let done = ask::json(&trial.cluster, &command)?;
    ensure!(done["formed"] == true, "{done:#}");
    ensure!(generation(&ask::status(&trial.cluster)?, "DB1") == 2);
    work.go_on();
    work.progress(100, Duration::from_secs(60)).await?;
    trial.cluster.restart(&names(&["a1", "a2"])).await?;
    let whole = |status: &Value| status["healthy"] == true && sound(status, "DB1") == 3;
    ask::wait_for(&trial.cluster, "three sound copies again", Duration::from_secs(120), whole)?;
    ask::expect_equal(&trial.cluster, "DB1", 3)?;
    ensure!(ask::active(&trial.cluster, "DB1")? == "b1", "nothing pulls it away");
    work.progress(100, Duration::from_secs(60)).await?;
    trial.fault("majority lost", &names(&["a1", "a2"]), from, Some(now()))?;
    trial.end(work).await
}

/// After a failover the database serves in one site while most of its voters stand in the other. A leader that
/// nobody follows is not mounted, so the loss of that site is a lost majority like any other.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_whose_voters_stand_in_the_lost_site_is_listed_and_goes_on() -> anyhow::Result<()>
{
    let mut cluster = Scratch::shape(SHAPE).formed().await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    cluster.dagctl(["dag", "set", "--auto-balance", "false"])?;
    cluster.dagctl(["db", "create", "DB1", "--copies", "a1,a2,b1"])?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    cluster.dagctl(["node", "drain", "a2"])?;
    cluster.kill("a1")?;
    let there = |status: &Value| ask::active_in(status, "DB1").as_deref() == Some("b1");
    ask::wait_for(&cluster, "active on b1", Duration::from_secs(60), there)?;
    cluster.restart(&names(&["a1"])).await?;
    cluster.dagctl(["node", "undrain", "a2"])?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;
    ensure!(ask::voters(&ask::status(&cluster)?, "DB1") == 3, "its voters stay where they were");
    cluster::sites::make_asynchronous(&cluster)?;
    cluster.kill_all(&names(&["a1", "a2"]))?;
    let found = possible(&cluster, "DB1")?;
    ensure!(found["node"] == "b1", "{found:#}");
    ask::expect_plan(&cluster, "db reform --all", &["DB1"])?;
    let token = found["token"].as_str().context("a plan has a token")?;
    let command = format!("db reform DB1 --apply {token} --reason burnt --timeout 60");
    ensure!(ask::json(&cluster, &command)?["formed"] == true);
    ensure!(generation(&ask::status(&cluster)?, "DB1") == 2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_node_that_answers_with_an_open_gate_is_not_given_up() -> anyhow::Result<()> {
    let mut cluster = setup::with_one_copy_in_beta().await?;
    cluster.kill_all(&names(&["a1", "a2"]))?;
    let found = possible(&cluster, "DB1")?;
    let token = found["token"].as_str().context("a token")?.to_owned();
    // One of them comes back: with it there is a majority, and the plan is of another world.
    cluster.restart(&names(&["a1"])).await?;
    let mounted = |status: &Value| generation(status, "DB1") == 1;
    ask::wait_for(&cluster, "it serves again", Duration::from_secs(60), mounted)?;
    ask::refused_by_check(&cluster, &format!("db reform DB1 --apply {token}"), "not-mounted")?;
    Ok(())
}

/// Kills the control leader, or the node whose copy goes on, once an operation has so many steps.
async fn killed_at(step: usize, leader: bool) -> anyhow::Result<()> {
    let mut cluster = setup::with_one_copy_in_beta().await?;
    cluster.kill_all(&names(&["a1", "a2"]))?;
    let found = possible(&cluster, "DB1")?;
    let token = found["token"].as_str().context("a token")?.to_owned();
    let mut command =
        cluster.command(["db", "reform", "DB1", "--apply", &token, "--timeout", "90"]);
    let mut running = command
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::null())
        .stderr(std::process::Stdio::null())
        .spawn()?;
    wait::closely(Duration::from_secs(30), || {
        let all = ops::of_kind(&cluster, "ReformDatabase").unwrap_or_default();
        let steps = all.first().map_or(0, ops::steps);
        wait::expect(steps >= step, || format!("step {step} is never begun"))
    })?;
    let status = ask::status(&cluster)?;
    let led = status["control_leader"].as_str().unwrap_or("b2").to_owned();
    let victim = if leader { led } else { "b1".to_owned() };
    cluster.kill(&victim)?;
    // Of five control voters two are dead: the third makes a majority impossible until it is back.
    cluster.restart(std::slice::from_ref(&victim)).await?;
    let anew = |status: &Value| generation(status, "DB1") == 2;
    let formed = ask::wait_for(&cluster, "generation 2", Duration::from_secs(60), anew);
    // On a busy machine every lease may expire before the control leader is back. The gates then stay closed until
    // a node of the other site returns, although the new generation is on record.
    let status = ask::status(&cluster)?;
    let recorded = ask::copies(&status, "DB1").any(|copy| copy["generation"] == 2);
    let mut nodes = status["nodes"].as_array().into_iter().flatten();
    let waits_for_alpha = recorded && nodes.all(|node| node["gate"] != "open");
    if formed.is_err() && !waits_for_alpha {
        // A restart before the record of the new generation is the end of the operation, and
        // nothing has changed: the same plan again goes through.
        let found = possible(&cluster, "DB1")?;
        let token = found["token"].as_str().context("a token")?.to_owned();
        ask::json(&cluster, &format!("db reform DB1 --apply {token} --timeout 60"))?;
    }
    if !waits_for_alpha {
        ask::wait_for(&cluster, "generation 2", Duration::from_secs(30), anew)?;
    }
    drop(running.wait());
    cluster.restart(&names(&["a1", "a2"])).await?;
    let whole =
        |status: &Value| status["healthy"] == true && anew(status) && sound(status, "DB1") == 3;
    ask::wait_for(&cluster, "three sound copies again", Duration::from_secs(120), whole)?;
    ask::expect_equal(&cluster, "DB1", 3)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reforming_goes_on_when_a_node_is_killed_at_any_step() -> anyhow::Result<()> {
    for (step, leader) in [(1, true), (2, true), (1, false), (2, false)] {
        killed_at(step, leader).await.with_context(|| format!("step {step}, leader {leader}"))?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_database_of_a_lost_site_is_formed_anew_by_one_command() -> anyhow::Result<()> {
    let databases = ["DB1", "DB2", "DB3"];
    let begun = Trial::under_load(
        "two-site-witness",
        &databases,
        "formed_anew_by_one_command",
        "active site lost",
    );
    let (mut trial, work) = begun.await?;
    cluster::sites::make_asynchronous(&trial.cluster)?;
    let serving = ask::json(&trial.cluster, "db reform --all --plan")?;
    ensure!(serving["databases"].as_array().is_some_and(Vec::is_empty), "{serving:#}");
    // The copies that are left have everything: what the verdict may not promise, the test sees to.
    work.rest().await;
    for database in databases {
        ensure!(ask::active(&trial.cluster, database)?.starts_with('a'), "{database}");
        ask::expect_equal(&trial.cluster, database, 4)?;
    }
    let lost = ["a1".to_owned(), "a2".to_owned()];
    let from = now();
    trial.cluster.kill_all(&lost)?;
    let plan = wait::until(Duration::from_secs(60), || {
        let planned = ["db", "reform", "--all", "--plan", "--timeout", "60", "-o", "json"];
        let planned = trial.cluster.try_dagctl(planned)?;
        if planned.status.code() == Some(10) {
            let plan = serde_json::from_slice::<serde_json::Value>(&planned.stdout)?;
            let found = plan["databases"].as_array().context("databases")?;
            // Of a node that went a moment ago not every copy is missed at once.
            if found.iter().filter(|database| database["refused"].is_null()).count() == 4 {
                return Ok(plan);
            }
        }
        wait::not_yet(format!("{planned:?}"))
    })?;
    ask::refused_by_check(&trial.cluster, "db reform --all", "loss-acknowledged")?;
    let token = plan["token"].as_str().context("a plan has a token")?;
    let command = format!("db reform --all --apply {token} --reason fire --timeout 60");
    let done = ask::json(&trial.cluster, &command)?;
    let mut formed = done["databases"].as_array().into_iter().flatten();
    ensure!(formed.all(|database| database["formed"] == true), "{done:#}");
    work.go_on();
    work.progress(50, Duration::from_secs(60)).await?;
    trial.cluster.restart(&lost).await?;
    ask::wait_healthy(&trial.cluster, Duration::from_secs(180))?;
    for database in databases {
        ensure!(ask::active(&trial.cluster, database)?.starts_with('b'), "nothing takes it back");
    }
    let back = ask::json(&trial.cluster, "db move --all --to-site alpha --reason home")?;
    ensure!(back[0]["state"] == "Done", "{back:#}");
    for database in databases {
        ensure!(ask::active(&trial.cluster, database)?.starts_with('a'), "{database} is home");
    }
    trial.fault("active site lost", &lost, from, Some(now()))?;
    trial.end(work).await
}
