//! Mailboxes are deleted and brought back, get other addresses, and move to other databases.
//!
//! The directory's active node conducts what concerns directory and database, in an order in which a caller
//! that goes away half way leaves nothing wrong: a repetition finishes it.

use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason, Token};
use dag_node::cluster::access::Caller;
use dag_node::cluster::access::audit_outbox::BegunChange;
use dag_node::request::status;
use dag_node::store::machine::View;
use dag_types::{DatabaseId, Millis};
use directory::address::Address;
use directory::{
    ChangeAddresses, Forget, MailboxRecord, Move, MoveRecord, Order, Retire, moves, query,
};
use mailbox::command::{DeleteMailbox, PurgeMailbox, UndeleteMailbox};
use mailbox::{Operation, Outcome};
use tokio::time::Instant;

use super::locate::{by_address, directory_fault, forms, stored_form};
use super::{MailboxServer, probe, restoring, unexpected};

const DIRECTORY: DatabaseId = DatabaseId::DIRECTORY;

/// A mailbox as the directory knows it, and its move.
struct Known {
    record: MailboxRecord,
    moving: Option<MoveRecord>,
    token: Token,
}

impl MailboxServer {
    pub(super) async fn delete(
        &self,
        request: api::DeleteMailboxRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::DeleteMailboxResponse, Problem> {
        let Known { record, moving, token } = self.find_mailbox(&request.mailbox, deadline).await?;
        if let Some(moving) = moving.filter(|moving| !moving.is_relocated) {
            return Err(status::directory(&directory::Rejection::Moving((&moving).into())));
        }
        let begun = self
            .begin(caller, "delete mailbox", &record, format!("{} -> deleted", state(&record)))
            .await;
        let kept_until = self.retire(&record, deadline).await;
        begun.end(&kept_until, deadline).await;
        Ok(api::DeleteMailboxResponse {
            mailbox_id: record.id().to_string(),
            purge_time: Some(dag_api::convert::timestamp(kept_until?)),
            token: Some(token.into()),
        })
    }

    /// Gives until when it can be brought back.
    async fn retire(&self, record: &MailboxRecord, deadline: Instant) -> Result<Millis, Problem> {
        let deleted = self.change(record, DeleteMailbox::new(record.id()), deadline).await?;
        let Outcome::MailboxDeleted(deleted) = deleted else {
            return Err(unexpected(record.database()));
        };
        let kept_until_ms = deleted.kept_until_ms;
        let retire = Order::Retire(Retire {
            mailbox: record.mailbox.clone(),
            kept_until_ms,
            only_if_deleted: false,
        });
        self.anywhere.directory(retire, deadline).await.map(|_| Millis(kept_until_ms))
    }

    pub(super) async fn undelete(
        &self,
        request: api::UndeleteMailboxRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::UndeleteMailboxResponse, Problem> {
        let Known { record, token, .. } = self.find_mailbox(&request.mailbox, deadline).await?;
        let begun = self
            .begin(caller, "undelete mailbox", &record, format!("{} -> live", state(&record)))
            .await;
        let revived = self.revive(&record, deadline).await;
        begun.end(&revived, deadline).await;
        let mailbox_id = record.id().to_string();
        revived.map(|()| api::UndeleteMailboxResponse { mailbox_id, token: Some(token.into()) })
    }

    async fn revive(&self, record: &MailboxRecord, deadline: Instant) -> Result<(), Problem> {
        match self.change(record, UndeleteMailbox::new(record.id()), deadline).await {
            // A deleted mailbox does not move, so there is no other database to try.
            Err(problem) if problem.reason == Reason::MailboxMoved && !record.is_live() => {
                let text = format!(
                    "the deleted mailbox {} has already been removed from its database; create \
                     it again, and restore its messages from a snapshot or a backup",
                    record.address
                );
                let problem = Problem::new(Reason::MailboxNotFound, text).database(DIRECTORY);
                return Err(problem.next(format!("dagctl mailbox create {}", record.address)));
            }
            changed => changed?,
        };
        let retire = Order::Retire(Retire {
            mailbox: record.mailbox.clone(),
            kept_until_ms: 0,
            only_if_deleted: false,
        });
        if !record.is_live() {
            self.anywhere.directory(retire, deadline).await?;
        }
        Ok(())
    }

    /// Frees an address whose deleted mailbox has left its database before the date that the directory has.
    /// Returns whether it did.
    pub(super) async fn forget_if_removed(
        &self,
        address: &str,
        deadline: Instant,
    ) -> Result<bool, Problem> {
        let reading = self.node.read(DIRECTORY, deadline).await?;
        let found = by_address(&*reading.view, &forms(address)?)?.map(|(record, _)| record);
        let deleted = found.filter(|record| record.deleted_until_ms != 0);
        // An old copy that awaits its merge may still have the mailbox.
        let control = self.node.control().filter(|state| !state.awaits_merge());
        let (Some(record), Some(control)) = (deleted, control) else { return Ok(false) };
        if !control.was_removed(record.database()) {
            // This changes nothing, whatever state the mailbox is in.
            let probe = mailbox::command::ChangeAddresses::new(record.id(), Vec::new(), Vec::new());
            let answer = self.change(&record, probe, deadline).await;
            if !answer.is_err_and(|problem| problem.reason == Reason::MailboxMoved) {
                return Ok(false);
            }
        }
        let forget = Order::Forget(Forget { mailbox: record.mailbox.clone() });
        self.anywhere.directory(forget, deadline).await.map(|_| true)
    }

    pub(super) async fn purge_mailbox(
        &self,
        request: api::PurgeMailboxRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::PurgeMailboxResponse, Problem> {
        let Known { record, token, .. } = self.find_mailbox(&request.mailbox, deadline).await?;
        let begun = self
            .begin(caller, "purge mailbox", &record, format!("{} -> gone", state(&record)))
            .await;
        let forgotten = self.forget(&record, deadline).await;
        begun.end(&forgotten, deadline).await;
        let mailbox_id = record.id().to_string();
        forgotten.map(|()| api::PurgeMailboxResponse { mailbox_id, token: Some(token.into()) })
    }

    async fn forget(&self, record: &MailboxRecord, deadline: Instant) -> Result<(), Problem> {
        let anywhere = self.anywhere.in_both_sites("the purge")?;
        // With its database its rows went, too.
        let control = self.node.control();
        while !control.as_ref().is_some_and(|state| state.was_removed(record.database())) {
            let purge = PurgeMailbox::new(record.id()).into();
            let (purged, _) = anywhere.change(record.database(), purge, deadline).await?;
            let Outcome::MailboxPurged(purged) = purged else {
                return Err(unexpected(record.database()));
            };
            // The first batch makes all the checks.
            if !purged.more || self.anywhere.dry_run().is_some() {
                break;
            }
        }
        let forget = Order::Forget(Forget { mailbox: record.mailbox.clone() });
        anywhere.directory(forget, deadline).await.map(drop)
    }

    pub(super) async fn change_addresses(
        &self,
        mut request: api::ChangeMailboxAddressesRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::ChangeMailboxAddressesResponse, Problem> {
        for text in request.add.iter_mut().chain(&mut request.remove) {
            *text = stored_form(&self.node, text)?;
        }
        request.add.iter().try_for_each(|text| super::locate::check_new(text))?;
        let Known { record, token, .. } = self.find_mailbox(&request.mailbox, deadline).await?;
        let (had, added, removed) =
            (record.texts().count(), request.add.len(), request.remove.len());
        let change = format!("addresses: {had} -> {added} added, {removed} removed");
        let begun = self.begin(caller, "change addresses", &record, change).await;
        let addresses = self.readdress(&record, &request, deadline).await;
        begun.end(&addresses, deadline).await;
        Ok(api::ChangeMailboxAddressesResponse {
            mailbox_id: record.id().to_string(),
            addresses: addresses?,
            token: Some(token.into()),
        })
    }

    /// The database takes mail for a new address before the directory sends any, and gives an old one up
    /// after the directory did. Gives all addresses.
    async fn readdress(
        &self,
        record: &MailboxRecord,
        request: &api::ChangeMailboxAddressesRequest,
        deadline: Instant,
    ) -> Result<Vec<String>, Problem> {
        let (mailbox, mut new) = (record.mailbox.clone(), folded(&request.add)?);
        folded(&request.remove)?;
        new.retain(|text| !record.texts().any(|own| own.eq_ignore_ascii_case(text)));
        let change = |add: &[String], remove: &[String]| {
            let (add, remove) = (add.to_vec(), remove.to_vec());
            mailbox::command::ChangeAddresses::new(record.id(), add, remove)
        };
        if !new.is_empty() {
            self.change(record, change(&new, &[]), deadline).await?;
        }
        let order = Order::ChangeAddresses(ChangeAddresses {
            mailbox,
            add: request.add.clone(),
            remove: request.remove.clone(),
        });
        let altered = match self.anywhere.directory(order, deadline).await {
            Ok(directory::Outcome::Altered(altered)) => altered,
            Ok(_) => return Err(unexpected(DIRECTORY)),
            Err(problem) => {
                if !new.is_empty() && !problem.reason.is_retryable() {
                    self.change(record, change(&[], &new), deadline).await?;
                }
                return Err(problem);
            }
        };
        // The directory keeps an address that the request both removes and adds.
        let mut gone = request.remove.clone();
        gone.retain(|text| !altered.addresses.iter().any(|own| own.eq_ignore_ascii_case(text)));
        if !gone.is_empty() {
            self.change(record, change(&[], &gone), deadline).await?;
        }
        Ok(altered.addresses)
    }

    pub(super) async fn move_mailbox(
        &self,
        request: api::MoveMailboxRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::MoveMailboxResponse, Problem> {
        let Known { record, moving, token } = self.find_mailbox(&request.mailbox, deadline).await?;
        let database = DatabaseId(request.database_id);
        let moving = if request.only_look {
            moving
        } else {
            if database.0 != 0 && self.node.database(database).is_none() {
                return Err(status::directory(&directory::Rejection::NoDatabase(
                    directory::response::NoDatabase {},
                )));
            }
            restoring::check_not_holding(&self.node, database)?;
            // A move can always be cancelled.
            let anywhere = match database.0 == 0 || database == record.database() {
                true => self.anywhere.clone(),
                false => self.anywhere.in_both_sites("the move")?,
            };
            let mailbox = record.mailbox.clone();
            let order = Move { mailbox, database: database.0, ..Move::default() };
            let name = |id| {
                self.node.database(id).map_or_else(|| "stays".to_owned(), |record| record.name)
            };
            let change = format!("database: {} -> {}", name(record.database()), name(database));
            let begun = self.begin(caller, "move mailbox", &record, change).await;
            let ordered = anywhere.directory(Order::Move(order), deadline).await;
            begun.end(&ordered, deadline).await;
            match ordered? {
                directory::Outcome::Moving(moving) => Some(moving),
                _ => return Err(unexpected(DIRECTORY)),
            }
        };
        let moving = moving.filter(|moving| moving.from != moving.to).unwrap_or_default();
        let ends_here = moving.is_cancelled || moving.is_relocated;
        Ok(api::MoveMailboxResponse {
            mailbox_id: record.id().to_string(),
            database_id: if moving.is_relocated { moving.to } else { record.database },
            moving_to_database_id: if ends_here { 0 } else { moving.to },
            messages: moving.messages,
            copied_messages: moving.copied,
            trouble: moving.trouble,
            token: Some(token.into()),
        })
    }

    /// Puts a change of a mailbox on record.
    async fn begin(
        &self,
        caller: &Caller,
        action: &str,
        record: &MailboxRecord,
        change: String,
    ) -> BegunChange {
        self.audit_change(caller, action, record.id(), change).await.in_steps()
    }

    /// By id or address, also a deleted one that can still be brought back.
    async fn find_mailbox(&self, text: &str, deadline: Instant) -> Result<Known, Problem> {
        let reading = self.node.read(DIRECTORY, deadline).await?;
        let view = View(&*reading.view);
        let record = if text.contains('@') {
            by_address(&*reading.view, &forms(text)?)?.map(|(record, _)| record)
        } else {
            let id = dag_api::convert::mailbox_id(text)?;
            query::by_id(&view, id).map_err(|fault| directory_fault(&fault))?
        };
        let now_ms = self.node.expiry_horizon().0;
        let record = record.filter(|record| {
            record.confirmed && (record.is_live() || record.deleted_until_ms > now_ms)
        });
        let Some(record) = record else {
            probe::check_not_reserved(text)?;
            restoring::check_not_restoring(&self.node)?;
            let text = format!("there is no mailbox {text}");
            return Err(Problem::new(Reason::MailboxNotFound, text).database(DIRECTORY));
        };
        if self.node.is_holding(record.database()) {
            return Err(restoring::held(record.database()));
        }
        let moving = moves::of(&view, &record.mailbox).map_err(|fault| directory_fault(&fault))?;
        reading.still()?;
        Ok(Known { record, moving, token: reading.token })
    }

    /// Changes the mailbox in its database. A refusal is a problem.
    async fn change(
        &self,
        record: &MailboxRecord,
        operation: impl Into<Operation>,
        deadline: Instant,
    ) -> Result<Outcome, Problem> {
        Ok(self.anywhere.change(record.database(), operation.into(), deadline).await?.0)
    }
}

fn state(record: &MailboxRecord) -> &'static str {
    if record.is_live() { "live" } else { "deleted" }
}

fn address(text: &str) -> Result<Address, Problem> {
    Address::parse(text)
        .map_err(|error| Problem::new(Reason::InvalidRequest, error.to_string()).check("address"))
}

/// As they are compared; refuses what is no address.
fn folded(texts: &[String]) -> Result<Vec<String>, Problem> {
    texts.iter().map(|text| Ok(address(text)?.as_str().to_owned())).collect()
}
