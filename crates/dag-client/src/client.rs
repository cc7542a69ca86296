//! The calls of a front end that are one question and one answer.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use dag_api::mailbox::v1::locate_mailbox_request::Mailbox as Subject;
use dag_api::mailbox::v1::{
    CreateFolderRequest, CreateMailboxRequest, Filing, Folder, FolderPosition, GetMailboxRequest,
    ListFoldersRequest, LocateMailboxRequest, LocateMailboxResponse, Mailbox, MailboxRef,
    SpecialUse,
};
use dag_api::{Problem, Reason, convert};
use dag_types::DatabaseId;
use futures::TryFutureExt as _;
use tokio::time::Instant;

use crate::ask::{Answer, Attempt, Question, Shared, send};
use crate::deliver::{Delivery, DeliveryReport, Way};
use crate::error::{Error, Stop};
use crate::lineage::{LineageMemory, NodeLineages};
use crate::nodes::{Nodes, Whom};
use crate::options::Options;
use crate::places::{MailboxName, Place, Places};
use crate::queue::Queue;
use crate::scope::{Scope, ScopedCall};
use crate::session::Session;
use crate::trial::Trial;

/// Characters of a reason that nodes keep.
const REASON_MAX: usize = 500;

/// A text that is no endpoint.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidEndpoint {
    /// Not a URI, or one too many.
    #[error("invalid endpoint `{endpoint}`: use a URI such as http://127.0.0.1:7400")]
    Malformed {
        /// As it was given.
        endpoint: String,
    },
    /// With TLS every endpoint has it, without TLS none.
    #[error(
        "`{endpoint}` does not start with {scheme}:// (Options::tls determines whether TLS is \
         used)"
    )]
    Scheme {
        /// As it was given.
        endpoint: String,
        /// As it has to be.
        scheme: &'static str,
    },
    /// The certificates do not fit.
    #[error("{endpoint}: {problem}")]
    Certificates {
        /// The first endpoint that they were to be used for.
        endpoint: String,
        /// Why.
        problem: String,
    },
    /// The list is empty.
    #[error("no endpoint was given: specify at least one node, such as http://127.0.0.1:7400")]
    None,
}

/// A mailbox just made, or made by an earlier attempt.
#[derive(Debug, Clone)]
pub struct NewMailbox {
    /// The mailbox.
    pub mailbox: Mailbox,
    /// Where it is.
    pub place: Place,
    /// Its INBOX.
    pub inbox: Folder,
}

/// A connection to a DAG. Cheap to clone; clones share channels and all that was learned.
#[derive(Clone)]
pub struct Client {
    pub(crate) shared: Arc<Shared>,
    actor: Arc<[String]>,
    teaches: bool,
    news_since: Option<Arc<FolderPosition>>,
    reason: Option<Arc<str>>,
    awaits_restore: bool,
    scope: Option<Arc<Scope>>,
    queue: Option<Queue>,
    deadline: Option<Instant>,
}

impl Client {
    /// Adds a node to those that are asked, unless it is among them.
    pub fn add_endpoint(&self, endpoint: &str) -> Result<(), InvalidEndpoint> {
        self.shared.nodes.learn(endpoint).map(drop)
    }

    /// Prepares channels to the nodes named; connects when the first call is made. Must be called
    /// inside a tokio runtime.
    pub fn connect<I>(endpoints: I, options: Options) -> Result<Self, InvalidEndpoint>
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        let nodes = Nodes::new(endpoints.into_iter().map(Into::into), &options)?;
        let (places, lineage) = (Places::default(), LineageMemory::default());
        let node_lineages = NodeLineages::default();
        Ok(Self {
            shared: Arc::new(Shared {
                options,
                nodes,
                places,
                lineage,
                node_lineages,
                idle_connections: Default::default(),
            }),
            actor: Arc::default(),
            teaches: false,
            news_since: None,
            reason: None,
            awaits_restore: true,
            scope: None,
            queue: None,
            deadline: None,
        })
    }

    /// A clone whose calls are made for a user and its groups, with their rights (RFC 4314).
    pub fn acting_as(&self, actor: impl IntoIterator<Item = String>) -> Self {
        Self { actor: actor.into_iter().collect(), ..self.clone() }
    }

    /// The same client, whose appends, copies and moves teach the spam filter if this is true. See
    /// [`MailboxRef::teaches`].
    pub fn teaching(self, teaches: bool) -> Self {
        Self { teaches, ..self }
    }

    /// Makes the responses to its changes carry the news of a folder. See [`MailboxRef::news_since`].
    pub fn with_news(self, since: FolderPosition) -> Self {
        Self { news_since: Some(Arc::new(since)), ..self }
    }

    /// A clone whose calls say why they are made; the audit keeps it with what operators, support and provisioners do.
    pub fn because(&self, reason: &str) -> Self {
        let reason: String = reason.chars().take(REASON_MAX).collect();
        Self { reason: Some(reason).filter(|it| !it.is_empty()).map(Arc::from), ..self.clone() }
    }

    /// A clone whose calls fail at once with `MAILBOX_RESTORING` if their mailbox is being restored from a backup.
    /// By default they wait for it within their patience, for at most 30 seconds.
    pub fn without_awaiting_restore(&self) -> Self {
        Self { awaits_restore: false, ..self.clone() }
    }

    /// A clone whose deliveries, lookups and calls to a mailbox wait for their turn in this queue. The wait counts
    /// against the patience, but not against an attempt.
    pub fn with_queue(&self, queue: &Queue) -> Self {
        Self { queue: Some(queue.clone()), ..self.clone() }
    }

    /// A clone whose patience ends at this time at the latest.
    pub fn with_deadline(&self, deadline: Instant) -> Self {
        Self { deadline: Some(deadline), ..self.clone() }
    }

    pub(crate) fn trial(&self) -> Trial {
        self.unqueued_trial().with_queue(self.queue.clone())
    }

    pub(crate) fn unqueued_trial(&self) -> Trial {
        Trial::new(&self.shared.options).with_deadline(self.deadline)
    }

    /// A clone for one unit of work, such as an IMAP command, whose reads share one barrier.
    ///
    /// Each read reflects everything that was acknowledged before this call, and the responses that the clone has
    /// received. It may miss what others have changed since. This applies to the calls that take a request of
    /// [`crate::v1`] in which `read` is unset; the others remain linearizable.
    pub fn with_one_barrier(&self) -> Self {
        Self { scope: Some(Arc::default()), ..self.clone() }
    }

    /// How many linearizable reads a client from [`Self::with_one_barrier`] has sent since this was last called.
    pub fn take_barrier_count(&self) -> u64 {
        self.scope.as_ref().map_or(0, |scope| scope.take_barriers())
    }

    /// The state of a read that leaves its consistency to this client, or else of one that is outside any scope.
    pub(crate) fn scoped_call(&self, is_scoped: bool) -> ScopedCall {
        ScopedCall::new(self.scope.clone().filter(|_| is_scoped))
    }

    /// The id of a change: the caller's own, which it may have used before, or else a new one.
    pub(crate) fn change_id(&self, given: Option<&str>) -> String {
        let Some(given) = given else { return new_id() };
        if let Some(scope) = &self.scope {
            scope.allow_repeated_changes();
        }
        given.to_owned()
    }

    /// A question with this client's reason.
    pub(crate) fn question(&self, whom: Whom, subject: Subject) -> Question {
        Question { reason: self.reason.clone(), ..Question::new(whom, subject) }
    }

    /// Where the mailbox is, for whom the request or this client names.
    pub(crate) fn reference(&self, given: Option<&MailboxRef>, place: Place) -> Option<MailboxRef> {
        let news_since = given.and_then(|it| it.news_since.as_ref()).or(self.news_since.as_deref());
        let news_since = news_since.cloned();
        let teaches = self.teaches || given.is_some_and(|given| given.teaches);
        let given = given.map(|given| &given.actor[..]).filter(|actor| !actor.is_empty());
        let actor = given.unwrap_or(&self.actor).to_vec();
        Some(MailboxRef { actor, teaches, news_since, ..place.to_ref() })
    }

    /// Makes a mailbox for an address, in a database of the directory's choice.
    pub async fn create_mailbox(&self, address: &str) -> Result<NewMailbox, Error> {
        self.create_mailbox_in(address, None, new_id()).await
    }

    /// Makes a mailbox for an address in a given database. The request id makes a repetition by
    /// another process harmless.
    pub async fn create_mailbox_in(
        &self,
        address: &str,
        database: Option<DatabaseId>,
        request_id: String,
    ) -> Result<NewMailbox, Error> {
        let name = MailboxName::from(address);
        let message = CreateMailboxRequest {
            address: address.to_owned(),
            database_id: database.map_or(0, |database| database.0),
            request_id,
            ..CreateMailboxRequest::default()
        };
        let call = |attempt: Attempt| send!(attempt, create_mailbox, message.clone());
        let answer = self.ask_directory(&name, call).await?;
        let mailbox = answer.mailbox.unwrap_or_default();
        let place = read_place(&mailbox.mailbox_id, mailbox.database_id)?;
        self.shared.places.keep(&name, place);
        Ok(NewMailbox { mailbox, place, inbox: answer.inbox.unwrap_or_default() })
    }

    /// Where a mailbox is, by the directory; whatever this client knew is renewed.
    pub async fn locate(&self, name: impl Into<MailboxName>) -> Result<Place, Error> {
        let mut trial = self.trial();
        self.shared.locate(&name.into(), true, &mut trial).await
    }

    /// Where a mailbox was when this client heard of it last; asks any node where it never has.
    pub async fn locate_cached(&self, name: impl Into<MailboxName>) -> Result<Place, Error> {
        self.shared.locate(&name.into(), false, &mut self.trial()).await
    }

    /// Where a mailbox is by any node's copy of the directory, for when none is active.
    pub async fn locate_anywhere(&self, name: impl Into<MailboxName>) -> Result<Place, Error> {
        let name = name.into();
        self.shared.places.forget(&name);
        self.locate_cached(name).await
    }

    /// The whole response to a lookup, by the directory's active copy or else by any node.
    pub async fn locate_mailbox(
        &self,
        name: impl Into<MailboxName>,
        is_authoritative: bool,
    ) -> Result<LocateMailboxResponse, Error> {
        let name = name.into();
        let answer = self.shared.look_up(&name, is_authoritative, &mut self.trial()).await?;
        self.shared.located(&name, &answer).map(|_| answer)
    }

    /// What the store knows of a mailbox as a whole.
    pub async fn mailbox(&self, name: impl Into<MailboxName>) -> Result<Mailbox, Error> {
        let call = |attempt: Attempt, place: Place| {
            let message = GetMailboxRequest { mailbox: self.reference(None, place), read: None };
            send!(attempt, get_mailbox, message)
        };
        Ok(self.ask_mailbox(&name.into(), call).await?.mailbox.unwrap_or_default())
    }

    /// All folders of a mailbox.
    pub async fn folders(&self, name: impl Into<MailboxName>) -> Result<Vec<Folder>, Error> {
        let name = name.into();
        let mut folders = Vec::new();
        let mut page_token = String::new();
        loop {
            let call = |attempt: Attempt, place: Place| {
                let message = ListFoldersRequest {
                    mailbox: self.reference(None, place),
                    page_token: page_token.clone(),
                    ..ListFoldersRequest::default()
                };
                send!(attempt, list_folders, message)
            };
            let page = self.ask_mailbox(&name, call).await?;
            folders.extend(page.folders);
            page_token = page.next_page_token;
            if page_token.is_empty() {
                return Ok(folders);
            }
        }
    }

    /// The mailbox's INBOX.
    pub async fn inbox(&self, name: impl Into<MailboxName>) -> Result<Folder, Error> {
        let name = name.into();
        let folders = self.folders(name.clone()).await?;
        let inbox = folders.into_iter().find(|folder| {
            folder.special_use() == SpecialUse::Inbox
                || (folder.parent_id.is_empty() && folder.display_name == "INBOX")
        });
        inbox.ok_or_else(|| {
            let message = format!("the mailbox {name} has no INBOX; verify its database");
            Problem::new(Reason::FolderNotFound, message).into()
        })
    }

    /// Makes a folder at the top level, or in another one.
    pub async fn create_folder(
        &self,
        name: impl Into<MailboxName>,
        parent_id: &str,
        display_name: &str,
    ) -> Result<Folder, Error> {
        let request_id = new_id();
        let call = |attempt: Attempt, place: Place| {
            let message = CreateFolderRequest {
                mailbox: self.reference(None, place),
                parent_id: parent_id.to_owned(),
                display_name: display_name.to_owned(),
                request_id: request_id.clone(),
                ..CreateFolderRequest::default()
            };
            send!(attempt, create_folder, message)
        };
        Ok(self.change_mailbox(&name.into(), call).await?.folder.unwrap_or_default())
    }

    /// Delivers one message; each recipient has its own result.
    pub async fn deliver(&self, delivery: Delivery) -> Result<DeliveryReport, Error> {
        crate::deliver::deliver(self, delivery, Vec::new(), None, Way::Calls).await
    }

    /// The same into a folder, with flags, or behind a prefix.
    pub async fn deliver_filed(
        &self,
        delivery: Delivery,
        filing: Filing,
    ) -> Result<DeliveryReport, Error> {
        crate::deliver::deliver(self, delivery, Vec::new(), Some(filing), Way::Calls).await
    }

    /// A session for many deliveries at once.
    pub fn session(&self) -> Session {
        Session::new(self.clone())
    }

    /// Asks the node where a mailbox is active, and follows the mailbox when it moved.
    pub(crate) async fn ask_mailbox<T, F, Fut>(
        &self,
        name: &MailboxName,
        call: F,
    ) -> Result<T, Error>
    where
        F: Fn(Attempt, Place) -> Fut,
        Fut: Future<Output = Answer<T>>,
    {
        self.ask_mailbox_with(name, std::time::Duration::ZERO, call).await
    }

    /// As [`ask_mailbox`](Self::ask_mailbox), with more time for each attempt.
    pub(crate) async fn ask_mailbox_with<T, F, Fut>(
        &self,
        name: &MailboxName,
        extra: std::time::Duration,
        call: F,
    ) -> Result<T, Error>
    where
        F: Fn(Attempt, Place) -> Fut,
        Fut: Future<Output = Answer<T>>,
    {
        let prepare = |question: &mut Question| question.extra = extra;
        self.follow_mailbox(name, prepare, &mut self.trial(), call).await
    }

    /// As [`ask_mailbox`](Self::ask_mailbox), for a call that changes something.
    pub(crate) async fn change_mailbox<T, F, Fut>(
        &self,
        name: &MailboxName,
        call: F,
    ) -> Result<T, Error>
    where
        F: Fn(Attempt, Place) -> Fut,
        Fut: Future<Output = Answer<T>>,
    {
        self.upload(name, 0, call).await
    }

    /// The same for a change that carries messages of so many bytes.
    pub(crate) async fn upload<T, F, Fut>(
        &self,
        name: &MailboxName,
        bytes: usize,
        call: F,
    ) -> Result<T, Error>
    where
        F: Fn(Attempt, Place) -> Fut,
        Fut: Future<Output = Answer<T>>,
    {
        let mut trial = self.trial();
        let prepare = |question: &mut Question| question.change(bytes, &self.shared.options);
        let attempts = AtomicUsize::new(0);
        let call = |attempt, place| {
            let is_first = attempts.fetch_add(1, Ordering::Relaxed) == 0;
            let answer = call(attempt, place);
            // A retry may be given the position of the original, possibly in another log.
            answer
                .map_ok(move |(value, token)| ((value, token.clone().filter(|_| is_first)), token))
        };
        let result = self.follow_mailbox(name, prepare, &mut trial, call).await;
        if let Some(scope) = &self.scope {
            scope.note_change(result.as_ref().ok().and_then(|(_, token)| token.as_ref()));
        }
        let error = match result {
            Ok((value, _)) => return Ok(value),
            Err(error) => error,
        };
        Err(self.shared.conclude(&trial, name.subject(), error).await)
    }

    async fn follow_mailbox<T, F, Fut>(
        &self,
        name: &MailboxName,
        prepare: impl Fn(&mut Question),
        trial: &mut Trial,
        call: F,
    ) -> Result<T, Error>
    where
        F: Fn(Attempt, Place) -> Fut,
        Fut: Future<Output = Answer<T>>,
    {
        let shared = &self.shared;
        let mut fresh = false;
        loop {
            let place = shared.locate(name, fresh, trial).await?;
            let mut question = self.question(Whom::Active(place.database), name.subject());
            prepare(&mut question);
            match shared.ask(question, trial, |attempt| call(attempt, place)).await {
                Ok(value) => return Ok(value),
                Err(Stop::Relocate(problem))
                    if problem.reason == Reason::MailboxRestoring
                        && !(self.awaits_restore && trial.may_await_restore(&problem)) =>
                {
                    return Err(trial.gave_up(problem));
                }
                Err(Stop::Relocate(problem)) => {
                    trial.not_done(problem.to_string());
                    if fresh {
                        trial.pause(problem.retry_after).await;
                    }
                }
                Err(Stop::Failed(Error::Failed(problem)))
                    if problem.reason == Reason::MailboxNotFound && !fresh => {}
                Err(Stop::Failed(error)) => return Err(error),
            }
            fresh = true;
        }
    }
}

impl Shared {
    /// Where a mailbox is: from the cache, or by any node, or (`fresh`) by the directory's active
    /// copy alone.
    pub(crate) async fn locate(
        &self,
        name: &MailboxName,
        fresh: bool,
        trial: &mut Trial,
    ) -> Result<Place, Error> {
        if fresh {
            self.places.forget(name);
        } else if let Some(place) = self.places.get(name) {
            return Ok(place);
        }
        let answer = self.look_up(name, fresh, trial).await?;
        self.located(name, &answer)
    }

    async fn look_up(
        &self,
        name: &MailboxName,
        fresh: bool,
        trial: &mut Trial,
    ) -> Result<LocateMailboxResponse, Error> {
        let whom = if fresh { Whom::Active(DatabaseId::DIRECTORY) } else { Whom::Anyone };
        let message = LocateMailboxRequest { mailbox: Some(name.subject()), authoritative: fresh };
        loop {
            let call = |attempt: Attempt| send!(attempt, locate_mailbox, message.clone());
            match self.ask(Question::new(whom, name.subject()), trial, call).await {
                Ok(answer) => return Ok(answer),
                Err(Stop::Failed(error)) => return Err(error),
                // The address may stay unknown for as long as the whole restore takes.
                Err(Stop::Relocate(problem)) if problem.reason == Reason::MailboxRestoring => {
                    return Err(trial.gave_up(problem));
                }
                Err(Stop::Relocate(problem)) => {
                    trial.not_done(problem.to_string());
                    trial.pause(problem.retry_after).await;
                }
            }
        }
    }

    /// A site activation can take the directory back, so it outdates every place that is known.
    pub(crate) fn learn_lineages(&self, answer: &LocateMailboxResponse) {
        if self.lineage.learn(&answer.lineage_chain) {
            self.places.clear();
        }
    }

    fn located(&self, name: &MailboxName, answer: &LocateMailboxResponse) -> Result<Place, Error> {
        self.learn_lineages(answer);
        let mailbox = answer.mailbox.clone().unwrap_or_default();
        let place = read_place(&mailbox.mailbox_id, mailbox.database_id)?;
        if !answer.active_endpoint.is_empty() {
            self.nodes.hint(place.database, &answer.active_endpoint);
        }
        self.places.keep(name, place);
        Ok(place)
    }
}

fn read_place(mailbox_id: &str, database_id: u64) -> Result<Place, Error> {
    let mailbox = convert::mailbox_id(mailbox_id).map_err(Problem::from)?;
    Ok(Place { mailbox, database: DatabaseId(database_id) })
}

/// An id for a request of which there is no other trace.
pub(crate) fn new_id() -> String {
    uuid::Uuid::new_v4().to_string()
}
