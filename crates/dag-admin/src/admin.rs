//! Calls of the admin service: any node for what only shows, the control group's leader for changes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::admin::v1::{
    GetNodeRequest, GetNodeResponse, GetStatusRequest, GetStatusResponse, NodeState, NodeStatus,
};
use dag_api::limits::WIRE_BYTES_MAX;
use dag_api::{Problem, Reason};
use dag_client::PersonChannel;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use serde::Serialize;
use tonic::transport::Channel;
use tonic::{Code, Response, Status};
use units::HostPort;

use crate::deadline::Deadline;
use crate::exit::Exit;
use crate::failure::{Failure, Result, UNIMPLEMENTED};
use crate::member::Stub;
use crate::round::Round;
use crate::target::{Known, Target};
use crate::way::{CONNECT, Way, was_lost};

/// The generated client.
pub type Client = DagAdminServiceClient<PersonChannel>;

impl Stub for Client {
    fn on(channel: PersonChannel) -> Self {
        Self::new(channel).max_decoding_message_size(WIRE_BYTES_MAX * 4)
    }
}

/// A client on an open connection. Its calls name the person of `way`, if that has one.
pub fn client(way: &Way, channel: Channel) -> Client {
    Client::on(PersonChannel::new(channel, way.tls().as_ref()))
}

/// How long a node may take to answer what needs nobody else.
pub(crate) const ATTEMPT: Duration = Duration::from_millis(1_500);
/// How long a silent node may delay a question that another node has answered.
const MOMENT: Duration = Duration::from_secs(1);
/// For this long, a node that has missed its moment is still asked, but not waited for.
const SILENT_FOR: Duration = Duration::from_secs(5);
/// How long to wait between two rounds over all nodes.
const PAUSE: Duration = Duration::from_millis(100);

/// What is said of a node whose time ran out.
const LATE: &str = "did not respond in time";

/// The nodes that gave no answer that counts, each with the reason.
type Refusals = Vec<(Known, Status)>;

/// Speaks to the nodes of a DAG.
#[derive(Debug, Clone)]
pub struct Admin {
    target: Target,
    memory: Arc<Mutex<Memory>>,
    rejected: Arc<std::sync::OnceLock<String>>,
    /// All calls only read or plan, so an unanswered one leaves no doubt.
    changes_nothing: bool,
}

/// What came of asking every node for its status.
#[derive(Debug, Clone, Default)]
pub struct Survey {
    /// The best first. They include those of nodes that are starting or empty.
    pub responses: Vec<GetStatusResponse>,
    /// The nodes that gave none.
    pub unanswered: Vec<Unanswered>,
}

/// A node that gave the caller no status, whatever the other nodes know of it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Unanswered {
    /// Its name, or its address if that is not a member's.
    pub node: String,
    /// How far the call got.
    pub why: String,
}

/// What the calls so far have shown.
#[derive(Debug, Default)]
struct Memory {
    /// Whose answer counted last. It is asked first.
    answered: Option<Known>,
    /// When each silent node was last waited for.
    silent: BTreeMap<HostPort, Instant>,
    /// All nodes of the DAG, as the last status listed them.
    members: Vec<Known>,
}

impl Admin {
    /// Each step gives up after `timeout`; none: the operator named none.
    pub fn new(target: Target, timeout: Option<Duration>) -> Self {
        Self::within(target, Deadline::per_step(timeout))
    }

    /// All calls keep to this deadline.
    pub fn within(mut target: Target, deadline: Deadline) -> Self {
        target.way.deadline = deadline;
        Self { target, memory: Arc::default(), rejected: Arc::default(), changes_nothing: false }
    }

    /// The same nodes, for a command that does or does not only read and plan.
    pub fn changing_nothing(self, changes_nothing: bool) -> Self {
        Self { changes_nothing, ..self }
    }

    /// The same nodes, with at least this much patience unless a timeout was given.
    pub fn at_least(&self, patience: Duration) -> Self {
        self.deadline().raise_default(patience);
        self.clone()
    }

    /// The same nodes, which are told why the command is given.
    pub fn because(mut self, reason: String) -> Self {
        self.target.way.reason = reason;
        self
    }

    /// How long a step that begins now keeps trying: for a short command, the rest of its time.
    pub fn patience(&self) -> Duration {
        self.deadline().left()
    }

    /// What `--timeout` says, where it was given.
    pub fn timeout(&self) -> Option<Duration> {
        self.deadline().timeout()
    }

    /// The deadline of all calls.
    pub fn deadline(&self) -> &Deadline {
        &self.target.way.deadline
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

    /// The state of the DAG, from the member that knows it best. A node that is starting is waited for. One that
    /// belongs to no DAG knows nothing about any, so its answer is a failure.
    pub async fn get_status(&self) -> Result<GetStatusResponse> {
        let (begun, patience) = (Instant::now(), self.patience());
        loop {
            let best = self.survey().await?.responses.swap_remove(0);
            let is_member = best.state() == NodeState::Member;
            if is_member && !best.starting {
                if best.is_rejected() {
                    let node = best.answered_by.as_ref().map_or("", |node| &node.name);
                    self.rejected.get_or_init(|| node.to_owned());
                }
                return Ok(best);
            }
            if is_member && begun.elapsed() < patience {
                tokio::time::sleep(PAUSE).await;
                continue;
            }
            let node = best.answered_by.map(|node| node.name).unwrap_or_default();
            let (reason, what, next) = match is_member {
                true => (Reason::Starting, "is still starting", "dagctl status --wait-healthy"),
                false => (Reason::Unprovisioned, "is not a member of a DAG", "dagctl status"),
            };
            let failure = Failure::new(Exit::Failed, format!("Node {node} {what}."));
            let failure = Failure { reason: Some(reason.as_str()), gave_up: is_member, ..failure };
            return Err(failure.why(best.message).next(next));
        }
    }

    /// The node whose status was used although the other nodes reject it, as after its removal.
    pub fn rejected_source(&self) -> Option<&String> {
        self.rejected.get()
    }

    /// Asks every node once how the DAG is. Fails unless at least one responds.
    pub async fn survey(&self) -> Result<Survey> {
        let request = GetStatusRequest {};
        let (mut answers, refused) = self.gather(ATTEMPT, &request, Client::get_status).await;
        answers.sort_by_key(|(_, answer)| std::cmp::Reverse(standing(answer)));
        let Some((node, best)) = answers.first() else {
            return Err(self.nobody("Cannot read the DAG's status.", &refused));
        };
        self.remember(node);
        let members = members(best);
        let unanswered = |node: &Known| {
            let member = members.iter().find(|member| member.admin == node.admin);
            let refusal = refused.iter().find(|(it, _)| it == node);
            let why = refusal.map_or_else(|| LATE.to_owned(), |(_, status)| in_words(status));
            Unanswered { node: member.unwrap_or(node).name.clone(), why }
        };
        let has_answered = |node: &&Known| answers.iter().any(|(it, _)| it == *node);
        let unanswered =
            self.nodes().iter().filter(|it| !has_answered(it)).map(unanswered).collect();
        self.memory().members = members;
        let mut responses: Vec<_> = answers.into_iter().map(|(_, answer)| answer).collect();
        crate::upgrade::add_version_warning(&mut responses);
        Ok(Survey { responses, unanswered })
    }

    /// Asks all nodes concurrently, and returns the responses that arrive within `limit`.
    pub async fn ask_all<Q: Clone, T>(
        &self,
        limit: Duration,
        request: &Q,
        call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
    ) -> Vec<T> {
        let (answers, _) = self.gather(limit, request, call).await;
        answers.into_iter().map(|(_, answer)| answer).collect()
    }

    /// Asks all nodes concurrently. Once one has answered, the others have only a moment to do the same. The
    /// results are in the order of the nodes.
    pub(crate) async fn gather<Q: Clone, T>(
        &self,
        limit: Duration,
        request: &Q,
        call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
    ) -> (Vec<(Known, T)>, Refusals) {
        let (begun, way, call) = (tokio::time::Instant::now(), &self.way().step(), &call);
        let nodes = self.nodes();
        let ask = |at: usize| async move {
            (at, attempt(way, &nodes[at].admin, limit, request, call).await)
        };
        let mut asked: FuturesUnordered<_> = (0..nodes.len()).map(ask).collect();
        let mut results: Vec<Option<Result<T, Status>>> = nodes.iter().map(|_| None).collect();
        let mut first_answer: Option<Duration> = None;
        loop {
            let next = match first_answer {
                None => asked.next().await,
                Some(took) => {
                    let mut open = nodes.iter().zip(&results).filter(|(_, it)| it.is_none());
                    let is_awaited = open.any(|(node, _)| !self.is_silent(node));
                    let moment = MOMENT.min(limit).min(self.patience() / 2);
                    // On a slow link or a busy machine, all answers are late.
                    let wait = if is_awaited { moment.max(took * 2) } else { took * 2 };
                    tokio::time::timeout_at(begun + wait, asked.next()).await.unwrap_or(None)
                }
            };
            let Some((at, result)) = next else { break };
            first_answer = first_answer.or(result.is_ok().then(|| begun.elapsed()));
            results[at] = Some(result);
        }
        let (mut answers, mut refused) = (Vec::new(), Vec::new());
        for (node, result) in nodes.iter().cloned().zip(results) {
            match result {
                Some(Ok(answer)) => {
                    self.memory().silent.remove(&node.admin);
                    answers.push((node, answer));
                }
                Some(Err(status)) => refused.push((node, status)),
                None if self.is_silent(&node) => {}
                None => drop(self.memory().silent.insert(node.admin, Instant::now())),
            }
        }
        (answers, refused)
    }

    /// Asks the nodes one after the other for something that each knows by itself. A node that is starting is
    /// waited for if no other can answer. If they lack the copy that knows it, the other members are asked.
    pub async fn ask<Q: Clone, T>(
        &self,
        what: &str,
        request: &Q,
        call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        let (begun, patience, way) = (Instant::now(), self.patience(), self.way().step());
        let mut others = None;
        loop {
            let mut refused = Vec::new();
            let mut round = self.round(&way, None, others.as_deref().unwrap_or_default());
            while let Some((node, connected)) = round.next().await {
                let answer = async { send(&way, connected?, ATTEMPT, request, &call).await };
                match answer.await {
                    Ok(answer) => {
                        self.remember(&node);
                        return Ok(answer);
                    }
                    Err(status) if goes_elsewhere(&status) => refused.push((node, status)),
                    Err(status) => return Err(Failure::of_status(what, &status)),
                }
            }
            if others.is_none() && refused.iter().any(|(_, status)| self.hinted(status).is_some()) {
                let best = self.survey().await.ok().map(|mut it| it.responses.swap_remove(0));
                others = Some(best.as_ref().map(members).unwrap_or_default());
                continue;
            }
            let gave_up = refused.iter().any(|(_, status)| has_reason(status, Reason::Starting));
            if !gave_up || begun.elapsed() >= patience {
                return Err(Failure { gave_up, ..self.nobody(what, &refused) });
            }
            tokio::time::sleep(PAUSE).await;
        }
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
        let (begun, patience, way) = (Instant::now(), self.patience(), self.way().step());
        // The last word of each node.
        let mut refused = Refusals::new();
        let (mut hint, mut may_be_done) = (None::<Known>, false);
        loop {
            let followed = hint.take();
            let mut round = self.round(&way, followed.clone(), &[]);
            while let Some((node, connected)) = round.next().await {
                let was_sent = connected.is_ok();
                let answer = async { send(&way, connected?, attempt_for, request, &call).await };
                let status = match answer.await {
                    Ok(answer) => {
                        self.remember(&node);
                        return Ok(answer);
                    }
                    Err(status) if goes_elsewhere(&status) || may_be_repeated(&status) => status,
                    Err(status) => return Err(Failure::of_status(what, &status)),
                };
                may_be_done |= was_sent && !self.changes_nothing && leaves_doubt(&status);
                // A leader that is slow to connect must not lose its turn to those who point to it.
                let is_news = |named: &Known| Some(named) != followed.as_ref();
                hint = hint.or_else(|| self.hinted(&status).filter(is_news));
                let led_here = hint.is_some() && has_reason(&status, Reason::NotActiveCopy);
                let is_over = way.deadline.allows(attempt_for).is_zero();
                match refused.iter_mut().find(|(other, _)| other.admin == node.admin) {
                    // An attempt that the deadline cut short says less than the one before it.
                    Some(_) if is_over => {}
                    Some((_, last)) => *last = status,
                    None => refused.push((node, status)),
                }
                if led_here || is_over {
                    break;
                }
            }
            let gave_up = begun.elapsed() + PAUSE >= patience;
            // Even without any time left, the node that was named is asked once.
            let follows =
                hint.is_some() && followed.is_none() && !way.deadline.allows(PAUSE).is_zero();
            if (gave_up && !follows) || no_dag(&refused) {
                let failure = self.nobody(what, &refused);
                let exit = if may_be_done { Exit::Unknown } else { failure.exit };
                return Err(Failure { gave_up, exit, ..failure });
            }
            if !follows {
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    /// Where the nodes serve front ends, beginning with one that answers there.
    pub async fn client_addresses(&self) -> Vec<HostPort> {
        let listeners: Vec<Known> = self.nodes().iter().map(|it| Known::at(&it.clients)).collect();
        let mut round = Round::new(&self.way().step(), listeners.clone());
        let mut first = None;
        while first.is_none()
            && let Some((node, connected)) = round.next().await
        {
            first = connected.is_ok().then_some(node);
        }
        in_order(&listeners, first).into_iter().map(|node| node.clients).collect()
    }

    fn memory(&self) -> std::sync::MutexGuard<'_, Memory> {
        self.memory.lock().expect("no panic while held")
    }

    fn remember(&self, node: &Known) {
        self.memory().answered = Some(node.clone());
    }

    fn is_silent(&self, node: &Known) -> bool {
        self.memory().silent.get(&node.admin).is_some_and(|since| since.elapsed() < SILENT_FOR)
    }

    /// A round over all nodes, and then `others`. It begins with the one that was hinted at, else with the one that
    /// answered last.
    fn round(&self, way: &Way, hint: Option<Known>, others: &[Known]) -> Round {
        let first = hint.or_else(|| self.memory().answered.clone());
        let is_preferred = first.as_ref().is_some_and(|node| !self.is_silent(node));
        let mut order = in_order(self.nodes(), first);
        for other in others {
            if order.iter().all(|node| node.admin != other.admin) {
                order.push(other.clone());
            }
        }
        order.sort_by_key(|node| self.is_silent(node));
        let round = Round::new(way, order);
        if is_preferred { round.with_head_start(MOMENT) } else { round }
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
        // A node without a copy of a database names the listener for front ends.
        if let Some(member) = self.memory().members.iter().find(|it| it.clients == address) {
            return Some(member.clone());
        }
        Some(Known { id: None, name: endpoint, admin: address.clone(), clients: address })
    }

    fn nobody(&self, what: &str, refused: &[(Known, Status)]) -> Failure {
        // What a node said in our own words counts for more than a connection that failed.
        // A node without a DAG does not speak for those that have one.
        let spoke = refused.iter().filter_map(|(_, status)| Problem::from_status(status));
        let spoke = spoke.min_by_key(|problem| problem.reason == Reason::Unprovisioned);
        if let Some(problem) = spoke.as_ref().filter(|problem| problem.reason.is_about_caller()) {
            return Failure::of_problem(what, problem);
        }
        let exit = match &spoke {
            Some(problem) if problem.reason == Reason::OutcomeUnknown => Exit::Unknown,
            Some(_) => Exit::Failed,
            None => Exit::Unreachable,
        };
        let mut failure = Failure::new(exit, what);
        let mut refused: Vec<_> = refused.iter().collect();
        refused.sort_by_key(|(node, _)| self.nodes().iter().position(|known| known == node));
        for (node, status) in refused {
            failure = failure.why(format!("{node}: {}", in_words(status)));
        }
        failure.reason = spoke.as_ref().map(|problem| problem.reason.as_str());
        failure.next(match spoke {
            Some(problem) => problem.facts.next.unwrap_or_else(|| "dagctl status".to_owned()),
            None => self.target.revive(),
        })
    }
}

/// The nodes that a status lists.
pub fn members(status: &GetStatusResponse) -> Vec<Known> {
    let member = |node: &NodeStatus| {
        let identity = node.node.as_ref()?;
        let (admin, clients) = (node.admin_address.parse().ok()?, node.api_address.parse().ok()?);
        Some(Known { id: Some(identity.node_id), name: identity.name.clone(), admin, clients })
    };
    status.nodes.iter().filter_map(member).collect()
}

/// Nodes in the order to ask them.
fn in_order(nodes: &[Known], first: Option<Known>) -> Vec<Known> {
    let rest =
        nodes.iter().filter(|node| first.as_ref().is_none_or(|first| first.admin != node.admin));
    first.iter().chain(rest).cloned().collect()
}

/// How much an answer about the whole DAG is worth: a member's, then that of one that is not starting, then that
/// of the last activation, then the youngest.
pub fn standing(status: &GetStatusResponse) -> (bool, bool, u64, std::cmp::Reverse<u64>) {
    let age = status.age.as_ref().map_or(u64::MAX, |age| age.age_ms);
    let epoch = status.lineage.as_ref().map_or(0, |lineage| lineage.epoch);
    let knows = status.state() == NodeState::Member && !status.starting;
    (!status.dag_id.is_empty(), knows, epoch, std::cmp::Reverse(age))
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

/// Whether a call that was sent and failed like this may have been executed.
fn leaves_doubt(status: &Status) -> bool {
    match Problem::from_status(status) {
        Some(problem) => problem.reason == Reason::OutcomeUnknown,
        None => was_lost(status),
    }
}

/// Whether all nodes say that there is no DAG: waiting makes none.
fn no_dag(refused: &[(Known, Status)]) -> bool {
    let says_so = |(_, status): &(Known, Status)| has_reason(status, Reason::Unprovisioned);
    !refused.is_empty() && refused.iter().all(says_so)
}

fn has_reason(status: &Status, reason: Reason) -> bool {
    Problem::from_status(status).is_some_and(|problem| problem.reason == reason)
}

/// Why a call failed, as it is said after the name of the node.
pub fn in_words(status: &Status) -> String {
    if Problem::from_status(status).is_some() {
        return status.message().to_owned();
    }
    match status.code() {
        Code::Unavailable => status.message().to_owned(),
        Code::Cancelled | Code::DeadlineExceeded => LATE.to_owned(),
        Code::Unimplemented => UNIMPLEMENTED.to_owned(),
        code => format!("{code}: {}", status.message()),
    }
}

/// What one node says of itself.
pub async fn get_node(way: &Way, admin: &HostPort) -> Result<GetNodeResponse, Status> {
    let mut client = client(way, way.connect(admin, CONNECT).await?);
    way.answer(ATTEMPT, client.get_node(GetNodeRequest {})).await
}

/// One call to one node, with a deadline.
pub async fn attempt<Q: Clone, T>(
    way: &Way,
    admin: &HostPort,
    deadline: Duration,
    request: &Q,
    call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    let channel = way.connect(admin, CONNECT.min(deadline)).await?;
    send(way, channel, deadline, request, call).await
}

async fn send<Q: Clone, T>(
    way: &Way,
    channel: Channel,
    limit: Duration,
    request: &Q,
    call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
) -> Result<T, Status> {
    way.answer(limit, call(&mut client(way, channel), request.clone())).await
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
