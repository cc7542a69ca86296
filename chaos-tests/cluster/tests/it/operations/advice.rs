//! `dagctl status` begins with the right verdict, and following its first advice restores the service.

use std::process::Output;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use certificates::authority::{Authority, CLIENTS_AUTHORITY};
use cluster::secured::{CALM, Secured};
use cluster::states::{ASKED, FROZEN, Stage, State};
use cluster::{ANN, ask, wait};
use serde_json::Value;
use testkit::scratch::Scratch;

fn text(output: &Output) -> String {
    String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned()
}

/// Waits for a verdict in this state.
fn verdict(cluster: &Secured, state: &str) -> anyhow::Result<Value> {
    let status = ask::wait_for(cluster, state, CALM, |it| it["verdict"]["state"] == state)?;
    Ok(status["verdict"].clone())
}

/// Types a command as it was advised and, if it is a plan, the command that the plan ends with.
fn obey(cluster: &Secured, command: &str) -> anyhow::Result<()> {
    let line = command.strip_prefix("dagctl ").context("the advice is a dagctl command")?;
    let output = cluster.command_as("operator", &format!("{line} --timeout 90")).output()?;
    let said = text(&output);
    if output.status.code() != Some(10) {
        ensure!(output.status.success(), "{command}: {said}");
        return Ok(());
    }
    let next = said.lines().find_map(|line| line.strip_prefix("Next: "));
    obey(cluster, &next.context("a plan names its command")?.replace(" --timeout 90", ""))
}

fn obey_verdict(cluster: &Secured, verdict: &Value, wanted: &str) -> anyhow::Result<()> {
    ensure!(verdict["command"] == wanted, "{verdict:#}");
    obey(cluster, wanted)
}

/// Mail can be stored, and what was stored before is there.
fn expect_service(stage: &Stage) -> anyhow::Result<()> {
    let listed = stage.cluster.dagctl(["mail", "list", ANN])?;
    ensure!(listed.contains("hello"), "{listed}");
    let address = format!("{}@example.org", SystemTime::UNIX_EPOCH.elapsed()?.as_millis());
    let message = stage.message.to_string_lossy();
    stage.cluster.dagctl(["mail", "import", &message, "--to", &address, "--create"]).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_advice_helps_with_a_single_node() -> anyhow::Result<()> {
    let mut stage = Stage::up().await?;
    let screen = text(&stage.run("status")?);
    ensure!(screen.starts_with("WELL: all 2 databases are served"), "{screen}");

    stage.enter(State::NodeFrozen).await?;
    let found = verdict(&stage.cluster, "at_risk")?;
    let advice = found["advice"].as_str().unwrap_or_default();
    ensure!(advice.starts_with("start the node") && advice.contains("node-lost.md"), "{found:#}");
    ensure!(found["summary"].to_string().contains(FROZEN), "{found:#}");
    expect_service(&stage)?;
    let verified = stage.run("db verify DB1")?;
    let said = text(&verified);
    ensure!(
        verified.status.code() == Some(3) && said.contains("3 equal, 1 not compared"),
        "{said}"
    );
    let gates = text(&stage.run("gate explain")?);
    ensure!(gates.matches("leads the control group").count() <= 1, "{gates}");
    stage.leave().await?;

    // How far the node has come by now depends on the machine.
    stage.enter(State::FirstSecond).await?;
    let status: Value = serde_json::from_slice(&stage.run("status -o json")?.stdout)?;
    let found = &status["verdict"];
    ensure!(found["state"] == "well" || found["wait"] == true, "{found:#}");
    ask::wait_healthy(&stage.cluster, CALM)?;
    stage.leave().await?;

    stage.enter(State::EmptyNode).await?;
    let screen = text(&stage.run("status")?);
    ensure!(screen.starts_with("UNKNOWN: ") && screen.contains("name its other nodes"), "{screen}");
    let found = verdict(&stage.cluster, "at_risk")?;
    obey_verdict(&stage.cluster, &found, &format!("dagctl node replace {ASKED}"))?;
    verdict(&stage.cluster, "well")?;
    expect_service(&stage)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_advice_ends_the_outage_of_a_frozen_site() -> anyhow::Result<()> {
    let mut stage = Stage::up().await?;
    stage.enter(State::SiteFrozen).await?;
    let has_leader = |it: &Value| it["verdict"]["outlook"]["gone"]["answer"] == "yes";
    ask::wait_for(&stage.cluster, "alpha is gone", CALM, has_leader)?;
    let found = verdict(&stage.cluster, "outage")?;
    let screen = text(&stage.run("status")?);
    for wanted in [
        "site alpha (a1, a2) is unreachable",
        "if they will not be back soon, weigh the wait",
        "What would be missing? recent mail",
        "How long would it take? about ",
        "Can beta carry the load? not proven",
    ] {
        ensure!(screen.contains(wanted), "{wanted}: {screen}");
    }
    ensure!(screen.matches("\nERROR ").count() == 1, "one cause: {screen}");
    for harmful in ["node replace", "node remove", "db reform", "SITE --plan"] {
        ensure!(!screen.contains(harmful), "{harmful}: {screen}");
    }
    obey_verdict(&stage.cluster, &found, "dagctl recover --plan")?;
    expect_service(&stage)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_advice_helps_without_a_majority_also_right_after_a_restart() -> anyhow::Result<()>
{
    let mut stage = Stage::up().await?;
    stage.enter(State::NoMajority).await?;
    let no_leader =
        |it: &Value| it["control_leader"].is_null() && it["interruptions"][0]["name"] == "control";
    ask::wait_for(&stage.cluster, "no leader", CALM, no_leader)?;
    let survivors = ["b1", "b2"].map(str::to_owned);
    stage.cluster.kill_all(&survivors)?;
    stage.cluster.restart(&survivors).await?;
    // A short timeout keeps `status` from waiting for the end of the start.
    wait::closely(CALM, || {
        let screen = text(&stage.run("status --timeout 1")?);
        for false_statement in ["db reform", "led by", "no database", "WELL"] {
            ensure!(!screen.contains(false_statement), "{false_statement}: {screen}");
        }
        wait::expect(screen.starts_with("OUTAGE"), || screen.clone())
    })?;
    let found = verdict(&stage.cluster, "outage")?;
    ensure!(found["outlook"]["gone"]["answer"] == "not proven", "{found:#}");
    obey_verdict(&stage.cluster, &found, "dagctl recover --lost alpha,w --plan")?;
    expect_service(&stage)
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_helps_where_the_site_fails_over_automatically() -> anyhow::Result<()> {
    let mut stage = Stage::up().await?;
    stage.cluster.dagctl(["dag", "set", "--site-failover", "25"])?;
    stage.enter(State::SiteFrozen).await?;
    let counts_down = |status: &Value| {
        let found = &status["verdict"];
        let advice = found["advice"].as_str().unwrap_or_default();
        found["state"] == "issue" && found["wait"] == true && advice.contains("automatically in")
    };
    ask::wait_for(&stage.cluster, "a countdown", CALM, counts_down)?;
    verdict(&stage.cluster, "at_risk")?;
    expect_service(&stage)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_database_is_waited_for() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("two-servers")).await?;
    for database in ["DB2", "DB3", "DB4"] {
        cluster.dagctl(["db", "create", database])?;
        let is_over =
            |it: &Value| it["verdict"]["state"] == "well" || it["verdict"]["wait"] != true;
        let status = ask::wait_for(&cluster, "the waiting ends", CALM, is_over)?;
        ensure!(status["verdict"]["state"] == "well", "{:#}", status["verdict"]);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_drain_that_fails_is_not_called_done() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("two-servers")).await?;
    let (active, passive) = (ask::active(&cluster, "DB1")?, ask::passive(&cluster, "DB1")?);
    cluster.dagctl(["node", "block", &passive])?;
    let drained = cluster.try_dagctl(["node", "drain", &active])?;
    let said = text(&drained);
    let headline = format!("{active} is in maintenance, but databases are still active there");
    ensure!(drained.status.code() == Some(4) && said.starts_with(&headline), "{said}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn blocked_nodes_are_reported_before_and_after_they_matter() -> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("three-node")).await?;
    let active = ask::active(&cluster, "DB1")?;
    let others: Vec<String> = cluster.names().into_iter().filter(|it| *it != active).collect();
    others.iter().try_for_each(|node| cluster.dagctl(["node", "block", node]).map(drop))?;
    let is_warned = |it: &Value| it["verdict"]["causes"][0]["code"] == "NO_FAILOVER_TARGET";
    let status = ask::wait_for(&cluster, "a warning", CALM, is_warned)?;
    ensure!(
        status["verdict"]["state"] == "at_risk" && status["failure_tolerance"] == 0,
        "{status:#}"
    );

    cluster.kill(&active)?;
    let found = verdict(&cluster, "outage")?;
    ensure!(!found.to_string().contains("db reform"), "{found:#}");
    let command = found["command"].as_str().unwrap_or_default();
    ensure!(command.starts_with("dagctl node allow "), "{found:#}");
    obey(&cluster, command)?;
    cluster.dagctl(["mail", "list", ANN]).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn every_node_reports_the_certificates_of_the_witness_and_of_a_gateway() -> anyhow::Result<()>
{
    let cluster = Secured::up(Scratch::shape("two-servers")).await?;
    let soon = SystemTime::now() + Duration::from_secs(5 * 86_400);
    let (authority, folder) = (cluster.authority()?, cluster.certificates());
    authority.issue_until("w", &[cluster.node("w")?.admin.ip()], soon)?.write(&folder, "w")?;
    cluster.hang_up("w")?;
    let clients = Authority::read(&folder, CLIENTS_AUTHORITY)?;
    clients.issue_until("gateway", &[], soon)?.write(&folder, "gateway")?;
    let gateway = cluster.client_as("gateway")?;
    gateway.folders(ANN).await?;
    for node in cluster.nodes() {
        let command = format!("status --nodes {}", node.admin);
        wait::until(CALM, || {
            let screen = text(&cluster.command_as("operator", &command).output()?);
            let count = |start: &str| {
                screen.matches(&format!("WARNING TLS_CERTIFICATE_ENDS: {start}")).count()
            };
            wait::expect(
                [count("w: "), count("the certificate of the front end clients/gateway at ")]
                    == [1, 1],
                || format!("{}: {screen}", node.name),
            )
        })?;
    }
    Ok(())
}
