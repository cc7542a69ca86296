//! The console in a real browser, against real processes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use cluster::chromium::Chromium;
use cluster::console::Console;
use cluster::secured::{CALM, Secured};
use cluster::sites::ALPHA;
use cluster::{ANN, BOB, ask, trial};
use dag_client::v1::UidSet;
use dag_client::{Client, Delivery, Expunge};
use jiff::Timestamp;
use local_cluster::mail::dense_lines;
use serde_json::{Value, json};
use testkit::scratch::{Scratch, ScratchCluster};
use tokio::task::JoinHandle;

/// The kinds of page that every DAG with a database has.
const PAGES: [&str; 11] = [
    "overview",
    "databases",
    "databases-one",
    "nodes-one",
    "operations",
    "timeline",
    "graphs",
    "mailboxes",
    "readiness",
    "plan-drain",
    "plan-reseed",
];

/// Signs in with a new browser profile. `how` has the options of `User.open`.
fn sign_in(browser: &mut Chromium, console: &Console, mut how: Value) -> anyhow::Result<()> {
    (how["link"], how["root"]) = (console.link("on-call")?.into(), console.url().into());
    browser.step("open", how)?;
    browser.step("signIn", json!({})).map(drop)
}

fn expect_none(faults: &Value) -> anyhow::Result<()> {
    ensure!(faults.as_array().is_some_and(Vec::is_empty), "{faults:#}");
    Ok(())
}

fn message(number: u64, to: &str, size: usize) -> Delivery {
    let head = format!("Message-ID: <{number}@mx.example.net>\r\nSubject: secret\r\n\r\n");
    let delivery =
        Delivery::new(format!("4Q{number:05X}"), [to], head + &dense_lines(number, size));
    Delivery { envelope_from: "billing@example.net".into(), ..delivery }
}

/// Deliveries to [`ANN`] and [`BOB`] in turn, until they are stopped.
struct Load {
    stop: Arc<AtomicBool>,
    task: JoinHandle<Vec<Acknowledged>>,
}

struct Acknowledged {
    queue_id: String,
    to: &'static str,
    at: Timestamp,
}

impl Load {
    fn start(client: Client) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let is_stopped = stop.clone();
        let task = tokio::spawn(async move {
            let mut acknowledged = Vec::new();
            for (number, to) in (1_000..).zip([ANN, BOB].into_iter().cycle()) {
                if is_stopped.load(Ordering::Relaxed) {
                    break;
                }
                let delivery = message(number, to, 1_000);
                let queue_id = delivery.delivery_id.clone();
                let sent = tokio::time::timeout(Duration::from_secs(3), client.deliver(delivery));
                if sent.await.is_ok_and(|report| report.is_ok_and(|it| it.all_stored())) {
                    acknowledged.push(Acknowledged { queue_id, to, at: Timestamp::now() });
                }
                tokio::time::sleep(Duration::from_millis(40)).await;
            }
            acknowledged
        });
        Self { stop, task }
    }

    async fn stop(self) -> anyhow::Result<Vec<Acknowledged>> {
        self.stop.store(true, Ordering::Relaxed);
        Ok(self.task.await?)
    }
}

/// Has the plan of a move to a suspended copy refused, by the checks that `dagctl` names.
fn be_refused(browser: &mut Chromium, cluster: &ScratchCluster, to: &str) -> anyhow::Result<()> {
    let copy = format!("DB1@{to}");
    cluster.dagctl(["copy", "suspend", &copy, "--activation-only"])?;
    let path = format!("/plan/switchover?database=DB1&to={to}");
    let checks = browser.step("refused", json!({"path": path}))?;
    let first = checks[0].as_str().context("no check is named")?;
    ask::refused_by_check(cluster, &format!("db move DB1 --to {to}"), first)?;
    cluster.dagctl(["copy", "resume", &copy]).map(drop)
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs browser"]
async fn an_operator_signs_in_moves_a_database_and_finds_a_message() -> anyhow::Result<()> {
    let mut browser = Chromium::start()?;
    let cluster = Scratch::shape("three-node").formed().await?;
    cluster.dagctl(["db", "create", "DB1"])?;
    cluster.dagctl(["mailbox", "create", ANN])?;
    let console = Console::personal(&cluster)?;
    trial::client(&cluster, CALM)?.deliver(message(1, ANN, 100)).await?;
    ask::wait_healthy(&cluster, CALM)?;

    sign_in(&mut browser, &console, json!({"keyboard": true}))?;
    browser.step("see", json!({"text": "DB1"}))?;
    expect_none(&browser.step("inspect", json!({"name": "overview", "quick": true}))?)?;
    let (from, to) = (ask::active(&cluster, "DB1")?, ask::passive(&cluster, "DB1")?);
    browser.step("move", json!({"database": "DB1", "to": to, "reason": "new disks"}))?;
    ensure!(ask::active(&cluster, "DB1")? == to);
    be_refused(&mut browser, &cluster, &from)?;
    let found = browser.text("search", json!({"term": "<1@mx.example.net>"}))?;
    ensure!(found.contains(ANN) && found.contains("Delivered to INBOX"), "{found}");
    let found = browser.text("comeBack", json!({}))?;
    ensure!(found.contains("Delivered to INBOX"), "{found}");

    // While the nodes are frozen, a plan says that it is working. Its result then appears unasked.
    for script in [true, false] {
        sign_in(&mut browser, &console, json!({"script": script}))?;
        cluster.names().iter().try_for_each(|node| cluster.pause(node))?;
        browser.step("begin", json!({"path": format!("/plan/drain?node={to}")}))?;
        cluster.names().iter().try_for_each(|node| cluster.resume(node))?;
        let plan = browser.text("result", json!({}))?;
        ensure!(plan.contains("Plan again"), "{plan}");
        ask::wait_healthy(&cluster, CALM)?;
    }
    Ok(())
}

/// Two sites and a witness with a console service, and at least two databases with one mailbox each.
async fn two_sites(databases: u64) -> anyhow::Result<(Secured, Console)> {
    let cluster = Secured::up(Scratch::shape("two-site-witness")).await?;
    cluster::sites::make_asynchronous(&cluster)?;
    cluster.dagctl(["db", "create", "DB2"])?;
    cluster.dagctl(["mailbox", "create", BOB, "--db", "DB2"])?;
    for number in 3..=databases {
        let (database, address) = (format!("DB{number}"), format!("reader{number}@example.org"));
        cluster.dagctl(["db", "create", &database])?;
        cluster.dagctl(["mailbox", "create", &address, "--db", &database])?;
    }
    ask::wait_healthy(&cluster, CALM)?;
    cluster.admit("operator", "on-call", "operator")?;
    let console = Console::service(&cluster, "console-beta", "")?;
    Ok((cluster, console))
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs browser"]
async fn under_load_a_lost_site_is_replaced_and_its_mail_is_found() -> anyhow::Result<()> {
    let mut browser = Chromium::start()?;
    let (mut cluster, console) = two_sites(2).await?;
    let client = cluster.client_as("operator")?;
    // Progress grows by ranges of 4 MiB, and a throttled reseed must have several.
    for number in 0..100 {
        ensure!(client.deliver(message(number, ANN, 200_000)).await?.all_stored());
    }
    let load = Load::start(client);
    let other_in_alpha = |cluster: &Secured| -> anyhow::Result<&str> {
        let active = ask::active(cluster, "DB1")?;
        ALPHA.nodes.into_iter().find(|node| *node != active).context("alpha has two nodes")
    };

    sign_in(&mut browser, &console, json!({"keyboard": true, "script": false}))?;
    let to = other_in_alpha(&cluster)?;
    browser.step("move", json!({"database": "DB1", "to": to, "reason": "<b>disks</b>"}))?;
    ensure!(ask::active(&cluster, "DB1")? == to);
    browser.step("visit", json!({"path": "/timeline"}))?;
    let timeline = browser.text("see", json!({"text": "<b>disks</b>"}))?;
    ensure!(timeline.contains("on-call via console-beta"), "{timeline}");

    sign_in(&mut browser, &console, json!({"keyboard": true}))?;
    be_refused(&mut browser, &cluster, other_in_alpha(&cluster)?)?;
    // A reseed of only the differences can end before its progress is shown.
    let path = "/plan/reseed?database=DB1&node=b2&limit=1500KB/s&whole=yes";
    browser.step("reseed", json!({"path": path, "reason": "a test"}))?;
    ask::wait_healthy(&cluster, CALM)?;

    browser.step("visit", json!({"path": "/"}))?;
    browser.step("focus", json!({"link": "DB2"}))?;
    cluster.kill_all(&ALPHA.names())?;
    let lost = Timestamp::now();
    browser.step("see", json!({"text": "Outage", "within": "#state"}))?;
    eprintln!("the outage was on screen after {:#}", Timestamp::now().duration_since(lost));
    browser.step("keptFocus", json!({"link": "DB2"}))?;
    let acknowledged = load.stop().await?;
    browser.step("planActivation", json!({"site": "beta"}))?;
    let statement = browser.step("activate", json!({"site": "beta", "reason": "alpha is gone"}))?;

    let client = cluster.client_as("operator")?;
    for (database, mailbox) in [("DB1", ANN), ("DB2", BOB)] {
        let after = statement[database].as_str().with_context(|| format!("{statement}"))?;
        let after: Timestamp = after.parse()?;
        let promised = acknowledged.iter().filter(|it| it.to == mailbox && it.at <= after);
        let promised: Vec<&str> = promised.map(|it| it.queue_id.as_str()).collect();
        ensure!(promised.len() >= 20, "only {} messages are older than {after}", promised.len());
        let stored = client.list_all(mailbox, &client.inbox(mailbox).await?.folder_id).await?;
        for id in &promised {
            ensure!(stored.iter().any(|it| it.delivery_id == *id), "{id} is missing in {database}");
        }
        let found = browser.text("search", json!({"term": promised.last()}))?;
        ensure!(found.contains(mailbox) && found.contains("Stored in INBOX"), "{found}");
        ensure!(!found.contains("Possibly stale"), "{found}");
        eprintln!("{database}: all {} messages up to {after} are there", promised.len());
    }
    Ok(())
}

/// Inspects pages with axe-core in both colour schemes and both widths, and collects what is wrong.
struct Inspection {
    browser: Chromium,
    pictures: Option<PathBuf>,
    faults: Vec<Value>,
}

impl Inspection {
    fn open_page(&mut self, name: &str) -> anyhow::Result<()> {
        let mut faults =
            self.browser.step("inspect", json!({"name": name, "pictures": self.pictures}))?;
        self.faults.append(faults.as_array_mut().context("a list")?);
        Ok(())
    }

    fn all_pages(&mut self, name: &str, expected: &[&str]) -> anyhow::Result<()> {
        let mut found =
            self.browser.step("inspectAll", json!({"name": name, "pictures": self.pictures}))?;
        let kinds = found["kinds"].as_array().context("a list")?;
        for kind in expected {
            ensure!(kinds.contains(&json!(kind)), "{name}: no link leads to {kind}: {kinds:?}");
        }
        self.faults.append(found["faults"].as_array_mut().context("a list")?);
        Ok(())
    }

    fn search(&mut self, name: &str, term: &str) -> anyhow::Result<()> {
        self.browser.step("search", json!({"term": term}))?;
        self.open_page(name)
    }

    fn overview_with(&mut self, text: &str) -> anyhow::Result<()> {
        self.browser.step("visit", json!({"path": "/"}))?;
        self.browser.step("see", json!({"text": text})).map(drop)
    }

    /// A DAG that is healthy, then has lost a site, and then has no node left.
    async fn through_an_outage(&mut self) -> anyhow::Result<()> {
        let (mut cluster, console) = two_sites(6).await?;
        let load = Load::start(cluster.client_as("operator")?);
        // A long list of messages would only slow the inspection down.
        let reader = "reader3@example.org";
        cluster.dagctl(["mailbox", "set-quota", reader, "--messages", "3"])?;
        for number in 0..4 {
            cluster.client_as("operator")?.deliver(message(number, reader, 20_000)).await?;
        }
        let link = console.link("on-call")?;
        self.browser.step("open", json!({"link": link, "root": console.url()}))?;
        self.open_page("sign-in")?;
        self.browser.step("signIn", json!({}))?;
        let to = ask::passive(&cluster, "DB2")?;
        self.browser.step("move", json!({"database": "DB2", "to": to, "reason": "New disks"}))?;
        self.all_pages("healthy", &[&PAGES[..], &["plan-switchover", "operations-one"]].concat())?;
        self.search("healthy-mailbox", reader)?;
        self.search("healthy-nothing-found", "nobody@example.org")?;
        self.browser.step("visit", json!({"path": "/no-such-page"}))?;
        self.open_page("error")?;

        self.overview_with("DB1")?;
        cluster.kill_all(&ALPHA.names())?;
        self.browser.step("see", json!({"text": "Outage", "within": "#state"}))?;
        load.stop().await?;
        self.browser.step("planActivation", json!({"site": "beta"}))?;
        if let Some(pictures) = self.pictures.clone() {
            self.overview_with("Outage")?;
            let path = pictures.join("readme.png");
            self.browser.step("picture", json!({"path": path, "height": 900}))?;
        }
        self.all_pages("outage", &[&PAGES[..9], &["plan-activation"]].concat())?;
        self.search("outage-mailbox", reader)?;

        cluster.kill_all(&["b1", "b2", "w"].map(str::to_owned))?;
        self.overview_with("Unknown")?;
        self.open_page("no-node-overview")
    }

    /// A new DAG with a personal console: without any database, and then with so many.
    async fn empty_then_with(&mut self, databases: u64) -> anyhow::Result<()> {
        let cluster = Scratch::shape("many-databases").formed().await?;
        let console = Console::personal(&cluster)?;
        sign_in(&mut self.browser, &console, json!({}))?;
        self.all_pages("empty", &["databases", "operations", "graphs", "readiness"])?;
        if databases == 0 {
            return Ok(());
        }
        let names: Vec<String> = (1..=databases).map(|number| format!("DB{number}")).collect();
        for some in names.chunks(25) {
            ask::json(&cluster, &format!("db create {} --timeout 5m", some.join(" ")))?;
        }
        ask::wait_healthy(&cluster, 5 * CALM)?;
        self.all_pages("many", &PAGES)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs browser"]
async fn every_page_is_accessible_when_healthy_and_in_an_outage() -> anyhow::Result<()> {
    let mut inspection = Inspection { browser: Chromium::start()?, pictures: None, faults: vec![] };
    inspection.through_an_outage().await?;
    expect_none(&inspection.faults.into())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs browser"]
async fn support_adds_a_user_and_recovers_a_message() -> anyhow::Result<()> {
    let mut it = with_pictures()?;
    let cluster = Secured::single("").await?;
    cluster.dagctl(["domain", "add", "example.org"])?;
    cluster.admit("operator", "on-call", "support,provisioner,recoverer")?;
    let console = Console::service(&cluster, "console-beta", "")?;
    cluster.grant("console-beta=provisioner,recoverer")?;
    console.sign_in("on-call")?.wait_for("/mailboxes", "New user")?;
    let apply = |it: &mut Inspection, name: &str, wanted: &str| {
        it.open_page(&format!("{name}-plan"))?;
        let page = it.browser.text("applyChange", json!({"reason": "ticket 7"}))?;
        ensure!(page.contains("Done.") && page.contains(wanted), "{page}");
        it.open_page(name)
    };

    sign_in(&mut it.browser, &console, json!({"keyboard": true}))?;
    it.browser.step("planUser", json!({"address": BOB, "password": "a long password"}))?;
    apply(&mut it, "user-added", "Served")?;
    cluster.dagctl(["mailbox", "set-quota", BOB, "--retention-days", "7"])?;
    let client = cluster.client_as("operator")?;
    ensure!(client.deliver(message(1, BOB, 100)).await?.all_stored());
    let (folder_id, uids) = (client.inbox(BOB).await?.folder_id, UidSet::range(1, 1));
    client.expunge(BOB, Expunge { folder_id, uids, ..Expunge::default() }).await?;
    it.search("message-deleted", BOB)?;
    it.browser.step("planRecovery", json!({}))?;
    apply(&mut it, "message-recovered", "1 message")?;
    ensure!(client.inbox(BOB).await?.exists == 1);
    it.search("domain", "example.org")?;
    it.browser.step("visit", json!({"path": "/manual/runbooks/probe-failing.md"}))?;
    it.open_page("manual")?;
    expect_none(&it.faults.into())
}

fn with_pictures() -> anyhow::Result<Inspection> {
    let pictures = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../target/screenshots");
    std::fs::create_dir_all(&pictures)?;
    Ok(Inspection { browser: Chromium::start()?, pictures: Some(pictures), faults: vec![] })
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "tool: make screenshots"]
async fn screenshots_through_an_outage() -> anyhow::Result<()> {
    let mut inspection = with_pictures()?;
    inspection.through_an_outage().await?;
    expect_none(&inspection.faults.into())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "tool: make screenshots"]
async fn screenshots_without_and_with_many_databases() -> anyhow::Result<()> {
    let mut inspection = with_pictures()?;
    inspection.empty_then_with(cluster::number("HOLDFAST_DATABASES", 0)).await?;
    expect_none(&inspection.faults.into())
}
