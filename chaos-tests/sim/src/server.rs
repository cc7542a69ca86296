//! What stands in for the daemon's front-end service: one request of a client at one node, carried
//! out by the node itself with real mailbox commands.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use dag_api::{Problem, Retry};
use dag_node::node::Node;
use dag_node::request::admission::Kind;
use dag_node::store::bodies::read_body;
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, MailboxId};
use history::op::{Seen, SeenMessage, Token};
use mailbox::query::{self, MessageFilter};
use mailbox::{Operation, Response};
use storage::state::{StateError, StateRead};
use tokio::time::Instant;

/// The folder that every mailbox has.
pub const INBOX: u32 = 1;

/// What a client asks a node for.
#[derive(Debug, Clone)]
pub enum Request {
    /// A change of a mailbox.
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

/// What a node answers.
#[derive(Debug, Clone)]
pub enum Reply {
    /// The command was carried out, or rejected by the state; and the version that reading it needs.
    Written(Response, Token, u32),
    /// What a read saw.
    Seen(Seen, Token),
    /// Nothing was proposed; perhaps this node can help.
    Refused(Option<u64>),
    /// It may have been carried out, or may be later.
    Unknown(String),
    /// A record cannot be read: a finding, always.
    Broken(String),
}

/// Carries a request out on this node.
pub async fn serve(node: &Arc<Node>, request: Request, deadline: Instant) -> Reply {
    let done = match request {
        Request::Write { database, request_id, operation } => {
            write(node, database, &request_id, *operation, deadline).await
        }
        Request::Read { database, mailbox } => read(node, database, mailbox, deadline).await,
    };
    done.unwrap_or_else(|problem| match problem.reason.retry() {
        Retry::SameId => Reply::Unknown(problem.message),
        _ => Reply::Refused(problem.facts.active_node.map(|node| node.0)),
    })
}

async fn write(
    node: &Node,
    database: DatabaseId,
    request_id: &str,
    operation: Operation,
    deadline: Instant,
) -> Result<Reply, Problem> {
    let command = node.mailbox_command(database, request_id, operation).await;
    let command = command.by_rules_of(|| node.mailbox_commands());
    let (version, command) = (command.version, command.encode_to_bytes());
    let _permit = node.admit(database, Kind::Write, command.len() as u64)?;
    let answer = node.propose(database, request_id, command, deadline).await?;
    Ok(match Response::decode_from(answer.reply) {
        Ok(response) => Reply::Written(response, token(answer.token), version),
        Err(fault) => Reply::Broken(fault.to_string()),
    })
}

async fn read(
    node: &Arc<Node>,
    database: DatabaseId,
    mailbox: MailboxId,
    deadline: Instant,
) -> Result<Reply, Problem> {
    let reading = node.read(database, deadline).await?;
    let seen = seen(&*reading.view, mailbox);
    reading.still()?;
    Ok(match seen {
        Ok(seen) => Reply::Seen(seen, token(reading.token)),
        // A disk that rots fails the copy where it is read.
        Err(_) if node.group(database).is_ok_and(|group| group.status().failed.is_some()) => {
            Reply::Refused(None)
        }
        Err(fault) => match fault.downcast_ref() {
            Some(StateError::Damaged { .. }) => {
                node.fail_copy(database, &fault.to_string());
                Reply::Refused(None)
            }
            // The read of a body file met a fault of the disk, or no power.
            Some(StateError::Engine { .. }) => Reply::Refused(None),
            _ => Reply::Broken(fault.to_string()),
        },
    })
}

fn token(token: dag_api::Token) -> Token {
    let dag_api::Token { database, lineage, generation, log_index, log_part } = token;
    Token {
        database: database.0,
        lineage,
        generation: generation.0,
        index: log_index,
        part: log_part,
    }
}

/// Everything that an INBOX shows, with the key that each body carries.
pub fn seen(view: &dyn StateRead, mailbox: MailboxId) -> anyhow::Result<Seen> {
    let view = View(view);
    let Some(folder) = query::get_folder(&view, mailbox, INBOX)? else {
        return Ok(Seen::default());
    };
    let mut messages = Vec::new();
    let mut after = None;
    let mut bodies: BTreeMap<u64, (String, String)> = BTreeMap::new();
    loop {
        let filter = MessageFilter::default();
        let page = query::list_messages(&view, mailbox, INBOX, &filter, after, 1000)?;
        for message in page.items {
            let (key, body) = match bodies.entry(message.email_id) {
                Entry::Occupied(known) => known.get().clone(),
                Entry::Vacant(unknown) => {
                    unknown.insert(body_of(&view, mailbox, message.email_id)?).clone()
                }
            };
            messages.push(SeenMessage {
                uid: message.uid.into(),
                key,
                body,
                modseq: message.modseq,
                flags: flag_names(message.system_flags),
            });
        }
        after = page.next;
        if after.is_none() {
            break;
        }
    }
    Ok(Seen {
        uid_validity: folder.uid_validity.into(),
        uid_next: folder.uid_next.into(),
        highest_modseq: folder.highest_modseq,
        messages,
    })
}

fn body_of(view: &View<'_>, mailbox: MailboxId, email: u64) -> anyhow::Result<(String, String)> {
    let missing = |what: &str| anyhow::anyhow!("email {email}: its {what} is not there");
    let email = query::get_email(view, mailbox, email)?.ok_or_else(|| missing("record"))?;
    let body = match read_body(*view, &query::body_rows(view, &email)?, email.crc32) {
        Err(ReadFault::Store(error)) => return Err(error.into()),
        read => read?,
    };
    let text = String::from_utf8_lossy(&body);
    let key = text.lines().next().and_then(|line| line.strip_prefix("Message-ID: "));
    Ok((key.unwrap_or("no key").to_owned(), format!("{:08x}", email.crc32)))
}

/// The bits of the five flags by name.
pub const FLAGS: [(&str, u32); 4] = [("seen", 1), ("answered", 2), ("flagged", 4), ("draft", 16)];

fn flag_names(bits: u32) -> history::op::Flags {
    let set = FLAGS.iter().filter(|(_, bit)| bits & bit != 0);
    set.map(|(name, _)| (*name).to_owned()).collect()
}
