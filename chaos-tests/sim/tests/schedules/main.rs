//! Simulated clusters in `make test`: schedules of seeds, saved schedules, and the same seed twice.
//!
//! `SIM_SCHEDULES` sets how many seeds are run (12 without it), `SIM_SEED` the first one.

mod late;
mod ledger;
mod parts;

use std::path::Path;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use sim::index_check::INDEX_HELPED;
use sim::panics;
use sim::run::run;
use sim::schedule::Schedule;
use sim::seeds::Counts;
use sim::world::CAUGHT_UP;

const JOBS: u64 = 2;
/// This many schedules must together reach every rare event. The release check runs them.
const COVERING_SCHEDULES: u64 = 40;
/// What each schedule must reach.
const SIMULATED_MS_MIN: u64 = 60_000;

fn number(name: &str, default: u64) -> u64 {
    std::env::var(name).ok().map_or(default, |text| text.parse().expect("a number"))
}

/// What many runs came to.
struct Runs {
    /// What was found, by seed.
    found: Vec<String>,
    /// How many runs proved too little.
    short: u64,
    /// How many runs saw a gate that a running node closed.
    lapsed: u64,
    /// How copies that were built from others fared.
    seeds: Counts,
    /// How often a copy with both forms of bodies caught up by difference.
    caught_up: u64,
    /// How many runs ended with an index that spared a search some reads.
    indexed: u64,
}

fn play(first: u64, count: u64) -> Runs {
    panics::keep();
    let next = AtomicU64::new(0);
    let short = AtomicU64::new(0);
    let lapsed = AtomicU64::new(0);
    let caught_up = AtomicU64::new(0);
    let indexed = AtomicU64::new(0);
    let found = Mutex::new(Vec::new());
    let seeds = Mutex::new(Counts::default());
    std::thread::scope(|scope| {
        for _ in 0..JOBS {
            scope.spawn(|| {
                loop {
                    let number = next.fetch_add(1, Ordering::Relaxed);
                    if number >= count {
                        return;
                    }
                    let schedule = Schedule::draw(first + number);
                    let outcome = run(&schedule, false);
                    let count = outcome.done.get(CAUGHT_UP).filter(|_| schedule.weather.compresses);
                    caught_up.fetch_add(count.copied().unwrap_or(0), Ordering::Relaxed);
                    let helped = outcome.done.get(INDEX_HELPED).is_some_and(|count| *count > 0);
                    indexed.fetch_add(u64::from(helped), Ordering::Relaxed);
                    let long = outcome.simulated_ms >= SIMULATED_MS_MIN;
                    assert!(long, "seed {} is over too early", first + number);
                    lapsed.fetch_add(u64::from(outcome.gates.0 > 0), Ordering::Relaxed);
                    {
                        let mut seeds = seeds.lock().unwrap();
                        *seeds = seeds.and(outcome.seeds);
                    }
                    if outcome.proves_too_little() {
                        short.fetch_add(1, Ordering::Relaxed);
                    } else if !outcome.is_good() {
                        let words = outcome.words().join("; ");
                        found.lock().unwrap().push(format!("seed {}: {words}", first + number));
                    }
                }
            });
        }
    });
    let (short, lapsed) = (short.into_inner(), lapsed.into_inner());
    let (found, seeds) = (found.into_inner().unwrap(), seeds.into_inner().unwrap());
    Runs {
        found,
        short,
        lapsed,
        seeds,
        caught_up: caught_up.into_inner(),
        indexed: indexed.into_inner(),
    }
}

#[test]
fn no_schedule_breaks_a_promise() {
    let (first, count) = (number("SIM_SEED", 1), number("SIM_SCHEDULES", 12));
    let Runs { mut found, short, lapsed, seeds, caught_up, indexed } = play(first, count);
    eprintln!("copies caught up by difference {caught_up} times");
    eprintln!("{indexed} of {count} runs searched through an index");
    if count >= COVERING_SCHEDULES {
        assert!(caught_up * 10 >= count, "too few catch-ups by difference in {count} runs");
        assert!(indexed * 2 >= count, "only {indexed} of {count} runs searched through an index");
        assert!(short <= count.div_ceil(50), "{short} of {count} runs proved too little");
        assert!(lapsed * 3 >= count, "a lease ended in {lapsed} of {count} runs only");
        // Faults that hit no copy in its middle prove nothing about it.
        assert!(seeds.finished * 2 >= count, "{seeds:?} in {count} runs");
        assert!(seeds.hit * 5 >= count && seeds.resumed * 10 >= count, "{seeds:?} in {count} runs");
    }
    // A run that proves too little does not count, so another one takes its place.
    let Runs { found: more, short: still_short, .. } = play(first + count, short);
    found.extend(more);
    // The hook for panics of simulated nodes is silent.
    eprintln!("{}", found.join("\n"));
    assert!(found.is_empty() && still_short == 0, "REPRODUCE: make sim SEED=<seed> N=1");
}

#[test]
fn the_same_seed_gives_the_same_trace_in_two_processes() {
    panics::keep();
    for seed in [3, 15] {
        let here = format!("{:016x}", run(&Schedule::draw(seed), false).trace);
        let other = Command::new(env!("CARGO_BIN_EXE_sim"))
            .args(["hash", "--seed", &seed.to_string()])
            .output()
            .expect("the simulator starts");
        assert_eq!(here, String::from_utf8_lossy(&other.stdout).trim(), "seed {seed}");
    }
}

/// All tasks of a process are numbered together, and a runtime that ends drops its own in an order that
/// follows from their numbers.
#[test]
fn what_runs_beside_it_changes_no_trace() {
    panics::keep();
    let other = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
    // Let go of by a test that fails, too: the other thread ends with it.
    let running = Arc::new(());
    let watched = Arc::downgrade(&running);
    std::thread::spawn(move || {
        while watched.strong_count() > 0 {
            other.block_on(async { tokio::spawn(async {}).await }).expect("it does nothing");
            // Others need the processor.
            std::thread::sleep(Duration::from_micros(100));
        }
    });
    let traces = [14, 92].map(|seed| [(); 2].map(|()| run(&Schedule::draw(seed), false).trace));
    assert!(traces.iter().all(|all| all.iter().all(|trace| *trace == all[0])), "{traces:x?}");
}

#[test]
fn a_failing_seed_is_made_smaller_and_can_be_replayed() {
    let out = tempfile::tempdir().expect("a folder");
    let run = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_sim"));
        let output = command.args(arguments).output().expect("the simulator starts");
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    };
    let seed = ["run", "--seed", "1", "--count", "1", "--keep-going", "--minimising-runs", "4"];
    let folder = out.path().to_str().expect("a plain path");
    let (good, text) =
        run(&[&seed[..], &["--plant", "LeaseFromReceipt", "--out", folder]].concat());
    assert!(!good, "{text}");
    let file = out.path().join("seed-1.json");
    let command = format!("REPRODUCE: sim replay {} --plant LeaseFromReceipt", file.display());
    assert!(text.lines().any(|line| line == command), "{command}\n{text}");
    let small = std::fs::read_to_string(&file).expect("a readable file");
    let small: Schedule = serde_json::from_str(&small).expect("a schedule");
    assert!(small.faults.len() < Schedule::draw(1).faults.len(), "{text}");
    let small = file.to_str().expect("a plain path");
    assert!(!run(&["replay", small, "--plant", "LeaseFromReceipt"]).0);
    assert!(run(&["replay", small]).0, "nothing is found without the fault");
}

#[test]
fn every_saved_schedule_holds_now() {
    panics::keep();
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../regress");
    let mut files: Vec<_> = std::fs::read_dir(&folder)
        .expect("the folder of saved schedules")
        .map(|entry| entry.expect("an entry").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "json"))
        .collect();
    files.sort();
    assert!(!files.is_empty(), "the saved schedules are not there");
    for file in files {
        let text = std::fs::read_to_string(&file).expect("a readable file");
        let schedule: Schedule = serde_json::from_str(&text).expect("a schedule");
        let outcome = run(&schedule, false);
        assert!(outcome.is_good(), "{}: {}", file.display(), outcome.words().join("; "));
    }
}

#[test]
fn a_control_leader_that_nobody_reaches_closes_no_gate_but_its_own() {
    panics::keep();
    for seed in 1..=3 {
        assert_eq!(sim::leases::unreached(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn timeouts_and_sites_change_safely_while_nodes_are_cut_off_and_lose_power() {
    panics::keep();
    for seed in 1..=2 {
        assert_eq!(sim::growth::timeouts(seed), Vec::<String>::new(), "seed {seed}");
        assert_eq!(sim::growth::site(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn clocks_that_drift_and_a_silent_site_open_no_second_gate() {
    panics::keep();
    for seed in 1..=3 {
        assert_eq!(sim::leases::drift(seed), Vec::<String>::new(), "seed {seed}");
        assert_eq!(sim::leases::silent_site(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn the_last_disk_acknowledges_no_mail() {
    panics::keep();
    assert_eq!(sim::holders::last_disk(1), Vec::<String>::new());
}

#[test]
fn a_sick_leader_gives_way_unless_every_copy_is_as_sick() {
    panics::keep();
    for seed in 1..=6 {
        assert_eq!(sim::sick::leader(seed), Vec::<String>::new(), "seed {seed}");
    }
    for seed in 1..=3 {
        assert_eq!(sim::sick::everyone(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn wall_clocks_that_jump_expire_nothing_and_leave_no_wrong_dates() {
    panics::keep();
    for seed in 1..=2 {
        assert_eq!(sim::clock_jumps::run(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn searches_agree_with_the_scan_through_power_cuts_corruption_and_moves() {
    panics::keep();
    let first = number("SIM_SEED", 1);
    let played = [0, 1, 2].map(|offset| sim::indexing::run(first + offset));
    println!("{played:#?}");
    assert!(played.iter().all(|run| run.findings.is_empty()));
    assert!(played.iter().all(|run| run.helped > 0 && run.with_tail > 0));
    assert!(played.iter().any(|run| run.merges > 0));
    assert!(played.iter().any(|run| run.corrupt_files > 0));
    assert_eq!(sim::indexing::run(first).trace, played[0].trace, "the scene is not deterministic");
}

#[test]
fn a_message_survives_whenever_one_copy_of_it_does() {
    panics::keep();
    let first = number("SIM_SEED", 1);
    for seed in first..first + number("SIM_SCHEDULES", 4) {
        assert_eq!(sim::bad_bodies::run(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn an_old_leader_with_a_slow_clock_answers_no_read() {
    panics::keep();
    for seed in 1..=3 {
        assert_eq!(sim::stale::run(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn a_disk_that_was_turned_back_elects_nobody_who_lacks_what_it_acknowledged() {
    panics::keep();
    for seed in 1..=3 {
        assert_eq!(sim::turned_back::run(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn a_node_that_was_away_hears_a_leader_whose_disk_was_replaced_meanwhile() {
    panics::keep();
    assert_eq!(sim::away::run(1), Vec::<String>::new());
}

#[test]
fn an_entry_of_an_unknown_type_stops_every_copy_that_meets_it() {
    panics::keep();
    for seed in 1..=3 {
        assert_eq!(sim::upgrade::run(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn a_bit_that_flips_on_its_way_to_a_new_copy_goes_no_further() {
    panics::keep();
    for seed in 1..=3 {
        assert_eq!(sim::flip::run(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn a_lossless_reform_keeps_the_uids_if_the_chosen_copy_loses_its_power() {
    late::holds(sim::interrupted::reform);
}

#[test]
fn a_retried_path_move_finds_its_operation() {
    late::holds(sim::interrupted::path_move);
}

#[test]
fn no_copy_minds_a_copy_of_another_generation() {
    panics::keep();
    for seed in 1..=3 {
        assert_eq!(sim::stray::run(seed), Vec::<String>::new(), "seed {seed}");
    }
}

#[test]
fn a_site_that_was_activated_over_comes_back_and_nothing_is_missing() {
    panics::keep();
    let played: Vec<_> = (1..=8).map(sim::lost_site::run).collect();
    assert!(played.iter().all(|run| run.findings.is_empty()), "{played:#?}");
    assert!(played.iter().any(|run| run.missing > 0), "nothing had to come back");
    for what in ["NOTHING", "AFTER", "no majority"] {
        assert!(played.iter().any(|run| run.seen.contains(what)), "{what}");
    }
}

#[test]
fn a_destroyed_site_takes_no_acknowledged_mail_with_it() {
    panics::keep();
    let played = [1, 2, 4, 15, 19, 20].map(sim::destroyed_site::run);
    assert!(played.iter().all(|run| run.findings.is_empty()), "{played:#?}");
    for has_witness in [false, true] {
        let is_cut = |run: &&sim::lost_site::Played| run.seen.contains("the link fails first");
        assert!(
            played.iter().filter(is_cut).any(|it| it.seen.contains("a witness") == has_witness)
        );
    }
}

#[test]
fn the_last_password_outlasts_a_lost_site() {
    panics::keep();
    let played: Vec<_> = (1..=4).map(sim::lost_site::with_accounts).collect();
    assert!(played.iter().all(|run| run.findings.is_empty()), "{played:#?}");
    assert!(played.iter().any(|run| run.seen.contains("an old password")), "nothing was lost");
}

#[test]
fn no_merge_of_parted_sites_gives_mail_to_another_person_or_drops_it() {
    panics::keep();
    // In the last one, both sites expunge a message permanently before the lost one sets a hold.
    let seeds = [1, 2, 3, 72];
    let played = seeds.map(sim::parted_sites::run);
    for (run, seed) in played.iter().zip(seeds) {
        println!("sim sites --owners --seed {seed}: {run:#?}");
        assert!(run.findings.is_empty());
    }
    for step in ["AddUser", "Swap", "Hold", "Grant", "Append", "Move", "Expunge"] {
        assert!(played.iter().any(|run| run.has_lost(step)), "{step}");
    }
    assert!(!played.iter().any(|run| run.has_lost("Purge")), "one site has purged alone");
    assert!(played.iter().any(|run| run.missing > 0), "nothing had to come back");
}

#[test]
fn no_redirect_is_lost_and_no_filtered_message_or_reply_is_doubled() {
    panics::keep();
    let played = [1, 2, 3].map(sim::filters::run);
    assert!(played.iter().all(|run| run.findings.is_empty()), "{played:#?}");
    for what in ["a move", "a power cut in a call", "a gateway dies before it settles"] {
        assert!(played.iter().any(|run| run.seen.contains(what)), "{what}");
    }
    assert!(played.iter().any(|run| run.missing > 0), "nothing had to come back");
}

#[test]
fn numbers_do_not_go_back_whichever_side_of_a_fork_is_chosen() {
    panics::keep();
    for seed in 1..=4 {
        let found = sim::lost_site::fork(seed);
        println!("seed {seed}: {found:?}");
        assert!(found.is_empty());
    }
}

#[test]
fn with_a_witness_that_votes_no_single_loss_stops_mail() {
    panics::keep();
    for seed in 1..=8 {
        let found = run(&sim::witness::draw(seed), false).words();
        println!("sim run --witness --seed {seed}: {found:?}");
        assert!(found.is_empty());
    }
}

#[test]
fn a_lone_server_continues_when_the_witness_fails_as_its_second_disk() {
    panics::keep();
    let schedule = sim::witness::of_losses(1, vec![sim::witness::Loss::SecondDiskFails(1)]);
    assert_eq!(run(&schedule, false).words(), [""; 0]);
}
