//! A mailbox is made in three steps: reserve in the directory, make in the database, confirm.
//!
//! The directory's active node conducts them. The database may be active on another node; then that
//! one is asked for its step with the reserved id. Every step is idempotent under the caller's
//! request id, so whoever repeats the call finishes what an earlier attempt began.

use std::time::Duration;

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::mailbox_service_client::MailboxServiceClient;
use dag_api::{Problem, Reason, Retry, Token};
use dag_node::cluster::access::Caller;
use dag_node::request::admission::Kind;
use dag_node::request::status;
use dag_types::{DatabaseId, MailboxId, Role};
use directory::{
    Confirm, Order, Outcome as DirectoryOutcome, Reservation, Reserve,
    Response as DirectoryResponse,
};
use mailbox::command::CreateMailbox;
use mailbox::{Outcome, query};
use prost::Message as _;
use tokio::time::Instant;

use super::folder::api_folder;
use super::locate::{by_address, check_new, forms, stored_form};
use super::{
    MailboxServer, Place, Seen, check_is_mailbox_database, check_request_id, restoring, unexpected,
};

const DIRECTORY: DatabaseId = DatabaseId::DIRECTORY;
/// The folder that every mailbox begins with.
const INBOX: u32 = 1;
/// Between two questions to nodes that do not know who is active.
const PAUSE: Duration = Duration::from_millis(20);

impl MailboxServer {
    pub(super) async fn create(
        &self,
        request: api::CreateMailboxRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::CreateMailboxResponse, Problem> {
        check_request_id(&request.request_id)?;
        if !request.reserved_mailbox_id.is_empty() {
            return self.make(request, deadline).await;
        }
        let made = self.conduct(request, deadline).await?;
        // A gateway makes one for each new user; those would push what people did out of the audit.
        if let Some(mailbox) = made.mailbox.as_ref().filter(|_| caller.role != Some(Role::Creator))
        {
            let object =
                format!("mailbox {} in database {}", mailbox.mailbox_id, mailbox.database_id);
            self.node.audit_done(caller, "create mailbox", &[object]).await;
        }
        Ok(made)
    }

    /// All three steps, at the directory's active node.
    async fn conduct(
        &self,
        request: api::CreateMailboxRequest,
        deadline: Instant,
    ) -> Result<api::CreateMailboxResponse, Problem> {
        let (mailbox, step) = self.first_step(request, deadline).await?;
        let (request_id, database) = (step.request_id.clone(), DatabaseId(step.database_id));
        let mut made = self.make_wherever(step, deadline).await?;
        made.replayed = self.confirm(&request_id, mailbox, deadline).await?;
        let settings = made.mailbox.as_ref().and_then(|it| it.settings.as_ref());
        if settings.is_some_and(|it| it.litigation_hold) {
            self.anywhere
                .record_holds(&[mailbox], true, deadline)
                .await
                .map_err(|it| incomplete(&it))?;
        }
        let database = self.node.database(database);
        made.database_name = database.map(|record| record.name).unwrap_or_default();
        Ok(made)
    }

    /// Evaluates the first two steps in a dry run; the third has no checks of its own. Returns the directory's token.
    pub(super) async fn plan_creation(
        &self,
        request: api::CreateMailboxRequest,
        deadline: Instant,
    ) -> Result<Token, Problem> {
        check_request_id(&request.request_id)?;
        let (mailbox, step) = self.first_step(request, deadline).await?;
        let database = DatabaseId(step.database_id);
        let (outcome, _) =
            self.anywhere.mailbox(database, creation(mailbox, &step), deadline).await?;
        if let Outcome::Rejected(rejection) = outcome {
            let problem = status::mailbox(&rejection, database);
            // As in `make`: an earlier holder of the reservation has created it.
            if problem.reason != Reason::MailboxExists {
                return Err(problem);
            }
        }
        Ok(self.node.read(DIRECTORY, deadline).await?.token)
    }

    /// Reserves the address. Returns the mailbox's id, and the request for the second step.
    async fn first_step(
        &self,
        mut request: api::CreateMailboxRequest,
        deadline: Instant,
    ) -> Result<(MailboxId, api::CreateMailboxRequest), Problem> {
        // Without a DAG there is nobody to wait for.
        self.node.member()?;
        restoring::check_not_restoring(&self.node)?;
        restoring::check_not_holding(&self.node, DatabaseId(request.database_id))?;
        request.address = stored_form(&self.node, &request.address)?;
        check_new(&request.address)?;
        let reserved = match self.reserve(&request, deadline).await {
            Err(problem) if problem.reason == Reason::MailboxExists => {
                if !self.forget_if_removed(&request.address, deadline).await? {
                    return Err(problem);
                }
                self.reserve(&request, deadline).await?
            }
            reserved => reserved?,
        };
        let mailbox = MailboxId::from_slice(&reserved.mailbox).ok_or_else(|| {
            Problem::new(Reason::RecordCorrupt, "the reservation has no mailbox id")
        })?;
        let step = api::CreateMailboxRequest {
            settings: request.settings.clone().or_else(|| self.default_settings()),
            database_id: reserved.database,
            reserved_mailbox_id: mailbox.to_string(),
            ..request
        };
        Ok((mailbox, step))
    }

    /// The settings of a mailbox whose creator names none.
    pub(super) fn default_settings(&self) -> Option<api::MailboxSettings> {
        let state = self.node.control()?;
        let (retention_ms, quota_bytes) = (state.settings.retention_ms, state.settings.quota_bytes);
        let settings = api::MailboxSettings { retention_ms, quota_bytes, ..Default::default() };
        (retention_ms > 0 || quota_bytes > 0).then_some(settings)
    }

    async fn reserve(
        &self,
        request: &api::CreateMailboxRequest,
        deadline: Instant,
    ) -> Result<Reservation, Problem> {
        let control = self.node.control();
        let databases = control.iter().flat_map(|state| &state.databases);
        let candidates = databases.filter(|record| record.accepts_mailboxes());
        let candidates: Vec<u64> = candidates.map(|record| record.database).collect();
        let wanted = DatabaseId(request.database_id);
        // This node may only not have heard of it yet. Where none is wanted, the first will do.
        let probe = if wanted.0 == 0 { DatabaseId::FIRST_MAILBOX_DATABASE } else { wanted };
        if candidates.is_empty() || (wanted.0 != 0 && !candidates.contains(&wanted.0)) {
            let passing = status::not_active(probe, None);
            return Err(self.node.without_copy(probe, passing, deadline).await);
        }
        let order = Order::Reserve(Reserve {
            request_id: request.request_id.clone(),
            address: request.address.clone(),
            mailbox: Bytes::copy_from_slice(&self.node.random().to_be_bytes()),
            database: request.database_id,
            candidates: self.available(candidates, request, deadline).await?,
        });
        match self.directory(&request.request_id, order, deadline).await? {
            DirectoryOutcome::Reserved(reserved) => Ok(reserved),
            _ => Err(unexpected(DIRECTORY)),
        }
    }

    /// Leaves out the databases that are down, if the choice is still open and others remain.
    async fn available(
        &self,
        all: Vec<u64>,
        request: &api::CreateMailboxRequest,
        deadline: Instant,
    ) -> Result<Vec<u64>, Problem> {
        let is_up = |database: &u64| !self.node.is_interrupted(DatabaseId(*database));
        let up: Vec<u64> = all.iter().copied().filter(is_up).collect();
        if request.database_id != 0 || up.is_empty() || up.len() == all.len() {
            return Ok(all);
        }
        // The mailbox of an unfinished reservation may exist already, so it must not get a second database.
        let reading = self.node.read(DIRECTORY, deadline).await?;
        let known = by_address(&*reading.view, &forms(&request.address)?)?;
        Ok(if known.is_some_and(|(record, _)| !record.confirmed) { all } else { up })
    }

    /// Whether it was confirmed before.
    async fn confirm(
        &self,
        request_id: &str,
        mailbox: MailboxId,
        deadline: Instant,
    ) -> Result<bool, Problem> {
        let order = Order::Confirm(Confirm {
            request_id: request_id.to_owned(),
            mailbox: Bytes::copy_from_slice(&mailbox.0),
        });
        match self.directory(request_id, order, deadline).await? {
            DirectoryOutcome::Confirmed(confirmed) => Ok(confirmed.replayed),
            _ => Err(unexpected(DIRECTORY)),
        }
    }

    async fn directory(
        &self,
        request_id: &str,
        order: Order,
        deadline: Instant,
    ) -> Result<DirectoryOutcome, Problem> {
        let command = self.node.directory_command(order).encode_to_vec();
        let _permit = self.node.admit(DIRECTORY, Kind::Write, command.len() as u64)?;
        let answer = match self.anywhere.dry_run() {
            Some(dry_run) => {
                dry_run.propose(&self.node, DIRECTORY, command.into(), deadline).await?
            }
            None => self.node.propose(DIRECTORY, request_id, command, deadline).await?,
        };
        let response =
            DirectoryResponse::decode(answer.reply).map_err(|_| unexpected(DIRECTORY))?;
        match response.outcome {
            Some(DirectoryOutcome::Rejected(rejected)) => match rejected.reason {
                Some(reason) => Err(status::directory(&reason)),
                None => Err(unexpected(DIRECTORY)),
            },
            Some(outcome) => Ok(outcome),
            None => Err(unexpected(DIRECTORY)),
        }
    }

    /// The second step, on whichever node the database is active, for as long as there is time.
    async fn make_wherever(
        &self,
        step: api::CreateMailboxRequest,
        deadline: Instant,
    ) -> Result<api::CreateMailboxResponse, Problem> {
        let database = DatabaseId(step.database_id);
        let mut hinted = None;
        loop {
            let here = Some(self.node.id());
            let active = hinted.take().or_else(|| {
                let active = self.node.active_node(database).filter(|node| Some(*node) != here)?;
                self.node.endpoint(active, database)
            });
            let made = match active {
                None => self.make(step.clone(), deadline).await,
                Some(endpoint) => self.ask(&endpoint, step.clone(), deadline).await,
            };
            match made {
                Err(problem) if problem.reason.retry() == Retry::Elsewhere => {
                    hinted = problem.facts.active_endpoint.clone();
                    if Instant::now() + PAUSE >= deadline {
                        return Err(incomplete(&problem));
                    }
                    tokio::time::sleep(PAUSE).await;
                }
                made => return made,
            }
        }
    }

    async fn ask(
        &self,
        endpoint: &str,
        step: api::CreateMailboxRequest,
        deadline: Instant,
    ) -> Result<api::CreateMailboxResponse, Problem> {
        let mut request = tonic::Request::new(step);
        request.set_timeout(deadline.saturating_duration_since(Instant::now()));
        let connection = self.node.host.connect(endpoint);
        let connection = connection.map_err(|why| Problem::new(Reason::Internal, why))?;
        match MailboxServiceClient::new(connection).create_mailbox(request).await {
            Ok(made) => Ok(made.into_inner()),
            Err(status) => Err(Problem::from_status(&status).unwrap_or_else(|| {
                let text = format!("{endpoint}: {}; retry with the same id", status.message());
                Problem::new(Reason::NotActiveCopy, text)
            })),
        }
    }

    /// The second step, in this node's copy of the database.
    async fn make(
        &self,
        step: api::CreateMailboxRequest,
        deadline: Instant,
    ) -> Result<api::CreateMailboxResponse, Problem> {
        let database = DatabaseId(step.database_id);
        check_is_mailbox_database(database)?;
        let mailbox = dag_api::convert::mailbox_id(&step.reserved_mailbox_id)?;
        let operation = creation(mailbox, &step);
        let bytes = operation_bytes(&operation);
        let made = self.carry_out(database, &step.request_id, operation, bytes, deadline).await;
        let replayed = match made {
            Ok(made) if matches!(made.outcome, Outcome::MailboxCreated(_)) => made.replayed,
            Ok(_) => return Err(unexpected(database)),
            // An earlier holder of the reservation made it under the same id.
            Err(problem) if problem.reason == Reason::MailboxExists => true,
            Err(problem) => return Err(problem),
        };
        self.describe(Place { database, mailbox }, replayed, deadline).await
    }

    async fn describe(
        &self,
        place: Place,
        replayed: bool,
        deadline: Instant,
    ) -> Result<api::CreateMailboxResponse, Problem> {
        let read = self.read(place, None, deadline, move |view| {
            let mailbox = query::get_mailbox(&view, place.mailbox)?;
            let inbox = query::get_folder(&view, place.mailbox, INBOX)?;
            Ok(mailbox.zip(inbox).ok_or_else(|| super::moved(place))?)
        });
        // It is made; only its description is missing.
        let Seen { value, token, .. } = read.await.map_err(|problem| incomplete(&problem))?;
        let (mailbox, inbox) = value;
        Ok(api::CreateMailboxResponse {
            mailbox: Some(super::list::api_mailbox(place.database, mailbox)),
            database_name: String::new(),
            token,
            replayed,
            inbox: Some(api_folder(inbox)),
        })
    }
}

/// The command of the second step.
fn creation(mailbox: MailboxId, step: &api::CreateMailboxRequest) -> mailbox::Operation {
    let settings = step.settings.as_ref().map(super::settings::core_settings);
    CreateMailbox { settings, ..CreateMailbox::new(mailbox, vec![step.address.clone()]) }.into()
}

/// What was begun is finished by the same call: nobody may take it for refused.
fn incomplete(problem: &Problem) -> Problem {
    let text =
        format!("the mailbox is reserved, but its creation did not finish: {}", problem.message);
    Problem::new(Reason::OutcomeUnknown, text)
}

fn operation_bytes(operation: &mailbox::Operation) -> u64 {
    use prost::Message as _;
    let command = mailbox::Command { operation: Some(operation.clone()), ..Default::default() };
    command.encoded_len() as u64
}
