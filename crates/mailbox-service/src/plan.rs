//! Dry runs of changes to a mailbox: the real handlers, with a dry run in place of the logs.

use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::plan_mailbox_change_request::Request;
use dag_api::{Problem, Reason};
use dag_node::cluster::access::Caller;
use dag_types::Role;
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

    /// Fails as the creation of the folders or the restore would.
    pub(super) async fn plan_restore(
        &self,
        request: api::PlanItemRestoreRequest,
        caller: &Caller,
        deadline: Instant,
    ) -> Result<api::PlanItemRestoreResponse, Problem> {
        self.check_known(&request, deadline).await?;
        let api::PlanItemRestoreRequest { mailbox, item_ids, mut folder_id, new_folders } = request;
        if !new_folders.is_empty()
            && (caller.role == Some(Role::Provisioner) || super::recoverable::only_recovers(caller))
        {
            let text = "the target folder does not exist, and your role may not create folders";
            return Err(Problem::new(Reason::RoleMissing, text).next("dagctl access whoami"));
        }
        let planner = Self { anywhere: self.anywhere.with_dry_run(), ..self.clone() };
        for display_name in new_folders {
            let create = api::CreateFolderRequest {
                mailbox: mailbox.clone(),
                parent_id: folder_id,
                display_name,
                request_id: self.node.new_id(),
                ..Default::default()
            };
            let created = planner.make_folder(create, deadline).await?;
            folder_id = created.folder.unwrap_or_default().folder_id;
        }
        let request_id = self.node.new_id();
        let restore =
            api::RestoreRecoverableItemsRequest { mailbox, item_ids, folder_id, request_id };
        Ok(api::PlanItemRestoreResponse {
            token: planner.restore(restore, caller, deadline).await?.token,
        })
    }
}
