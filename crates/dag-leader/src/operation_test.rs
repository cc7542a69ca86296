use active_manager::control::StepRecord;
use active_manager::course::UNDO;

use super::super::reform::ReformStep;
use super::super::remove_node::LeaveStep;
use super::super::switchover::{Cause, MoveStep};
use super::*;
use crate::balance::{Evacuate, Rebalance, ToSite};
use crate::move_path::Paths;
use crate::reform::Reform;
use crate::remove_node::Leave;
use crate::switchover::Move;

fn planned(voters: &[u64]) -> Move {
    Move {
        request: "r".into(),
        database: 16,
        name: "DB1".into(),
        from: 1,
        to: 3,
        voters: voters.to_vec(),
        earlier_voters: vec![1, 2, 3],
        cause: Cause::Operator,
        acknowledged: false,
        token: String::new(),
    }
}

/// A record with these steps: number, words, and whether it succeeded; none: it has no answer yet.
pub(crate) fn record(state: OperationState, steps: &[(u32, &str, Option<bool>)]) -> Operation {
    let step = |(step, what, ended): &(u32, &str, Option<bool>)| StepRecord {
        step: *step,
        term: 5,
        what: (*what).to_owned(),
        ended_ms: u64::from(ended.is_some()),
        succeeded: ended.unwrap_or_default(),
        outcome: "because".into(),
        ..StepRecord::default()
    };
    let steps = steps.iter().map(step).collect();
    Operation { operation: 7, state: state.into(), steps, ..Operation::default() }
}

fn send(number: u32, step: MoveStep, undoes: bool) -> Next<MoveStep> {
    Next::Send { number, step, undoes }
}

pub(crate) const RUNNING: OperationState = OperationState::Running;
pub(crate) const CANCELLING: OperationState = OperationState::Cancelling;

#[test]
fn a_move_to_another_site_changes_its_voters_before_its_leader() {
    let plan = planned(&[3, 4, 1]);
    let voters = MoveStep::Voters(vec![3, 4, 1]);
    assert_eq!(plan.course(&record(RUNNING, &[])), send(1, voters.clone(), false));
    // A later leader sends the same step again, under the same number.
    let open = record(RUNNING, &[(1, "make", None)]);
    assert_eq!(plan.course(&open), send(1, voters, false));
    let one = record(RUNNING, &[(1, "make", Some(true))]);
    assert_eq!(plan.course(&one), send(2, MoveStep::Transfer(3), false));
    let both = record(RUNNING, &[(1, "make", Some(true)), (2, "hand", Some(true))]);
    assert!(matches!(plan.course(&both), Next::End { state: OperationState::Done, .. }));
}

#[test]
fn what_failed_half_way_is_taken_back_before_it_is_called_failed() {
    let plan = planned(&[3, 4, 1]);
    let back = MoveStep::Voters(vec![1, 2, 3]);
    let failed = [(1, "make", Some(true)), (2, "hand", Some(false))];
    assert_eq!(plan.course(&record(RUNNING, &failed)), send(3, back.clone(), true));
    let undoing = [failed[0], failed[1], (3, "undo: make", None)];
    assert_eq!(plan.course(&record(RUNNING, &undoing)), send(3, back, true));
    let undone = [failed[0], failed[1], (3, "undo: make", Some(true))];
    let end = Next::End { state: OperationState::Failed, outcome: "because".into() };
    assert_eq!(plan.course(&record(RUNNING, &undone)), end);
    let at_once = record(RUNNING, &[(1, "make", Some(false))]);
    assert_eq!(plan.course(&at_once), end);
}

#[test]
fn a_cancelled_move_goes_back_and_one_that_is_done_stays_done() {
    let plan = planned(&[3, 4, 1]);
    let nothing = record(CANCELLING, &[]);
    assert!(matches!(plan.course(&nothing), Next::End { state: OperationState::Cancelled, .. }));
    let half = record(CANCELLING, &[(1, "make", Some(true))]);
    assert_eq!(plan.course(&half), send(2, MoveStep::Voters(vec![1, 2, 3]), true));
    // The step that is under way is awaited first.
    let open = record(CANCELLING, &[(1, "make", Some(true)), (2, "hand", None)]);
    assert_eq!(plan.course(&open), send(2, MoveStep::Transfer(3), false));
    let done = record(CANCELLING, &[(1, "make", Some(true)), (2, "hand", Some(true))]);
    assert!(matches!(plan.course(&done), Next::End { state: OperationState::Done, .. }));
}

fn leave() -> Leave {
    Leave {
        with_site: false,
        request: "r".into(),
        node: 4,
        name: "b2".into(),
        voters: vec![1, 3, 5],
        earlier_voters: vec![1, 2, 3, 4, 5],
    }
}

#[test]
fn a_node_leaves_list_votes_directory_and_record_in_this_order() {
    let plan = leave();
    let next = |steps: &[(u32, &str, Option<bool>)]| plan.course(&record(RUNNING, steps));
    let sends = |number, step| Next::Send { number, step, undoes: false };
    let mut steps = Vec::new();
    let voters = LeaveStep::Voters(vec![1, 3, 5]);
    let row = [LeaveStep::Retire, voters, LeaveStep::Directory, LeaveStep::Remove];
    for (number, step) in (1..).zip(row) {
        assert_eq!(next(&steps), sends(number, step.clone()));
        steps.push((number, "some words", None));
        assert_eq!(next(&steps), sends(number, step), "a later leader goes on with it");
        steps.pop();
        steps.push((number, "some words", Some(true)));
    }
    assert!(matches!(next(&steps), Next::End { state: OperationState::Done, .. }));
    let learner = Leave { voters: Vec::new(), ..leave() };
    let listed = record(RUNNING, &[(1, "some words", Some(true))]);
    assert_eq!(learner.course(&listed), sends(2, LeaveStep::Directory));
}

#[test]
fn a_departure_that_fails_half_way_is_taken_back_the_failed_step_too() {
    let plan = leave();
    let back = |number, step| Next::Send { number, step, undoes: true };
    let late = [(1, "take", Some(false))];
    assert_eq!(plan.course(&record(RUNNING, &late)), back(2, LeaveStep::Stay));
    let mut steps = vec![(1, "take", Some(true)), (2, "make", Some(false))];
    let all = LeaveStep::Voters(vec![1, 2, 3, 4, 5]);
    assert_eq!(plan.course(&record(RUNNING, &steps)), back(3, all));
    steps.push((3, "undo: make", Some(true)));
    assert_eq!(plan.course(&record(RUNNING, &steps)), back(4, LeaveStep::Stay));
    steps.push((4, "undo: leave", Some(true)));
    let end = Next::End { state: OperationState::Failed, outcome: "because".into() };
    assert_eq!(plan.course(&record(RUNNING, &steps)), end);
    let cancelled = record(CANCELLING, &[(1, "take", Some(true))]);
    assert_eq!(plan.course(&cancelled), back(2, LeaveStep::Stay));
    for (step, undoes) in [(LeaveStep::Stay, true), (LeaveStep::Retire, false)] {
        assert_eq!(plan.step_words(&step, undoes).starts_with(UNDO), undoes);
    }
}

fn reform() -> Reform {
    Reform {
        salvage: String::new(),
        verifies: false,
        request: "r".into(),
        database: 16,
        name: "DB1".into(),
        generation: 1,
        node: 3,
        lossless: false,
        verdict: "UNKNOWN".into(),
        snapshot: String::new(),
        next: 0,
        from_old_copy: false,
        accepts_one_disk: false,
        is_urgent: false,
        last: (0, 0),
    }
}

#[test]
fn a_database_is_formed_anew_and_then_serves_and_there_is_no_way_back() {
    let plan = reform();
    let next = |state, steps: &[(u32, &str, Option<bool>)]| plan.course(&record(state, steps));
    let sends = |number, step| Next::Send { number, step, undoes: false };
    assert_eq!(next(RUNNING, &[]), sends(1, ReformStep::Form));
    assert_eq!(next(RUNNING, &[(1, "form", None)]), sends(1, ReformStep::Form));
    let ended = |next: Next<ReformStep>| match next {
        Next::End { state, .. } => state,
        Next::Wait | Next::Send { .. } => panic!("it goes on"),
    };
    let failed = next(RUNNING, &[(1, "form", Some(false))]);
    assert_eq!(ended(failed), OperationState::Failed);
    assert_eq!(ended(next(CANCELLING, &[])), OperationState::Cancelled);
    // What is formed is seen through, also where a person would rather not.
    let formed = (1, "form", Some(true));
    assert_eq!(next(CANCELLING, &[formed]), sends(2, ReformStep::Serve));
    let done = next(CANCELLING, &[formed, (2, "serve", Some(true))]);
    assert_eq!(ended(done), OperationState::Done);
}

#[test]
fn a_plan_is_read_from_its_record_and_a_part_knows_its_whole() {
    let evacuate = Evacuate {
        node: 2,
        draining: true,
        skip: vec!["redundancy".into()],
        databases: vec![(16, "DB1".into())],
    };
    let rebalance = Rebalance { moves: vec![(16, "DB1".into(), 2)] };
    let databases = vec![(16, "DB1".into())];
    let to_site = ToSite { site: "beta".into(), skip: vec!["block-time".into()], databases };
    let plans = [
        Plan::Move(planned(&[])),
        Plan::Evacuate(evacuate),
        Plan::Rebalance(rebalance),
        Plan::ToSite(to_site),
        Plan::Paths(Paths {
            request: "r".into(),
            database: 16,
            name: "DB1".into(),
            path: "/new".into(),
            nodes: vec![1, 2],
            limit: 0,
        }),
        Plan::Leave(leave()),
        Plan::Reform(reform()),
    ];
    for plan in plans {
        let written = Operation { plan: plan.written(), ..Operation::default() };
        assert_eq!(Plan::of(&written), Some(plan));
    }
    let parent = |request: String| Plan::Move(Move { request, ..planned(&[]) }).parent();
    assert_eq!(parent(part_of(7, 16)), 7);
    assert_eq!(parent(step_of(7, 16, 2)), 7);
    assert_eq!(parent("7d9c1a2e-op".into()), 0);
}
