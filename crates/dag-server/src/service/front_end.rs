//! `holdfast.mailbox.v1.FrontEndService`: gateways report their inventories.

use std::sync::Arc;

use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::front_end_service_server::{FrontEndService, FrontEndServiceServer};
use dag_node::node::Node;
use tonic::{Request, Response, Status};

const REPORT_BYTES_MAX: usize = 1 << 20;

/// The service of one node.
pub struct FrontEndServer {
    node: Arc<Node>,
}

impl FrontEndServer {
    /// The service to add to a server.
    pub fn service(node: Arc<Node>) -> FrontEndServiceServer<Self> {
        FrontEndServiceServer::new(Self { node }).max_decoding_message_size(REPORT_BYTES_MAX)
    }
}

#[tonic::async_trait]
impl FrontEndService for FrontEndServer {
    async fn report_front_end(
        &self,
        request: Request<api::ReportFrontEndRequest>,
    ) -> Result<Response<api::ReportFrontEndResponse>, Status> {
        self.node.hear_gateway(request.into_inner()).await.map_err(|it| it.to_status())?;
        Ok(Response::new(api::ReportFrontEndResponse {}))
    }
}
