//! The console's graphs, timeline and notes, in front of real nodes.

use std::fs;
use std::io::Write as _;
use std::path::PathBuf;

use anyhow::{Context as _, ensure};
use cluster::console::{Browser, Console, Page};
use cluster::front::{Front, WEB, Wire};
use cluster::mail::deliver_one;
use cluster::secured::{CALM, Secured};
use cluster::sites::{ALPHA, BETA};
use cluster::{ANN, ask, wait};
use testkit::scratch::Scratch;

/// The row of a source in the legend of one graph: its name, its value now, and its extreme.
fn legend(page: &Page, graph: &str, source: &str) -> Option<String> {
    let card = page.body.split_once(&format!("<h2 id=\"{graph}\">"))?.1.split_once("</section>")?.0;
    let row = card.split("<tr>").find(|row| row.contains(&format!("<bdi>{source}</bdi>")))?;
    let mut shown = page.clone();
    shown.body = row.to_owned();
    Some(shown.text())
}

/// Whether that row has an extreme other than zero.
fn is_measured(page: &Page, graph: &str, source: &str) -> bool {
    legend(page, graph, source).is_some_and(|row| !row.ends_with(" 0"))
}

fn add_note(browser: &Browser, text: &str) -> anyhow::Result<Page> {
    let id = browser.get("/timeline")?.field("id").context("an operator has the form")?;
    let post = || browser.post("/timeline/notes", &[("id", &id), ("text", text)]);
    // A double click.
    post().and_then(|_| post())
}

fn files(console: &Console) -> anyhow::Result<Vec<PathBuf>> {
    fs::read_dir(console.directory().join("history"))?.map(|entry| Ok(entry?.path())).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_history_of_a_lost_site_survives_it_and_a_torn_restart() -> anyhow::Result<()> {
    let mut dag = Secured::up(Scratch::shape("two-site")).await?;
    dag.grant("on-call=operator watcher=viewer")?;
    let (mut alpha, mut beta) =
        (Console::prepare(&dag, "console-alpha")?, Console::prepare(&dag, "console-beta")?);
    let peers = format!("peers = {:?}", [alpha.url(), beta.url()]);
    for console in [&mut alpha, &mut beta] {
        console.set(&peers)?;
        console.start()?;
    }
    let (at_alpha, at_beta) = (alpha.sign_in("on-call")?, beta.sign_in("on-call")?);

    // Who did what, and a note that was written at the other console.
    let target = if ask::active(&dag, "DB1")? == "a1" { "a2" } else { "a1" };
    dag.dagctl(["db", "move", "DB1", "--to", target, "--reason", "<b>asked by bob@example.org"])?;
    let is_done =
        |page: &Page| page.text().contains("move DB1") && !page.text().contains("(running)");
    let moves =
        at_beta.until("the move", |it| it.get("/timeline?show=failovers&q=db1"), is_done)?;
    ensure!(moves.text().contains("operator: move DB1"), "{}", moves.text());
    ensure!(moves.text().contains("<b>asked by [address]") && !moves.body.contains("<b>asked"));
    ensure!(add_note(&at_alpha, "Power <i>work in alpha")?.status == 303);
    at_beta.wait_for("/timeline", "on-call noted: Power <i>work in alpha · at console-alpha")?;
    ensure!(add_note(&at_alpha, " \r\n")?.text().contains("The note is empty"));
    ensure!(beta.sign_in("watcher")?.get("/timeline")?.field("id").is_none());

    let (client, mut number) = (dag.client_as("operator")?, 0);
    wait::until_async(CALM, async || {
        number += 1;
        deliver_one(&client, format!("graphed-{number}"), ANN, "Subject: graphs\r\n\r\ntext")
            .await?;
        let page = at_beta.get("/graphs")?;
        let graphs = ["deliveries", "latency", "sync", "disk"];
        let is_graphed = graphs.iter().all(|it| is_measured(&page, it, target));
        wait::expect(is_graphed, || format!("deliveries are not graphed: {}", page.text()))
    })
    .await?;

    alpha.kill();
    dag.kill_all(&ALPHA.names())?;
    at_beta.wait_for("/timeline?show=verdicts", "Outage: ")?;
    at_beta.wait_for("/timeline", &format!("Recent notes from {} may be missing", alpha.url()))?;
    let activate = "site activate beta --lost alpha --timeout 90";
    let token = ask::plan(&dag, activate)?["token"].as_str().context("a token")?.to_owned();
    ask::json(&dag, &format!("{activate} --apply {token}"))?;
    at_beta.wait_for("/timeline", "activate site beta")?;
    let graphs = at_beta.wait_for("/graphs", &format!("{target} does not respond"))?;
    ensure!(graphs.body.contains("Marked: "), "{}", graphs.text());

    // No node is left, and the console's machine loses power in the middle of its writes.
    dag.kill_all(&BETA.names())?;
    at_beta.wait_for("/timeline", "No node has sent its events for")?;
    ensure!(add_note(&at_beta, "Nothing responds")?.status == 303);
    beta.kill();
    for file in files(&beta)? {
        let text = fs::read_to_string(&file)?;
        ensure!(!text.contains("example.org"), "{} has an address", file.display());
        fs::OpenOptions::new().append(true).open(&file)?.write_all(b"0badc0de {\"time\":17")?;
    }
    beta.start()?;
    let at_beta = beta.sign_in("on-call")?;
    let timeline = at_beta.get("/timeline")?.text();
    for once in [
        "create database DB1",
        "move DB1",
        "work in alpha",
        "activate site beta",
        "Nothing responds",
    ] {
        ensure!(timeline.matches(once).count() == 1, "{once}: {timeline}");
    }
    ensure!(timeline.contains("One corrupt record in notes-"), "{timeline}");
    let graphs = at_beta.get("/graphs")?;
    ensure!(is_measured(&graphs, "deliveries", target), "{}", graphs.text());

    // The console of the lost site catches up without any node.
    alpha.start()?;
    alpha.sign_in("on-call")?.wait_for("/timeline?show=notes", "Nothing responds").map(drop)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_gateway_has_graphs_and_a_wrong_address_is_explained() -> anyhow::Result<()> {
    let front = Front::up("").await?;
    let node = front.cluster.nodes()[0].web();
    let gateways =
        [format!("--gateway=front-a={}:{WEB}", front.host), format!("--gateway=typo={node}")];
    let mut console = Console::personal(&front.cluster)?;
    console.stop()?;
    console.add_arguments(gateways);
    console.start()?;
    let browser = console.sign_in("")?;
    let (mut imap, mut lmtp, mut sent) = (front.login("ann")?, Wire::lmtp(front.host)?, 0);
    ask::eventually("the gateway is graphed", CALM, || {
        sent += 1;
        imap.ok("SELECT INBOX")?;
        lmtp.deliver(&format!("Q{sent}"), ANN, "Subject: graphs\r\n\r\ntext")?;
        let page = browser.get("/graphs?source=front-a")?;
        Ok(["lmtp", "lmtp-latency", "imap-latency"]
            .iter()
            .all(|it| is_measured(&page, it, "front-a")))
    })?;
    browser.wait_for("/graphs", "typo has no gateway's metrics at")?;
    for (query, status) in [("range=13mo", 200), ("range=2h", 400), ("source=nobody", 404)] {
        ensure!(browser.get(&format!("/graphs?{query}"))?.status == status, "{query}");
    }
    Ok(())
}
