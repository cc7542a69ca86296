//! The grants as this node has them, and who may tell it where nodes are.

use active_manager::access::Refusal;
use active_manager::claim::Verdict;
use active_manager::control::access::GrantRecord;
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_leader::access::show;
use dag_node::cluster::access::{Admitted, Caller, refusal};
use dag_node::node::Node;
use dag_types::{NodeId, Role};
use tonic::Request;

use super::AdminService;

/// In the order of their names.
pub(super) fn grants(node: &Node) -> Vec<api::Grant> {
    let policy = node.access.policy();
    let grants = policy.grants.iter().map(|(name, grant)| {
        show(&GrantRecord { name: name.to_string(), roles: grant.roles.0, blocked: grant.blocked })
    });
    grants.collect()
}

impl AdminService {
    pub(super) fn grants(&self) -> Result<api::ListAccessResponse, Problem> {
        self.node.member()?;
        let (enforced, age) = (self.node.enforces_roles(), Some(self.node.age()));
        Ok(api::ListAccessResponse { grants: grants(&self.node), enforced, age })
    }

    /// Processes what a request for copies says about its caller and about addresses, and returns the request
    /// that is to be answered. Only a node may speak for itself, and only a node or an operator may supply addresses.
    pub(super) async fn hear_teller(
        &self,
        request: Request<api::ListCopiesRequest>,
    ) -> Result<api::ListCopiesRequest, Problem> {
        let api::ListCopiesRequest { asking_node, addresses, .. } = request.get_ref();
        if *asking_node != 0 {
            self.node.check_speaker(&request, NodeId(*asking_node))?;
            let from = request.remote_addr().map(|address| address.ip());
            let verdict = self.node.hear_caller(request.get_ref(), from);
            // A duplicate neither counts as a sign of life nor learns what the node has acknowledged.
            let asking_node = if verdict == Verdict::Duplicate { 0 } else { *asking_node };
            return Ok(api::ListCopiesRequest { asking_node, ..request.into_inner() });
        }
        if addresses.is_empty() {
            return Ok(request.into_inner());
        }
        check_own_operator(&request, "ListCopies with addresses")?;
        self.node.reconnect(addresses).await?;
        self.node
            .audit_done(&Caller::of(&request), "reconnect", &[format!("node {}", self.node.id())])
            .await;
        Ok(request.into_inner())
    }
}

/// Refuses the part of a method that only an operator may use, and not through a delegate.
pub(super) fn check_own_operator<T>(request: &Request<T>, what: &str) -> Result<(), Problem> {
    let Some(Admitted { identity, role: Some(role), person, .. }) = request.extensions().get()
    else {
        return Ok(());
    };
    let why = match (role, person) {
        (_, Some(_)) => Refusal::NotDelegable,
        (Role::Operator, None) => return Ok(()),
        (_, None) => Refusal::RoleMissing,
    };
    Err(refusal::of_call(identity, what, Role::Operator.into(), why))
}
