//! A finished mailbox gets the messages that were held for it, and takes its place in the directory.

use active_manager::damage::BodyVerdict;
use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, MailboxId};
use mailbox::backup::{self, HeldMessage};
use mailbox::command::{ChangeAddresses, Content, DeleteMailbox, SealMailbox, StageChunk};
use mailbox::response::Merged;
use mailbox::{Operation, Outcome, Rejection, keys, query};
use prost::Message as _;

use super::adoption::{content_of, invalid_rows};
use super::{
    Entry, Purpose, Restore, all_taken, mailbox_id, taken_addresses, unexpected, unreadable,
};
use crate::request::status;
use crate::store::bodies::{compress_chunk, compress_content, damaged, read_body, unless_bad};
use crate::store::machine::{ReadFault, View};

/// A holding mailbox is sealed when at most this many of its messages remain to be transferred.
const FEW_MESSAGES: u64 = 10;
/// The rounds of transferring what arrived during the previous one. A busy mailbox is sealed after them anyway.
const ROUNDS: u32 = 3;

/// Held messages on their way from one holding mailbox into the restored one.
#[derive(Debug, Clone, Copy)]
struct Transfer {
    mailbox: MailboxId,
    target: DatabaseId,
    holding_created_ms: u64,
    /// The id of the last message that has been transferred.
    done: u64,
    added: u64,
}

impl Restore {
    /// Makes a finished mailbox the one that clients use.
    pub async fn hand_over(
        &self,
        request: api::HandOverMailboxRequest,
    ) -> Result<api::HandOverMailboxResponse, Problem> {
        let target = self.database(request.database_id, Purpose::Target).await?;
        let entry = self.look_up_for(target, request.mailbox, request.lost_database_id).await?;
        let is_deleted = entry.listed.as_ref().map_or(request.deleted, |record| !record.is_live());
        let mut response = api::HandOverMailboxResponse::default();
        if entry.database() == Some(target) {
            return Ok(api::HandOverMailboxResponse { deleted: is_deleted, ..response });
        }
        let is_held =
            |home: &DatabaseId| self.is_holding(*home) && home.0 != request.lost_database_id;
        let holding = entry.database().filter(is_held);
        if let Some(holding) = holding {
            self.active(holding.0, Purpose::Holding).await?;
        }
        let deleted_until_ms = self.settle(target, &entry, is_deleted).await?;
        if let Some(holding) = holding {
            response.held_messages = self.drain(entry.id, holding, target).await?;
        }
        let placed = self.place(target, &[entry.placed(deleted_until_ms)]).await?.remove(0);
        match DatabaseId(placed.database) {
            DatabaseId(0) => return Err(all_taken(&entry)),
            // It was held after the look-up, and its messages have not been transferred.
            home if self.is_holding(home) => {
                return Err(status::not_active(home, self.node.hint(home)));
            }
            home if home != target => return Err(self.listed_elsewhere(entry.id, home)),
            _ => {}
        }
        holding.into_iter().for_each(|holding| self.node.awaited.forget(holding, entry.id));
        response.taken_addresses = taken_addresses(&entry, &placed);
        Ok(api::HandOverMailboxResponse { deleted: deleted_until_ms != 0, ..response })
    }

    /// Confirms that the target has the whole mailbox, gives it the addresses of the directory, and deletes it again
    /// if it was deleted. Gives the time until which it can be undeleted, or 0 if it is live.
    async fn settle(
        &self,
        target: DatabaseId,
        entry: &Entry,
        deletes: bool,
    ) -> Result<u64, Problem> {
        match self.match_addresses(target, entry).await {
            // An earlier call may have deleted it. If it is only arriving, the deletion fails too.
            Err(problem) if deletes && problem.facts.check.as_deref() == Some(FINISHED) => {}
            result => result?,
        }
        if !deletes {
            return Ok(0);
        }
        match self.ask(target, DeleteMailbox::new(entry.id)).await? {
            Outcome::MailboxDeleted(deleted) => Ok(deleted.kept_until_ms),
            Outcome::Rejected(it) if it.reason() == mailbox::Reason::HoldActive => Ok(0),
            Outcome::Rejected(rejection) => Err(self.refused(target, entry.id, &rejection)),
            _ => Err(unexpected(target)),
        }
    }

    /// A mailbox accepts mail only for the addresses in its own rows, which may be older than the directory's.
    pub(super) async fn match_addresses(
        &self,
        database: DatabaseId,
        entry: &Entry,
    ) -> Result<(), Problem> {
        let mut change = ChangeAddresses::new(entry.id, entry.addresses.clone(), Vec::new());
        for _ in 0..2 {
            let mut has = match self.ask(database, change).await? {
                Outcome::AddressesChanged(changed) => changed.addresses,
                Outcome::Rejected(rejection) => {
                    return Err(self.refused(database, entry.id, &rejection));
                }
                _ => return Err(unexpected(database)),
            };
            has.retain(|own| !entry.addresses.iter().any(|it| it.eq_ignore_ascii_case(own)));
            if has.is_empty() {
                break;
            }
            change = ChangeAddresses::new(entry.id, Vec::new(), has);
        }
        Ok(())
    }

    /// Transfers all messages of a holding mailbox, which accepts no more afterwards. Most are transferred before the
    /// seal, so that deliveries pause only briefly.
    async fn drain(
        &self,
        mailbox: MailboxId,
        holding: DatabaseId,
        target: DatabaseId,
    ) -> Result<u64, Problem> {
        let record = self.record(holding, mailbox).await?.ok_or_else(|| {
            let text = "the holding database does not have the mailbox yet; try again";
            Problem::new(Reason::MailboxMoved, text).database(holding)
        })?;
        let holding_created_ms = record.created_ms;
        let mut transfer = Transfer { mailbox, target, holding_created_ms, done: 0, added: 0 };
        let mut last = record.last_email;
        for _ in 0..ROUNDS {
            if last.saturating_sub(transfer.done) <= FEW_MESSAGES {
                break;
            }
            self.transfer(holding, &mut transfer, last).await?;
            last = self.record(holding, mailbox).await?.map_or(0, |record| record.last_email);
        }
        self.change(holding, SealMailbox::new(mailbox, target.0)).await?;
        // The read fails if another copy has taken over, and this one may lack the last deliveries.
        let sealed = self.record(holding, mailbox).await?;
        let sealed = sealed.filter(|it| it.moving_to != 0 && it.created_ms == holding_created_ms);
        let last = sealed.ok_or_else(|| unexpected(holding))?.last_email;
        self.transfer(holding, &mut transfer, last).await?;
        Ok(transfer.added)
    }

    /// Transfers the messages up to the email id `last`, which this node's copy is known to have.
    async fn transfer(
        &self,
        holding: DatabaseId,
        transfer: &mut Transfer,
        last: u64,
    ) -> Result<(), Problem> {
        while transfer.done < last {
            let view = self.node.read(holding, self.deadline).await?.view;
            let Transfer { mailbox, done, .. } = *transfer;
            let next = move || next_held(View(&*view), mailbox, done).map_err(unreadable(holding));
            let Some((message, body)) = self.apart(next).await? else { break };
            if body.is_some() || self.is_lost(holding, &message).await? {
                self.merge(transfer, message, body).await?;
            }
        }
        Ok(())
    }

    /// Tries to repair a held message. False means that it can be read now. The holding mailbox is purged afterwards,
    /// so a message goes without its body only if no copy has that.
    async fn is_lost(&self, holding: DatabaseId, message: &HeldMessage) -> Result<bool, Problem> {
        let row = message.email.blake3[..].try_into().ok().map(|digest| keys::body(digest, 0));
        let verdicts = self.node.repair_bodies(holding, row, self.deadline).await?;
        match verdicts.values().next() {
            Some(BodyVerdict::Whole | BodyVerdict::Removed) => Ok(false),
            Some(BodyVerdict::Lost) => Ok(true),
            Some(BodyVerdict::Awaiting(_)) | None => {
                let text = "a held message is damaged, and a copy that may have it does not respond; \
                            run the restore again once that node is back, or has been removed";
                Err(Problem::new(Reason::CheckFailed, text)
                    .check(active_manager::seed::BODIES_WHOLE))
            }
        }
    }

    /// Adds the messages of a saved holding mailbox to a finished mailbox.
    pub async fn merge_saved(
        &self,
        request: api::MergeHeldMessagesRequest,
    ) -> Result<api::MergeHeldMessagesResponse, Problem> {
        let mailbox = mailbox_id(&request.mailbox_id)?;
        let target = self.active(request.database_id, Purpose::Target).await?;
        // Each command is admitted by itself. This only turns the request away while the node is overloaded.
        drop(self.admit(target, request.encoded_len())?);
        let holding_created_ms = request.holding_created_ms;
        let mut transfer = Transfer { mailbox, target, holding_created_ms, done: 0, added: 0 };
        for api::HeldMessage { email, body, system_flags, body_lost } in request.messages {
            let api::RestoredRow { key, value } = email.unwrap_or_default();
            let message = HeldMessage::of_row(mailbox, (&key, &value), system_flags);
            let message = message.map_err(|damage| invalid_rows(mailbox, &damage))?;
            self.merge(&mut transfer, message, (!body_lost).then_some(body)).await?;
        }
        Ok(api::MergeHeldMessagesResponse { added: transfer.added })
    }

    /// Without a body, the message is stored as a damaged one.
    async fn merge(
        &self,
        transfer: &mut Transfer,
        message: HeldMessage,
        body: Option<Bytes>,
    ) -> Result<(), Problem> {
        let (id, at, compresses) = (message.id, *transfer, self.node.settings.compression);
        // The message would otherwise share the damage of an equal one.
        if let Some(body) = body.clone()
            && self.node.bad_bodies.contains(at.target, &message.email.blake3)
        {
            let chunks = self.apart(move || Ok(content_of(body)?.stage_any_size())).await?;
            self.anywhere.put_body_back(at.target, &chunks).await?;
        }
        for command in self.apart(move || commands(&message, body, at, compresses)).await? {
            match self.ask(at.target, command).await? {
                Outcome::Staged(_) => {}
                Outcome::EmailMerged(it) if it.merged() == Merged::Stored => transfer.added += 1,
                Outcome::EmailMerged(it) if it.merged() == Merged::Known => {}
                Outcome::Rejected(rejection) => {
                    return Err(self.refused(at.target, at.mailbox, &rejection));
                }
                _ => return Err(unexpected(at.target)),
            }
        }
        transfer.done = id;
        Ok(())
    }

    /// A mailbox whose rows are still arriving counts as deleted.
    fn refused(&self, database: DatabaseId, id: MailboxId, rejection: &Rejection) -> Problem {
        use mailbox::Reason::{MailboxDeleted, MailboxNotFound};
        if !matches!(rejection.reason(), MailboxDeleted | MailboxNotFound) {
            return status::mailbox(rejection, database);
        }
        let text = format!(
            "the database {} does not have the complete mailbox {id}; run the restore again",
            self.name(database)
        );
        Problem::new(Reason::CheckFailed, text).check(FINISHED).database(database)
    }
}

/// The check that fails if the target does not have the mailbox as a live one.
const FINISHED: &str = "mailbox-finished";

/// The next message, with its body unless that is bad.
fn next_held(
    view: View<'_>,
    mailbox: MailboxId,
    after: u64,
) -> Result<Option<(HeldMessage, Option<Bytes>)>, ReadFault> {
    let Some(message) = backup::held_messages(&view, mailbox, after, 1)?.pop() else {
        return Ok(None);
    };
    let email = query::get_email(&view, mailbox, message.id)?;
    let email = email.ok_or_else(|| damaged("a message record is missing"))?;
    let body = unless_bad(read_body(view, &query::body_rows(&view, &email)?, email.crc32))?;
    Ok(Some((message, body)))
}

/// The commands that store a held message: the chunks of a large body, and then the message.
fn commands(
    message: &HeldMessage,
    body: Option<Bytes>,
    transfer: Transfer,
    compresses: bool,
) -> Result<Vec<Operation>, Problem> {
    let (chunks, content) = match body {
        Some(body) => verified(message, body, transfer.mailbox, compresses)?,
        None if message.email.size > mailbox::limits::MESSAGE_BYTES.max => {
            return Err(
                dag_api::BadMessage { field: "email", wanted: "a size within the limit" }.into()
            );
        }
        None => {
            let mut content = message.content(Bytes::new());
            (content.stage_as_lost(), content)
        }
    };
    let merge = message.merge(transfer.mailbox, transfer.holding_created_ms, content);
    Ok(chunks.into_iter().map(Operation::from).chain([merge.into()]).collect())
}

fn verified(
    message: &HeldMessage,
    body: Bytes,
    mailbox: MailboxId,
    compresses: bool,
) -> Result<(Vec<StageChunk>, Content), Problem> {
    let found = content_of(body.clone())?;
    let mut content = message.content(body);
    if (found.size, &found.blake3, found.crc32) != (content.size, &content.blake3, content.crc32) {
        let text = format!("a held message of the mailbox {mailbox} has the wrong body");
        return Err(Problem::new(Reason::DigestMismatch, text).check("body"));
    }
    let mut chunks = content.stage();
    if compresses && chunks.is_empty() {
        compress_content(&mut content);
    } else if compresses {
        chunks.iter_mut().for_each(compress_chunk);
    }
    Ok((chunks, content))
}
