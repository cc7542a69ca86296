//! Raises a DAG that an earlier release has written, before any other order is executed.
//!
//! The state machines and the readers of stored data understand every version. Everything that proposes, serves or
//! administers assumes [`DagVersion::SERVING`], and this module connects the two.
//!
//! The rule holds at all times, because a site activation can bring back an older control log.

use std::time::Duration;

use active_manager::control::audit::SET_SETTINGS;
use active_manager::control::command::RaiseVersion;
use active_manager::control::{AuditRow, Order, Settings};
use active_manager::raising::nodes_can_serve;
use dag_api::Problem;
use dag_node::cluster::reports::STALE;
use dag_types::DagVersion;
use tokio::time::Instant;

use super::orders::{Leadership, outcome, refuse};
use super::{Caller, Leader, Look};

const RAISE_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
const SUBJECT: &str = "the DAG's version";

impl Leader {
    /// Raises a DAG to [`DagVersion::SERVING`] unless it is there, or an older release runs on a reachable node.
    ///
    /// The nodes are not asked to record the version first, because one that could not would keep all mail waiting.
    /// This release records it at its start, and release 0.4 when it learns of the raise.
    pub(super) async fn raise_to_serving_version(&self, deadline: Instant) -> Result<(), Problem> {
        if self.node.dag_version() >= DagVersion::SERVING {
            return Ok(());
        }
        let _one_at_a_time = self.state.raising_to_serve.lock().await;
        let lead = self.confirm(deadline).await?;
        if lead.state.dag.version() >= DagVersion::SERVING {
            return Ok(());
        }
        let reports = self.node.ask_all(STALE).await;
        refuse(&[nodes_can_serve(&lead.state, &reports)], SUBJECT)?;
        let caller = Caller::node(&self.node, "this release serves no mail at an earlier version");
        let order = RaiseVersion { version: DagVersion::SERVING.0, term: lead.term };
        outcome(self.append("order", Order::RaiseVersion(order), &caller, deadline).await?)?;
        tracing::info!(version = %DagVersion::SERVING, "raised the DAG's version");
        Ok(())
    }

    /// Precedes a raise. A DAG that has never had a default retention period gets that of a new DAG.
    pub(super) async fn adopt_default_retention(
        &self,
        lead: &Leadership,
        to: DagVersion,
    ) -> Result<(), Problem> {
        let from = lead.state.dag.version();
        let is_due = from < DagVersion::RETENTION_FOR_ALL && to >= DagVersion::RETENTION_FOR_ALL;
        if !is_due || lead.state.settings.retention_ms > 0 || self.has_had_retention()? {
            return Ok(());
        }
        let settings =
            Settings { retention_ms: Settings::RETENTION_MS, ..lead.state.settings.clone() };
        let caller = Caller::node(&self.node, "the DAG has never had a retention period");
        self.order(Order::SetSettings(settings), &caller).await.map(drop)
    }

    /// Only the founders know the version that a DAG began with, so the audit log is searched too.
    fn has_had_retention(&self) -> Result<bool, Problem> {
        let first_version = DagVersion::of(self.node.member()?.formation.version());
        let changes_retention =
            |row: &AuditRow| row.action == SET_SETTINGS && row.change.contains("retention_ms:");
        Ok(first_version >= DagVersion::DEFAULT_RETENTION
            || self.node.audit()?.iter().any(changes_retention))
    }
}

/// Attempts the raise in the background.
pub(super) fn look(look: &Look<'_>) {
    let leader = look.leader.clone();
    look.under_way.once(&look.leader.node, SUBJECT.into(), async move {
        let deadline = Instant::now() + RAISE_TIMEOUT;
        if let Err(problem) = leader.raise_to_serving_version(deadline).await {
            tracing::debug!(problem = problem.message, "the DAG's version was not raised");
            leader.node.pause(RETRY_INTERVAL).await;
        }
    });
}
