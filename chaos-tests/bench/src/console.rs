//! The web console as a service with TLS: how soon it shows the truth, and what it costs.

mod history;
mod probing;
mod reader;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster::console::{Browser, Console, Page};
use cluster::secured::Secured;
use cluster::sites::{ALPHA, BETA};
use local_cluster::LocalCluster;
use local_cluster::figures::Figures;
use rustix::process::Signal;
use serde_json::Value;
use testkit::scratch::ScratchCluster;

use self::reader::Readers;
use crate::arena::{Arena, Layout};
use crate::report::Report;
use crate::slow_link::OwnNetwork;

const PATIENCE: Duration = Duration::from_secs(90);
const PERSON: &str = "on-call";
/// Changes whose way to the screen is timed.
const CHANGES: usize = 7;
/// Comparisons of the nodes' CPU with and without the console.
const ROUNDS: usize = 5;
/// Student's t for 95% with so many comparisons.
const T_95: f64 = 2.776;
/// The consoles whose cost to the nodes is measured together.
const CONSOLES: usize = 8;
/// How long consoles that were frozen get to catch up.
const SETTLING: Duration = Duration::from_secs(3);
/// Of ten open pages, these are not overviews.
const OTHER_PAGES: [&str; 3] = ["/databases", "/graphs", "/timeline"];

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// From a site that is killed, frozen or cut off to the correct verdict, with a witness and without
    Verdicts,
    /// Many databases, open pages and a full history: CPU, memory, sizes, delays, and responses when nodes are lost
    Load,
    /// The CPU that a console adds to each node of a DAG with many databases
    Nodes,
    /// Probes of 100 databases through two gateways: the console's CPU
    Probes,
    /// From a dead or frozen gateway or database to its name
    Faults,
}

#[derive(Debug, clap::Args)]
pub struct Options {
    /// What of it
    #[arg(value_enum, default_values = ["verdicts", "load", "nodes"])]
    parts: Vec<Part>,
    /// Databases of `load` and `nodes`
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u16).range(1..))]
    databases: u16,
    /// Open pages of `load`
    #[arg(long, default_value_t = 200)]
    pages: usize,
}

#[derive(Debug, Clone, Copy)]
enum Fault {
    Killed,
    Frozen,
    CutOff,
}

/// A DAG with roles. Fields are dropped in their order.
struct Stage {
    /// The same nodes, for the helpers of the process tests.
    secured: Secured,
    arena: Arena,
}

impl Stage {
    async fn up(folder: &Path, shape: &str, databases: usize) -> anyhow::Result<Self> {
        let arena = Arena::of(folder, Layout { tls: true, ..Layout::new(shape, 0, 0)? }).await?;
        let names: Vec<String> = (1..=databases).map(|number| format!("DB{number}")).collect();
        for names in names.chunks(50) {
            let words = ["db", "create", "--timeout", "120"].into_iter();
            arena.dagctl(&words.chain(names.iter().map(String::as_str)).collect::<Vec<_>>())?;
        }
        arena.dagctl(&["mailbox", "create", "ann@example.org", "--db", "DB1"])?;
        arena.dagctl(&["status", "--wait-healthy", "--timeout", "120"])?;
        let opened = LocalCluster::open(arena.cluster.folder())?;
        let secured = Secured(ScratchCluster::over(opened, tempfile::tempdir_in(folder)?)?);
        secured.grant(&format!("{PERSON}=operator"))?;
        Ok(Self { secured, arena })
    }

    /// A console, and a session that has seen it reach the nodes.
    fn console(&self, name: &str, has_history: bool) -> anyhow::Result<(Console, Browser)> {
        let mut console = Console::prepare(&self.secured, name)?;
        if has_history {
            history::fill(&console.directory(), &self.arena.cluster)?;
        }
        console.start()?;
        let browser = console.sign_in(PERSON)?.with_header("Accept-Encoding", "gzip");
        let is_well = |page: &_| reader::html(page).is_ok_and(|it| verdict(&it).0 == "well");
        browser.until("a healthy DAG", |it| it.get("/"), is_well)?;
        Ok((console, browser))
    }

    /// Each node's CPU during this time, in percent of a core.
    fn node_percent(&self, window: Duration) -> anyhow::Result<Vec<f64>> {
        let read = || -> anyhow::Result<Vec<Figures>> {
            let names = self.arena.cluster.names();
            names.iter().map(|name| Ok(Figures::of(self.arena.pid(name)?)?)).collect()
        };
        let (before, begin) = (read()?, Instant::now());
        std::thread::sleep(window);
        let used = read()?.into_iter().zip(before).map(|(after, before)| (after - before).cpu);
        Ok(used.map(|cpu| 100.0 * cpu.div_duration_f64(begin.elapsed())).collect())
    }
}

/// Measures the parts that the options name. `window` is the time over which CPU is measured.
pub async fn run(
    folder: &Path,
    options: &Options,
    window: Duration,
    report: &mut Report,
) -> anyhow::Result<()> {
    let network = OwnNetwork::enter()?;
    let mut add =
        |name: String, values: Vec<f64>| report.series(format!("Console, {name}"), values);
    if options.parts.contains(&Part::Verdicts) {
        for shape in ["two-site-witness", "two-site"] {
            for fault in [Fault::Killed, Fault::Frozen, Fault::CutOff] {
                lose_site(Stage::up(folder, shape, 2).await?, shape, fault, &network, &mut add)?;
            }
        }
    }
    if options.parts.contains(&Part::Probes) {
        let stage = Stage::up(folder, "many-databases", 100).await?;
        probing::cost(stage, window, &mut |name, values| {
            add(format!("probing 100 databases, {name}"), values)
        })?;
    }
    if options.parts.contains(&Part::Faults) {
        probing::faults(Stage::up(folder, "two-servers", 2).await?, &mut add)?;
    }
    if options.parts.contains(&Part::Load) {
        let stage = Stage::up(folder, "many-databases", options.databases.into()).await?;
        let prefix = format!("{} databases and {} pages", options.databases, options.pages);
        load(stage, options.pages, window, &mut |name, values| {
            add(format!("{prefix}, {name}"), values)
        })?;
    }
    if options.parts.contains(&Part::Nodes) {
        let stage = Stage::up(folder, "many-databases", options.databases.into()).await?;
        cost_to_nodes(&stage, window, &mut |name, values| {
            add(format!("{} databases, {name}", options.databases), values)
        })?;
    }
    Ok(())
}

/// Takes a figure's name with its unit, and its values.
type Add<'a> = &'a mut dyn FnMut(String, Vec<f64>) -> anyhow::Result<()>;

/// The state that an overview shows, as `dagctl` spells it in JSON, and whether its lead names the site alpha.
fn verdict(overview: &str) -> (String, bool) {
    let lead = overview.split_once("id=\"state\"").map_or("", |(_, rest)| rest);
    let lead = lead.split_once("</div>").map_or("", |(lead, _)| lead);
    let word = lead.split_once("</svg>").and_then(|(_, rest)| rest.split('<').next());
    let word = word.and_then(|word| word.split(" for ").next()).unwrap_or_default();
    (word.to_lowercase().replace(' ', "_"), lead.contains("alpha"))
}

/// The verdict is correct once it blames alpha and has the state that `dagctl status` gets from beta.
fn lose_site(
    mut stage: Stage,
    shape: &str,
    fault: Fault,
    network: &OwnNetwork,
    add: Add<'_>,
) -> anyhow::Result<()> {
    let (console, browser) = stage.console("console-beta", false)?;
    let screen = Readers::open(&browser, &["/"], true);
    let status = BETA.command(&stage.secured, "status -o json")?;
    let (cluster, begin) = (&mut stage.arena.cluster, Instant::now());
    match fault {
        Fault::Killed => cluster.kill_all(&ALPHA.names())?,
        Fault::Frozen => ALPHA.nodes.iter().try_for_each(|node| cluster.pause(node))?,
        Fault::CutOff => {
            let [a1, a2] = ALPHA.nodes.map(|node| cluster.node(node).map(|it| it.peers.ip()));
            // The console listens on an address of alpha, but calls the nodes from another.
            network.cut_off(&[a1?, a2?], console.address().port())?;
        }
    }
    let shown = loop {
        let (at, overview) = screen.wait(begin + PATIENCE, |it| verdict(it).1)?;
        let told: Value = serde_json::from_slice(
            &stage.secured.command_as("operator", &status).output()?.stdout,
        )?;
        let state = verdict(&overview).0;
        if state != "well" && told["verdict"]["state"] == state {
            break at;
        }
    };
    let seconds = shown.saturating_duration_since(begin).as_secs_f64();
    add(format!("{shape}, alpha {fault:?}: until the correct verdict, s"), vec![seconds])?;
    screen.close()?;
    if matches!(fault, Fault::Frozen) && shape == "two-site" {
        // A frozen node is the harder case, because connections to it neither fail nor respond.
        for (node, left) in [("b2", "one node left"), ("b1", "no node left")] {
            stage.arena.cluster.pause(node)?;
            add(
                format!("{left}, the others frozen: each page, ms"),
                response_times(&browser, &stage, "b1")?,
            )?;
        }
    }
    if matches!(fault, Fault::CutOff) {
        network.reconnect()?;
    }
    Ok(())
}

/// The slowest response of each page over five seconds, each on a new TLS connection. Plans and
/// searches come last, and may respond that they are working or that no node responds.
fn response_times(browser: &Browser, stage: &Stage, name: &str) -> anyhow::Result<Vec<f64>> {
    let node = format!("/nodes/{name}");
    let site = &stage.arena.cluster.node(name)?.site;
    let paths = [
        "/",
        "/databases",
        "/databases/DB1",
        &node,
        "/operations",
        "/timeline",
        "/graphs",
        "/mailboxes",
        "/readiness",
        "/operations/requests/00000000-0000-4000-8000-000000000000",
    ];
    let asking = [
        "/plan/switchover?database=DB1".to_owned(),
        format!("/plan/drain?node={name}"),
        format!("/plan/reseed?database=DB1&node={name}"),
        format!("/plan/activation?site={site}"),
    ];
    let search = |term| browser.post("/mailboxes", &[("q", term)]);
    let searches = ["ann@example.org", "4QUEUEID"];
    // Without any node, a search is refused before it gets an address.
    let address = |term| Ok(search(term)?.location().unwrap_or("/mailboxes").to_owned());
    let results = searches.map(address).into_iter().collect::<anyhow::Result<Vec<_>>>()?;
    let asking: Vec<String> = asking.into_iter().chain(results).collect();
    let mut slowest = vec![0.0_f64; paths.len() + asking.len() + 1];
    let begin = Instant::now();
    while begin.elapsed() < Duration::from_secs(5) {
        let mut places = slowest.iter_mut();
        let mut time = |request: &dyn Fn() -> anyhow::Result<Page>, statuses: &[u16]| {
            let asked = Instant::now();
            let page = request()?;
            let slowest = places.next().context("each request has a place")?;
            *slowest = slowest.max(asked.elapsed().as_secs_f64() * 1e3);
            ensure!(statuses.contains(&page.status), "{}: {}", page.status, reader::html(&page)?);
            Ok(())
        };
        paths.iter().try_for_each(|path| time(&|| browser.get(path), &[200]))?;
        asking.iter().try_for_each(|path| time(&|| browser.get(path), &[200, 202, 503]))?;
        time(&|| search(searches[0]), &[303, 503])?;
        std::thread::sleep(Duration::from_millis(250));
    }
    Ok(slowest)
}

fn load(mut stage: Stage, pages: usize, window: Duration, add: Add<'_>) -> anyhow::Result<()> {
    let (console, browser) = stage.console("console-beta", true)?;
    let pid = console.pid().context("the console runs")? as i32;
    ensure!(!console.log().contains("the history is incomplete"), "{}", console.log());
    let oldest = format!("/timeline?q={}", history::OLDEST);
    let asked = Instant::now();
    let found = reader::html(&browser.get(&oldest)?)?;
    add("search for the oldest events, ms".into(), vec![asked.elapsed().as_secs_f64() * 1e3])?;
    ensure!(found.contains(&format!("node {}", history::OLDEST)), "the history was not read");
    let paths: Vec<&str> = (0..pages).map(|at| *OTHER_PAGES.get(at % 10).unwrap_or(&"/")).collect();
    let crowd = Readers::open(&browser, &paths, false);
    std::thread::sleep(Duration::from_secs(3));
    let (start, begin, responses) = (Figures::of(pid)?, Instant::now(), crowd.responses());
    std::thread::sleep(window);
    let (used, took) = (Figures::of(pid)? - start, begin.elapsed());
    add("CPU of the console, % of a core".into(), vec![100.0 * used.cpu.div_duration_f64(took)])?;
    add(
        "updates a second".into(),
        vec![(crowd.responses() - responses) as f64 / took.as_secs_f64()],
    )?;
    add("compressed overview, KB".into(), vec![browser.get("/")?.bytes.len() as f64 / 1e3])?;
    let assets = ["/assets/console.css", "/assets/console.js", "/assets/icon.svg"];
    let assets = assets.iter().map(|path| Ok(browser.get(path)?.bytes.len()));
    add("compressed assets, KB".into(), vec![assets.sum::<anyhow::Result<usize>>()? as f64 / 1e3])?;
    time_changes(&stage, &browser, add)?;
    let anonymous = Figures::of(pid)?.anonymous_bytes as f64;
    add("memory of the console without its program's pages, MB".into(), vec![anonymous / 1e6])?;
    for (nodes, left) in [(&["n2", "n3"][..], "one node left"), (&["n1"], "no node left")] {
        nodes.iter().try_for_each(|node| stage.arena.cluster.kill(node))?;
        add(format!("{left}: each page, ms"), response_times(&browser, &stage, "n1")?)?;
    }
    let peak_bytes = cluster::node::peak_kib(pid as u32)? << 10;
    add("peak resident memory of the console, MB".into(), vec![peak_bytes as f64 / 1e6])?;
    crowd.close()
}

/// The nodes' own use of CPU varies by more than one console adds. Several consoles therefore run and are frozen in
/// turn, and each difference is divided by their number. Open pages cost the nodes nothing, so there are none.
fn cost_to_nodes(stage: &Stage, window: Duration, add: Add<'_>) -> anyhow::Result<()> {
    let start = |number| Ok(stage.console(&format!("console-{number}"), false)?.0);
    let consoles = (0..CONSOLES).map(start).collect::<anyhow::Result<Vec<Console>>>()?;
    let signal = |signal| consoles.iter().try_for_each(|console| console.signal(signal));
    let mut rounds = Vec::new();
    for _ in 0..ROUNDS {
        std::thread::sleep(SETTLING);
        let with = stage.node_percent(window)?;
        signal(Signal::STOP)?;
        let without = stage.node_percent(window / 2)?;
        signal(Signal::CONT)?;
        rounds.push((with, without));
    }
    let (alone, added, uncertainty): (Vec<_>, Vec<_>, Vec<_>) = (0..stage
        .arena
        .cluster
        .nodes()
        .len())
        .map(|node| {
            let shares = rounds.iter().map(|it| (it.0[node] - it.1[node]) / CONSOLES as f64);
            let (added, uncertainty) = mean(&shares.collect::<Vec<_>>());
            (mean(&rounds.iter().map(|it| it.1[node]).collect::<Vec<_>>()).0, added, uncertainty)
        })
        .collect();
    add("CPU of each node without a console, % of a core".into(), alone)?;
    add("CPU that one console adds to each node, % of a core".into(), added)?;
    add("half of its 95% confidence interval, % of a core".into(), uncertainty)
}

/// The mean of one value from each round, and half of its 95% confidence interval.
fn mean(values: &[f64]) -> (f64, f64) {
    let count = values.len() as f64;
    let mean = values.iter().sum::<f64>() / count;
    let variance = values.iter().map(|it| (it - mean).powi(2)).sum::<f64>() / (count - 1.0);
    (mean, T_95 * (variance / count).sqrt())
}

/// From the start of a command to its effect on open pages. A node knows of it a little later than that.
fn time_changes(stage: &Stage, browser: &Browser, add: Add<'_>) -> anyhow::Result<()> {
    let paths = ["/databases?q=extra", "/timeline"];
    let (screens, mut delays) =
        (paths.map(|path| Readers::open(browser, &[path], true)), paths.map(|_| Vec::new()));
    for number in 0..CHANGES {
        // Each change meets the polls at another phase.
        std::thread::sleep(Duration::from_millis(300 + 130 * number as u64));
        let (name, begin) = (format!("extra{number}"), Instant::now());
        stage.arena.dagctl(&["db", "create", &name])?;
        for (screen, delays) in screens.iter().zip(&mut delays) {
            let (at, _) = screen.wait(begin + PATIENCE, |page| page.contains(&name))?;
            delays.push(at.saturating_duration_since(begin).as_secs_f64());
        }
    }
    for (page, delays) in ["Databases", "Timeline"].iter().zip(delays) {
        add(format!("from starting `db create` to the page {page}, s"), delays)?;
    }
    screens.into_iter().try_for_each(Readers::close)
}
