//! A database that has no current copy left goes on from a copy of an earlier generation.
//!
//! `active_manager::old_copy` decides whether it may. An old copy does not run, so none has to be stopped first.
//! The rest is an ordinary [`super::reform`].

use active_manager::control::command::ReformFromOldCopy;
use active_manager::control::{DatabaseRecord, Order};
use active_manager::old_copy::{self, OldCopy};
use active_manager::report::Reports;
use active_manager::{reform, restore};
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_types::NodeId;

use super::Leader;
use super::operation::{Execution, StepError};
use super::orders::Leadership;
use super::reform::{Ready, Reform, check_all};

impl Leader {
    /// The plan for a reform from the best old copy, or none if that is not the database's last resort.
    pub(super) fn plan_last_resort(
        &self,
        lead: &Leadership,
        reports: &Reports,
        database: &DatabaseRecord,
    ) -> Option<(reform::Reform, (NodeId, OldCopy))> {
        let from = old_copy::last_resort(&lead.state, reports, database)?;
        let wait = self.takeover_wait(lead, &restore::missing(reports, database));
        Some((old_copy::plan_reform(&lead.state, reports, database, wait, from), from))
    }

    /// Builds the order that starts the next generation, and raises the DAG's version if the order needs that.
    pub(super) async fn prepare_old_copy(
        &self,
        at: &Execution,
        planned: &Reform,
        lead: &Leadership,
        database: &DatabaseRecord,
    ) -> Result<Ready, StepError> {
        let (state, reports) = (&lead.state, self.node.ask_all(STALE).await);
        let Some((found, (node, old))) = self.plan_last_resort(lead, &reports, database) else {
            let text = format!(
                "survivor: found that a current copy of {} has returned, or that its old copy is \
                 gone; needed an old copy and no other",
                planned.name
            );
            let problem = Problem::new(Reason::CheckFailed, text).check("survivor");
            return Err(StepError::Failed(problem));
        };
        check_all(&found)?;
        self.verify_source(at, planned, node, (old.generation, old.replica)).await?;
        let replica = database.replica_on(node).map_or(0, |copy| copy.replica);
        let mut reform = planned.order(at, state, database, (node, replica));
        reform.missing_after_ms = Some(found.missing_after.map_or(0, |after| after.0));
        let order = Order::ReformFromOldCopy(ReformFromOldCopy {
            reform: Some(reform),
            generation: old.generation.0,
            replica: old.replica.0,
            missed: old_copy::missed_generations(state, database, &old),
        });
        let outcome = format!(
            "generation {} from the copy of generation {} on node {node}, whose log ends at {}",
            planned.next_generation(),
            old.generation,
            old.last
        );
        Ok(Ready { order, outcome })
    }
}
