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

/// Who suspended a copy, and how long the others keep the log that it lacks.
pub(super) fn tell_of_rest(state: &ControlState, copy: &mut api::DatabaseCopy, now: Millis) {
    let policy = state.copy_policy(DatabaseId(copy.database_id), NodeId(copy.node_id));
    let rests = policy.suspended && copy.status() == api::CopyStatus::Suspended;
    let Some(decided) = policy.decided.filter(|_| rests) else { return };
    let kept = replication::Purge::default().lagging_entries;
    let since = now.saturating_sub(Millis(decided.at_ms));
    let log = match kept_for(copy.copy_queue_length, since, kept) {
        None => "it is not missing any entries yet".into(),
        Some(Millis(0)) => {
            "the log is no longer retained for it: it will be rebuilt when it is resumed".into()
        }
        Some(left) => format!("it will need a reseed in about {}", about(left)),
    };
    copy.message = format!("suspended{}; {log}", by(&decided));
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

/// How long the log lasts that a copy lacks, where so much came since then and so much is kept; none
/// where it lacks nothing.
fn kept_for(lacks: u64, since: Millis, kept: u64) -> Option<Millis> {
    let left = u128::from(kept.saturating_sub(lacks)) * u128::from(since.0);
    let left = left.checked_div(u128::from(lacks))?;
    Some(Millis(u64::try_from(left).unwrap_or(u64::MAX)))
}

/// A time in its largest unit of which there are two at least.
fn about(time: Millis) -> String {
    let minutes = time.0 / 60_000;
    match minutes {
        0..120 => format!("{minutes} min"),
        120..2_880 => format!("{} h", minutes / 60),
        _ => format!("{} days", minutes / 1_440),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspended_copy_is_told_how_long_its_log_is_kept() {
        let hours = |hours: u64| Millis(hours * 3_600_000);
        assert_eq!(kept_for(0, hours(9), 1_000), None);
        assert_eq!(kept_for(250, hours(1), 1_000), Some(hours(3)));
        assert_eq!(kept_for(1_000, hours(1), 1_000), Some(Millis(0)));
        assert_eq!(kept_for(5_000, hours(1), 1_000), Some(Millis(0)));
        let shown = [Millis(59_000), hours(1), hours(3), hours(48)].map(about);
        assert_eq!(shown, ["0 min", "60 min", "3 h", "2 days"]);
    }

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
