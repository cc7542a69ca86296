//! `holdfast.admin.v1.MachineService`: what the programs on the DAG's machines call.

use std::sync::Arc;

use dag_api::admin::v1 as api;
use dag_api::admin::v1::machine_service_server::{MachineService, MachineServiceServer};
use dag_node::cluster::access::caller::Caller;
use dag_node::node::Node;
use tonic::{Request, Response, Status};

const REPORT_BYTES_MAX: usize = 2 << 20;

/// The service of one node.
pub struct MachineServer {
    node: Arc<Node>,
}

impl MachineServer {
    /// The service to add to a server.
    pub fn service(node: Arc<Node>) -> MachineServiceServer<Self> {
        MachineServiceServer::new(Self { node }).max_decoding_message_size(REPORT_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl MachineService for MachineServer {
    async fn list_members(
        &self,
        _: Request<api::ListMembersRequest>,
    ) -> Result<Response<api::ListMembersResponse>, Status> {
        let mut members = self.node.member()?.peers.members();
        // A duplicate must not send its clients to the original's DAG.
        members.retain(|_| self.node.store.addresses.original().is_none());
        let members = members.into_iter().map(|(id, member)| api::Member {
            has_postfix: self.node.has_postfix(id.0),
            name: member.name,
            witness: member.witness,
            site: member.site,
            api_address: member.client_address,
            admin_address: member.admin_address,
        });
        Ok(Response::new(api::ListMembersResponse { members: members.collect() }))
    }

    async fn report_machine(
        &self,
        request: Request<api::ReportMachineRequest>,
    ) -> Result<Response<api::ReportMachineResponse>, Status> {
        let caller = Caller::of(&request);
        Ok(Response::new(self.node.report_machine(&caller, request.into_inner())?))
    }
}
