//! Calls of the admin service: any node for what only shows, the control group's leader for changes.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::admin::v1::{GetNodeRequest, GetNodeResponse, GetStatusRequest, GetStatusResponse};
use dag_api::limits::WIRE_BYTES_MAX;
use dag_api::{Problem, Reason};
use futures::future::join_all;
use host_port::HostPort;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::target::{Known, Target};
use crate::way::{Way, lost};

/// The generated client.
pub type Client = DagAdminServiceClient<Channel>;

/// How long a command keeps trying where `--timeout` says nothing.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// How long a node may take to answer what needs nobody else.
const ATTEMPT: Duration = Duration::from_millis(1_500);
/// How long to wait between two rounds over all nodes.
const PAUSE: Duration = Duration::from_millis(100);

/// Speaks to the nodes of a DAG.
#[derive(Debug, Clone)]
pub struct Admin {
    target: Target,
    timeout: Option<Duration>,
    /// Whose answer counted last. It is asked first, because each node of a site that was lost
    /// costs a time-out.
    answered: Arc<Mutex<Option<Known>>>,
}

impl Admin {
    /// Commands give up after `timeout`; none: the operator named none.
    pub fn new(target: Target, timeout: Option<Duration>) -> Self {
        Self { target, timeout, answered: Arc::default() }
    }

    /// The same nodes, with at least this much patience.
    pub fn at_least(&self, patience: Duration) -> Self {
        Self { timeout: Some(self.patience().max(patience)), ..self.clone() }
    }

    /// The same nodes, which are told why the command is given.
    pub fn because(mut self, reason: String) -> Self {
        self.target.way.reason = reason;
        self
    }

    /// How long a command keeps trying.
    pub fn patience(&self) -> Duration {
        self.timeout.unwrap_or(PATIENCE)
    }

    /// What `--timeout` says, where it was given.
    pub fn timeout(&self) -> Option<Duration> {
        self.timeout
    }

    /// The nodes that may be asked.
    pub fn nodes(&self) -> &[Known] {
        &self.target.nodes
    }

    /// How they are reached.
    pub fn way(&self) -> &Way {
        &self.target.way
    }

    /// Whether the nodes are those of a local cluster, whose addresses are all on record.
    pub fn is_local(&self) -> bool {
        self.target.folder.is_some()
    }

    /// The folder of the local cluster that they are.
    pub fn local_folder(&self) -> Option<&Path> {
        self.target.folder.as_deref()
    }

    /// Asks every node at once how the DAG is, and takes the answer of the one that heard last from
    /// a leader. Nodes without a DAG count only when there is no other.
    pub async fn get_status(&self) -> Result<GetStatusResponse> {
        let ask = async |node: &Known| {
            let request = GetStatusRequest {};
            attempt(self.way(), &node.admin, ATTEMPT, &request, Client::get_status).await
        };
        let answers = join_all(self.target.nodes.iter().map(ask)).await;
        let mut refused = Vec::new();
        let mut best: Option<GetStatusResponse> = None;
        for (node, answer) in self.target.nodes.iter().zip(answers) {
            match answer {
                Ok(answer) => {
                    if best.as_ref().is_none_or(|best| standing(&answer) > standing(best)) {
                        best = Some(answer);
                        self.remember(node);
                    }
                }
                Err(status) => refused.push((node.clone(), status)),
            }
        }
        best.ok_or_else(|| self.nobody("Cannot read the DAG's status.", &refused))
    }

    /// Asks all nodes concurrently, and returns the responses that arrive within `limit`.
    pub async fn ask_all<Q: Clone, T>(
        &self,
        limit: Duration,
        request: &Q,
        call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
    ) -> Vec<T> {
        let ask = async |node: &Known| {
            let asked = attempt(self.way(), &node.admin, limit, request, &call);
            tokio::time::timeout(limit, asked).await.ok()?.ok()
        };
        join_all(self.target.nodes.iter().map(ask)).await.into_iter().flatten().collect()
    }

    /// Asks the nodes one after the other for something that each knows by itself.
    pub async fn ask<Q: Clone, T>(
        &self,
        what: &str,
        request: &Q,
        call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        let mut refused = Vec::new();
        for node in &self.in_order(None) {
            match attempt(self.way(), &node.admin, ATTEMPT, request, &call).await {
                Ok(answer) => {
                    self.remember(node);
                    return Ok(answer);
                }
                Err(status) if goes_elsewhere(&status) => refused.push((node.clone(), status)),
                Err(status) => return Err(Failure::of_status(what, &status)),
            }
        }
        Err(self.nobody(what, &refused))
    }

    /// Has something carried out by the node that leads, whichever it is by then. The same call is
    /// repeated, so it must carry an id.
    pub async fn change<Q: Clone, T>(
        &self,
        what: &str,
        attempt_for: Duration,
        request: &Q,
        call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        let end = Instant::now() + self.patience();
        let mut order = self.in_order(None);
        loop {
            let mut refused = Vec::new();
            let mut hint = None;
            for node in &order {
                match attempt(self.way(), &node.admin, attempt_for, request, &call).await {
                    Ok(answer) => {
                        self.remember(node);
                        return Ok(answer);
                    }
                    Err(status) if goes_elsewhere(&status) || may_be_repeated(&status) => {
                        hint = hint.or_else(|| self.hinted(&status));
                        let led_here = hint.is_some() && may_follow(&status);
                        refused.push((node.clone(), status));
                        if led_here {
                            break;
                        }
                    }
                    Err(status) => return Err(Failure::of_status(what, &status)),
                }
            }
            if Instant::now() >= end || no_dag(&refused) {
                let gave_up = Instant::now() >= end;
                return Err(Failure { gave_up, ..self.nobody(what, &refused) });
            }
            order = self.in_order(hint);
            tokio::time::sleep(PAUSE).await;
        }
    }

    fn remember(&self, node: &Known) {
        *self.answered.lock().expect("no panic while held") = Some(node.clone());
    }

    /// All nodes: the one that was hinted at first, else the one that answered last.
    fn in_order(&self, hint: Option<Known>) -> Vec<Known> {
        let answered = || self.answered.lock().expect("no panic while held").clone();
        in_order(&self.target.nodes, hint.or_else(answered))
    }

    /// The node that an answer names as active.
    fn hinted(&self, status: &Status) -> Option<Known> {
        let facts = Problem::from_status(status)?.facts;
        let by_id =
            |node: &&Known| node.id.is_some() && node.id == facts.active_node.map(|id| id.0);
        if let Some(node) = self.target.nodes.iter().find(by_id) {
            return Some(node.clone());
        }
        let endpoint = facts.active_endpoint?;
        let address: HostPort = endpoint.split_once("://")?.1.parse().ok()?;
        Some(Known { id: None, name: endpoint, admin: address.clone(), clients: address })
    }

    fn nobody(&self, what: &str, refused: &[(Known, Status)]) -> Failure {
        // What a node said in our own words counts for more than a connection that failed.
        let spoke = refused.iter().find_map(|(_, status)| Problem::from_status(status));
        if let Some(problem) = spoke.as_ref().filter(|problem| problem.reason.is_about_caller()) {
            return Failure::of_problem(what, problem);
        }
        let exit = match &spoke {
            Some(problem) if problem.reason == Reason::OutcomeUnknown => Exit::Unknown,
            Some(_) => Exit::Failed,
            None => Exit::Unreachable,
        };
        let mut failure = Failure::new(exit, what);
        for (node, status) in refused {
            failure = failure.why(format!("{} ({}): {}", node.name, node.admin, in_words(status)));
        }
        failure.reason = spoke.as_ref().map(|problem| problem.reason.as_str());
        failure.next(
            spoke.and_then(|problem| problem.facts.next).unwrap_or_else(|| self.target.revive()),
        )
    }
}

/// Nodes in the order to ask them.
fn in_order(nodes: &[Known], first: Option<Known>) -> Vec<Known> {
    let rest =
        nodes.iter().filter(|node| first.as_ref().is_none_or(|first| first.admin != node.admin));
    first.iter().chain(rest).cloned().collect()
}

/// How much an answer about the whole DAG is worth: a member's, then that of the last activation, then the
/// youngest.
fn standing(status: &GetStatusResponse) -> (bool, u64, std::cmp::Reverse<u64>) {
    let age = status.age.as_ref().map_or(u64::MAX, |age| age.age_ms);
    let epoch = status.lineage.as_ref().map_or(0, |lineage| lineage.epoch);
    (!status.dag_id.is_empty(), epoch, std::cmp::Reverse(age))
}

/// Whether another node may know better.
fn goes_elsewhere(status: &Status) -> bool {
    match Problem::from_status(status) {
        Some(problem) => {
            use dag_api::Retry::{Elsewhere, Later};
            matches!(problem.reason.retry(), Elsewhere | Later)
        }
        None => matches!(status.code(), Code::Unavailable | Code::Cancelled | Code::Unknown),
    }
}

/// Whether the same call with the same id finds out what became of it.
fn may_be_repeated(status: &Status) -> bool {
    match Problem::from_status(status) {
        Some(problem) => problem.is_retryable(),
        None => matches!(status.code(), Code::DeadlineExceeded),
    }
}

/// Whether all nodes say that there is no DAG: waiting makes none.
fn no_dag(refused: &[(Known, Status)]) -> bool {
    let says_so = |status: &Status| {
        Problem::from_status(status).is_some_and(|problem| problem.reason == Reason::Unprovisioned)
    };
    !refused.is_empty() && refused.iter().all(|(_, status)| says_so(status))
}

fn may_follow(status: &Status) -> bool {
    Problem::from_status(status).is_some_and(|p| p.reason == Reason::NotActiveCopy)
}

fn in_words(status: &Status) -> String {
    if Problem::from_status(status).is_some() {
        return status.message().to_owned();
    }
    match status.code() {
        Code::Unavailable => status.message().to_owned(),
        Code::Cancelled | Code::DeadlineExceeded => "did not respond in time".to_owned(),
        code => format!("{code}: {}", status.message()),
    }
}

/// What one node says of itself.
pub async fn get_node(way: &Way, admin: &HostPort) -> Result<GetNodeResponse, Status> {
    attempt(way, admin, ATTEMPT, &GetNodeRequest {}, Client::get_node).await
}

/// One call to one node, with a deadline.
pub async fn attempt<Q: Clone, T>(
    way: &Way,
    admin: &HostPort,
    deadline: Duration,
    request: &Q,
    call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    let connect = ATTEMPT.min(deadline);
    let channel = way.connect(admin, connect, |to| to.timeout(deadline)).await?;
    let mut client =
        DagAdminServiceClient::new(channel).max_decoding_message_size(WIRE_BYTES_MAX * 4);
    Ok(call(&mut client, request.clone()).await.map_err(lost)?.into_inner())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn known(name: &str, port: u16) -> Known {
        let address: HostPort = std::net::SocketAddr::from(([127, 0, 0, 1], port)).into();
        Known { id: Some(port.into()), name: name.into(), admin: address.clone(), clients: address }
    }

    #[test]
    fn the_node_that_was_hinted_at_is_asked_first_and_nobody_twice() {
        let nodes = [known("a", 1), known("b", 2), known("c", 3)];
        let order = in_order(&nodes, Some(known("b", 2)));
        let names: Vec<_> = order.iter().map(|node| node.name.as_str()).collect();
        assert_eq!(names, ["b", "a", "c"]);
    }

    #[test]
    fn a_rejection_is_not_asked_of_another_node() {
        for reason in [Reason::DatabaseExists, Reason::PlacementImpossible, Reason::InvalidRequest]
        {
            let status = Problem::new(reason, "no").to_status();
            assert!(!goes_elsewhere(&status) && !may_be_repeated(&status), "{reason}");
        }
        for reason in [Reason::NotActiveCopy, Reason::NoQuorum, Reason::Unprovisioned] {
            assert!(goes_elsewhere(&Problem::new(reason, "no").to_status()), "{reason}");
        }
    }

    #[test]
    fn a_members_answer_counts_for_more_than_a_younger_one_without_a_dag() {
        let answer = |dag: &'static [u8], age_ms| GetStatusResponse {
            dag_id: dag.into(),
            age: Some(dag_api::admin::v1::StateAge { age_ms, control_log_index: 0 }),
            ..GetStatusResponse::default()
        };
        assert!(standing(&answer(&[1; 16], 900)) > standing(&answer(&[], 0)));
        assert!(standing(&answer(&[1; 16], 10)) > standing(&answer(&[1; 16], 900)));
    }
}
