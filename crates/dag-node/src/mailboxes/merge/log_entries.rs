//! Stores the mail in entries that only a replaced log has; see [`crate::copies::log_offers`].
//!
//! Their commands are proposed again. The database recognises a delivery by its ID. An append is recognised here by
//! its body and date, because a request ID expires sooner, and does not survive the merge of an old copy. Other changes
//! are left out, because their UIDs and folders may name something else by now.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, MailboxId};
use directory::stamps;
use mailbox::command::{Append, AppendMany, Content};
use mailbox::records::EmailRecord;
use mailbox::view::MailboxView as _;
use mailbox::{Command, Operation, Outcome, Reason, keys, query};
use prost::Message as _;
use storage::log::LogEntry;

use crate::mailboxes::MailboxNode;
use crate::mailboxes::anywhere::Anywhere;
use crate::mailboxes::follow::by;
use crate::request::named::check_mailbox_database;
use crate::request::status;
use crate::store::machine::{ReadFault, View};

const INBOX: u32 = 1;
const PAGE_ROWS: usize = 1_000;

impl MailboxNode {
    /// Serves `MergeEntries` where the database is active.
    pub async fn merge_entries(
        self: &Arc<Self>,
        request: api::MergeEntriesRequest,
    ) -> Result<api::MergeEntriesResponse, Problem> {
        let database = DatabaseId(request.database_id);
        check_mailbox_database(database)?;
        self.read(database, by()).await?;
        let group = self.group(database)?;
        let terms = self.store.copy(database).map(|copy| copy.log().terms());
        let terms = terms.ok_or_else(|| status::not_active(database, None))?;
        let mut merge = Merge { node: self, database, stored: BTreeMap::new() };
        let terms = terms.into_iter().map(Into::into).collect();
        let mut response = api::MergeEntriesResponse { terms, missing: 0, skipped: 0 };
        for api::StoredEntry { id, kind, payload } in request.entries {
            let entry = LogEntry { id: id.unwrap_or_default().into(), kind: kind as u8, payload };
            let commands = group.commands_in(&entry);
            response.missing += u64::from(commands.is_none());
            for command in commands.unwrap_or_default() {
                match Command::decode_from(command) {
                    Ok(command) => merge.take(command, &mut response).await?,
                    Err(_) => response.missing += 1,
                }
            }
        }
        Ok(response)
    }
}

/// The digest and the internal date of each email of a mailbox.
type Emails = BTreeSet<(Bytes, u64)>;

struct Merge<'a> {
    node: &'a Arc<MailboxNode>,
    database: DatabaseId,
    /// The mailboxes that had to be read.
    stored: BTreeMap<MailboxId, Emails>,
}

impl Merge<'_> {
    async fn take(
        &mut self,
        mut command: Command,
        response: &mut api::MergeEntriesResponse,
    ) -> Result<(), Problem> {
        match &mut command.operation {
            Some(Operation::Deliver(delivery)) => delivery.ignores_quota = true,
            Some(Operation::Append(it)) => {
                if self.has(&it.mailbox_id, &it.content, it.internal_date_ms).await? {
                    return Ok(());
                }
            }
            Some(Operation::AppendMany(many)) => {
                let all = std::mem::take(&mut many.messages);
                let count = all.len();
                for it in all {
                    if !self.has(&many.mailbox_id, &it.content, it.internal_date_ms).await? {
                        many.messages.push(it);
                    }
                }
                match many.messages.len() {
                    0 => return Ok(()),
                    left if left < count => command.request_id = self.node.new_id(),
                    _ => {}
                }
            }
            Some(Operation::StageChunk(_) | Operation::MergeEmail(_)) => {}
            Some(Operation::AdoptMailbox(_)) => {
                response.missing += 1;
                return Ok(());
            }
            None | Some(Operation::StoreFlags(_) | Operation::Sweep(_)) => return Ok(()),
            Some(_) => {
                response.skipped += 1;
                return Ok(());
            }
        }
        response.missing += store_again(&Anywhere::new(self.node), self.database, command).await?;
        Ok(())
    }

    /// Whether a mailbox has an email with this body and date. An append without a date matches any.
    async fn has(
        &mut self,
        mailbox: &[u8],
        content: &Content,
        date_ms: u64,
    ) -> Result<bool, Problem> {
        let (Ok(mailbox), Ok(digest)) = (mailbox.try_into(), content.blake3.as_ref().try_into())
        else {
            return Ok(false);
        };
        let mailbox = MailboxId(mailbox);
        if !self.stored.contains_key(&mailbox) {
            let view = self.node.group(self.database)?.view();
            let read = self.node.blocking(move || {
                let view = View(&*view);
                query::get_body(&view, digest)?.map(|_| emails_of(&view, mailbox)).transpose()
            });
            let read = read.await.ok_or_else(status::shutting_down)?;
            let Some(emails) = read.map_err(|it| status::fault(&it, self.database))? else {
                return Ok(false);
            };
            self.stored.insert(mailbox, emails);
        }
        let dated = |date_ms| (content.blake3.clone(), date_ms);
        let last_ms = if date_ms == 0 { u64::MAX } else { date_ms };
        Ok(self.stored[&mailbox].range(dated(date_ms)..=dated(last_ms)).next().is_some())
    }
}

fn emails_of(view: &View<'_>, mailbox: MailboxId) -> Result<Emails, ReadFault> {
    let (mut emails, end) = (Emails::new(), keys::email(mailbox, u64::MAX));
    let mut from = keys::email(mailbox, 0).to_vec();
    loop {
        let rows = view.scan(&from, &end, PAGE_ROWS)?;
        let Some((last, _)) = rows.last() else { return Ok(emails) };
        from = [last, &[0][..]].concat();
        let records = rows.into_iter().filter_map(|(_, row)| EmailRecord::decode(row).ok());
        emails.extend(records.map(|it| (Bytes::copy_from_slice(&it.blake3), it.internal_date_ms)));
    }
}

/// Returns how many of the command's messages the database lacks afterwards. Those of a purged mailbox do not count.
async fn store_again(
    anywhere: &Anywhere,
    database: DatabaseId,
    mut command: Command,
) -> Result<u64, Problem> {
    let mut outcome = anywhere.repeat(database, &command, by()).await?.0;
    // A request ID keeps its rejection, although the cause may have been removed since.
    for _ in 0..2 {
        let (
            Outcome::Rejected(rejection),
            Some(
                Operation::Append(Append { folder, expected_uid_validity, .. })
                | Operation::AppendMany(AppendMany { folder, expected_uid_validity, .. }),
            ),
        ) = (&outcome, &mut command.operation)
        else {
            break;
        };
        if matches!(rejection.reason(), Reason::FolderNotFound | Reason::UidValidityChanged) {
            (*folder, *expected_uid_validity) = (INBOX, 0);
        }
        command.request_id = anywhere.node().new_id();
        outcome = anywhere.repeat(database, &command, by()).await?.0;
    }
    let mut rejections = match outcome {
        Outcome::Rejected(rejection) => vec![rejection],
        Outcome::Delivered(it) => it.results.into_iter().filter_map(|it| it.rejection).collect(),
        _ => Vec::new(),
    };
    let directory = anywhere.node().group(DatabaseId::DIRECTORY)?.view();
    let directory = View(&*directory);
    // The stamp of a purge survives a restore from the backup.
    let is_purged = |id: MailboxId| {
        stamps::of(&directory, &id.0).is_ok_and(|it| it.was_purged())
            && matches!(directory::query::by_id(&directory, id), Ok(None))
    };
    rejections.retain(|it| !it.subject.parse().is_ok_and(is_purged));
    for rejection in &rejections {
        tracing::warn!(db = %database, ?rejection, "a message of a replaced log is not stored");
    }
    Ok(rejections.len() as u64)
}
