//! Calls of the `RestoreService`. Each goes to the node that can handle it, and is retried across failovers.

use std::collections::{BTreeMap, HashMap};
use std::time::Duration;

use bytes::Bytes;
use dag_admin::active::ActiveCopies;
use dag_admin::admin::Admin;
use dag_admin::failure::Result;
pub use dag_admin::member::RestoreClient as Client;
use dag_admin::member::{BackupClient, Stub};
use dag_api::admin::v1::{
    CloseViewRequest, DirectoryEntry, GetStatusResponse, GetTokenRequest, ListDirectoryRequest,
    OpenViewRequest, ReadRowsRequest, SetRestoringRequest,
};
use dag_types::{DatabaseId, MailboxId};
use tonic::{Request, Response, Status};

/// The mailboxes that a DAG lists.
pub type Directory = HashMap<MailboxId, DirectoryEntry>;

/// How long a restore waits for a database or the repository without `--timeout`. It outlasts a failover and a restart.
pub const PATIENCE: Duration = Duration::from_secs(120);
/// How long one call may take. Verifying a large mailbox takes minutes, and pings detect a node that has stopped.
const CALL: Duration = Duration::from_secs(600);

/// The data nodes of a DAG, with open connections.
pub struct Service {
    admin: Admin,
    nodes: ActiveCopies,
}

impl Service {
    /// For the DAG that has this status.
    pub fn new(admin: &Admin, status: &GetStatusResponse) -> Result<Self> {
        Ok(Self { admin: admin.clone(), nodes: ActiveCopies::new(admin, status)? })
    }

    /// The client for all other calls.
    pub fn admin(&self) -> &Admin {
        &self.admin
    }

    /// Calls the node where `database` is active. `what` is a verb and its object. The failure has `gave_up` set if
    /// no node could handle the call in time.
    pub async fn call<C: Stub, Q: Clone, T>(
        &self,
        what: &str,
        database: u64,
        request: &Q,
        call: impl AsyncFn(&mut C, Request<Q>) -> Result<Response<T>, Status>,
    ) -> Result<T> {
        self.nodes.call(&format!("Cannot {what}."), database, CALL, request, call).await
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

    /// The same as the rows that a backup would save. Only these have the stamps of forwards.
    pub async fn directory_rows(&self) -> Result<BTreeMap<Bytes, Bytes>> {
        let what = "read the directory";
        let from = DatabaseId::DIRECTORY.0;
        let request = GetTokenRequest { database_id: from };
        let token = self.call(what, from, &request, BackupClient::get_token).await?.token;
        let request = OpenViewRequest { token };
        let view = self.call(what, from, &request, BackupClient::open_view).await?.view;
        let mut request = ReadRowsRequest { view, ..ReadRowsRequest::default() };
        let mut rows = BTreeMap::new();
        loop {
            let page = self.call(what, from, &request, BackupClient::read_rows).await?;
            rows.extend(page.rows.into_iter().filter_map(|row| Some((row.key, row.value?))));
            if page.next_page_token.is_empty() {
                break;
            }
            request.page_token = page.next_page_token;
        }
        let request = CloseViewRequest { view: request.view };
        self.call(what, from, &request, BackupClient::close_view).await.map(|_| rows)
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
