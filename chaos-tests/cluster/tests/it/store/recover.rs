//! Outages are drawn at random, and an operator who only obeys `dagctl status` ends each of them.

use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use cluster::damage::{files_below, flip_each};
use cluster::sites::{ALPHA, BETA};
use cluster::{ask, mail, node, ops, setup, sickness, trial, wait};
use dag_api::admin::v1::ListCopiesRequest;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use local_cluster::mail::Dice;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

use super::damage::{ADDRESS, deliver, expect_mails};

const CALM: Duration = Duration::from_secs(120);
const MAILS: u64 = 5;
const COMMANDS_MAX: usize = 3;
const CASES_PER_SHAPE: u64 = 6;

/// Stops the survivors too if their copies are damaged. Returns what it has done.
async fn cause_outage(cluster: &mut ScratchCluster, dice: &mut Dice) -> anyhow::Result<String> {
    let status = ask::status(cluster)?;
    let names = ask::copies(&status, "DB1").filter_map(|it| it["node"].as_str());
    let servers: Vec<String> = names.map(str::to_owned).collect();
    let kept = servers[dice.below(servers.len() as u64) as usize].clone();
    let restriction = [["node", "drain"], ["node", "block"]].get(dice.below(4) as usize);
    if let Some(words) = restriction {
        cluster.try_dagctl(words.iter().copied().chain([&*kept]))?;
    }
    let mut lost = cluster.names();
    lost.retain(|name| *name != kept && dice.below(3) != 0);
    let is_damaged = dice.below(3) == 0;
    if is_damaged {
        let left: Vec<String> = servers.into_iter().filter(|it| !lost.contains(it)).collect();
        let folders = left.iter().map(|name| node::copies_of(cluster, name, "DB1"));
        let folders = folders.collect::<anyhow::Result<Vec<_>>>()?;
        left.iter().try_for_each(|name| cluster.stop(name).map(drop))?;
        cluster.kill_all(&lost)?;
        folders.iter().try_for_each(|folder| flip_each(folder, ".sst"))?;
        cluster.restart(&left).await?;
    } else {
        cluster.kill_all(&lost)?;
    }
    Ok(format!("{restriction:?} {kept}, lost: {lost:?}, damaged: {is_damaged}"))
}

/// Types a command and, if it is a plan, the command that the plan ends with.
fn obey(cluster: &ScratchCluster, command: &str) -> anyhow::Result<()> {
    let output = cluster.try_dagctl(command.split(' ').skip(1))?;
    let said = String::from_utf8_lossy(&[&output.stdout[..], &output.stderr].concat()).into_owned();
    println!("$ {command}\n{said}");
    let Some(next) = said.lines().find_map(|line| line.strip_prefix("Next: ")) else {
        ensure!(output.status.success(), "{command}: {said}");
        return Ok(());
    };
    match output.status.code() {
        Some(10) => obey(cluster, next.split(" --cluster ").next().context("a command")?),
        // The plan has announced that failed copies are read only afterwards.
        Some(4) if said.contains("DB1: it has no usable copy here") => Ok(()),
        _ => bail!("{command}: {said}"),
    }
}

fn is_served(status: &Value) -> bool {
    let is_calm =
        |node: &Value| node["reachable"] == false || node["last_heard_ms"].as_u64() < Some(2_000);
    matches!(status["verdict"]["state"].as_str(), Some("well" | "at_risk"))
        && ask::items(&status["nodes"]).all(is_calm)
}

/// Returns the commands that the status has advised.
pub async fn obey_until_served(cluster: &ScratchCluster) -> anyhow::Result<Vec<String>> {
    let (mut typed, mut since) = (Vec::new(), Instant::now());
    loop {
        let status = wait::for_success(CALM, || ask::status(cluster))?;
        match status["verdict"]["command"].as_str() {
            _ if is_served(&status) => return Ok(typed),
            Some(command) if status["verdict"]["wait"] != true => {
                typed.push(command.to_owned());
                ensure!(typed.len() <= COMMANDS_MAX, "{typed:?}");
                obey(cluster, command)?;
                since = Instant::now();
            }
            _ => ensure!(since.elapsed() < CALM, "{:#}", status["verdict"]),
        }
        tokio::time::sleep(Duration::from_secs(2)).await;
    }
}

async fn outages_end(shape: &str) -> anyhow::Result<()> {
    for seed in 0..CASES_PER_SHAPE {
        let mut cluster = setup::with_mailbox(Scratch::shape(shape), ADDRESS).await?;
        deliver(&cluster, 0..MAILS).await?;
        let status = ask::wait_healthy(&cluster, CALM)?;
        ask::expect_equal(&cluster, "DB1", ask::copies(&status, "DB1").count())?;
        let outage =
            cause_outage(&mut cluster, &mut Dice::new(seed * 100 + shape.len() as u64)).await?;
        println!("{shape}, case {seed}: {outage}");
        // The nodes take this long to notice, and to begin what they do without an operator.
        tokio::time::sleep(Duration::from_secs(6)).await;
        let typed = obey_until_served(&cluster).await.context(outage.clone())?;
        println!("{shape}, case {seed}: {} commands", typed.len());
        deliver(&cluster, MAILS..MAILS + 1).await.context(outage.clone())?;
        expect_mails(&cluster, MAILS + 1).await.context(outage)?;
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn obeying_the_status_ends_outages_of_three_nodes() -> anyhow::Result<()> {
    outages_end("three-node").await
}

#[tokio::test(flavor = "multi_thread")]
async fn obeying_the_status_ends_outages_of_two_servers() -> anyhow::Result<()> {
    outages_end("two-servers").await
}

#[tokio::test(flavor = "multi_thread")]
async fn obeying_the_status_ends_outages_of_two_sites() -> anyhow::Result<()> {
    outages_end("two-site").await
}

#[tokio::test(flavor = "multi_thread")]
async fn obeying_the_status_ends_outages_of_two_sites_with_a_witness() -> anyhow::Result<()> {
    outages_end("two-site-witness").await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_database_without_a_readable_copy_continues_from_its_snapshot() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    ask::json(&cluster, "db create DB2")?;
    deliver(&cluster, 0..MAILS).await?;
    ask::json(&cluster, "snapshot create DB1")?;
    for name in cluster.names() {
        let files = files_below(&node::copies_of(&cluster, &name, "DB1")?)?;
        let mut own = files.iter().filter(|it| it.to_string_lossy().contains("/gen-"));
        own.try_for_each(std::fs::remove_file)?;
    }
    super::mailboxes::delete_old_logs(&mut cluster).await?;
    let plan = wait::for_success(CALM, || ask::plan(&cluster, "recover"))?;
    let line = ask::items(&plan["databases"]).find(|it| it["database"] == "DB1").context("DB1")?;
    ensure!(line["source"] == "snapshot" && line["missing"] == "AFTER", "{plan:#}");
    ask::exits_with(&cluster, "recover", 10, "--apply")?;
    ask::exits_with(&cluster, "recover --apply s1-0123456789abcdef", 4, "plan-token")?;
    // Two operators confirm the same plan, and one of them repeats that.
    let apply = format!("recover --apply {}", plan["token"].as_str().context("a token")?);
    let other = ask::begin(&cluster, &apply)?;
    ask::json(&cluster, &apply)?;
    let other = other.wait_with_output()?;
    ensure!(other.status.success(), "{other:?}");
    ask::json(&cluster, &apply)?;
    expect_mails(&cluster, MAILS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn an_election_does_not_fail_a_planned_move() -> anyhow::Result<()> {
    let cluster = setup::with_mailbox(Scratch::shape("three-node"), ADDRESS).await?;
    let leader = ask::control_leader(&cluster)?;
    let from = cluster.names().into_iter().find(|name| *name != leader).context("three nodes")?;
    let only_leader = format!("--nodes {}", cluster.node(&leader)?.admin);
    // The election chooses the same copy both times, so once it is not the target.
    for to in cluster.names().into_iter().filter(|name| *name != from) {
        ask::wait_healthy(&cluster, CALM)?;
        ask::json(&cluster, &format!("db move DB1 --to {from}"))?;
        let plan = ask::plan(&cluster, &format!("db move DB1 --to {to}"))?;
        let token = plan["token"].as_str().context("a token")?;
        cluster.pause(&from)?;
        let mut moving =
            ask::begin(&cluster, &format!("db move DB1 --to {to} --apply {token} {only_leader}"))?;
        tokio::time::sleep(Duration::from_secs(4)).await;
        cluster.resume(&from)?;
        ensure!(moving.wait()?.success(), "{:#}", ask::json(&cluster, "ops list")?);
        ensure!(ask::active(&cluster, "DB1")? == to);
    }
    let operations = ask::json(&cluster, "ops list")?;
    ensure!(operations.to_string().contains("interrupted the move"), "{operations:#}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_source_that_dies_during_a_failover_blocks_no_recovery() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("two-site-witness"), ADDRESS).await?;
    ask::json(&cluster, "db create DB2 DB3 DB4")?;
    deliver(&cluster, 0..MAILS).await?;
    ask::wait_healthy(&cluster, CALM)?;
    ask::expect_equal(&cluster, "DB1", 4)?;
    cluster.kill_all(&ALPHA.names())?;
    let is_starting = |it: &Value| ops::steps(it) == 2;
    let reform = ops::wait_for_newest(&cluster, "ReformDatabase", "its last step", is_starting)?;
    let source = if reform["steps"][1]["node_id"] == 3 { "b1" } else { "b2" };
    cluster.kill(source)?;
    wait::until(Duration::from_secs(45), || {
        let all = ops::of_kind(&cluster, "ReformDatabase").unwrap_or_default();
        let is_over = !all.is_empty() && all.iter().all(|it| it["ended"].is_string());
        wait::expect(is_over, || format!("{all:#?}"))
    })?;
    obey_until_served(&cluster).await?;
    expect_mails(&cluster, MAILS).await
}

#[tokio::test(flavor = "multi_thread")]
async fn votes_do_not_move_to_a_site_that_has_just_fallen_silent() -> anyhow::Result<()> {
    let cluster = setup::with_mailbox(Scratch::shape("two-site"), ADDRESS).await?;
    ask::wait_healthy(&cluster, CALM)?;
    let command = ALPHA.command(&cluster, "db move DB1 --to-site beta")?;
    ask::plan(&cluster, &command)?;
    BETA.nodes.iter().try_for_each(|node| cluster.pause(node))?;
    ask::refused(&cluster, &command)?;
    deliver(&cluster, 0..MAILS).await?;
    BETA.nodes.iter().try_for_each(|node| cluster.resume(node))?;
    ask::wait_healthy(&cluster, CALM)?;
    expect_mails(&cluster, MAILS).await
}

/// The new copy is behind, so only the one that it replaces has the newest mail.
#[tokio::test(flavor = "multi_thread")]
async fn one_failure_at_the_end_of_a_reseed_needs_no_operator() -> anyhow::Result<()> {
    for (shape, loses_active) in
        [("two-servers", true), ("two-servers", false), ("three-node", true)]
    {
        let mut cluster = setup::with_mailbox(Scratch::shape(shape), ADDRESS).await?;
        deliver(&cluster, 0..40).await?;
        let (active, passive) = (ask::active(&cluster, "DB1")?, ask::passive(&cluster, "DB1")?);
        let log = cluster.node(&passive)?.log.clone();
        let starts = || std::fs::read_to_string(&log).map(|it| it.matches("copy started").count());
        let before = starts()?;
        ops::begin(&cluster, &format!("copy reseed DB1@{passive} --whole --limit 200KB/s"))?;
        deliver(&cluster, 40..45).await?;
        let began = Instant::now();
        while starts()? == before {
            ensure!(began.elapsed() < CALM, "the new copy has not started");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let lost = if loses_active { &active } else { "w" };
        cluster.kill(lost)?;
        node::wipe(&cluster, lost)?;
        deliver(&cluster, 45..46).await.context(format!("{shape} without {lost}"))?;
        let client = trial::client(&cluster, CALM)?;
        ensure!(mail::list_inbox(&client, ADDRESS).await?.len() == 46);
        let operations = ask::json(&cluster, "ops list")?.to_string();
        ensure!(operations.contains("needed the vote of the previous copy"), "{operations}");
    }
    Ok(())
}

/// The witness's slow disk keeps the change of voters open until the active server is gone.
#[tokio::test(flavor = "multi_thread")]
async fn one_failure_while_a_reseeded_copy_gets_its_vote_needs_no_operator() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("two-servers"), ADDRESS).await?;
    sickness::prepare_sync_delay(&mut cluster, Duration::from_millis(500)).await?;
    deliver(&cluster, 0..MAILS).await?;
    ask::wait_healthy(&cluster, CALM)?;
    let (active, passive) = (ask::active(&cluster, "DB1")?, ask::passive(&cluster, "DB1")?);
    let node = cluster.node(&passive)?;
    let mut admin = DagAdminServiceClient::connect(format!("http://{}", node.admin)).await?;
    let request =
        ListCopiesRequest { database_name: "DB1".into(), node_id: node.id, ..Default::default() };
    sickness::slow_disk(&cluster, "w", true)?;
    ops::begin(&cluster, &format!("copy reseed DB1@{passive}"))?;
    let began = Instant::now();
    while !admin
        .list_copies(request.clone())
        .await?
        .get_ref()
        .copies
        .iter()
        .any(|it| it.group_joint)
    {
        ensure!(began.elapsed() < CALM, "the change of voters has not begun");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    cluster.kill(&active)?;
    node::wipe(&cluster, &active)?;
    sickness::slow_disk(&cluster, "w", false)?;
    let listed = mail::list_inbox(&trial::client(&cluster, CALM)?, ADDRESS).await?;
    ensure!(listed.len() as u64 == MAILS);
    deliver(&cluster, MAILS..MAILS + 1).await?;
    let operations = ask::json(&cluster, "ops list")?.to_string();
    ensure!(operations.contains("form generation 2"), "{operations}");
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_operation_says_for_what_it_waits_on_every_node() -> anyhow::Result<()> {
    let mut cluster = setup::with_mailbox(Scratch::shape("two-site-witness"), ADDRESS).await?;
    cluster::sites::make_asynchronous(&cluster)?;
    cluster.kill_all(&ALPHA.names())?;
    let plan = wait::for_success(CALM, || ask::plan(&cluster, "recover"))?;
    let token = plan["token"].as_str().context("a token")?;
    let mut recovery = ask::begin(&cluster, &format!("recover --apply {token}"))?;
    let mut silent = vec!["b1", "b2", "w"];
    wait::closely(CALM, || {
        silent.retain(|name| {
            let only = cluster.node(name).map(|it| format!("ops list --nodes {}", it.admin));
            let listed = only.and_then(|command| ask::json(&cluster, &command));
            !listed.is_ok_and(|it| it.to_string().contains("waiting until 2"))
        });
        wait::expect(silent.is_empty(), || format!("{silent:?} show no wait"))
    })?;
    ensure!(recovery.wait()?.success());
    ensure!(!ask::json(&cluster, "ops list")?.to_string().contains("waiting until"));
    Ok(())
}
