//! `holdfast.admin.v1.DagAdminService`: what operators call through `dagctl`.
//!
//! Decode, call, encode. What only shows is answered from this node's own state, without asking anybody, and
//! says how old that is. What changes goes through the control group's leader ([`dag_leader`]).

mod access;
pub(crate) mod audit;
pub mod backup;
mod compression;
pub mod consoles;
mod creation;
mod domains;
mod erasure;
mod homes;
mod lint;
mod listing;
pub mod machines;
mod reindex;
mod repair;
pub mod restore;

use std::sync::Arc;

use active_manager::access::Requirement;
use active_manager::control::audit::NoteEvents;
use active_manager::control::pairing::SetPairing;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::dag_admin_service_server::{DagAdminService, DagAdminServiceServer};
use dag_api::{BadMessage, Problem, Reason};
use dag_leader::{Caller, Leader, unmerged};
use dag_node::mailboxes::dry_run;
use dag_node::node::Node;
use dag_node::request::admission::Kind;
use dag_node::request::deadline;
use dag_types::{DatabaseId, NodeId, Role, Roles};
use prost::Message as _;
use tokio::time::Instant;
use tonic::{Request, Response, Status};

use self::access::check_own_operator;

/// The service of one node.
#[derive(Clone)]
pub struct AdminService {
    node: Arc<Node>,
    leader: Leader,
}

impl AdminService {
    /// The service to add to a server.
    pub fn service(leader: Leader) -> DagAdminServiceServer<Self> {
        let node = leader.node().clone();
        DagAdminServiceServer::new(Self { leader, node })
            // A command with the largest chunk of a body, and what is around it.
            .max_decoding_message_size(2 * dag_api::limits::WIRE_BYTES_MAX)
            // The status of hundreds of databases.
            .max_encoding_message_size(4 * dag_api::limits::WIRE_BYTES_MAX)
    }

    async fn propose_command(
        &self,
        request: api::ProposeCommandRequest,
        deadline: Instant,
    ) -> Result<api::ProposeCommandResponse, Problem> {
        let database = DatabaseId(request.database_id);
        if database == DatabaseId::CONTROL {
            let text = "only the control leader can change the control group";
            return Err(Problem::new(Reason::InvalidRequest, text).check("database_id"));
        }
        let kind = Kind::of_encoded(database, &request.command);
        let _permit = self.node.admit(database, kind, request.command.len() as u64)?;
        let answer =
            self.node.propose_bulk(database, request.command, request.two_sites, deadline).await?;
        let log_index = answer.token.log_index;
        Ok(api::ProposeCommandResponse { reply: answer.reply, log_index })
    }

    /// Refuses a caller that believes this node to be of another DAG.
    fn check_dag(&self, named: &[u8]) -> Result<(), Problem> {
        if named.is_empty() { self.node.member().map(drop) } else { self.node.check_own_dag(named) }
    }

    fn deadline<T>(&self, request: &Request<T>) -> Instant {
        deadline::of_call(request.metadata(), self.node.settings.attempt)
    }
}

fn respond<T>(result: Result<T, Problem>) -> Result<Response<T>, Status> {
    result.map(Response::new).map_err(|problem| problem.to_status())
}

fn caller<T>(request: &Request<T>, reason: impl FnOnce(&T) -> &String) -> Caller {
    Caller::of(request).because(reason(request.get_ref()))
}

/// The request that another one wraps.
fn present<T>(request: Option<T>) -> Result<T, Problem> {
    request.ok_or_else(|| BadMessage { field: "request", wanted: "present" }.into())
}

/// A change that the control leader makes, with the reason that the request gives.
macro_rules! by_leader {
    ($service:expr, $request:ident, $handler:ident) => {{
        let deadline = $service.deadline(&$request);
        let caller = caller(&$request, |request| &request.reason);
        respond($service.leader.$handler($request.into_inner(), caller, deadline).await)
    }};
}

/// A call for which the node needs only the message.
macro_rules! by_node {
    ($service:expr, $request:ident, $handler:ident) => {
        respond($service.node.$handler($request.into_inner()).await)
    };
}

/// The same for a handler of this crate.
macro_rules! by_service {
    ($service:expr, $request:ident, $handler:ident) => {
        respond($service.$handler($request.into_inner()).await)
    };
}

#[tonic::async_trait]
impl DagAdminService for AdminService {
    dag_api::handlers! { by_leader:
        create_database(CreateDatabaseRequest) -> CreateDatabaseResponse;
        remove_database(RemoveDatabaseRequest) -> RemoveDatabaseResponse;
        set_survive(SetSurviveRequest) -> SetSurviveResponse;
        change_drift(ChangeDriftRequest) -> ChangeDriftResponse;
        start_operation(StartOperationRequest) -> StartOperationResponse;
        remove_copy(RemoveCopyRequest) -> RemoveCopyResponse;
        remove_node(RemoveNodeRequest) -> RemoveNodeResponse;
        join_node(JoinNodeRequest) -> JoinNodeResponse;
        reform_database(ReformDatabaseRequest) -> ReformDatabaseResponse;
        change_timeouts(ChangeTimeoutsRequest) -> ChangeTimeoutsResponse;
        defer_addresses(DeferAddressesRequest) -> DeferAddressesResponse;
        forget_backup(ForgetBackupRequest) -> ForgetBackupResponse;
        release_old_copies(ReleaseOldCopiesRequest) -> ReleaseOldCopiesResponse;
        raise_dag_version(RaiseDagVersionRequest) -> RaiseDagVersionResponse = raise_version;
        move_path(MovePathRequest) -> MovePathResponse;
        cancel_operation(CancelOperationRequest) -> CancelOperationResponse = cancel;
        change_settings(ChangeSettingsRequest) -> ChangeSettingsResponse;
    }

    dag_api::handlers! { by_node:
        poll_status(PollStatusRequest) -> PollStatusResponse;
        list_inventories(ListInventoriesRequest) -> ListInventoriesResponse;
        merge_entries(MergeEntriesRequest) -> MergeEntriesResponse;
        read_body_rows(ReadBodyRowsRequest) -> ReadBodyRowsResponse;
        list_mailbox_digests(ListMailboxDigestsRequest)
            -> ListMailboxDigestsResponse = mailbox_digests;
    }

    dag_api::handlers! { by_service:
        prepare_dag(PrepareDagRequest) -> PrepareDagResponse = prepare;
        join_dag(JoinDagRequest) -> JoinDagResponse = join;
        list_domains(ListDomainsRequest) -> ListDomainsResponse = domains;
    }

    async fn get_node(
        &self,
        _: Request<api::GetNodeRequest>,
    ) -> Result<Response<api::GetNodeResponse>, Status> {
        Ok(Response::new(self.node.describe_node()))
    }

    async fn form_dag(
        &self,
        request: Request<api::FormDagRequest>,
    ) -> Result<Response<api::FormDagResponse>, Status> {
        let caller = Caller::of(&request);
        respond(self.form(request.into_inner(), &caller).await)
    }

    async fn list_databases(
        &self,
        _: Request<api::ListDatabasesRequest>,
    ) -> Result<Response<api::ListDatabasesResponse>, Status> {
        respond(self.node.databases())
    }

    async fn get_status(
        &self,
        _: Request<api::GetStatusRequest>,
    ) -> Result<Response<api::GetStatusResponse>, Status> {
        respond(self.node.current_status().await)
    }

    async fn get_counters(
        &self,
        _: Request<api::GetCountersRequest>,
    ) -> Result<Response<api::GetCountersResponse>, Status> {
        let node = self.node.clone();
        let stopping = || Problem::new(Reason::ShuttingDown, "this node is shutting down");
        respond(self.node.blocking(move || node.counters()).await.ok_or_else(stopping))
    }

    async fn list_copies(
        &self,
        request: Request<api::ListCopiesRequest>,
    ) -> Result<Response<api::ListCopiesResponse>, Status> {
        self.check_dag(&request.get_ref().dag_id)?;
        let request = self.hear_teller(request).await?;
        respond(self.node.copies(&request))
    }

    async fn lint_dag(
        &self,
        _: Request<api::LintDagRequest>,
    ) -> Result<Response<api::LintDagResponse>, Status> {
        respond(lint::findings(&self.node).await)
    }

    async fn verify_database(
        &self,
        request: Request<api::VerifyDatabaseRequest>,
    ) -> Result<Response<api::VerifyDatabaseResponse>, Status> {
        let deadline = self.deadline(&request);
        respond(self.node.verify(request.into_inner(), deadline).await)
    }

    async fn compress_bodies(
        &self,
        request: Request<api::CompressBodiesRequest>,
    ) -> Result<Response<api::CompressBodiesResponse>, Status> {
        let (deadline, caller) = (self.deadline(&request), caller(&request, |r| &r.reason));
        respond(
            compression::compress_bodies(&self.node, request.into_inner(), &caller, deadline).await,
        )
    }

    async fn prepare_erasure(
        &self,
        request: Request<api::PrepareErasureRequest>,
    ) -> Result<Response<api::PrepareErasureResponse>, Status> {
        let (deadline, caller) = (self.deadline(&request), caller(&request, |r| &r.reason));
        respond(erasure::prepare_erasure(&self.node, request.into_inner(), &caller, deadline).await)
    }

    async fn erase_copy(
        &self,
        request: Request<api::EraseCopyRequest>,
    ) -> Result<Response<api::EraseCopyResponse>, Status> {
        let caller = caller(&request, |request| &request.reason);
        respond(erasure::erase_copy(&self.node, request.into_inner(), &caller).await)
    }

    async fn rebuild_index(
        &self,
        request: Request<api::RebuildIndexRequest>,
    ) -> Result<Response<api::RebuildIndexResponse>, Status> {
        let caller = caller(&request, |request| &request.reason);
        respond(reindex::rebuild_index(&self.node, request.into_inner(), &caller).await)
    }

    async fn get_copy_digest(
        &self,
        request: Request<api::GetCopyDigestRequest>,
    ) -> Result<Response<api::GetCopyDigestResponse>, Status> {
        respond(self.node.copy_digest(&request.into_inner()))
    }

    async fn propose_command(
        &self,
        request: Request<api::ProposeCommandRequest>,
    ) -> Result<Response<api::ProposeCommandResponse>, Status> {
        let deadline = self.deadline(&request);
        respond(self.propose_command(request.into_inner(), deadline).await)
    }

    async fn try_commands(
        &self,
        request: Request<api::TryCommandsRequest>,
    ) -> Result<Response<api::TryCommandsResponse>, Status> {
        let deadline = self.deadline(&request);
        let reply = dry_run::try_commands(&self.node, request.into_inner(), deadline).await;
        respond(reply.map(|reply| api::TryCommandsResponse { reply }))
    }

    async fn plan_changes(
        &self,
        request: Request<api::PlanChangesRequest>,
    ) -> Result<Response<api::PlanChangesResponse>, Status> {
        let (deadline, caller) = (self.deadline(&request), Caller::of(&request));
        respond(self.leader.plan_changes(request.into_inner(), caller, deadline).await)
    }

    async fn compare_mailboxes(
        &self,
        request: Request<api::CompareMailboxesRequest>,
    ) -> Result<Response<api::CompareMailboxesResponse>, Status> {
        let deadline = self.deadline(&request);
        respond(self.node.compare_mailboxes(request.into_inner(), deadline).await)
    }

    async fn move_database(
        &self,
        request: Request<api::MoveDatabaseRequest>,
    ) -> Result<Response<api::MoveDatabaseResponse>, Status> {
        let _turn = self.node.turns.take(&request.get_ref().request_id).await;
        by_leader!(self, request, move_database)
    }

    async fn plan_move(
        &self,
        request: Request<api::PlanMoveRequest>,
    ) -> Result<Response<api::PlanMoveResponse>, Status> {
        let deadline = self.deadline(&request);
        let plan = self.leader.plan_move(present(request.into_inner().request)?, deadline).await?;
        Ok(Response::new(api::PlanMoveResponse { plan: Some(plan) }))
    }

    async fn plan_drain(
        &self,
        request: Request<api::PlanDrainRequest>,
    ) -> Result<Response<api::PlanDrainResponse>, Status> {
        let deadline = self.deadline(&request);
        respond(self.leader.plan_drain(request.into_inner(), deadline).await)
    }

    async fn drain_node(
        &self,
        request: Request<api::DrainNodeRequest>,
    ) -> Result<Response<api::DrainNodeResponse>, Status> {
        // All drains share one turn, so that each is judged with the maintenance of the one before it.
        let _turn = self.node.turns.take("every drain").await;
        by_leader!(self, request, drain_node)
    }

    async fn take_step(
        &self,
        request: Request<api::TakeStepRequest>,
    ) -> Result<Response<api::TakeStepResponse>, Status> {
        self.node.check_leader(&request, request.get_ref().control_term)?;
        respond(self.node.take_step(request.into_inner()).await)
    }

    async fn change_activation(
        &self,
        request: Request<api::ChangeActivationRequest>,
    ) -> Result<Response<api::ChangeActivationResponse>, Status> {
        let (deadline, caller) = (self.deadline(&request), caller(&request, |r| &r.reason));
        let change = &request.get_ref().change;
        let undrains =
            matches!(change, Some(api::change_activation_request::Change::UndrainNode(_)));
        if caller.delegate.is_some() && !undrains {
            let text = "a delegate may undrain a node, and change no other activation policy";
            return respond(Err(dag_api::Problem::new(dag_api::Reason::RoleMissing, text)));
        }
        respond(self.leader.change_activation(request.into_inner(), caller, deadline).await)
    }

    async fn get_settings(
        &self,
        _: Request<api::GetSettingsRequest>,
    ) -> Result<Response<api::GetSettingsResponse>, Status> {
        respond(dag_leader::policies::dag_settings(&self.node))
    }

    async fn seed_copy(
        &self,
        request: Request<api::SeedCopyRequest>,
    ) -> Result<Response<api::SeedCopyResponse>, Status> {
        let (deadline, caller) = (self.deadline(&request), caller(&request, |r| &r.reason));
        respond(self.leader.seed_copy(request.into_inner(), "", caller, deadline).await)
    }

    async fn plan_seed(
        &self,
        request: Request<api::PlanSeedRequest>,
    ) -> Result<Response<api::PlanSeedResponse>, Status> {
        let seed = present(request.get_ref().request.clone())?;
        // The plan would tell what is in any directory of the node.
        if !seed.path.is_empty() {
            check_own_operator(&request, "PlanSeed with a path")?;
        }
        respond(self.leader.plan_seed(seed, Caller::of(&request), self.deadline(&request)).await)
    }

    async fn start_seed(
        &self,
        request: Request<api::StartSeedRequest>,
    ) -> Result<Response<api::StartSeedResponse>, Status> {
        let seed = present(request.get_ref().request.clone())?;
        if !seed.path.is_empty() || seed.kind() == api::SeedKind::Add {
            check_own_operator(&request, "StartSeed with a path or for a new copy")?;
        }
        let _turn = self.node.turns.take(&seed.request_id).await;
        let (caller, token) =
            (Caller::of(&request).because(&seed.reason), &request.get_ref().token);
        let begun = self.leader.seed_copy(seed, token, caller, self.deadline(&request)).await?;
        Ok(Response::new(api::StartSeedResponse { operation: begun.operation }))
    }

    async fn activate_site(
        &self,
        request: Request<api::ActivateSiteRequest>,
    ) -> Result<Response<api::ActivateSiteResponse>, Status> {
        let _turn = self.node.turns.take(&request.get_ref().request_id).await;
        let caller = caller(&request, |request| &request.reason);
        respond(self.leader.activate_site(request.into_inner(), caller).await)
    }

    async fn plan_site_activation(
        &self,
        request: Request<api::PlanSiteActivationRequest>,
    ) -> Result<Response<api::PlanSiteActivationResponse>, Status> {
        let caller = Caller::of(&request);
        let api::ActivateSiteRequest { site, lost, recover, .. } =
            present(request.into_inner().request)?;
        let request =
            api::ActivateSiteRequest { site, lost, recover, plan_only: true, ..Default::default() };
        let plan = self.leader.activate_site(request, caller).await?;
        Ok(Response::new(api::PlanSiteActivationResponse { plan: Some(plan) }))
    }

    async fn rehearse_site(
        &self,
        request: Request<api::RehearseSiteRequest>,
    ) -> Result<Response<api::RehearseSiteResponse>, Status> {
        let _turn = self.node.turns.take(&request.get_ref().request_id).await;
        by_leader!(self, request, rehearse_site)
    }

    async fn plan_rehearsal(
        &self,
        request: Request<api::PlanRehearsalRequest>,
    ) -> Result<Response<api::PlanRehearsalResponse>, Status> {
        let deadline = self.deadline(&request);
        respond(self.leader.plan_rehearsal(&present(request.into_inner().request)?, deadline).await)
    }

    async fn list_rehearsals(
        &self,
        request: Request<api::ListRehearsalsRequest>,
    ) -> Result<Response<api::ListRehearsalsResponse>, Status> {
        respond(self.node.rehearsals(request.get_ref()))
    }

    async fn take_part(
        &self,
        request: Request<api::TakePartRequest>,
    ) -> Result<Response<api::TakePartResponse>, Status> {
        let request = request.into_inner();
        self.check_dag(&request.dag_id).map_err(|problem| problem.to_status())?;
        respond(dag_leader::takeover::take_part(&self.node, &request).await)
    }

    async fn accept_time(
        &self,
        request: Request<api::AcceptTimeRequest>,
    ) -> Result<Response<api::AcceptTimeResponse>, Status> {
        let caller = caller(&request, |request| &request.reason);
        respond(self.node.accept_time(request.into_inner().plan_only, &caller).await)
    }

    async fn list_unmerged_changes(
        &self,
        request: Request<api::ListUnmergedChangesRequest>,
    ) -> Result<Response<api::ListUnmergedChangesResponse>, Status> {
        let deadline = self.deadline(&request);
        respond(unmerged::list_unmerged_changes(&self.node, request.into_inner(), deadline).await)
    }

    async fn join_mailboxes(
        &self,
        request: Request<api::JoinMailboxesRequest>,
    ) -> Result<Response<api::JoinMailboxesResponse>, Status> {
        let caller = Caller::of(&request);
        respond(self.node.join_mailboxes(request.into_inner(), &caller).await)
    }

    async fn fence_database(
        &self,
        request: Request<api::FenceDatabaseRequest>,
    ) -> Result<Response<api::FenceDatabaseResponse>, Status> {
        respond(self.leader.fence_database(DatabaseId(request.get_ref().database_id)).await)
    }

    async fn require_dag_version(
        &self,
        request: Request<api::RequireDagVersionRequest>,
    ) -> Result<Response<api::RequireDagVersionResponse>, Status> {
        self.node.check_leader(&request, request.get_ref().control_term)?;
        respond(self.leader.require_version(request.into_inner()).await)
    }

    async fn examine_source(
        &self,
        request: Request<api::ExamineSourceRequest>,
    ) -> Result<Response<api::ExamineSourceResponse>, Status> {
        self.node.check_leader(&request, request.get_ref().control_term)?;
        respond(Ok(self.node.examine_source(request.into_inner()).await))
    }

    async fn get_control_rows(
        &self,
        request: Request<api::GetControlRowsRequest>,
    ) -> Result<Response<api::GetControlRowsResponse>, Status> {
        self.check_dag(&request.get_ref().dag_id)?;
        respond(self.node.control_rows(request.into_inner()).await)
    }

    async fn hold_copy(
        &self,
        request: Request<api::HoldCopyRequest>,
    ) -> Result<Response<api::HoldCopyResponse>, Status> {
        self.node.check_leader(&request, request.get_ref().control_term)?;
        respond(self.node.hold_copy(request.into_inner()).await)
    }

    async fn check_path(
        &self,
        request: Request<api::CheckPathRequest>,
    ) -> Result<Response<api::CheckPathResponse>, Status> {
        respond(dag_leader::move_path::check_path(&self.node, request.into_inner()).await)
    }

    async fn plan_balance(
        &self,
        _: Request<api::PlanBalanceRequest>,
    ) -> Result<Response<api::PlanBalanceResponse>, Status> {
        respond(self.leader.planned_balance())
    }

    async fn list_events(
        &self,
        request: Request<api::ListEventsRequest>,
    ) -> Result<Response<api::ListEventsResponse>, Status> {
        respond(audit::events(&self.node, &request.into_inner()))
    }

    async fn set_pairing(
        &self,
        request: Request<api::SetPairingRequest>,
    ) -> Result<Response<api::SetPairingResponse>, Status> {
        let order = SetPairing::decode(request.get_ref().order.clone());
        let order =
            order.map_err(|_| Problem::from(BadMessage { field: "order", wanted: "a pairing" }))?;
        self.node.check_speaker(&request, NodeId(order.node))?;
        respond(self.leader.set_pairing(order).await.map(|()| api::SetPairingResponse {}))
    }

    async fn note_failover(
        &self,
        request: Request<api::NoteFailoverRequest>,
    ) -> Result<Response<api::NoteFailoverResponse>, Status> {
        self.node.check_speaker(&request, NodeId(request.get_ref().to_node))?;
        let noted = self.leader.record_failover(&request.into_inner()).await;
        respond(noted.map(|()| api::NoteFailoverResponse {}))
    }

    async fn note_events(
        &self,
        request: Request<api::NoteEventsRequest>,
    ) -> Result<Response<api::NoteEventsResponse>, Status> {
        let order = NoteEvents::decode(request.get_ref().order.clone());
        let order =
            order.map_err(|_| Problem::from(BadMessage { field: "order", wanted: "events" }))?;
        self.node.check_speaker(&request, NodeId(order.node))?;
        respond(self.leader.note_events(order).await.map(|()| api::NoteEventsResponse {}))
    }

    async fn list_access(
        &self,
        _: Request<api::ListAccessRequest>,
    ) -> Result<Response<api::ListAccessResponse>, Status> {
        respond(self.grants())
    }

    async fn change_access(
        &self,
        request: Request<api::ChangeAccessRequest>,
    ) -> Result<Response<api::ChangeAccessResponse>, Status> {
        let (deadline, caller) = (self.deadline(&request), Caller::of(&request));
        respond(self.leader.change_access(request.into_inner(), caller, deadline).await)
    }

    async fn list_callers(
        &self,
        request: Request<api::ListCallersRequest>,
    ) -> Result<Response<api::ListCallersResponse>, Status> {
        Ok(Response::new(self.node.callers(request.get_ref()).await))
    }

    async fn forward_access_change(
        &self,
        request: Request<api::ForwardAccessChangeRequest>,
    ) -> Result<Response<api::ForwardAccessChangeResponse>, Status> {
        let deadline = self.deadline(&request);
        let api::ForwardAccessChangeRequest { caller, request } = request.into_inner();
        let method =
            Requirement { roles: Role::Operator.into(), delegable: false, delegate_roles: None };
        let caller = self.leader.forwarded_caller(caller, method)?;
        let response =
            self.leader.change_access(request.unwrap_or_default(), caller, deadline).await?;
        Ok(Response::new(api::ForwardAccessChangeResponse { response: Some(response) }))
    }

    async fn forward_site_activation(
        &self,
        request: Request<api::ForwardSiteActivationRequest>,
    ) -> Result<Response<api::ForwardSiteActivationResponse>, Status> {
        let api::ForwardSiteActivationRequest { caller, request } = request.into_inner();
        let request = request.unwrap_or_default();
        let viewers = if request.plan_only { Role::Viewer.into() } else { Roles::NONE };
        let method = Requirement {
            roles: viewers.union(Role::Operator.into()),
            delegable: true,
            delegate_roles: None,
        };
        let caller = self.leader.forwarded_caller(caller, method)?.because(&request.reason);
        let response = self.leader.activate_site(request, caller).await?;
        Ok(Response::new(api::ForwardSiteActivationResponse { response: Some(response) }))
    }

    async fn list_operations(
        &self,
        _: Request<api::ListOperationsRequest>,
    ) -> Result<Response<api::ListOperationsResponse>, Status> {
        respond(audit::operations(&self.node))
    }

    async fn find_operation(
        &self,
        request: Request<api::FindOperationRequest>,
    ) -> Result<Response<api::FindOperationResponse>, Status> {
        respond(audit::find_operation(&self.node, &request.get_ref().request_id))
    }

    async fn list_mailboxes(
        &self,
        request: Request<api::ListMailboxesRequest>,
    ) -> Result<Response<api::ListMailboxesResponse>, Status> {
        if self.is_from_delegate(&request) {
            return respond(self.homes(request.into_inner()).await);
        }
        let deadline = self.deadline(&request);
        respond(self.mailboxes(request.into_inner(), deadline).await)
    }
}
