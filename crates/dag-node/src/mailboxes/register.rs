//! Mailboxes that the directory lost with a site get their addresses back.

use bytes::Bytes;
use dag_api::Problem;
use dag_types::{DatabaseId, MailboxId};
use directory::{ChangeAddresses, Confirm, Order, Outcome, Rejection, Reserve};
use mailbox::command::id_bytes;
use tokio::time::Instant;

use crate::mailboxes::anywhere::Anywhere;
use crate::request::status;

/// A mailbox, and where the directory has it.
pub type Place = (MailboxId, DatabaseId);

fn place(mailbox: &[u8], database: u64) -> Option<Place> {
    Some((MailboxId::from_slice(mailbox)?, DatabaseId(database)))
}

fn add_addresses(mailbox: Bytes, add: &[String]) -> Order {
    Order::ChangeAddresses(ChangeAddresses { mailbox, add: add.to_vec(), remove: Vec::new() })
}

impl Anywhere {
    /// Where the directory has a mailbox now. This node needs no copy of it.
    pub(crate) async fn locate(
        &self,
        id: MailboxId,
        by: Instant,
    ) -> Result<Option<Place>, Problem> {
        Ok(match self.ask_directory(add_addresses(id_bytes(id), &[]), by).await? {
            Ok(Outcome::Altered(found)) => place(&found.mailbox, found.database),
            _ => None,
        })
    }

    /// Enters a mailbox in one of the `databases`. Gives who has its first address now: another mailbox where that
    /// was given out again, none where this one is deleted.
    pub(crate) async fn register(
        &self,
        id: MailboxId,
        addresses: &[String],
        databases: &[DatabaseId],
        by: Instant,
    ) -> Result<Option<Place>, Problem> {
        let Some((first, others)) = addresses.split_first() else { return Ok(None) };
        let request_id = format!("lost-{id}");
        let reserve = Reserve {
            request_id: request_id.clone(),
            address: first.clone(),
            mailbox: id_bytes(id),
            database: 0,
            candidates: databases.iter().map(|database| database.0).collect(),
        };
        let reserved = match self.ask_directory(Order::Reserve(reserve), by).await? {
            Ok(Outcome::Reserved(reserved)) => reserved,
            Err(Rejection::AddressTaken(taken)) => {
                return Ok(place(&taken.mailbox, taken.database));
            }
            Err(passing @ (Rejection::BeingMade(_) | Rejection::NoDatabase(_))) => {
                return Err(status::directory(&passing));
            }
            _ => return Ok(None),
        };
        let mailbox = reserved.mailbox;
        self.directory(Order::Confirm(Confirm { request_id, mailbox: mailbox.clone() }), by)
            .await?;
        for other in others.chunks(1) {
            // One that another mailbox has by now stays with that.
            self.ask_directory(add_addresses(mailbox.clone(), other), by).await.map(drop)?;
        }
        Ok(place(&mailbox, reserved.database))
    }
}
