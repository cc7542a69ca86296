//! Lists a mailbox that the directory has lost, always under its own ID.
//!
//! An address does not prove whose mailbox it is. The mailbox gets those of its addresses that are free, and is
//! [parked](directory::address::parked) if none is.

use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, MailboxId};
use directory::merge::{MergeMailboxes, MergedMailboxes, OldEntry, Step};
use directory::response::NoDatabase;
use directory::{Altered, ChangeAddresses, Order, Outcome, Rejection};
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
        let merged = self.merge_entries(Step::Claim, vec![lost.clone()], databases, by).await?;
        if !merged.unlisted.is_empty() {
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
}
