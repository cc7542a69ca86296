//! `holdfast.admin.v1.ConsoleService`: what console services call in their own name.

use std::sync::Arc;

use active_manager::health::consoles::REPORT_BYTES_MAX;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::console_service_server::{ConsoleService, ConsoleServiceServer};
use dag_node::cluster::access::caller::Caller;
use dag_node::node::Node;
use tonic::{Request, Response, Status};

/// The service of one node.
pub struct ConsoleServer {
    node: Arc<Node>,
}

impl ConsoleServer {
    /// The service to add to a server.
    pub fn service(node: Arc<Node>) -> ConsoleServiceServer<Self> {
        ConsoleServiceServer::new(Self { node }).max_decoding_message_size(REPORT_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl ConsoleService for ConsoleServer {
    async fn report_service(
        &self,
        request: Request<api::ReportServiceRequest>,
    ) -> Result<Response<api::ReportServiceResponse>, Status> {
        let name = Caller::of(&request).who;
        Ok(Response::new(self.node.report_service(&name, request.into_inner())?))
    }
}
