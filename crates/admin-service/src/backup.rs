//! `holdfast.admin.v1.BackupService`: what the backup agent reads, and what it reports.
//!
//! Reads run on the threads that yield to mail, a few at a time, and each does a bounded amount of work.
//!
//! | module | what it does |
//! | --- | --- |
//! | `views` | issues tokens, and decides whether a copy may be read |
//! | `rows`, `bodies` | read one page from a view |

mod bodies;
mod rows;
mod views;

use std::sync::Arc;

use active_manager::damage::BodyVerdict;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::backup_service_server::{BackupService, BackupServiceServer};
use dag_api::{BadMessage, Problem, Reason, limits};
use dag_leader::Leader;
use dag_node::cluster::access::Caller;
use dag_node::formation::current_definition;
use dag_node::node::Node;
use dag_node::request::{deadline, status};
use dag_node::store::machine::ReadFault;
use dag_types::{DatabaseId, Role};
use replication::{Cursor, PinnedView};
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::respond;

/// The pages that one node reads at a time.
const READS_MAX: usize = 3;

/// The service of one node.
pub struct BackupServer {
    node: Arc<Node>,
    leader: Leader,
    reads: Arc<Semaphore>,
}

impl BackupServer {
    /// The service to add to a server.
    pub fn service(leader: Leader) -> BackupServiceServer<Self> {
        let node = leader.node().clone();
        BackupServiceServer::new(Self { node, leader, reads: Arc::new(Semaphore::new(READS_MAX)) })
            .max_decoding_message_size(limits::WIRE_BYTES_MAX)
            .max_encoding_message_size(limits::BACKUP_RESPONSE_BYTES_MAX)
    }

    fn deadline<T>(&self, request: &Request<T>) -> Instant {
        deadline::of_call(request.metadata(), self.node.settings.attempt)
    }

    /// Reads from a view. The work keeps its turn even if the caller has given up.
    async fn read<T: Send + 'static>(
        &self,
        named: api::BackupView,
        work: impl FnOnce(&PinnedView) -> Result<T, ReadFault> + Send + 'static,
    ) -> Result<Response<T>, Status> {
        let database = DatabaseId(named.database_id);
        let view = views::pinned_view(&self.node, named)?;
        let turn = self.reads.clone().acquire_owned().await;
        let reading = self.node.background(move || {
            let _turn = turn;
            work(&view).map_err(|fault| match view.has_ended() {
                true => views::expired(database),
                false => status::fault(&fault, database),
            })
        });
        respond(reading.await.unwrap_or_else(|| Err(status::shutting_down())))
    }

    /// Repairs the damaged bodies of a page. Returns whether any of them can be read now.
    async fn repairs_any(
        &self,
        database: DatabaseId,
        page: &api::ReadBodiesResponse,
        deadline: Instant,
    ) -> Result<bool, Problem> {
        let damaged = page.chunks.iter().filter(|chunk| chunk.damaged);
        let digests = damaged.filter_map(|chunk| chunk.hash[..].try_into().ok());
        let rows: Vec<_> = digests.map(|digest| mailbox::keys::body(digest, 0)).collect();
        if rows.is_empty() {
            return Ok(false);
        }
        let verdicts = self.node.repair_bodies(database, rows, deadline).await?;
        Ok(verdicts.values().any(|it| *it == BodyVerdict::Whole))
    }

    fn describe(node: &Node, with_audit: bool) -> Result<api::DescribeDagResponse, Problem> {
        let state = node.control_state()?;
        let databases =
            state.databases.iter().filter(|it| it.id() != DatabaseId::CONTROL && !it.spool);
        let everything = api::ListEventsRequest { last: u32::MAX, ..Default::default() };
        Ok(api::DescribeDagResponse {
            dag_id: state.dag.dag.clone(),
            dag_version: state.dag.version().0,
            definition: current_definition(&state),
            settings: dag_leader::policies::dag_settings(node)?.settings,
            databases: databases.map(|record| node.api_database(record)).collect(),
            grants: crate::access::grants(node),
            audit: if with_audit {
                crate::audit::events(node, &everything)?.events
            } else {
                Vec::new()
            },
            age: Some(node.age()),
            time: Some(node.dag_time()),
        })
    }
}

fn named(view: Option<api::BackupView>) -> Result<api::BackupView, Problem> {
    Ok(view.ok_or(BadMessage { field: "view", wanted: "a view from OpenView" })?)
}

fn cursor(cursor: Option<&api::BackupCursor>) -> Result<Cursor, Problem> {
    let read = |it: &api::BackupCursor| {
        Some(Cursor { at: it.entry?.into(), digest: it.digest[..].try_into().ok()? })
    };
    Ok(cursor
        .and_then(read)
        .ok_or(BadMessage { field: "since", wanted: "a cursor from OpenView" })?)
}

/// A batch of ids or hashes, each of `N` bytes.
fn batch<const N: usize>(
    items: &[bytes::Bytes],
    field: &'static str,
    wanted: &'static str,
) -> Result<Vec<[u8; N]>, Problem> {
    let (count, limit) = (items.len() as u64, limits::BACKUP_BATCH_MAX as u64);
    if count > limit {
        let text = format!("{field} has {count} items, and at most {limit} are allowed");
        return Err(Problem::new(Reason::LimitExceeded, text).check(field).limit(count, limit));
    }
    let items = items.iter().map(|item| item[..].try_into().ok()).collect::<Option<_>>();
    Ok(items.ok_or(BadMessage { field, wanted })?)
}

fn selection(mailbox_ids: &[bytes::Bytes]) -> Result<rows::Selection, Problem> {
    Ok(rows::Selection::of(batch(mailbox_ids, "mailbox_ids", "ids of 16 bytes")?))
}

fn invalid_page_token() -> Problem {
    Problem::new(Reason::PageTokenInvalid, "the page token is not one that this method returned")
}

#[tonic::async_trait]
impl BackupService for BackupServer {
    async fn get_token(
        &self,
        request: Request<api::GetTokenRequest>,
    ) -> Result<Response<api::GetTokenResponse>, Status> {
        let (deadline, database) =
            (self.deadline(&request), DatabaseId(request.get_ref().database_id));
        let token = views::backup_token(&self.node, database, deadline).await;
        respond(token.map(|token| api::GetTokenResponse { token: Some(token) }))
    }

    async fn open_view(
        &self,
        request: Request<api::OpenViewRequest>,
    ) -> Result<Response<api::OpenViewResponse>, Status> {
        let (deadline, caller) = (self.deadline(&request), Caller::of(&request));
        let token = request.into_inner().token.unwrap_or_default();
        let opened = views::open_view(&self.node, &token, deadline).await?;
        // An agent's rounds would displace everything else from the audit.
        if caller.role == Some(Role::Operator) {
            let object = format!("database {}", token.database_id);
            self.node.audit_done(&caller, "read all mail", &[object]).await;
        }
        Ok(Response::new(opened))
    }

    async fn close_view(
        &self,
        request: Request<api::CloseViewRequest>,
    ) -> Result<Response<api::CloseViewResponse>, Status> {
        let view = named(request.into_inner().view)?;
        if let Ok(group) = self.node.group(DatabaseId(view.database_id)) {
            group.pinned_views().end(view.id);
        }
        Ok(Response::new(api::CloseViewResponse {}))
    }

    async fn read_changes(
        &self,
        request: Request<api::ReadChangesRequest>,
    ) -> Result<Response<api::ReadChangesResponse>, Status> {
        let api::ReadChangesRequest { view, since, page_token } = request.into_inner();
        let (view, since) = (named(view)?, cursor(since.as_ref())?);
        self.read(view, move |view| match view.changed_keys(since, rows::by_mailbox)? {
            Some(keys) => rows::changes(view, &keys, &page_token, rows::Limits::PAGE),
            None => Ok(api::ReadChangesResponse::default()),
        })
        .await
    }

    async fn list_digests(
        &self,
        request: Request<api::ListDigestsRequest>,
    ) -> Result<Response<api::ListDigestsResponse>, Status> {
        let api::ListDigestsRequest { view, mailbox_ids, page_token } = request.into_inner();
        let (view, selection) = (named(view)?, selection(&mailbox_ids)?);
        if DatabaseId(view.database_id) == DatabaseId::DIRECTORY {
            let bad = BadMessage { field: "view", wanted: "a view of a mailbox database" };
            return Err(Problem::from(bad).into());
        }
        let resume = rows::DigestResume::parse(&page_token).ok_or_else(invalid_page_token)?;
        self.read(view, move |view| rows::digests(view, selection, resume, rows::Limits::PAGE))
            .await
    }

    async fn read_rows(
        &self,
        request: Request<api::ReadRowsRequest>,
    ) -> Result<Response<api::ReadRowsResponse>, Status> {
        let api::ReadRowsRequest { view, mailbox_ids, page_token } = request.into_inner();
        let (view, selection) = (named(view)?, selection(&mailbox_ids)?);
        let is_directory = DatabaseId(view.database_id) == DatabaseId::DIRECTORY;
        if is_directory != mailbox_ids.is_empty() {
            let wanted = "some for a mailbox database, and none for the directory";
            return Err(Problem::from(BadMessage { field: "mailbox_ids", wanted }).into());
        }
        let is_key = is_directory || mailbox::backup::mailbox_of(&page_token).is_some();
        if !page_token.is_empty() && !is_key {
            return Err(invalid_page_token().into());
        }
        self.read(view, move |view| match is_directory {
            true => rows::directory(view, &page_token, rows::Limits::PAGE),
            false => rows::mailboxes(view, selection, page_token, rows::Limits::PAGE),
        })
        .await
    }

    async fn read_bodies(
        &self,
        request: Request<api::ReadBodiesRequest>,
    ) -> Result<Response<api::ReadBodiesResponse>, Status> {
        let deadline = self.deadline(&request);
        let api::ReadBodiesRequest { view, hashes, offset } = request.into_inner();
        let wanted = "at least one hash, each of 32 bytes";
        let (view, hashes) = (named(view)?, batch(&hashes, "hashes", wanted)?);
        if hashes.is_empty() {
            return Err(Problem::from(BadMessage { field: "hashes", wanted }).into());
        }
        loop {
            let hashes = hashes.clone();
            let page = self.read(view, move |view| bodies::page(view, &hashes, offset)).await?;
            let beyond = BadMessage { field: "offset", wanted: "an offset within the first body" };
            let page = page.into_inner().ok_or_else(|| Problem::from(beyond))?;
            if !self.repairs_any(DatabaseId(view.database_id), &page, deadline).await? {
                return Ok(Response::new(page));
            }
            deadline::check(deadline)?;
        }
    }

    async fn describe_dag(
        &self,
        request: Request<api::DescribeDagRequest>,
    ) -> Result<Response<api::DescribeDagResponse>, Status> {
        let (node, turn) = (self.node.clone(), self.reads.clone().acquire_owned().await);
        let with_audit = request.get_ref().with_audit;
        let described = self.node.background(move || {
            let _turn = turn;
            Self::describe(&node, with_audit)
        });
        respond(described.await.unwrap_or_else(|| Err(status::shutting_down())))
    }

    async fn report_backup(
        &self,
        request: Request<api::ReportBackupRequest>,
    ) -> Result<Response<api::ReportBackupResponse>, Status> {
        respond(self.leader.report_backup(request.into_inner()).await)
    }

    async fn report_drill(
        &self,
        request: Request<api::ReportDrillRequest>,
    ) -> Result<Response<api::ReportDrillResponse>, Status> {
        respond(self.leader.report_drill(request.into_inner()).await)
    }
}
