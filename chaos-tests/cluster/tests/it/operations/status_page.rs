//! The public status page and its notes, with real nodes, gateways and consoles.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, ensure};
use cluster::chromium::Chromium;
use cluster::console::{Console, Probed};
use cluster::cuts::{self, Partition, Party};
use cluster::front::Wire;
use cluster::secured::{CALM, Secured};
use cluster::sites::ALPHA;
use cluster::{ANN, ask, node};
use serde_json::{Value, json};
use testkit::scratch::Scratch;

use crate::operations::console_signals::expect_alert;

const PUBLISHING: &str = "[status_page]\nname = 'example.org mail'\nurl = 'https://status.example.org'\n\
    directory = 'public'\nemergency_url = 'https://example.org/emergency'\n\
    open_after = '3s'\nresolve_after = '3s'\nfirst_note_within = '4s'\n";
const MARKUP: &str =
    "One of our two data centres has lost power. <b>Do not</b> remove your account & wait.";

/// Runs `dagctl notice` as somebody, with these words and then a text.
fn notice(
    cluster: &Secured,
    console: &Console,
    name: &str,
    words: &str,
    text: &str,
) -> anyhow::Result<Output> {
    let mut command = cluster.command_as(name, &format!("notice {words} -o json"));
    command.args(Some(text).filter(|it| !it.is_empty()));
    Ok(command.env("HOLDFAST_CONSOLE", console.url()).output()?)
}

/// Checks the exit code, and reads what was printed.
fn ended(output: Output, code: i32) -> anyhow::Result<(Value, String)> {
    let said = String::from_utf8(output.stderr)?;
    ensure!(output.status.code() == Some(code), "{}: {said}", output.status);
    Ok((serde_json::from_slice(&output.stdout).unwrap_or_default(), said))
}

fn document(directory: &Path, name: &str) -> Value {
    let bytes = fs::read(directory.join(format!("api/v2/{name}.json"))).unwrap_or_default();
    serde_json::from_slice(&bytes).unwrap_or_default()
}

fn wait_for_page(directory: &Path, text: &str) -> anyhow::Result<()> {
    let page = || fs::read_to_string(directory.join("index.html")).unwrap_or_default();
    ask::eventually(text, CALM, || Ok(page().contains(text))).with_context(page)
}

/// The content of all files, which another user must be able to read.
fn everything(path: &Path) -> anyhow::Result<String> {
    ensure!(fs::metadata(path)?.permissions().mode() & 0o006 == 0o004, "{}", path.display());
    if !path.is_dir() {
        return Ok(fs::read_to_string(path)?);
    }
    let entries = fs::read_dir(path)?.collect::<Result<Vec<_>, _>>()?.into_iter();
    let published = entries.filter(|it| !it.file_name().to_string_lossy().starts_with('.'));
    published.map(|it| everything(&it.path())).collect()
}

/// A browser that reads the public page, or writes notes in the console.
struct Reader {
    browser: Chromium,
    host: String,
    pictures: PathBuf,
    faults: Vec<Value>,
}

impl Reader {
    fn open(&mut self, path: &str) -> anyhow::Result<()> {
        let link = format!("{}{path}", self.host);
        self.browser.step("open", json!({"link": link, "root": self.host})).map(drop)
    }

    fn see(&mut self, text: &str) -> anyhow::Result<String> {
        self.browser.text("see", json!({"text": text}))
    }

    /// Runs axe-core in both colour schemes and both widths, and saves the pictures.
    fn inspect(&mut self, name: &str) -> anyhow::Result<()> {
        let how = json!({"name": format!("status-{name}"), "pictures": self.pictures});
        self.faults.append(self.browser.step("inspect", how)?.as_array_mut().context("a list")?);
        Ok(())
    }

    fn is_stale(&mut self, host: u64, reader: u64) -> anyhow::Result<bool> {
        let minutes = json!({"hostMinutes": host, "readerMinutes": reader});
        Ok(self.browser.step("isStale", minutes)? == true)
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs browser"]
async fn in_a_browser_an_outage_appears_is_explained_without_nodes_and_resolves()
-> anyhow::Result<()> {
    let mut browser = Chromium::start()?;
    let mut it = Probed::up("two-site-witness", &["DB1", "DB2"], PUBLISHING).await?;
    it.cluster.admit("operator", "helpdesk", "support")?;
    let public = it.console.folder().join("public");
    let pictures = testkit::scratch::bins()?.join("../screenshots");
    fs::create_dir_all(&pictures)?;
    browser.step("open", json!({"link": "about:blank", "root": it.console.url()}))?;
    let host = browser.text("host", json!({"directory": public}))?;
    let mut reader = Reader { browser, host, pictures, faults: Vec::new() };

    wait_for_page(&public, "Mail is working")?;
    reader.open("/")?;
    reader.inspect("healthy")?;

    cluster::sites::make_asynchronous(&it.cluster)?;
    it.cluster.kill_all(&ALPHA.names())?;
    let lost = Instant::now();
    wait_for_page(&public, "Automatic notice")?;
    eprintln!("the incident was public {:?} after the site was lost", lost.elapsed());
    // The open page updates itself.
    reader.see("Mailboxes cannot be reached")?;
    wait_for_page(&public, "https://example.org/emergency")?;
    wait_for_page(&public, "We have not posted any details yet")?;

    let names = it.cluster.names();
    let others: Vec<_> =
        names.iter().filter(|name| !ALPHA.nodes.contains(&name.as_str())).cloned().collect();
    let say = |it: &Probed, words, text| notice(&it.cluster, &it.console, "helpdesk", words, text);
    ended(say(&it, "post --stage identified --next-update 20m", MARKUP)?, 0)?;
    reader.open("/")?;
    ensure!(reader.see(MARKUP)?.contains("Next update by"));
    reader.inspect("outage")?;

    it.cluster.kill_all(&others)?;
    ask::eventually("no node responds", CALM, || {
        Ok(it.console.metric("responding_nodes") == Some(0.0))
    })?;
    let begun = Instant::now();
    let (receipt, _) = ended(say(&it, "post", "The second data centre is down too.")?, 0)?;
    eprintln!("without nodes, a note was public after {:?}", begun.elapsed());
    ensure!(fs::read_to_string(public.join("index.html"))?.contains("is down too"));
    let incident = receipt["note"]["incident"].as_str().context("an ID")?.to_owned();

    let sign_in = json!({"link": it.console.link("helpdesk")?, "root": it.console.url()});
    reader.browser.step("open", sign_in)?;
    reader.browser.step("signIn", json!({}))?;
    reader.browser.step("visit", json!({"path": "/notices"}))?;
    let mut write =
        |text| reader.browser.text("writeNote", json!({"text": text, "stage": "monitoring"}));
    let refused = write("Power is back in alpha, and DB2 starts.")?;
    ensure!(refused.contains("internal name: DB2, alpha."), "{refused}");
    let accepted = write("Power is back, and our servers are starting.")?;
    ensure!(accepted.contains("Your note is public."), "{accepted}");
    reader.inspect("notices")?;
    reader.browser.step("visit", json!({"path": "/service"}))?;
    reader.inspect("service")?;

    it.cluster.restart(&names).await?;
    it.wait_good()?;
    wait_for_page(&public, "have been succeeding")?;
    ensure!(document(&public, "summary")["incidents"][0]["status"] == "monitoring");
    ended(say(&it, "resolve", "All mailboxes are available again. No mail was lost.")?, 0)?;
    let window = "maintenance --start now --duration 1h --title Upgrade";
    ended(say(&it, window, "We are upgrading our servers. Expect short interruptions.")?, 0)?;
    reader.open("/")?;
    ensure!(reader.see("Planned maintenance is in progress")?.contains("Resolved in"));
    reader.inspect("maintenance")?;

    let entries = reader.browser.step("feed", json!({}))?;
    let entries: Vec<_> =
        entries.as_array().into_iter().flatten().filter_map(Value::as_str).collect();
    ensure!(entries.len() >= 7 && entries.iter().any(|it| it.starts_with(MARKUP)), "{entries:#?}");
    let past = reader.browser.step("document", json!({"name": "incidents"}))?["incidents"].take();
    ensure!(past[0]["id"] == *incident && past[0]["status"] == "resolved", "{past:#}");
    ensure!(past[1].is_null() || !cluster::is_strict()?, "an incident without a fault: {past:#}");
    let summary = reader.browser.step("document", json!({"name": "summary"}))?;
    ensure!(
        summary["status"]["indicator"] == "maintenance" && summary["incidents"] == json!([]),
        "{summary:#}"
    );
    reader.open("/history.html")?;
    reader.inspect("history")?;
    reader.open(&format!("/incidents/{incident}.html"))?;
    reader.inspect("incident")?;

    it.console.kill();
    reader.open("/")?;
    ensure!(!reader.is_stale(0, 600)?, "the reader's wrong clock counts");
    ensure!(reader.is_stale(4, 4)?);
    reader.inspect("stale")?;
    ensure!(reader.faults.is_empty(), "{:#?}", reader.faults);

    let published = everything(&public)?;
    let words: Vec<_> = published.split(|letter: char| !letter.is_alphanumeric()).collect();
    // The letter that names the witness is also a class of the bars.
    let nodes = names.iter().map(String::as_str).filter(|name| name.len() > 1);
    for name in nodes.chain(["alpha", "beta", "DB1", "DB2", "gateway", "console", "helpdesk"]) {
        ensure!(!words.contains(&name), "the public directory names {name}");
    }
    ensure!(
        !published.contains("127.")
            && !published.contains("@example")
            && !published.contains(".invalid")
    );
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn the_page_stays_true_through_silence_crashes_a_hanging_hook_and_a_total_loss()
-> anyhow::Result<()> {
    let mut it = Probed::prepare(Secured::single("").await?, 1)?;
    let mut other = Console::prepare(&it.cluster, "console-2")?;
    let peers = format!("peers = ['{}', '{}']\n", it.console.url(), other.url());
    other.set(&peers)?;
    it.console.set(&format!("{peers}{PUBLISHING}export = 'export'\nexport_timeout = '3s'"))?;
    let folder = it.console.folder().to_owned();
    let script = "#!/bin/sh\ncd \"$1/..\"\n[ ! -e hang ] || sleep 600\n\
                  cp public/index.html web/.new && mv web/.new web/index.html\n";
    fs::write(folder.join("export"), script)?;
    fs::set_permissions(folder.join("export"), fs::Permissions::from_mode(0o755))?;
    let public = folder.join("public");
    let web = folder.join("web");
    fs::create_dir(&web)?;
    other.start()?;
    it.start()?;
    wait_for_page(&web, "Mail is working")?;
    let is_overdue = |cluster: &Secured, wanted: bool| {
        ask::eventually("NOTICE_OVERDUE changes", CALM, || {
            Ok(cluster.warns("NOTICE_OVERDUE")? == wanted)
        })
    };

    // Nobody writes, so the incident is overdue, and then resolves automatically.
    it.gateways[0].kill();
    wait_for_page(&web, "We have not posted any details yet")?;
    is_overdue(&it.cluster, true)?;
    expect_alert(&it.cluster, "NOTICE_OVERDUE")?;
    ensure!(it.console.metric("status_page_open_incidents") == Some(1.0));
    ensure!(!fs::read_to_string(web.join("index.html"))?.contains("Meanwhile"));
    it.gateways[0].start()?;
    wait_for_page(&web, "Resolved in")?;
    is_overdue(&it.cluster, false)?;

    // A note at a console that does not publish is confirmed by the one that does. Its promise is missed.
    let say = |cluster: &Secured, console: &Console, words: &str, text: &str, code| {
        ended(notice(cluster, console, "operator", words, text)?, code)
    };
    say(&it.cluster, &other, "post --plan", "Only planned.", 10)?;
    let (_, said) = say(&it.cluster, &other, "post", "Ask ann@example.org about db1.", 1)?;
    ensure!(
        said.contains("note-names-internals") && said.contains("DB1, ann@example.org"),
        "{said}"
    );
    let (first, _) = say(&it.cluster, &other, "post --next-update 2s", "Mial is slow.", 0)?;
    ensure!(fs::read_to_string(web.join("index.html"))?.contains("Mial is slow."));
    let (again, _) = say(&it.cluster, &other, "post --next-update 2s", "Mial is slow.", 0)?;
    ensure!(again["note"] == first["note"], "a repeated command made another note");
    wait_for_page(&web, "The update that we promised is late")?;
    is_overdue(&it.cluster, true)?;
    let correct = format!("correct {}", first["note"]["id"].as_str().context("an ID")?);
    say(&it.cluster, &it.console, &correct, "Mail is slow.", 0)?;
    let published = everything(&public)?;
    ensure!(!published.contains("Mial") && !published.contains("Only planned"));

    // The consoles cannot see each other's notes, and both are killed after they have responded.
    other.kill();
    say(&it.cluster, &it.console, "post --stage identified", "We found the cause.", 0)?;
    it.console.kill();
    other.start()?;
    let (_, said) = say(&it.cluster, &other, "resolve", "It seems to be over.", 5)?;
    ensure!(said.contains("not yet known to be public"), "{said}");
    other.kill();
    other.start()?;
    it.start()?;
    wait_for_page(&web, "It seems to be over.")?;
    wait_for_page(&web, "We found the cause.")?;
    ensure!(document(&public, "summary")["incidents"][0]["status"] == "identified");
    ask::eventually("both consoles have the incident open", CALM, || {
        let (listing, _) = say(&it.cluster, &other, "list", "", 0)?;
        Ok(listing["incidents"][0]["stage"] == "identified")
    })?;

    // A hook that hangs delays only the copy, and the author is told.
    fs::write(folder.join("hang"), "")?;
    let (_, said) = say(&it.cluster, &it.console, "resolve", "It is over.", 5)?;
    ensure!(said.contains("killed after 3 s"), "{said}");
    wait_for_page(&public, "Mail is working")?;
    ensure!(it.console.metric("status_page_export_failures_total") >= Some(1.0));
    it.wait_good()?;
    expect_alert(&it.cluster, "STATUS_PAGE_FAILING")?;
    fs::remove_file(folder.join("hang"))?;
    wait_for_page(&web, "Mail is working")?;

    // The hosts refuse connections, so the console has not lost its own network.
    let before = document(&public, "incidents")["incidents"].take();
    it.gateways[0].kill();
    let names = it.cluster.names();
    it.cluster.kill_all(&names)?;
    wait_for_page(&web, "We have not posted any details yet")?;
    ensure!(document(&public, "status")["status"]["indicator"] == "critical");
    let after = document(&public, "incidents")["incidents"].take();
    ensure!(ask::items(&after).count() == ask::items(&before).count() + 1, "{after:#}");
    Ok(())
}

/// Two sites without a witness, each with a gateway and a publishing console. Every process has a user of its own.
struct Sites {
    /// Its console is alpha's.
    it: Probed,
    beta_console: Console,
    /// Of alpha and of beta: the nodes, the gateway and last the console.
    parties: [Vec<Party>; 2],
}

impl Sites {
    async fn up() -> anyhow::Result<Self> {
        let mut cluster = Secured::up(Scratch::shape("two-site")).await?;
        let mut parties = [Vec::new(), Vec::new()];
        for node in cluster.nodes().to_vec() {
            cluster.start_through(&node.name, cuts::own_user(node.id));
            let ports = (node.peers.port(), node.admin.port());
            let party = Party { number: node.id, host: node.peers.ip(), ports };
            parties[usize::from(node.site != ALPHA.name)].push(party);
        }
        node::crash_all(&mut cluster).await?;
        ask::wait_healthy(&cluster, CALM)?;
        let mut it = Probed::prepare(cluster, 2)?;
        let mut beta_console = it.another_console("console-2")?;
        let peers = format!("peers = ['{}', '{}']\n", it.console.url(), beta_console.url());
        let consoles = [&mut it.console, &mut beta_console];
        for (side, (gateway, console)) in it.gateways.iter_mut().zip(consoles).enumerate() {
            let number = 10 + side as u64;
            gateway.kill();
            gateway.through = cuts::own_user(number);
            gateway.start()?;
            parties[side].push(Party { number, host: gateway.host, ports: (1, 60_000) });
            let number = 20 + side as u64;
            console.set(&format!("{peers}{PUBLISHING}"))?;
            console.through = cuts::own_user(number);
            console.start()?;
            let port = console.address().port();
            parties[side].push(Party { number, host: console.address().ip(), ports: (port, port) });
        }
        Ok(Self { it, beta_console, parties })
    }
}

fn incidents(directory: &Path) -> Vec<Value> {
    document(directory, "incidents")["incidents"].as_array().cloned().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs root, namespaces"]
async fn cut_links_neither_invent_an_outage_nor_double_one() -> anyhow::Result<()> {
    if !cuts::in_own_network()? {
        return Ok(());
    }
    cuts::prepare_both_ways()?;
    let Sites { mut it, beta_console, parties: [alpha, beta] } = Sites::up().await?;
    let pages = [&it.console, &beta_console].map(|console| console.folder().join("public"));
    let both_show = |text| pages.iter().try_for_each(|page| wait_for_page(page, text));
    both_show("Mail is working").with_context(|| it.console.log() + &beta_console.log())?;
    let say = |it: &Probed, console: &Console, words, text| {
        ended(notice(&it.cluster, console, "operator", words, text)?, 0)
    };

    // From beta this looks like the loss of alpha, which in fact serves.
    let browser = beta_console.sign_in("operator")?;
    let interrupted_since = |time: u64| {
        let service: Value = serde_json::from_str(&browser.get("/service.json")?.body)?;
        let mut all = service["interruptions"].as_array().into_iter().flatten();
        let found = all.find(|it| it["to"].as_u64().is_none_or(|to| to > time));
        ensure!(found.is_none(), "since {time}: {service:#}\n{}", beta_console.log());
        Ok(service)
    };
    let cut = SystemTime::UNIX_EPOCH.elapsed()?.as_secs();
    let partition = Partition::between(&alpha, &beta)?;
    wait_for_page(&pages[1], "The current status is unknown")?;
    browser.wait_for("/service", "It may be the one that is cut off")?;
    Wire::deliver_after_outage(it.gateways[0].host, "cut", ANN, "Subject: cut")?;
    browser.until(
        "its own gateway fails",
        |it| it.get("/service.json"),
        |it| it.body.contains("DB1 fails"),
    )?;
    // This outlasts `open_after`, during which an incident would have opened.
    std::thread::sleep(Duration::from_secs(6));
    ensure!(interrupted_since(cut)?["cut_off"] == true);
    wait_for_page(&pages[0], "Mail is working")?;
    partition.heal()?;
    both_show("Mail is working")?;
    interrupted_since(cut)?;
    ensure!(pages.iter().all(|page| incidents(page).is_empty()));
    it.wait_good()?;

    // Both see a real outage while they cannot reach each other, and people write on both sides.
    let partition = Partition::between(&alpha[3..], &beta[3..])?;
    it.gateways.iter_mut().for_each(|gateway| gateway.kill());
    let has_incident = || Ok(pages.iter().all(|page| !incidents(page).is_empty()));
    ask::eventually("both have opened an incident", CALM, has_incident)?;
    let ids = || pages.each_ref().map(|page| incidents(page)[0]["id"].clone());
    let opened = ids();
    ensure!(opened[0] != opened[1], "the consoles were not separated");
    say(&it, &it.console, "post --stage identified", "We found the cause.")?;
    say(&it, &beta_console, "post --stage monitoring", "We are trying a repair.")?;
    partition.heal()?;
    both_show("We found the cause.")?;
    both_show("We are trying a repair.")?;
    it.gateways.iter_mut().try_for_each(|gateway| gateway.start())?;
    both_show("have been succeeding")?;
    ensure!(pages.iter().all(|page| incidents(page).len() == 1) && ids() == opened);
    say(&it, &beta_console, "resolve", "It is over.")?;
    both_show("Resolved in")
}
