//! Closes a merge: releases the old copies that were kept for missing mail, and dismisses its report.

use active_manager::control::Order;
use active_manager::control::merge::ReleaseOldCopies;
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_types::DagVersion;
use directory::Outcome;
use directory::report::DismissReport;
use tokio::time::Instant;

use super::{Caller, Leader};

impl Leader {
    /// Serves `ReleaseOldCopies`.
    pub async fn release_old_copies(
        &self,
        request: api::ReleaseOldCopiesRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::ReleaseOldCopiesResponse, Problem> {
        self.confirm(deadline).await?;
        self.node.check_dag_version(DagVersion::PROPERTIES)?;
        let mut response = api::ReleaseOldCopiesResponse::default();
        if request.plan_only {
            return Ok(response);
        }
        let is_recorded =
            !self.change(Order::ReleaseOldCopies(ReleaseOldCopies {}), &caller).await?;
        loop {
            let dismiss = directory::Order::DismissReport(DismissReport::default());
            let by = Instant::now() + self.node.settings.attempt;
            match self.anywhere().directory(dismiss, by).await? {
                Outcome::Reported(removed) if removed.entries > 0 => {
                    response.dismissed_changes += removed.entries
                }
                _ => break,
            }
        }
        if response.dismissed_changes > 0 && !is_recorded {
            self.node.audit_done(&caller, "dismiss unmerged changes", &["dag".into()]).await;
        }
        Ok(response)
    }
}
