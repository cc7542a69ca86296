//! Lists a mailbox that the directory has lost, always under its own ID.
//!
//! An address does not prove whose mailbox it is. The mailbox gets those of its addresses that are free, and is
//! [parked](directory::address::parked) if none is.

use dag_api::{Problem, Reason};
use dag_types::{DagVersion, DatabaseId, MailboxId};
use directory::merge::{MergeMailboxes, MergedMailboxes, OldEntry, Step};
use directory::response::NoDatabase;
use directory::{Altered, ChangeAddresses, Confirm, Order, Outcome, Rejection, Reserve, address};
use mailbox::command::id_bytes;
use mailbox::limits::MAILBOX_KEPT_MS;
use tokio::time::Instant;

use crate::mailboxes::anywhere::Anywhere;
use crate::request::status;

fn add_addresses(id: MailboxId, add: &[String]) -> Order {
    let (mailbox, add) = (id_bytes(id), add.to_vec());
    Order::ChangeAddresses(ChangeAddresses { mailbox, add, remove: Vec::new() })
}

impl Anywhere {
    /// What the directory has of a mailbox now. This node needs no copy of it.
    pub(crate) async fn locate(
        &self,
        id: MailboxId,
        by: Instant,
    ) -> Result<Option<Altered>, Problem> {
        Ok(match self.ask_directory(add_addresses(id, &[]), by).await? {
            Ok(Outcome::Altered(found)) => Some(found),
            _ => None,
        })
    }

    /// Enters a mailbox in one of the `databases`. Returns its entry, or none if it is known to have been purged.
    pub(crate) async fn register(
        &self,
        lost: &OldEntry,
        databases: &[DatabaseId],
        by: Instant,
    ) -> Result<Option<Altered>, Problem> {
        let databases = databases.iter().map(|database| database.0).collect();
        if self.node().dag_version() < DagVersion::PROPERTIES {
            self.reserve_and_confirm(lost, databases, by).await?;
        } else if !self
            .merge_entries(Step::Claim, vec![lost.clone()], databases, by)
            .await?
            .unlisted
            .is_empty()
        {
            return Err(status::directory(&Rejection::NoDatabase(NoDatabase {})));
        }
        self.locate(lost.id(), by).await
    }

    /// See [`MergeMailboxes`].
    pub(crate) async fn merge_entries(
        &self,
        step: Step,
        entries: Vec<OldEntry>,
        databases: Vec<u64>,
        by: Instant,
    ) -> Result<MergedMailboxes, Problem> {
        let ignores_eras = self.node().control().is_some_and(|state| state.ignores_eras());
        let (step, kept_ms) = (step.into(), MAILBOX_KEPT_MS);
        let order = MergeMailboxes { step, entries, ignores_eras, kept_ms, databases };
        match self.directory(Order::MergeMailboxes(order), by).await? {
            Outcome::MergedMailboxes(merged) => Ok(merged),
            _ => Err(Problem::new(Reason::Internal, "the merge of mailboxes has no result")),
        }
    }

    /// The same with the orders that DAG versions before 4 have.
    async fn reserve_and_confirm(
        &self,
        lost: &OldEntry,
        candidates: Vec<u64>,
        by: Instant,
    ) -> Result<(), Problem> {
        let (id, parked) = (lost.id(), address::parked(lost.id()).as_str().to_owned());
        for (attempt, address) in lost.addresses.iter().chain([&parked]).enumerate() {
            let request_id =
                if attempt == 0 { format!("lost-{id}") } else { format!("lost-{id}-{attempt}") };
            let reserve = Reserve {
                request_id: request_id.clone(),
                address: address.clone(),
                mailbox: id_bytes(id),
                database: 0,
                candidates: candidates.clone(),
            };
            match self.ask_directory(Order::Reserve(reserve), by).await? {
                // An abandoned reservation of the address comes with the ID of another mailbox.
                Ok(Outcome::Reserved(reserved)) if reserved.mailbox == id.0[..] => {
                    let confirm = Confirm { request_id, mailbox: reserved.mailbox };
                    self.directory(Order::Confirm(confirm), by).await?;
                }
                Err(Rejection::AddressTaken(own) | Rejection::Deleted(own))
                    if own.mailbox == id.0[..] => {}
                // It was entered before, and has been purged since.
                Err(Rejection::NoMailbox(_)) => return Ok(()),
                Err(passing @ (Rejection::BeingMade(_) | Rejection::NoDatabase(_))) => {
                    return Err(status::directory(&passing));
                }
                _ => continue,
            }
            for other in lost.addresses.chunks(1).skip(attempt + 1) {
                // One that another mailbox has by now stays with that.
                self.ask_directory(add_addresses(id, other), by).await.map(drop)?;
            }
            break;
        }
        Ok(())
    }
}
