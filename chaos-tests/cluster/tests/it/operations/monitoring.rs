//! What watches a cluster: each alert that we ship is made to fire by the fault that it is for, names a
//! runbook, and is over with the fault; the dashboard's queries are answered; a hook wakes somebody.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, ensure};
use certificates::authority::Authority;
use cluster::damage::{flip_bit, in_log};
use cluster::prometheus::{self, Prometheus, RULES};
use cluster::sites::{ALPHA, BETA};
use cluster::{ANN, ask, node, trial};
use cluster::{setup, wait};
use dag_client::{Client, Delivery};
use rustix::fs::{FallocateFlags, fallocate, statvfs};
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

const DASHBOARD: &str = include_str!("../../../../../crates/dag-server/monitoring/dashboard.json");
const GIB: u64 = 1 << 30;
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Five deliveries a second until told to stop.
async fn deliver(client: Client, stop: Arc<AtomicBool>) {
    for number in 0.. {
        if stop.load(Ordering::Relaxed) {
            return;
        }
        let mail = format!("From: ben@example.org\r\nSubject: {number}\r\n\r\nhello\r\n");
        // Some of it meets a fault, and nobody is told here.
        let _ = client.deliver(Delivery::new(format!("d{number}"), [ANN], mail)).await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}

/// What has fired, with the runbook that it named.
struct Seen<'a> {
    prometheus: &'a Prometheus,
    alerts: BTreeSet<String>,
}

impl Seen<'_> {
    async fn fires(&mut self, alert: &str) -> anyhow::Result<()> {
        let runbook = self.prometheus.until(alert, true).await?;
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        ensure!(root.join(&runbook).is_file(), "{alert} names {runbook:?}");
        eprintln!("{alert} fired, and says {runbook}");
        self.alerts.insert(alert.to_owned());
        Ok(())
    }
}

/// All queries of the dashboard, as Grafana would ask them.
fn queries() -> anyhow::Result<Vec<String>> {
    let dashboard: Value = serde_json::from_str(DASHBOARD)?;
    let panels = dashboard["panels"].as_array().context("panels")?;
    let targets = panels.iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    let queries = targets.filter_map(|target| target["expr"].as_str());
    Ok(queries.map(|query| query.replace("$__rate_interval", "1m")).collect())
}

/// Free space of the cluster's volume.
fn free(folder: &Path) -> anyhow::Result<u64> {
    let facts = statvfs(folder)?;
    Ok(facts.f_bavail * facts.f_frsize)
}

/// Damages the log of a copy whose node is down, where mail lies in it.
fn damage(cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
    let copies = node::copies_of(cluster, node, "DB1")?;
    let (log, at) = in_log(&copies, b"From: ben")?.context("a log with mail in it")?;
    flip_bit(&log, at + 3)
}

/// Every answer of the others comes late, which is what a slow disk or network there is like.
async fn slow_down(cluster: &ScratchCluster, prometheus: &Prometheus) -> anyhow::Result<()> {
    let active = ask::active(cluster, "DB1")?;
    let others: Vec<String> = cluster.names().into_iter().filter(|name| *name != active).collect();
    wait::closely_async(Duration::from_secs(60), async || {
        if prometheus.firing()?.iter().any(|(name, _)| name == "HoldfastWritesSlow") {
            return Ok(());
        }
        others.iter().try_for_each(|name| cluster.pause(name))?;
        tokio::time::sleep(Duration::from_millis(1_500)).await;
        others.iter().try_for_each(|name| cluster.resume(name))?;
        tokio::time::sleep(Duration::from_millis(1_000)).await;
        wait::not_yet("slow writes wake nobody")
    })
    .await?;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus"]
async fn each_alert_fires_by_its_fault_and_the_dashboard_is_answered() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let authority = Authority::new("the watchers'")?;
    let name = [IpAddr::from([127, 0, 0, 1])];
    authority
        .issue_until("web", &name, SystemTime::now() + 10 * DAY)?
        .write(folder.path(), "web")?;
    fs::write(folder.path().join("authority.pem"), authority.pem())?;
    let file = |name: &str| folder.path().join(name).display().to_string();
    // The alert comes at twice the reserve, which is a file of 3 GiB away.
    let reserve = (free(folder.path())?.checked_sub(2 * GIB).context("4 GiB of free disk")?) / 2;
    let mut cluster = setup::with_database(
        Scratch::shape("two-site-witness")
            .set(&format!("web.certificate={}", file("web.pem")))
            .set(&format!("web.key={}", file("web.key")))
            .set(&format!("budget.disk_reserve={reserve}B")),
    )
    .await?;
    let prometheus =
        Prometheus::start(&cluster, &folder.path().join("authority.pem"), folder.path())?;
    let mut seen = Seen { prometheus: &prometheus, alerts: BTreeSet::new() };
    let client = trial::client(&cluster, Duration::from_secs(5))?;
    client.create_mailbox(ANN).await?;
    let stop = Arc::new(AtomicBool::new(false));
    let delivering = tokio::spawn(deliver(client, stop.clone()));

    seen.fires("HoldfastCertificateEnds").await?;
    authority.issue("web", &name)?.write(folder.path(), "web")?;
    prometheus.until("HoldfastCertificateEnds", false).await?;
    ensure!(prometheus.firing()?.is_empty(), "{:?}", prometheus.firing()?);

    let filler = cluster.folder().join("filler");
    fallocate(File::create(&filler)?, FallocateFlags::empty(), 0, 3 * GIB)?;
    seen.fires("HoldfastDiskLow").await?;
    fs::remove_file(&filler)?;
    prometheus.until("HoldfastDiskLow", false).await?;

    slow_down(&cluster, &prometheus).await?;
    seen.fires("HoldfastWritesSlow").await?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;

    let victim = ask::passive(&cluster, "DB1")?;
    let copy = format!("DB1@{victim}");
    cluster.dagctl(["copy", "suspend", &copy, "--reason", "a test"])?;
    seen.fires("HoldfastNeedsCare").await?;
    for query in queries()? {
        ensure!(!prometheus.ask(&query)?.is_empty(), "the dashboard asks in vain: {query}");
    }
    for node in cluster.nodes() {
        let page = prometheus.ask(&format!("holdfast_node_info{{node=\"{}\"}}", node.name))?;
        ensure!(page.len() == 1, "{}: {page:?}", node.name);
    }
    cluster.dagctl(["copy", "resume", &copy])?;
    ask::wait_healthy(&cluster, Duration::from_secs(60))?;

    cluster.kill(&victim)?;
    for alert in ["HoldfastNotScraped", "HoldfastNodeLost"] {
        seen.fires(alert).await?;
    }
    damage(&cluster, &victim)?;
    cluster.restart(std::slice::from_ref(&victim)).await?;
    seen.fires("HoldfastCopyFailed").await?;
    ask::wait_healthy(&cluster, Duration::from_secs(120))?;

    cluster.kill("w")?;
    seen.fires("HoldfastWitnessLost").await?;
    cluster.kill("b1")?;
    seen.fires("HoldfastRedundancyLost").await?;
    cluster.kill_all(&["b2", "a2"].map(str::to_owned))?;
    for alert in ["HoldfastDatabaseDown", "HoldfastControlGroupDown"] {
        seen.fires(alert).await?;
    }
    stop.store(true, Ordering::Relaxed);
    delivering.await?;

    cluster.restart(&["w", "b1", "b2", "a2"].map(str::to_owned)).await?;
    ask::wait_healthy(&cluster, Duration::from_secs(120))?;
    for alert in &seen.alerts {
        // What was slow is slow for five minutes, and in which site a database stays is a person's choice.
        if !["HoldfastWritesSlow", "HoldfastNeedsCare"].contains(&alert.as_str()) {
            prometheus.until(alert, false).await?;
        }
    }
    cluster.kill_all(&["w", "a1", "a2"].map(str::to_owned))?;
    BETA.activate(&cluster, "--lost alpha,w")?;
    cluster.kill_all(&BETA.names())?;
    cluster.restart(&ALPHA.names()).await?;
    ALPHA.activate(&cluster, "--lost beta,w")?;
    cluster.restart(&BETA.names()).await?;
    seen.fires("HoldfastSitesForked").await?;

    cluster.kill_all(&[ALPHA.names(), BETA.names()].concat())?;
    seen.fires("HoldfastClusterDown").await?;

    // The others are fired by `each_alert_of_the_gateway_and_of_a_total_outage_passes_its_rule_test`.
    let rules = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let rules: BTreeSet<String> =
        rules.filter(|name| !has_rule_test(name)).map(str::to_owned).collect();
    ensure!(rules == seen.alerts, "shipped: {rules:?}, fired: {:?}", seen.alerts);
    Ok(())
}

/// Whether `alerts_test.yml` fires this alert, in place of a fault in a running DAG.
fn has_rule_test(alert: &str) -> bool {
    ["Gateway", "Backup", "Console", "Postfix"].iter().any(|program| alert.contains(program))
        || ["HoldfastErasureOverdue", "HoldfastMergeUnresolved", "HoldfastRunsAlone"]
            .contains(&alert)
        || ["HoldfastMessageLost", "HoldfastBodiesUnrepaired", "HoldfastDiskFailing"]
            .contains(&alert)
        || ["Probes", "Budget", "Deletion", "Quiet", "Notice", "Rehearsal", "StatusPage", "Sending"]
            .iter()
            .any(|finding| alert.contains(finding))
}

#[test]
#[ignore = "needs prometheus"]
fn each_alert_of_the_gateway_and_of_a_total_outage_passes_its_rule_test() -> anyhow::Result<()> {
    let tests = prometheus::test_rules()?;
    let alerts = RULES.lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    for alert in alerts.filter(|name| has_rule_test(name)) {
        ensure!(tests.contains(&format!("alertname=\"{alert}\"")), "no test fires {alert}");
    }
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for runbook in RULES.lines().filter_map(|line| line.trim().strip_prefix("runbook: ")) {
        ensure!(root.join(runbook).is_file(), "there is no {runbook}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs prometheus"]
async fn the_page_of_metrics_pleases_promtool() -> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let cluster = setup::with_database(Scratch::shape("three-node")).await?;
    let client = trial::client(&cluster, Duration::from_secs(10))?;
    client.create_mailbox(ANN).await?;
    client.deliver(Delivery::new("d", [ANN], "Subject: x\r\n\r\n")).await?;
    for node in cluster.nodes() {
        let (status, page) = testkit::http::get(node.web(), "/metrics")?;
        ensure!(status == 200, "{page}");
        prometheus::check_page(&page, folder.path())?;
    }
    Ok(())
}

/// A hook that writes down what it is told.
pub fn pager(folder: &Path) -> anyhow::Result<PathBuf> {
    let (hook, told) = (folder.join("page-me"), folder.join("told"));
    fs::write(&hook, format!("#!/bin/sh\ncat >> {}\n", told.display()))?;
    fs::set_permissions(&hook, fs::Permissions::from_mode(0o755))?;
    fs::write(&told, "")?;
    Ok(told)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hook_wakes_somebody_once_when_a_node_is_lost_and_once_when_it_is_back()
-> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let told = pager(folder.path())?;
    let setting = format!("hooks=\"{}\"", folder.path().display());
    let mut cluster =
        setup::with_database(Scratch::shape("two-site-witness").set(&setting)).await?;
    for event in ["health-error", "health-error-gone"] {
        cluster.dagctl(["dag", "hook", "add", event, "page-me"])?;
    }
    let events = || -> anyhow::Result<Vec<String>> {
        let text = fs::read_to_string(&told)?;
        let lines = text.lines().map(serde_json::from_str::<Value>);
        let lines =
            lines.filter(|line| line.as_ref().is_ok_and(|it| it["object"] == "NODE_UNREACHABLE"));
        lines.map(|line| Ok(line?["event"].as_str().context("an event")?.to_owned())).collect()
    };
    let until = async |wanted: &[&str]| {
        wait::until(Duration::from_secs(150), || {
            if events()? != wanted {
                wait::not_yet(format!("told: {:?}, not {wanted:?}", fs::read_to_string(&told)?))
            } else {
                Ok(())
            }
        })
    };
    let leader = ask::control_leader(&cluster)?;
    let lost = cluster.names().into_iter().find(|name| *name != leader).context("a node")?;
    cluster.kill(&lost)?;
    until(&["health-error"]).await?;
    // A new control leader does not tell it again, even if that run has left the list of operations.
    cluster.dagctl(["dag", "hook", "add", "settings-changed", "page-me"])?;
    for round in 0..110 {
        cluster.dagctl(["dag", "set", "--snapshots-kept", ["4", "5"][round % 2]])?;
    }
    cluster.kill(&leader)?;
    let another = |status: &Value| {
        status["control_leader"].as_str().is_some_and(|now| !now.is_empty() && now != leader)
    };
    ask::wait_for(&cluster, "another control leader", Duration::from_secs(60), another)?;
    cluster.restart(std::slice::from_ref(&leader)).await?;
    tokio::time::sleep(Duration::from_secs(45)).await;
    ensure!(events()? == ["health-error"], "{}", fs::read_to_string(&told)?);
    cluster.restart(std::slice::from_ref(&lost)).await?;
    until(&["health-error", "health-error-gone"]).await
}
