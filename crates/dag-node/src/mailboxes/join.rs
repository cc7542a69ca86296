//! Adds the mail of one mailbox to another, because an operator knows that both are the same person's.
//!
//! The source is deleted first, so that it no longer changes, and can be undeleted as usual. Its folders and messages
//! are then merged like those of an old copy that shares no past with the target. The target remembers each of them, so
//! a call can be repeated, and the caller's cursor only saves time.

use std::sync::Arc;
use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, MailboxId};
use directory::accounts::release::Join;
use directory::address::Address;
use directory::report::DismissReport;
use directory::{MailboxRecord, Order, Rejection, Retire, moves, placing};
use mailbox::Outcome;
use mailbox::command::{CommonPast, DeleteMailbox};
use mailbox::query::{self, OldMailbox};
use mailbox::response::{Presence, UnmergedKind};
use storage::state::StateRead;
use tokio::time::Instant;

use crate::cluster::access::Caller;
use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::follow::by;
use crate::request::status;
use crate::store::machine::{ReadFault, View};

/// How long one call stores messages.
const SLICE: Duration = Duration::from_secs(3);

impl MailboxNode {
    /// Serves `JoinMailboxes` where the source's database is active.
    pub async fn join_mailboxes(
        self: &Arc<Self>,
        request: api::JoinMailboxesRequest,
        caller: &Caller,
    ) -> Result<api::JoinMailboxesResponse, Problem> {
        let (anywhere, directory) = (Anywhere::new(self), self.group(DatabaseId::DIRECTORY)?);
        anywhere.level_directory(by()).await?;
        let source = self.joinable(&*directory.view(), &request.source)?;
        let target = self.joinable(&*directory.view(), &request.target)?;
        if source.id() == target.id() {
            let text = "the source and the target are the same mailbox";
            return Err(Problem::new(Reason::CheckFailed, text).check("two-mailboxes"));
        }
        let anywhere = anywhere.in_both_sites("the join")?;
        let (view, id) = (self.read(source.database(), by()).await?.view, source.id());
        let whole = move |view: View<'_>| match query::has_all_rows(&view, id)? {
            true => query::get_mailbox(&view, id),
            false => Ok(None),
        };
        let mailbox = self.on_view(source.database(), &view, whole).await?;
        let mailbox = mailbox.ok_or_else(|| not_found(&request.source))?;
        let now = anywhere.history(target.database(), target.id()).await?;
        if !target.is_live() || now.presence() != Presence::Live {
            let problem =
                Problem::new(Reason::CheckFailed, "the target is deleted").check("target-live");
            return Err(problem.next(format!("dagctl mailbox undelete {}", target.id())));
        }
        let scripts = move |view: View<'_>| query::list_scripts(&view, id);
        let mut response = api::JoinMailboxesResponse {
            scripts: self.on_view(source.database(), &view, scripts).await?.len() as u64,
            source_id: source.id().to_string(),
            target_id: target.id().to_string(),
            source_addresses: source.texts().map(String::from).collect(),
            messages: mailbox.messages,
            on_hold: mailbox.settings.litigation_hold,
            ..Default::default()
        };
        if request.plan_only {
            return Ok(response);
        }
        // A later call can start with any cursor, so whichever deletes the source is recorded too.
        if request.cursor == 0 || source.is_live() {
            let (object, change) =
                (format!("mailbox {id}"), format!("into mailbox {}", target.id()));
            let begun = self.audit_change(caller, "join mailbox", object, change).await.in_steps();
            let deleted = replace(&anywhere, &source, &target).await;
            begun.end(&deleted, by()).await;
            deleted?;
        }
        self.join_slice(&anywhere, (&source, &target), request.cursor, &mut response).await?;
        if response.on_hold {
            anywhere.record_holds(&[target.id()], true, by()).await?;
        }
        if response.finished && response.missing == 0 {
            let dismiss = DismissReport { mailbox: source.mailbox };
            anywhere.directory(Order::DismissReport(dismiss), by()).await?;
        }
        Ok(response)
    }

    /// The mailbox with this ID or address, unless it is moving or being restored.
    fn joinable(&self, directory: &dyn StateRead, name: &str) -> Result<MailboxRecord, Problem> {
        let (view, unreadable) = (View(directory), |fault| status::directory_fault(&fault));
        let id = match Address::parse(name) {
            Ok(address) => {
                directory::query::by_address(&view, &address).map_err(unreadable)?.map(|it| it.id())
            }
            Err(_) => name.parse::<MailboxId>().ok(),
        };
        let id = id.ok_or_else(|| not_found(name))?;
        let record = placing::listed(&view, id, self.expiry_horizon().0).map_err(unreadable)?;
        let record = record.ok_or_else(|| not_found(name))?;
        if let Some(moving) = moves::of(&view, &record.mailbox).map_err(unreadable)? {
            return Err(status::directory(&Rejection::Moving((&moving).into())));
        }
        if self.is_holding(record.database()) {
            let text =
                format!("the mailbox {name} is being restored; wait until that has finished");
            return Err(Problem::new(Reason::CheckFailed, text).check("not-restoring"));
        }
        Ok(record)
    }

    async fn join_slice(
        self: &Arc<Self>,
        anywhere: &Anywhere,
        (source, target): (&MailboxRecord, &MailboxRecord),
        cursor: u64,
        response: &mut api::JoinMailboxesResponse,
    ) -> Result<(), Problem> {
        let (database, ids) = (source.database(), (source.id(), target.id()));
        let view = self.read(database, by()).await?.view;
        let read = move |view: View<'_>| {
            let mailbox =
                OldMailbox::read(&view, ids, CommonPast::default())?.with_expunges(&view)?;
            let mailbox = mailbox.with_properties(&view, false)?.adding_only(cursor);
            Ok((mailbox.next(&view)?, mailbox))
        };
        let (mut next, mut mailbox) = self.on_view(database, &view, read).await?;
        let (first, mut end) = (mailbox.next_email_id(), None);
        while let Some(operation) = next.take_if(|_| end.is_none_or(|end| Instant::now() < end)) {
            let outcome = anywhere.merge_step(target.database(), operation).await?;
            let step = move |view: View<'_>| {
                mailbox.answered(&view, &outcome)?;
                Ok((mailbox.next(&view)?, mailbox))
            };
            (next, mailbox) = self.on_view(database, &view, step).await?;
            // Each call finishes at least one message, however long the folders take.
            if end.is_none() && mailbox.next_email_id() != first {
                end = Some(Instant::now() + SLICE);
            }
        }
        let is_folder =
            |kind| ![UnmergedKind::MissingMessage, UnmergedKind::MessageChange].contains(&kind);
        response.finished = next.is_none();
        response.cursor = mailbox.next_email_id().unwrap_or(cursor);
        (response.stored, response.missing) = (mailbox.count.messages, mailbox.count.missing);
        response.unmerged_properties =
            mailbox.unmerged.iter().filter(|it| is_folder(it.kind())).count() as u64;
        Ok(())
    }

    /// Reads on a thread that may wait for the disk.
    async fn on_view<T: Send + 'static>(
        self: &Arc<Self>,
        database: DatabaseId,
        view: &Arc<dyn StateRead>,
        read: impl FnOnce(View<'_>) -> Result<T, ReadFault> + Send + 'static,
    ) -> Result<T, Problem> {
        let view = view.clone();
        let result =
            self.blocking(move || read(View(&*view))).await.ok_or_else(status::shutting_down)?;
        result.map_err(|fault| status::fault(&fault, database))
    }
}

/// Deletes the source, and gives its place in forwards to the target.
async fn replace(
    anywhere: &Anywhere,
    source: &MailboxRecord,
    target: &MailboxRecord,
) -> Result<(), Problem> {
    let delete = DeleteMailbox { despite_hold: true, ..DeleteMailbox::new(source.id()) };
    let kept_until_ms = match anywhere.unless_moving(source.database(), delete).await? {
        Outcome::MailboxDeleted(deleted) => deleted.kept_until_ms,
        Outcome::Rejected(rejection) => return Err(status::mailbox(&rejection, source.database())),
        _ => return Err(Problem::new(Reason::Internal, "the deletion has no result")),
    };
    let retire = Retire { mailbox: source.mailbox.clone(), kept_until_ms, only_if_deleted: false };
    anywhere.directory(Order::Retire(retire), by()).await?;
    let join = Join { source: source.mailbox.clone(), target: target.mailbox.clone() };
    anywhere.directory(Order::Join(join), by()).await.map(drop)
}

fn not_found(name: &str) -> Problem {
    Problem::new(Reason::MailboxNotFound, format!("there is no mailbox {name}"))
        .database(DatabaseId::DIRECTORY)
}
