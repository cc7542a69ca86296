//! grpc.health.v1: whether front ends may be sent to this node, and which databases are active on it.
//!
//! | name | SERVING |
//! | --- | --- |
//! | empty, or that of a service | while `/readyz` returns 200 |
//! | `SERVICE/DATABASE` | on the one node where the database, or `directory`, is active |

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dag_node::node::Node;
use futures::stream::{self, BoxStream};
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::{Health, HealthServer};
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use crate::web;

/// Between two checks of a watch. Nothing announces a change of the node's readiness.
const INTERVAL: Duration = Duration::from_millis(250);

/// The health of one node.
#[derive(Clone)]
pub struct NodeHealth {
    node: Arc<Node>,
    services: &'static [&'static str],
}

impl NodeHealth {
    /// The service to add to a server that has these services.
    pub fn service(node: Arc<Node>, services: &'static [&'static str]) -> HealthServer<Self> {
        HealthServer::new(Self { node, services })
    }

    fn status(&self, name: &str) -> ServingStatus {
        let is_ready = web::readiness(&self.node).is_ok();
        match is_serving(name, self.services, is_ready, &self.node.served.borrow()) {
            None => ServingStatus::ServiceUnknown,
            Some(true) if !self.node.stopping.is_cancelled() => ServingStatus::Serving,
            Some(_) => ServingStatus::NotServing,
        }
    }

    /// Waits for another status than the last one. `None` ends a watch when the node stops.
    async fn next(&self, name: &str, last: Option<ServingStatus>) -> Option<ServingStatus> {
        let mut served = self.node.served.subscribe();
        loop {
            let (is_stopping, status) = (self.node.stopping.is_cancelled(), self.status(name));
            if last != Some(status) {
                return Some(status);
            }
            if is_stopping {
                return None;
            }
            tokio::select! {
                _ = served.changed() => {}
                () = tokio::time::sleep(INTERVAL) => {}
                () = self.node.stopping.cancelled() => {}
            }
        }
    }
}

/// `None` for a name that this node does not know.
fn is_serving(
    name: &str,
    services: &[&str],
    is_ready: bool,
    databases: &BTreeMap<String, bool>,
) -> Option<bool> {
    let Some((service, database)) = name.split_once('/') else {
        return (name.is_empty() || services.contains(&name)).then_some(is_ready);
    };
    let found = databases.iter().find(|(known, _)| known.eq_ignore_ascii_case(database));
    found.filter(|_| services.contains(&service)).map(|(_, is_active)| *is_active)
}

#[tonic::async_trait]
impl Health for NodeHealth {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match self.status(&request.get_ref().service) {
            ServingStatus::ServiceUnknown => {
                Err(Status::not_found("this node knows no service or database of that name"))
            }
            status => Ok(Response::new(HealthCheckResponse { status: status.into() })),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        let start = (self.clone(), request.into_inner().service, None);
        let changes = stream::unfold(start, |(health, name, last)| async move {
            let status = health.next(&name, last).await?;
            Some((Ok(HealthCheckResponse { status: status.into() }), (health, name, Some(status))))
        });
        Ok(Response::new(Box::pin(changes)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_follows_the_readiness_and_a_database_its_active_copy() {
        let databases = [("DB1".into(), true), ("directory".into(), false)].into();
        for is_ready in [false, true] {
            for (name, expected) in [
                ("", Some(is_ready)),
                ("Mail", Some(is_ready)),
                ("Mail/db1", Some(true)),
                ("Mail/directory", Some(false)),
                ("Mail/DB2", None),
                ("Other", None),
                ("Other/DB1", None),
            ] {
                assert_eq!(is_serving(name, &["Mail"], is_ready, &databases), expected, "{name}");
            }
        }
    }
}
