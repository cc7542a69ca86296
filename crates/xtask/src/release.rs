//! The release check: every test, search, client and package check on one commit, in slices that can be resumed.

mod checkout;
mod execution;
mod ledger;
mod plan;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::num::NonZeroUsize;
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};

use self::ledger::{Entry, Ledger, Outcome, State};
use self::plan::{Plan, Unit};
use crate::needs::MissingNeeds;
use crate::process::{command, output};
use crate::{passed, suite};

/// Which units to run, and for how long.
#[derive(clap::Args)]
pub struct Options {
    /// Run only the units whose name contains one of these.
    only: Vec<String>,
    /// Start nothing new after this time. With 0, only the report is printed.
    #[arg(long, default_value_t = 45)]
    minutes: u32,
    /// Run only the units of one family of crates.
    #[arg(long)]
    family: Option<String>,
    /// Run only this many units, those that have gone longest without a pass.
    #[arg(long)]
    oldest: Option<NonZeroUsize>,
    /// How many waiting tests run at a time.
    #[arg(long, default_value = "3")]
    jobs: NonZeroUsize,
    /// Record why this flaky unit failed, and run nothing.
    #[arg(long, requires = "because")]
    explain: Option<String>,
    /// The explanation.
    #[arg(long, env = "BECAUSE")]
    because: Option<String>,
}

/// Returns whether every selected unit has passed on the current commit, apart from the expected failures.
pub fn run(options: &Options) -> anyhow::Result<bool> {
    let end = Instant::now() + Duration::from_secs(60) * options.minutes;
    let commit = checkout::clean_commit()?;
    let plan = Plan::read()?;
    if let Some(family) = &options.family {
        let known = plan.families.keys();
        ensure!(
            plan.families.contains_key(family),
            "`{family}` is not a family; use one of {known:?}"
        );
    }
    let home = std::path::absolute(passed::cache()?.join("release-check"))?;
    let results = home.join(&commit);
    let lock = fs::create_dir_all(&results)
        .and_then(|()| File::create(home.join("lock")))
        .with_context(|| format!("cannot write to {}; set HOLDFAST_CACHE", home.display()))?;
    lock.try_lock().context("another release check is running; wait for it to end")?;
    execution::wait_for_earlier_scripts(&results)?;
    let mut ledger = Ledger::open(&home.join("ledger.jsonl"), &commit)?;
    if let (Some(unit), Some(because)) = (&options.explain, &options.because) {
        ensure!(ledger.state(unit) == State::Flaky, "{unit} is not a flaky unit of {commit}");
        ensure!(!because.trim().is_empty(), "the explanation is empty; say why {unit} failed");
        ledger.append(Entry::new(unit, Outcome::Explained, because))?;
        return Ok(true);
    }

    // This names everything that is missing before the long build starts.
    output(&mut command("tools/needs missing"))?;
    ensure!(suite::has_nextest(), "cargo-nextest is missing; run: make test-tools");
    if !checkout::enter_and_build(&home, &commit, &plan, end)? {
        println!("The time is up, and {commit} is not built yet. Call again to continue.");
        return Ok(false);
    }
    let mut units = plan.units()?;
    let total = units.len();
    suite::select(&mut units, &options.only, |unit| &unit.name)?;
    units.retain(|unit| options.family.as_ref().is_none_or(|family| unit.family == *family));
    let missing = MissingNeeds::among(units.iter().flat_map(|unit| &unit.needs))?;
    if let Some(count) = options.oldest {
        units.sort_by_cached_key(|unit| ledger.last_pass(&unit.name).map(|pass| pass.time));
        // Units that cannot run here stay the oldest, so they are reported but not counted.
        let runnable = (1..).zip(&units).filter(|(_, unit)| missing.first(&unit.needs).is_none());
        let end = runnable.map(|(end, _)| end).nth(count.get() - 1);
        units.truncate(end.unwrap_or(total));
    }
    ensure!(!units.is_empty(), "no unit matches all of the given conditions");

    let due = due_units(&plan, &mut units, &missing, &mut ledger)?;
    let slice = execution::Slice {
        results: &results,
        end,
        jobs: options.jobs.get(),
        free_gib: plan.free_gib,
    };
    slice.run(&due, &mut ledger)?;
    println!("\nCommit {commit}, {} of {total} units. Results: {}", units.len(), results.display());
    Ok(report(&plan, &units, &ledger))
}

/// Records the units that cannot run here as skipped, and returns the others that still have to run, in order.
fn due_units<'a>(
    plan: &Plan,
    units: &'a mut [Unit],
    missing: &MissingNeeds,
    ledger: &mut Ledger,
) -> anyhow::Result<Vec<&'a Unit>> {
    const DAY: u64 = 86_400;
    let mut due = Vec::new();
    for unit in units {
        let state = ledger.state(&unit.name);
        let is_expected = state == State::Failed && plan.expected_failures.contains_key(&unit.name);
        if is_expected || matches!(state, State::Passed | State::Flaky) {
            continue;
        }
        if let Some(need) = missing.first(&unit.needs) {
            ledger.append(Entry::new(&unit.name, Outcome::Skipped, &format!("needs {need}")))?;
            continue;
        }
        let pass = ledger.last_pass(&unit.name);
        unit.waits &= pass.is_none_or(|pass| pass.cpu_seconds < pass.wall_seconds * 0.5 + 2.0);
        // Whatever keeps failing or skipping goes last, or it could use up every slice.
        let is_stuck = state == State::Skipped || ledger.failures(&unit.name) > 1;
        // Within a day, waiting tests stay together, so that they can run side by side.
        let age = pass.map(|pass| pass.time / DAY);
        due.push(((is_stuck, !ledger.has_failed_last(&unit.name), age, !unit.waits), &*unit));
    }
    due.sort_by_key(|(order, _)| *order);
    Ok(due.into_iter().map(|(_, unit)| unit).collect())
}

fn report(plan: &Plan, units: &[Unit], ledger: &Ledger) -> bool {
    let (mut counts, mut expected) = (BTreeMap::new(), 0);
    for Unit { name, .. } in units {
        let state = ledger.state(name);
        *counts.entry(state).or_insert(0) += 1;
        if let Some(why) = plan.expected_failures.get(name) {
            println!("Expected to fail: {name} ({state:?}). {why}");
            expected += usize::from(state == State::Failed);
        }
        match state {
            State::Failed | State::Flaky => {
                println!("{state:?}: {name}: {}", ledger.detail(name, Outcome::Failed));
            }
            State::Skipped => {
                println!("Skipped: {name}: {}", ledger.detail(name, Outcome::Skipped))
            }
            State::Passed | State::Pending => {}
        }
    }
    let [passed, failed, flaky, skipped, pending] =
        [State::Passed, State::Failed, State::Flaky, State::Skipped, State::Pending]
            .map(|state| counts.get(&state).copied().unwrap_or(0));
    if flaky > 0 {
        println!("Explain a flaky unit with: make release-check EXPLAIN=UNIT BECAUSE='the cause'");
    }
    if pending > 0 {
        println!("The time is up. Call again to continue.");
    }
    println!(
        "{passed} passed, {failed} failed ({expected} expected), {flaky} flaky, {skipped} skipped, {pending} not run"
    );
    passed + expected == units.len()
}
