//! Fences a lost database before the first of its mailboxes is restored elsewhere.
//!
//! The rules are those of [`active_manager::restore::plan_fence`] and [`active_manager::control::fence`].

use std::time::Duration;

use active_manager::check::{Check, refusal};
use active_manager::control::fence::FenceDatabase;
use active_manager::control::{Order, openings_of};
use active_manager::restore::{missing, plan_fence};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::STALE;
use dag_types::{DatabaseId, Millis, NodeId};
use tokio::time::Instant;

use super::orders::{from_peer, refuse, timed};
use super::{Caller, Leader};

const LOOK: Duration = Duration::from_millis(250);
/// How long the control leader may take for one attempt.
const ATTEMPT: Duration = Duration::from_secs(6);

impl Leader {
    /// On any node: fails if [`Self::ensure_fenced`] would, apart from what it waits for.
    pub async fn check_fence(&self, database: DatabaseId) -> Result<(), Problem> {
        let state = self.node.control_state()?;
        let record = state.database(database).filter(|_| self.lacks_fence(database));
        let Some(record) = record else { return Ok(()) };
        let reports = self.node.ask_all(STALE).await;
        refuse(&plan_fence(&state, &reports, record, Some(Millis(0))), &record.name)
    }

    /// On any node: returns once the database can acknowledge nothing any more.
    pub async fn ensure_fenced(
        &self,
        database: DatabaseId,
        deadline: Instant,
    ) -> Result<(), Problem> {
        while self.lacks_fence(database) {
            let why = match self.node.control_leader() {
                Ok(leader) => match self.fence_at(leader, database).await {
                    Ok(response) if response.waiting_for.is_empty() => break,
                    Ok(response) => response.waiting_for,
                    Err(problem) if problem.reason == Reason::CheckFailed => return Err(problem),
                    Err(problem) => problem.message,
                },
                Err(why) => why,
            };
            if Instant::now() + LOOK >= deadline || !self.node.pause(LOOK).await {
                let text = format!("the lost database is not fenced yet: {why}; try again");
                return Err(Problem::new(Reason::DeadlineExceeded, text).database(database));
            }
        }
        Ok(())
    }

    fn lacks_fence(&self, database: DatabaseId) -> bool {
        self.node
            .control()
            .is_none_or(|state| !state.is_fenced(database) && !state.was_removed(database))
    }

    async fn fence_at(
        &self,
        leader: Option<NodeId>,
        database: DatabaseId,
    ) -> Result<api::FenceDatabaseResponse, Problem> {
        let Some(leader) = leader else { return self.fence_database(database).await };
        let request = timed(api::FenceDatabaseRequest { database_id: database.0 }, ATTEMPT);
        from_peer(leader, self.node.admin_client(leader)?.fence_database(request).await)
    }

    /// As the control leader: fences a database, or says what that is waiting for.
    pub async fn fence_database(
        &self,
        database: DatabaseId,
    ) -> Result<api::FenceDatabaseResponse, Problem> {
        let lead = self.confirm(Instant::now() + ATTEMPT).await?;
        let record = lead.state.database(database).filter(|_| !lead.state.is_fenced(database));
        let Some(record) = record else { return Ok(api::FenceDatabaseResponse::default()) };
        let reports = self.node.ask_all(STALE).await;
        let wait = self.takeover_wait(&lead, &missing(&reports, record));
        let checks = plan_fence(&lead.state, &reports, record, wait);
        let (passing, lasting): (Vec<Check>, Vec<Check>) =
            checks.into_iter().partition(|check| check.name == "takeover-wait");
        refuse(&lasting, &record.name)?;
        if let Some(waiting) = refusal(&passing, &record.name) {
            return Ok(api::FenceDatabaseResponse { waiting_for: waiting.to_string() });
        }
        let nodes: Vec<NodeId> = record.replicas.iter().map(|copy| copy.node()).collect();
        let order = FenceDatabase {
            database: database.0,
            generation: record.generation,
            openings: openings_of(&lead.state, &nodes),
            term: lead.term,
        };
        let caller = Caller::node(&self.node, "its mailboxes are restored into another database");
        self.order(Order::FenceDatabase(order), &caller).await?;
        Ok(api::FenceDatabaseResponse::default())
    }
}
