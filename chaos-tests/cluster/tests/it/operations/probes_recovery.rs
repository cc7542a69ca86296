//! Probes across the events that replace a database or the whole DAG, with a console that keeps running.

use std::fs;

use anyhow::{Context as _, ensure};
use cluster::backup_agent::Backup;
use cluster::console::Probed;
use cluster::front::Wire;
use cluster::secured::{CALM, Secured};
use cluster::sites::{ALPHA, BETA};
use cluster::{ANN, ask};
use serde_json::{Value, json};

use crate::store::reforming::possible;

fn wait_state(probed: &Probed, database: &str, state: &str) -> anyhow::Result<Value> {
    probed.wait_for(&format!("{database} is {state}"), |service| {
        ["receiving", "reading"].iter().all(|it| service["databases"][database][it] == state)
    })
}

/// Waits until probes succeed again, and checks that they have left no mark on ann's mail or in the listings.
fn expect_recovered(probed: &Probed, messages: usize) -> anyhow::Result<()> {
    probed.wait_good()?;
    let listed = ask::json(&probed.cluster, "mailbox list")?.to_string();
    ensure!(listed.contains(ANN) && !listed.contains("probe"), "{listed}");
    probed.gateways[0].login("ann")?.expect("SELECT INBOX", &format!("* {messages} EXISTS"))
}

fn deliver(probed: &Probed, id: &str) -> anyhow::Result<()> {
    Wire::deliver_after_outage(probed.gateways[0].host, id, ANN, &format!("Subject: {id}"))
}

#[tokio::test(flavor = "multi_thread")]
async fn they_follow_a_forced_activation_its_merge_and_a_reform() -> anyhow::Result<()> {
    let mut probed = Probed::up("two-site", &[], "").await?;
    deliver(&probed, "before")?;
    ask::expect_equal(&probed.cluster, "DB1", 4)?;

    // Alpha goes on without beta, so that its old copies have probes that the new ones lack.
    probed.cluster.kill_all(&BETA.names())?;
    deliver(&probed, "only-in-alpha")?;
    let read = || probed.console.metric("probe_duration_seconds_count{stage=\"read\"}");
    let before = read().context("probes were counted")?;
    ask::eventually("more probes succeed", CALM, || Ok(read() > Some(before + 3.0)))?;
    probed.cluster.kill_all(&ALPHA.names())?;
    probed.cluster.restart(&BETA.names()).await?;
    wait_state(&probed, "DB1", "failing")?;
    let activate = "site activate beta --lost alpha --timeout 90";
    let token = ask::plan(&probed.cluster, activate)?["token"].take();
    let token = token.as_str().context("a token")?;
    ask::json(&probed.cluster, &format!("{activate} --apply {token}"))?;
    expect_recovered(&probed, 1)?;

    probed.cluster.restart(&ALPHA.names()).await?;
    let mut merged = Value::Null;
    ask::eventually("the merge has finished", 2 * CALM, || {
        let sites = ask::json(&probed.cluster, "site status")?;
        merged = sites[0]["merged"].clone();
        Ok(merged["pending"] == json!([]))
    })?;
    ensure!(merged["messages"] == 1 && merged["unlisted_mailboxes"] == 0, "{merged:#}");
    ensure!(merged["conflicts"] == json!({}), "{merged:#}");
    ask::wait_healthy(&probed.cluster, 2 * CALM)?;
    expect_recovered(&probed, 2)?;

    // Of two copies in two sites, only the active one votes.
    ask::json(&probed.cluster, "db create DB2 --copies b2,a2")?;
    wait_state(&probed, "DB2", "good")?;
    ask::expect_equal(&probed.cluster, "DB2", 2)?;
    probed.cluster.kill("b2")?;
    wait_state(&probed, "DB2", "failing")?;
    let token = possible(&probed.cluster, "DB2")?["token"].take();
    let token = token.as_str().context("a token")?;
    ask::json(&probed.cluster, &format!("db reform DB2 --apply {token} --timeout 60"))?;
    expect_recovered(&probed, 2)
}

#[tokio::test(flavor = "multi_thread")]
async fn they_follow_the_restore_of_the_whole_dag() -> anyhow::Result<()> {
    let mut probed = Probed::prepare(Secured::single("").await?, 1)?;
    probed.start()?;
    deliver(&probed, "before")?;
    let backup = Backup::init(&probed.cluster)?;
    backup.once()?;

    let names = probed.cluster.names();
    probed.cluster.kill_all(&names)?;
    wait_state(&probed, "DB1", "failing")?;
    fs::remove_dir_all(&probed.cluster.node(&names[0])?.folder)?;
    probed.cluster.restart(&names).await?;
    let report = backup.dagctl_on(&probed.cluster, "dag restore --with-grants --apply -o json")?;
    ensure!(serde_json::from_str::<Value>(&report)?["restored"] == 1, "{report}");
    // A gateway stays with the DAG that it knows until it is restarted, which users experience as an outage.
    ask::eventually("the new DAG has the console's findings", CALM, || {
        probed.cluster.warns("PROBE_FAILING")
    })?;
    probed.gateways[0].kill();
    probed.gateways[0].start()?;
    expect_recovered(&probed, 1)?;
    probed.wait_for("the outage is on record", |it| it["interruptions"][0].is_object()).map(drop)
}
