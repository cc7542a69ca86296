use super::super::operation::tests::{CANCELLING, RUNNING, record};
use super::*;

fn paths() -> Paths {
    let (name, path) = ("DB1".into(), "/new".into());
    Paths { request: "r".into(), database: 16, name, path, nodes: vec![1, 2, 3], limit: 0 }
}

fn whereabouts(moved: &[u64], active: u64) -> Whereabouts {
    let path = |node: &u64| if moved.contains(node) { "/new" } else { "" };
    let copies = [1, 2, 3].iter().map(|node| (*node, path(node).into())).collect();
    Whereabouts { copies, active: Some(active) }
}

fn send(number: u32, step: PathStep) -> Next<PathStep> {
    Next::Send { number, step, undoes: false }
}

#[test]
fn a_path_moves_under_the_passive_copies_first_and_under_the_active_one_after_it_was_handed_over() {
    let plan = paths();
    let next = |steps: &[(u32, &str, Option<bool>)], moved: &[u64], active| {
        plan.course(&record(RUNNING, steps), &whereabouts(moved, active))
    };
    assert_eq!(next(&[], &[], 1), send(1, PathStep::Build(2)));
    let one = (1, "build DB1 in /new", Some(true));
    assert_eq!(next(&[one], &[2], 1), send(2, PathStep::Build(3)));
    // A failover on the way.
    assert_eq!(next(&[one], &[2], 3), send(2, PathStep::Build(1)));
    let two = (2, "build DB1 in /new", Some(true));
    let hand = PathStep::HandOver(1);
    assert_eq!(next(&[one, two], &[2, 3], 1), send(3, hand));
    let three = (3, plan.describe(&hand, false).1, Some(true));
    let three = (three.0, three.1.as_str(), three.2);
    assert_eq!(next(&[one, two, three], &[2, 3], 2), send(4, PathStep::Build(1)));
    let done = next(&[one, two, three], &[1, 2, 3], 2);
    assert!(matches!(done, Next::End { state: OperationState::Done, .. }));
}

#[test]
fn a_path_move_that_fails_or_is_cancelled_leaves_every_copy_where_it_is() {
    let plan = paths();
    let failed = record(RUNNING, &[(1, "build DB1 in /new", Some(false))]);
    let end = plan.course(&failed, &whereabouts(&[], 1));
    assert!(matches!(end, Next::End { state: OperationState::Failed, .. }), "{end:?}");
    let cancelled = record(CANCELLING, &[(1, "build DB1 in /new", Some(true))]);
    let end = plan.course(&cancelled, &whereabouts(&[2], 1));
    assert!(matches!(end, Next::End { state: OperationState::Cancelled, .. }), "{end:?}");
    let nowhere = Whereabouts { active: None, ..whereabouts(&[2], 1) };
    assert_eq!(plan.course(&record(RUNNING, &[]), &nowhere), Next::Wait);
}
