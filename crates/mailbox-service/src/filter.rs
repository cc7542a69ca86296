//! Runs the recipients' Sieve scripts before a delivery is proposed.
//!
//! | module | what it does |
//! | --- | --- |
//! | `run` | one recipient's scripts against this node's copies, with a panic contained |
//! | `plan` | from their decision to the plan that the log entry carries |
//! | `compiled` | keeps compiled scripts |
//!
//! Scripts run on the threads for reads, in their mailbox's turn, with a small budget of work. One that needs more runs
//! again on the threads for searches, which have a low priority.

mod compiled;
mod plan;
mod run;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::request::status;
use dag_node::store::machine::View;
use dag_types::{DatabaseId, MailboxId};
use directory::accounts::scripts;
use mailbox::command::{Content, Deliver, Recipient};
use mailbox::records::{FilterAction, FilterNote};
use mailbox::response::RecipientResult;
use mailbox::{Outcome, query};
use prost::Message as _;
use tokio::time::Instant;

pub(super) use self::compiled::CompiledScripts;
pub(super) use self::plan::Decision;
pub use self::run::is_contained;
pub(super) use self::run::{Run, contained};
use super::{Carried, MailboxServer, Place, parse, unexpected};

/// The work of the first attempt, about five milliseconds.
const QUICK_WORK: u64 = 5_000_000;
/// Recipients whose active scripts are looked up without a thread.
const AT_ONCE: usize = 4;
/// For how long a node remembers whether the operator has scripts.
const OPERATOR_CHECK: Duration = Duration::from_millis(500);
/// Plans are proposed when they have this size or this age. A delivery that misses its deadline has then made
/// progress, because its retry skips the recipients that have it.
const BATCH: (usize, Duration) = (1 << 20, Duration::from_millis(250));

/// What all deliveries share.
#[derive(Default)]
pub(super) struct Filters {
    pub compiled: Arc<CompiledScripts>,
    /// When the directory was last read, and whether it had a script that runs for every mailbox.
    operator: Mutex<Option<(Instant, bool)>>,
}

impl MailboxServer {
    /// False if no script would run, which is all that most deliveries need to know.
    pub(super) async fn has_scripts(
        &self,
        place: Place,
        recipients: &[Recipient],
        deadline: Instant,
    ) -> Result<bool, Problem> {
        // `defer_held` has left only recipients for whom none would.
        if self.node.is_holding(place.database) {
            return Ok(false);
        }
        // Only a copy that serves is sure to have every script that was acknowledged.
        if !self.node.group(place.database).is_ok_and(|it| it.serving().is_ok()) {
            Box::pin(self.read(place, None, deadline, |_| Ok(()))).await?;
        }
        if self.has_operator_scripts() {
            return Ok(true);
        }
        let rows = self.node.group(place.database)?.latest();
        let ids = Vec::from_iter(
            recipients.iter().filter_map(|it| MailboxId::from_slice(&it.mailbox_id)),
        );
        let bytes = if ids.len() <= AT_ONCE { 0 } else { usize::MAX };
        // An error is left to the run, which reports it.
        let any = move || {
            ids.iter().any(|id| !matches!(query::active_script(&View(&*rows), *id), Ok(None)))
        };
        parse::compute(&self.pools.reads, place.mailbox, bytes, any).await
    }

    /// Removes the recipients whose scripts cannot run because their mailboxes are still being restored. Returns a
    /// deferral for each, with its position among the original recipients, in ascending order.
    pub(super) async fn defer_held(
        &self,
        header: &mut api::DeliverHeader,
        deadline: Instant,
    ) -> Result<Vec<(usize, api::DeliverResult)>, Problem> {
        let database = DatabaseId(header.database_id);
        let ids = header.recipients.iter().map(|it| dag_api::convert::mailbox_id(&it.mailbox_id));
        let ids = ids.collect::<Result<Vec<MailboxId>, _>>()?;
        let has_operator_scripts = self.has_operator_scripts();
        let place = Place { database, mailbox: ids.first().copied().unwrap_or_default() };
        let read = self.read(place, None, deadline, move |view| {
            let mut positions = Vec::new();
            for (position, id) in ids.into_iter().enumerate() {
                // The delivery to a sealed or removed mailbox tells the client to locate it again.
                let is_open = query::mailbox_record(&view, id)?.is_some_and(|it| it.moving_to == 0);
                if is_open && (has_operator_scripts || query::active_script(&view, id)?.is_some()) {
                    positions.push(position);
                }
            }
            Ok(positions)
        });
        let text =
            "the mailbox is being restored from a backup, and its Sieve scripts need all of it";
        let problem = Problem::new(Reason::MailboxRestoring, text).database(database);
        let mut deferred = Vec::new();
        for position in read.await?.value {
            let api::Recipient { mailbox_id, address } =
                header.recipients.remove(position - deferred.len());
            let result = api::DeliverResult {
                mailbox_id,
                address,
                code: api::DeliverCode::Refused.into(),
                failure: Some(problem.to_failure()),
                ..api::DeliverResult::default()
            };
            deferred.push((position, result));
        }
        Ok(deferred)
    }

    /// While this node has no copy of the directory, its last knowledge counts.
    fn has_operator_scripts(&self) -> bool {
        let mut known = self.filters.operator.lock().unwrap_or_else(PoisonError::into_inner);
        if known.is_none_or(|(read, _)| read.elapsed() >= OPERATOR_CHECK) {
            let has = self.node.group(DatabaseId::DIRECTORY).ok().map(|group| {
                let view = group.view();
                scripts::AUTOMATIC
                    .iter()
                    .any(|name| !matches!(scripts::text(&View(&*view), name), Ok(None)))
            });
            *known = Some((Instant::now(), has.unwrap_or(known.is_some_and(|it| it.1))));
        }
        known.is_some_and(|it| it.1)
    }

    /// Prepares a run for one mailbox.
    pub(super) fn filter_run(
        &self,
        place: Place,
        message: &Bytes,
        filter: &api::Filter,
    ) -> Result<Run, Problem> {
        let directory = self.node.group(DatabaseId::DIRECTORY).ok().map(|it| it.view());
        if directory.is_none() && self.has_operator_scripts() {
            let text = "this node has no copy of the directory at present, and needs the operator's scripts";
            return Err(Problem::new(Reason::Overloaded, text).retry_after(status::SOON));
        }
        Ok(Run {
            place,
            view: self.node.group(place.database)?.view(),
            directory,
            compiled: self.filters.compiled.clone(),
            message: message.clone(),
            envelope: mail_sieve::Envelope {
                delimiters: filter.delimiters.clone(),
                is_spam: filter.spam,
                now: (self.node.wall().0 / 1_000) as i64,
                ..Default::default()
            },
            naming: mail_mime::naming::Naming::new(&filter.separator, &filter.prefix)
                .map_err(|why| Problem::new(Reason::InvalidRequest, why).check("filter"))?,
            trial: None,
        })
    }

    /// None if the message is simply kept.
    pub(super) async fn decide(
        &self,
        run: Run,
        deadline: Instant,
    ) -> Result<Option<Decision>, Problem> {
        let (mailbox, quick) = (run.place.mailbox, run.clone());
        let turn = self.pools.reads.turn_before(mailbox, deadline).await?;
        let decision = turn.run(move |_| quick.decide(QUICK_WORK)).await??;
        if !decision.as_ref().is_some_and(|it| it.is_exhausted) {
            return Ok(decision);
        }
        let turn = self.pools.searches.turn_before(mailbox, deadline).await?;
        turn.run(move |_| run.decide(mail_sieve::limits::WORK)).await?
    }

    /// Filters and proposes a delivery. Recipients share a command unless their scripts edit the header differently.
    pub(super) async fn deliver_filtered(
        &self,
        (header, filter): (&api::DeliverHeader, &api::Filter),
        mut delivery: Deliver,
        message: Bytes,
        mut deadline: Instant,
    ) -> Result<Carried, Problem> {
        let database = DatabaseId(header.database_id);
        let (mut results, mut edits) = (Vec::new(), Decision::default());
        let (mut began, mut bytes) = (Instant::now(), 0);
        for (mut recipient, given) in
            std::mem::take(&mut delivery.recipients).into_iter().zip(&header.recipients)
        {
            let mailbox = dag_api::convert::mailbox_id(&given.mailbox_id)?;
            let mut run = self.filter_run(Place { database, mailbox }, &message, filter)?;
            run.envelope.sender.clone_from(&delivery.sender);
            run.envelope.delivery_id.clone_from(&delivery.delivery_id);
            run.envelope
                .recipient
                .clone_from(filter.envelope_to.get(&given.address).unwrap_or(&given.address));
            if let Some(mut decision) = self.decide(run, deadline).await? {
                recipient.plan = Some(std::mem::take(&mut decision.plan));
                let differs = !decision.headers.is_empty() && decision.headers != edits.headers;
                if differs && !edits.headers.is_empty() {
                    self.propose_batch(database, &mut delivery, &mut results, deadline).await?;
                }
                if differs {
                    let place = Place { database, mailbox };
                    (delivery.versions, deadline) =
                        self.stage_versions(place, &decision, &message, deadline).await?;
                    edits = decision;
                }
            }
            bytes += recipient.encoded_len();
            delivery.recipients.push(recipient);
            let is_last = results.len() + delivery.recipients.len() == header.recipients.len();
            if !is_last && (bytes > BATCH.0 || began.elapsed() > BATCH.1) {
                self.propose_batch(database, &mut delivery, &mut results, deadline).await?;
                (began, bytes) = (Instant::now(), 0);
            }
        }
        let carried = self.propose_batch(database, &mut delivery, &mut results, deadline).await?;
        Ok(Carried {
            outcome: Outcome::Delivered(mailbox::response::Delivered { results }),
            ..carried
        })
    }

    /// The message with each edited header. A large one goes ahead of the command, as the original has.
    async fn stage_versions(
        &self,
        place: Place,
        decision: &Decision,
        message: &Bytes,
        mut deadline: Instant,
    ) -> Result<(Vec<Content>, Instant), Problem> {
        const CARRIED_BYTES: usize = 256 << 10;
        let mut versions = Vec::new();
        for header in &decision.headers {
            let _permit = self.node.admit(
                place.database,
                dag_node::request::admission::Kind::Write,
                message.len() as u64,
            )?;
            let edited = Bytes::from([&header[..], &message[decision.header_bytes..]].concat());
            let mut content = parse::content(
                &self.pools.reads,
                place.mailbox,
                edited.into(),
                self.node.settings.compression,
            )
            .await?;
            if content.body.len() > CARRIED_BYTES {
                deadline = self.stage(place, &content.stage_any_size(), deadline).await?;
            }
            versions.push(content);
        }
        Ok((versions, deadline))
    }

    /// Takes the delivery's recipients, and adds their results.
    async fn propose_batch(
        &self,
        database: DatabaseId,
        delivery: &mut Deliver,
        results: &mut Vec<RecipientResult>,
        deadline: Instant,
    ) -> Result<Carried, Problem> {
        let recipients = std::mem::take(&mut delivery.recipients);
        let ids = Vec::from_iter(recipients.iter().map(|it| MailboxId::from_slice(&it.mailbox_id)));
        let command = Deliver { recipients, ..delivery.clone() };
        let mut carried = self.carry_out(database, "", command.into(), 0, deadline).await?;
        let Outcome::Delivered(delivered) = &mut carried.outcome else {
            return Err(unexpected(database));
        };
        for (id, result) in ids.into_iter().zip(&delivered.results) {
            let sends = [FilterAction::Redirect, FilterAction::Reply, FilterAction::Notify];
            if let Some(id) =
                id.filter(|_| result.notes.iter().any(|it| sends.contains(&it.action())))
            {
                self.node.outboxes.note(database, id, false);
            }
            let failures = result.notes.iter().filter(|it| it.action() == FilterAction::Failed);
            self.node
                .calls
                .filter_failures
                .fetch_add(failures.count() as u64, std::sync::atomic::Ordering::Relaxed);
        }
        results.append(&mut delivered.results);
        Ok(carried)
    }
}

/// The numbers of actions are the same in the API.
pub(super) fn api_note(note: &FilterNote) -> api::FilterNote {
    let FilterNote { action, script, is_operators, line, text } = note.clone();
    api::FilterNote { action, script, of_operator: is_operators, line, text }
}
