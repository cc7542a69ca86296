//! Calls of the `RestoreService`. Each goes to the node that can handle it, and is retried across failovers.

use std::cell::RefCell;
use std::collections::HashMap;
use std::time::{Duration, Instant};

use bytes::Bytes;
use dag_admin::admin::Admin;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_admin::member::Member;
use dag_admin::way::CONNECT;
use dag_api::admin::v1::restore_service_client::RestoreServiceClient;
use dag_api::admin::v1::{
    DirectoryEntry, GetStatusResponse, ListDirectoryRequest, NodeStatus, SetRestoringRequest,
};
use dag_api::limits::{RESTORE_REQUEST_BYTES_MAX, WIRE_BYTES_MAX};
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, MailboxId};
use tonic::transport::Channel;
use tonic::{Code, Request, Response, Status};

/// The generated client.
pub type Client = RestoreServiceClient<Channel>;

/// The mailboxes that a DAG lists.
pub type Directory = HashMap<MailboxId, DirectoryEntry>;

/// How long a restore waits for a database without `--timeout`. It outlasts a failover and a restart.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// How long one call may take. Verifying a large mailbox takes minutes, and pings detect a node that has stopped.
const CALL: Duration = Duration::from_secs(600);
const PAUSE: Duration = Duration::from_millis(100);

/// The data nodes of a DAG, with open connections.
pub struct Service {
    admin: Admin,
    nodes: Vec<Node>,
    /// For each database, the position in `nodes` that is asked first.
    active: RefCell<HashMap<u64, usize>>,
}

struct Node {
    member: Member,
    channel: RefCell<Option<Channel>>,
}

impl Service {
    /// For the DAG that has this status.
    pub fn new(admin: &Admin, status: &GetStatusResponse) -> Result<Self> {
        // A witness has no databases, but it may lead the control group.
        let mut members: Vec<&NodeStatus> = status.nodes.iter().collect();
        members.sort_by_key(|node| (node.witness, !node.reachable));
        let members = members.into_iter().map(|status| Member::new(admin, status));
        let members = members.filter(|member| member.address().is_ok());
        let nodes: Vec<Node> =
            members.map(|member| Node { member, channel: RefCell::default() }).collect();
        if nodes.is_empty() {
            let what = "The DAG's status lists no nodes.";
            return Err(Failure::new(Exit::Failed, what).next("dagctl status"));
        }
        Ok(Self { admin: admin.clone(), nodes, active: RefCell::default() })
    }

    /// The client for all other calls.
    pub fn admin(&self) -> &Admin {
        &self.admin
    }

    /// Calls the node where `database` is active. `what` is a verb and its object. The failure has `gave_up` set if
    /// no node could handle the call in time.
    pub async fn call<Q: Clone, T>(
        &self,
        what: &str,
        database: u64,
        request: &Q,
        call: impl AsyncFn(&mut Client, Request<Q>) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        let what = || format!("Cannot {what}.");
        let mut at = self.active.borrow().get(&database).copied().unwrap_or(0);
        let (mut failing_since, mut refusals) = (None, vec![None; self.nodes.len()]);
        loop {
            let status = match self.attempt(&self.nodes[at], request, &call).await {
                Ok(response) => {
                    self.active.borrow_mut().insert(database, at);
                    return Ok(response);
                }
                Err(status) => status,
            };
            let problem = Problem::from_status(&status);
            if !may_pass(problem.as_ref(), status.code()) {
                return Err(Failure::of_status(what(), &status));
            }
            let is_first = refusals[at].replace(status.message().to_owned()).is_none();
            if failing_since.get_or_insert_with(Instant::now).elapsed() >= self.admin.patience() {
                return Err(self.unanswered(what(), &refusals, problem.as_ref()));
            }
            let next = self.next(at, problem.as_ref());
            if !is_first || next == at {
                tokio::time::sleep(PAUSE).await;
            }
            at = next;
        }
    }

    fn next(&self, at: usize, problem: Option<&Problem>) -> usize {
        let hinted = problem.and_then(|problem| problem.facts.active_node);
        let hinted =
            hinted.and_then(|id| self.nodes.iter().position(|node| node.member.id == id.0));
        match problem.map(|problem| problem.reason) {
            Some(Reason::Overloaded | Reason::DiskLow) => at,
            _ => hinted.filter(|hinted| *hinted != at).unwrap_or((at + 1) % self.nodes.len()),
        }
    }

    async fn attempt<Q: Clone, T>(
        &self,
        node: &Node,
        message: &Q,
        call: impl AsyncFn(&mut Client, Request<Q>) -> Result<Response<T>, Status>,
    ) -> Result<T, Status> {
        let way = self.admin.way().step();
        let open = node.channel.borrow().clone();
        let channel = match open {
            Some(channel) => channel,
            None => {
                let channel = way.connect(node.member.address()?, CONNECT, |to| to).await?;
                node.channel.replace(Some(channel.clone()));
                channel
            }
        };
        let mut client = Client::new(channel)
            .max_encoding_message_size(RESTORE_REQUEST_BYTES_MAX)
            .max_decoding_message_size(WIRE_BYTES_MAX * 4);
        let mut request = way.request(message.clone());
        request.set_timeout(way.deadline.allows(CALL));
        let response = way.answer(CALL, call(&mut client, request)).await;
        // A channel cannot connect a second time.
        if response.as_ref().is_err_and(|status| Problem::from_status(status).is_none()) {
            node.channel.take();
        }
        response
    }

    fn unanswered(
        &self,
        what: String,
        refusals: &[Option<String>],
        last: Option<&Problem>,
    ) -> Failure {
        let refusals = self.nodes.iter().zip(refusals);
        let why = refusals
            .filter_map(|(node, why)| Some(format!("{}: {}", node.member.name, why.as_ref()?)));
        Failure {
            why: why.collect(),
            reason: last.map(|problem| problem.reason.as_str()),
            gave_up: true,
            ..Failure::new(Exit::Unknown, what).next("dagctl status")
        }
    }

    /// Reads the whole directory, with every change that has been acknowledged.
    pub async fn directory(&self) -> Result<Directory> {
        let (mut directory, mut after) = (Directory::new(), Bytes::new());
        loop {
            let (request, from) = (ListDirectoryRequest { after }, DatabaseId::DIRECTORY.0);
            let page =
                self.call("read the directory", from, &request, Client::list_directory).await?;
            for entry in page.entries {
                directory.extend(MailboxId::from_slice(&entry.mailbox_id).map(|id| (id, entry)));
            }
            after = page.next;
            if after.is_empty() {
                return Ok(directory);
            }
        }
    }

    /// Tells the DAG how far its restore is.
    pub async fn announce(&self, phase: Phase) -> Result {
        let request = SetRestoringRequest {
            restoring: phase != Phase::Finished,
            directory_complete: phase == Phase::Receiving,
            reason: self.admin.way().reason.clone(),
        };
        let what = "change the DAG's flag `restoring`";
        self.call(what, DatabaseId::CONTROL.0, &request, Client::set_restoring).await.map(drop)
    }
}

/// How far the restore of a DAG is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The directory does not have all addresses yet.
    Started,
    /// Every live mailbox receives mail.
    Receiving,
    /// Unknown addresses are rejected again.
    Finished,
}

/// Whether the same call may succeed later or on another node.
fn may_pass(problem: Option<&Problem>, code: Code) -> bool {
    match problem {
        Some(problem) => {
            // A node may not have learned yet of a database that was just created.
            problem.is_retryable()
                || matches!(problem.reason, Reason::Unprovisioned | Reason::DatabaseNotFound)
        }
        // A connection that breaks during a call is reported with any of these.
        None => matches!(
            code,
            Code::Unavailable
                | Code::DeadlineExceeded
                | Code::Cancelled
                | Code::Unknown
                | Code::Internal
        ),
    }
}
