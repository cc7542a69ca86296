//! The first step of a reform: the old generation is stopped, and the next one is put on record.

use std::time::Duration;

use active_manager::control::command::{ReformDatabase, ReformFromOldCopy, RestoreDatabase};
use active_manager::control::{DatabaseRecord, OperationState, Order, openings_of};
use active_manager::old_copy::missed_generations;
use active_manager::reform::{self, Basis, Survivor, Verdict, in_started_sites};
use active_manager::report::Reports;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_node::copies::held::SUSPENDED_AND_HELD;
use dag_node::copies::reports::cluster::whole;
use dag_types::{LogId, NodeId, ReplicaId};
use tokio::time::Instant;

use super::{LOOK, Reform, missing_words};
use crate::operation::{Execution, StepError, StepResult};
use crate::orders::{Leadership, peer_error};
use crate::source::BEING_READ;
use crate::{Leader, salvage};

/// How long a node may take to stop a copy.
const HOLD: Duration = Duration::from_secs(8);
/// How long all copies may take to stand still, beyond the takeover wait of a new control leader.
const FORM: Duration = Duration::from_secs(30);
/// How long an urgent reform keeps waiting for a source that is being read.
const URGENT_READING: Duration = Duration::from_secs(3);
/// Nodes that were heard a moment ago, and a leader that took office a moment ago, pass.
const PASSING: [&str; 5] =
    ["takeover-wait", "gates-closed", "survivor", "survivor-gate", "no-copy-left"];

impl Leader {
    /// Puts the next generation on record as soon as everything allows it.
    pub(super) async fn form_generation(&self, at: &Execution, planned: &Reform) -> StepResult {
        let wait = self.node.member()?.lease_times().takeover_wait();
        let mut end = Instant::now() + Duration::from_millis(wait.0) + FORM;
        let (planned, mut reading_since) = (&mut planned.clone(), None);
        loop {
            let (lead, known) = self.record(at).await?;
            let Some(database) = lead.state.database(planned.id()) else {
                return Err(StepError::failed(format!("{} no longer exists", planned.name)));
            };
            if database.generation() >= planned.next_generation() {
                return Ok(format!("generation {} is formed", planned.next_generation()));
            }
            if known.state() == OperationState::Cancelling {
                let text = format!("cancelled; {} is unchanged", planned.name);
                return Err(StepError::failed(text));
            }
            match self.prepare(at, planned, &lead, database).await {
                Ok((order, outcome)) => return self.order_at(at, order).await.map(|_| outcome),
                Err(StepError::Failed(it)) if it.facts.check.as_deref() == Some(BEING_READ) => {
                    end = end.max(Instant::now() + FORM);
                    self.report_wait(at, "its source is being read", None);
                    let reading = reading_since.get_or_insert_with(Instant::now).elapsed();
                    planned.verifies &= !planned.is_urgent || reading < URGENT_READING;
                }
                Err(StepError::Failed(problem)) if passes(&problem) && Instant::now() < end => {
                    let check = problem.facts.check.unwrap_or_default();
                    self.report_wait(
                        at,
                        &format!("the check {check} does not pass yet"),
                        Some(end),
                    );
                    tokio::time::sleep(LOOK).await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Stops the old generation, and gives the order that starts the next one with the step's outcome. It fails if more
    /// would be lost than was planned.
    async fn prepare(
        &self,
        at: &Execution,
        planned: &Reform,
        lead: &Leadership,
        database: &DatabaseRecord,
    ) -> Result<(Order, String), StepError> {
        let (state, basis) = (&lead.state, planned.basis());
        let reports = self.node.ask_all(STALE).await;
        let compares_copies = matches!(basis, Basis::Copy | Basis::Salvage(_));
        let left =
            if compares_copies { self.hold_all(at, database, &reports).await } else { Vec::new() };
        let (found, examined) =
            self.plan_from(lead, &reports, database, (&basis, left.clone())).await;
        examined.map_or(Ok(()), |examined| examined.require(salvage::ADVICE))?;
        check_all(&found)?;
        // A blank copy still runs, and must not join a returning node in the old generation.
        if !compares_copies && !self.hold_all(at, database, &reports).await.is_empty() {
            let text = "a copy has returned since the plan was created, and has more mail";
            let problem = Problem::new(Reason::CheckFailed, text).check("no-copy-left");
            return Err(StepError::Failed(problem.next("dagctl status")));
        }
        let left = in_started_sites(state, left);
        let is_as_good = |copy: &Survivor| {
            copy.node.0 == planned.node || (copy.last.term, copy.last.index) >= planned.last
        };
        let is_accepted = match &basis {
            Basis::Copy if found.verdict == Verdict::Zero => true,
            Basis::Copy => !planned.lossless && left.iter().any(is_as_good),
            Basis::Salvage(token) => found.token == *token,
            Basis::OldCopy | Basis::Snapshot(_) => true,
        };
        let Some(best) = found.best.as_ref().filter(|_| is_accepted) else {
            let text = "plan-token: the DAG has changed since the plan was created";
            return Err(StepError::failed(format!("{text}: {}", found.reason)));
        };
        if planned.verifies && !matches!(basis, Basis::Salvage(_)) {
            let examination = planned.examination((at.operation, at.term), &found);
            self.examine(best.node, examination).await.require(&planned.without_source())?;
        }
        if basis == Basis::Copy {
            for copy in reform::suspended(state, &reports, database) {
                self.hold_suspended(at, database, copy.node()).await?;
            }
            // The witness is not stopped, so only a report from after the takeover wait shows where its log ends.
            let is_covered = |reports: &Reports| {
                reform::covered_witness(reports, database, Some(best)).is_some()
            };
            if is_covered(&reports) && !is_covered(&self.node.ask_all_now().await) {
                let text = "the witness has not confirmed the end of its log";
                let problem = Problem::new(Reason::CheckFailed, text).check("survivor");
                return Err(StepError::Failed(problem));
            }
            let lossless = found.verdict == Verdict::Zero
                && reform::has_every_entry((state, &reports, database), &left);
            let chosen = self.choose(at, database, &left, (best.node, lossless)).await;
            // It may answer in a moment.
            chosen.map_err(|problem| StepError::Failed(problem.check("survivor")))?;
        }
        let nodes: Vec<NodeId> = database.replicas.iter().map(|copy| copy.node()).collect();
        let reform = ReformDatabase {
            database: planned.database,
            generation: planned.generation,
            node: best.node.0,
            replica: database.replica_on(best.node).map_or(0, |copy| copy.replica),
            openings: openings_of(state, &nodes),
            operation: at.operation,
            term: at.term,
            missing_after_ms: found.merges.then(|| found.missing_after.map_or(0, |after| after.0)),
        };
        let is_old = basis == Basis::OldCopy || found.generation != database.generation();
        let from_files = |reform| ReformFromOldCopy {
            reform: Some(reform),
            generation: found.generation.0,
            replica: best.replica.0,
            missed: if is_old { missed_generations(state, database, found.generation) } else { 0 },
        };
        let (node, last) = (best.node, best.last);
        let (order, source) = match basis {
            Basis::Copy => {
                let loss = missing_words(&found.verdict, found.missing_after);
                let source = format!("node {node}, whose log ends at {last}; loss: {loss}");
                (Order::ReformDatabase(reform), source)
            }
            Basis::OldCopy => {
                let copy = format!("the copy of generation {} on node {node}", found.generation);
                let source = format!("{copy}, whose log ends at {last}");
                (Order::ReformFromOldCopy(from_files(reform)), source)
            }
            Basis::Salvage(_) => {
                let source = format!("a salvage: {}", found.reason);
                (Order::SalvageDatabase(from_files(reform)), source)
            }
            Basis::Snapshot(place) => {
                let snapshot = place.snapshot.to_be_bytes().to_vec().into();
                let source = format!("snapshot {} on node {node}", planned.snapshot);
                (Order::RestoreDatabase(RestoreDatabase { reform: Some(reform), snapshot }), source)
            }
        };
        Ok((order, format!("generation {} from {source}", planned.next_generation())))
    }

    /// Tells the node of the chosen copy what all copies know together. It makes the next generation once
    /// that is on record.
    async fn choose(
        &self,
        at: &Execution,
        database: &DatabaseRecord,
        left: &[Survivor],
        (node, lossless): (NodeId, bool),
    ) -> Result<(), Problem> {
        let committed = left.iter().filter_map(|left| left.committed).max_by_key(|id| id.index);
        let committed = committed.map(api::LogEntryId::from);
        let chosen = Some(api::ChosenCopy { committed, lossless });
        let request = api::HoldCopyRequest { chosen, ..hold_of(at, database) };
        self.hold_at(node, request).await.map(drop)
    }

    /// Has every copy stopped whose node answers; gives how they stand.
    async fn hold_all(
        &self,
        at: &Execution,
        database: &DatabaseRecord,
        reports: &Reports,
    ) -> Vec<Survivor> {
        let nodes = database.replicas.iter().map(|copy| copy.node());
        let asking = nodes.filter(|node| reports.reaches(*node)).map(|node| async move {
            match self.hold_at(node, hold_of(at, database)).await {
                Ok(held) => Some(survivor(node, held)),
                Err(refused) => {
                    let why = refused.message;
                    tracing::info!(
                        db = %database.database, peer = %node, why,
                        "a copy is not available for the reform"
                    );
                    None
                }
            }
        });
        futures::future::join_all(asking).await.into_iter().flatten().collect()
    }

    /// A suspended copy is behind an open gate, so it could serve the old generation if somebody resumed it now.
    async fn hold_suspended(
        &self,
        at: &Execution,
        database: &DatabaseRecord,
        node: NodeId,
    ) -> Result<(), StepError> {
        let refusal = self.hold_at(node, hold_of(at, database)).await.err();
        if refusal.is_some_and(|it| it.facts.check.as_deref() == Some(SUSPENDED_AND_HELD)) {
            return Ok(());
        }
        let text = format!("node {node} has not confirmed that its suspended copy stays closed");
        Err(StepError::Failed(Problem::new(Reason::CheckFailed, text).check("gates-closed")))
    }

    async fn hold_at(
        &self,
        node: NodeId,
        request: api::HoldCopyRequest,
    ) -> Result<api::HoldCopyResponse, Problem> {
        if node == self.node.id() {
            return self.node.hold_copy(request).await;
        }
        let mut request = tonic::Request::new(request);
        request.set_timeout(HOLD);
        let answer = self.node.admin_client(node)?.hold_copy(request).await;
        answer.map(tonic::Response::into_inner).map_err(|refused| peer_error(node, &refused))
    }
}

/// Whether a check may hold in a moment.
fn passes(problem: &Problem) -> bool {
    problem.facts.check.as_deref().is_some_and(|check| PASSING.contains(&check))
}

/// The first check that does not hold, but for the one that finds this very operation.
fn check_all(found: &reform::Reform) -> Result<(), StepError> {
    let mut checks = found.checks.iter().filter(|check| check.name != "operation-running");
    let Some(check) = checks.find(|check| !check.passed) else { return Ok(()) };
    let text = format!("{}: found {}; needed {}", check.name, check.value, check.limit);
    Err(StepError::Failed(Problem::new(Reason::CheckFailed, text).check(check.name)))
}

fn hold_of(at: &Execution, database: &DatabaseRecord) -> api::HoldCopyRequest {
    api::HoldCopyRequest {
        database_id: database.database,
        generation: database.generation,
        operation: at.operation,
        control_term: at.term,
        chosen: None,
    }
}

fn survivor(node: NodeId, held: api::HoldCopyResponse) -> Survivor {
    Survivor {
        node,
        replica: ReplicaId(held.replica_id),
        last: LogId { term: held.last_log_term, index: held.last_log_index },
        committed: held.committed.map(LogId::from),
        terms: held.terms.into_iter().map(LogId::from).collect(),
        voters: held.voters.into_iter().map(ReplicaId).collect(),
        joint: held.joint,
        whole: held.whole_until.and_then(whole),
    }
}
