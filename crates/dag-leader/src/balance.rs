//! Moving many databases: away from a node, to a site, back to their preferred copies. Each moves by an
//! operation of its own.
//!
//! After a failover or a move a database stands on another copy than the preferred one. The control
//! leader watches how long the better copy could have served without a break; only after the block
//! time it begins the move. So a node that comes and goes is not moved to and fro, and an operator
//! who moved a database has that long before it goes back (or blocks the node, or switches the
//! balancing off). A new control leader counts from the beginning.

use std::collections::BTreeMap;
use std::time::Duration;

use active_manager::balance::plan_balance;
use active_manager::control::command::NodeOrder;
use active_manager::control::{
    ControlState, DatabaseRecord, Operation, OperationKind, OperationState, Order,
};
use active_manager::movement::{Goal, is_settled};
use active_manager::report::Reports;
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::start_operation_request::What;
use dag_node::cluster::reports::STALE;
use dag_node::request::named::{site_named, with_names};
use dag_types::NodeId;
use futures::{StreamExt, stream};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::operation::{Execution, part_of};
use super::policies::no_change;
use super::{CONTROL, Caller, Leader, Look, Plan};

/// How long one move may take to begin.
pub(super) const STEP: Duration = Duration::from_secs(10);
/// Databases that one operation moves side by side.
pub(super) const AT_A_TIME: usize = 6;
const WHY: &str = "back to the preferred copies";

/// The move of one database within an operation, and what it is for.
pub(super) type Part = (Goal, api::MoveDatabaseRequest);

/// Everything that is active on a node is moved away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evacuate {
    pub node: u64,
    /// For maintenance: redundancy is checked too.
    pub draining: bool,
    pub skip: Vec<String>,
    /// Those that were active there when it began.
    pub databases: Vec<(u64, String)>,
}

/// Databases go back to their preferred copies.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebalance {
    /// Database, its name, and the node that it moves to.
    pub moves: Vec<(u64, String, u64)>,
}

/// Everything that is active elsewhere comes to a site.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ToSite {
    pub site: String,
    pub skip: Vec<String>,
    /// Those that were active elsewhere when it began.
    pub databases: Vec<(u64, String)>,
}

impl Evacuate {
    pub(super) fn words(&self) -> String {
        format!("move all databases off node {}: {}", self.node, names(&self.databases))
    }

    pub(super) fn moves(&self, at: &Execution) -> Vec<Part> {
        let away = |(database, name): &(u64, String)| api::MoveDatabaseRequest {
            skip: self.skip.clone(),
            draining: self.draining,
            ..part(at, *database, name)
        };
        self.databases.iter().map(|it| (Goal::AwayFrom(NodeId(self.node)), away(it))).collect()
    }
}

impl Rebalance {
    pub(super) fn words(&self) -> String {
        let moves = self.moves.iter().map(|(_, name, to)| format!("{name} to node {to}"));
        moves.collect::<Vec<_>>().join(", ")
    }

    pub(super) fn moves(&self, at: &Execution) -> Vec<Part> {
        let back = |(database, name, to): &(u64, String, u64)| api::MoveDatabaseRequest {
            to_node: *to,
            balancing: true,
            ..part(at, *database, name)
        };
        self.moves.iter().map(|it| (Goal::On(NodeId(it.2)), back(it))).collect()
    }
}

impl ToSite {
    pub(super) fn words(&self) -> String {
        format!("move all databases to site {}: {}", self.site, names(&self.databases))
    }

    pub(super) fn moves(&self, at: &Execution) -> Vec<Part> {
        let there = |(database, name): &(u64, String)| api::MoveDatabaseRequest {
            to_site: self.site.clone(),
            skip: self.skip.clone(),
            ..part(at, *database, name)
        };
        self.databases.iter().map(|it| (Goal::InSite(self.site.clone()), there(it))).collect()
    }
}

/// The move of one database as a part of an operation.
pub(super) fn part(at: &Execution, database: u64, name: &str) -> api::MoveDatabaseRequest {
    api::MoveDatabaseRequest {
        database_name: name.to_owned(),
        request_id: part_of(at.operation, database),
        reason: at.caller.reason.clone(),
        ..api::MoveDatabaseRequest::default()
    }
}

fn names(databases: &[(u64, String)]) -> String {
    databases.iter().map(|(_, name)| name.as_str()).collect::<Vec<_>>().join(", ")
}

impl Leader {
    /// Begins an operation on many databases. Its end is not awaited.
    pub async fn start_operation(
        &self,
        request: api::StartOperationRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::StartOperationResponse, Problem> {
        let lead = self.confirm(deadline).await?;
        // What moved a moment ago is not to be moved again.
        let reports = self.node.ask_all(STALE).await;
        let mut response = api::StartOperationResponse::default();
        let plan = match request.what.ok_or_else(no_change)? {
            What::Evacuate(wish) => {
                if wish.draining {
                    let order = Order::DrainNode(NodeOrder { node: wish.node_id });
                    response.was_so = self.change(order, &caller).await?;
                }
                evacuation(&lead.state, &reports, wish)
            }
            What::Rebalance(_) => rebalancing(&lead.state, &reports),
            What::ToSite(wish) => coming_to_site(&lead.state, &reports, wish)?,
        };
        if let Some(plan) = plan {
            response.operation = self.start(&request.request_id, plan, lead.term, caller).await?;
        }
        Ok(response)
    }

    /// What balancing would do now. Nothing is moved.
    pub fn planned_balance(&self) -> Result<api::PlanBalanceResponse, Problem> {
        let state = self.node.control_state()?;
        let plan = plan_balance(&state, &self.node.cluster_reports(STALE));
        let moves = plan.moves.into_iter().map(|planned| api::BalanceMove {
            database_name: planned.name,
            from_node: planned.from.0,
            to_node: planned.to.0,
        });
        let stays = plan.stays.into_iter().map(|stays| api::BalanceStays {
            database_name: stays.name,
            why: with_names(&state, &stays.why),
        });
        let (moves, stays) = (moves.collect(), stays.collect());
        Ok(api::PlanBalanceResponse { moves, stays, age: Some(self.node.age()) })
    }

    /// Moves several databases, and ends the operation.
    pub(super) async fn move_each(&self, at: &Execution, moves: Vec<Part>) -> Result<(), Problem> {
        let (state, outcome) = self.move_all(at, moves).await?;
        self.end(at.operation, state, outcome, &at.caller).await
    }

    /// Moves several databases. What is refused stays, and the others are moved all the same.
    pub(super) async fn move_all(
        &self,
        at: &Execution,
        moves: Vec<Part>,
    ) -> Result<(OperationState, String), Problem> {
        let all = moves.len();
        let parts = stream::iter(moves).map(|(goal, wish)| async move {
            let (_, known) = self.record(at).await?;
            if known.state() == OperationState::Cancelling {
                return Ok(None);
            }
            let name = wish.database_name.clone();
            let (caller, deadline) = (at.caller.clone(), Instant::now() + STEP);
            let moved = self.move_towards(Some(&goal), wish, caller, deadline);
            Ok(Some((name, moved.await.map(drop))))
        });
        let parts: Vec<Result<_, Problem>> = parts.buffered(AT_A_TIME).collect().await;
        // Where this node no longer leads, nothing that was refused means anything.
        self.record(at).await?;
        let (mut moved, mut stayed, mut cancelled) = (0_u32, Vec::new(), false);
        for part in parts {
            match part? {
                None => cancelled = true,
                Some((_, Ok(()))) => moved += 1,
                Some((name, Err(problem))) => stayed.push(format!("{name}: {}", problem.message)),
            }
        }
        let mut outcome = format!("moved {moved} of {all}");
        for why in &stayed {
            outcome.push_str(&format!("; {why}"));
        }
        let state = match (stayed.is_empty(), cancelled) {
            (_, true) => OperationState::Cancelled,
            (true, false) => OperationState::Done,
            (false, false) => OperationState::Failed,
        };
        Ok((state, outcome))
    }
}

/// The databases that are active on nodes like these.
fn active_on(
    state: &ControlState,
    reports: &Reports,
    is_meant: impl Fn(&DatabaseRecord, NodeId) -> bool,
) -> Vec<(u64, String)> {
    let active = |record: &&DatabaseRecord| {
        let active = reports.active(record.id());
        record.id() != CONTROL && active.is_some_and(|node| is_meant(record, node))
    };
    let found = state.databases.iter().filter(active);
    found.map(|record| (record.database, record.name.clone())).collect()
}

/// None: everything that is mounted is at home there.
fn coming_to_site(
    state: &ControlState,
    reports: &Reports,
    wish: api::MoveToSite,
) -> Result<Option<Plan>, Problem> {
    let (site, skip) = (site_named(state, &wish.site)?, wish.skip);
    let away = |record: &DatabaseRecord, node| !is_settled(state, record, node, &site);
    let databases = active_on(state, reports, away);
    let plan = ToSite { site, skip, databases };
    Ok((!plan.databases.is_empty()).then_some(Plan::ToSite(plan)))
}

/// None: nothing is active there.
fn evacuation(state: &ControlState, reports: &Reports, wish: api::EvacuateNode) -> Option<Plan> {
    let databases = active_on(state, reports, |_, node| node == NodeId(wish.node_id));
    let (node, draining, skip) = (wish.node_id, wish.draining, wish.skip);
    let plan = Evacuate { node, draining, skip, databases };
    (!plan.databases.is_empty()).then_some(Plan::Evacuate(plan))
}

/// None: every database is where it should be, or cannot go there.
fn rebalancing(state: &ControlState, reports: &Reports) -> Option<Plan> {
    let moves = balance_moves(state, reports);
    (!moves.is_empty()).then_some(Plan::Rebalance(Rebalance { moves }))
}

fn balance_moves(state: &ControlState, reports: &Reports) -> Vec<Move> {
    let moves = plan_balance(state, reports).moves.into_iter();
    moves.map(|planned| (planned.database.0, planned.name, planned.to.0)).collect()
}

// --- Without anybody asking ---------------------------------------------------------------------

/// Database, its name, and the node that it would move to.
type Move = (u64, String, u64);

/// Since when each database could have moved, and where to.
#[derive(Debug, Default)]
pub(super) struct Waiting(BTreeMap<(u64, u64), Instant>);

pub(super) async fn look(look: &Look<'_>, waiting: &mut Waiting) {
    let moves = |known: &Operation| known.kind() != OperationKind::Hook;
    if !look.state.settings.auto_balance || look.state.running().any(moves) {
        // What an operation does to the copies is no opinion on where they should be.
        return *waiting = Waiting::default();
    }
    let block = Duration::from_millis(look.state.settings.move_block_ms);
    let due = waiting.due(balance_moves(look.state, look.reports), block, Instant::now());
    if due.is_empty() {
        return;
    }
    let caller = Caller::node(&look.leader.node, WHY);
    let request = look.leader.node.new_id();
    let plan = Plan::Rebalance(Rebalance { moves: due });
    match look.leader.start(&request, plan, look.term, caller).await {
        Ok(op) => tracing::info!(op, "moving databases back to their preferred copies"),
        Err(error) => tracing::debug!(%error, "failed to start balancing"),
    }
}

impl Waiting {
    /// The moves that could have been made for the whole block time.
    fn due(&mut self, moves: Vec<Move>, block: Duration, now: Instant) -> Vec<Move> {
        self.0.retain(|key, _| moves.iter().any(|(database, _, to)| (*database, *to) == *key));
        let mut due = Vec::new();
        for planned in moves {
            let since = *self.0.entry((planned.0, planned.2)).or_insert(now);
            if now.duration_since(since) >= block {
                due.push(planned);
            }
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: Duration = Duration::from_secs(600);

    fn planned() -> Vec<Move> {
        vec![(16, "DB1".into(), 2)]
    }

    #[test]
    fn a_database_goes_back_only_after_the_better_copy_could_serve_for_the_whole_block_time() {
        let mut waiting = Waiting::default();
        let begin = Instant::now();
        assert!(waiting.due(planned(), BLOCK, begin).is_empty());
        assert!(waiting.due(planned(), BLOCK, begin + BLOCK / 2).is_empty());
        assert_eq!(waiting.due(planned(), BLOCK, begin + BLOCK), planned());
    }

    #[test]
    fn a_node_that_comes_and_goes_counts_from_the_beginning() {
        let mut waiting = Waiting::default();
        let begin = Instant::now();
        waiting.due(planned(), BLOCK, begin);
        waiting.due(Vec::new(), BLOCK, begin + BLOCK / 2);
        assert!(waiting.due(planned(), BLOCK, begin + BLOCK).is_empty());
    }
}
