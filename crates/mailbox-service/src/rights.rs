//! Rights on shared folders (RFC 4314).

use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem, Reason};
use dag_node::node::Node;
use dag_node::request::text::need_folder_id;
use dag_node::store::machine::View;
use dag_types::{DatabaseId, MailboxId};
use directory::accounts::release;
use mailbox::command::{FlagAction, SetRights, id_bytes};
use mailbox::{Outcome, query, rights};
use tokio::time::Instant;

use super::meta::check_rights;
use super::{Carried, MailboxServer, Seen, check_live, locate, no_folder, unexpected};

impl MailboxServer {
    pub(super) async fn rights(
        &self,
        request: api::GetFolderRightsRequest,
        deadline: Instant,
    ) -> Result<api::GetFolderRightsResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let actor = super::actor(request.mailbox.as_ref());
        let folder = need_folder_id(&request.folder_id)?;
        let read = self.read(place, request.read.as_ref(), deadline, move |view| {
            check_live(view, place)?;
            if query::get_folder(&view, place.mailbox, folder)?.is_none() {
                return Err(no_folder(place, folder).into());
            }
            let has = query::rights_of(&view, place.mailbox, folder, &actor)?;
            check_rights(place, folder, has, 0)?;
            // Only an administrator sees what others have (RFC 4314 4, GETACL).
            let table = match has & rights::ADMINISTER {
                0 => Default::default(),
                _ => query::rights_table(&view, place.mailbox, folder)?,
            };
            Ok((table, has))
        });
        let Seen { value: (table, has), token, staleness } = read.await?;
        let entry = |entry: mailbox::records::RightsEntry| api::FolderRights {
            identifier: entry.identifier,
            rights: rights::letters(entry.rights),
        };
        Ok(api::GetFolderRightsResponse {
            entries: table.entries.into_iter().map(entry).collect(),
            actor_rights: rights::letters(has),
            token,
            staleness,
        })
    }

    pub(super) async fn give_rights(
        &self,
        request: api::SetFolderRightsRequest,
        deadline: Instant,
    ) -> Result<api::SetFolderRightsResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let action = action(request.operation())?;
        let entry = request.entry.clone().ok_or_else(|| super::missing("entry"))?;
        let bad = BadMessage { field: "rights", wanted: "letters of lrswipkxtea" };
        let mut set = SetRights {
            mailbox_id: id_bytes(place.mailbox),
            folder: need_folder_id(&request.folder_id)?,
            identifier: entry.identifier,
            action: action.into(),
            rights: rights::parse(&entry.rights).map_err(|_| bad)?,
        };
        let gives = set.rights != 0 && action != FlagAction::Remove;
        if !request.grantee.is_empty() {
            set.identifier = self.grantee(place.mailbox, &request, gives).await?;
        }
        if request.dry_run {
            let done = self.check_change(request.mailbox.as_ref(), place, set.into(), deadline);
            return Ok(api::SetFolderRightsResponse { token: done.await?, ..Default::default() });
        }
        if gives {
            self.index_share(place.mailbox, &set.identifier).await;
        }
        let (request_id, may_hide) = (&request.request_id, may_hide(&set, action));
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, set, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::FolderUpdated(updated) = outcome else {
            return Err(unexpected(place.database));
        };
        if may_hide {
            super::sharing::outlast_readers().await;
        }
        Ok(api::SetFolderRightsResponse {
            profile_modseq: updated.modseq,
            token: Some(token.into()),
            replayed,
        })
    }
}

/// Whether anyone can lose the right to see or read the folder by this change.
fn may_hide(set: &SetRights, action: FlagAction) -> bool {
    let reading = rights::LOOKUP | rights::READ;
    match (set.identifier.starts_with('-'), action) {
        (false, FlagAction::Add) | (true, FlagAction::Remove) => false,
        (false, FlagAction::Replace) => set.rights & reading != reading,
        _ => set.rights & reading != 0,
    }
}

/// Rejects an actor that has an address of a former owner, whose rights it would otherwise inherit. Rights are stored
/// in every database, so they cannot be removed together with the address. The address is harmless in its own mailbox.
pub(super) fn check_actor(
    node: &Node,
    mailbox: MailboxId,
    actor: &[String],
) -> Result<(), Problem> {
    super::sharing::check_current(node, actor)?;
    let addresses = actor.iter().filter(|identifier| identifier.contains('@'));
    for forms in addresses.filter_map(|identifier| locate::forms(identifier).ok()) {
        let view = node.group(DatabaseId::DIRECTORY)?.view();
        let owner = locate::by_address(&*view, &forms)?;
        if owner.is_some_and(|(record, _)| record.id() == mailbox) {
            continue;
        }
        for form in &forms {
            let is_reused = release::has_former_owner(&View(&*view), form);
            if is_reused.map_err(|fault| locate::directory_fault(&fault))? {
                let text = "the actor has an address that belonged to another mailbox, so its \
                            rights may be meant for somebody else; identify users by their \
                            mailbox IDs";
                return Err(Problem::new(Reason::AccessDenied, text).check("reused-address"));
            }
        }
    }
    Ok(())
}

fn action(operation: api::RightsOperation) -> Result<FlagAction, BadMessage> {
    match operation {
        api::RightsOperation::Add => Ok(FlagAction::Add),
        api::RightsOperation::Remove => Ok(FlagAction::Remove),
        api::RightsOperation::Replace => Ok(FlagAction::Replace),
        api::RightsOperation::Unspecified => {
            Err(BadMessage { field: "operation", wanted: "add, remove or replace" })
        }
    }
}
