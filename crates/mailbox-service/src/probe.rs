//! Probe mailboxes are located without the directory, and their domain is closed to users.

use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::request::{calls, status};
use dag_types::{DatabaseId, probe};
use mailbox::command::CreateMailbox;
use tokio::time::Instant;

use super::{MailboxServer, Place, locate};

impl MailboxServer {
    pub(super) async fn locate_probe(
        &self,
        database: DatabaseId,
        deadline: Instant,
    ) -> Result<api::LocateMailboxResponse, Problem> {
        if self.node.database(database).is_none() {
            let passing = status::not_active(database, None);
            let problem = self.node.without_copy(database, passing, deadline).await;
            let is_absent =
                matches!(problem.reason, Reason::MailboxMoved | Reason::DatabaseNotFound);
            return Err(if is_absent { no_probe(database) } else { problem });
        }
        if self.node.is_holding(database) {
            return Err(no_probe(database));
        }
        let place = Place { database, mailbox: probe::mailbox(database) };
        // Clients take the lineage from the token. Any copy of the directory has one, active or not.
        let directory = self.node.group(DatabaseId::DIRECTORY)?;
        let applied = directory.status().applied.map_or(0, |at| at.index);
        Ok(locate::located(&self.node, place, self.node.token(&directory, applied)))
    }

    /// A delivery creates the mailbox too; this is for a login that comes first.
    pub(super) async fn create_probe(
        &self,
        place: Place,
        deadline: Instant,
    ) -> Result<(), Problem> {
        let create = CreateMailbox::new(place.mailbox, Vec::new());
        self.carry_out(place.database, "", create.into(), 0, deadline).await.map(drop)
    }
}

/// Whether a delivery goes to probe mailboxes only. Such a call is not counted.
pub(super) fn is_delivery(header: &api::DeliverHeader) -> bool {
    let is_probe = |recipient: &api::Recipient| {
        dag_api::convert::mailbox_id(&recipient.mailbox_id).is_ok_and(|id| probe::is_mailbox(&id.0))
    };
    !header.recipients.is_empty() && header.recipients.iter().all(is_probe)
}

/// Rejects a message that no probe mailbox accepts, before it is written to the log.
pub(super) fn check_size(bytes: usize) -> Result<(), Problem> {
    if bytes as u64 <= probe::MESSAGE_BYTES_MAX {
        return Ok(());
    }
    let problem = Problem::new(Reason::TooLarge, "the message is too large for a probe mailbox");
    Err(problem.limit(bytes as u64, probe::MESSAGE_BYTES_MAX))
}

/// Keeps a call for a probe mailbox out of the counters.
pub(super) fn note(place: Place) {
    if probe::is_mailbox(&place.mailbox.0) {
        calls::of_probe();
    }
}

/// Rejects the probe mailbox of another database, which would otherwise be created in this one.
pub(super) fn check_database(place: Place) -> Result<(), Problem> {
    match probe::database_of_mailbox(&place.mailbox.0) {
        Some(home) if home != place.database => Err(super::moved(place)),
        _ => Ok(()),
    }
}

/// Rejects a new address in the reserved domain, and a change of a mailbox that is named by one but is not a user's.
pub(super) fn check_not_reserved(address: &str) -> Result<(), Problem> {
    if !probe::is_reserved(address) {
        return Ok(());
    }
    let text = format!(
        "the domain {} is reserved for probe mailboxes, which exist with their databases and \
         cannot be created or changed; use an address in another domain",
        probe::DOMAIN
    );
    Err(Problem::new(Reason::InvalidRequest, text).check("address"))
}

/// The error for reading a probe mailbox that this copy does not have yet.
pub(super) fn unused(place: Place) -> Problem {
    let text = "the probe mailbox has not been used yet; deliver a message to it first";
    Problem::new(Reason::MailboxNotFound, text).database(place.database)
}

fn no_probe(database: DatabaseId) -> Problem {
    let text = format!("there is no probe mailbox for database {database}");
    Problem::new(Reason::MailboxNotFound, text).database(database)
}
