//! `holdfast.admin.v1.RestoreService`. The work is done by [`dag_node::mailboxes::restore`].

use std::sync::Arc;
use std::time::Duration;

use active_manager::control::command::SetRestoring;
use active_manager::control::{Order, Outcome};
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::restore_service_server::{RestoreService, RestoreServiceServer};
use dag_api::limits::RESTORE_REQUEST_BYTES_MAX;
use dag_leader::Leader;
use dag_node::cluster::access::Caller;
use dag_node::mailboxes::restore::Restore;
use dag_node::node::Node;
use dag_node::request::{deadline, status};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use super::{caller, respond};

/// How long a call without a deadline may take.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long any call may take.
const PATIENCE_MAX: Duration = Duration::from_secs(600);

/// The service of one node.
#[derive(Clone)]
pub struct RestoreServer {
    node: Arc<Node>,
    leader: Leader,
}

impl RestoreServer {
    /// The service to add to a server.
    pub fn service(leader: Leader) -> RestoreServiceServer<Self> {
        let node = leader.node().clone();
        RestoreServiceServer::new(Self { leader, node })
            .max_decoding_message_size(RESTORE_REQUEST_BYTES_MAX)
    }

    fn restore<T>(&self, request: &Request<T>) -> Result<Restore, Problem> {
        Restore::new(&self.node, deadline_of(request))
    }

    /// Fences the database from which a call may take mailboxes. 0 names none.
    async fn fence(&self, restore: &Restore, lost: u64) -> Result<(), Problem> {
        match restore.lost(lost).await? {
            Some(lost) => self.leader.ensure_fenced(lost, restore.deadline).await,
            None => Ok(()),
        }
    }
}

fn deadline_of<T>(request: &Request<T>) -> Instant {
    let has_deadline = request.metadata().contains_key("grpc-timeout");
    deadline::of_call(request.metadata(), if has_deadline { PATIENCE_MAX } else { PATIENCE })
}

/// A call for which a restore needs only the message.
macro_rules! by_restore {
    ($service:expr, $request:ident, $handler:ident) => {
        respond($service.restore(&$request)?.$handler($request.into_inner()).await)
    };
}

#[tonic::async_trait]
impl RestoreService for RestoreServer {
    dag_api::handlers! { by_restore:
        list_directory(ListDirectoryRequest) -> ListDirectoryResponse;
        restore_former_owners(RestoreFormerOwnersRequest)
            -> RestoreFormerOwnersResponse = former_owners;
        list_awaited_mailboxes(ListAwaitedMailboxesRequest)
            -> ListAwaitedMailboxesResponse = awaited;
        adopt_rows(AdoptRowsRequest) -> AdoptRowsResponse;
        merge_held_messages(MergeHeldMessagesRequest) -> MergeHeldMessagesResponse = merge_saved;
        empty_holding_database(EmptyHoldingDatabaseRequest) -> EmptyHoldingDatabaseResponse = empty;
    }

    async fn set_restoring(
        &self,
        request: Request<api::SetRestoringRequest>,
    ) -> Result<Response<api::SetRestoringResponse>, Status> {
        let caller = caller(&request, |request| &request.reason);
        let api::SetRestoringRequest { restoring, directory_complete, .. } = request.into_inner();
        let order = Order::SetRestoring(SetRestoring { restoring, directory_complete });
        let outcome = self.leader.order(order, &caller).await?;
        let changed = matches!(outcome, Outcome::Changed(changed) if !changed.was_so);
        Ok(Response::new(api::SetRestoringResponse { changed }))
    }

    async fn hold_mailboxes(
        &self,
        request: Request<api::HoldMailboxesRequest>,
    ) -> Result<Response<api::HoldMailboxesResponse>, Status> {
        let (caller, restore) = (Caller::of(&request), self.restore(&request)?);
        self.fence(&restore, request.get_ref().lost_database_id).await?;
        respond(restore.hold(request.into_inner(), &caller).await)
    }

    async fn begin_mailbox(
        &self,
        request: Request<api::BeginMailboxRequest>,
    ) -> Result<Response<api::BeginMailboxResponse>, Status> {
        let restore = self.restore(&request)?;
        self.fence(&restore, request.get_ref().lost_database_id).await?;
        respond(restore.begin(request.into_inner()).await)
    }

    async fn finish_mailbox(
        &self,
        request: Request<api::FinishMailboxRequest>,
    ) -> Result<Response<api::FinishMailboxResponse>, Status> {
        let caller = caller(&request, |request| &request.reason);
        respond(self.restore(&request)?.finish(request.into_inner(), &caller).await)
    }

    /// A sealed holding mailbox defers mail until the directory has switched, so the work outlives its caller.
    async fn hand_over_mailbox(
        &self,
        request: Request<api::HandOverMailboxRequest>,
    ) -> Result<Response<api::HandOverMailboxResponse>, Status> {
        let restore = Restore::new(&self.node, Instant::now() + PATIENCE_MAX)?;
        self.fence(&restore, request.get_ref().lost_database_id).await?;
        let (stopping, (done, result)) = (self.node.stopping.clone(), oneshot::channel());
        self.node.spawn(async move {
            let work = restore.hand_over(request.into_inner());
            drop(done.send(stopping.run_until_cancelled(work).await));
        });
        respond(result.await.ok().flatten().unwrap_or_else(|| Err(status::shutting_down())))
    }

    async fn list_damaged_messages(
        &self,
        request: Request<api::ListDamagedMessagesRequest>,
    ) -> Result<Response<api::ListDamagedMessagesResponse>, Status> {
        let (deadline, caller) = (deadline_of(&request), caller(&request, |it| &it.reason));
        respond(
            crate::repair::list_damaged_messages(
                &self.node,
                request.into_inner(),
                &caller,
                deadline,
            )
            .await,
        )
    }

    async fn put_body_back(
        &self,
        request: Request<api::PutBodyBackRequest>,
    ) -> Result<Response<api::PutBodyBackResponse>, Status> {
        let (deadline, caller) = (deadline_of(&request), caller(&request, |it| &it.reason));
        respond(
            crate::repair::put_body_back(&self.node, request.into_inner(), &caller, deadline).await,
        )
    }
}
