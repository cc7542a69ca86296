//! A site that is activated without a command: by `dagctl dag set --site-failover`, or because all databases have
//! outlasted the other one. `active_manager::site` says when.

use active_manager::site::{Failover, failover};
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_types::NodeId;

use super::orders::peer_error;
use super::{Caller, Leader, Look};
use crate::cluster::reports::PATIENCE;

pub(super) fn look(look: &Look<'_>) {
    let Some(due) = failover(look.state, look.reports).filter(|_| !look.reports.is_forked()) else {
        return;
    };
    let leader = look.leader.clone();
    look.under_way.once(&look.leader.node, "site failover".into(), async move {
        if let Err(problem) = leader.fail_over(due).await {
            tracing::debug!(problem = problem.message, "no site was activated");
        }
    });
}

impl Leader {
    /// Where the witness still hears the silent site, only the line between the two sites is lost.
    async fn fail_over(&self, due: Failover) -> Result<(), Problem> {
        let silence_ms = due.silence.0;
        let is_heard = |known: &api::NodeStatus| {
            let id = NodeId(known.node.as_ref().map_or(0, |node| node.node_id));
            due.silent.contains(&id) && known.last_heard_ms < silence_ms
        };
        if self.status_at(due.witness).await?.nodes.iter().any(is_heard) {
            return Ok(());
        }
        let reason = format!(
            "site-failover: unreachable for {} s, also from the witness",
            silence_ms / 1000
        );
        if due.is_outlasted {
            return self.give_up_outlasted(&due, &Caller::node(&self.node, reason)).await;
        }
        let request = api::ActivateSiteRequest {
            site: due.site,
            token: due.token,
            request_id: self.node.new_id(),
            ..api::ActivateSiteRequest::default()
        };
        self.activate_with_majority(request, Caller::node(&self.node, reason)).await.map(drop)
    }

    async fn status_at(&self, node: NodeId) -> Result<api::GetStatusResponse, Problem> {
        if node == self.node.id() {
            return Ok(self.node.status());
        }
        let mut request = tonic::Request::new(api::GetStatusRequest {});
        request.set_timeout(PATIENCE);
        let answer = self.node.admin_client(node)?.get_status(request).await;
        answer.map(tonic::Response::into_inner).map_err(|refused| peer_error(node, &refused))
    }
}
