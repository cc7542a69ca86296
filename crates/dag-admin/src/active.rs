//! Calls to the node on which a database is active, which follow it across failovers.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use dag_api::admin::v1::{GetStatusResponse, NodeStatus};
use dag_api::{Problem, Reason};
use tonic::{Request, Response, Status};

use crate::admin::Admin;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::member::{Member, Stub, is_retryable};

const PAUSE: Duration = Duration::from_millis(100);

/// The nodes of a DAG, and where each database was last found active.
pub struct ActiveCopies {
    nodes: Vec<Member>,
    /// For each database, the position in `nodes` that is asked first.
    active: RefCell<HashMap<u64, usize>>,
}

impl ActiveCopies {
    /// For the DAG that has this status.
    pub fn new(admin: &Admin, status: &GetStatusResponse) -> Result<Self> {
        // A witness has no databases, but it may lead the control group.
        let mut members: Vec<&NodeStatus> = status.nodes.iter().collect();
        members.sort_by_key(|node| (node.witness, !node.reachable));
        let members = members.into_iter().map(|status| Member::new(admin, status));
        let nodes: Vec<Member> = members.filter(|member| member.address.is_some()).collect();
        if nodes.is_empty() {
            let what = "The DAG's status lists no nodes.";
            return Err(Failure::new(Exit::Failed, what).next("dagctl status"));
        }
        Ok(Self { nodes, active: RefCell::default() })
    }

    /// Calls the node where `database` is active. Each attempt may take `limit`. The failure has `gave_up` set if no
    /// node could handle the call in time.
    pub async fn call<C: Stub, Q: Clone, T>(
        &self,
        what: &str,
        database: u64,
        limit: Duration,
        request: &Q,
        call: impl AsyncFn(&mut C, Request<Q>) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        let mut at = self.active.borrow().get(&database).copied().unwrap_or(0);
        let deadline = &self.nodes[at].way.deadline;
        let timed = async |client: &mut C, mut request: Request<Q>| {
            request.set_timeout(deadline.allows(limit));
            call(client, request).await
        };
        let (mut failing_since, mut refusals) = (None, vec![None; self.nodes.len()]);
        loop {
            let status = match self.nodes[at].call(limit, request, &timed).await {
                Ok(response) => {
                    self.active.borrow_mut().insert(database, at);
                    return Ok(response);
                }
                Err(status) => status,
            };
            let problem = Problem::from_status(&status);
            let reason = problem.as_ref().map(|problem| problem.reason);
            // A node may not have learned yet of a database that was just created.
            let is_early = matches!(reason, Some(Reason::Unprovisioned | Reason::DatabaseNotFound));
            if !is_early && !is_retryable(&status) {
                return Err(Failure::of_status(what, &status));
            }
            let why = format!("{}: {}", self.nodes[at].name, status.message());
            let is_first = refusals[at].replace(why).is_none();
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= deadline.left() {
                return Err(Failure {
                    why: refusals.into_iter().flatten().collect(),
                    reason: reason.map(|reason| reason.as_str()),
                    gave_up: true,
                    ..Failure::new(Exit::Unknown, what).next("dagctl status")
                });
            }
            let hinted = problem.and_then(|problem| problem.facts.active_node);
            let hinted = hinted.and_then(|id| self.nodes.iter().position(|node| node.id == id.0));
            let next = match reason {
                Some(Reason::Overloaded | Reason::DiskLow) => at,
                _ => hinted.filter(|hinted| *hinted != at).unwrap_or((at + 1) % self.nodes.len()),
            };
            if !is_first || next == at {
                tokio::time::sleep(PAUSE).await;
            }
            at = next;
        }
    }
}
