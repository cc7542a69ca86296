//! Probes with their default timing: what they cost, and how soon they name a fault.

use std::time::{Duration, Instant};

use anyhow::Context as _;
use cluster::console::{Console, Probed};
use local_cluster::figures::Figures;
use rustix::process::Signal;
use serde_json::Value;

use super::{Add, Stage};

const DEFAULTS: &str = "[probes]\ninterval = '30s'\nretry = '5s'\ntimeout = '10s'\n\
    [status_page]\nname = 'Mail'\nurl = 'https://status.example.org'\ndirectory = 'public'";
/// How often each fault of a gateway is timed.
const TRIALS: u64 = 3;

fn probed(secured: cluster::secured::Secured) -> anyhow::Result<Probed> {
    let mut probed = Probed::prepare(secured, 2)?;
    probed.console.set(DEFAULTS)?;
    probed.start().map(|()| probed)
}

/// Compares the console with one that runs at the same time and does not probe.
pub fn cost(stage: Stage, window: Duration, add: Add<'_>) -> anyhow::Result<()> {
    let Stage { arena: _arena, secured } = stage;
    let probed = probed(secured)?;
    let idle = Console::service(&probed.cluster, "console-idle", "")?;
    // The first round probes every database at once.
    std::thread::sleep(Duration::from_secs(10));
    let figures = |console: &Console| {
        anyhow::Ok(Figures::of(console.pid().context("the console runs")? as i32)?)
    };
    let cpu = |console: &Console| figures(console).map(|it| it.cpu);
    let count =
        || probed.console.metric("probe_duration_seconds_count{stage=\"read\"}").unwrap_or(0.0);
    let before = (count(), cpu(&probed.console)?, cpu(&idle)?);
    std::thread::sleep(window);
    let with = 100.0 * (cpu(&probed.console)? - before.1).div_duration_f64(window);
    let without = 100.0 * (cpu(&idle)? - before.2).div_duration_f64(window);
    add("successful probes a second".into(), vec![(count() - before.0) / window.as_secs_f64()])?;
    add("CPU of the console, % of a core".into(), vec![with])?;
    let memory = figures(&probed.console)?.resident_bytes as f64 / 1e6;
    add("resident memory of the console, MB".into(), vec![memory])?;
    add("CPU that probes add, % of a core".into(), vec![with - without])
}

/// A fault counts as named when the console's `/service.json` lists it.
pub fn faults(stage: Stage, add: Add<'_>) -> anyhow::Result<()> {
    let Stage { arena, secured } = stage;
    let mut probed = probed(secured)?;
    let until_named = |probed: &Probed, start: Instant, subject: &str| {
        let is_named = |it: &Value| it["faults"].to_string().contains(subject);
        probed.wait_for(subject, is_named).map(|_| start.elapsed().as_secs_f64())
    };
    for (words, signal) in [("dead", Signal::KILL), ("frozen", Signal::STOP)] {
        let mut seconds = Vec::new();
        for trial in 0..TRIALS {
            // The fault falls on different moments of the schedule.
            std::thread::sleep(Duration::from_secs(2 * trial));
            probed.gateways[0].signal(signal)?;
            seconds.push(until_named(&probed, Instant::now(), "gateway gateway-1")?);
            probed.gateways[0].kill();
            probed.gateways[0].start()?;
            probed.wait_good()?;
        }
        add(format!("until a {words} gateway is named, s"), seconds)?;
    }
    let names = arena.cluster.names();
    let start = Instant::now();
    names.iter().try_for_each(|node| arena.cluster.pause(node))?;
    let named = until_named(&probed, start, "DB1");
    names.iter().try_for_each(|node| arena.cluster.resume(node))?;
    add("until a frozen database is named, s".into(), vec![named?])
}
