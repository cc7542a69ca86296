//! Whether a rejection of a change proves that nothing was stored.
//!
//! Within one lineage it does: a database remembers each request, so a retry of one that was executed gets its first
//! response. Across lineages it does not. An attempt whose response was lost may have been executed by a site that was
//! then given up, the retry is rejected by a site that never saw it, and the merge stores it later.
//!
//! A rejection that follows such an attempt is therefore final only if both provably belong to the same lineage.
//! Otherwise the caller gets `OUTCOME_UNKNOWN`.

use dag_api::mailbox::v1::LocateMailboxRequest;
use dag_api::mailbox::v1::locate_mailbox_request::Mailbox as Subject;
use dag_api::{Problem, Reason, convert};
use dag_types::Lineage;
use tokio::time::timeout;

use crate::ask::{Shared, service};
use crate::error::Error;
use crate::lineage::Standing;
use crate::nodes::Node;
use crate::trial::{Trial, outcome_unknown};

impl Shared {
    /// The error that the caller of a change gets.
    pub(crate) async fn conclude(&self, trial: &Trial, subject: Subject, error: Error) -> Error {
        match error {
            Error::Failed(problem) if !self.is_final(trial, subject, &problem).await => {
                outcome_unknown(problem)
            }
            error => error,
        }
    }

    async fn is_final(&self, trial: &Trial, subject: Subject, problem: &Problem) -> bool {
        let doubts = trial.doubts();
        if doubts.lineages.is_empty() || problem.reason == Reason::OutcomeUnknown {
            return true;
        }
        // These come from a node, not from the database that remembers the request.
        let is_of_node = matches!(
            problem.reason,
            Reason::Unprovisioned
                | Reason::CheckFailed
                | Reason::DatabaseNotFound
                | Reason::RecordCorrupt
        );
        if is_of_node || doubts.responders.is_empty() {
            return false;
        }
        for node in &doubts.responders {
            let Some(now) = self.lineage_of(node, subject.clone()).await else { return false };
            // A node that has never responded can be in another lineage only after an activation.
            let is_same = |then: &Option<Lineage>| then.map_or(now.epoch == 1, |then| then == now);
            if self.lineage.judge(now) != Standing::Newest || !doubts.lineages.iter().all(is_same) {
                return false;
            }
        }
        // A receiver may have been activated since it last responded, while the responder's site still serves. One
        // that does not say so has failed, as in every ordinary failover.
        let asking = doubts.receivers.iter().map(|node| self.lineage_of(node, subject.clone()));
        let lineages = futures::future::join_all(asking).await;
        lineages.into_iter().flatten().all(|now| self.lineage.judge(now) == Standing::Newest)
    }

    /// Asks a node for its lineage, which can only have advanced since its last response.
    async fn lineage_of(&self, node: &Node, subject: Subject) -> Option<Lineage> {
        let request = LocateMailboxRequest { mailbox: Some(subject), authoritative: false };
        let mut service = service(node);
        let response = timeout(self.options.attempt, service.locate_mailbox(request)).await;
        let token = response.ok()?.ok()?.into_inner().token;
        convert::token(token.as_ref()).ok().map(|token| token.lineage)
    }
}
