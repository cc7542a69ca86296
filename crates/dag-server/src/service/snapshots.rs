//! `holdfast.admin.v1.SnapshotService`: snapshots of this node, for operators.
//!
//! Nothing here needs a quorum: a snapshot is read from this node's disk, and what is done with one
//! is noted in the control log afterwards.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use active_manager::control::command::NoteSnapshot;
use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::snapshot_service_server::{SnapshotService, SnapshotServiceServer};
use dag_api::limits::CHUNK_BYTES_MAX;
use dag_api::mailbox::v1::BodyChunk;
use dag_api::{BadMessage, Problem, Reason};
use dag_leader::{Caller, Leader};
use dag_node::copies::snapshots::{Found, Wish, failed};
use dag_node::mailboxes::anywhere::Anywhere;
use dag_node::mailboxes::directory::mailboxes_in;
use dag_node::node::Node;
use dag_node::request::named::named;
use dag_node::request::text::{PageToken, need_folder_id, page_size};
use dag_node::store::machine::{ReadFault, View};
use dag_types::{DatabaseId, MailboxId, Millis, NodeId, Role};
use directory::{Move, Order};
use futures::{Stream, StreamExt as _, stream};
use mailbox_service::pools::Pools;
use mailbox_service::stored;
use seeding::snapshot::{Kept, Shelf, SnapshotId};
use storage::state::StateError;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Request, Response, Status};

/// How long a call waits for a snapshot that is being taken.
const WAIT: Duration = Duration::from_secs(2);
/// Between two words on how far a verification is.
const TOLD: Duration = Duration::from_millis(200);

/// How long one call waits for the lost database to be fenced.
const FENCED: Duration = Duration::from_secs(8);
/// How long one call orders mailboxes back.
const ORDERED: Duration = Duration::from_secs(10);
/// Mailboxes that one call orders back; the next one goes on.
const ORDERS: usize = 500;

/// The service of one node.
#[derive(Clone)]
pub struct SnapshotServer {
    node: Arc<Node>,
    leader: Leader,
    pools: Arc<Pools>,
}

type Frames<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

impl SnapshotServer {
    /// The service to add to a server.
    pub fn service(leader: Leader, pools: Arc<Pools>) -> SnapshotServiceServer<Self> {
        SnapshotServiceServer::new(Self { node: leader.node().clone(), leader, pools })
            .max_decoding_message_size(dag_api::limits::WIRE_BYTES_MAX)
            // The folders of a large mailbox in one answer.
            .max_encoding_message_size(4 * dag_api::limits::WIRE_BYTES_MAX)
    }

    /// Work that waits for the disk.
    async fn apart<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Arc<Node>) -> Result<T, Problem> + Send + 'static,
    ) -> Result<T, Problem> {
        self.node.member()?;
        let node = self.node.clone();
        let ended = tokio::task::spawn_blocking(move || work(&node)).await;
        ended.unwrap_or_else(|_| {
            Err(Problem::new(Reason::Internal, "the snapshot task stopped unexpectedly"))
        })
    }

    /// Reads out of a snapshot. What rotted is noted, and the snapshot is not read any more.
    async fn read<T: Send + 'static>(
        &self,
        id: &str,
        read: impl FnOnce(View<'_>, DatabaseId) -> Result<T, ReadFault> + Send + 'static,
    ) -> Result<T, Problem> {
        let id = parse(id)?;
        self.node.member()?;
        let node = self.node.clone();
        // All snapshots take their turns as one mailbox.
        let work = self.pools.reads.turn(MailboxId([0xff; 16])).await.run(move |cancellation| {
            let (database, view) = node.snapshots.open(&node, id)?;
            let found = read(View(&cancellation.guard(&*view)), database);
            found.map_err(|fault| match cancellation.check() {
                // The other messages of the snapshot stay readable.
                Ok(()) if matches!(fault, ReadFault::Store(StateError::BadBody { .. })) => {
                    let text =
                        "this message is damaged in the snapshot; other messages are not affected";
                    Problem::new(Reason::DigestMismatch, text).check(Problem::BODY_DAMAGED)
                }
                Ok(()) => node.snapshots.found_bad(&node, id, &fault.to_string()),
                // A cancelled read says nothing about the snapshot.
                Err(cancelled) => Problem::new(Reason::DeadlineExceeded, cancelled.to_string()),
            })
        });
        work.await?
    }

    async fn audit_look(
        &self,
        caller: &Caller,
        snapshot: &str,
        mailbox: MailboxId,
    ) -> Result<(), Problem> {
        let object = format!("mailbox {mailbox} in snapshot {}", parse(snapshot)?);
        self.node.audit_done(caller, "read snapshot", &[object]).await;
        Ok(())
    }

    async fn list(
        &self,
        request: api::ListSnapshotsRequest,
    ) -> Result<api::ListSnapshotsResponse, Problem> {
        let name = request.database_name;
        // Snapshots are matched by their database's name, which the control state supplies.
        if let Err(problem) = self.node.control_state()
            && problem.reason == Reason::Starting
        {
            return Err(problem);
        }
        let listed = self.apart(move |node| {
            let mut all = Vec::new();
            for (database, shelf) in node.snapshots.shelves(node) {
                for kept in shelf.list().map_err(|fault| failed(&fault))? {
                    all.push(shown(node, database, &shelf, &kept));
                }
            }
            all.retain(|one| name.is_empty() || one.database_name.eq_ignore_ascii_case(&name));
            Ok(all)
        });
        Ok(api::ListSnapshotsResponse {
            node_id: self.node.id().0,
            snapshots: listed.await?,
            now: Some(dag_api::convert::timestamp(self.node.wall())),
        })
    }

    /// The new snapshot's id, and its database.
    fn subject(
        &self,
        request: &api::CreateSnapshotRequest,
    ) -> Result<(SnapshotId, DatabaseId), Problem> {
        let id = parse(&request.snapshot_id)?;
        let state = self.node.control_state()?;
        let record = named(&state, &request.database_name)?;
        if !record.is_mailbox_database() {
            let text = format!("{} is not a mailbox database", record.name);
            return Err(Problem::new(Reason::InvalidRequest, text).check("database_name"));
        }
        Ok((id, record.id()))
    }

    /// Fails as the real call would.
    async fn plan(
        &self,
        request: api::PlanSnapshotChangeRequest,
    ) -> Result<api::PlanSnapshotChangeResponse, Problem> {
        use api::plan_snapshot_change_request::Request;
        match request.request.ok_or(BadMessage { field: "request", wanted: "present" })? {
            Request::Create(request) => {
                let (_, database) = self.subject(&request)?;
                self.apart(move |node| node.snapshots.check_take(node, database)).await?;
            }
            Request::Delete(request) => {
                let (id, skip) = (parse(&request.snapshot_id)?, request.skip_protection);
                self.apart(move |node| node.snapshots.check_delete(node, id, skip).map(drop))
                    .await?;
            }
        }
        Ok(api::PlanSnapshotChangeResponse {})
    }

    async fn create(
        &self,
        request: api::CreateSnapshotRequest,
        caller: Caller,
    ) -> Result<api::CreateSnapshotResponse, Problem> {
        let (id, database) = self.subject(&request)?;
        let wish = Wish {
            id,
            database,
            protected: request.protected,
            scheduled: false,
            by: caller.because(&request.reason),
        };
        match self.node.snapshots.create(&self.node, wish, WAIT).await? {
            Err(read_bytes) => Ok(api::CreateSnapshotResponse { snapshot: None, read_bytes }),
            Ok(manifest) => {
                let snapshot = self.apart(move |node| one(node, id)).await?;
                let read_bytes = manifest.total_bytes();
                Ok(api::CreateSnapshotResponse { snapshot: Some(snapshot), read_bytes })
            }
        }
    }

    async fn delete(
        &self,
        request: api::DeleteSnapshotRequest,
        caller: Caller,
    ) -> Result<api::DeleteSnapshotResponse, Problem> {
        let id = parse(&request.snapshot_id)?;
        let deleted = self.apart(move |node| {
            let snapshot = one(node, id)?;
            let skip = request.skip_protection;
            node.snapshots.delete(node, id, skip, caller.because(&request.reason))?;
            Ok(snapshot)
        });
        Ok(api::DeleteSnapshotResponse { snapshot: Some(deleted.await?) })
    }

    async fn verify(
        &self,
        request: api::VerifySnapshotRequest,
    ) -> Result<Frames<api::VerifySnapshotResponse>, Problem> {
        let id = parse(&request.snapshot_id)?;
        let total_bytes = self.apart(move |node| Ok(one(node, id)?.size_bytes)).await?;
        let (sender, receiver) = mpsc::channel(4);
        let node = self.node.clone();
        tokio::task::spawn_blocking(move || verify(&node, id, total_bytes, &sender));
        Ok(Box::pin(ReceiverStream::new(receiver)))
    }

    /// Orders a move of each mailbox that the directory has in the lost database; see `relocation`.
    async fn restore(
        &self,
        request: api::RestoreDatabaseRequest,
        caller: Caller,
    ) -> Result<api::RestoreDatabaseResponse, Problem> {
        let id = parse(&request.snapshot_id)?;
        let (lost, _) = self.apart(move |node| node.snapshots.open(node, id)).await?;
        let state = self.node.control_state()?;
        let to = named(&state, &request.to_database_name)?.id();
        mailbox_service::restoring::check_not_holding(&self.node, to)?;
        if to == lost || self.node.active_node(to).is_none() {
            let text = format!("the target database {} is not mounted", request.to_database_name);
            return Err(Problem::new(Reason::CheckFailed, text).check("target-mounted"));
        }
        let is_here = self.node.group(lost).is_ok_and(|group| group.serving().is_ok());
        let active = if is_here { Some(self.node.id()) } else { self.node.reports.active(lost) };
        if let Some(NodeId(active)) = active {
            let text = format!(
                "the database is mounted on node {active}, so it is not lost. To restore \
                 individual messages, use `dagctl mail restore`"
            );
            return Err(Problem::new(Reason::CheckFailed, text)
                .check("database-lost")
                .database(lost));
        }
        let anywhere = Anywhere::new(&self.node);
        let leader = &self.leader;
        match request.only_look {
            true => leader.check_fence(lost).await?,
            false => leader.ensure_fenced(lost, tokio::time::Instant::now() + FENCED).await?,
        }
        let by = tokio::time::Instant::now() + ORDERED;
        anywhere.level_directory(by).await?;
        let (waiting, trouble) = self.apart(move |node| mailboxes_in(node, lost)).await?;
        if !request.only_look {
            let object = format!("database {lost} from snapshot {id} into database {to}");
            self.node.audit_done(&caller, "restore mailboxes", &[object]).await;
            let order = |mailbox: Bytes| {
                let (snapshot, node) =
                    (Bytes::copy_from_slice(&id.0.to_be_bytes()), self.node.id().0);
                let order = Move { mailbox, database: to.0, snapshot, node };
                anywhere.directory(Order::Move(order), by)
            };
            let new = waiting.iter().filter(|(_, is_coming)| !is_coming).take(ORDERS);
            let orders: Vec<_> = new.map(|(mailbox, _)| order(mailbox.clone())).collect();
            let mut ordered = stream::iter(orders).buffer_unordered(16);
            while let Some(ordered) = ordered.next().await {
                ordered?;
            }
        }
        Ok(api::RestoreDatabaseResponse { waiting: waiting.len() as u32, trouble })
    }

    async fn mailboxes(
        &self,
        request: api::ListSnapshotMailboxesRequest,
    ) -> Result<api::ListSnapshotMailboxesResponse, Problem> {
        let page = PageToken::of_query(&["snapshot mailboxes", &request.snapshot_id]);
        let (after, size) = (page.read(&request.page_token)?, page_size(request.page_size));
        let read = move |view: View<'_>, database| stored::mailboxes(view, database, after, size);
        let found = self.read(&request.snapshot_id, read).await?;
        let (mailboxes, next_page_token) = (found.items, page.write(found.next));
        Ok(api::ListSnapshotMailboxesResponse { mailboxes, next_page_token })
    }

    async fn folders(
        &self,
        request: api::ListSnapshotFoldersRequest,
        caller: Caller,
    ) -> Result<api::ListSnapshotFoldersResponse, Problem> {
        let name = request.mailbox.clone();
        let read = move |view: View<'_>, database| {
            let Some(mailbox) = stored::mailbox(view, database, &name)? else { return Ok(None) };
            let id = dag_api::convert::mailbox_id(&mailbox.mailbox_id);
            let id = id.expect("it was written by this node just now");
            Ok(Some((id, mailbox, stored::folders(view, id)?)))
        };
        let found = self.read(&request.snapshot_id, read).await?;
        let (id, mailbox, folders) = found.ok_or_else(|| {
            let text = format!("the snapshot has no mailbox {}", request.mailbox);
            Problem::new(Reason::MailboxNotFound, text)
                .next(format!("dagctl snapshot mailboxes {}", request.snapshot_id))
        })?;
        self.audit_look(&caller, &request.snapshot_id, id).await?;
        Ok(api::ListSnapshotFoldersResponse { mailbox: Some(mailbox), folders })
    }

    async fn manifest(
        &self,
        request: api::ReadSnapshotManifestRequest,
        caller: Caller,
    ) -> Result<api::ReadSnapshotManifestResponse, Problem> {
        let (mailbox, after) =
            (dag_api::convert::mailbox_id(&request.mailbox_id)?, request.page_token);
        let read = move |view: View<'_>, _| stored::manifest_page(view, mailbox, &after);
        let page = self.read(&request.snapshot_id, read).await?;
        self.audit_look(&caller, &request.snapshot_id, mailbox).await?;
        Ok(api::ReadSnapshotManifestResponse { page: Some(page) })
    }

    async fn messages(
        &self,
        request: api::ListSnapshotMessagesRequest,
        caller: Caller,
    ) -> Result<api::ListSnapshotMessagesResponse, Problem> {
        let mailbox = dag_api::convert::mailbox_id(&request.mailbox_id)?;
        let folder = need_folder_id(&request.folder_id)?;
        let page = PageToken::of_query(&[
            "snapshot messages",
            &request.snapshot_id,
            &request.mailbox_id,
            &request.folder_id,
        ]);
        let (after, size) = (page.read(&request.page_token)?, page_size(request.page_size));
        let read = move |view: View<'_>, database| {
            stored::messages(view, database, (mailbox, folder), after, size)
        };
        let found = self.read(&request.snapshot_id, read).await?;
        let found = found.ok_or_else(|| {
            let text = format!("the mailbox has no folder {} in this snapshot", request.folder_id);
            Problem::new(Reason::FolderNotFound, text)
        })?;
        self.audit_look(&caller, &request.snapshot_id, mailbox).await?;
        let (messages, next_page_token) = (found.items, page.write(found.next));
        Ok(api::ListSnapshotMessagesResponse { messages, next_page_token })
    }

    async fn fetch(
        &self,
        request: api::FetchSnapshotMessageRequest,
        caller: Caller,
    ) -> Result<Frames<api::FetchSnapshotMessageResponse>, Problem> {
        let mailbox = dag_api::convert::mailbox_id(&request.mailbox_id)?;
        let (uid, item) = (request.uid, request.item_id);
        let folder = (item == 0).then(|| need_folder_id(&request.folder_id)).transpose()?;
        let read = move |view: View<'_>, database| match folder {
            Some(folder) => stored::message(view, database, (mailbox, folder), uid),
            None => stored::item(view, database, mailbox, item),
        };
        let found = self.read(&request.snapshot_id, read).await?;
        let (message, content) = found.ok_or_else(|| {
            let text = match folder {
                Some(_) => format!("the folder has no message {uid} in this snapshot"),
                None => format!("the mailbox has no recoverable item {item} in this snapshot"),
            };
            Problem::new(Reason::MessageNotFound, text)
        })?;
        self.audit_look(&caller, &request.snapshot_id, mailbox).await?;
        let first = api::FetchSnapshotMessageResponse { message: Some(message), chunk: None };
        let chunks = (0..content.len()).step_by(CHUNK_BYTES_MAX).map(move |start| {
            let data = content.slice(start..content.len().min(start + CHUNK_BYTES_MAX));
            let crc32 = crc32fast::hash(&data);
            let chunk = Some(BodyChunk { offset: start as u64, data, crc32 });
            api::FetchSnapshotMessageResponse { message: None, chunk }
        });
        Ok(Box::pin(stream::iter(std::iter::once(first).chain(chunks)).map(Ok)))
    }

    async fn note(&self, request: api::NoteSnapshotRequest) -> Result<(), Problem> {
        let note = NoteSnapshot {
            database: request.database_id,
            node: request.node_id,
            snapshot: request.snapshot_id,
            what: request.note,
        };
        let (from, role) = (request.from, Role::named(&request.role));
        let caller = Caller { from, role, ..Caller::named(request.who, request.reason) };
        self.leader.note_snapshot(note, &caller).await
    }
}

fn parse(id: &str) -> Result<SnapshotId, Problem> {
    let wanted = "32 hexadecimal digits";
    Ok(id.parse().map_err(|_| BadMessage { field: "snapshot_id", wanted })?)
}

fn one(node: &Node, id: SnapshotId) -> Result<api::Snapshot, Problem> {
    let Found { shelf, database, kept } = node.snapshots.find(node, id)?;
    Ok(shown(node, database, &shelf, &kept))
}

fn shown(node: &Node, database: DatabaseId, shelf: &Shelf, kept: &Kept) -> api::Snapshot {
    let time = |at: Millis| Some(dag_api::convert::timestamp(at));
    let space = shelf.space(kept.id);
    let name = node.database(database).map(|record| record.name).unwrap_or_default();
    let bad = kept.bad();
    let body_findings = || kept.verdict.iter().flat_map(|it| it.findings.clone()).collect();
    let state = match (&bad, &kept.verdict) {
        (Some(_), _) => api::SnapshotState::Bad,
        (None, Some(_)) => api::SnapshotState::Good,
        (None, None) => api::SnapshotState::Unverified,
    };
    let mut shown = api::Snapshot {
        snapshot_id: kept.id.to_string(),
        database_id: database.0,
        database_name: name,
        node_id: node.id().0,
        size_bytes: space.bytes,
        alone_bytes: space.alone,
        state: state.into(),
        verify_time: kept.verdict.as_ref().and_then(|verdict| time(verdict.at)),
        findings: bad.map_or_else(body_findings, |bad| vec![bad]),
        path: shelf.folder().join(kept.id.to_string()).display().to_string(),
        ..api::Snapshot::default()
    };
    if let Ok(manifest) = &kept.manifest {
        let (at, chain) = manifest.position;
        shown.database_name.clone_from(&manifest.database_name);
        shown.replica_id = manifest.replica.0;
        shown.generation = manifest.generation.0;
        (shown.term, shown.index, shown.chain) = (at.term, at.index, chain.0.to_vec().into());
        shown.take_time = time(manifest.taken);
        (shown.protected, shown.scheduled) = (manifest.protected, manifest.scheduled);
        (shown.made_by, shown.reason) = (manifest.made_by.clone(), manifest.reason.clone());
        shown.lineage = Some(manifest.lineage.into());
    }
    shown
}

/// Tells how far it is; where nobody listens any more it is broken off.
fn verify(
    node: &Arc<Node>,
    id: SnapshotId,
    total_bytes: u64,
    sender: &mpsc::Sender<Result<api::VerifySnapshotResponse, Status>>,
) {
    let (mut read_bytes, mut told) = (0, Instant::now());
    let verified = node.snapshots.verify(node, id, &mut |bytes| {
        read_bytes += bytes;
        if told.elapsed() < TOLD {
            return !sender.is_closed();
        }
        told = Instant::now();
        let word = api::VerifySnapshotResponse { read_bytes, total_bytes, verified: None };
        sender.blocking_send(Ok(word)).is_ok()
    });
    let last = verified.and_then(|_| one(node, id)).map(|verified| api::VerifySnapshotResponse {
        read_bytes,
        total_bytes,
        verified: Some(verified),
    });
    drop(sender.blocking_send(last.map_err(|problem| problem.to_status())));
}

fn respond<T>(result: Result<T, Problem>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(|problem| problem.to_status())
}

/// A call whose handler needs to know the caller.
macro_rules! with_caller {
    ($service:expr, $request:ident, $handler:ident) => {{
        let caller = Caller::of(&$request);
        respond($service.$handler($request.into_inner(), caller).await)
    }};
}

/// Any other call.
macro_rules! without_caller {
    ($service:expr, $request:ident, $handler:ident) => {
        respond($service.$handler($request.into_inner()).await)
    };
}

#[tonic::async_trait]
impl SnapshotService for SnapshotServer {
    type VerifySnapshotStream = Frames<api::VerifySnapshotResponse>;
    type FetchSnapshotMessageStream = Frames<api::FetchSnapshotMessageResponse>;

    dag_api::handlers! { with_caller:
        create_snapshot(CreateSnapshotRequest) -> CreateSnapshotResponse = create;
        delete_snapshot(DeleteSnapshotRequest) -> DeleteSnapshotResponse = delete;
        restore_database(RestoreDatabaseRequest) -> RestoreDatabaseResponse = restore;
        list_snapshot_folders(ListSnapshotFoldersRequest) -> ListSnapshotFoldersResponse = folders;
        read_snapshot_manifest(ReadSnapshotManifestRequest)
            -> ReadSnapshotManifestResponse = manifest;
        list_snapshot_messages(ListSnapshotMessagesRequest)
            -> ListSnapshotMessagesResponse = messages;
    }

    dag_api::handlers! { without_caller:
        list_snapshots(ListSnapshotsRequest) -> ListSnapshotsResponse = list;
        plan_snapshot_change(PlanSnapshotChangeRequest) -> PlanSnapshotChangeResponse = plan;
        list_snapshot_mailboxes(ListSnapshotMailboxesRequest)
            -> ListSnapshotMailboxesResponse = mailboxes;
    }

    async fn verify_snapshot(
        &self,
        request: Request<api::VerifySnapshotRequest>,
    ) -> Result<Response<Self::VerifySnapshotStream>, Status> {
        respond(self.verify(request.into_inner()).await)
    }

    async fn fetch_snapshot_message(
        &self,
        request: Request<api::FetchSnapshotMessageRequest>,
    ) -> Result<Response<Self::FetchSnapshotMessageStream>, Status> {
        let caller = Caller::of(&request);
        respond(self.fetch(request.into_inner(), caller).await)
    }

    async fn note_snapshot(
        &self,
        request: Request<api::NoteSnapshotRequest>,
    ) -> Result<Response<api::NoteSnapshotResponse>, Status> {
        self.node.check_speaker(&request, NodeId(request.get_ref().node_id))?;
        let noted = self.note(request.into_inner()).await;
        respond(noted.map(|()| api::NoteSnapshotResponse {}))
    }
}
