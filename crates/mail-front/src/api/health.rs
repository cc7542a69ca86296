//! `grpc.health.v1`. The gateway as a whole and both services have the state of `/readyz`.

use std::time::Duration;

use daemon::http::Monitored as _;
use dag_client::v1::{account_service_server, mailbox_service_server};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::call::Call;
use super::outlet::{self, Outlet};

const NAMES: [&str; 3] =
    ["", mailbox_service_server::SERVICE_NAME, account_service_server::SERVICE_NAME];
const INTERVAL: Duration = Duration::from_secs(1);

pub struct Service;

#[tonic::async_trait]
impl Health for Service {
    type WatchStream = BoxStream<HealthCheckResponse>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        let (call, request) = Call::of(request);
        match state(&call, &request.service).await {
            ServingStatus::ServiceUnknown => Err(Status::not_found("there is no such service")),
            state => Ok(Response::new(HealthCheckResponse { status: state.into() })),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        Ok(outlet::respond(request, watch))
    }
}

async fn watch(
    call: Call,
    request: HealthCheckRequest,
    outlet: Outlet<HealthCheckResponse>,
) -> Result<(), Status> {
    let mut last = None;
    loop {
        let state = state(&call, &request.service).await;
        if last.replace(state) != Some(state) {
            outlet.send(HealthCheckResponse { status: state.into() }).await?;
        }
        tokio::time::sleep(INTERVAL).await;
    }
}

async fn state(call: &Call, service: &str) -> ServingStatus {
    if !NAMES.contains(&service) {
        return ServingStatus::ServiceUnknown;
    }
    match call.api.gateway.obstacle().await {
        Some(_) => ServingStatus::NotServing,
        None => ServingStatus::Serving,
    }
}
