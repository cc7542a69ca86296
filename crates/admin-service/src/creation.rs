//! Making a DAG, and joining one: each round of it is on the disk before it is answered.

use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::access::Caller;
use dag_node::formation::{Own, Refusal, Stage};
use dag_node::request::status;

use super::AdminService;

impl AdminService {
    pub(super) async fn prepare(
        &self,
        request: api::PrepareDagRequest,
    ) -> Result<api::PrepareDagResponse, Problem> {
        self.advance(move |stage, own| stage.prepare(own, &request)).await?;
        Ok(api::PrepareDagResponse {
            node: Some(self.node.identity()),
            state: self.node.state().into(),
        })
    }

    pub(super) async fn form(
        &self,
        request: api::FormDagRequest,
        caller: &Caller,
    ) -> Result<api::FormDagResponse, Problem> {
        let changed = self.advance(move |stage, own| stage.form(own, &request)).await?;
        if changed {
            self.node.audit_done(caller, "form dag", &[format!("node {}", self.node.id())]).await;
        }
        let (node, state) = (Some(self.node.identity()), self.node.state().into());
        Ok(api::FormDagResponse { node, state, changed })
    }

    pub(super) async fn join(
        &self,
        request: api::JoinDagRequest,
    ) -> Result<api::JoinDagResponse, Problem> {
        let changed = self.advance(move |stage, own| stage.join(own, &request)).await?;
        Ok(api::JoinDagResponse { node: Some(self.node.identity()), changed })
    }

    /// A round of creation waits for the disk, so it is done beside the runtime.
    async fn advance(
        &self,
        next: impl FnOnce(&Stage, &Own) -> Result<Stage, Refusal> + Send + 'static,
    ) -> Result<bool, Problem> {
        let node = self.node.clone();
        let advanced = self.node.blocking(move || node.advance(next)).await;
        match advanced {
            Some(Ok(changed)) => Ok(changed),
            Some(Err(refusal)) => Err(status::formation(&refusal)),
            None => Err(Problem::new(Reason::Internal, "DAG creation stopped without a result")),
        }
    }
}
