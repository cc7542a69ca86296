//! Makes a mailbox in its database follow its entry in the directory, after a merge has changed that.

use std::time::Duration;

use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, MailboxId};
use directory::{Altered, Order, Retire};
use mailbox::command::{ChangeAddresses, DeleteMailbox, ReadHistories, UndeleteMailbox, id_bytes};
use mailbox::response::History;
use mailbox::{Operation, Outcome};
use tokio::time::Instant;

use crate::mailboxes::anywhere::Anywhere;
use crate::request::status;

/// How long one command may take.
const STEP: Duration = Duration::from_secs(10);

/// The deadline of a command that is proposed now.
pub(super) fn by() -> Instant {
    Instant::now() + STEP
}

impl Anywhere {
    /// Gives a mailbox the addresses of its entry, and deletes or undeletes it too. A mailbox that
    /// the directory or the database does not have is left alone.
    pub(super) async fn follow(&self, id: MailboxId) -> Result<(), Problem> {
        let mut followed = None;
        // Another node may change the entry meanwhile, and follow it before this one does.
        while let Some(entry) =
            self.locate(id, by()).await?.filter(|it| Some(it) != followed.as_ref())
        {
            let database = DatabaseId(entry.database);
            if self.node().database(database).is_none() || self.node().is_holding(database) {
                break;
            }
            self.follow_deletion(id, &entry).await?;
            let add = ChangeAddresses::new(id, entry.addresses.clone(), Vec::new());
            if let Outcome::AddressesChanged(mut has) = self.unless_moving(database, add).await? {
                let is_listed =
                    |own: &String| entry.addresses.iter().any(|it| it.eq_ignore_ascii_case(own));
                has.addresses.retain(|own| !is_listed(own));
                if !has.addresses.is_empty() {
                    self.unless_moving(
                        database,
                        ChangeAddresses::new(id, Vec::new(), has.addresses),
                    )
                    .await?;
                }
            }
            followed = Some(entry);
        }
        Ok(())
    }

    async fn follow_deletion(&self, id: MailboxId, entry: &Altered) -> Result<(), Problem> {
        let database = DatabaseId(entry.database);
        if entry.deleted_until_ms == 0 {
            return self.unless_moving(database, UndeleteMailbox::new(id)).await.map(drop);
        }
        let delete = DeleteMailbox { despite_hold: true, ..DeleteMailbox::new(id) };
        // A long retention period or a hold keeps it longer than the directory could know.
        if let Outcome::MailboxDeleted(deleted) = self.unless_moving(database, delete).await?
            && deleted.kept_until_ms > entry.deleted_until_ms
        {
            let (mailbox, kept_until_ms) = (id_bytes(id), deleted.kept_until_ms);
            let retire = Retire { mailbox, kept_until_ms, only_if_deleted: true };
            self.directory(Order::Retire(retire), by()).await?;
        }
        Ok(())
    }

    /// Proposes a command. It is an error if the mailbox moves, and any other rejection is an outcome.
    pub(super) async fn unless_moving(
        &self,
        database: DatabaseId,
        operation: impl Into<Operation>,
    ) -> Result<Outcome, Problem> {
        match self.mailbox(database, operation.into(), by()).await?.0 {
            Outcome::Rejected(refused) if refused.reason() == mailbox::Reason::MailboxMoving => {
                Err(status::mailbox(&refused, database))
            }
            outcome => Ok(outcome),
        }
    }

    /// Proposes a step of a merge. A rejection that will pass is an error, and any other is an outcome.
    pub(super) async fn merge_step(
        &self,
        database: DatabaseId,
        operation: Operation,
    ) -> Result<Outcome, Problem> {
        use mailbox::Reason::{BodyNotStaged, MailboxNotFound};
        match self.unless_moving(database, operation).await? {
            Outcome::Rejected(refused)
                if [BodyNotStaged, MailboxNotFound].contains(&refused.reason()) =>
            {
                Err(status::mailbox(&refused, database))
            }
            outcome => Ok(outcome),
        }
    }

    /// One history for each mailbox.
    pub(super) async fn histories(
        &self,
        database: DatabaseId,
        ids: &[MailboxId],
    ) -> Result<Vec<History>, Problem> {
        let mailbox_ids = ids.iter().copied().map(id_bytes).collect();
        match self
            .unless_moving(database, ReadHistories { mailbox_ids, ..Default::default() })
            .await?
        {
            Outcome::Histories(found) if found.mailboxes.len() == ids.len() => Ok(found.mailboxes),
            _ => Err(Problem::new(
                Reason::Internal,
                "the request for mailbox histories was rejected",
            )),
        }
    }

    /// The history of one mailbox.
    pub(super) async fn history(
        &self,
        database: DatabaseId,
        id: MailboxId,
    ) -> Result<History, Problem> {
        Ok(self.histories(database, &[id]).await?.remove(0))
    }
}
