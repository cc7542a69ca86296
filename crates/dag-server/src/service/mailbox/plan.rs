//! Dry runs of changes to a mailbox as a whole: the real handlers, with a dry run in place of the logs.

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::plan_mailbox_change_request::Request;
use dag_node::access::Caller;
use tokio::time::Instant;

use super::{MailboxServer, missing};

impl MailboxServer {
    /// Fails as the real call would.
    pub(super) async fn plan(
        &self,
        request: api::PlanMailboxChangeRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::PlanMailboxChangeResponse, Problem> {
        let planner = Self { anywhere: self.anywhere.with_dry_run(), ..self.clone() };
        let mut was_so = false;
        let token = match request.request.ok_or_else(|| missing("request"))? {
            Request::Create(request) => {
                Some(planner.plan_creation(request, deadline).await?.into())
            }
            Request::Delete(request) => planner.delete(request, caller, deadline).await?.token,
            Request::Undelete(request) => planner.undelete(request, caller, deadline).await?.token,
            Request::Purge(request) => {
                planner.purge_mailbox(request, caller, deadline).await?.token
            }
            Request::ChangeAddresses(request) => {
                planner.change_addresses(request, caller, deadline).await?.token
            }
            Request::Move(request) => {
                let is_cancel = request.database_id == 0;
                let moved = planner.move_mailbox(request, caller, deadline).await?;
                was_so = !is_cancel && moved.moving_to_database_id == 0;
                moved.token
            }
            Request::Update(request) => {
                planner.update_settings(request, caller, deadline).await?.token
            }
        };
        Ok(api::PlanMailboxChangeResponse { was_so, token })
    }
}
