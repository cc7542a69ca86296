//! Draws operations, has a site's own handlers carry them out, and notes in the ledger what they have acknowledged.

use bytes::Bytes;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::account_service_server::AccountService as _;
use dag_api::mailbox::v1::mailbox_service_server::MailboxService as _;
use dag_api::{Problem, Reason, convert};
use dag_node::request::text::folder_id;
use dag_types::{DatabaseId, MailboxId};
use mailbox_service::MailboxServer;

use super::ledger::{ADDRESSES, Deed, Ledger, Mail, Place, READER, Snapshot};
use crate::lost_site::{Scene, Side};
use crate::scene::Missing;
use crate::server::reference;

const DIRECTORY: DatabaseId = DatabaseId::DIRECTORY;

/// Calls a handler on the node that serves a database.
macro_rules! call {
    ($operator:ident, $database:expr, $method:ident, $request:expr) => {{
        let request = $request;
        $operator.call($database, request, |server, it| async move { server.$method(it).await })
    }};
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    AddUser,
    SetPassword,
    Disable,
    AddAddress,
    RemoveAddress,
    Rename,
    Swap,
    Delete,
    Undelete,
    Purge,
    Forward,
    Hold,
    LiftHold,
    CreateFolder,
    /// Selects the newest folder for the following steps.
    Enter,
    Subscribe,
    Grant,
    Withdraw,
    Deliver,
    Append,
    Move,
    Expunge,
    ExpungePermanently,
}

/// Each operation with its weight. The steps of one concern the same mailbox and the same addresses.
const OPERATIONS: [(u64, &[Step]); 26] = {
    use Step::*;
    [
        (3, &[AddUser, Deliver]),
        (2, &[SetPassword]),
        (1, &[Disable]),
        (2, &[AddAddress]),
        (2, &[RemoveAddress]),
        (2, &[Rename]),
        (1, &[Rename, AddUser, Deliver]),
        (1, &[Swap]),
        (1, &[Delete]),
        (2, &[Undelete]),
        (1, &[Delete, Purge]),
        (1, &[Delete, Purge, AddUser, Deliver]),
        (2, &[Forward]),
        (2, &[Hold]),
        (1, &[Hold, Expunge]),
        (2, &[LiftHold]),
        (3, &[CreateFolder, Append]),
        (2, &[Subscribe]),
        (4, &[Grant]),
        (2, &[Withdraw]),
        (2, &[Withdraw, Append]),
        (5, &[Deliver]),
        (4, &[Append]),
        (3, &[Move]),
        (2, &[Expunge]),
        (2, &[ExpungePermanently]),
    ]
};

/// Odd seeds also draw these, because folders with different rights are rare otherwise.
const SHARING: [(u64, &[Step]); 5] = {
    use Step::*;
    [
        (4, &[Grant, CreateFolder, Enter, Withdraw, Append]),
        (4, &[CreateFolder, Enter, Grant, Append]),
        (6, &[CreateFolder, Enter, Move]),
        (6, &[Enter, Move]),
        (4, &[Withdraw]),
    ]
};

/// What the steps of an operation concern.
struct Target {
    id: MailboxId,
    /// One of its addresses, or any address if the operation begins with a new user.
    address: String,
    /// Any address.
    other: String,
    /// One of its folders.
    folder: u32,
}

/// Whoever works at one place.
pub(super) struct Operator<'a, 'w> {
    scene: &'a mut Scene<'w>,
    ledger: &'a mut Ledger,
    side: &'a Side,
    place: Place,
}

impl<'a, 'w> Operator<'a, 'w> {
    pub fn new(
        scene: &'a mut Scene<'w>,
        ledger: &'a mut Ledger,
        side: &'a Side,
        place: Place,
    ) -> Self {
        Self { scene, ledger, side, place }
    }

    pub fn work(&mut self, operations: u64) {
        let shares = !self.scene.world.schedule.seed.is_multiple_of(2);
        let all = OPERATIONS.iter().chain(SHARING.iter().filter(|_| shares));
        let weighted = all.flat_map(|(weight, it)| (0..*weight).map(move |_| *it));
        let weighted: Vec<&[Step]> = weighted.collect();
        for _ in 0..operations {
            let (now, dice) = (Snapshot::of(self.scene.world, self.side), &mut self.scene.dice);
            let live = now.mailboxes.values().filter(|it| !it.is_deleted).count();
            let steps = if live < 2 { OPERATIONS[0].1 } else { *dice.pick(&weighted) };
            let mut fitting: Vec<_> = now.mailboxes.iter().collect();
            fitting.retain(|(id, it)| {
                now.entries.contains_key(id) && it.is_deleted == (steps[0] == Step::Undelete)
            });
            let other = (*dice.pick(&ADDRESSES)).to_owned();
            let mut target =
                Target { id: MailboxId::NIL, address: other.clone(), other, folder: 0 };
            if steps[0] != Step::AddUser && !fitting.is_empty() {
                let (id, mailbox) = *dice.pick(&fitting);
                target.id = *id;
                target.address = dice.pick(&now.entries[id].addresses).clone();
                target.folder = dice.pick(&mailbox.folders).id;
            }
            for step in steps {
                let (name, Target { address, other, folder, .. }) =
                    (self.ledger.name(target.id), &target);
                let line = format!("{:?}: {step:?} {name} {address} {other} {folder}", self.place);
                self.ledger.log.push(line);
                let outcome =
                    self.step(*step, &mut target).map_err(|problem| problem.reason.as_str());
                self.remark(format!("-> {}", outcome.err().unwrap_or("done")));
            }
        }
    }

    /// The account behind each address that a mailbox has.
    pub fn logins(&mut self, merged: &Snapshot) -> Result<Vec<api::Account>, Missing> {
        let users = merged.entries.values().flat_map(|it| it.addresses.clone()).collect();
        let found =
            call!(self, DIRECTORY, get_logins, api::GetLoginsRequest { users, stale: false });
        let logins = found.map_err(|_| "the logins cannot be read")?.logins;
        Ok(logins.into_iter().filter_map(|login| login.account).collect())
    }

    fn step(&mut self, step: Step, target: &mut Target) -> Result<(), Problem> {
        let (now, number) = (Snapshot::of(self.scene.world, self.side), self.ledger.log.len());
        let (id, address, other) = (&target.id, &target.address, &target.other);
        let folder = &mut target.folder;
        match step {
            Step::AddUser => return self.add_user(address),
            Step::Deliver => return self.deliver(address),
            _ => {}
        }
        let (entry, rows) = now.entries.get(id).zip(now.mailboxes.get(id)).ok_or_else(skipped)?;
        let (id, database, request_id) = (*id, entry.database, format!("request-{number}"));
        let (mailbox, user) = (Some(reference(database, id)), id.to_string());
        let messages: Vec<_> = rows.messages.iter().collect();
        let message = (!messages.is_empty()).then(|| *self.scene.dice.pick(&messages));
        match step {
            Step::AddUser | Step::Deliver => Ok(()),
            Step::Enter => {
                *folder = rows.folders.last().ok_or_else(skipped)?.id;
                Ok(())
            }
            Step::SetPassword => {
                let password_hash = Some(format!("password {number}"));
                self.ledger.passwords.insert(format!("password {number}"), id);
                self.set_account(api::AccountChange { user, password_hash, ..Default::default() })
            }
            Step::Disable => {
                let disabled = Some(true);
                self.set_account(api::AccountChange { user, disabled, ..Default::default() })?;
                self.note(Deed::Disabled(id), Ok(()))
            }
            Step::AddAddress => self.readdress(id, Some(other), None),
            Step::RemoveAddress => self.readdress(id, None, Some(address)),
            Step::Rename => self.readdress(id, Some(other), Some(address)),
            Step::Swap => {
                let partner = now.owner(other).filter(|it| *it != id).ok_or_else(skipped)?;
                let spare = format!("spare{number}@example.org");
                self.readdress(id, Some(&spare), Some(address))?;
                self.readdress(partner, Some(address), Some(other))?;
                self.readdress(id, Some(other), Some(&spare))
            }
            Step::Delete => {
                let request = api::DeleteMailboxRequest { mailbox: user };
                call!(self, DIRECTORY, delete_mailbox, request).map(drop)
            }
            Step::Undelete => {
                let request = api::UndeleteMailboxRequest { mailbox: user };
                call!(self, DIRECTORY, undelete_mailbox, request).map(drop)
            }
            Step::Purge if !rows.is_deleted => Err(skipped()),
            Step::Purge => {
                let request = api::PurgeMailboxRequest { mailbox: user };
                let done = call!(self, DIRECTORY, purge_mailbox, request);
                self.note(Deed::Purged(id), done)
            }
            Step::Forward => {
                let [private, list] =
                    [format!("p{number}@private.example"), format!("list{number}@example.org")];
                let forward = |source: &String, targets| api::ForwardChange {
                    source: source.clone(),
                    targets,
                    ..Default::default()
                };
                let own = forward(address, vec![address.clone(), private.clone()]);
                let changes = vec![own, forward(&list, vec![address.clone()])];
                self.ledger.forwards.extend([(private, id), (list, id)]);
                let request = api::SetForwardsRequest { changes, ..Default::default() };
                call!(self, DIRECTORY, set_forwards, request).map(drop)
            }
            Step::Hold | Step::LiftHold if rows.is_held == (step == Step::Hold) => Err(skipped()),
            Step::Hold | Step::LiftHold => {
                let mut request =
                    api::UpdateMailboxRequest { mailbox, request_id, ..Default::default() };
                request.settings.get_or_insert_default().litigation_hold = !rows.is_held;
                request.update_mask.get_or_insert_default().paths.push("litigation_hold".into());
                let done = call!(self, database, update_mailbox, request);
                self.note(if rows.is_held { Deed::Lifted(id) } else { Deed::Held(id) }, done)
            }
            Step::CreateFolder => {
                let display_name = (*self.scene.dice.pick(&["A", "B"])).to_owned();
                let is_child = self.scene.dice.chance(600);
                let parent_id = if is_child { folder_id(*folder) } else { String::new() };
                self.remark(format!("{display_name} in {parent_id:?}"));
                let blank = api::CreateFolderRequest { mailbox, request_id, ..Default::default() };
                let request = api::CreateFolderRequest { parent_id, display_name, ..blank };
                call!(self, database, create_folder, request).map(drop)
            }
            Step::Subscribe => {
                let mut request =
                    api::UpdateFolderRequest { mailbox, request_id, ..Default::default() };
                let changed = request.folder.get_or_insert_default();
                (changed.folder_id, changed.subscribed) =
                    (folder_id(*folder), !rows.folder(*folder).ok_or_else(skipped)?.is_subscribed);
                request.update_mask.get_or_insert_default().paths.push("subscribed".into());
                let done = call!(self, database, update_folder, request);
                self.note(Deed::Subscribed(id), done)
            }
            Step::Grant | Step::Withdraw => {
                let rights = if step == Step::Grant { "lr" } else { "" }.to_owned();
                let entry = Some(api::FolderRights { identifier: READER.to_owned(), rights });
                let (folder_id, operation) =
                    (folder_id(*folder), api::RightsOperation::Replace.into());
                let request = api::SetFolderRightsRequest {
                    mailbox,
                    folder_id,
                    entry,
                    operation,
                    request_id,
                    ..Default::default()
                };
                call!(self, database, set_folder_rights, request).map(drop)
            }
            Step::Append => {
                let (key, content) = self.compose(id);
                let (folder_id, size) = (folder_id(*folder), content.len() as u64);
                let header = api::AppendHeader {
                    mailbox,
                    folder_id,
                    request_id,
                    size,
                    ..Default::default()
                };
                let request = api::AppendMessageRequest { header: Some(header), content };
                call!(self, database, append_message, request)?;
                self.note(Deed::Stored(key), Ok(()))
            }
            Step::Move => {
                let (key, at) = message.filter(|it| it.1.folder != *folder).ok_or_else(skipped)?;
                self.remark(key.clone());
                let request = api::MoveMessagesRequest {
                    mailbox,
                    folder_id: folder_id(at.folder),
                    uids: Some(api::UidSet::range(at.uid, at.uid)),
                    to_folder_id: folder_id(*folder),
                    request_id,
                    ..Default::default()
                };
                let done = call!(self, database, move_messages, request);
                self.note(Deed::Moved(key.clone()), done)
            }
            Step::Expunge | Step::ExpungePermanently => {
                let (key, at) = message.ok_or_else(skipped)?;
                self.remark(key.clone());
                let request = api::ExpungeMessagesRequest {
                    mailbox,
                    folder_id: folder_id(at.folder),
                    uids: Some(api::UidSet::range(at.uid, at.uid)),
                    beyond_recovery: step == Step::ExpungePermanently,
                    request_id,
                    ..Default::default()
                };
                let done = call!(self, database, expunge_messages, request);
                self.note(Deed::Expunged { key: key.clone(), is_held: rows.is_held }, done)
            }
        }
    }

    /// Some mailboxes keep no recoverable items. A few are in the database that the lost site cannot change.
    fn add_user(&mut self, address: &str) -> Result<(), Problem> {
        let password = format!("password {}", self.ledger.log.len());
        let retention_ms = *self.scene.dice.pick(&[0, 86_400_000]);
        let database_id = *self.scene.dice.pick(&[16, 16, 16, 17, 18, 18]);
        let done = self.set_account(api::AccountChange {
            user: address.to_owned(),
            expect: api::Expectation::New.into(),
            password_hash: Some(password.clone()),
            database_id: if self.place == Place::Lost { database_id & !1 } else { database_id },
            settings: Some(api::MailboxSettings { retention_ms, ..Default::default() }),
            ..Default::default()
        });
        // A user who is given the mailbox of an earlier one stays unknown, and so does their password.
        let owner = Snapshot::of(self.scene.world, self.side).owner(address);
        if let Some(id) = owner.filter(|id| !self.ledger.persons.contains(id)) {
            self.ledger.persons.push(id);
            self.ledger.passwords.insert(password, id);
            self.remark(format!("{} in {database_id}, {retention_ms} ms", self.ledger.name(id)));
        }
        done
    }

    fn set_account(&mut self, change: api::AccountChange) -> Result<(), Problem> {
        let request =
            api::SetAccountsRequest { changes: vec![change], add_domains: true, dry_run: false };
        let failure = call!(self, DIRECTORY, set_accounts, request)?.results.remove(0).failure;
        failure.map_or(Ok(()), |it| Err(Problem::from_failure(&it).unwrap_or_else(|_| unknown())))
    }

    fn readdress(
        &mut self,
        id: MailboxId,
        add: Option<&String>,
        remove: Option<&String>,
    ) -> Result<(), Problem> {
        let [add, remove] = [add, remove].map(|it| it.cloned().into_iter().collect());
        let request = api::ChangeMailboxAddressesRequest { mailbox: id.to_string(), add, remove };
        call!(self, DIRECTORY, change_mailbox_addresses, request).map(drop)
    }

    fn deliver(&mut self, address: &str) -> Result<(), Problem> {
        let address = address.to_owned();
        let request = api::ResolveAddressRequest { address: address.clone(), ..Default::default() };
        let api::MailboxRef { mailbox_id, database_id, .. } =
            call!(self, DIRECTORY, resolve_address, request)?.mailbox.ok_or_else(skipped)?;
        let (key, content) = self.compose(convert::mailbox_id(&mailbox_id)?);
        let header = Some(api::DeliverHeader {
            delivery_id: key.clone(),
            database_id,
            envelope_from: "sender@example.net".to_owned(),
            recipients: vec![api::Recipient { mailbox_id, address }],
            size: content.len() as u64,
            ..Default::default()
        });
        let request = api::DeliverMessageRequest { header, content };
        let done = call!(self, DatabaseId(database_id), deliver_message, request)?;
        match done.delivered.unwrap_or_default().results[0].code() {
            api::DeliverCode::Stored | api::DeliverCode::Duplicate => {
                self.note(Deed::Stored(key), Ok(()))
            }
            _ => Err(Problem::new(Reason::MailboxNotFound, "the recipient is rejected")),
        }
    }

    fn compose(&mut self, owner: MailboxId) -> (String, Bytes) {
        let key = format!("m{}", self.ledger.log.len());
        self.ledger.mail.insert(key.clone(), Mail { owner, place: self.place });
        self.remark(format!("{key} for {}", self.ledger.name(owner)));
        let content = format!("Message-ID: <{key}@sim>\r\n\r\nText\r\n").into();
        (key, content)
    }

    /// Notes a deed, unless it has certainly failed.
    fn note<T>(&mut self, deed: Deed, outcome: Result<T, Problem>) -> Result<(), Problem> {
        if outcome.as_ref().err().is_none_or(|it| it.reason == Reason::OutcomeUnknown) {
            self.ledger.deeds.insert((self.place, deed));
        }
        outcome.map(drop)
    }

    fn remark(&mut self, text: String) {
        self.ledger.log.last_mut().expect("a step has begun").push_str(&format!(" {text}"));
    }

    /// Repeats a call until its outcome is known, except at the lost site, which is cut off for good.
    fn call<R: Clone, T: Send + 'static, F>(
        &mut self,
        database: DatabaseId,
        message: R,
        method: impl Fn(MailboxServer, tonic::Request<R>) -> F,
    ) -> Result<T, Problem>
    where
        F: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send + 'static,
    {
        let effort = if self.place == Place::Lost { Side::ONCE } else { Side::UNTIL_KNOWN };
        self.side.call(self.scene.world, effort, database, message, method)
    }
}

fn skipped() -> Problem {
    Problem::new(Reason::CheckFailed, "the step does not apply")
}

fn unknown() -> Problem {
    Problem::new(Reason::OutcomeUnknown, "the failure cannot be read")
}
