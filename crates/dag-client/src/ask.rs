//! The series of attempts: whom to ask, what to make of the answer, when to stop.

mod upload;

use std::collections::HashSet;
use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use dag_api::limits::SINGLE_FRAME_BYTES_MAX;
use dag_api::mailbox::v1::LocateMailboxRequest;
use dag_api::mailbox::v1::account_service_client::AccountServiceClient;
use dag_api::mailbox::v1::locate_mailbox_request::Mailbox as Subject;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::mailbox::v1::{BodyChunk, CommitToken};
use dag_api::{Problem, REASON_HEADER, Reason, Retry, convert};
use dag_types::{DatabaseId, Lineage, probe};
use tokio::time::{Instant, timeout_at};
use tonic::metadata::MetadataValue;
use tonic::{Request, Status};

use crate::chunks::chunks;
use crate::error::{Stop, is_passing, was_never_sent};
use crate::lineage::{LineageMemory, NodeLineages, Standing};
use crate::nodes::{Node, Nodes, Whom};
use crate::options::Options;
use crate::person::PersonChannel;
use crate::places::Places;
use crate::queue::Demand;
use crate::tls::Trouble;
use crate::trial::{Sent, Trial};
use upload::{Progress, Upload};

/// Hints followed at once; after so many in a row the nodes disagree, and a pause is due.
const HINTS_IN_A_ROW: u32 = 3;

/// What all calls of one client share.
pub(crate) struct Shared {
    pub(crate) options: Options,
    pub(crate) nodes: Nodes,
    pub(crate) places: Places,
    pub(crate) lineage: LineageMemory,
    pub(crate) node_lineages: NodeLineages,
    pub(crate) idle_connections: upload::IdleConnections,
}

/// One attempt at one node.
#[derive(Clone)]
pub(crate) struct Attempt {
    pub(crate) service: MailboxServiceClient<PersonChannel>,
    pub(crate) channel: PersonChannel,
    /// `None` for an upload that is limited by its progress.
    until: Option<Instant>,
    /// Why the call is made, for the audit.
    reason: Option<Arc<str>>,
    progress: Option<Progress>,
}

impl Attempt {
    fn new(node: &Node, until: Instant, reason: Option<Arc<str>>) -> Self {
        let channel = node.channel.clone();
        Self { service: service(node), channel, until: Some(until), reason, progress: None }
    }

    /// The node's service for accounts.
    pub(crate) fn accounts(self) -> AccountServiceClient<PersonChannel> {
        AccountServiceClient::new(self.channel)
    }

    /// The chunks of a message, each counted as progress when the transport takes it.
    pub(crate) fn chunks(&self, content: &Bytes) -> impl Iterator<Item = BodyChunk> + Send + use<> {
        let progress = self.progress.clone();
        chunks(content).inspect(move |chunk| {
            if let Some(progress) = &progress {
                progress.add(chunk.data.len());
            }
        })
    }

    /// Adds the attempt's end to a message, for the node to heed.
    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        if let Some(until) = self.until {
            request.set_timeout(until.saturating_duration_since(Instant::now()));
        }
        if let Some(reason) = &self.reason {
            request
                .metadata_mut()
                .insert_bin(REASON_HEADER, MetadataValue::from_bytes(reason.as_bytes()));
        }
        request
    }
}

/// A call's answer, and the token that says where it belongs.
pub(crate) type Answer<T> = Result<(T, Option<CommitToken>), Status>;

/// Sends a message in an [`Attempt`], with a method whose response has a token. The result is a future [`Answer`].
macro_rules! send {
    ($attempt:ident, $method:ident, $message:expr) => {{
        let request = $attempt.request($message);
        let mut service = $attempt.service;
        async move {
            let answer = service.$method(request).await?.into_inner();
            let token = answer.token.clone();
            Ok((answer, token))
        }
    }};
}
pub(crate) use send;

/// What is asked for, as far as the series of attempts has to know.
pub(crate) struct Question {
    pub(crate) whom: Whom,
    /// A mailbox that a node can be asked about to learn its chain of lineages.
    pub(crate) subject: Subject,
    /// What an attempt is granted beyond the usual.
    pub(crate) extra: Duration,
    /// The size of the messages that it carries.
    pub(crate) upload_bytes: usize,
    /// It changes something, so a lost response leaves its outcome in doubt.
    pub(crate) is_change: bool,
    /// Why it is asked, for the audit.
    pub(crate) reason: Option<Arc<str>>,
}

impl Question {
    pub(crate) fn new(whom: Whom, subject: Subject) -> Self {
        Self {
            whom,
            subject,
            extra: Duration::ZERO,
            upload_bytes: 0,
            is_change: false,
            reason: None,
        }
    }

    /// Makes it a change that carries messages of this size.
    pub(crate) fn change(&mut self, upload_bytes: usize, options: &Options) {
        self.is_change = true;
        self.upload_bytes = upload_bytes;
        if upload_bytes > SINGLE_FRAME_BYTES_MAX {
            self.extra = options.upload_time(upload_bytes as u64);
        }
    }
}

/// What to do after an attempt that brought no counted answer.
enum Next {
    /// Ask the node that was named.
    Hint(Node),
    /// Ask again after a pause of at least this.
    Pause(Option<Duration>),
    /// The same at another node, but sooner during a failover.
    Search(Option<Duration>),
    /// The same for a node that is too busy.
    Backoff(Option<Duration>),
}

impl Shared {
    /// Asks until an answer counts, a node refuses for good, or the patience is over.
    pub(crate) async fn ask<T, F, Fut>(
        &self,
        question: Question,
        trial: &mut Trial,
        call: F,
    ) -> Result<T, Stop>
    where
        F: Fn(Attempt) -> Fut,
        Fut: Future<Output = Answer<T>>,
    {
        let (Subject::Address(mailbox) | Subject::MailboxId(mailbox)) = &question.subject.clone();
        let demand =
            Demand { whom: question.whom, mailbox, recipients: 1, bytes: question.upload_bytes };
        let ticket = trial.ticket();
        ticket.run(demand, pin!(self.attempts(question, trial, call))).await
    }

    async fn attempts<T, Fut: Future<Output = Answer<T>>>(
        &self,
        question: Question,
        trial: &mut Trial,
        call: impl Fn(Attempt) -> Fut,
    ) -> Result<T, Stop> {
        let mut hint: Option<Node> = None;
        let mut hints = 0;
        let mut without_dag = HashSet::new();
        let mut upload = Upload::of(self, &question);
        while let Some(mut until) = trial.attempt_until(question.extra) {
            let node = hint.take().unwrap_or_else(|| self.nodes.choose(question.whom));
            trial.sends(if question.is_change { self.change_at(&node) } else { Sent::Read });
            let answer = match &mut upload {
                Some(upload) => Box::pin(upload.attempt(&node, &mut until, trial, &call)).await,
                None => {
                    let attempt = Attempt::new(&node, until, question.reason.clone());
                    timeout_at(until, call(attempt)).await.ok()
                }
            };
            let next = match answer {
                Some(Ok((value, token))) => {
                    if self.counts(&question, &node, token, until, trial).await {
                        return Ok(value);
                    }
                    Next::Pause(None)
                }
                Some(Err(status)) => {
                    // One node without a DAG may have lost its disk; all of them have no DAG.
                    let problem = Problem::from_status(&status);
                    let is_outdated =
                        self.is_outdated(problem.as_ref(), &node, &question.subject, until).await;
                    match problem {
                        Some(problem) if problem.reason == Reason::Unprovisioned => {
                            without_dag.insert(node.endpoint.clone());
                            if without_dag.len() >= self.nodes.count() {
                                return Err(Stop::Failed(problem.into()));
                            }
                        }
                        _ => without_dag.clear(),
                    }
                    if is_outdated {
                        self.discard(&question, &node, trial);
                        Next::Pause(None)
                    } else {
                        self.refused(&question, &node, status, trial)?
                    }
                }
                None => {
                    trial.maybe_done(format!("{} did not respond in time", node.endpoint));
                    if !trial.is_cut_short() {
                        self.nodes.failed(question.whom, &node);
                    }
                    Next::Pause(None)
                }
            };
            let wait = match next {
                Next::Hint(node) if hints < HINTS_IN_A_ROW => {
                    hints += 1;
                    hint = Some(node);
                    continue;
                }
                Next::Hint(_) => self.nodes.search_pause(trial.next_pause(None)),
                Next::Pause(asked) => trial.next_pause(asked),
                Next::Search(asked) => self.nodes.search_pause(trial.next_pause(asked)),
                Next::Backoff(asked) => trial.next_backoff(asked),
            };
            hints = 0;
            trial.wait(wait).await;
        }
        Err(Stop::Failed(trial.timed_out()))
    }

    /// An attempt of a change that is sent to this node now.
    pub(crate) fn change_at(&self, node: &Node) -> Sent {
        Sent::Change(node.clone(), self.node_lineages.of(&node.endpoint))
    }

    /// Whether an answer arrived in time and belongs to the newest lineage.
    async fn counts(
        &self,
        question: &Question,
        node: &Node,
        token: Option<CommitToken>,
        until: Instant,
        trial: &mut Trial,
    ) -> bool {
        if !self.is_newest(token.as_ref(), node, &question.subject, until).await {
            self.discard(question, node, trial);
            return false;
        }
        if Instant::now() > until {
            trial.maybe_done(format!("{} responded after the deadline", node.endpoint));
            return false;
        }
        self.nodes.worked(question.whom, node);
        trial.answered_by(node);
        true
    }

    fn discard(&self, question: &Question, node: &Node, trial: &mut Trial) {
        trial.maybe_done(format!("{} responded from an outdated lineage", node.endpoint));
        self.nodes.failed(question.whom, node);
    }

    /// Whether a final rejection comes from a superseded site, which may lack the mailbox or the folder.
    pub(crate) async fn is_outdated(
        &self,
        problem: Option<&Problem>,
        node: &Node,
        subject: &Subject,
        until: Instant,
    ) -> bool {
        match problem.filter(|it| !it.is_retryable()).and_then(|it| it.facts.lineage) {
            Some(lineage) => !Box::pin(self.is_current(lineage, node, subject, until)).await,
            None => false,
        }
    }

    /// Whether an answer belongs to the newest lineage; meets a new one by asking for its chain.
    pub(crate) async fn is_newest(
        &self,
        token: Option<&CommitToken>,
        node: &Node,
        subject: &Subject,
        until: Instant,
    ) -> bool {
        let Ok(token) = convert::token(token) else { return false };
        self.is_current(token.lineage, node, subject, until).await
    }

    async fn is_current(
        &self,
        lineage: Lineage,
        node: &Node,
        subject: &Subject,
        until: Instant,
    ) -> bool {
        self.node_lineages.note(&node.endpoint, lineage);
        if self.lineage.judge(lineage) == Standing::Unknown {
            let attempt = Attempt::new(node, until, None);
            let _ = timeout_at(until, self.learn_chain(attempt, subject.clone())).await;
        }
        self.lineage.judge(lineage) == Standing::Newest
    }

    async fn learn_chain(&self, attempt: Attempt, subject: Subject) {
        // The mailbox may not exist. Every node can locate the directory's probe.
        let probe = Subject::MailboxId(probe::mailbox(DatabaseId::DIRECTORY).to_string());
        for subject in [subject, probe] {
            let question = LocateMailboxRequest { mailbox: Some(subject), authoritative: false };
            let request = attempt.request(question);
            if let Ok(answer) = attempt.service.clone().locate_mailbox(request).await {
                return self.learn_lineages(answer.get_ref());
            }
        }
    }

    fn refused(
        &self,
        question: &Question,
        node: &Node,
        status: Status,
        trial: &mut Trial,
    ) -> Result<Next, Stop> {
        let Some(problem) = Problem::from_status(&status) else {
            let (code, message) = (status.code(), status.message());
            let why = match Trouble::of(&status) {
                Some(trouble) => format!("{}: {trouble}", node.endpoint),
                None => format!("{} returned {code}: {message}", node.endpoint),
            };
            return self.foreign(question.whom, node, status, why, trial);
        };
        let why = format!("{} returned: {problem}", node.endpoint);
        match problem.reason.retry() {
            Retry::Never => {
                if problem.reason.is_about_caller() {
                    self.nodes.refused_caller();
                }
                trial.answered_by(node);
                return Err(Stop::Failed(trial.refused(problem)));
            }
            Retry::Relocate => return Err(Stop::Relocate(problem)),
            Retry::SameId => trial.maybe_done(why),
            Retry::Later => {
                trial.not_done(why);
                return Ok(Next::Backoff(problem.retry_after));
            }
            Retry::Elsewhere => {
                trial.not_done(why);
                let named = self.follow(question.whom, node, &problem);
                return Ok(named.map_or(Next::Search(problem.retry_after), Next::Hint));
            }
        }
        Ok(Next::Pause(problem.retry_after))
    }

    fn foreign(
        &self,
        whom: Whom,
        node: &Node,
        status: Status,
        why: String,
        trial: &mut Trial,
    ) -> Result<Next, Stop> {
        if !is_passing(&status) {
            let endpoint = node.endpoint.to_string();
            let status = Box::new(status);
            return Err(Stop::Failed(crate::Error::Foreign { endpoint, status }));
        }
        let was_refused = was_never_sent(&status);
        // The transport enforces the deadline too, and reports it as a cancelled call.
        if was_refused || !trial.is_cut_short() {
            self.nodes.lost(whom, node, was_refused);
        }
        if was_refused || Trouble::of(&status).is_some_and(Trouble::came_first) {
            trial.not_done(why);
        } else {
            trial.maybe_done(why);
        }
        Ok(if was_refused { Next::Search(None) } else { Next::Pause(None) })
    }

    /// The node that a refusal names, if it is another one than has just been asked.
    pub(crate) fn follow(&self, whom: Whom, asked: &Node, problem: &Problem) -> Option<Node> {
        self.nodes.failed(whom, asked);
        let database = match whom {
            Whom::Active(database) => database,
            Whom::Anyone => problem.facts.database.unwrap_or(DatabaseId::DIRECTORY),
        };
        let endpoint = problem.facts.active_endpoint.as_deref()?;
        if endpoint == &*asked.endpoint {
            return None;
        }
        self.nodes.hint(database, endpoint)
    }
}

pub(crate) fn service(node: &Node) -> MailboxServiceClient<PersonChannel> {
    MailboxServiceClient::new(node.channel.clone())
}
