//! The grants as this node has them, and who may tell it where nodes are.

use active_manager::access::Refusal;
use active_manager::control::access::GrantRecord;
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_types::{NodeId, Role};
use tonic::Request;

use super::AdminService;
use crate::access::{Admitted, Caller, refusal};
use crate::leader::access::show;

impl AdminService {
    pub(super) fn grants(&self) -> Result<api::ListAccessResponse, Problem> {
        self.node.member()?;
        let policy = self.node.access.policy();
        let grants = policy.grants.iter().map(|(name, grant)| {
            show(&GrantRecord {
                name: name.to_string(),
                roles: grant.roles.0,
                blocked: grant.blocked,
            })
        });
        let (enforced, age) = (self.node.enforces_roles(), Some(self.node.age()));
        Ok(api::ListAccessResponse { grants: grants.collect(), enforced, age })
    }

    /// A question for copies may say which node asks and where nodes are. Only that node may say the one, and beside
    /// it only an operator the other.
    pub(super) async fn check_teller(
        &self,
        request: &Request<api::ListCopiesRequest>,
    ) -> Result<(), Problem> {
        let api::ListCopiesRequest { asking_node, addresses, .. } = request.get_ref();
        if *asking_node != 0 {
            return self.node.check_speaker(request, NodeId(*asking_node));
        }
        if addresses.is_empty() {
            return Ok(());
        }
        if let Some(Admitted { identity, role: Some(role), .. }) = request.extensions().get()
            && *role != Role::Operator
        {
            let what = "ListCopies with addresses";
            return Err(refusal::of_call(
                identity,
                what,
                Role::Operator.into(),
                Refusal::RoleMissing,
            ));
        }
        self.node.access.give_addresses(addresses);
        self.node
            .audit_done(&Caller::of(request), "reconnect", &[format!("node {}", self.node.id())])
            .await;
        Ok(())
    }
}
