//! The calls that make one node erase its files.

use std::time::{Duration, Instant};

use dag_admin::admin::in_words;
use dag_admin::member::{Member, is_transient, retry};
use dag_api::admin::v1::erase_copy_request::Target;
use dag_api::admin::v1::{DatabaseCopy, EraseCopyRequest, EraseCopyResponse, NodeStatus};
use dag_api::{Problem, Reason};
use tonic::Status;

use super::queue::{Outcome, Queue, State};
use crate::admin::{Admin, Client};

/// How long one call may take. The node responds without waiting for the erasure.
const CALL: Duration = Duration::from_secs(10);
/// The pause between two rounds of calls starts with the first value, and doubles up to the second.
const PAUSE: (Duration, Duration) = (Duration::from_millis(25), Duration::from_secs(1));

/// A member of the DAG, with or without copies.
pub struct ErasingNode<'a> {
    pub member: Member,
    admin: &'a Admin,
}

/// What the failure of a call means.
#[derive(Debug, PartialEq, Eq)]
enum Fault {
    /// The node may respond later.
    Transient,
    /// The node will reject every request.
    OfNode,
    /// It concerns only this database.
    OfCopy,
}

impl Fault {
    fn of(status: &Status) -> Self {
        match Problem::from_status(status).map(|it| it.reason) {
            _ if is_transient(status) => Self::Transient,
            Some(reason) if reason.is_about_caller() => Self::OfNode,
            Some(Reason::Unprovisioned) | None => Self::OfNode,
            Some(_) => Self::OfCopy,
        }
    }
}

impl<'a> ErasingNode<'a> {
    /// A node as the status lists it.
    pub fn new(status: &NodeStatus, admin: &'a Admin) -> Self {
        Self { member: Member::new(admin, status), admin }
    }

    /// Erases or plans the targets, and returns their outcomes in the same order. `tell` gets the number of those
    /// that have ended.
    pub async fn erase(
        &self,
        targets: &[Target],
        plan_only: bool,
        reason: &str,
        tell: impl Fn(usize),
    ) -> Vec<Outcome> {
        let mut queue = Queue::new(targets.len(), self.admin.patience(), Instant::now());
        // A node that the others cannot reach either gets only one attempt, unless it responds.
        let (mut is_expected, mut pause) = (self.member.is_reachable, PAUSE.0);
        while queue.finished() < targets.len() {
            let finished = queue.finished();
            for at in queue.window(Instant::now()) {
                let request = EraseCopyRequest {
                    target: Some(targets[at]),
                    plan_only,
                    reason: reason.to_owned(),
                };
                match self.insist(&request, is_expected).await {
                    Ok(response) if plan_only => {
                        queue.end(at, Outcome { state: State::Planned, response })
                    }
                    Ok(response) => queue.note(at, response, Instant::now()),
                    Err(status) => match Fault::of(&status) {
                        Fault::Transient => {
                            return queue.close(&outcome(State::Unreachable, &status));
                        }
                        Fault::OfNode => return queue.close(&outcome(State::Failed, &status)),
                        Fault::OfCopy => queue.end(at, outcome(State::Failed, &status)),
                    },
                }
                is_expected = true;
            }
            if queue.is_stalled(Instant::now()) {
                queue.resolve_stall(self.running_erasure().await, Instant::now());
            }
            tell(queue.finished());
            if queue.finished() > finished {
                pause = PAUSE.0;
            } else {
                tokio::time::sleep(pause).await;
                pause = (pause * 2).min(PAUSE.1);
            }
        }
        queue.close(&Outcome::without_response(State::Failed, "it was not requested"))
    }

    /// The database that the node is erasing now, according to the status.
    async fn running_erasure(&self) -> Option<u64> {
        let is_running = |copy: &&DatabaseCopy| {
            copy.node_id == self.member.id && copy.erasure.as_ref().is_some_and(|it| it.running)
        };
        let status = self.admin.get_status().await.ok()?;
        status.copies.iter().find(is_running).map(|copy| copy.database_id)
    }

    /// Repeats a call for the time of the timeout, so that a restart of the node does not end the command.
    async fn insist(
        &self,
        request: &EraseCopyRequest,
        is_expected: bool,
    ) -> Result<EraseCopyResponse, Status> {
        let is_alive = |status: &Status| is_expected || Problem::from_status(status).is_some();
        let may_pass = |status: &Status| is_transient(status) && is_alive(status);
        retry(self.admin.patience(), may_pass, || self.call(request)).await
    }

    async fn call(&self, request: &EraseCopyRequest) -> Result<EraseCopyResponse, Status> {
        self.member.call(CALL, request, Client::erase_copy).await
    }
}

fn outcome(state: State, status: &Status) -> Outcome {
    Outcome::without_response(state, in_words(status))
}
