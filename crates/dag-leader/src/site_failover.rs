//! A site that is activated without a command: because that loses nothing, by `dagctl dag set --site-failover`, or
//! because all databases have outlasted the other one. `active_manager::site` says when.

use std::time::Duration;

use active_manager::site::{Failover, Ground, failover};
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_node::cluster::reports::{PATIENCE, STALE};
use dag_node::cluster::waits::SITE_FAILOVER;
use dag_types::{Millis, NodeId};
use futures::future::try_join_all;

use super::orders::{from_peer, timed};
use super::{Caller, Leader, Look};

/// How long a failover that would lose too much is left alone, so that the log is not flooded.
const RECONSIDER: Duration = Duration::from_secs(30);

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
        if self.silence_at(due.witness, &due.silent).await? < due.silence {
            return Ok(());
        }
        let reason = format!(
            "site-failover: unreachable for {} s, also from the witness",
            silence_ms / 1000
        );
        if due.ground == Ground::Outlasted {
            return self.give_up_outlasted(&due, &Caller::node(&self.node, reason)).await;
        }
        let wait = self.node.member()?.lease_times().takeover_wait();
        let loss = due.check_loss(self.last_contact(&due.silent).await?, wait);
        if !loss.passed {
            let why = format!("{}, and {} is allowed; {}", loss.value, loss.limit, loss.advice);
            tracing::warn!(why, "the automatic site failover is withheld");
            self.node.waits.set(SITE_FAILOVER, why);
            self.node.pause(RECONSIDER).await;
            self.node.waits.end(SITE_FAILOVER);
            return Ok(());
        }
        let missing = if due.whole_until.is_some() { &loss.value } else { "no mail is missing" };
        let reason = format!("{reason}; {missing}");
        let request = api::ActivateSiteRequest {
            site: due.site,
            token: due.token,
            request_id: self.node.new_id(),
            ..api::ActivateSiteRequest::default()
        };
        self.activate_with_majority(request, Caller::node(&self.node, reason)).await.map(drop)
    }

    /// When any reachable node last heard one of the silent nodes, by this node's wall clock. The silent site can
    /// have kept the control majority with the witness long after this node lost contact with it.
    async fn last_contact(&self, silent: &[NodeId]) -> Result<Millis, Problem> {
        let reports = self.node.cluster_reports(STALE);
        let reachable = reports.nodes.iter().filter(|known| known.reachable);
        let silences = try_join_all(reachable.map(|it| self.silence_at(it.node, silent))).await?;
        Ok(self.node.wall().saturating_sub(silences.into_iter().min().unwrap_or(Millis(0))))
    }

    /// For how long a node has heard none of the silent nodes.
    async fn silence_at(&self, node: NodeId, silent: &[NodeId]) -> Result<Millis, Problem> {
        let is_silent = |known: &&api::NodeStatus| {
            known.node.as_ref().is_some_and(|it| silent.contains(&NodeId(it.node_id)))
        };
        let status = self.status_at(node).await?;
        let heard = status.nodes.iter().filter(is_silent).map(|known| known.last_heard_ms);
        Ok(Millis(heard.min().unwrap_or(0)))
    }

    pub(super) async fn status_at(&self, node: NodeId) -> Result<api::GetStatusResponse, Problem> {
        if node == self.node.id() {
            return Ok(self.node.status());
        }
        let request = timed(api::GetStatusRequest {}, PATIENCE);
        from_peer(node, self.node.admin_client(node)?.get_status(request).await)
    }
}
