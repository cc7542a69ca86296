//! When a control leader gives way because nobody reaches it, and when that would help nobody.
//! The leader is node 1.

use super::*;
use crate::granter::tests::registry;

const TIMES: LeaseTimes = LeaseTimes::DEFAULT;
/// The witness, which no registry names.
const WITNESS: u64 = 5;

/// Other voters: those that answer what the leader sends, and those that do not any more.
fn voters<const A: usize, const S: usize>(answer: [u64; A], silent: [u64; S]) -> Vec<Voter> {
    let lately = Some(Millis(100));
    let long_ago = [None, Some(TIMES.control_election_max)];
    let answer = answer.map(|id| Voter { node: NodeId(id), answered: lately });
    let silent = silent.map(|id| Voter { node: NodeId(id), answered: long_ago[id as usize % 2] });
    answer.into_iter().chain(silent).collect()
}

/// After how many rounds without a word the leader gives way, if it does within a minute.
fn gives_way(others: &[Voter], registry: &Registry) -> Option<u64> {
    let mut hearing = Hearing::default();
    (0..60_000 / TIMES.renewal.0).find(|_| hearing.ask(&TIMES, others, registry).is_some())
}

#[test]
fn a_control_leader_that_is_answered_and_hears_nobody_gives_way_after_half_a_lease() {
    let rounds = gives_way(&voters([2, 3, 4, WITNESS], []), &registry());
    assert_eq!(rounds.map(|rounds| rounds * TIMES.renewal.0), Some(TIMES.lease.0 / 2));
}

#[test]
fn half_a_lease_is_enough_for_the_next_leader_before_any_other_gate_closes() {
    for by in [1, 2, 4, 5, 10] {
        let times = LeaseTimes::scaled_down(by);
        // A round after half a lease; the promise to the old leader, and a timeout; the next renewal.
        let later = times.lease.0 / 2 + times.renewal.0 + 2 * times.control_election_max.0;
        assert!(later + times.renewal.0 <= times.lease.0, "{times:?}");
    }
}

#[test]
fn one_word_of_another_node_is_enough_to_stay() {
    let (others, registry) = (voters([2, 3, 4, WITNESS], []), registry());
    let mut hearing = Hearing::default();
    for round in 0..100 {
        if round % 8 == 0 {
            hearing.heard();
        }
        assert_eq!(hearing.ask(&TIMES, &others, &registry), None);
    }
}

#[test]
fn a_leader_whose_peers_are_down_stays() {
    let registry = registry();
    for others in [
        // The only data node of a DAG, alone or with a witness.
        voters([], []),
        voters([WITNESS], []),
        // After a loss of power, and half of a site of two with the witness.
        voters([], [2, 3, 4, WITNESS]),
        voters([WITNESS], [2]),
    ] {
        assert_eq!(gives_way(&others, &registry), None, "{others:?}");
    }
}

#[test]
fn a_leader_without_which_no_other_can_be_elected_stays() {
    assert_eq!(gives_way(&voters([2, WITNESS], [3, 4]), &registry()), None);
    assert!(gives_way(&voters([2, 3, WITNESS], [4]), &registry()).is_some());
}

#[test]
fn a_leader_whose_peers_may_serve_nothing_stays() {
    let mut registry = registry();
    registry.sites[1].started = false;
    assert_eq!(gives_way(&voters([3, 4, WITNESS], [2]), &registry), None);
    assert!(gives_way(&voters([2, 3, WITNESS], [4]), &registry).is_some());
}

#[test]
fn whoever_gave_way_says_why_until_it_hears_another_node() {
    let (others, registry) = (voters([2, 3, WITNESS], [4]), registry());
    let mut hearing = Hearing::default();
    while hearing.ask(&TIMES, &others, &registry).is_none() {}
    // Neither at once again, nor forgotten where it takes office once more.
    assert_eq!(hearing.ask(&TIMES, &others, &registry), None);
    hearing.take_office();
    let words = hearing.gave_way().expect("nobody was heard since").words();
    assert!(words.contains("no requests for 4000 ms, although 2, 3, 5 responded"), "{words}");
    hearing.heard();
    assert_eq!(hearing.gave_way(), None);
}
