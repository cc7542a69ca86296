//! Policies of nodes and copies, and settings of the whole DAG.

use active_manager::control::command::{CopySuspension, NodeOrder, SetNodePolicy};
use active_manager::control::{ActivationPolicy, ControlState, Hook, Order, Settings};
use active_manager::{disks, seed, site};
use dag_api::admin::v1 as api;
use dag_api::admin::v1::change_activation_request::Change;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_node::node::Node;
use dag_node::request::named::named;
use dag_types::{DatabaseId, NodeId};
use tokio::time::Instant;

use super::orders::{copy_name, refuse, unreadable};
use super::{Caller, Leader};

/// How long a hook may run, unless said otherwise.
const HOOK_MS: u64 = 10_000;

impl Leader {
    /// Changes what may become active, and which copies rest.
    pub async fn change_activation(
        &self,
        request: api::ChangeActivationRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::ChangeActivationResponse, Problem> {
        let state = self.confirm(deadline).await?.state;
        let mut order = order_of(&state, request.change)?;
        if let Order::AcceptOneDisk(consent) = &mut order {
            self.node.check_dag_version(dag_types::DagVersion::TWO_DISKS, "this consent")?;
            *consent = disks::consent(&state, &self.node.ask_all(STALE).await);
        }
        if let Order::SuspendCopy(suspension) = &mut order
            && !suspension.activation_only
        {
            self.check_rest(&state, suspension).await?;
        }
        Ok(api::ChangeActivationResponse { was_so: self.change(order, &caller).await? })
    }

    /// Whether the database goes on without this copy, and where the copy stands.
    async fn check_rest(
        &self,
        state: &ControlState,
        suspension: &mut CopySuspension,
    ) -> Result<(), Problem> {
        let reports = self.node.ask_all(STALE).await;
        let (database, node) = (DatabaseId(suspension.database), NodeId(suspension.node));
        let record = state.database(database).ok_or_else(unreadable)?;
        let checks = seed::check_suspension(state, &reports, record, node);
        refuse(&checks, &copy_name(state, record, node))?;
        suspension.last_index = reports.copy(database, node).map_or(0, |copy| copy.last.index);
        Ok(())
    }

    /// Changes settings of the whole DAG.
    pub async fn change_settings(
        &self,
        wish: api::ChangeSettingsRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::ChangeSettingsResponse, Problem> {
        let state = self.confirm(deadline).await?.state;
        if wish.site_failover_ms > Some(0) {
            refuse(&[site::third_place(&state)], "site-failover")?;
        }
        if wish.asynchronous == Some(true) {
            self.node.check_dag_version(dag_types::DagVersion::PAIRING, "this setting")?;
        }
        let before = state.settings;
        let after = Settings {
            move_block_ms: wish.move_block_ms.unwrap_or(before.move_block_ms),
            nag_after_ms: wish.nag_after_ms.unwrap_or(before.nag_after_ms),
            copy_queue_max: wish.copy_queue_max.unwrap_or(before.copy_queue_max),
            replay_queue_max: wish.replay_queue_max.unwrap_or(before.replay_queue_max),
            auto_balance: wish.auto_balance.unwrap_or(before.auto_balance),
            snapshot_every_ms: wish.snapshot_every_ms.or(before.snapshot_every_ms),
            snapshots_kept: wish.snapshots_kept.or(before.snapshots_kept),
            site_failover_ms: wish.site_failover_ms.unwrap_or(before.site_failover_ms),
            retention_ms: wish.retention_ms.unwrap_or(before.retention_ms),
            quota_bytes: wish.quota_bytes.unwrap_or(before.quota_bytes),
            rehearsal_check_ms: wish.rehearsal_check_ms.or(before.rehearsal_check_ms),
            expunge_junk_ms: wish.expunge_junk_ms.unwrap_or(before.expunge_junk_ms),
            expunge_trash_ms: wish.expunge_trash_ms.unwrap_or(before.expunge_trash_ms),
            asynchronous: wish.asynchronous.unwrap_or(before.asynchronous),
            hooks: hooks(before.hooks, &wish),
        };
        let settings = Some(shown(&after));
        let was_so = self.change(Order::SetSettings(after), &caller).await?;
        Ok(api::ChangeSettingsResponse { settings, was_so })
    }
}

/// Settings of the whole DAG, as this node knows them.
pub fn dag_settings(node: &Node) -> Result<api::GetSettingsResponse, Problem> {
    let state = node.control_state()?;
    let settings = Some(shown(&state.settings));
    Ok(api::GetSettingsResponse { settings, age: Some(node.age()) })
}

pub(super) fn no_change() -> Problem {
    Problem::new(Reason::InvalidRequest, "the request specifies no change").check("change")
}

fn order_of(state: &ControlState, change: Option<Change>) -> Result<Order, Problem> {
    Ok(match change.ok_or_else(no_change)? {
        Change::Node(node) => {
            let policy = match node.blocked {
                true => ActivationPolicy::Blocked,
                false => ActivationPolicy::Unrestricted,
            };
            Order::SetNodePolicy(SetNodePolicy {
                node: node.node_id,
                policy: Some(policy.into()),
                maximum_active: None,
                preferred_active: None,
            })
        }
        Change::Limits(limits) => Order::SetNodePolicy(SetNodePolicy {
            node: limits.node_id,
            policy: None,
            maximum_active: limits.maximum_active,
            preferred_active: limits.preferred_active,
        }),
        Change::AcceptOneDisk(true) => Order::AcceptOneDisk(Default::default()),
        Change::AcceptOneDisk(false) => return Err(no_change()),
        Change::DrainNode(node) => Order::DrainNode(NodeOrder { node }),
        Change::UndrainNode(node) => Order::UndrainNode(NodeOrder { node }),
        Change::Copy(copy) => {
            let order = CopySuspension {
                database: named(state, &copy.database_name)?.database,
                node: copy.node_id,
                activation_only: !copy.whole,
                last_index: 0,
            };
            if copy.suspended { Order::SuspendCopy(order) } else { Order::ResumeCopy(order) }
        }
    })
}

fn hooks(mut hooks: Vec<Hook>, wish: &api::ChangeSettingsRequest) -> Vec<Hook> {
    for named in wish.add_hook.iter().chain(&wish.remove_hook) {
        hooks.retain(|hook| (&hook.event, &hook.program) != (&named.event, &named.program));
    }
    hooks.extend(wish.add_hook.as_ref().map(|hook| Hook {
        event: hook.event.clone(),
        program: hook.program.clone(),
        timeout_ms: if hook.timeout_ms == 0 { HOOK_MS } else { hook.timeout_ms },
    }));
    hooks
}

fn shown(settings: &Settings) -> api::DagSettings {
    let hook = |hook: &Hook| api::Hook {
        event: hook.event.clone(),
        program: hook.program.clone(),
        timeout_ms: hook.timeout_ms,
    };
    api::DagSettings {
        move_block_ms: settings.move_block_ms,
        nag_after_ms: settings.nag_after_ms,
        copy_queue_max: settings.copy_queue_max,
        replay_queue_max: settings.replay_queue_max,
        auto_balance: settings.auto_balance,
        hooks: settings.hooks.iter().map(hook).collect(),
        snapshot_every_ms: settings.snapshot_every(),
        snapshots_kept: settings.snapshot_keep(),
        site_failover_ms: settings.site_failover_ms,
        retention_ms: Some(settings.retention_ms),
        quota_bytes: Some(settings.quota_bytes),
        rehearsal_check_ms: Some(settings.rehearsal_check()),
        expunge_junk_ms: Some(settings.expunge_junk_ms),
        expunge_trash_ms: Some(settings.expunge_trash_ms),
        asynchronous: settings.asynchronous,
    }
}
