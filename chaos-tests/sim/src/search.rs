//! Runs many seeds, keeps the schedules of those that fail, and says what all of it came to.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use dag_types::Mutant;
use history::timeline;
use sim::minimise;
use sim::run::{Outcome, run};
use sim::schedule::Schedule;
use sim::seeds::Counts;
use sim::world::lock;

/// Between two lines that say how far it is.
const PROGRESS: Duration = Duration::from_secs(60);

/// Which seeds are run, and how.
pub struct Seeds {
    /// What makes a schedule of each.
    pub draw: fn(u64) -> Schedule,
    /// The first.
    pub first: u64,
    /// How many, at most.
    pub count: u64,
    /// No run begins after it.
    pub until: Option<Instant>,
    /// Goes on after a failing one.
    pub keep_going: bool,
    /// Runs that making one failing schedule smaller may take; 0 leaves it as it is.
    pub minimising_runs: usize,
    /// The fault that is planted.
    pub planted: Option<Mutant>,
}

/// What came of all runs so far.
#[derive(Default)]
struct Totals {
    runs: u64,
    failing: Vec<u64>,
    /// Good runs in which too few faults happened: they count for nothing.
    short: u64,
    simulated_ms: u64,
    requests: u64,
    faults: u64,
    /// Gates that running nodes closed under faults, in how many runs, and gates that opened.
    gates: (u64, u64, u64),
    /// Long operations that were carried through.
    done: BTreeMap<String, u64>,
    /// How copies that were built from others fared, and in how many runs any was.
    seeds: (Counts, u64),
    /// The least of one run.
    least: Option<(u64, usize)>,
    /// When a line last said how far it is.
    told: Option<Instant>,
}

impl Totals {
    fn add(&mut self, outcome: &Outcome) {
        self.runs += 1;
        self.simulated_ms += outcome.simulated_ms;
        self.requests += outcome.history.operations.len() as u64;
        self.faults += outcome.faults as u64;
        let (lapsed, lapsing, opened) = self.gates;
        let (now_lapsed, now_opened) = outcome.gates;
        self.gates =
            (lapsed + now_lapsed, lapsing + u64::from(now_lapsed > 0), opened + now_opened);
        for (kind, count) in &outcome.done {
            *self.done.entry(kind.clone()).or_default() += count;
        }
        let (seeds, with_seeds) = self.seeds;
        self.seeds = (seeds.and(outcome.seeds), with_seeds + u64::from(outcome.seeds.finished > 0));
        let (ms, faults) = self.least.unwrap_or((u64::MAX, usize::MAX));
        self.least = Some((ms.min(outcome.simulated_ms), faults.min(outcome.faults)));
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { simulated_ms, requests, faults, short, failing, .. } = self;
        let (ms, least) = self.least.unwrap_or_default();
        writeln!(
            f,
            "  {} simulated s ({ms} ms or more in each), {requests} requests, {faults} faults ({least} or more)",
            simulated_ms / 1000
        )?;
        let (lapsed, lapsing, opened) = self.gates;
        writeln!(f, "  gates: {lapsed} lapsed under faults, in {lapsing} runs; {opened} opened")?;
        let done = self.done.iter().map(|(kind, count)| format!("{count} {kind}"));
        writeln!(f, "  carried through: {}", done.collect::<Vec<_>>().join(", "))?;
        let (Counts { begun, finished, resumed, changed, hit, flipped }, with_seeds) = self.seeds;
        writeln!(
            f,
            "  seeds: {begun} begun, {finished} finished in {with_seeds} runs, {resumed} resumed, {changed} \
             from another source, {hit} faults in their middle, {flipped} bits flipped"
        )?;
        write!(f, "  {short} more with too few faults, {} failing {failing:?}", failing.len())
    }
}

/// Runs them; whether none failed.
pub fn search(seeds: &Seeds, jobs: usize, out: &Path) -> anyhow::Result<bool> {
    if jobs == 0 {
        bail!("at least one job is needed");
    }
    let (began, totals) = (Instant::now(), Mutex::new(Totals::default()));
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    std::thread::scope(|scope| {
        let job = || {
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                let over = seeds.until.is_some_and(|until| Instant::now() > until);
                if number >= seeds.count || over || stop.load(Ordering::Relaxed) {
                    return Ok(());
                }
                if !is_good(seeds.first + number, seeds, &totals, out)? && !seeds.keep_going {
                    stop.store(true, Ordering::Relaxed);
                }
            }
        };
        let jobs: Vec<_> = (0..jobs).map(|_| scope.spawn(job)).collect();
        let ended =
            jobs.into_iter().map(|job| job.join().unwrap_or_else(|_| bail!("a job panicked")));
        ended.collect::<anyhow::Result<()>>()
    })?;
    let mut totals = lock(&totals);
    totals.failing.sort_unstable();
    let seconds = began.elapsed().as_secs_f64();
    let rate = totals.runs as f64 / seconds * 60.0;
    println!("{} schedules in {seconds:.1} s ({rate:.0} a minute)\n{totals}", totals.runs);
    Ok(totals.failing.is_empty())
}

fn is_good(seed: u64, seeds: &Seeds, totals: &Mutex<Totals>, out: &Path) -> anyhow::Result<bool> {
    let schedule = (seeds.draw)(seed);
    let outcome = run(&schedule, false);
    if outcome.proves_too_little() {
        lock(totals).short += 1;
        println!("seed {seed} counts for nothing: {}", outcome.words().join("; "));
        return Ok(true);
    }
    {
        let mut totals = lock(totals);
        totals.add(&outcome);
        totals.failing.extend((!outcome.is_good()).then_some(seed));
        if totals.told.get_or_insert_with(Instant::now).elapsed() >= PROGRESS {
            totals.told = Some(Instant::now());
            println!("{} schedules so far, {} failing", totals.runs, totals.failing.len());
        }
    }
    if outcome.is_good() {
        return Ok(true);
    }
    println!("seed {seed}: {}", outcome.words().join("\n  "));
    // Whoever ends the search while it is made smaller has the whole one.
    keep(&schedule, &out.join(format!("seed-{seed}-whole.json")))?;
    if seeds.minimising_runs == 0 {
        return Ok(false);
    }
    let kind = outcome.kind().context("a failing run has a finding")?;
    let small = minimise::minimise(&schedule, &kind, seeds.minimising_runs);
    let file = out.join(format!("seed-{seed}.json"));
    keep(&small, &file)?;
    // In one piece, beside whatever another job says.
    let words = in_words(seed, &small, &run(&small, false));
    let plant = seeds.planted.map(|mutant| format!(" --plant {mutant:?}")).unwrap_or_default();
    println!("{words}REPRODUCE: sim replay {}{plant}", file.display());
    Ok(false)
}

/// The default of [`Seeds::minimising_runs`].
pub const MINIMISING_RUNS: usize = 60;

/// Stores a schedule, so that it outlives the version that drew it.
fn keep(schedule: &Schedule, file: &Path) -> anyhow::Result<()> {
    let folder = file.parent().unwrap_or(Path::new("."));
    fs::create_dir_all(folder).with_context(|| format!("make {}", folder.display()))?;
    fs::write(file, serde_json::to_string_pretty(schedule)?)
        .with_context(|| format!("write {}", file.display()))
}

/// A schedule that was made smaller, and what of its history breaks a rule.
fn in_words(seed: u64, schedule: &Schedule, outcome: &Outcome) -> String {
    let mut words = format!("seed {seed} made smaller, with {} faults:\n", schedule.faults.len());
    for planned in &schedule.faults {
        let _ = writeln!(words, "  {planned}");
    }
    for violation in outcome.report.iter().flat_map(|report| report.violations()) {
        let part = history::minimise::minimise(&outcome.history, violation);
        words.push_str(&timeline::draw(&outcome.history, &part));
    }
    words
}
