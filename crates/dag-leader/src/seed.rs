//! Copies that are built, added and removed. `active_manager::seed` says whether a copy may be built, and from
//! where; `active_manager::seed_course`, what it needs next.
//!
//! Every phase is a record of the control log, so a new leader goes on where the last one was. What
//! this module knows beyond the records is only what nodes report: that a copy is built, and how
//! far it has caught up.

use std::collections::BTreeSet;
use std::time::Duration;

use active_manager::control::command::{AdvanceSeed, EndSeed, RemoveCopy, SeedCopy};
use active_manager::control::{
    ControlState, DatabaseRecord, Order, Outcome, ReplicaRecord, SeedRecord, copy_object,
};
use active_manager::movement::PlanToken;
use active_manager::seed::{self, FailedSince, SeedKind};
use active_manager::seed_course::{MarkedCopy, NextPhase, next, to_undo, verdict};
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_node::request::named::named;
use dag_types::{DatabaseId, NodeId, ReplicaId};
use tokio::time::Instant;

use super::orders::{Leadership, copy_name, refuse, show_checks, unreadable};
use super::switchover::check_token;
use super::{Caller, Leader, Look};

/// How long a comparison may take, and how long its mark may take to reach the new copy.
const COMPARE: Duration = Duration::from_secs(20);
const MARK_MS: u32 = 10_000;

impl Leader {
    /// Begins to build a copy. `token` is that of a plan, or empty.
    pub async fn seed_copy(
        &self,
        request: api::SeedCopyRequest,
        token: &str,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::SeedCopyResponse, Problem> {
        let lead = self.confirm(deadline).await?;
        let database = named(&lead.state, &request.database_name)?;
        let (kind, order) = read_seed(request, database)?;
        // What was begun by the same request is not checked again: it changed what is checked.
        if !is_repeated(&lead.state, &order) && self.node.operation_of(&order.request_id)?.is_none()
        {
            let (node, from) = (NodeId(order.node), source(&order));
            let reports = self.node.ask_all(STALE).await;
            let checks = seed::check_seed(&lead.state, &reports, database, node, kind, from);
            refuse(&checks, &copy_name(&lead.state, database, node))?;
            check_token(token, &PlanToken::of(&lead.state, &reports, database, node))?;
            self.check_seed_path(&order, database).await?;
        }
        match self.order(Order::SeedCopy(order), &caller).await? {
            Outcome::OperationBegun(begun) => {
                Ok(api::SeedCopyResponse { operation: begun.operation })
            }
            _ => Err(unreadable()),
        }
    }

    /// Says whether and how a copy would be built.
    pub async fn plan_seed(
        &self,
        request: api::SeedCopyRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::PlanSeedResponse, Problem> {
        let (Leadership { state, .. }, lost) = self.confirm_unless_lost(true, deadline).await?;
        let database = named(&state, &request.database_name)?;
        let request = api::SeedCopyRequest { request_id: self.node.new_id(), ..request };
        let (kind, order) = read_seed(request, database)?;
        let database_name = database.name.clone();
        let mut plan = api::PlanSeedResponse { database_name, ..Default::default() };
        if let Some(lost) = lost {
            return Ok(api::PlanSeedResponse { checks: show_checks(&[lost]), ..plan });
        }
        let (node, from) = (NodeId(order.node), source(&order));
        let reports = self.node.ask_all(STALE).await;
        plan.checks = show_checks(&seed::check_seed(&state, &reports, database, node, kind, from));
        if plan.checks.iter().all(|check| check.passed) {
            plan.checks.extend(self.try_seed(&order, database, &caller).await?);
        }
        if plan.checks.iter().all(|check| check.passed) {
            let best = || seed::sources(&state, &reports, database, node, None).first().copied();
            let from = from.or_else(best).unwrap_or(node);
            plan.from_node = from.0;
            plan.steps = steps(&state, database, &order, from);
            plan.token = PlanToken::of(&state, &reports, database, node).to_string();
        }
        Ok(plan)
    }

    /// Evaluates the order without executing it. Returns the check of the path or of the control log that fails.
    async fn try_seed(
        &self,
        order: &SeedCopy,
        database: &DatabaseRecord,
        caller: &Caller,
    ) -> Result<Option<api::MoveCheck>, Problem> {
        let planner = self.planner();
        let tried = async {
            planner.check_seed_path(order, database).await?;
            planner.order(Order::SeedCopy(order.clone()), caller).await
        };
        match tried.await {
            Ok(_) => Ok(None),
            Err(problem) if problem.reason == Reason::CheckFailed => Ok(Some(api::MoveCheck {
                name: problem.facts.check.clone().unwrap_or_else(|| "dry-run".to_owned()),
                value: problem.message,
                limit: "the nodes' consent".to_owned(),
                ..api::MoveCheck::default()
            })),
            Err(problem) => Err(problem),
        }
    }

    async fn check_seed_path(
        &self,
        order: &SeedCopy,
        database: &DatabaseRecord,
    ) -> Result<(), Problem> {
        if order.path.is_empty() {
            return Ok(());
        }
        let begins = self.dry_run.is_none();
        self.check_path_at(NodeId(order.node), database, &order.path, begins).await.map(drop)
    }

    /// Takes a copy away.
    pub async fn remove_copy(
        &self,
        request: api::RemoveCopyRequest,
        mut caller: Caller,
        deadline: Instant,
    ) -> Result<api::RemoveCopyResponse, Problem> {
        let lead = self.confirm(deadline).await?;
        let database = named(&lead.state, &request.database_name)?.clone();
        let (reports, node) = (self.node.ask_all(STALE).await, NodeId(request.node_id));
        let skippable = [seed::BODIES_WHOLE, active_manager::both_sites::BOTH_SITES];
        if request.skip.iter().any(|name| !skippable.contains(&name.as_str())) {
            return Err(BadMessage { field: "skip", wanted: "bodies-whole or both-sites" }.into());
        }
        let mut checks = seed::check_removal(&lead.state, &reports, &database, node);
        for check in checks
            .iter_mut()
            .filter(|it| !it.passed && request.skip.iter().any(|name| name == it.name))
        {
            check.skipped = true;
            caller.reason = format!("{} (skipped {})", caller.reason, check.name).trim().to_owned();
        }
        refuse(&checks, &copy_name(&lead.state, &database, node))?;
        let voters = reports.settled_voters(database.id()).ok_or_else(|| {
            let text = "the group is changing its voters; retry in a moment";
            Problem::new(Reason::CheckFailed, text).check("voters-settled")
        })?;
        let order = RemoveCopy { database: database.database, node: node.0, voters };
        self.order(Order::RemoveCopy(order), &caller).await?;
        Ok(api::RemoveCopyResponse {})
    }

    /// Lets a built copy take its place. A voter that has just failed still counts as reachable, so all are asked first.
    async fn advance(self, seed: SeedRecord, term: u64) {
        let (reports, Some(state)) = (self.node.ask_all_now().await, self.node.control()) else {
            return;
        };
        let NextPhase::Advance { outcome, voters, is_old_healthy } = next(&state, &reports, &seed)
        else {
            return;
        };
        let SeedRecord { database, node, replica, .. } = seed;
        let order = AdvanceSeed { database, node, replica, term, outcome, voters, is_old_healthy };
        let caller = Caller::node(&self.node, "");
        if let Err(problem) = self.order(Order::AdvanceSeed(order), &caller).await {
            tracing::debug!(problem = problem.message, "failed to put a seeded copy in place");
        }
    }

    /// Asks again first, because the change of voters may have begun since the last reports.
    async fn undo(self, database: DatabaseId, term: u64) {
        let (reports, Some(state)) = (self.node.ask_all_now().await, self.node.control()) else {
            return;
        };
        let Some(record) = state.database(database) else { return };
        let Some(&ReplicaRecord { node, replica, .. }) = to_undo(&state, &reports, record) else {
            return;
        };
        let why = format!("{} needed the vote of the previous copy", record.name);
        let outcome = format!("undone, because {why}; repeat it when `dagctl status` is healthy");
        let order =
            EndSeed { database: database.0, node, replica, term, succeeded: false, outcome };
        let caller = Caller::node(&self.node, why);
        if let Err(problem) = self.order(Order::UndoSeed(order), &caller).await {
            tracing::debug!(problem = problem.message, "failed to undo a seed");
        }
    }

    /// Marks the log, compares, and ends the seed. An answer that says nothing is asked for again.
    async fn compare(self, seed: SeedRecord, name: String, active: NodeId, term: u64) {
        let nodes = vec![active.0, seed.node];
        let Some(answer) = self.verify_at(active, name, nodes).await else { return };
        let known = answer.copies.iter().filter(|copy| copy.state() == api::DigestState::Known);
        let known = known.map(|copy| MarkedCopy {
            node: NodeId(copy.node_id),
            replica: ReplicaId(copy.replica_id),
            digest: &copy.digest,
        });
        let known: Vec<MarkedCopy<'_>> = known.collect();
        let found = verdict(&known, answer.mark_index, active, &seed);
        let Some((equal, outcome)) = found else { return };
        let caller = Caller::node(&self.node, "");
        if let Err(problem) = self.order(end_of(&seed, term, equal, outcome), &caller).await {
            tracing::debug!(problem = problem.message, "failed to record the end of a seed");
        }
    }

    /// Compares the copies of a database on these nodes, asked of the one where it is active.
    async fn verify_at(
        &self,
        active: NodeId,
        database_name: String,
        nodes: Vec<u64>,
    ) -> Option<api::VerifyDatabaseResponse> {
        let request_id = self.node.new_id();
        let (wait_ms, deep) = (MARK_MS, false);
        let request = api::VerifyDatabaseRequest {
            database_name,
            wait_ms,
            request_id,
            deep,
            nodes,
            skip_unreachable: false,
        };
        if active == self.node.id() {
            return self.node.verify(request, Instant::now() + COMPARE).await.ok();
        }
        let mut client = self.node.admin_client(active).ok()?;
        let mut request = tonic::Request::new(request);
        request.set_timeout(COMPARE);
        client.verify_database(request).await.ok().map(tonic::Response::into_inner)
    }
}

fn read_seed(
    request: api::SeedCopyRequest,
    database: &DatabaseRecord,
) -> Result<(SeedKind, SeedCopy), Problem> {
    let kind = match request.kind() {
        api::SeedKind::Seed => SeedKind::Seed,
        api::SeedKind::Reseed => SeedKind::Reseed,
        api::SeedKind::Add => SeedKind::Add,
        api::SeedKind::Unspecified => {
            let text = "the request does not specify the kind of seed";
            return Err(Problem::new(Reason::InvalidRequest, text).check("kind"));
        }
    };
    let order = SeedCopy {
        request_id: request.request_id,
        database: database.database,
        node: request.node_id,
        from: request.from_node,
        limit: request.bytes_per_second,
        adds: kind == SeedKind::Add,
        path: request.path,
        whole: request.whole,
    };
    Ok((kind, order))
}

fn source(order: &SeedCopy) -> Option<NodeId> {
    (order.from != 0).then_some(NodeId(order.from))
}

fn steps(
    state: &ControlState,
    database: &DatabaseRecord,
    order: &SeedCopy,
    from: NodeId,
) -> Vec<String> {
    let (node, from) = (state.name_of(NodeId(order.node)), state.name_of(from));
    let place = match order.adds {
        true => "add the new copy to the database",
        false => "replace the old copy, which returns if its vote is needed before the end",
    };
    vec![
        format!("build a new copy of {} on {node} from the copy on {from}", database.name),
        place.to_owned(),
        "compare it with the active copy before it may vote or become active".to_owned(),
    ]
}

/// Whether the seed that is asked for runs already; then the control log answers.
fn is_repeated(state: &ControlState, order: &SeedCopy) -> bool {
    let running = state.seed(DatabaseId(order.database), NodeId(order.node));
    running.is_some_and(|seed| {
        let adds = seed.replaces == 0;
        let same_path = order.path.is_empty() || seed.path == order.path;
        (seed.from, seed.limit, adds, seed.whole)
            == (order.from, order.limit, order.adds, order.whole)
            && same_path
    })
}

fn end_of(seed: &SeedRecord, term: u64, succeeded: bool, outcome: String) -> Order {
    let SeedRecord { database, node, replica, .. } = *seed;
    Order::EndSeed(EndSeed { database, node, replica, term, succeeded, outcome })
}

/// Since when copies are seen failed, by the clock of leases.
pub(super) type Waiting = FailedSince;

/// Carries seeds on, and builds copies anew that have been failed for a while.
pub(super) fn look(look: &Look<'_>, failed: &mut Waiting) {
    let Look { leader, term, state, reports, under_way } = *look;
    for seed in &state.seeds {
        let about = copy_object(seed.database, seed.node);
        match next(state, reports, seed) {
            NextPhase::Wait => {}
            NextPhase::Advance { .. } => {
                under_way.once(&leader.node, about, leader.clone().advance(seed.clone(), term));
            }
            NextPhase::Compare => {
                let record = state.database(seed.database()).map(|record| record.name.clone());
                if let Some((name, active)) = record.zip(reports.active(seed.database())) {
                    let comparing = leader.clone().compare(seed.clone(), name, active, term);
                    under_way.once(&leader.node, about, comparing);
                }
            }
            NextPhase::GiveUp(why) => {
                look.order(about, end_of(seed, term, false, why), String::new());
            }
        }
    }
    for record in &state.databases {
        if let Some(new) = to_undo(state, reports, record) {
            // A comparison of this copy may be waiting for the lost node, so this has a name of its own.
            let about = format!("replica {}", new.replica);
            under_way.once(&leader.node, about, leader.clone().undo(record.id(), term));
        }
    }
    let now = leader.node.boottime().0;
    let seen: BTreeSet<_> = seed::failed_copies(reports).collect();
    failed.retain(|copy, _| seen.contains(copy));
    for copy in seen {
        failed.entry(copy).or_insert(now);
    }
    for (database, node) in seed::due_by_itself(state, reports, failed, now) {
        let why =
            reports.copy(database, node).map_or_else(String::new, |copy| copy.message.clone());
        tracing::info!(db = %database, peer = %node, why, "reseeding a failed copy");
        let order = SeedCopy {
            request_id: leader.node.new_id(),
            database: database.0,
            node: node.0,
            ..SeedCopy::default()
        };
        let why = format!("the copy has failed: {why}");
        look.order(copy_object(database.0, node.0), Order::SeedCopy(order), why);
    }
}
