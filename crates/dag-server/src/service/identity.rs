//! `holdfast.access.v1.IdentityService`: the caller as this node sees it.

use std::sync::Arc;

use active_manager::access::Nameless;
use dag_api::access::v1 as api;
use dag_api::access::v1::identity_service_server::{IdentityService, IdentityServiceServer};
use dag_node::cluster::access::{Admitted, Caller};
use dag_node::node::Node;
use dag_types::Role;
use tonic::{Request, Response, Status};

/// The service of one node.
pub struct IdentityServer {
    node: Arc<Node>,
}

impl IdentityServer {
    /// The service to add to a server.
    pub fn service(node: Arc<Node>) -> IdentityServiceServer<Self> {
        IdentityServiceServer::new(Self { node })
    }
}

#[tonic::async_trait]
impl IdentityService for IdentityServer {
    async fn who_am_i(
        &self,
        request: Request<api::WhoAmIRequest>,
    ) -> Result<Response<api::WhoAmIResponse>, Status> {
        let without_tls = api::WhoAmIResponse {
            nameless_because: Nameless::NoTls.to_string(),
            address: Caller::of(&request).from,
            answered_by: self.node.settings.name.clone(),
            ..api::WhoAmIResponse::default()
        };
        let Some(Admitted { identity, by_settings, .. }) = request.extensions().get() else {
            return Ok(Response::new(without_tls));
        };
        let policy = self.node.access.policy();
        let grant = policy.grant(identity);
        let roles = grant.roles.iter().chain(policy.is_node(identity).then_some(Role::Node));
        Ok(Response::new(api::WhoAmIResponse {
            name: identity.name.as_ref().map(ToString::to_string).unwrap_or_default(),
            nameless_because: identity
                .name
                .as_ref()
                .err()
                .map(ToString::to_string)
                .unwrap_or_default(),
            roles: roles.map(|role| role.name().to_owned()).collect(),
            blocked: grant.blocked,
            enforced: policy.enforced,
            by_settings: *by_settings,
            certificate_end_ms: identity.ends.map_or(0, |ends| ends.0),
            ..without_tls
        }))
    }
}
