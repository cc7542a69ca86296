//! What is said of a copy beside its own node's word: how far it is behind the active one, and who holds
//! it back.

use active_manager::control::{ActivationPolicy, ControlState, Decided};
use active_manager::pace::Pace;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, Millis, NodeId};

/// How far each copy is behind the active one, as far as both are known, and for how long.
pub(super) fn reckon(copies: &mut [api::DatabaseCopy], pace: &mut Pace, now: Millis) {
    let mounted = copies.iter().filter(|copy| copy.status() == api::CopyStatus::Mounted);
    let active_last = mounted.map(|copy| copy.last_log_index).max();
    active_last.iter().for_each(|last| pace.note(now, *last));
    for copy in copies {
        let known = !matches!(
            copy.status(),
            api::CopyStatus::ServiceDown | api::CopyStatus::Failed | api::CopyStatus::Initializing
        );
        copy.replay_queue_length = copy.last_log_index.saturating_sub(copy.applied_index);
        if let Some(last) = active_last.filter(|_| known) {
            copy.copy_queue_length = last.saturating_sub(copy.last_log_index);
            copy.copy_queue_ms = pace.since(now, copy.last_log_index).0;
            copy.replay_queue_ms = match copy.replay_queue_length {
                0 => 0,
                _ => pace.since(now, copy.applied_index).0,
            };
            copy.queues_known = true;
        }
    }
}

/// Who suspended a copy.
pub(super) fn tell_of_rest(state: &ControlState, copy: &mut api::DatabaseCopy) {
    let policy = state.copy_policy(DatabaseId(copy.database_id), NodeId(copy.node_id));
    let rests = policy.suspended && copy.status() == api::CopyStatus::Suspended;
    let Some(decided) = policy.decided.filter(|_| rests) else { return };
    copy.message = format!("suspended{}; it will catch up when it is resumed", by(&decided));
}

/// By whose word a copy is not made active, though nothing else is wrong with it.
pub(super) fn tell_of_block(state: &ControlState, copy: &mut api::DatabaseCopy) {
    let (database, node) = (DatabaseId(copy.database_id), NodeId(copy.node_id));
    let (own, here) = (state.copy_policy(database, node), state.node_policy(node));
    let blocked = here.policy() == ActivationPolicy::Blocked && database != DatabaseId::CONTROL;
    let (what, decided) = match own.activation_suspended {
        true => ("its activation is suspended", own.decided),
        false if blocked => ("activation on its node is blocked", here.decided),
        false => return,
    };
    if copy.message.is_empty() {
        copy.message = format!("{what}{}", decided.as_ref().map_or_else(String::new, by));
    }
}

/// Who decided something, and why, where that was said.
fn by(decided: &Decided) -> String {
    let reason = if decided.reason.is_empty() { "" } else { ": " };
    format!(" by {}{reason}{}", decided.who, decided.reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_reckoned_against_the_mounted_copy_and_never_guessed() {
        let copy = |status: api::CopyStatus, last, applied| api::DatabaseCopy {
            status: status.into(),
            last_log_index: last,
            applied_index: applied,
            ..api::DatabaseCopy::default()
        };
        let mut copies = [
            copy(api::CopyStatus::Mounted, 100, 100),
            copy(api::CopyStatus::Healthy, 90, 80),
            copy(api::CopyStatus::ServiceDown, 10, 10),
        ];
        let mut pace = Pace::default();
        [(1_000, 85), (4_000, 95)].iter().for_each(|(at, last)| pace.note(Millis(*at), *last));
        reckon(&mut copies, &mut pace, Millis(9_000));
        assert_eq!((copies[1].copy_queue_length, copies[1].replay_queue_length), (10, 10));
        assert_eq!((copies[1].copy_queue_ms, copies[1].replay_queue_ms), (5_000, 8_000));
        assert_eq!((copies[0].copy_queue_ms, copies[0].replay_queue_ms), (0, 0));
        assert!(copies[1].queues_known && !copies[2].queues_known);
        let mut alone = [copy(api::CopyStatus::Healthy, 90, 80)];
        reckon(&mut alone, &mut pace, Millis(9_000));
        assert!(!alone[0].queues_known);
    }
}
