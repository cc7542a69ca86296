//! A database that no copy is left of goes on from a snapshot.
//!
//! It is a reform whose first copy is made of the snapshot's files, on the node where they lie (`driver.rs`), so
//! it costs only reading them, and no mail goes through a log. The rest is that of [`super::reform`].
//! `reconcile.rs` then makes the mailboxes those that the directory knows.

use active_manager::control::command::RestoreDatabase;
use active_manager::control::{DatabaseRecord, Order};
use active_manager::reform;
use active_manager::report::Reports;
use active_manager::restore::{SnapshotPlace, missing, plan_restore};
use bytes::Bytes;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_types::NodeId;

use super::Leader;
use super::operation::{Execution, StepError};
use super::orders::Leadership;
use super::reform::{Ready, Reform, check_all, snapshot_id};

impl Leader {
    /// The plan, by how things stand now.
    pub(super) fn plan_restore(
        &self,
        lead: &Leadership,
        reports: &Reports,
        database: &DatabaseRecord,
        from: SnapshotPlace,
    ) -> reform::Reform {
        let wait = self.takeover_wait(lead, &missing(reports, database));
        plan_restore(&lead.state, reports, database, wait, from)
    }

    /// What the next generation is made of, where no copy is left.
    pub(super) async fn prepare_snapshot(
        &self,
        at: &Execution,
        planned: &Reform,
        lead: &Leadership,
        database: &DatabaseRecord,
    ) -> Result<Ready, StepError> {
        let snapshot = snapshot_id(&planned.snapshot).map_err(StepError::Failed)?;
        let from = SnapshotPlace { node: NodeId(planned.node), snapshot: snapshot.0 };
        let reports = self.node.ask_all(STALE).await;
        let found = self.plan_restore(lead, &reports, database, from);
        check_all(&found)?;
        // A blank copy still runs, and must not join a returning node in the old generation.
        if !self.hold_all(at, database, &reports).await.is_empty() {
            let text = "a copy has returned since the plan was created, and has more mail than the snapshot";
            let problem = Problem::new(Reason::CheckFailed, text).check("no-copy-left");
            return Err(StepError::Failed(problem.next("dagctl status")));
        }
        let Some(replica) = database.replica_on(from.node).map(|copy| copy.replica) else {
            return Err(StepError::failed(format!(
                "node {} no longer has a copy of the database",
                from.node
            )));
        };
        self.verify_source(at, planned, from.node, Default::default()).await?;
        let mut reform = planned.order(at, &lead.state, database, (from.node, replica));
        reform.missing_after_ms = found.merges.then_some(0);
        let snapshot = Bytes::copy_from_slice(&from.snapshot.to_be_bytes());
        let next = planned.next_generation();
        let outcome =
            format!("generation {next} from snapshot {} on node {}", planned.snapshot, from.node);
        let order = Order::RestoreDatabase(RestoreDatabase { reform: Some(reform), snapshot });
        Ok(Ready { order, outcome })
    }
}
