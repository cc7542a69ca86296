//! A database goes on from what is readable of a failed copy.
//!
//! Every node that has files of it builds a salvaged state, and `active_manager::salvage` chooses among them. The rest
//! is an ordinary [`super::reform`].

use active_manager::control::command::ReformFromOldCopy;
use active_manager::control::{DatabaseRecord, Order};
use active_manager::old_copy::{OldCopy, missed_generations};
use active_manager::reform::{self, Survivor};
use active_manager::report::Reports;
use active_manager::restore::missing;
use active_manager::salvage::{self, Remains};
use dag_api::admin::v1 as api;
use dag_node::cluster::reports::STALE;
use dag_types::{Generation, NodeId, ReplicaId};
use futures::future::join_all;

use super::Leader;
use super::operation::{Execution, StepError};
use super::orders::Leadership;
use super::reform::{Ready, Reform, check_all};
use super::source::{self, Examined};

const ADVICE: &str = "restore the database with `dagctl db restore`";

impl Leader {
    /// The plan, and what is known of its source. Nothing is chosen before every reachable node has read its copy.
    pub(super) async fn plan_salvage(
        &self,
        lead: &Leadership,
        reports: &Reports,
        database: &DatabaseRecord,
        left: &[Survivor],
    ) -> (reform::Reform, Option<Examined>) {
        let (state, wait) = (&lead.state, self.takeover_wait(lead, &missing(reports, database)));
        let checks = salvage::preconditions(state, reports, database, left, wait);
        if !source::is_needed(&checks) {
            return (salvage::plan_salvage(state, reports, database, left, checks, &[]), None);
        }
        let request = api::ExamineSourceRequest {
            database_id: database.database,
            control_term: lead.term,
            generation: database.generation,
            salvage: true,
            ..api::ExamineSourceRequest::default()
        };
        let nodes = database.replicas.iter().map(|copy| copy.node());
        let nodes = nodes.filter(|node| left.iter().all(|it| it.node != *node));
        let asking = nodes.filter(|node| reports.reaches(*node)).map(|node| {
            let request = request.clone();
            async move { (node, self.examine(node, request).await) }
        });
        let (mut read, mut failures, mut pending, mut silence) = (vec![], vec![], None, None);
        for (node, examined) in join_all(asking).await {
            match examined {
                Examined::Usable(report) => read.push((node, report)),
                Examined::Unusable(why) => failures.push(format!("{}: {why}", state.name_of(node))),
                Examined::Pending(bytes) => *pending.get_or_insert(0) += bytes,
                Examined::Unanswered(why) => silence = Some(why),
            }
        }
        let unfinished = pending.map(Examined::Pending).or(silence.map(Examined::Unanswered));
        read.retain(|_| unfinished.is_none());
        let all: Vec<Remains> = read.iter().map(|(node, report)| remains(*node, report)).collect();
        let mut found = salvage::plan_salvage(state, reports, database, left, checks, &all);
        let chosen =
            read.into_iter().find(|it| found.best.as_ref().is_some_and(|best| best.node == it.0));
        if chosen.is_some() && !failures.is_empty() {
            found.reason.push_str(&format!("; not compared: {}", failures.join("; ")));
        }
        failures.extend(failures.is_empty().then(|| "no node with a copy responds".to_owned()));
        let examined = unfinished.or(chosen.map(|(_, report)| Examined::Usable(report)));
        let examined = examined.unwrap_or_else(|| Examined::Unusable(failures.join("; ")));
        found.checks.push(examined.check(ADVICE));
        (found, Some(examined))
    }

    /// Builds the order that starts the next generation, if the loss is still the one that the operator has accepted.
    pub(super) async fn prepare_salvage(
        &self,
        at: &Execution,
        planned: &Reform,
        lead: &Leadership,
        database: &DatabaseRecord,
    ) -> Result<Ready, StepError> {
        let (state, reports) = (&lead.state, self.node.ask_all(STALE).await);
        // A copy that runs and is not held fails a check, so the old generation cannot commit again.
        let left = self.hold_all(at, database, &reports).await;
        let (found, examined) = self.plan_salvage(lead, &reports, database, &left).await;
        examined.as_ref().map_or(Ok(()), |examined| examined.require(ADVICE))?;
        check_all(&found)?;
        let (Some(best), Some(Examined::Usable(report)), true) =
            (&found.best, examined, found.token == planned.salvage)
        else {
            let text = "plan-token: the loss has changed since the plan was created";
            return Err(StepError::failed(text));
        };
        let (generation, replica) = (Generation(report.generation), best.replica);
        let old = OldCopy { generation, replica, last: best.last, whole: None };
        let is_old = generation != database.generation();
        let assigned = database.replica_on(best.node).map_or(0, |copy| copy.replica);
        let mut reform = planned.order(at, state, database, (best.node, assigned));
        reform.missing_after_ms = found.merges.then_some(0);
        let order = Order::SalvageDatabase(ReformFromOldCopy {
            reform: Some(reform),
            generation: generation.0,
            replica: replica.0,
            missed: if is_old { missed_generations(state, database, &old) } else { 0 },
        });
        let outcome = format!("generation {}: {}", planned.next_generation(), found.reason);
        Ok(Ready { order, outcome })
    }
}

fn remains(node: NodeId, report: &api::SourceReport) -> Remains {
    Remains {
        node,
        generation: Generation(report.generation),
        replica: ReplicaId(report.replica_id),
        last: report.last.map(Into::into).unwrap_or_default(),
        lost_entries: report.lost_entries,
        tail_lost: report.tail_lost,
        rows_lost: report.rows_lost,
        lost_mailboxes: report.lost_mailboxes,
        lost_messages: report.lost_messages,
        bad_bodies: report.bad_bodies,
    }
}
