//! `dagctl site rehearse`: the three levels, and a full rehearsal under load while things go wrong.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::console::{Gateway, Probed};
use cluster::front::Wire;
use cluster::secured::{CALM, Secured};
use cluster::{ask, wait};
use local_cluster::process::Lifetime;
use serde_json::Value;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::operations::console_signals::expect_alert;

const USERS: [&str; 2] = ["ann", "bob"];

/// A sender that retries each message under the same queue id until it is accepted, as a mail server does.
struct Sender {
    stop: Arc<AtomicBool>,
    accepted: Arc<AtomicUsize>,
    thread: JoinHandle<anyhow::Result<()>>,
}

impl Sender {
    fn start(host: IpAddr) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let accepted = Arc::new(AtomicUsize::new(0));
        let shared = (stop.clone(), accepted.clone());
        let thread = std::thread::spawn(move || {
            let (stop, accepted) = shared;
            while !stop.load(Ordering::Relaxed) {
                let number = accepted.load(Ordering::Relaxed);
                let to = format!("{}@example.org", USERS[number % USERS.len()]);
                let mail = format!("Subject: load-{number}\r\n\r\nText");
                let send = || Wire::lmtp(host)?.deliver(&format!("Q{number}"), &to, &mail);
                ask::eventually("a message is accepted", CALM, || Ok(send().is_ok()))?;
                accepted.fetch_add(1, Ordering::Relaxed);
                std::thread::sleep(Duration::from_millis(40));
            }
            Ok(())
        });
        Self { stop, accepted, thread }
    }

    /// Fails unless the mailboxes hold every accepted message exactly once. Returns their number.
    fn verify(self, gateway: &Gateway) -> anyhow::Result<usize> {
        self.stop.store(true, Ordering::Relaxed);
        self.thread.join().expect("the sender does not panic")?;
        let mut stored = Vec::new();
        for user in USERS {
            let mut wire = gateway.login(user)?;
            wire.ok("EXAMINE INBOX")?;
            let subjects = wire.ok("FETCH 1:* (BODY.PEEK[HEADER.FIELDS (SUBJECT)])")?;
            for rest in subjects.split("load-").skip(1) {
                let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
                stored.push(digits.parse::<usize>()?);
            }
        }
        stored.sort_unstable();
        let accepted = self.accepted.load(Ordering::Relaxed);
        ensure!(stored.iter().copied().eq(0..accepted), "{accepted} were accepted: {stored:?}");
        Ok(accepted)
    }
}

/// DB1 with ann and DB2 with bob, a gateway in each site, and a console that is not started.
async fn prepare(scratch: Scratch) -> anyhow::Result<Probed> {
    let cluster = Secured::up(scratch).await?;
    cluster.dagctl(["db", "create", "DB2"])?;
    ask::wait_healthy(&cluster, CALM)?;
    cluster.dagctl(["mailbox", "create", "bob@example.org", "--db", "DB2"])?;
    Probed::prepare(cluster, 2)
}

/// The command that executes a plan, as soon as one is accepted.
fn approved(cluster: &ScratchCluster, options: &str) -> anyhow::Result<String> {
    let command = format!("site rehearse beta {options}");
    let plan = wait::for_success(CALM, || ask::plan(cluster, &command))?;
    Ok(format!("{command} --apply {}", plan["token"].as_str().context("a token")?))
}

/// Starts a rehearsal, and returns its operation. A node that has just restarted can outdate a plan.
fn start(cluster: &ScratchCluster, options: &str) -> anyhow::Result<u64> {
    wait::until(CALM, || {
        let command = format!("{} --detach -o json", approved(cluster, options)?);
        let output = cluster.try_dagctl(command.split_whitespace())?;
        wait::expect(output.status.code() != Some(4), || format!("{output:?}"))?;
        ensure!(output.status.success(), "{output:?}");
        let report: Value = serde_json::from_slice(&output.stdout)?;
        report["operation"].as_u64().context("an operation")
    })
}

fn find(cluster: &ScratchCluster, command: &str, operation: u64) -> Value {
    let all = ask::json(cluster, command).unwrap_or_default();
    let found = all.as_array().into_iter().flatten().find(|it| it["operation"] == operation);
    found.cloned().unwrap_or_default()
}

/// Waits until an operation has begun so many steps.
fn await_step(cluster: &ScratchCluster, operation: u64, step: usize) -> anyhow::Result<()> {
    wait::closely(CALM, || {
        let known = find(cluster, "ops list", operation);
        if known["steps"].as_array().is_some_and(|steps| steps.len() >= step) {
            return Ok(());
        }
        ensure!(known["ended"].is_null(), "no step {step}: {known:#}");
        wait::not_yet(format!("no step {step}: {known:#}"))
    })
}

fn await_report(cluster: &ScratchCluster, operation: u64) -> anyhow::Result<Value> {
    let has_ended = || Ok(find(cluster, "ops list", operation)["ended"].is_string());
    ask::eventually("the rehearsal ends", 2 * CALM, has_ended)
        .with_context(|| format!("{:#}", find(cluster, "ops list", operation)))?;
    let mut report = Value::Null;
    ask::eventually("its report ends", CALM, || {
        report = find(cluster, "site rehearsals", operation);
        Ok(report["ended"].is_string())
    })?;
    eprintln!("{report}");
    Ok(report)
}

fn state_of<'a>(report: &'a Value, check: &str) -> &'a str {
    let found = report["checks"].as_array().into_iter().flatten().find(|it| it["name"] == check);
    found.and_then(|it| it["state"].as_str()).unwrap_or("missing")
}

/// Each database with its active node and its voters, and the primary site.
fn layout(cluster: &ScratchCluster) -> anyhow::Result<BTreeMap<String, String>> {
    let mut layout = BTreeMap::new();
    for database in ask::json(cluster, "db list")?.as_array().context("a list")? {
        let voters = database["voters"].as_array().context("voters")?;
        let voters: BTreeSet<String> = voters.iter().map(Value::to_string).collect();
        layout.insert(database["name"].to_string(), format!("{} {voters:?}", database["active"]));
    }
    layout.insert("primary".into(), primary(cluster)?);
    Ok(layout)
}

/// The layout at one time, and the number of failovers until then.
struct Places(BTreeMap<String, String>, usize);

impl Places {
    fn of(cluster: &Secured) -> anyhow::Result<Self> {
        let failovers = cluster.events("failover", 0)?.len();
        Ok(Self(layout(cluster)?, failovers))
    }

    /// Waits until everything is as it was. Unless the run is strict, databases that have had a failover since are
    /// excused, because they stay away for `move-block-time`.
    fn expect_again(&self, cluster: &Secured) -> anyhow::Result<()> {
        let Self(before, failovers) = self;
        let is_strict = cluster::is_strict()?;
        let is_restored = || {
            let events = cluster.events("failover", 0)?.split_off(*failovers);
            let elected: Vec<String> =
                events.iter().map(|it| it["object_named"].to_string()).collect();
            let is_excused = |name: &str| {
                !is_strict && elected.iter().any(|it| it.contains(name.trim_matches('"')))
            };
            let now = layout(cluster)?;
            Ok(now.keys().eq(before.keys())
                && now.iter().all(|(name, place)| before[name] == *place || is_excused(name)))
        };
        ask::eventually("all is as before", CALM, is_restored).with_context(|| {
            let events = ask::json(cluster, "events --last 30").unwrap_or_default();
            format!("{before:?} became {:?} after {events:#}", layout(cluster))
        })
    }
}

fn primary(cluster: &ScratchCluster) -> anyhow::Result<String> {
    let sites = ask::json(cluster, "site status")?;
    let primary = sites.as_array().into_iter().flatten().find(|site| site["primary"] == true);
    Ok(primary.and_then(|site| site["site"].as_str()).context("a primary site")?.to_owned())
}

/// Waits until this site is the primary one, and serves both databases.
fn expect_in(cluster: &ScratchCluster, site: &str) -> anyhow::Result<()> {
    let is_there = |status: &Value| {
        let active = ["DB1", "DB2"].map(|database| ask::active_in(status, database));
        active.iter().all(|node| node.as_ref().is_some_and(|node| node[..1] == site[..1]))
    };
    ask::wait_for(cluster, &format!("{site} serves"), CALM, is_there)?;
    ask::eventually(&format!("{site} is primary"), CALM, || Ok(primary(cluster)? == site))
}

fn restart_leader(cluster: &mut Secured) -> anyhow::Result<()> {
    let leader = ask::control_leader(cluster)?;
    cluster.kill(&leader)?;
    cluster.launch(&[leader], Lifetime::WithParent)
}

#[tokio::test(flavor = "multi_thread")]
async fn all_three_levels_keep_a_report_and_leave_everything_as_it_was() -> anyhow::Result<()> {
    let hooks = tempfile::tempdir()?;
    let told = hooks.path().join("told");
    let hook = hooks.path().join("tell");
    std::fs::write(&hook, format!("#!/bin/sh\ncat >> {}\n", told.display()))?;
    std::fs::set_permissions(&hook, std::fs::Permissions::from_mode(0o755))?;
    let setting = format!("hooks=\"{}\"", hooks.path().display());
    let mut probed = prepare(Scratch::shape("two-site-witness").set(&setting)).await?;
    let cluster = &probed.cluster;
    ask::json(cluster, "dag hook add site-activated tell")?;
    // Not the preferred copy, so that neither the best copy nor balancing gives the right result by chance.
    let other = if ask::active(cluster, "DB1")? == "a1" { "a2" } else { "a1" };
    ask::json(cluster, &format!("db move DB1 --to {other}"))?;

    // Without a console the probes are unknown, which is no pass.
    let (code, report) = ask::outcome(cluster, "site rehearse beta")?;
    ensure!(code == 3 && report["result"] == "INCONCLUSIVE", "{code}: {report:#}");
    ensure!(state_of(&report, "probes") == "UNKNOWN" && state_of(&report, "moves") == "PASSED");
    ask::refused_by_check(cluster, "site rehearse beta --canary", "probes")?;
    ask::refused_by_check(cluster, "site rehearse alpha", "standby-site")?;
    let (code, report) =
        ask::outcome(cluster, &approved(cluster, "--canary --skip drift,probes")?)?;
    ensure!(code == 3 && report["result"] == "INCONCLUSIVE", "{code}: {report:#}");
    ensure!(report["return_ms"].is_u64(), "{report:#}");
    probed.start()?;
    let cluster = &probed.cluster;
    ask::eventually("the check passes", CALM, || {
        Ok(ask::outcome(cluster, "site rehearse beta")?.0 == 0)
    })?;

    // The scheduled check finds a site that cannot take over, and warns until it can.
    ask::json(cluster, "dag set --rehearsal-check 10s")?;
    ask::json(cluster, "node block b1")?;
    ask::json(cluster, "node block b2")?;
    expect_alert(cluster, "REHEARSAL_FAILED")?;
    ask::json(cluster, "node allow b1")?;
    ask::json(cluster, "node allow b2")?;
    ask::eventually("no warning", CALM, || Ok(!cluster.warns("REHEARSAL_FAILED")?))?;
    ask::json(cluster, "dag set --rehearsal-check 0")?;

    let before = Places::of(cluster)?;
    let canary = ask::json(cluster, &approved(cluster, "--canary")?)?;
    eprintln!("{canary}");
    ensure!(canary["result"] == "PASSED" && canary["return_ms"].is_u64(), "{canary:#}");
    ensure!(state_of(&canary, "probes-after-switch") == "PASSED");
    before.expect_again(cluster)?;

    let sender = Sender::start(probed.gateways[1].host);
    let command = approved(cluster, "--full --for 10s")?;
    let before = Places::of(cluster)?;
    ensure!(ask::outcome(cluster, "site rehearse beta --full --for 10s")?.0 == 10, "it only plans");
    ask::refused_by_check(cluster, &command.replace("10s", "11s"), "plan-token")?;
    let full = ask::json(cluster, &command)?;
    eprintln!("{full}");
    before.expect_again(cluster)?;
    let accepted = sender.verify(&probed.gateways[0])? as u64;
    ensure!(full["result"] == "PASSED" && full["held_ms"].as_u64() >= Some(10_000), "{full:#}");
    let carried = full["load"]["deliveries"].as_u64().context("a load")?;
    ensure!((1..=accepted).contains(&carried), "{carried} of {accepted}");
    ask::refused_by_check(cluster, &command, "plan-token")?;

    let is_answered = |status: &Value| {
        let outlook = &status["verdict"]["outlook"];
        outlook["capacity"]["answer"] == "not proven"
            && outlook["capacity"]["why"]
                .to_string()
                .contains("no console has learned the usual peak")
            && outlook["duration"]["why"].to_string().contains("switch of 2 databases took")
    };
    ask::wait_for(cluster, "the verdict knows the result", CALM, is_answered)?;
    let browser = probed.console.browser().showing(&cluster.files("operator"))?;
    let is_shown = || Ok(browser.get("/readiness")?.body.contains("Full rehearsal of beta"));
    ask::eventually("the console shows it", CALM, is_shown)?;
    let lines = || std::fs::read_to_string(&told).unwrap_or_default();
    let has_run = |site: &str| lines().contains(&format!("site {site} is active"));
    ask::eventually("both hooks run", CALM, || Ok(has_run("beta") && has_run("alpha")))?;
    ensure!(lines().lines().all(|line| line.contains(r#""rehearsal":true"#)), "{}", lines());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn mail_survives_leaders_that_die_and_an_early_return() -> anyhow::Result<()> {
    let mut probed = prepare(Scratch::shape("two-site-witness")).await?;
    probed.start()?;
    let sender = Sender::start(probed.gateways[0].host);
    let cluster = &mut probed.cluster;
    ask::json(cluster, "dag set --move-block 1s")?;

    // The leader dies on the way there, during the hold, and on the way back.
    let operation = start(cluster, "--full --for 15s --skip drift")?;
    restart_leader(cluster)?;
    await_step(cluster, operation, 3)?;
    expect_in(cluster, "beta")?;
    restart_leader(cluster)?;
    await_step(cluster, operation, 4)?;
    restart_leader(cluster)?;
    let report = await_report(cluster, operation)?;
    ensure!(report["return_ms"].is_u64() && report["switch_ms"].is_u64(), "{report:#}");
    ensure!(report["result"] != "FAILED" && report["held_ms"].as_u64() >= Some(15_000));
    expect_in(cluster, "alpha")?;

    // The site's gateway dies, so its probes fail.
    let operation = start(cluster, "--full --for 1h --skip drift")?;
    await_step(cluster, operation, 3)?;
    probed.gateways[1].kill();
    let cluster = &probed.cluster;
    let report = await_report(cluster, operation)?;
    ensure!(report["result"] == "FAILED" && report["return_ms"].is_u64(), "{report:#}");
    ensure!(report["outcome"].to_string().contains("probes of gateway gateway-2"), "{report:#}");
    ensure!(state_of(&report, "probes-after-switch") == "FAILED", "{report:#}");
    ensure!(report["interruptions"].to_string().contains("gateway-2"), "{report:#}");
    expect_in(cluster, "alpha")?;
    ask::eventually("a warning", CALM, || cluster.warns("REHEARSAL_FAILED"))?;

    eprintln!("{} messages, each stored once", sender.verify(&probed.gateways[0])?);
    ["DB1", "DB2"].into_iter().try_for_each(|database| ask::expect_equal(cluster, database, 4))
}

#[tokio::test(flavor = "multi_thread")]
async fn it_gives_way_to_a_cancellation_an_operator_and_an_emergency() -> anyhow::Result<()> {
    const FULL: &str = "--full --for 1h --skip probes,drift";
    let mut cluster = Scratch::shape("two-site").formed().await?;
    cluster::sites::fill(&cluster)?;

    let operation = start(&cluster, FULL)?;
    await_step(&cluster, operation, 3)?;
    ask::refused_by_check(&cluster, "site rehearse alpha", "operation-running")?;
    let mut report = Value::Null;
    ask::eventually("the report has the load", CALM, || {
        report = find(&cluster, "site rehearsals", operation);
        Ok(state_of(&report, "load") != "missing")
    })?;
    ensure!(!report.to_string().contains("unreachable"), "{report:#}");
    let status = ask::status(&cluster)?;
    ensure!(!status["warnings"].to_string().contains("site activate"), "{status:#}");
    ask::json(&cluster, "db create DB3")?;
    cluster.try_dagctl(["ops", "cancel", &operation.to_string()])?;
    ensure!(await_report(&cluster, operation)?["result"] == "CANCELLED");
    expect_in(&cluster, "alpha")?;
    let is_home = |it: &Value| ask::active_in(it, "DB3").is_some_and(|node| node.starts_with('a'));
    ask::wait_for(&cluster, "a database of the meantime follows", CALM, is_home)?;

    // The operator decides to stay, although beta is already active.
    let operation = start(&cluster, FULL)?;
    await_step(&cluster, operation, 3)?;
    ask::json(&cluster, "site activate beta")?;
    ensure!(await_report(&cluster, operation)?["result"] == "SUPERSEDED");
    expect_in(&cluster, "beta")?;
    ask::json(&cluster, "site activate alpha")?;

    // The operator overrules it while it moves the databases.
    let operation = start(&cluster, FULL)?;
    ask::json(&cluster, "site activate alpha")?;
    ensure!(await_report(&cluster, operation)?["result"] == "SUPERSEDED");
    expect_in(&cluster, "alpha")?;

    // The former primary site is lost for real.
    let operation = start(&cluster, FULL)?;
    await_step(&cluster, operation, 3)?;
    cluster.kill_all(&["a1".into(), "a2".into()])?;
    let declares_lost = || {
        let plan = ask::plan(&cluster, "site activate beta");
        Ok(plan.is_ok_and(|plan| plan["lost"][0] == "alpha"))
    };
    ask::eventually("alpha counts as lost", CALM, declares_lost)?;
    ask::json(&cluster, "site activate beta")?;
    ensure!(await_report(&cluster, operation)?["result"] == "SUPERSEDED");
    expect_in(&cluster, "beta")
}
