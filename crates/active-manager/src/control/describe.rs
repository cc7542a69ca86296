//! From what to what an order changes the DAG, in words for the audit.
//!
//! The leader writes them into the command, so they may be worded otherwise in a later version.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt::Display;

use dag_types::{DatabaseId, NodeId};

use super::activation::{Hook, Settings};
use super::command::{CopySuspension, Ending, Order};
use super::record::{DatabaseRecord, NodeRecord};
use super::state::ControlState;

/// Values before and after; those that stay are left out.
#[derive(Debug, Default)]
pub struct Differences(Vec<String>);

impl Differences {
    /// One more value.
    pub fn add(&mut self, what: &str, before: impl Display, after: impl Display) {
        let (before, after) = (before.to_string(), after.to_string());
        if before != after {
            self.0.push(format!("{what}: {before} -> {after}"));
        }
    }

    /// All in one line.
    pub fn line(&self) -> String {
        self.0.join("; ")
    }
}

/// What an order would change in this state; empty where its action and object say it all.
pub fn describe(state: &ControlState, order: &Order) -> String {
    let mut found = Differences::default();
    let database = |number: u64| state.database(DatabaseId(number));
    let voters = |record: &DatabaseRecord| names(state, record.voters().map(|it| it.node));
    match order {
        Order::SetNodePolicy(order) => {
            let before = state.node_policy(NodeId(order.node));
            if order.policy.is_some() {
                found.add("activation", before.policy().name(), order.policy().name());
            }
            let (most, preferred) = (before.maximum_active, before.preferred_active);
            found.add("maximum active", most, order.maximum_active.unwrap_or(most));
            found.add("preferred active", preferred, order.preferred_active.unwrap_or(preferred));
        }
        Order::SetDatabasePolicy(order) => {
            let before = state.database_policy(DatabaseId(order.database));
            found.add("activation", before.policy().name(), order.policy().name());
        }
        Order::SuspendCopy(order) => suspension(&mut found, state, order, true),
        Order::ResumeCopy(order) => suspension(&mut found, state, order, false),
        Order::SetPreference(order) => {
            let before =
                database(order.database).map(|it| state.preference(it)).unwrap_or_default();
            let after = names(state, order.nodes.iter().copied());
            found.add("preference", names(state, before.iter().map(|node| node.0)), after);
        }
        Order::SetSettings(after) => settings(&mut found, &state.settings, after),
        Order::PlaceVoters(order) => {
            let before = database(order.database).map(voters).unwrap_or_default();
            found.add("voters", before, names(state, order.nodes.iter().copied()));
        }
        Order::PlaceWitness(order) => {
            found.add("voters", voters(&order.before), names(state, order.voters.iter().copied()));
        }
        Order::SetSurvive(order) => {
            for record in order.databases.iter().filter_map(|number| database(*number)) {
                let (before, after) = (record.survive(), order.survive());
                found.add(&record.name, format_args!("{before:?}"), format_args!("{after:?}"));
            }
        }
        Order::SeedCopy(order) if !order.path.is_empty() => {
            let copy = database(order.database).and_then(|it| it.replica_on(NodeId(order.node)));
            let before = copy.map(|copy| &*copy.path).filter(|path| !path.is_empty());
            found.add("path", before.unwrap_or("below the root"), &order.path);
        }
        Order::AcceptDifference(order) => {
            let what = format!("{} {}", order.code, order.description);
            let before = state.drift.acceptance(&order.id).map_or("not accepted", |_| "accepted");
            found.add(
                &what,
                before,
                format_args!("accepted until Unix time {}", order.until_ms / 1_000),
            );
        }
        Order::RevokeAcceptance(order) => {
            if let Some(it) = state.drift.acceptance(&order.id) {
                found.add(&format!("{} {}", it.code, it.description), "accepted", "not accepted");
            }
        }
        Order::ChangeTimeouts(next) => {
            found.add("timeouts", state.dag.database_timeouts.unwrap_or_default(), next);
        }
        Order::RaiseVersion(order) => found.add("version", state.dag.version(), order.version),
        Order::ActivateSite(order) => found.add("site", &state.dag.primary_site, &order.site),
        Order::SetAddresses(order) => {
            let before = state.node(NodeId(order.node));
            if let Some((before, after)) = before.and_then(|it| Some((it, order.moved(it)?))) {
                addresses(&mut found, before, &after);
            }
        }
        Order::BeginRehearsal(order) => {
            return format!("{} of site {}", order.record.level().words(), order.record.site);
        }
        Order::BeginOperation(order) => return format!("{:?}", order.kind()),
        Order::EndOperation(order) if order.ending() == Ending::Cancel => {
            let known = state.operations.iter().find(|it| it.operation == order.operation);
            return known.map(|it| format!("{:?} of {}", it.kind(), it.object)).unwrap_or_default();
        }
        _ => {}
    }
    found.line()
}

fn names(state: &ControlState, nodes: impl Iterator<Item = u64>) -> String {
    nodes.map(|node| state.name_of(NodeId(node))).collect::<Vec<_>>().join(",")
}

fn suspension(found: &mut Differences, state: &ControlState, order: &CopySuspension, after: bool) {
    let before = state.copy_policy(DatabaseId(order.database), NodeId(order.node));
    match order.activation_only {
        true => found.add("activation suspended", before.activation_suspended, after),
        false => found.add("suspended", before.suspended, after),
    }
}

fn addresses(found: &mut Differences, before: &NodeRecord, after: &NodeRecord) {
    found.add("peers", &before.peer_address, &after.peer_address);
    found.add("clients", &before.client_address, &after.client_address);
    found.add("admin", &before.admin_address, &after.admin_address);
}

/// Whether the description of an order says that it registers a hook. A new time limit does not count.
pub fn adds_hook(description: &str, hook: &Hook) -> bool {
    let hooks = description.split("; ").find_map(|part| part.strip_prefix("hooks: ["));
    let Some((before, after)) = hooks.and_then(|it| it.split_once("] -> [")) else { return false };
    let name = format!("{} {} ", hook.event, hook.program);
    let is_in = |list: &str| list.split(", ").any(|it| it.starts_with(&name));
    is_in(after) && !is_in(before)
}

pub(super) fn settings(found: &mut Differences, before: &Settings, after: &Settings) {
    let hooks = |settings: &Settings| {
        let hook = |hook: &Hook| format!("{} {} {} ms", hook.event, hook.program, hook.timeout_ms);
        format!("[{}]", settings.hooks.iter().map(hook).collect::<Vec<_>>().join(", "))
    };
    found.add("move_block_ms", before.move_block_ms, after.move_block_ms);
    found.add("nag_after_ms", before.nag_after_ms, after.nag_after_ms);
    found.add("copy_queue_max", before.copy_queue_max, after.copy_queue_max);
    found.add("replay_queue_max", before.replay_queue_max, after.replay_queue_max);
    found.add("auto_balance", before.auto_balance, after.auto_balance);
    found.add("snapshot_every_ms", before.snapshot_every(), after.snapshot_every());
    found.add("snapshots_kept", before.snapshot_keep(), after.snapshot_keep());
    found.add("site_failover_ms", before.site_failover_ms, after.site_failover_ms);
    found.add("retention_ms", before.retention_ms, after.retention_ms);
    found.add("quota_bytes", before.quota_bytes, after.quota_bytes);
    found.add("rehearsal_check_ms", before.rehearsal_check(), after.rehearsal_check());
    found.add("expunge_junk_ms", before.expunge_junk_ms, after.expunge_junk_ms);
    found.add("expunge_trash_ms", before.expunge_trash_ms, after.expunge_trash_ms);
    found.add("asynchronous", before.asynchronous, after.asynchronous);
    found.add("hooks", hooks(before), hooks(after));
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::command::SetNodePolicy;
    use crate::scene::Scene;

    #[test]
    fn the_registration_of_a_hook_is_recognised() {
        let hook = |program: &str, timeout_ms| Hook {
            event: "gate-closed".into(),
            program: program.into(),
            timeout_ms,
        };
        let mut state = Scene::new("A1 A2 A3", &["DB1"]).control;
        state.settings.hooks = [hook("pager", 1)].into();
        let hooks = [hook("pager", 2), hook("page", 1)];
        let settings = Settings { auto_balance: false, hooks: hooks.to_vec(), ..Settings::DEFAULT };
        let said = describe(&state, &Order::SetSettings(settings));
        assert_eq!(hooks.map(|hook| adds_hook(&said, &hook)), [false, true]);
    }

    #[test]
    fn only_what_changes_is_named() {
        let state = Scene::new("A1 A2 A3", &["DB1"]).control;
        let settings =
            Settings { auto_balance: false, snapshots_kept: Some(5), ..state.settings.clone() };
        let said = describe(&state, &Order::SetSettings(settings));
        assert_eq!(said, "auto_balance: true -> false; snapshots_kept: 3 -> 5");
        let limit = SetNodePolicy { node: 2, maximum_active: Some(4), ..SetNodePolicy::default() };
        assert_eq!(describe(&state, &Order::SetNodePolicy(limit)), "maximum active: 0 -> 4");
    }
}
