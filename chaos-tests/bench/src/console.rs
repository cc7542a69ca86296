//! The web console as a service with TLS: how soon it shows the truth, and what it costs.

mod reader;

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use cluster::console::{Browser, Console};
use cluster::secured::Secured;
use cluster::sites::{ALPHA, BETA};
use rustix::process::Signal;
use serde_json::Value;
use testkit::LocalCluster;
use testkit::figures::Figures;
use testkit::scratch::ScratchCluster;

use self::reader::Readers;
use crate::arena::{Arena, Layout};
use crate::report::{Line, Report};
use crate::series::Series;
use crate::slow_link::OwnNetwork;

const PATIENCE: Duration = Duration::from_secs(90);
const PERSON: &str = "on-call";
/// Changes whose way to the screen is timed.
const CHANGES: usize = 7;
/// Comparisons of the nodes' CPU with and without the console.
const ROUNDS: usize = 5;
/// Of ten open pages, these are not overviews.
const OTHER_PAGES: [&str; 3] = ["/databases", "/graphs", "/timeline"];

/// What is measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Part {
    /// From a site that is killed, frozen or cut off to the correct verdict, with a witness and without
    Verdicts,
    /// Many databases and open pages: CPU, memory, sizes, delays, and responses when nodes are lost
    Load,
}

#[derive(Debug, clap::Args)]
pub struct Options {
    /// What of it
    #[arg(value_enum, default_values = ["verdicts", "load"])]
    parts: Vec<Part>,
    /// Databases of `load`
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
    fn console(&self) -> anyhow::Result<(Console, Browser)> {
        let console = Console::service(&self.secured, "console-beta", "")?;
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
    let mut add = |name: String, values: Vec<f64>| {
        report.add(Line::Series(Series { name: format!("Console, {name}"), values }))
    };
    if options.parts.contains(&Part::Verdicts) {
        for shape in ["two-site-witness", "two-site"] {
            for fault in [Fault::Killed, Fault::Frozen, Fault::CutOff] {
                lose_site(Stage::up(folder, shape, 2).await?, shape, fault, &network, &mut add)?;
            }
        }
    }
    if options.parts.contains(&Part::Load) {
        let stage = Stage::up(folder, "many-databases", options.databases.into()).await?;
        let prefix = format!("{} databases and {} pages", options.databases, options.pages);
        load(stage, options.pages, window, &mut |name, values| {
            add(format!("{prefix}, {name}"), values)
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
    let (console, browser) = stage.console()?;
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
            cluster.pause(node)?;
            add(
                format!("{left}, the others frozen: each page, ms"),
                response_times(&browser, "b1")?,
            )?;
        }
    }
    if matches!(fault, Fault::CutOff) {
        network.reconnect()?;
    }
    Ok(())
}

/// The slowest response of each page over five seconds, each on a new TLS connection.
fn response_times(browser: &Browser, node: &str) -> anyhow::Result<Vec<f64>> {
    let node = format!("/nodes/{node}");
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
    ];
    let (mut slowest, begin) = (paths.map(|_| 0.0_f64), Instant::now());
    while begin.elapsed() < Duration::from_secs(5) {
        for (path, slowest) in paths.iter().zip(&mut slowest) {
            let asked = Instant::now();
            let page = browser.get(path)?;
            *slowest = slowest.max(asked.elapsed().as_secs_f64() * 1e3);
            ensure!(page.is_ok(), "{path} responds with {}", page.status);
        }
        std::thread::sleep(Duration::from_millis(250));
    }
    Ok(slowest.into())
}

fn load(mut stage: Stage, pages: usize, window: Duration, add: Add<'_>) -> anyhow::Result<()> {
    let (console, browser) = stage.console()?;
    let pid = console.pid().context("the console runs")? as i32;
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
    add("peak resident memory of the console, MB".into(), vec![peak_bytes(pid)? / 1e6])?;
    let anonymous = Figures::of(pid)?.anonymous_bytes as f64;
    add("memory of the console without its program's pages, MB".into(), vec![anonymous / 1e6])?;
    cost_to_nodes(&stage, &console, window / 8, add)?;
    for (nodes, left) in [(&["n2", "n3"][..], "one node left"), (&["n1"], "no node left")] {
        nodes.iter().try_for_each(|node| stage.arena.cluster.kill(node))?;
        add(format!("{left}: each page, ms"), response_times(&browser, "n1")?)?;
    }
    crowd.close()
}

/// The nodes' own use of CPU comes in bursts that are larger than the console's share. Each round therefore compares
/// two adjacent windows, one of them with the console frozen, and each node gets the median of its rounds.
fn cost_to_nodes(
    stage: &Stage,
    console: &Console,
    window: Duration,
    add: Add<'_>,
) -> anyhow::Result<()> {
    let (mut alone, mut added) = (Vec::new(), Vec::new());
    for _ in 0..ROUNDS {
        let with = stage.node_percent(window)?;
        console.signal(Signal::STOP)?;
        let without = stage.node_percent(window)?;
        console.signal(Signal::CONT)?;
        added.push(with.iter().zip(&without).map(|(with, without)| with - without).collect());
        alone.push(without);
        // The console catches up first.
        std::thread::sleep(Duration::from_secs(2));
    }
    let medians = |rounds: Vec<Vec<f64>>| {
        let median = |node: usize| {
            let mut values: Vec<f64> = rounds.iter().map(|round| round[node]).collect();
            values.sort_by(f64::total_cmp);
            values[ROUNDS / 2]
        };
        (0..rounds[0].len()).map(median).collect()
    };
    add("CPU of each node without a console, % of a core".into(), medians(alone))?;
    add("CPU that the console adds to each node, % of a core".into(), medians(added))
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

fn peak_bytes(pid: i32) -> anyhow::Result<f64> {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("VmHWM")?;
    Ok(line.trim_end_matches("kB").trim().parse::<f64>()? * 1_024.0)
}
