//! What one customer is told: the evidence report, the form "Is my account affected?", and links.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;

use anyhow::{Context as _, ensure};
use cluster::chromium::Chromium;
use cluster::console::{Browser, Probed};
use cluster::front::Wire;
use cluster::public::PublicServer;
use cluster::secured::{CALM, Secured};
use cluster::sites::{self, ALPHA, BETA};
use cluster::{ANN, BOB, CAT, ask};
use dag_api::admin::v1::ListMailboxesRequest;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use serde_json::{Value, json};
use testkit::scratch::Scratch;

const PUBLISHING: &str = "[status_page]\nname = 'Mail'\nurl = 'https://status.example.org'\n\
    directory = 'public'\nopen_after = '2s'\nresolve_after = '2s'\n\
    [lookup]\ndirectory = 'lookup'\nrefresh = '1s'\n";
const SERVING: &str = "directory = 'public'\n[lookup]\ndirectory = 'lookup'\nper_client = 6000\n";
/// Other customers, in DB1 and in DB2.
const DAN: &str = "dan@other.example";
const EVE: &str = "eve@xn--bcher-kva.example";
const MARKUP: &str = "<img src=x>&amp;";

/// A cluster in which DB2 has a single copy, so that it can fail alone.
struct Stage {
    it: Probed,
    lone_node: String,
}

impl Stage {
    async fn up() -> anyhow::Result<Self> {
        let cluster = Secured::up(Scratch::shape("two-servers")).await?;
        let lone_node = ask::passive(&cluster, "DB1")?;
        cluster.dagctl(["db", "create", "DB2", "--copies", &lone_node])?;
        cluster.dagctl(["mailbox", "create", DAN, "--db", "DB1"])?;
        cluster.dagctl(["mailbox", "create", BOB, CAT, EVE, "--db", "DB2"])?;
        cluster.dagctl(["mailbox", "set-quota", CAT, "--messages", "1"])?;
        cluster.certify("operator", &["helpdesk", "watcher"])?;
        cluster.grant("helpdesk=support watcher=viewer")?;
        let mut it = Probed::prepare(cluster, 1)?;
        it.console.set(PUBLISHING)?;
        it.start()?;
        Ok(Self { it, lone_node })
    }

    /// Runs `dagctl` with the console, and returns the exit code, the JSON and the errors.
    fn run_as(&self, name: &str, words: &str) -> anyhow::Result<(Option<i32>, Value, String)> {
        let mut command = self.it.cluster.command_as(name, &format!("{words} -o json"));
        let output = command.env("HOLDFAST_CONSOLE", self.it.console.url()).output()?;
        let json = serde_json::from_slice(&output.stdout).unwrap_or_default();
        Ok((output.status.code(), json, String::from_utf8(output.stderr)?))
    }

    fn support(&self, words: &str, code: i32) -> anyhow::Result<Value> {
        let (found, json, said) = self.run_as("helpdesk", words)?;
        ensure!(found == Some(code), "{words}: {found:?} {said} {json:#}");
        Ok(json)
    }

    fn helpdesk(&self) -> anyhow::Result<Browser> {
        self.it.console.browser().showing(&self.it.cluster.files("helpdesk"))
    }

    fn fail_db2(&mut self) -> anyhow::Result<()> {
        self.it.cluster.kill(&self.lone_node)?;
        let is_alone = |service: &Value| {
            let states = |name: &str| &service["databases"][name];
            states("DB2")["receiving"] == "failing"
                && states("DB1")["receiving"] == "good"
                && states("DB1")["reading"] == "good"
        };
        self.it.wait_for("only DB2 fails", is_alone).map(drop)
    }
}

/// A mail server that records the reply for each recipient.
struct Sender {
    host: IpAddr,
    replies: BTreeMap<(&'static str, &'static str), u64>,
}

impl Sender {
    /// Retries while the message is deferred. `outcome` is what an acceptance means.
    fn send(&mut self, id: &str, to: &'static str, outcome: &'static str) -> anyhow::Result<()> {
        let mail = format!(
            "Message-ID: <{id}{}@example.net>\r\nSubject: confidential\r\n\r\nHello",
            "&'\""
        );
        ask::eventually("the message is accepted or rejected", CALM, || {
            let outcome = match Wire::lmtp(self.host)?.deliver(id, to, &mail) {
                Ok(()) => outcome,
                Err(codes) if codes.to_string().ends_with("52") => "rejected",
                Err(_) => return Ok(false),
            };
            *self.replies.entry((to, outcome)).or_default() += 1;
            Ok(true)
        })
    }

    fn expect(&self, report: &Value, addresses: &[&str]) -> anyhow::Result<()> {
        for outcome in ["stored", "repeated", "rejected"] {
            let own = self
                .replies
                .iter()
                .filter(|((to, it), _)| addresses.contains(to) && *it == outcome);
            let count: u64 = own.map(|(_, count)| count).sum();
            ensure!(report["messages"][outcome] == count, "{count} were {outcome}: {report:#}");
        }
        Ok(())
    }
}

/// The longest interruption of receiving.
fn longest(report: &Value) -> &Value {
    let all = report["service"]["receiving"]["interruptions"].as_array().into_iter().flatten();
    all.max_by_key(|it| it["seconds"].as_u64()).unwrap_or(&Value::Null)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_matches_the_senders_record_across_an_outage_and_a_move() -> anyhow::Result<()> {
    let mut stage = Stage::up().await?;
    let mut sender = Sender { host: stage.it.gateways[0].host, replies: BTreeMap::new() };
    for round in 0..3 {
        for to in [ANN, BOB, CAT, DAN, EVE] {
            sender.send(&format!("early{round}"), to, "stored")?;
        }
    }
    sender.send("early0", BOB, "repeated")?;
    ensure!(sender.replies[&(CAT, "rejected")] == 2, "{:?}", sender.replies);

    stage.fail_db2()?;
    sender.send("during", ANN, "stored")?;
    let write = |words: &str, text: &str| -> anyhow::Result<Value> {
        let mut note = stage.it.cluster.command_as("helpdesk", &format!("notice {words} -o json"));
        let output = note.arg(text).env("HOLDFAST_CONSOLE", stage.it.console.url()).output()?;
        ensure!(output.status.success(), "{output:?}");
        Ok(serde_json::from_slice(&output.stdout)?)
    };
    let mistake = write("post --title Outage", "A mistake.")?;
    write(&format!("correct {}", mistake["note"]["id"].as_str().context("an ID")?), MARKUP)?;
    let (code, partial, said) = stage.run_as("helpdesk", "report example.org")?;
    ensure!(code == Some(1) && said.contains("DB2"), "{said}");
    ensure!(partial["complete"] == false && partial["problems"][0]["code"] == "trace-unreadable");
    sender.expect(&partial, &[ANN])?;
    ensure!(
        stage.support(&format!("report {BOB}"), 1)?["messages"].is_null(),
        "unknown is not zero"
    );
    sender.expect(&stage.support(&format!("report {ANN}"), 0)?, &[ANN])?;
    let page = stage.helpdesk()?.post("/reports", &[("customer", "example.org")])?;
    ensure!(page.text().contains("This report is incomplete"), "{}", page.text());

    stage.it.cluster.restart(std::slice::from_ref(&stage.lone_node)).await?;
    stage.it.wait_good()?;
    let mut moving = ask::begin(&stage.it.cluster, &format!("mailbox move {BOB} --to DB1"))?;
    let mut number = 0;
    while moving.try_wait()?.is_none() || number < 3 {
        number += 1;
        sender.send(&format!("moving{number}"), BOB, "stored")?;
    }
    ensure!(moving.wait()?.success());
    sender.send("late", BOB, "stored")?;
    sender.send("late", BOB, "repeated")?;
    stage.it.cluster.dagctl(["mailbox", "move", ANN, "--to", "DB2"])?;

    let domain = stage.support("report Example.ORG --messages --reason ticket-7", 0)?;
    sender.expect(&domain, &[ANN, BOB, CAT])?;
    sender.expect(&stage.support("report example.org", 0)?, &[ANN, BOB, CAT])?;
    sender.expect(&stage.support("report b\u{fc}cher.example", 0)?, &[EVE])?;
    ensure!(
        domain["messages"]["rejections"][0]["code"] == "OVER_QUOTA" && domain["mailboxes"] == 3
    );
    let lines = domain["messages"]["lines"].as_array().context("lines")?;
    ensure!(
        domain["messages"]["stored"] == lines.iter().filter(|it| it["outcome"] == "stored").count()
    );
    // The outage counts for Bob, who has left DB2 since, and not for Ann, who came later.
    let bob = stage.support(&format!("report {BOB}"), 0)?;
    sender.expect(&bob, &[BOB])?;
    let ann = stage.support(&format!("report {ANN}"), 0)?;
    sender.expect(&ann, &[ANN])?;
    let seconds = |report: &Value| longest(report)["seconds"].as_u64().unwrap_or(0);
    ensure!(seconds(&bob) > seconds(&ann) && seconds(&domain) >= seconds(&bob), "{bob:#} {ann:#}");
    let incidents = bob["service"]["incidents"].to_string();
    ensure!(incidents.contains(MARKUP) && !incidents.contains("A mistake."), "{bob:#}");

    let file = stage.it.console.folder().join("report.html");
    stage.support(&format!("report example.org --messages --html {}", file.display()), 0)?;
    let fields = |form| [("customer", " @example.org "), ("messages", "on"), ("form", form)];
    let shown = stage.helpdesk()?.post("/reports", &fields("page"))?;
    ensure!(
        shown.text().contains(MARKUP) && shown.text().contains("late&'\"@example.net"),
        "{}",
        shown.text()
    );
    let saved: Value =
        serde_json::from_str(&stage.helpdesk()?.post("/reports", &fields("json"))?.body)?;
    ensure!(saved["messages"]["lines"] == domain["messages"]["lines"], "{saved:#}");
    for page in [fs::read_to_string(file)?, shown.body.clone()] {
        ensure!(!page.contains("<img") && !page.contains("&'\""), "{page}");
    }
    for text in [domain.to_string(), shown.body] {
        for private in ["confidential", "dan@", "eve@", "DB1", "DB2", "helpdesk"] {
            ensure!(!text.contains(private), "{private} in {text}");
        }
    }

    // Whoever steals the console's key learns no address from the directory.
    let node = stage.it.cluster.node(&stage.lone_node)?.admin;
    let mut delegate = DagAdminServiceClient::new(stage.it.cluster.channel_as("console-1", node)?);
    let request = ListMailboxesRequest { page_size: 2, ..ListMailboxesRequest::default() };
    let first = delegate.list_mailboxes(request.clone()).await?.into_inner();
    let page_token = first.next_page_token.clone();
    let second = delegate.list_mailboxes(ListMailboxesRequest { page_token, ..request }).await?;
    let listed = [first.mailboxes, second.into_inner().mailboxes].concat();
    ensure!(listed.len() == 4 && listed.is_sorted_by(|a, b| a.mailbox_id < b.mailbox_id));
    ensure!(!format!("{listed:?}").contains('@'), "{listed:?}");

    let audited = stage.it.cluster.events("trace mail", 1)?;
    let is_report =
        |it: &&Value| it["reason"].as_str().is_some_and(|it| it.starts_with("evidence report"));
    ensure!(
        audited.iter().filter(is_report).any(|it| it.to_string().contains("helpdesk")),
        "{audited:#?}"
    );
    let (code, nothing, said) = stage.run_as("watcher", "report example.org")?;
    ensure!(code == Some(1) && nothing.is_null() && said.contains("ROLE_MISSING"), "{said}");
    ensure!(stage.support("report unknown.example", 1)?.is_null());
    stage.it.console.kill();
    let without = stage.support(&format!("report {BOB}"), 1)?;
    ensure!(
        without["service"].is_null() && without["problems"][0]["code"] == "measurements-unreadable"
    );
    sender.expect(&stage.support(&format!("report {BOB} --without-console"), 0)?, &[BOB])
}

#[tokio::test(flavor = "multi_thread")]
async fn a_report_shows_a_period_of_possible_loss_before_and_after_its_merge() -> anyhow::Result<()>
{
    let mut cluster = Scratch::shape("two-site").formed().await?;
    sites::fill(&cluster)?;
    ALPHA.deliver(&cluster, &["first"]).await?;
    let report = BETA.command(&cluster, "report example.org --without-console")?;
    ensure!(ask::json(&cluster, &report)?["losses"] == json!([]));
    cluster.kill_all(&ALPHA.names())?;
    BETA.activate(&cluster, "--lost alpha")?;
    let open = ask::json(&cluster, &report)?["losses"].clone();
    ensure!(open[0]["merge"] == "pending", "{open:#}");
    cluster.restart(&ALPHA.names()).await?;
    ask::eventually("the merge has finished", CALM, || {
        let losses = &ask::json(&cluster, &report)?["losses"];
        ensure!(losses[0]["until"] == open[0]["until"], "{losses:#}");
        Ok(losses[0]["merge"] == "finished")
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn answers_depend_on_the_domain_alone_and_survive_the_nodes() -> anyhow::Result<()> {
    let mut stage = Stage::up().await?;
    let folder = stage.it.console.folder().to_owned();
    let server = PublicServer::start(&folder, stage.it.console.address().ip(), SERVING)?;
    let visitor = server.browser();
    let look_up = |typed: &str| visitor.post("/", &[("domain", typed)]);
    let wait_for = |typed: &str, text: &str| {
        visitor.until(text, |_| look_up(typed), |it| it.text().contains(text))
    };
    // The page may be published again between two requests, which the first and the last then show.
    let expect_identical = |all: &[&str]| {
        ask::eventually("nothing changed meanwhile", CALM, || {
            let pages = all.iter().chain(&all[..1]).map(|typed| Ok(look_up(typed)?.bytes));
            let pages = pages.collect::<anyhow::Result<Vec<_>>>()?;
            let is_steady = pages.first() == pages.last();
            ensure!(!is_steady || pages.iter().all(|page| *page == pages[0]), "{all:?} differ");
            Ok(is_steady)
        })
    };
    let marked = format!("{MARKUP}@example.org");
    let of_example = [
        ANN,
        BOB,
        "nobody@example.org",
        "\u{feff} Example.ORG.\r\n",
        "Ann <ann@example.org>",
        &marked,
    ];
    wait_for(ANN, "There is no known problem with mailboxes at example.org.")?;
    expect_identical(&of_example)?;
    let invalid = look_up(MARKUP)?;
    ensure!(
        invalid.status == 400
            && invalid.text().contains("not a domain")
            && !invalid.body.contains("<img")
    );

    let issue = |stage: &Stage, customer: &str| -> anyhow::Result<String> {
        let link = stage.support(&format!("link issue {customer}"), 0)?;
        let url = link["url"].as_str().and_then(|it| it.strip_prefix("https://status.example.org"));
        Ok(url.context("a link")?.to_owned())
    };
    ensure!(stage.support(&format!("link issue {BOB} --plan"), 10)?["url"] == "");
    // The list cannot be replaced while a directory has the name of its temporary file.
    let obstacle = stage.it.console.directory().join(".links.json.new");
    fs::create_dir(&obstacle)?;
    ensure!(stage.run_as("helpdesk", "link issue example.org")?.2.contains("link-not-stored"));
    ensure!(fs::read_dir(folder.join("public/links"))?.count() == 0);
    fs::remove_dir(obstacle)?;
    ensure!(stage.support("link list", 0)? == json!([]));
    let [ann, bob, domain] = [ANN, BOB, "example.org"].map(|customer| issue(&stage, customer));
    let [ann, bob, domain] = [ann?, bob?, domain?];
    ensure!(issue(&stage, "BOB@example.org")? == bob && bob.len() == "/links/.html".len() + 32);
    stage.support("link issue nobody@example.org", 1)?;
    ensure!(stage.run_as("watcher", "link list")?.2.contains("ROLE_MISSING"));
    visitor.wait_for(&bob, "There is no known problem with your mailbox.")?;
    stage.it.cluster.dagctl(["mailbox", "move", BOB, "--to", "DB1"])?;
    stage.it.cluster.dagctl(["mailbox", "move", ANN, "--to", "DB2"])?;

    stage.fail_db2()?;
    wait_for(EVE, "All mailboxes at b\u{fc}cher.example are affected.")?;
    // No node that responds has a copy of DB2, so only the directory knows its three mailboxes.
    visitor.wait_for("/", "About 3 in 5 mailboxes")?;
    wait_for(DAN, "There is no known problem with mailboxes at other.example.")?;
    wait_for(ANN, "Some mailboxes at example.org may be affected.")?;
    wait_for("unknown.example", "Some mailboxes at unknown.example may be affected.")?;
    expect_identical(&of_example)?;
    expect_identical(&[EVE, "nobody@B\u{dc}CHER.example"])?;
    visitor.wait_for(&ann, "Your mailbox is affected.")?;
    visitor.wait_for(&bob, "There is no known problem with your mailbox.")?;
    visitor.wait_for(&domain, "Some mailboxes of your domain may be affected.")?;
    for link in [&ann, &bob, &domain] {
        let exported = fs::read_to_string(folder.join(format!("public{link}")))?;
        ensure!(!exported.contains("example.org") && !exported.contains("DB"), "{exported}");
    }

    let names = stage.it.cluster.names();
    let running: Vec<_> = names.into_iter().filter(|name| *name != stage.lone_node).collect();
    stage.it.cluster.kill_all(&running)?;
    stage.it.console.kill();
    stage.it.console.start()?;
    wait_for(DAN, "All mailboxes at other.example are affected.")?;
    wait_for(DAN, "may be out of date for mailboxes that were created or moved after")?;
    let helpdesk = stage.helpdesk()?;
    ensure!(
        helpdesk
            .submit("/links", &[("customer", "other.example")])?
            .text()
            .contains("other.example")
    );
    stage.support(&format!("link revoke {bob} --plan"), 10)?;
    ensure!(visitor.get(&bob)?.is_ok());
    stage.support(&format!("link revoke {bob}"), 0)?;
    ensure!(!helpdesk.submit("/links/revoke", &[("link", &ann)])?.text().contains(ANN));
    ensure!(
        visitor.get(&bob)?.status == 404
            && visitor.get(&ann)?.status == 404
            && visitor.get(&domain)?.is_ok()
    );

    // A console that has stopped leaves its last file behind, which then ages.
    stage.it.console.kill();
    let file = folder.join("lookup/conditions.json");
    let mut conditions: Value = serde_json::from_slice(&fs::read(&file)?)?;
    conditions["at_ms"] = json!(conditions["at_ms"].as_u64().context("a time")? - 181_000);
    fs::write(file, conditions.to_string())?;
    ensure!(look_up(DAN)?.text().contains("Our measurements are out of date."));
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs browser"]
async fn in_a_browser_the_form_the_link_and_the_report_are_accessible() -> anyhow::Result<()> {
    let mut browser = Chromium::start()?;
    let mut stage = Stage::up().await?;
    let mut sender = Sender { host: stage.it.gateways[0].host, replies: BTreeMap::new() };
    for (id, to) in [("first", ANN), ("first", CAT), ("second", CAT)] {
        sender.send(id, to, "stored")?;
    }
    let pictures = testkit::scratch::bins()?.join("../screenshots");
    fs::create_dir_all(&pictures)?;
    let inspect = |browser: &mut Chromium, name: &str| -> anyhow::Result<()> {
        let faults = browser
            .step("inspect", json!({"name": format!("customer-{name}"), "pictures": pictures}))?;
        ensure!(faults == json!([]), "{faults:#}");
        Ok(())
    };
    let server =
        PublicServer::start(stage.it.console.folder(), stage.it.console.address().ip(), SERVING)?;
    let link = stage.support(&format!("link issue {CAT}"), 0)?["url"].to_string();
    let link = link.trim_matches('"').replace("https://status.example.org", "");
    stage.fail_db2()?;
    server.browser().wait_for("/", "Automatic notice")?;
    server.browser().wait_for(&link, "Your mailbox is affected.")?;

    let root = format!("http://{}", server.address);
    browser.step("open", json!({"link": root, "root": root, "keyboard": true}))?;
    ensure!(
        browser
            .text("lookUp", json!({"typed": EVE}))?
            .contains("All mailboxes at b\u{fc}cher.example")
    );
    inspect(&mut browser, "lookup")?;
    browser.step("visit", json!({"path": link}))?;
    inspect(&mut browser, "link")?;
    browser.step("visit", json!({"path": "/links/revoked.html"}))?;
    inspect(&mut browser, "missing")?;

    stage.it.cluster.restart(std::slice::from_ref(&stage.lone_node)).await?;
    stage.it.wait_good()?;
    browser.step(
        "open",
        json!({"link": stage.it.console.link("helpdesk")?, "root": stage.it.console.url()}),
    )?;
    browser.step("signIn", json!({}))?;
    ensure!(browser.text("issueLink", json!({"customer": "example.org"}))?.contains("/links/"));
    inspect(&mut browser, "links")?;
    browser.step("visit", json!({"path": "/reports"}))?;
    inspect(&mut browser, "report-form")?;
    ensure!(
        browser
            .text("report", json!({"customer": "example.org"}))?
            .contains("The mailbox was full.")
    );
    inspect(&mut browser, "report")
}
