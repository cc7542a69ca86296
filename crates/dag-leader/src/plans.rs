//! Dry runs of the changes whose requests have no `plan_only` field: the real handlers, with a [`DryRun`] in place of
//! the control log.

use std::sync::Arc;

use dag_api::admin::v1 as api;
use dag_api::admin::v1::proposed_change::Request;
use dag_api::limits::PLANNED_CHANGES_MAX;
use dag_api::{BadMessage, Problem};
use dag_node::mailboxes::dry_run::DryRun;
use tokio::time::Instant;

use super::orders::refuse;
use super::policies::no_change;
use super::{Caller, Leader};

impl Leader {
    /// Fails as the first rejected change would. Without changes, it only confirms that this node leads.
    pub async fn plan_changes(
        &self,
        request: api::PlanChangesRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::PlanChangesResponse, Problem> {
        if request.changes.len() > PLANNED_CHANGES_MAX {
            return Err(BadMessage { field: "changes", wanted: "at most 1,000" }.into());
        }
        let (_, lost) = self.confirm_unless_lost(true, deadline).await?;
        refuse(lost.as_slice(), "the DAG")?;
        let planner = self.planner();
        let mut changes = Vec::new();
        for change in request.changes {
            let request = change.request.ok_or_else(no_change)?;
            changes.push(planner.plan_change(request, caller.clone()).await?);
        }
        Ok(api::PlanChangesResponse { changes })
    }

    /// A leader whose orders are evaluated and then discarded.
    pub(super) fn planner(&self) -> Self {
        Self { dry_run: Some(Arc::new(DryRun::default())), ..self.clone() }
    }

    /// A handler may be listed here only if it changes nothing except through [`Self::propose`] and
    /// [`Self::anywhere`].
    async fn plan_change(
        &self,
        request: Request,
        caller: Caller,
    ) -> Result<api::PlannedChange, Problem> {
        // Each real call would have a deadline of its own.
        let by = Instant::now() + self.node.settings.attempt;
        let mut planned = api::PlannedChange::default();
        match request {
            Request::CreateDatabase(request) => {
                let created = self.create_database(request, caller, by).await?;
                planned.copy_nodes = created.database.unwrap_or_default().copy_nodes;
            }
            Request::RemoveDatabase(request) => {
                self.remove_database(request, caller, by).await?;
            }
            Request::ChangeActivation(request) => {
                planned.was_so = self.change_activation(request, caller, by).await?.was_so;
            }
            Request::ChangeSettings(request) => {
                planned.was_so = self.change_settings(request, caller, by).await?.was_so;
            }
            Request::SeedCopy(request) => {
                self.seed_copy(request, "", caller, by).await?;
            }
            Request::RemoveCopy(request) => {
                self.remove_copy(request, caller, by).await?;
            }
            Request::CancelOperation(request) => {
                planned.was_so = self.cancel(request, caller, by).await?.was_so;
            }
        }
        Ok(planned)
    }
}
