//! Closes a merge: releases the old copies that were kept for missing mail, and dismisses its report.

use active_manager::control::Order;
use active_manager::control::merge::ReleaseOldCopies;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::DatabaseId;
use directory::Outcome;
use directory::report::{ChangeKind, DismissReport};
use tokio::time::Instant;

use super::orders::{from_peer, timed};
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
        if !request.despite_hold {
            self.check_held_mail(deadline).await?;
        }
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

    async fn check_held_mail(&self, deadline: Instant) -> Result<(), Problem> {
        let mut request = api::ListUnmergedChangesRequest::default();
        loop {
            let page = self.unmerged_changes(request, deadline).await?;
            let mut held =
                page.changes.iter().filter(|it| it.kind == ChangeKind::PurgedHold.code());
            if let Some(change) = held.find(|it| it.number > 0) {
                let id = &change.mailbox_id;
                let text =
                    format!("only an old copy has the mailbox {id}, which is on litigation hold");
                let next =
                    "export the mail of each `purged-hold` entry, and then add --despite-hold";
                return Err(Problem::new(Reason::CheckFailed, text).check("held-mail").next(next));
            }
            if page.next_page_token.is_empty() {
                return Ok(());
            }
            request = api::ListUnmergedChangesRequest { page_token: page.next_page_token };
        }
    }

    async fn unmerged_changes(
        &self,
        request: api::ListUnmergedChangesRequest,
        deadline: Instant,
    ) -> Result<api::ListUnmergedChangesResponse, Problem> {
        let active = self.node.active_node(DatabaseId::DIRECTORY);
        let Some(node) = active.filter(|node| *node != self.node.id()) else {
            return crate::unmerged::list_unmerged_changes(&self.node, request, deadline).await;
        };
        let request = timed(request, deadline.saturating_duration_since(Instant::now()));
        from_peer(node, self.node.admin_client(node)?.list_unmerged_changes(request).await)
    }
}
