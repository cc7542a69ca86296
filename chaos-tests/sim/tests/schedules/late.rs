//! The scenes of [`sim::late`], and the check of any scene with two seeds.

use sim::{late, panics};

pub fn holds(scene: fn(u64) -> Vec<String>) {
    panics::keep();
    let first = super::number("SIM_SEED", 1);
    for seed in first..first + 2 {
        let found = scene(seed);
        // The hook for panics of simulated nodes is silent.
        println!("seed {seed}: {found:#?}");
        assert!(found.is_empty());
    }
}

#[test]
fn a_pause_of_all_nodes_raises_no_term() {
    holds(late::paused);
}

#[test]
fn starved_nodes_raise_no_term() {
    holds(late::starved);
}

#[test]
fn late_nodes_keep_serving_and_raise_no_term() {
    holds(late::distant);
}

#[test]
fn reset_connections_raise_no_term() {
    holds(late::reset);
}

#[test]
fn a_crash_fails_over_at_once_and_a_power_cut_after_the_silence() {
    holds(late::crashed);
}

#[test]
fn a_candidate_waits_for_votes_that_slow_disks_delay() {
    holds(late::slow_votes);
}

#[test]
fn a_leader_whose_gate_reopens_after_a_reform_serves_nothing() {
    holds(late::reformed);
}
