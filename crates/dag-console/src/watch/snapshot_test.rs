//! Which answer is shown, and what is left when there is none.

use dag_admin::admin::Survey;
use dag_api::admin::v1::{NodeState, StateAge};

use super::*;
use crate::watch::sample::{self, contact, healthy, lineage, silenced, without_alpha};

fn shown_by(snapshot: &Snapshot) -> &str {
    &snapshot.best().unwrap().answered_by.as_ref().unwrap().name
}

fn aged(status: GetStatusResponse, age_ms: u64) -> GetStatusResponse {
    GetStatusResponse { age: Some(StateAge { age_ms, control_log_index: 0 }), ..status }
}

#[test]
fn the_latest_lineage_counts_then_contact_with_a_leader_then_the_leader() {
    let chosen = |responses| shown_by(&sample::snapshot(responses)).to_owned();
    assert_eq!(chosen((1..=5).map(|node| healthy(node, 1)).collect()), "b1");
    assert_eq!(chosen(vec![healthy(1, 1), aged(healthy(3, 1), 9_000)]), "a1");
    let activated = GetStatusResponse { lineage: lineage(2), ..aged(healthy(4, 1), 9_000) };
    assert_eq!(chosen(vec![healthy(3, 1), activated]), "b2");
    let starting = GetStatusResponse { starting: true, ..healthy(3, 1) };
    assert_eq!(chosen(vec![starting, aged(healthy(5, 1), 9_000)]), "w");
}

#[test]
fn the_choice_does_not_waver_between_equals_and_leaves_a_frozen_node() {
    let pair = |a1, a2| {
        [contact(1, Some(aged(healthy(1, 1), a1))), contact(2, Some(aged(healthy(2, 1), a2)))]
    };
    let first = sample::snapshot(vec![healthy(2, 1)]);
    let second = first.next(&pair(60_000, 60_700), Instant::now());
    assert_eq!(shown_by(&second), "a2");
    let (mut contacts, later) = (pair(0, 0), Instant::now() + Duration::from_millis(2_500));
    contacts[0].answer.as_mut().unwrap().confirmed = later;
    assert_eq!(shown_by(&second.next(&contacts, later)), "a1");
}

#[test]
fn a_node_of_another_dag_does_not_take_the_view_over() {
    let foreign =
        GetStatusResponse { dag_id: vec![9; 16].into(), lineage: lineage(5), ..healthy(3, 1) };
    let contacts = [contact(3, Some(foreign)), contact(1, Some(healthy(1, 1)))];
    let next = sample::snapshot(vec![healthy(1, 1)]).next(&contacts, Instant::now());
    assert_eq!((shown_by(&next), next.lineages().len()), ("a1", 1));
    assert_eq!(next.responders, ["a1"]);
}

#[test]
fn without_an_answer_the_last_state_stays_and_the_verdict_is_unknown() {
    let before = sample::snapshot(vec![without_alpha(3, 2)]);
    let empty = GetStatusResponse { state: NodeState::Unprovisioned.into(), ..Default::default() };
    for after in [silenced(&before), before.next(&[contact(3, Some(empty))], Instant::now())] {
        let after = silenced(&after);
        assert_eq!((after.is_live(), after.verdict.state), (false, State::Unknown));
        assert_eq!(after.last_verdict.as_ref().unwrap().state, State::Outage);
        assert_eq!((shown_by(&after), after.heard_ms), ("b1", before.heard_ms));
        assert_ne!(after.turn, before.turn);
    }
}

#[test]
fn a_saved_state_is_as_old_as_its_time() {
    let snapshot = Snapshot::at_start(Some((healthy(3, 1), now_ms() - 3_600_000)));
    assert!(!snapshot.is_live() && snapshot.age() >= Duration::from_secs(3_600));
    assert_eq!(snapshot.verdict.state, State::Unknown);
}

#[test]
fn only_a_node_that_is_expected_puts_the_dag_at_risk_by_its_silence() {
    for (is_expected, state) in [(true, State::AtRisk), (false, State::Well)] {
        let contacts =
            [contact(3, Some(healthy(3, 1))), Contact { is_expected, ..contact(1, None) }];
        let snapshot = Snapshot::at_start(None).next(&contacts, Instant::now());
        assert_eq!((snapshot.verdict.state, snapshot.unanswered.len()), (state, 1));
        assert!(!snapshot.verdict.summary.contains("command"), "{}", snapshot.verdict.summary);
    }
}

#[test]
fn the_verdict_is_that_of_dagctl() {
    let forked = GetStatusResponse { lineage: lineage(2), ..without_alpha(3, 1) };
    let mut serving = forked.clone();
    serving.databases[0].active_node = 3;
    for responses in [
        vec![without_alpha(3, 2), healthy(5, 2)],
        vec![without_alpha(3, 2), aged(healthy(1, 2), 9_000)],
        vec![healthy(3, 1), GetStatusResponse { rolled_back: true, ..healthy(2, 1) }],
        vec![forked, healthy(1, 1)],
        vec![serving, healthy(1, 1)],
    ] {
        let survey = Survey { responses: responses.clone(), unanswered: Vec::new() };
        assert_eq!(*sample::snapshot(responses).verdict, Verdict::of(&survey));
    }
}

#[test]
fn nodes_that_missed_an_activation_are_known_to_be_behind() {
    let activated = GetStatusResponse { lineage: lineage(2), ..healthy(3, 1) };
    let seen = sample::snapshot(vec![activated]);
    assert!(!seen.is_outdated());
    assert!(seen.next(&[contact(1, Some(healthy(1, 1)))], Instant::now()).is_outdated());
}

#[test]
fn a_risk_is_held_back_only_for_a_moment_after_a_handover() {
    let well = sample::snapshot(vec![healthy(3, 2)]);
    assert_eq!(well.verdict.state, State::Well);
    let mut failed = healthy(3, 2);
    let passive = failed.copies.iter_mut().rfind(|it| it.status() == CopyStatus::Healthy);
    passive.unwrap().set_status(CopyStatus::ServiceDown);
    let mut moved = failed.clone();
    moved.databases[0].active_node += 1;
    let mut unserved = moved.clone();
    unserved.databases[1].active_node = 0;
    let now = Instant::now();
    let state = |status| well.next(&[contact(3, Some(status))], now).verdict.state;
    assert_eq!([state(failed), state(unserved)], [State::AtRisk, State::Issue]);

    let contacts = [contact(3, Some(moved))];
    let held = well.next(&contacts, now).next(&contacts, now + HANDOVER / 2);
    assert_eq!(held.verdict.state, State::Well);
    assert_eq!(held.next(&contacts, now + HANDOVER).verdict.state, State::AtRisk);
}
