//! What the console shows while nodes fail, freeze and return.

use anyhow::{Context as _, ensure};
use cluster::console::{Browser, Console};
use cluster::prometheus::RULES;
use cluster::secured::{CALM, Secured};
use cluster::sites::{self, ALPHA};
use testkit::scratch::Scratch;

/// The pages that show the shared view.
const PAGES: [&str; 5] = ["/", "/databases", "/databases/DB1", "/nodes/n1", "/readiness"];

fn expect(browser: &Browser, path: &str, wanted: &[&str]) -> anyhow::Result<()> {
    wanted.iter().try_for_each(|text| browser.wait_for(path, text).map(drop))
}

/// An alert on a metric that does not exist would never fire.
fn expect_alerts_have_metrics(console: &Console) -> anyhow::Result<()> {
    let address = console.metrics_address().context("it is a service")?;
    let (_, page) = testkit::http::get(address, "/metrics")?;
    let words = RULES.split(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    let names: Vec<&str> = words.filter(|it| it.starts_with("holdfast_console_")).collect();
    ensure!(!names.is_empty(), "the console has no alerts");
    for name in names {
        let is_exported = page.lines().any(|line| line.split([' ', '{']).next() == Some(name));
        ensure!(is_exported, "an alert uses {name}, which the console does not export");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_frozen_site_is_an_outage_until_the_other_is_activated() -> anyhow::Result<()> {
    let cluster = Scratch::shape("two-site-witness").formed().await?;
    sites::fill(&cluster)?;
    cluster::ask::wait_healthy(&cluster, CALM)?;
    let console = Console::personal(&cluster)?;
    let browser = console.sign_in("")?;
    expect(&browser, "/", &["as seen by a1, a2, b1, b2 and w", "Is alpha gone? No", "Served"])?;

    sites::make_asynchronous(&cluster)?;
    ALPHA.nodes.iter().try_for_each(|node| cluster.pause(node))?;
    let outage = [
        "as seen by b1, b2 and w",
        "Outage for",
        "Site alpha (a1, a2) is unreachable.",
        "Is alpha gone? Yes",
        "Mail after",
        "no link",
        "Plan activation of beta…",
    ];
    expect(&browser, "/", &outage)?;
    expect(&browser, "/databases?show=down", &["No service", "May be missing"])?;

    sites::BETA.activate(&cluster, "")?;
    expect(&browser, "/", &["At risk", "Declared lost", "Mail may be missing in"])
}

#[tokio::test(flavor = "multi_thread")]
async fn the_last_known_state_outlasts_all_nodes_and_a_restart() -> anyhow::Result<()> {
    let mut cluster = Secured::up(Scratch::shape("single-node")).await?;
    cluster.grant("ann=viewer")?;
    // Some metrics exist only with a status page.
    let settings =
        "[status_page]\nname = 'Mail'\nurl = 'https://status.example.org'\ndirectory = 'public'";
    let mut console = Console::service(&cluster, "console-beta", settings)?;
    let browser = console.sign_in("ann")?;
    expect(&browser, "/", &["as seen by n1", "DB1 1 Served"])?;
    expect(&browser, "/readiness", &["Checked by n1", "NO_BACKUP"])?;
    expect_alerts_have_metrics(&console)?;

    let fragment = browser.clone().with_header("Holdfast-Live", "0").get("/")?;
    ensure!(fragment.text().contains("DB1") && !fragment.body.contains("<nav"));
    ensure!(!fragment.text().split(' ').any(|word| word == "ann"), "a fragment names no reader");

    let names = cluster.names();
    cluster.kill_all(&names)?;
    for is_restarted in [false, true] {
        if is_restarted {
            console.kill();
            console.start()?;
        }
        let browser = console.sign_in("ann")?;
        expect(&browser, "/", &["No node responds.", "the last known state", "DB1 1 Was served"])?;
        for path in PAGES {
            let page = browser.get(path)?;
            ensure!(page.status == 200 && page.text().contains("as last seen by n1"), "{path}");
        }
    }

    cluster.restart(&names).await?;
    expect(&console.sign_in("ann")?, "/", &["as seen by n1", "DB1 1 Served"])
}
