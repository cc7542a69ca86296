//! Repairs the damaged messages of a database: from its other copies, and then from a backup.
//!
//! A body is identified by its hash, so any object of the repository that has it will do, whatever its age.

use std::collections::{BTreeMap, BTreeSet};

use backup::{Body, MailboxRef, Repository};
use bytes::Bytes;
use dag_admin::admin::Admin;
use dag_admin::failure::{Failure, Result};
use dag_admin::names::Names;
use dag_admin::words::hex;
use dag_api::admin::v1::{
    DamagedMessage, Database, GetStatusResponse, ListDamagedMessagesRequest, PutBodyBackRequest,
};
use dag_types::MailboxId;
use futures::StreamExt as _;
use mailbox::keys::BodyDigest;
use serde::Serialize;

use crate::repository::cannot_use;
use crate::service::{Client, Service};

/// What is known of a damaged message at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub enum State {
    /// A copy that has not answered may have it.
    Awaited,
    /// No copy has it.
    Lost,
    /// The backup has it, and a run without `--plan` puts it back.
    InBackup,
    /// It was put back from the backup.
    Repaired,
}

/// One damaged message.
#[derive(Debug, Clone, Serialize)]
pub struct MessageLine {
    /// The name of its database.
    pub database: String,
    /// An address of its mailbox.
    pub address: String,
    /// The id of its mailbox.
    pub mailbox_id: String,
    /// Null if it was expunged, or its mailbox deleted.
    pub folder: Option<String>,
    /// Null in the same cases.
    pub uid: Option<u32>,
    /// In bytes.
    pub size: u64,
    /// The hash of its content.
    pub blake3: String,
    /// What has become of it.
    pub state: State,
    /// The nodes that may still have it.
    pub awaited_nodes: Vec<String>,
    /// Why the backup cannot supply it. Null if it can, or was not asked.
    pub backup_problem: Option<String>,
}

/// The result for all databases so far.
#[derive(Debug, Default, Serialize)]
pub struct Repairs {
    /// The bodies that the nodes have found on other copies when they asked again.
    pub from_copies: u64,
    /// The messages that were still damaged after that.
    pub messages: Vec<MessageLine>,
}

/// One run of the command.
pub struct Repair<'a> {
    service: Service,
    names: Names,
    repository: Option<&'a Repository>,
    is_plan: bool,
    reason: &'a str,
}

impl<'a> Repair<'a> {
    /// A plan changes nothing, but reads and verifies the bodies in the repository.
    pub fn new(
        (admin, status): (&Admin, &GetStatusResponse),
        repository: Option<&'a Repository>,
        is_plan: bool,
        reason: &'a str,
    ) -> Result<Self> {
        let (service, names) = (Service::new(admin, status)?, Names::of(status));
        Ok(Self { service, names, repository, is_plan, reason })
    }

    /// Adds the messages of one database to `repairs`, even if it fails halfway. `progress` receives the number of
    /// bodies that the backup has supplied, and of all.
    pub async fn run(
        &self,
        database: &Database,
        repairs: &mut Repairs,
        progress: &dyn Fn(usize, usize),
    ) -> Result {
        let damaged = self.list(database, &mut repairs.from_copies).await?;
        let mut outcomes = BTreeMap::new();
        let result = match self.repository {
            Some(repository) => {
                self.put_back(repository, database, &damaged, &mut outcomes, progress).await
            }
            None => Ok(()),
        };
        let line = |message: DamagedMessage| {
            let outcome = outcomes.get(&message.hash[..]);
            let state = match outcome {
                Some(Ok(())) if self.is_plan => State::InBackup,
                Some(Ok(())) => State::Repaired,
                _ if message.lost => State::Lost,
                _ => State::Awaited,
            };
            MessageLine {
                database: database.name.clone(),
                address: message.address,
                mailbox_id: MailboxId::from_slice(&message.mailbox_id)
                    .unwrap_or_default()
                    .to_string(),
                folder: (message.uid != 0).then_some(message.folder),
                uid: Some(message.uid).filter(|uid| *uid != 0),
                size: message.size,
                blake3: hex(&message.hash),
                state,
                awaited_nodes: self.names.list(&message.awaited_nodes),
                backup_problem: outcome.cloned().and_then(std::result::Result::err),
            }
        };
        repairs.messages.extend(damaged.into_iter().map(line));
        result
    }

    async fn list(
        &self,
        database: &Database,
        from_copies: &mut u64,
    ) -> Result<Vec<DamagedMessage>> {
        let what = format!("list the damaged messages of {}", database.name);
        let mut request = ListDamagedMessagesRequest {
            database_id: database.database_id,
            after: Bytes::new(),
            ask_again: !self.is_plan,
            reason: self.reason.to_owned(),
        };
        let mut messages = Vec::new();
        loop {
            let page = self
                .service
                .call(&what, database.database_id, &request, Client::list_damaged_messages)
                .await?;
            messages.extend(page.messages);
            *from_copies += page.repaired_bodies;
            if page.next.is_empty() {
                return Ok(messages);
            }
            request.after = page.next;
        }
    }

    /// Looks for each body among the saved mail of every mailbox that has it.
    async fn put_back(
        &self,
        repository: &Repository,
        database: &Database,
        damaged: &[DamagedMessage],
        outcomes: &mut BTreeMap<BodyDigest, std::result::Result<(), String>>,
        progress: &dyn Fn(usize, usize),
    ) -> Result {
        let mut by_mailbox = BTreeMap::<MailboxId, BTreeSet<BodyDigest>>::new();
        for message in damaged {
            if let Some((id, hash)) =
                MailboxId::from_slice(&message.mailbox_id).zip(message.hash[..].try_into().ok())
            {
                by_mailbox.entry(id).or_default().insert(hash);
            }
        }
        let (all, mut done) = (BTreeSet::from_iter(by_mailbox.values().flatten()).len(), 0);
        for (id, hashes) in &by_mailbox {
            for mailbox in [MailboxRef::real(*id), MailboxRef::holding(*id)] {
                let is_open = |hash: &&BodyDigest| !matches!(outcomes.get(*hash), Some(Ok(())));
                let wanted: BTreeSet<BodyDigest> = hashes.iter().filter(is_open).copied().collect();
                if wanted.is_empty() {
                    break;
                }
                let saved = match repository.search_bodies(mailbox, &wanted).await {
                    Ok(saved) => saved,
                    Err(error) => {
                        let why = problem(error)?;
                        wanted
                            .into_iter()
                            .for_each(|hash| _ = outcomes.entry(hash).or_insert(Err(why.clone())));
                        continue;
                    }
                };
                let mut bodies = repository.bodies(&saved, wanted);
                while let Some(Body { hash, content }) = bodies.next().await {
                    match content {
                        Ok(body) => {
                            self.send(database, body).await?;
                            outcomes.insert(hash, Ok(()));
                            done += 1;
                            progress(done, all);
                        }
                        Err(error) => _ = outcomes.entry(hash).or_insert(Err(problem(error)?)),
                    }
                }
            }
        }
        Ok(())
    }

    /// A body that is no longer damaged when it arrives counts as repaired too.
    async fn send(&self, database: &Database, body: Bytes) -> Result {
        if self.is_plan {
            return Ok(());
        }
        let (database_id, reason) = (database.database_id, self.reason.to_owned());
        let (what, request) = (
            format!("put a message back into {}", database.name),
            PutBodyBackRequest { database_id, body, reason },
        );
        self.service.call(&what, database_id, &request, Client::put_body_back).await.map(drop)
    }
}

/// Why one body is not available. A repository that cannot be reached is a failure.
fn problem(error: backup::Error) -> std::result::Result<String, Failure> {
    match error {
        backup::Error::UnknownBody(_) => Ok("the backup does not have it".to_owned()),
        error if crate::saved::is_of_mailbox(&error) => Ok(error.to_string()),
        error => Err(cannot_use("read messages from the backup")(error)),
    }
}
