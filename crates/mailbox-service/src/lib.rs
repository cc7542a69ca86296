//! `holdfast.mailbox.v1.MailboxService`: what front ends call.
//!
//! A call first waits for its turn in the node's queue.
//!
//! A write: admission, deadline, one command, `Node::propose`, its answer. A read: admission, a
//! read barrier, a snapshot, and the snapshot is read on a thread that may wait for the disk.
//!
//! | file | what it does |
//! | --- | --- |
//! | `queue`, [`pools`] | when a request starts, and on which threads it works |
//! | `upload` | messages that arrive in frames |
//! | `filter`, `scripts`, `outbox` | Sieve: in a delivery, the scripts themselves, and what they send |
//! | [`errors`] | what every error gets on its way out |

mod accounts;
mod append_parts;
mod audit;
pub mod cancellation;
mod changes;
mod content;
mod create;
mod deliver;
pub mod errors;
mod fetch;
mod fetch_many;
mod filter;
mod flags;
mod folder;
mod folder_cache;
#[cfg(test)]
#[path = "fuzz_test.rs"]
mod fuzz;
mod layout;
mod lifecycle;
mod list;
mod listing;
mod locate;
mod locate_folder;
mod manifest;
mod matching;
mod meta;
mod names;
mod news;
mod notify;
mod outbox;
mod parse;
mod plan;
pub mod pools;
mod probe;
mod query_plans;
mod queue;
mod recoverable;
pub mod restoring;
mod rights;
mod scripts;
mod search;
mod session;
mod settings;
mod sharing;
mod slow_commits;
mod spool;
mod stage;
pub mod stored;
mod sync;
mod trace;
mod transfer;
mod upload;
mod watch;
mod weak;

use std::pin::Pin;
use std::sync::Arc;

use active_manager::damage::BodyVerdict;
use dag_api::limits::check_request_id;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::mailbox_service_server::{MailboxService, MailboxServiceServer};
use dag_api::{Problem, Reason, Token};
use dag_node::cluster::access::Caller;
use dag_node::mailboxes::anywhere::Anywhere;
use dag_node::node::Node;
use dag_node::request::admission::Kind;
use dag_node::request::calls::{self, Part, Timed};
use dag_node::request::turns::Turns;
use dag_node::request::{deadline, status};
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, MailboxId};
use futures::Stream;
use mailbox::{Command, Operation, Outcome, query};
use prost::Message as _;
use replication::ProposeError;
use storage::state::{StateError, StateRead};
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use audit::{AboutMail as _, CHANGE, READ};
use cancellation::Cancellation;
use errors::ErrorCompletion;
pub use filter::is_contained;
use pools::{Pool, Pools};
use queue::{RequestQueue, Ticket};
use slow_commits::SlowCommits;
use weak::Consistency;

/// The service of one node.
#[derive(Clone)]
pub struct MailboxServer {
    node: Arc<Node>,
    anywhere: Anywhere,
    queue: Arc<RequestQueue>,
    pools: Arc<Pools>,
    slow_commits: Arc<SlowCommits>,
    /// The bodies that are being staged.
    staging: Arc<Turns>,
    filters: Arc<filter::Filters>,
    usage: Arc<accounts::usage::Usage>,
}

type Frames<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

/// What a read found, and where it belongs.
struct Seen<T> {
    value: T,
    token: Option<api::CommitToken>,
    staleness: Option<api::Staleness>,
}

/// What a read closure returns.
type Found<T> = Result<T, ReadFailure>;

/// Why a read has no value.
enum ReadFailure {
    /// The request is rejected. Like a value, this counts only if the read is confirmed.
    Rejected(Problem),
    /// This copy cannot read its rows.
    Fault(ReadFault),
}

impl From<Problem> for ReadFailure {
    fn from(problem: Problem) -> Self {
        Self::Rejected(problem)
    }
}

impl From<ReadFault> for ReadFailure {
    fn from(fault: ReadFault) -> Self {
        Self::Fault(fault)
    }
}

/// The value of a read, or none if its request is rejected.
fn unless_rejected<T>(found: Found<T>) -> Result<Option<T>, ReadFault> {
    match found {
        Ok(value) => Ok(Some(value)),
        Err(ReadFailure::Rejected(_)) => Ok(None),
        Err(ReadFailure::Fault(fault)) => Err(fault),
    }
}

/// What a command came to: its outcome, where it stands, and whether it was carried out before.
struct Carried {
    outcome: Outcome,
    token: Token,
    replayed: bool,
}

impl MailboxServer {
    /// The state that the services for mail and for accounts share.
    pub fn new(node: Arc<Node>, pools: Arc<Pools>) -> Self {
        Self {
            anywhere: Anywhere::new(&node),
            queue: Arc::new(RequestQueue::new(node.settings.budget.requests)),
            slow_commits: Arc::default(),
            staging: Arc::default(),
            filters: Arc::default(),
            usage: Arc::default(),
            pools,
            node,
        }
    }

    /// The service to add to a server.
    pub fn service(self) -> ErrorCompletion<Timed<MailboxServiceServer<Self>>> {
        let node = self.node.clone();
        let service = MailboxServiceServer::new(self)
            .max_decoding_message_size(dag_api::limits::WIRE_BYTES_MAX)
            .max_encoding_message_size(dag_api::limits::WIRE_BYTES_MAX);
        ErrorCompletion::new(Timed::new(service, node.calls.clone()), node)
    }

    fn deadline<T>(&self, request: &Request<T>) -> Instant {
        deadline::of_call(request.metadata(), self.node.settings.attempt)
    }

    /// Waits in the queue until a request may start.
    async fn enter(
        &self,
        place: Place,
        bytes: usize,
        deadline: Instant,
    ) -> Result<Ticket, Problem> {
        let ticket = self.queue.enter(place.database, place.mailbox, bytes as u64, deadline).await;
        ticket.inspect_err(calls::refused)
    }

    /// The same for a lookup in the directory. Its mailbox is not known yet, so equal lookups count as one mailbox.
    async fn enter_lookup(
        &self,
        lookup: &impl prost::Message,
        deadline: Instant,
    ) -> Result<Ticket, Problem> {
        let (bytes, mut place) = (lookup.encode_to_vec(), Place::whole(DatabaseId::DIRECTORY));
        place.mailbox.0[..4].copy_from_slice(&crc32fast::hash(&bytes).to_le_bytes());
        self.enter(place, bytes.len(), deadline).await
    }

    /// The database of a mailbox that clients may use. Every call for a mailbox starts here, except those that a
    /// delivery needs.
    fn database_of(&self, mailbox: Option<&api::MailboxRef>) -> Result<Place, Problem> {
        let place = self.place_of(mailbox)?;
        restoring::check_not_held(&self.node, place)?;
        Ok(place)
    }

    /// The database of a mailbox: as the caller says, or as this node's directory knows.
    fn place_of(&self, mailbox: Option<&api::MailboxRef>) -> Result<Place, Problem> {
        let mailbox = mailbox.ok_or_else(|| missing("mailbox"))?;
        let id = dag_api::convert::mailbox_id(&mailbox.mailbox_id)?;
        let database = match mailbox.database_id {
            0 => locate::known_here(&self.node, id)?,
            database => DatabaseId(database),
        };
        check_is_mailbox_database(database)?;
        let place = Place { database, mailbox: id };
        probe::note(place);
        self.check_home(place)?;
        rights::check_actor(&self.node, id, &mailbox.actor)?;
        Ok(place)
    }

    /// Where the database is not active here, and may be lost, the caller learns at once that the mailbox is in
    /// another one by now. This node's directory may be behind: then the caller locates it in vain, once.
    fn check_home(&self, place: Place) -> Result<(), Problem> {
        probe::check_database(place)?;
        let group = self.node.group(place.database);
        let is_known = self.node.database(place.database).is_some();
        if !is_known || group.is_ok_and(|group| group.serving().is_ok()) {
            return Ok(());
        }
        match locate::known_here(&self.node, place.mailbox) {
            Ok(home) if home != place.database => Err(moved(place)),
            _ => Ok(()),
        }
    }

    /// Carries a command out for whoever the reference names.
    async fn carry_out_for(
        &self,
        mailbox: Option<&api::MailboxRef>,
        request_id: &str,
        operation: impl Into<Operation>,
        deadline: Instant,
    ) -> Result<Carried, Problem> {
        let (place, operation) = (self.database_of(mailbox)?, operation.into());
        check_request_id(request_id)?;
        let command = self.node.mailbox_command(place.database, request_id, operation).await;
        self.propose_for(mailbox, place, command, None, deadline).await
    }

    /// Proposes a command with the actor of the reference, and with its lessons for the spam filter.
    async fn propose_for(
        &self,
        mailbox: Option<&api::MailboxRef>,
        place: Place,
        mut command: Command,
        bytes: Option<u64>,
        deadline: Instant,
    ) -> Result<Carried, Problem> {
        let brings = |it: &Operation| {
            matches!(it, Operation::CopyMessages(_) | Operation::MoveMessages(_))
                || it.contents().next().is_some()
        };
        let teaches =
            mailbox.is_some_and(|it| it.teaches) && command.operation.as_ref().is_some_and(brings);
        if teaches {
            command = command.teaching();
        }
        let (id, command) = (command.request_id.clone(), command.on_behalf_of(actor(mailbox)));
        let carried = self.propose(place.database, &id, command, bytes, deadline).await?;
        if teaches {
            self.node.outboxes.note(place.database, place.mailbox, true);
        }
        Ok(carried)
    }

    /// Carries a command out. `bytes` is what it holds of the budget; a caller that has a permit
    /// already gives 0.
    async fn carry_out(
        &self,
        database: DatabaseId,
        request_id: &str,
        operation: Operation,
        bytes: u64,
        deadline: Instant,
    ) -> Result<Carried, Problem> {
        // A delivery has an id of its own, which the journal shows and the command does not carry.
        let (scoped, shown) = match &operation {
            Operation::Deliver(delivery) => (String::new(), delivery.delivery_id.clone()),
            _ => (request_id.to_owned(), request_id.to_owned()),
        };
        let command = self.node.mailbox_command(database, &scoped, operation).await;
        self.propose(database, &shown, command, Some(bytes), deadline).await
    }

    /// Admits `bytes`, or as many as the command has, and proposes.
    async fn propose(
        &self,
        database: DatabaseId,
        shown: &str,
        command: Command,
        bytes: Option<u64>,
        deadline: Instant,
    ) -> Result<Carried, Problem> {
        let bytes = bytes.unwrap_or_else(|| command.encoded_len() as u64);
        let _permit = self.node.admit(database, Kind::of(&command), bytes)?;
        self.node.check_holds_for(database, command.operation.as_ref())?;
        for content in command.operation.iter().flat_map(Operation::contents) {
            if !content.staged && self.node.bad_bodies.contains(database, &content.blake3) {
                Box::pin(self.put_back(database, &content.clone().stage_any_size())).await?;
            }
        }
        let creates = matches!(command.operation, Some(Operation::CreateMailbox(_)));
        let command = self.node.by_current_rules(command).traced();
        let answer = match self.anywhere.dry_run() {
            // Boxed, so that the future of every delivery does not grow by it.
            Some(dry_run) => {
                let command = command.encode_to_bytes();
                Box::pin(dry_run.propose(&self.node, database, command, deadline)).await?
            }
            None => self.commit(database, shown, command, deadline).await?,
        };
        let response = mailbox::Response::decode_from(answer.reply)
            .map_err(|fault| status::fault(&ReadFault::Record(fault), database))?;
        let mut token = answer.token;
        if response.replayed {
            (token.log_index, token.log_part) = (response.log_index, response.log_part);
        }
        match response.outcome {
            // The directory may have the mailbox in another database, or its address in another mailbox.
            Some(Outcome::Rejected(rejection))
                if rejection.reason() == mailbox::Reason::MailboxDeleted && !creates =>
            {
                Err(moved(Place::whole(database)))
            }
            Some(Outcome::Rejected(rejection)) => Err(status::mailbox(&rejection, database)),
            Some(outcome) => Ok(Carried { outcome, token, replayed: response.replayed }),
            None => Err(unexpected(database)),
        }
    }

    /// Reads from a snapshot as new as was asked for, on a thread that may wait for the disk. The view fails once the
    /// caller has given up.
    async fn read<T: Send + 'static>(
        &self,
        place: Place,
        options: Option<&api::ReadOptions>,
        deadline: Instant,
        read: impl FnOnce(View<'_>) -> Found<T> + Clone + Send + 'static,
    ) -> Result<Seen<T>, Problem> {
        self.read_at(place, options, deadline, |view, _, _| read(view)).await
    }

    /// The same for work that needs the token of its view, or computes for long between two rows.
    async fn read_at<T: Send + 'static>(
        &self,
        place: Place,
        options: Option<&api::ReadOptions>,
        deadline: Instant,
        read: impl FnOnce(View<'_>, Token, &Cancellation) -> Found<T> + Clone + Send + 'static,
    ) -> Result<Seen<T>, Problem> {
        self.read_on(&self.pools.reads, place, options, deadline, read).await
    }

    /// The same on a thread of the given pool. A read that meets bad bodies is repeated if any of them can be repaired.
    async fn read_on<T: Send + 'static>(
        &self,
        pool: &Pool,
        place: Place,
        options: Option<&api::ReadOptions>,
        deadline: Instant,
        read: impl FnOnce(View<'_>, Token, &Cancellation) -> Found<T> + Clone + Send + 'static,
    ) -> Result<Seen<T>, Problem> {
        let (database, consistency) = (place.database, weak::consistency(options)?);
        loop {
            let attempt = self.read_once(pool, place, consistency, deadline, read.clone()).await?;
            let Attempt { found, mut bad_rows, reading, staleness } = attempt;
            if let Err(ReadFailure::Fault(ReadFault::Store(StateError::BadBody { key, .. }))) =
                &found
            {
                bad_rows.push(key.clone());
            }
            if !bad_rows.is_empty() {
                let verdicts =
                    Box::pin(self.node.repair_bodies(database, bad_rows, deadline)).await?;
                if verdicts
                    .values()
                    .any(|it| matches!(it, BodyVerdict::Whole | BodyVerdict::Removed))
                {
                    continue;
                }
            }
            let value = match found {
                Ok(value) => Ok(value),
                Err(ReadFailure::Rejected(problem)) => Err(problem),
                Err(ReadFailure::Fault(fault)) => return Err(self.read_failed(database, &fault)),
            };
            reading.still()?;
            self.vouches(database, consistency)?;
            return value.map(|value| Seen { value, token: Some(reading.token.into()), staleness });
        }
    }

    /// No thread is held while a majority is awaited.
    async fn read_once<T: Send + 'static>(
        &self,
        pool: &Pool,
        Place { database, mailbox }: Place,
        consistency: Consistency,
        deadline: Instant,
        read: impl FnOnce(View<'_>, Token, &Cancellation) -> Found<T> + Send + 'static,
    ) -> Result<Attempt<T>, Problem> {
        let permit = self.node.admit(database, Kind::Read, 0)?;
        deadline::check(deadline)?;
        let work = |view: Arc<dyn StateRead>, at: Token| async move {
            let work = pool.turn_before(mailbox, deadline).await?.run(move |cancellation| {
                let rows = cancellation.guard(&*view);
                // The read counts against the budget until its thread has stopped and its result has left.
                (read(View(&rows), at, cancellation), rows.into_bad_rows(), permit)
            });
            calls::spend(Part::Read, work).await
        };
        let (reading, result, staleness) = if consistency == Consistency::Linearizable {
            let (reading, result) = self.node.read_with(database, deadline, work).await?;
            (reading, result, None)
        } else {
            let (reading, staleness) = self.read_weakly(database, consistency, deadline).await?;
            let result = work(reading.view.clone(), reading.token).await;
            (reading, result, staleness)
        };
        let (found, bad_rows, _permit) = result?;
        Ok(Attempt { found, bad_rows, reading, staleness })
    }

    fn read_failed(&self, database: DatabaseId, fault: &ReadFault) -> Problem {
        // A record that makes no sense is the same on every copy; a damaged file is not.
        let ReadFault::Store(StateError::Damaged { .. }) = fault else {
            return status::fault(fault, database);
        };
        let reason = fault.to_string();
        self.node.fail_copy(database, &reason);
        status::propose(&ProposeError::Failed { reason }, database, None)
    }
}

/// A caller that does not ask for the list of damaged messages would take a result without them for a complete one.
fn check_damage_is_wanted(place: Place, uids: &[u32], skips: bool) -> Result<(), Problem> {
    if skips || uids.is_empty() { Ok(()) } else { Err(status::bad_body(place.database)) }
}

/// What one run of a read has found.
struct Attempt<T> {
    found: Found<T>,
    bad_rows: Vec<bytes::Bytes>,
    reading: dag_node::cluster::proposals::Reading,
    staleness: Option<api::Staleness>,
}

/// A mailbox and where it is said to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Place {
    database: DatabaseId,
    mailbox: MailboxId,
}

impl Place {
    /// For work that concerns no single mailbox.
    fn whole(database: DatabaseId) -> Self {
        Self { database, mailbox: MailboxId::NIL }
    }

    /// Whose turn a request takes. What it names is checked only after it has started.
    fn claimed(database: u64, mailbox: &str) -> Self {
        Self { database: DatabaseId(database), mailbox: mailbox.parse().unwrap_or(MailboxId::NIL) }
    }
}

/// The mailbox, unless it is deleted or was never here.
fn live_mailbox(view: View<'_>, place: Place) -> Found<query::Mailbox> {
    let mailbox = query::get_mailbox(&view, place.mailbox)?.ok_or_else(|| unknown(place))?;
    if mailbox.deleted.is_none() { Ok(mailbox) } else { Err(moved(place).into()) }
}

/// Folders and messages are read only where they are current. A mailbox that moves leaves them behind for a while.
fn check_live(view: View<'_>, place: Place) -> Found<()> {
    match query::is_served(&view, place.mailbox)? {
        Some(true) => Ok(()),
        Some(false) => Err(moved(place).into()),
        None => Err(unknown(place).into()),
    }
}

fn unknown(place: Place) -> Problem {
    if dag_types::probe::is_mailbox(&place.mailbox.0) { probe::unused(place) } else { moved(place) }
}

/// Returns a live mailbox for a request that concerns it as a whole, which only its owner may send.
fn owned_mailbox(view: View<'_>, place: Place, actor: &[String]) -> Found<query::Mailbox> {
    let mailbox = live_mailbox(view, place)?;
    let owner = &mailbox.settings.owner;
    if actor.is_empty() || (!owner.is_empty() && actor.contains(owner)) {
        return Ok(mailbox);
    }
    let text = "only the owner of the mailbox may see this";
    Err(Problem::new(Reason::AccessDenied, text).database(place.database).check("owner").into())
}

/// For whom it is done.
fn actor(mailbox: Option<&api::MailboxRef>) -> Vec<String> {
    let mailbox = mailbox.filter(|_| !dag_types::Mutant::NoActor.planted());
    mailbox.map(|mailbox| mailbox.actor.clone()).unwrap_or_default()
}

fn missing(field: &'static str) -> Problem {
    dag_api::BadMessage { field, wanted: "present" }.into()
}

/// The control group and the directory are no mailbox databases, and never asked for mail.
fn check_is_mailbox_database(database: DatabaseId) -> Result<(), Problem> {
    if database >= DatabaseId::FIRST_MAILBOX_DATABASE {
        return Ok(());
    }
    let text = format!("{database} is not a mailbox database");
    Err(Problem::new(Reason::DatabaseNotFound, text).database(database))
}

/// No such mailbox in the database that was asked: it may be in another one.
fn moved(place: Place) -> Problem {
    let text = "this database has no such mailbox; locate it again";
    Problem::new(Reason::MailboxMoved, text).database(place.database)
}

fn no_folder(place: Place, folder: u32) -> Problem {
    let text = format!("the mailbox has no folder {}", dag_node::request::text::folder_id(folder));
    Problem::new(Reason::FolderNotFound, text).database(place.database)
}

/// A machine answered another question than the one that was asked.
fn unexpected(database: DatabaseId) -> Problem {
    let text = "the request was executed, but its result cannot be read; retry with the same id";
    Problem::new(Reason::OutcomeUnknown, text).database(database)
}

fn respond<T>(result: Result<T, Problem>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(|problem| {
        calls::refused(&problem);
        problem.to_status()
    })
}

/// A call that reads the mail of one mailbox.
macro_rules! read_mail {
    ($service:expr, $request:ident, $handler:ident) => {{
        let call = $service.mail_call(&$request, READ).await?;
        call.end($service.$handler($request.into_inner(), call.deadline).await).await
    }};
}

/// A call that changes the mail of one mailbox.
macro_rules! change_mail {
    ($service:expr, $request:ident, $handler:ident) => {{
        let call = $service.mail_call(&$request, CHANGE).await?;
        call.end($service.$handler($request.into_inner(), call.deadline).await).await
    }};
}

/// A call whose handler needs to know the caller.
macro_rules! with_caller {
    ($service:expr, $request:ident, $handler:ident) => {{
        let deadline = $service.deadline(&$request);
        let caller = Caller::of(&$request);
        respond($service.$handler($request.into_inner(), &caller, deadline).await)
    }};
}

/// A view of a mailbox's settings and sizes, which is audited before a person gets the response.
macro_rules! view_mailbox {
    ($service:expr, $request:ident, $handler:ident) => {{
        let deadline = $service.deadline(&$request);
        let viewer = audit::person(&$request);
        let mailbox = $request.get_ref().mailbox.clone();
        let _ticket = $service.enter($request.get_ref().turn(), 0, deadline).await?;
        $service.check_known($request.get_ref(), deadline).await?;
        let found = $service.$handler($request.into_inner(), deadline).await;
        $service.answer_view(viewer, mailbox.as_ref(), found).await
    }};
}

#[tonic::async_trait]
impl MailboxService for MailboxServer {
    type DeliverMessagesStream = Frames<api::DeliverMessagesResponse>;
    type AppendMessagesStream = Frames<api::AppendMessagesResponse>;
    type FetchMessageStream = Frames<api::FetchMessageResponse>;
    type WatchMailboxesStream = Frames<api::WatchMailboxesResponse>;
    type NotifyMailboxesStream = Frames<api::NotifyMailboxesResponse>;

    dag_api::handlers! { read_mail:
        locate_folder(LocateFolderRequest) -> LocateFolderResponse = find_folder;
        list_messages(ListMessagesRequest) -> ListMessagesResponse = messages;
        read_manifest(ReadManifestRequest) -> ReadManifestResponse = manifest;
        list_subscriptions(ListSubscriptionsRequest) -> ListSubscriptionsResponse = subscriptions;
        list_scripts(ListScriptsRequest) -> ListScriptsResponse = scripts;
        test_script(TestScriptRequest) -> TestScriptResponse = try_script;
        get_folder_rights(GetFolderRightsRequest) -> GetFolderRightsResponse = rights;
        search_messages(SearchMessagesRequest) -> SearchMessagesResponse = search;
        get_changes(GetChangesRequest) -> GetChangesResponse = changes;
        get_folder_changes(GetFolderChangesRequest) -> GetFolderChangesResponse = folder_changes;
        sync_folder(SyncFolderRequest) -> SyncFolderResponse = sync;
        query_messages(QueryMessagesRequest) -> QueryMessagesResponse = matches;
        scan_messages(ScanMessagesRequest) -> ScanMessagesResponse = scan;
        sort_messages(SortMessagesRequest) -> SortMessagesResponse = sort;
        thread_messages(ThreadMessagesRequest) -> ThreadMessagesResponse = thread;
    }

    dag_api::handlers! { change_mail:
        create_folder(CreateFolderRequest) -> CreateFolderResponse = make_folder;
        append_message(AppendMessageRequest) -> AppendMessageResponse = append_one;
        store_flags(StoreFlagsRequest) -> StoreFlagsResponse = flags;
        expunge_messages(ExpungeMessagesRequest) -> ExpungeMessagesResponse = expunge;
        update_folder(UpdateFolderRequest) -> UpdateFolderResponse = change_folder;
        delete_folder(DeleteFolderRequest) -> DeleteFolderResponse = remove_folder;
        rename_inbox(RenameInboxRequest) -> RenameInboxResponse = move_inbox;
        set_subscription(SetSubscriptionRequest) -> SetSubscriptionResponse = subscribe;
        change_script(ChangeScriptRequest) -> ChangeScriptResponse = edit_script;
        settle_outgoing(SettleOutgoingRequest) -> SettleOutgoingResponse = settle;
        set_folder_rights(SetFolderRightsRequest) -> SetFolderRightsResponse = give_rights;
        append_batch(AppendBatchRequest) -> AppendBatchResponse = append_several;
        copy_messages(CopyMessagesRequest) -> CopyMessagesResponse = copy;
        move_messages(MoveMessagesRequest) -> MoveMessagesResponse = transfer;
    }

    dag_api::handlers! { view_mailbox:
        get_mailbox(GetMailboxRequest) -> GetMailboxResponse = mailbox;
        get_quota(GetQuotaRequest) -> GetQuotaResponse = quota;
    }

    dag_api::handlers! { with_caller:
        delete_mailbox(DeleteMailboxRequest) -> DeleteMailboxResponse = delete;
        undelete_mailbox(UndeleteMailboxRequest) -> UndeleteMailboxResponse = undelete;
        purge_mailbox(PurgeMailboxRequest) -> PurgeMailboxResponse;
        change_mailbox_addresses(ChangeMailboxAddressesRequest)
            -> ChangeMailboxAddressesResponse = change_addresses;
        move_mailbox(MoveMailboxRequest) -> MoveMailboxResponse;
        plan_mailbox_change(PlanMailboxChangeRequest) -> PlanMailboxChangeResponse = plan;
        update_mailbox(UpdateMailboxRequest) -> UpdateMailboxResponse = update_settings;
        plan_item_restore(PlanItemRestoreRequest) -> PlanItemRestoreResponse = plan_restore;
        purge_recoverable_items(PurgeRecoverableItemsRequest)
            -> PurgeRecoverableItemsResponse = purge;
    }

    async fn locate_mailbox(
        &self,
        request: Request<api::LocateMailboxRequest>,
    ) -> Result<Response<api::LocateMailboxResponse>, Status> {
        let (deadline, viewer) = (self.deadline(&request), audit::support(&request));
        let _ticket = self.enter_lookup(request.get_ref(), deadline).await?;
        let located = self.locate(request.into_inner(), deadline).await;
        let mailbox = viewer.as_ref().and(located.as_ref().ok()).and_then(|it| it.mailbox.clone());
        self.answer_view(viewer, mailbox.as_ref(), located).await
    }

    async fn create_mailbox(
        &self,
        request: Request<api::CreateMailboxRequest>,
    ) -> Result<Response<api::CreateMailboxResponse>, Status> {
        let (deadline, caller) = (self.deadline(&request), Caller::of(&request));
        if !request.get_ref().reserved_mailbox_id.is_empty() {
            self.node.check_node(&request)?;
        }
        respond(self.create(request.into_inner(), &caller, deadline).await)
    }

    async fn list_folders(
        &self,
        request: Request<api::ListFoldersRequest>,
    ) -> Result<Response<api::ListFoldersResponse>, Status> {
        let call = self.mail_call(&request, READ).await?;
        let (viewer, mailbox) = (audit::support(&request), request.get_ref().mailbox.clone());
        let folders = self.folders(request.into_inner(), call.deadline).await;
        match viewer {
            Some(_) => self.answer_view(viewer, mailbox.as_ref(), folders).await,
            None => call.end(folders).await,
        }
    }

    async fn deliver_message(
        &self,
        mut request: Request<api::DeliverMessageRequest>,
    ) -> Result<Response<api::DeliverMessageResponse>, Status> {
        let deadline = self.deadline(&request);
        if let Some(header) = &mut request.get_mut().header {
            self.route(header, deadline).await.inspect_err(calls::refused)?;
        }
        let call = self.mail_call(&request, CHANGE).await?;
        call.end(self.deliver_one(request.into_inner(), call.deadline).await).await
    }

    async fn deliver_messages(
        &self,
        request: Request<Streaming<api::DeliverMessagesRequest>>,
    ) -> Result<Response<Self::DeliverMessagesStream>, Status> {
        let person = audit::person(&request);
        let responses =
            session::run::<session::Deliveries>(self.clone(), person, request.into_inner());
        Ok(Response::new(responses))
    }

    async fn append_messages(
        &self,
        request: Request<Streaming<api::AppendMessagesRequest>>,
    ) -> Result<Response<Self::AppendMessagesStream>, Status> {
        let person = audit::person(&request);
        let responses =
            session::run::<session::Appends>(self.clone(), person, request.into_inner());
        Ok(Response::new(responses))
    }

    async fn fetch_message(
        &self,
        request: Request<api::FetchMessageRequest>,
    ) -> Result<Response<Self::FetchMessageStream>, Status> {
        let call = self.mail_call(&request, READ).await?;
        call.end(self.fetch(request.into_inner(), call.deadline).await).await
    }

    async fn list_recoverable_items(
        &self,
        request: Request<api::ListRecoverableItemsRequest>,
    ) -> Result<Response<api::ListRecoverableItemsResponse>, Status> {
        let (call, caller) = (self.mail_call(&request, READ).await?, Caller::of(&request));
        call.end(self.items(request.into_inner(), &caller, call.deadline).await).await
    }

    async fn restore_recoverable_items(
        &self,
        request: Request<api::RestoreRecoverableItemsRequest>,
    ) -> Result<Response<api::RestoreRecoverableItemsResponse>, Status> {
        let call = self.mail_call(&request, "restore items").await?;
        let caller = Caller::of(&request);
        call.end(self.restore(request.into_inner(), &caller, call.deadline).await).await
    }

    async fn search_message_trace(
        &self,
        request: Request<api::SearchMessageTraceRequest>,
    ) -> Result<Response<api::SearchMessageTraceResponse>, Status> {
        respond(self.audited_trace(request).await)
    }

    async fn watch_mailboxes(
        &self,
        request: Request<api::WatchMailboxesRequest>,
    ) -> Result<Response<Self::WatchMailboxesStream>, Status> {
        let call = self.mail_call(&request, READ).await?;
        call.end(self.watch(request.into_inner(), call.deadline).await).await
    }

    async fn fetch_messages(
        &self,
        request: Request<api::FetchMessagesRequest>,
    ) -> Result<Response<api::FetchMessagesResponse>, Status> {
        let call = self.mail_call(&request, READ).await?;
        if !request.get_ref().request_id.is_empty() {
            let page = Box::pin(self.fetch_and_mark(request.into_inner(), call.deadline));
            return call.end(page.await).await;
        }
        call.end(self.fetch_many(request.into_inner(), call.deadline).await).await
    }

    async fn notify_mailboxes(
        &self,
        request: Request<Streaming<api::NotifyMailboxesRequest>>,
    ) -> Result<Response<Self::NotifyMailboxesStream>, Status> {
        if let Some(caller) = audit::person(&request) {
            self.node
                .audit_done(&caller, "watch mail", &[format!("node {}", self.node.id())])
                .await;
        }
        Ok(Response::new(self.notify(request.into_inner()).await?))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_group_and_directory_are_never_asked_for_mail() {
        for database in [DatabaseId::CONTROL, DatabaseId::DIRECTORY] {
            let problem = check_is_mailbox_database(database).unwrap_err();
            assert_eq!(problem.reason, Reason::DatabaseNotFound);
        }
        assert!(check_is_mailbox_database(DatabaseId::FIRST_MAILBOX_DATABASE).is_ok());
    }

    #[test]
    fn a_request_id_is_visible_ascii() {
        assert!(check_request_id("r-1").is_ok());
        for id in ["", "a b", "ä", &"x".repeat(129)] {
            let problem = Problem::from(check_request_id(id).unwrap_err());
            assert_eq!(problem.reason, Reason::InvalidRequest);
        }
    }
}
