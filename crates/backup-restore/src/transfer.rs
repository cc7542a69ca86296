//! Restores one mailbox. `restore.proto` describes the steps; the node reports which of them are still to be done.

use std::cell::Cell;
use std::collections::HashMap;
use std::io;

use backup::{Body, Highest, Point, Repository, SavedBodies, SavedMailbox, Scanned};
use bytes::Bytes;
use dag_admin::failure::Failure;
use dag_api::admin::v1::{
    AdoptRowsRequest, BeginMailboxRequest, FinishMailboxRequest, HandOverMailboxRequest,
    HeldMessage, MergeHeldMessagesRequest, RestoreStep, RestoredRow,
};
use dag_types::Write;
use futures::stream::{self, StreamExt as _, TryStreamExt as _};
use jiff::Timestamp;
use mailbox::backup::{Damage, Preparation, body_of, empty, held_messages};
use mailbox::keys::{self, BodyDigest, table};
use mailbox::map_view::MapView;
use mailbox::query::{self, BodyOwner};
use mailbox::records::MailboxSettings;
use mailbox::view::Row;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::batches::{BATCH_BYTES, Batch, Division};
use super::job::{Event, Job, Task};
use super::outgoing::{Outgoing, SavedRow, WINDOW_BYTES, row_sorter};
use super::service::Client;
use super::source::{State, UNKNOWN_ORIGIN, has_hold, last_entry, rows_of};
use crate::repository::cannot_use;

/// The bytes that all transfers together have in flight. Deliveries share the nodes' budget with them.
pub const IN_FLIGHT_BYTES: usize = 32 << 20;
/// The start of the warning for a latest state that cannot be read.
pub const UNKNOWN_HOLD: &str =
    "a litigation hold or a withdrawal of rights after the restore point is not restored";
/// The concurrent requests of one mailbox.
const REQUESTS: usize = 4;

/// What all transfers of a job share.
pub(crate) struct Context<'a> {
    pub job: &'a Job<'a>,
    pub highest: Highest,
    /// The later points whose holds and withdrawals stay, each with the view of the repository that has it.
    pub latest: Vec<(Repository, Point)>,
    /// For a mailbox that has no saved settings.
    pub defaults: MailboxSettings,
    pub progress: &'a dyn Fn(Event<'_>),
    pub in_flight: Semaphore,
}

/// Why a mailbox was not restored.
#[derive(Debug)]
pub enum Fault {
    /// The repository cannot supply it.
    Damaged(String),
    /// A node has rejected it, or this machine has no room for its rows.
    Rejected(String),
    /// The DAG or the repository does not respond, which affects all mailboxes.
    Unavailable(Box<Failure>),
}

impl From<backup::Error> for Fault {
    fn from(error: backup::Error) -> Self {
        match error {
            backup::Error::Target(_) => {
                Self::Unavailable(cannot_use("read the backup")(error).into())
            }
            error => Self::Damaged(format!("{error} ({})", error.code())),
        }
    }
}

impl From<Damage> for Fault {
    fn from(damage: Damage) -> Self {
        Self::Damaged(damage.to_string())
    }
}

impl From<io::Error> for Fault {
    fn from(error: io::Error) -> Self {
        Self::Rejected(format!("its rows cannot be sorted: {error}"))
    }
}

impl From<Failure> for Fault {
    fn from(failure: Failure) -> Self {
        match failure.gave_up {
            true => Self::Unavailable(failure.into()),
            false => Self::Rejected(failure.why.join("; ")),
        }
    }
}

/// The result for a mailbox that clients can use now.
#[derive(Debug, Default)]
pub struct Restored {
    pub held_messages: u64,
    /// The damage because of which it was created empty.
    pub emptied_because: Option<String>,
    pub warnings: Vec<String>,
    /// The messages that are restored without their content, each with the reason.
    pub damaged: Vec<String>,
}

/// The restore of one mailbox.
pub struct Transfer<'a> {
    context: &'a Context<'a>,
    task: &'a Task<'a>,
    /// The bytes that the progress does not include yet.
    unreported: Cell<u64>,
}

impl<'a> Transfer<'a> {
    /// It does nothing until it is run.
    pub fn new(context: &'a Context<'a>, task: &'a Task<'a>) -> Self {
        Self { context, task, unreported: Cell::new(task.mailbox.size_bytes()) }
    }

    /// Does whatever is left to do.
    pub async fn run(&self) -> Result<Restored, Fault> {
        let restored = self.restore().await;
        self.advance(u64::MAX);
        restored
    }

    async fn restore(&self) -> Result<Restored, Fault> {
        let (mut restored, Task { mailbox, to, holding, lost }) = (Restored::default(), *self.task);
        if let Some(attempt) = self.begin().await? {
            self.fill(attempt, &mut restored).await?;
        }
        for held in &mailbox.held {
            match self.merge(held, &mut restored).await {
                Err(Fault::Damaged(why)) if self.context.job.options.empty_if_damaged => {
                    restored
                        .warnings
                        .push(format!("messages that an earlier restore held are lost: {why}"));
                }
                merged => merged?,
            }
        }
        let request = HandOverMailboxRequest {
            database_id: to,
            mailbox: Some(mailbox.entry()),
            deleted: mailbox.is_deleted,
            lost_database_id: lost,
        };
        let response =
            self.call(holding.unwrap_or(to), &request, Client::hand_over_mailbox).await?;
        restored.held_messages += response.held_messages;
        let taken = response.taken_addresses.iter();
        restored.warnings.extend(taken.map(|it| format!("another mailbox has its address {it}")));
        if mailbox.is_deleted && !response.deleted {
            restored
                .warnings
                .push("it was deleted, but a litigation hold keeps it live".to_owned());
        }
        Ok(restored)
    }

    /// Starts an attempt; `None` if an earlier one has brought all rows.
    async fn begin(&self) -> Result<Option<u64>, Fault> {
        let request = BeginMailboxRequest {
            database_id: self.task.to,
            mailbox: Some(self.task.mailbox.entry()),
            restore_id: self.context.job.jump,
            lost_database_id: self.task.lost,
        };
        let response = self.call(self.task.to, &request, Client::begin_mailbox).await?;
        match response.next() {
            RestoreStep::AdoptRows => Ok(Some(response.attempt)),
            RestoreStep::HandOver | RestoreStep::Done => Ok(None),
            RestoreStep::Unspecified => Err(Fault::Rejected(
                "the node asks for a step that this dagctl does not know".to_owned(),
            )),
        }
    }

    /// Makes the mailbox complete in its database, from its saved rows or else empty.
    async fn fill(&self, mut attempt: u64, restored: &mut Restored) -> Result<(), Fault> {
        let mailbox = self.task.mailbox;
        let how = self.preparation(restored).await?;
        let mut settings = self.context.defaults.clone();
        if let Some(state) = &mailbox.state {
            let adopted = async {
                let (outgoing, bodies) = self.read(state, how.clone()).await?;
                settings = outgoing.settings.clone();
                restored.damaged = self.adopt(attempt, outgoing, Some(&bodies)).await?;
                Ok(())
            };
            match adopted.await {
                Err(Fault::Damaged(why)) if self.context.job.options.empty_if_damaged => {
                    restored.emptied_because = Some(why);
                }
                adopted => return adopted,
            }
            let Some(next) = self.begin().await? else { return Ok(()) };
            attempt = next;
        } else if mailbox.lacks_origin {
            if !self.context.job.options.empty_if_damaged {
                return Err(Fault::Damaged(UNKNOWN_ORIGIN.to_owned()));
            }
            restored.emptied_because = Some(UNKNOWN_ORIGIN.to_owned());
        }
        let prepared = empty(mailbox.id, mailbox.addresses.clone(), Some(settings), &how)?;
        self.adopt(attempt, Outgoing::whole(mailbox.id, prepared), None).await.map(drop)
    }

    async fn preparation(&self, restored: &mut Restored) -> Result<Preparation, Fault> {
        let Context { job, highest, latest, .. } = self.context;
        let mut how = Preparation {
            highest: highest.of(self.task.mailbox.id),
            distance: job.jump,
            point_ms: backup::millis(job.source.header.time),
            now_ms: backup::millis(Timestamp::now()),
            ..Preparation::default()
        };
        for (repository, point) in latest {
            match self.add_denials(repository, point, &mut how).await {
                Err(Fault::Damaged(why)) => {
                    restored.warnings.push(format!("{UNKNOWN_HOLD}: {why}"))
                }
                added => added?,
            }
        }
        Ok(how)
    }

    /// Adds the hold and the rights that the mailbox has at a later point, if it has changed since the restored state.
    async fn add_denials(
        &self,
        repository: &Repository,
        latest: &Point,
        how: &mut Preparation,
    ) -> Result<(), Fault> {
        let mailbox = self.task.mailbox;
        let last =
            last_entry(repository, mailbox.id, self.context.job.source.number, latest).await?;
        let restored = mailbox.state.map(|state| state.entry.digest);
        let Some((point, entry)) = last.filter(|(_, it)| Some(it.digest) != restored) else {
            return Ok(());
        };
        let view = rows_of(repository, point, &entry, &[table::MAILBOX, table::RIGHTS]).await?;
        // A purge shows that the hold was lifted.
        how.is_held |= point == latest.number && has_hold(&view, mailbox.id);
        // An intruder may have withdrawn every right.
        if repository.trust_until() == self.context.job.repository.trust_until() {
            how.later_rights = Some(view.rows().clone());
        }
        Ok(())
    }

    /// Reads the rows, which the repository verifies against their digest, and checks their structure.
    async fn read(
        &self,
        state: &State,
        how: Preparation,
    ) -> Result<(Outgoing, SavedBodies), Fault> {
        let id = self.task.mailbox.id;
        let mut sorter = Ok(row_sorter());
        let collect = |scanned| match scanned {
            Scanned::Rows(rows) => {
                let mut rows = rows.into_iter().map(|(key, value)| SavedRow { key, value });
                if let Ok(open) = &mut sorter
                    && let Err(error) = rows.try_for_each(|row| open.push(row))
                {
                    sorter = Err(error);
                }
            }
            Scanned::Restart => sorter = Ok(row_sorter()),
        };
        let repository = self.context.job.repository;
        let bodies = repository.scan_mailbox(state.point, &state.entry, collect).await?;
        let outgoing = blocking(move || Outgoing::of(id, sorter?.sorted()?, &how)).await??;
        Ok((outgoing, bodies))
    }

    /// Sends all rows and finishes the mailbox. Returns the messages that are stored without their content.
    async fn adopt(
        &self,
        attempt: u64,
        mut outgoing: Outgoing,
        bodies: Option<&SavedBodies>,
    ) -> Result<Vec<String>, Fault> {
        let mut damaged = Vec::new();
        loop {
            let rows;
            (rows, outgoing) = blocking(move || (outgoing.window(WINDOW_BYTES), outgoing)).await;
            let rows = rows?;
            if rows.is_empty() {
                break;
            }
            let lost = self.send_window(attempt, rows.clone(), bodies).await?;
            if !lost.is_empty() {
                damaged.extend(self.name_lost(outgoing.outline.clone(), rows, &lost)?);
            }
        }
        let request = FinishMailboxRequest {
            database_id: self.task.to,
            mailbox_id: self.task.mailbox.id.0.to_vec().into(),
            attempt,
            record: outgoing.record,
            digest: outgoing.sum.digest().to_vec().into(),
            last_uid_validity: outgoing.last_uid_validity,
            reason: self.context.job.service.admin().way().reason.clone(),
        };
        self.call(self.task.to, &request, Client::finish_mailbox).await.map(|_| damaged)
    }

    /// Sends some rows with their bodies. Returns the bodies that the backup cannot supply, each with the reason.
    async fn send_window(
        &self,
        attempt: u64,
        rows: Vec<Row>,
        bodies: Option<&SavedBodies>,
    ) -> Result<HashMap<BodyDigest, String>, Fault> {
        let Division { mut emails, others } = Division::of(rows)?;
        let (mut open, mut lost) = (Batch::default(), HashMap::new());
        if let Some(bodies) = bodies {
            let order = bodies.in_stored_order(emails.keys().copied());
            let add = |Body { hash, content }| {
                let full = Self::unless_lost(content).map(|content| {
                    let email = emails.remove(&hash).expect("each body is requested once");
                    let full = open.add(email, content.as_ref().ok().cloned());
                    if let Err(why) = content {
                        open.lost_bodies.push(Bytes::copy_from_slice(&hash));
                        lost.insert(hash, why);
                    }
                    full
                });
                std::future::ready(full.transpose())
            };
            let full = self.context.job.repository.bodies(bodies, order).filter_map(add);
            full.try_for_each_concurrent(REQUESTS, |batch| self.send(attempt, batch)).await?;
        }
        for row in others {
            if let Some(full) = open.add(row, None) {
                self.send(attempt, full).await?;
            }
        }
        self.send(attempt, open).await.map(|()| lost)
    }

    /// A body, or why its message is stored as a damaged one. It then keeps its UID, so no client discards its own
    /// copy, and `dagctl mail repair` can put the content back. A repository that does not respond has lost nothing.
    fn unless_lost(content: Result<Bytes, backup::Error>) -> Result<Result<Bytes, String>, Fault> {
        match content {
            Ok(body) => Ok(Ok(body)),
            Err(backup::Error::UnknownBody(_)) => {
                Ok(Err("It was lost before it could be saved.".into()))
            }
            Err(error) if error.is_damage() => Ok(Err(format!("{error} ({})", error.code()))),
            Err(error) => Err(error.into()),
        }
    }

    /// The folder and the UID of each message among these rows whose body is lost, with the reason.
    fn name_lost(
        &self,
        mut outline: MapView,
        rows: Vec<Row>,
        lost: &HashMap<BodyDigest, String>,
    ) -> Result<Vec<String>, Damage> {
        let mut named = Vec::new();
        for (key, value) in rows {
            let Some(why) = body_of(&key, &value)?.and_then(|it| lost.get(&it.digest)) else {
                continue;
            };
            let email = key.last_chunk().copied().map_or(0, u64::from_be_bytes);
            outline.write(vec![Write::Put { key, value }]);
            let owner = query::body_owner(&outline, (self.task.mailbox.id, email))?;
            named.extend(owner.iter().flat_map(names).map(|name| format!("{name}: {why}")));
        }
        Ok(named)
    }

    async fn send(
        &self,
        attempt: u64,
        Batch { bodies, rows, lost_bodies, bytes }: Batch,
    ) -> Result<(), Fault> {
        let body_bytes: usize = bodies.iter().map(|body| body.len()).sum();
        let (database_id, mailbox_id) = (self.task.to, self.task.mailbox.id.0.to_vec().into());
        let request =
            AdoptRowsRequest { database_id, mailbox_id, attempt, bodies, rows, lost_bodies };
        let permit = self.context.in_flight.acquire_many(bytes.min(IN_FLIGHT_BYTES) as u32);
        let _permit = permit.await.expect("the semaphore is never closed");
        self.call(database_id, &request, Client::adopt_rows).await?;
        self.advance(body_bytes as u64);
        Ok(())
    }

    /// Adds the messages of a saved holding mailbox.
    async fn merge(&self, held: &State, restored: &mut Restored) -> Result<(), Fault> {
        let (id, repository) = (self.task.mailbox.id, self.context.job.repository);
        let SavedMailbox { view, bodies, .. } =
            repository.mailbox_of(held.point, &held.entry).await?;
        let summary = mailbox::backup::check(id, view.rows())?;
        let messages = held_messages(&view, id, 0, usize::MAX).map_err(Damage::from)?;
        let hash = |message: &mailbox::backup::HeldMessage| {
            message.email.blake3[..].try_into().expect("the rows have been checked")
        };
        let bodies = repository.bodies(&bodies, messages.iter().map(hash));
        let mut request = MergeHeldMessagesRequest {
            database_id: self.task.to,
            mailbox_id: id.0.to_vec().into(),
            holding_created_ms: summary.record.created_ms,
            messages: Vec::new(),
        };
        let (mut pairs, mut bytes) = (stream::iter(&messages).zip(bodies), 0);
        while let Some((message, Body { content, .. })) = pairs.next().await {
            let (key, body) = (keys::email(id, message.id), Self::unless_lost(content)?);
            if let Err(why) = &body {
                let sender = &message.email.sender;
                restored.damaged.push(format!("a held message from <{sender}>: {why}"));
            }
            let (body_lost, body) = (body.is_err(), body.unwrap_or_default());
            let value = view.rows()[&key].clone();
            bytes += value.len() + body.len();
            let email = Some(RestoredRow { key, value });
            request.messages.push(HeldMessage {
                email,
                body,
                system_flags: message.flags,
                body_lost,
            });
            if bytes >= BATCH_BYTES || messages.last().is_some_and(|last| last.id == message.id) {
                let response =
                    self.call(self.task.to, &request, Client::merge_held_messages).await?;
                restored.held_messages += response.added;
                request.messages.clear();
                self.advance(std::mem::take(&mut bytes) as u64);
            }
        }
        Ok(())
    }

    async fn call<Q: Clone, T>(
        &self,
        database: u64,
        request: &Q,
        call: impl AsyncFn(&mut Client, Request<Q>) -> Result<Response<T>, Status>,
    ) -> Result<T, Fault> {
        let what = format!("restore mailbox {}", self.task.mailbox.name());
        Ok(self.context.job.service.call(&what, database, request, call).await?)
    }

    fn advance(&self, bytes: u64) {
        let bytes = bytes.min(self.unreported.get());
        self.unreported.set(self.unreported.get() - bytes);
        (self.context.progress)(Event::Advanced(bytes));
    }
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|it| std::panic::resume_unwind(it.into_panic()))
}

fn names(owner: &BodyOwner) -> Vec<String> {
    match &owner.places[..] {
        [] => vec!["an expunged message".to_owned()],
        places => places.iter().map(|(path, uid)| format!("folder {path}, UID {uid}")).collect(),
    }
}
