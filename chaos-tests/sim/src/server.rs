//! One request of a client at one node. The daemon's mailbox service handles it, and its response is put into the
//! terms of a history.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::mailbox_service_server::MailboxService as _;
use dag_api::{Problem, Reason, Retry};
use dag_node::node::Node;
use dag_node::request::admission::Kind;
use dag_node::request::text::folder_id;
use dag_types::{DatabaseId, MailboxId};
use history::op::{Answer, AppendedAt, Seen, SeenMessage, StoreResult, Token};
use mailbox::{Operation, Response};
use mailbox_service::MailboxServer;
use tokio::time::Instant;
use tonic::Status;

use crate::world::lock;

/// The folder that every mailbox has.
pub const INBOX: u32 = 1;

/// The bits of the five flags by name.
pub const FLAGS: [(&str, u32); 4] = [("seen", 1), ("answered", 2), ("flagged", 4), ("draft", 16)];

/// What a client asks a node for.
#[derive(Debug, Clone)]
pub enum Request {
    /// A call of the mailbox API that changes something.
    Call(Box<Call>),
    /// A command that is proposed directly. Scripts use it for what the API does not let a caller choose, such as
    /// the ID of a mailbox.
    Write {
        /// In which database.
        database: DatabaseId,
        /// The same for every attempt.
        request_id: String,
        /// The change.
        operation: Box<Operation>,
    },
    /// All messages of a mailbox's INBOX.
    Read {
        /// In which database.
        database: DatabaseId,
        /// Of which mailbox.
        mailbox: MailboxId,
    },
}

/// The changes that clients make through the mailbox API.
#[derive(Debug, Clone)]
pub enum Call {
    /// `AppendMessage`.
    Append(api::AppendMessageRequest),
    /// `DeliverMessage`.
    Deliver(api::DeliverMessageRequest),
    /// `StoreFlags`.
    Store(api::StoreFlagsRequest),
    /// `ExpungeMessages`.
    Expunge(api::ExpungeMessagesRequest),
}

/// What a node answers.
#[derive(Debug, Clone)]
pub enum Reply {
    /// The call was carried out.
    Answered(Answer, Token),
    /// The command was carried out, or rejected by the state.
    Written(Response),
    /// What a read saw.
    Seen(Seen, Token),
    /// The active copy says that its database has no such mailbox.
    NoMailbox,
    /// Nothing was proposed; perhaps this node can help.
    Refused(Option<u64>),
    /// It may have been carried out, or may be later.
    Unknown(String),
    /// A record cannot be read, or a response makes no sense: a finding, always.
    Broken(String),
}

/// The mailbox service of a running node.
#[derive(Clone)]
pub struct Server {
    node: Arc<Node>,
    service: MailboxServer,
    stored_mail: Arc<Mutex<Vec<Token>>>,
}

impl Server {
    /// Starts with empty queues, as the daemon does.
    pub fn new(node: Arc<Node>) -> Self {
        let pools = mailbox_service::pools::Pools::new(&node).into();
        Self { service: MailboxServer::new(node.clone(), pools), node, stored_mail: Arc::default() }
    }

    /// The entries with new mail that were acknowledged since the last call.
    pub fn take_stored_mail(&self) -> Vec<Token> {
        std::mem::take(&mut lock(&self.stored_mail))
    }

    /// Carries a request out on this node.
    pub async fn serve(&self, request: Request, patience: Duration) -> Reply {
        let done = match request {
            Request::Call(call) => self.call(*call, patience).await,
            Request::Write { database, request_id, operation } => {
                let deadline = Instant::now() + patience;
                self.write(database, &request_id, *operation, deadline).await.map_err(Status::from)
            }
            Request::Read { database, mailbox } => self.read(database, mailbox, patience).await,
        };
        done.unwrap_or_else(|status| self.failure(&status))
    }

    fn failure(&self, status: &Status) -> Reply {
        let Some(problem) = Problem::from_status(status) else {
            return Reply::Broken(status.to_string());
        };
        // A disk that rots fails the copy where it is read.
        let group = problem.facts.database.and_then(|database| self.node.group(database).ok());
        let has_failed = group.is_some_and(|group| group.status().failed.is_some());
        match problem.reason {
            Reason::MailboxMoved => Reply::NoMailbox,
            Reason::RecordCorrupt if has_failed => Reply::Refused(None),
            Reason::RecordCorrupt | Reason::DigestMismatch | Reason::InvalidRequest => {
                Reply::Broken(problem.message)
            }
            reason if reason.retry() == Retry::SameId => Reply::Unknown(problem.message),
            _ => Reply::Refused(problem.facts.active_node.map(|node| node.0)),
        }
    }

    async fn call(&self, call: Call, patience: Duration) -> Result<Reply, Status> {
        let (answer, at) = match call {
            Call::Append(request) => {
                let response = self.service.append_message(within(patience, request)).await?;
                let done = response.into_inner().appended.unwrap_or_default();
                let at = vec![appended_at(done.uid_validity, done.uid, done.modseq)];
                (Answer::Appended { at }, done.token)
            }
            Call::Deliver(request) => {
                let response = self.service.deliver_message(within(patience, request)).await?;
                let done = response.into_inner().delivered.unwrap_or_default();
                let stored = [api::DeliverCode::Stored, api::DeliverCode::Duplicate];
                if !done.results.iter().all(|it| stored.contains(&it.code())) {
                    return Ok(Reply::Broken(format!("a delivery is refused: {done:?}")));
                }
                let at =
                    done.results.iter().map(|it| appended_at(it.uid_validity, it.uid, it.modseq));
                (Answer::Appended { at: at.collect() }, done.token)
            }
            Call::Store(request) => {
                let done = self.service.store_flags(within(patience, request)).await?.into_inner();
                let (result, modseq) = match &done {
                    it if !uids(&it.changed).is_empty() => (StoreResult::Changed, Some(it.modseq)),
                    it if !uids(&it.unchanged).is_empty() => (StoreResult::Same, None),
                    it if !uids(&it.modified).is_empty() => (StoreResult::Modified, None),
                    _ => (StoreResult::Missing, None),
                };
                (Answer::Stored { result, modseq, flags: None }, done.token)
            }
            Call::Expunge(request) => {
                let done = self.service.expunge_messages(within(patience, request)).await?;
                let done = done.into_inner();
                let uids = uids(&done.vanished);
                let modseq = if uids.is_empty() { 0 } else { done.modseq };
                (Answer::Expunged { uids, modseq }, done.token)
            }
        };
        let token = token(at)?;
        if matches!(answer, Answer::Appended { .. }) {
            lock(&self.stored_mail).push(token);
        }
        Ok(Reply::Answered(answer, token))
    }

    async fn write(
        &self,
        database: DatabaseId,
        request_id: &str,
        operation: Operation,
        deadline: Instant,
    ) -> Result<Reply, Problem> {
        let node = &self.node;
        let command = node.mailbox_command(database, request_id, operation).await;
        let command = node.by_current_rules(command);
        let needs = replication::Needs { two_disks: command.adds_mail(), two_sites: false };
        let command = command.encode_to_bytes();
        let _permit = node.admit(database, Kind::Write, command.len() as u64)?;
        let command = replication::Command::from(command).needing(needs);
        let answer = node.propose(database, request_id, command, deadline).await?;
        if needs.two_disks {
            lock(&self.stored_mail).push(token(Some(answer.token.into()))?);
        }
        Ok(match Response::decode_from(answer.reply) {
            Ok(response) => Reply::Written(response),
            Err(fault) => Reply::Broken(fault.to_string()),
        })
    }

    /// Everything that an INBOX shows, with the key that each body carries.
    async fn read(
        &self,
        database: DatabaseId,
        mailbox: MailboxId,
        patience: Duration,
    ) -> Result<Reply, Status> {
        let mut request = api::ListMessagesRequest {
            mailbox: Some(reference(database, mailbox)),
            folder_id: folder_id(INBOX),
            page_size: dag_api::limits::PAGE_MAX,
            ..Default::default()
        };
        let first = self.service.list_messages(within(patience, request.clone())).await?;
        let mut list = first.into_inner();
        while !list.next_page_token.is_empty() {
            request.page_token = list.next_page_token;
            let page = self.service.list_messages(within(patience, request.clone())).await?;
            let page = page.into_inner();
            // Pages of two versions of the folder are no observation of either.
            if page.highest_modseq != list.highest_modseq {
                return Ok(Reply::Refused(None));
            }
            list.messages.extend(page.messages);
            list.next_page_token = page.next_page_token;
        }
        let bodies = match list.messages.is_empty() {
            true => BTreeMap::new(),
            false => self.bodies(reference(database, mailbox), patience).await?,
        };
        let seen = list.messages.iter().map(|message| {
            let (key, body) = bodies.get(&message.email_id)?.clone();
            let set = FLAGS.iter().filter(|(_, bit)| message.system_flags & bit != 0);
            let flags = set.map(|(name, _)| (*name).to_owned()).collect();
            Some(SeenMessage { uid: message.uid.into(), key, body, modseq: message.modseq, flags })
        });
        // A message can be expunged between the two calls.
        let Some(messages) = seen.collect() else { return Ok(Reply::Refused(None)) };
        let seen = Seen {
            uid_validity: list.uid_validity.into(),
            uid_next: list.uid_next.into(),
            highest_modseq: list.highest_modseq,
            messages,
        };
        Ok(Reply::Seen(seen, token(list.token)?))
    }

    /// The key and the checksum of each email. They never change, so they are read without a second barrier, which
    /// would hide a faulty first one.
    async fn bodies(
        &self,
        mailbox: api::MailboxRef,
        patience: Duration,
    ) -> Result<BTreeMap<String, (String, String)>, Status> {
        let consistency = api::ReadConsistency::Stale.into();
        let mut request = api::FetchMessagesRequest {
            mailbox: Some(mailbox),
            folder_id: folder_id(INBOX),
            sections: vec![api::SectionRequest::default()],
            read: Some(api::ReadOptions { consistency, min_token: None }),
            ..Default::default()
        };
        let mut bodies = BTreeMap::new();
        loop {
            let page = self.service.fetch_messages(within(patience, request.clone())).await?;
            let page = page.into_inner();
            for mut fetched in page.messages {
                let body = fetched.sections.pop().unwrap_or_default().data;
                let text = String::from_utf8_lossy(&body);
                let key = text.lines().next().and_then(|line| line.strip_prefix("Message-ID: "));
                let found = (key.unwrap_or("no key").to_owned(), checksum(&body));
                bodies.insert(fetched.message.unwrap_or_default().email_id, found);
            }
            request.after_uid = page.next_after_uid;
            if request.after_uid == 0 {
                return Ok(bodies);
            }
        }
    }
}

/// A mailbox as the API names it.
pub fn reference(database: DatabaseId, mailbox: MailboxId) -> api::MailboxRef {
    api::MailboxRef {
        mailbox_id: mailbox.to_string(),
        database_id: database.0,
        ..Default::default()
    }
}

/// A body as a history names it.
pub fn checksum(body: &[u8]) -> String {
    format!("{:08x}", crc32fast::hash(body))
}

fn within<T>(patience: Duration, message: T) -> tonic::Request<T> {
    let mut request = tonic::Request::new(message);
    request.set_timeout(patience);
    request
}

fn appended_at(uid_validity: u32, uid: u32, modseq: u64) -> AppendedAt {
    AppendedAt { uid_validity: uid_validity.into(), uid: uid.into(), modseq }
}

fn uids(set: &Option<api::UidSet>) -> Vec<u64> {
    set.iter().flat_map(api::UidSet::iter).map(u64::from).collect()
}

fn token(token: Option<api::CommitToken>) -> Result<Token, Problem> {
    let dag_api::Token { database, lineage, generation, log_index, log_part } =
        dag_api::Token::try_from(&token.unwrap_or_default())?;
    Ok(Token {
        database: database.0,
        lineage,
        generation: generation.0,
        index: log_index,
        part: log_part,
    })
}
