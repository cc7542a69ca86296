//! What consoles find reaches the status, the metrics and the hooks: failing probes, silence and mass deletions.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use cluster::console::{Gateway, Probed};
use cluster::front::Wire;
use cluster::prometheus::RULES;
use cluster::secured::{CALM, Secured, expect_refusal};
use cluster::{ANN, BOB, ask};
use dag_api::Reason;
use dag_api::admin::v1::console_service_client::ConsoleServiceClient;
use dag_api::admin::v1::{ReportServiceRequest, ServiceFinding, ServiceReport};
use serde_json::{Value, json};
use testkit::scratch::Scratch;

use crate::operations::monitoring::pager;

/// In each of two mailboxes, so that only both together exceed the limit of 1,000.
const MESSAGES: usize = 550;
/// Longer than the minute for which a code must be absent before hooks are told.
const GONE_AFTER: Duration = Duration::from_secs(70);

fn cause<'a>(status: &'a Value, code: &str) -> Option<&'a Value> {
    status["verdict"]["causes"].as_array()?.iter().find(|cause| cause["code"] == code)
}

fn wait_cause(cluster: &Secured, code: &str) -> anyhow::Result<Value> {
    let status = ask::wait_for(cluster, code, CALM, |status| cause(status, code).is_some())?;
    cause(&status, code).cloned().context("it was there")
}

fn wait_gone(cluster: &Secured, code: &str) -> anyhow::Result<()> {
    ask::wait_for(cluster, code, CALM, |status| cause(status, code).is_none()).map(drop)
}

/// Waits until every node exports this number of findings.
fn wait_exported(cluster: &Secured, code: &str, count: u32) -> anyhow::Result<()> {
    let series = format!("holdfast_health{{code=\"{code}\"");
    cluster.nodes().iter().try_for_each(|node| {
        ask::eventually(&format!("{} exports {code}", node.name), CALM, || {
            let (_, page) = testkit::http::get(node.web(), "/metrics")?;
            let line = page.lines().find(|line| line.starts_with(&series)).context("the series")?;
            Ok(line.rsplit(' ').next().and_then(|it| it.parse().ok()) == Some(f64::from(count)))
        })
    })
}

/// Waits until a fault has raised this code in the status and in the metrics. Fails unless an alert watches that
/// series, and names the same runbook as the status.
pub fn expect_alert(cluster: &Secured, code: &str) -> anyhow::Result<()> {
    let watches = |rule: &&str| rule.lines().any(|it| it.contains("expr:") && it.contains(code));
    let rule = RULES.split("- alert: ").find(watches).context("an alert for the code")?;
    let runbook = rule.lines().find_map(|line| line.trim().strip_prefix("runbook: "));
    let runbook = runbook.context("the alert's runbook")?;
    let text =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(runbook))?;
    ensure!(text.contains(code), "{runbook} does not mention {code}");
    ask::wait_for(cluster, &format!("{code} with {runbook}"), CALM, |status| {
        let mut warnings =
            status["warnings"].as_array().into_iter().flatten().map(Value::to_string);
        warnings.any(|it| it.contains(code) && it.contains(runbook))
    })?;
    let series = format!("holdfast_health{{code=\"{code}\"");
    ask::eventually(&format!("a node exports {code}"), CALM, || {
        let (_, page) = testkit::http::get(cluster.nodes()[0].web(), "/metrics")?;
        let line = page.lines().find(|line| line.starts_with(&series)).context("the series")?;
        Ok(line.rsplit(' ').next().and_then(|it| it.parse().ok()) > Some(0.0))
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn failing_probes_wake_somebody_once_and_a_silent_console_gives_no_all_clear()
-> anyhow::Result<()> {
    let folder = tempfile::tempdir()?;
    let told = pager(folder.path())?;
    let setting = format!("hooks=\"{}\"", folder.path().display());
    let cluster = Secured::up(Scratch::shape("three-node").set(&setting)).await?;
    for event in ["health-error", "health-error-gone"] {
        cluster.dagctl(["dag", "hook", "add", event, "page-me"])?;
    }
    let events = || -> anyhow::Result<Vec<Value>> {
        let text = fs::read_to_string(&told)?;
        let lines = text.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        Ok(lines
            .filter(|it| it["object"] == "PROBE_FAILING")
            .map(|it| it["event"].clone())
            .collect())
    };
    let mut probed = Probed::prepare(cluster, 1)?;
    probed.start()?;

    probed.gateways[0].kill();
    let is_issue = |status: &Value| status["verdict"]["state"] == "issue";
    ask::wait_for(&probed.cluster, "users have no service", CALM, is_issue)?;
    let status = probed.cluster.try_dagctl(["status"])?;
    let text = String::from_utf8(status.stdout)?;
    ensure!(status.status.code() == Some(3) && text.contains("users of DB1"), "{text}");
    wait_exported(&probed.cluster, "PROBE_FAILING", 1)?;
    probed.console.sign_in("operator")?.wait_for("/", "PROBE_FAILING")?;
    ask::eventually("the hook runs", CALM, || Ok(!events()?.is_empty()))?;

    // The probes block no operation, and a new control leader does not tell of them again.
    let target = ask::passive(&probed.cluster, "DB1")?;
    probed.cluster.dagctl(["db", "move", "DB1", "--to", &target])?;
    let leader = ask::control_leader(&probed.cluster)?;
    probed.cluster.0.kill(&leader)?;
    let is_replaced = |it: &Value| it["control_leader"].as_str().is_some_and(|now| now != leader);
    ask::wait_for(&probed.cluster, "another control leader", CALM, is_replaced)?;
    probed.cluster.0.restart(std::slice::from_ref(&leader)).await?;
    wait_exported(&probed.cluster, "PROBE_FAILING", 1)?;

    probed.console.kill();
    let silent = wait_cause(&probed.cluster, "CONSOLE_SILENT")?;
    let silence = Instant::now();
    ensure!(silent["summary"].to_string().contains("PROBE_FAILING"), "{silent}");
    expect_alert(&probed.cluster, "CONSOLE_SILENT")?;
    expect_alert(&probed.cluster, "PROBES_UNKNOWN")?;
    let status = ask::wait_healthy(&probed.cluster, CALM)?;
    ensure!(status["verdict"]["state"] == "at_risk", "{status:#}");
    only_a_delegate_reports_and_its_text_stays_text(&probed.cluster).await?;
    tokio::time::sleep(GONE_AFTER.saturating_sub(silence.elapsed())).await;
    ensure!(events()? == ["health-error"], "{}", fs::read_to_string(&told)?);

    probed.gateways[0].start()?;
    probed.start()?;
    ask::eventually("the all-clear", CALM, || Ok(events()?.len() > 1))?;
    ensure!(events()? == ["health-error", "health-error-gone"], "{}", fs::read_to_string(&told)?);
    wait_gone(&probed.cluster, "CONSOLE_SILENT")
}

/// Reports to a single node, from which the others learn it, and then removes that console.
async fn only_a_delegate_reports_and_its_text_stays_text(cluster: &Secured) -> anyhow::Result<()> {
    cluster.admit("console", "exposed", "delegate,viewer")?;
    let finding = |code: &str| ServiceFinding {
        code: code.into(),
        message: format!("first\nsecond\u{1b}[2J{}", "x".repeat(5_000)),
        ..ServiceFinding::default()
    };
    let findings = vec![finding("NOTICE_OVERDUE"), finding("FORKED")];
    let report = Some(ServiceReport { serial: 1, findings, ..Default::default() });
    let request = ReportServiceRequest { report, ..Default::default() };
    let node = cluster.nodes()[0].admin;
    let mut operator = ConsoleServiceClient::new(cluster.channel_as("operator", node)?);
    expect_refusal(
        operator.report_service(request.clone()).await,
        Reason::RoleMissing,
        "operator",
    )?;
    let mut exposed = ConsoleServiceClient::new(cluster.channel_as("exposed", node)?);
    ensure!(exposed.report_service(request).await?.into_inner().ignored_codes == ["FORKED"]);

    wait_exported(cluster, "NOTICE_OVERDUE", 1)?;
    let found = wait_cause(cluster, "NOTICE_OVERDUE")?;
    let summary = found["summary"].as_str().context("a summary")?;
    ensure!(summary.starts_with("first second [2Jxx") && summary.len() < 600, "{summary}");
    ensure!(summary.ends_with(", reported by exposed") && !cluster.warns("FORKED")?, "{summary}");
    cluster.dagctl(["access", "revoke", "exposed", "--skip", "callers-covered"])?;
    wait_exported(cluster, "NOTICE_OVERDUE", 0)?;
    wait_exported(cluster, "CONSOLE_SILENT", 1)
}

/// Four weeks in which the DAG had a message every second at this time, and DB1 at most 40 expunges.
fn history(database: u64) -> anyhow::Result<Value> {
    let hour = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH)?.as_secs() / 3_600;
    let hours: Vec<_> = (hour - 4 * 168 - 1..hour).map(|hour| [hour, 3_600, 3_600]).collect();
    let weeks: Vec<_> = (1..=4).map(|ago| [hour / 168 - ago, 40, 7 * 86_400]).collect();
    Ok(json!({
        "time_zone": "UTC",
        "deliveries": { "": { "hours": hours } },
        "deletions": { database.to_string(): { "name": "DB1", "weeks": weeks } },
    }))
}

fn deliver_until(gateway: &Gateway, stop: &AtomicBool) -> anyhow::Result<()> {
    let mut wire = Wire::lmtp(gateway.host)?;
    for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
        let mail = format!("Subject: {number}\r\n\r\nHello");
        wire.deliver(&format!("Q{number}"), "cat@example.org", &mail)?;
        std::thread::sleep(Duration::from_millis(500));
    }
    Ok(())
}

/// Empties two mailboxes, and restores them with the command that the warning gives.
fn delete_and_recover(probed: &Probed) -> anyhow::Result<()> {
    let Probed { cluster, console, gateways } = probed;
    let mbox = cluster.folder().join("INBOX.mbox");
    let message =
        |n| format!("From a@example.net Mon Jan  4 09:00:00 2021\nSubject: {n}\n\nText\n\n");
    fs::write(&mbox, (0..MESSAGES).map(message).collect::<String>())?;
    for address in [ANN, BOB] {
        let path = mbox.display();
        ask::json(cluster, &format!("mail import {path} --to {address}"))?;
        let mut wire = gateways[0].login(address)?;
        wire.expect("SELECT INBOX", &format!("{MESSAGES} EXISTS"))?;
        wire.ok("STORE 1:* +FLAGS.SILENT (\\Deleted)")?;
        wire.ok("EXPUNGE")?;
    }
    let found = wait_cause(cluster, "MASS_DELETION")?;
    let summary = found["summary"].as_str().context("a summary")?;
    ensure!(summary.starts_with("1,100 messages were expunged in DB1"), "{summary}");
    ensure!(summary.contains("usually has 40"), "{summary}");
    let command = found["command"].as_str().and_then(|it| it.strip_prefix("dagctl "));
    let command = command.context("a command")?;

    let plan = cluster.try_dagctl(command.split(' ').chain(["--plan"]))?;
    ensure!(plan.status.code() == Some(10), "{plan:?}");
    let plan = String::from_utf8(plan.stdout)?;
    ensure!(plan.contains(ANN) && plan.contains(BOB) && !plan.contains("cat@"), "{plan}");
    gateways[0].login(ANN)?.expect("SELECT INBOX", "* 0 EXISTS")?;
    ensure!(ask::json(cluster, command)?["recovered"] == 2 * MESSAGES);
    cluster.try_dagctl(command.split(' '))?;
    for address in [ANN, BOB] {
        gateways[0].login(address)?.expect("SELECT INBOX", &format!("{MESSAGES} EXISTS"))?;
    }
    console.sign_in("operator")?.wait_for("/timeline", "Mass deletion: 1,100 messages").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn silence_and_a_mass_deletion_raise_warnings_that_outlast_a_restart() -> anyhow::Result<()> {
    let cluster = Secured::up(Scratch::shape("single-node")).await?;
    cluster.dagctl(["mailbox", "create", BOB, "cat@example.org"])?;
    let database = cluster::work::database_id(&ask::status(&cluster)?, "DB1")?;
    let mut probed = Probed::prepare(cluster, 1)?;
    probed.console.set("groups.New = ['DB1']\nbaselines.quiet_after = '30s'")?;
    fs::create_dir_all(probed.console.directory())?;
    fs::write(probed.console.directory().join("baselines.json"), history(database.0)?.to_string())?;
    probed.start()?;

    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let traffic = scope.spawn(|| deliver_until(&probed.gateways[0], &stop));
        let during_traffic = || {
            let browser = probed.console.sign_in("operator")?;
            let page = browser.wait_for("/baselines", "Whole DAG No warning 3,600")?.text();
            ensure!(page.contains("New Learning"), "{page}");
            delete_and_recover(&probed)?;
            let is_quiet = |status: &Value| cause(status, "TRAFFIC_QUIET").is_some();
            ask::watch_never(&probed.cluster, "a false alarm", Duration::from_secs(30), is_quiet)
        };
        let outcome = during_traffic();
        stop.store(true, Ordering::Relaxed);
        outcome.and(traffic.join().expect("it does not panic"))
    })?;

    // The probes continue, and do not count as traffic.
    let quiet = wait_cause(&probed.cluster, "TRAFFIC_QUIET")?["summary"].to_string();
    ensure!(quiet.contains("the DAG received") && quiet.contains("are usual"), "{quiet}");
    probed.console.stop()?;
    probed.start()?;
    let Probed { cluster, console, .. } = &probed;
    let reset = format!("baseline reset --at {}", console.url());
    ensure!(ask::refused(cluster, &format!("{reset} --group Old"))?.contains("the group Old"));
    for (option, code) in [("--db db1", "MASS_DELETION"), ("--dag", "TRAFFIC_QUIET")] {
        ensure!(ask::plan(cluster, &format!("{reset} {option}"))?["ended_warning"] == true);
        expect_alert(cluster, code)?;
        ensure!(ask::json(cluster, &format!("{reset} {option}"))?["ended_warning"] == true);
        wait_gone(cluster, code)?;
    }
    console.sign_in("operator")?.wait_for("/baselines", "Whole DAG Learning").map(drop)
}
