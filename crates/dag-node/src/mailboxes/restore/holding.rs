//! The holding database is filled with empty mailboxes, and emptied when all of them have been handed over.

use ::directory::query as directory;
use dag_api::admin::v1 as api;
use dag_api::limits::HELD_PER_CALL_MAX;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, MailboxId};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use mailbox::command::{
    ChangeScript, CreateMailbox, LeaveMailbox, ScriptChange, SealMailbox, id_bytes,
};
use mailbox::{Outcome, query};

use super::{DIRECTORY, Entry, Purpose, Restore, directory_fault, taken_addresses, unreadable};
use crate::cluster::access::Caller;
use crate::request::status;
use crate::store::machine::View;

/// Commands that are in flight together. The log combines them into few entries.
const AT_ONCE: usize = 256;
/// The mailboxes that one call purges.
const PURGED_PER_CALL: usize = 1_000;

impl Restore {
    /// Lets mailboxes receive mail in a holding database.
    pub async fn hold(
        &self,
        request: api::HoldMailboxesRequest,
        caller: &Caller,
    ) -> Result<api::HoldMailboxesResponse, Problem> {
        let (count, limit) = (request.mailboxes.len(), HELD_PER_CALL_MAX);
        if count > limit {
            let text = format!("the call has {count} mailboxes and the limit is {limit}; split it");
            let problem = Problem::new(Reason::LimitExceeded, text).check("mailboxes");
            return Err(problem.limit(count as u64, limit as u64));
        }
        let holding = self.active(request.database_id, Purpose::Holding).await?;
        let lost = self.lost(request.lost_database_id).await?;
        let entries = self.look_up(request.mailboxes).await?;
        let is_due = |entry: &Entry| match &entry.listed {
            None => !entry.addresses.is_empty(),
            Some(record) => record.is_live() && Some(record.database()) == lost,
        };
        if entries.iter().any(is_due) {
            let object = format!("database {}", self.name(holding));
            self.node.audit_done(caller, "hold mailboxes", &[object]).await;
        }
        // A mailbox exists before the directory sends mail to it.
        let creations: Vec<_> =
            entries.iter().map(|entry| self.create_if(is_due(entry), holding, entry)).collect();
        let exists: Vec<bool> = stream::iter(creations).buffered(AT_ONCE).try_collect().await?;
        let held = entries.iter().zip(&exists).filter(|(_, exists)| **exists);
        let orders: Vec<_> = held.map(|(entry, _)| entry.placed(0)).collect();
        let mut placed = self.place(holding, &orders).await?.into_iter();
        let placement = |(entry, exists): (&Entry, bool)| match exists.then(|| placed.next()) {
            Some(Some(placed)) => api::Placement {
                database_id: placed.database,
                taken_addresses: taken_addresses(entry, &placed),
            },
            _ => api::Placement {
                database_id: entry.database().map_or(0, |database| database.0),
                taken_addresses: entry.taken.clone(),
            },
        };
        let placements = entries.iter().zip(exists).map(placement).collect();
        Ok(api::HoldMailboxesResponse { placements })
    }

    /// Gives whether the holding mailbox can receive mail. It has no quota, so that it refuses nothing. One that has
    /// been handed over stays sealed, and is not used a second time.
    async fn create_if(
        &self,
        is_due: bool,
        holding: DatabaseId,
        entry: &Entry,
    ) -> Result<bool, Problem> {
        use mailbox::Reason::{MailboxDeleted, MailboxExists, MailboxMoving};
        if !is_due {
            return Ok(false);
        }
        let create = CreateMailbox::new(entry.id, entry.addresses.clone());
        if let Outcome::Rejected(rejection) = self.ask(holding, create).await? {
            match rejection.reason() {
                MailboxExists => self.match_addresses(holding, entry).await?,
                MailboxMoving | MailboxDeleted => return Ok(false),
                _ => return Err(status::mailbox(&rejection, holding)),
            }
        }
        if entry.has_active_script {
            // This script never runs. It only makes deliveries wait for the real one.
            let stand_in = ChangeScript {
                mailbox_id: id_bytes(entry.id),
                change: ScriptChange::Save.into(),
                name: "restoring".into(),
                text: "keep;".into(),
                activates: true,
            };
            self.change(holding, stand_in).await?;
        }
        Ok(true)
    }

    /// The held mailboxes that clients are waiting for.
    pub async fn awaited(
        &self,
        request: api::ListAwaitedMailboxesRequest,
    ) -> Result<api::ListAwaitedMailboxesResponse, Problem> {
        let holding = self.active(request.database_id, Purpose::Holding).await?;
        let (node, view) = (self.node.clone(), self.node.group(DIRECTORY)?.view());
        self.apart(move || {
            node.awaited.retain(|database| database == holding || node.is_holding(database));
            let mut mailbox_ids = Vec::new();
            for id in node.awaited.of(holding) {
                let record =
                    directory::by_id(&View(&*view), id).map_err(|it| directory_fault(&it))?;
                match record.is_some_and(|record| record.database() == holding) {
                    true => mailbox_ids.push(id_bytes(id)),
                    false => node.awaited.forget(holding, id),
                }
            }
            Ok(api::ListAwaitedMailboxesResponse { mailbox_ids })
        })
        .await
    }

    /// Purges some mailboxes of a holding database that the directory no longer refers to.
    pub async fn empty(
        &self,
        request: api::EmptyHoldingDatabaseRequest,
    ) -> Result<api::EmptyHoldingDatabaseResponse, Problem> {
        let holding = self.active(request.database_id, Purpose::Holding).await?;
        let directory = self.directory().await?;
        let listed = directory::count(&View(&*directory), holding);
        let listed = listed.map_err(|it| directory_fault(&it))?;
        if listed > 0 {
            let what =
                if listed == 1 { "one mailbox".into() } else { format!("{listed} mailboxes") };
            return Err(self.not_handed_over(holding, &what));
        }
        let (view, this) = (self.node.read(holding, self.deadline).await?.view, self.clone());
        let page = self.apart(move || {
            let view = View(&*view);
            let page = query::list_mailboxes(&view, None, PURGED_PER_CALL);
            let page = page.map_err(unreadable(holding))?;
            let mut mailboxes = Vec::new();
            for mailbox in &page.items {
                let is_sealed = query::is_sealed(&view, mailbox.id).map_err(unreadable(holding))?;
                if !is_sealed && mailbox.messages > 0 {
                    return Err(
                        this.not_handed_over(holding, &format!("the mailbox {}", mailbox.id))
                    );
                }
                mailboxes.push((mailbox.id, is_sealed));
            }
            Ok((mailboxes, page.next.is_some()))
        });
        let (mailboxes, more) = page.await?;
        let removals: Vec<_> = mailboxes.into_iter().map(|it| self.remove(holding, it)).collect();
        stream::iter(removals).buffer_unordered(AT_ONCE).try_collect::<()>().await?;
        Ok(api::EmptyHoldingDatabaseResponse { more })
    }

    /// A mailbox that is not sealed was never entered in the directory, and is empty.
    async fn remove(
        &self,
        holding: DatabaseId,
        (id, is_sealed): (MailboxId, bool),
    ) -> Result<(), Problem> {
        if !is_sealed {
            self.change(holding, SealMailbox::new(id, holding.0)).await?;
        }
        self.change(holding, LeaveMailbox::new(id)).await?;
        self.purge(holding, id).await
    }

    fn not_handed_over(&self, holding: DatabaseId, what: &str) -> Problem {
        let text = format!(
            "the holding database {} still has the new mail of {what}; run the restore again to \
             finish it",
            self.name(holding)
        );
        Problem::new(Reason::CheckFailed, text).check("handed-over").database(holding)
    }
}
