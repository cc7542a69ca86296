//! Folders: list, make, change, delete; and subscribed names that are none.

use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_node::request::text::{PageToken, folder_id, need_folder_id, page_size, parse_folder_id};
use dag_node::store::machine::{ReadFault, View};
use dag_types::DatabaseId;
use mailbox::command::{
    CreateFolder, DeleteFolder, RenameInbox, SubscribeName, UpdateFolder, id_bytes,
};
use mailbox::response::FolderCreated;
use mailbox::{Outcome, query, rights};
use tokio::time::Instant;

use super::settings::unknown_field;
use super::{Carried, MailboxServer, Place, Seen, check_live, unexpected};
use crate::{names, sharing};

impl MailboxServer {
    pub(super) async fn folders(
        &self,
        request: api::ListFoldersRequest,
        deadline: Instant,
    ) -> Result<api::ListFoldersResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let actor = super::actor(request.mailbox.as_ref());
        let page = PageToken::of_query(&["folders", &place.mailbox.to_string()]);
        let (after, size) = (page.read(&request.page_token)?, page_size(request.page_size));
        // A user's own folders are listed even while this node has no copy of the directory.
        let directory = || self.node.group(DatabaseId::DIRECTORY).map(|it| it.view());
        let names = request.with_shares.then(directory).transpose()?;
        let sharers = request.with_sharers.then(directory).and_then(Result::ok);
        let read = self.read(place, request.read.as_ref(), deadline, move |view| {
            check_live(view, place)?;
            let mut folders = match request.path.as_str() {
                "" => query::list_folders(&view, place.mailbox, after, size)?,
                path => {
                    let mut items = along(view, place, path)?;
                    let named = items.get(path.matches('/').count()).map(|folder| folder.id);
                    if let Some(parent) = named.filter(|_| request.with_first_subfolder) {
                        items.extend(query::first_subfolder(&view, place.mailbox, parent)?);
                    }
                    query::Page { items, next: None }
                }
            };
            let mut visible = Vec::with_capacity(folders.items.len());
            for folder in folders.items.drain(..) {
                let (id, mut folder) = (folder.id, api_folder(folder));
                if actor.is_empty() && !request.with_shares {
                    visible.push(folder);
                    continue;
                }
                let has = query::rights_of(&view, place.mailbox, id, &actor)?;
                if has & rights::LOOKUP == 0 {
                    continue;
                }
                folder.path = query::folder_path(&view, place.mailbox, id)?.unwrap_or_default();
                folder.actor_rights = rights::letters(has);
                if let Some(directory) = names.as_deref().filter(|_| has & rights::ADMINISTER != 0)
                {
                    let table = query::rights_table(&view, place.mailbox, id)?;
                    folder.shares = sharing::named(directory, place.mailbox, table)?;
                }
                visible.push(folder);
            }
            let mut response = api::ListFoldersResponse { folders: visible, ..Default::default() };
            if let Some(directory) = sharers.as_deref().filter(|_| actor.is_empty()) {
                sharing::add_sharers(directory, place.mailbox, &mut response)?;
            }
            Ok((response, folders.next))
        });
        let Seen { value: (response, next), token, staleness } = read.await?;
        Ok(api::ListFoldersResponse {
            next_page_token: page.write(next),
            token,
            staleness,
            ..response
        })
    }

    pub(super) async fn make_folder(
        &self,
        mut request: api::CreateFolderRequest,
        deadline: Instant,
    ) -> Result<api::CreateFolderResponse, Problem> {
        request.display_name = names::folder(&request.display_name);
        let place = self.database_of(request.mailbox.as_ref())?;
        let parent = parse_folder_id(&request.parent_id)?.unwrap_or(0);
        let create = CreateFolder {
            special_use: request.special_use as u32,
            ..CreateFolder::new(place.mailbox, parent, request.display_name.clone())
        };
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, create, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::FolderCreated(created) = outcome else {
            return Err(unexpected(place.database));
        };
        let folder = api::Folder {
            special_use: request.special_use,
            ..new_folder(&created, request.parent_id, request.display_name)
        };
        Ok(api::CreateFolderResponse { folder: Some(folder), token: Some(token.into()), replayed })
    }

    pub(super) async fn change_folder(
        &self,
        request: api::UpdateFolderRequest,
        deadline: Instant,
    ) -> Result<api::UpdateFolderResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let folder = request.folder.ok_or_else(|| super::missing("folder"))?;
        let mask = request.update_mask.ok_or_else(|| super::missing("update_mask"))?;
        let mut update = UpdateFolder::new(place.mailbox, need_folder_id(&folder.folder_id)?);
        update.expected_modseq = request.expected_profile_modseq;
        change(&mut update, &folder, &mask.paths)?;
        if update.uid_validity.is_some() {
            update.uid_next =
                Some(request.source_uid_next).filter(|it| *it != 0).or(update.uid_next);
            update.source_modseq = request.source_highest_modseq;
        }
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, update, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::FolderUpdated(updated) = outcome else {
            return Err(unexpected(place.database));
        };
        Ok(api::UpdateFolderResponse {
            profile_modseq: updated.modseq,
            token: Some(token.into()),
            replayed,
        })
    }

    pub(super) async fn remove_folder(
        &self,
        request: api::DeleteFolderRequest,
        deadline: Instant,
    ) -> Result<api::DeleteFolderResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let delete = DeleteFolder {
            expected_uid_validity: request.expected_uid_validity,
            ..DeleteFolder::new(place.mailbox, need_folder_id(&request.folder_id)?)
        };
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, delete, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::FolderDeleted(deleted) = outcome else {
            return Err(unexpected(place.database));
        };
        if !replayed {
            self.node.calls.expunged(place.database, deleted.messages.into());
        }
        Ok(api::DeleteFolderResponse {
            modseq: deleted.modseq,
            messages: deleted.messages.into(),
            token: Some(token.into()),
            replayed,
        })
    }

    pub(super) async fn move_inbox(
        &self,
        request: api::RenameInboxRequest,
        deadline: Instant,
    ) -> Result<api::RenameInboxResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let rename = RenameInbox {
            mailbox_id: id_bytes(place.mailbox),
            parent: parse_folder_id(&request.parent_id)?.unwrap_or(0),
            name: names::folder(&request.display_name),
        };
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, rename, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::InboxRenamed(renamed) = outcome else {
            return Err(unexpected(place.database));
        };
        let folder = new_folder(&renamed.folder, request.parent_id, request.display_name);
        Ok(api::RenameInboxResponse {
            folder: Some(folder),
            moved: renamed.moved.into(),
            left: renamed.left.into(),
            token: Some(token.into()),
            replayed,
        })
    }

    pub(super) async fn subscriptions(
        &self,
        request: api::ListSubscriptionsRequest,
        deadline: Instant,
    ) -> Result<api::ListSubscriptionsResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let read = self.read(place, request.read.as_ref(), deadline, move |view| {
            check_live(view, place)?;
            Ok(query::list_subscribed_names(&view, place.mailbox)?)
        });
        let Seen { value, token, staleness } = read.await?;
        Ok(api::ListSubscriptionsResponse { paths: value, token, staleness })
    }

    pub(super) async fn subscribe(
        &self,
        request: api::SetSubscriptionRequest,
        deadline: Instant,
    ) -> Result<api::SetSubscriptionResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let subscribe = SubscribeName {
            mailbox_id: id_bytes(place.mailbox),
            path: names::folder(&request.path),
            subscribed: request.subscribed,
        };
        let request_id = &request.request_id;
        let carried = self.carry_out_for(request.mailbox.as_ref(), request_id, subscribe, deadline);
        let Carried { outcome, token, replayed } = carried.await?;
        let Outcome::NameSubscribed(subscribed) = outcome else {
            return Err(unexpected(place.database));
        };
        let modseq = subscribed.modseq;
        Ok(api::SetSubscriptionResponse { modseq, token: Some(token.into()), replayed })
    }
}

/// The folders from the top level down to this path, as far as they exist.
pub(super) fn along(
    view: View<'_>,
    place: Place,
    path: &str,
) -> Result<Vec<query::Folder>, ReadFault> {
    let mut folders: Vec<query::Folder> = Vec::new();
    for name in path.split('/') {
        let parent = folders.last().map_or(0, |folder| folder.id);
        let find =
            |form: &String| query::find_folder(&view, place.mailbox, parent, form).transpose();
        let Some(folder) = names::folder_forms(name).iter().find_map(find) else { break };
        folders.push(folder?);
    }
    Ok(folders)
}

/// Of the folder, what the mask names.
fn change(update: &mut UpdateFolder, folder: &api::Folder, mask: &[String]) -> Result<(), Problem> {
    for name in mask {
        match name.as_str() {
            "parent_id" => update.parent = Some(parse_folder_id(&folder.parent_id)?.unwrap_or(0)),
            "display_name" => update.name = Some(names::folder(&folder.display_name)),
            "special_use" => update.special_use = Some(special_use(folder.special_use)?),
            "subscribed" => update.subscribed = Some(folder.subscribed),
            "uid_validity" => update.uid_validity = Some(folder.uid_validity),
            "uid_next" => update.uid_next = Some(folder.uid_next),
            _ => return Err(unknown_field(name)),
        }
    }
    // UIDs mean nothing without the UIDVALIDITY that they were given out under.
    if update.uid_next.is_some() && update.uid_validity.is_none() {
        return Err(unknown_field("uid_next"));
    }
    match mask {
        [] => Err(super::missing("update_mask")),
        _ => Ok(()),
    }
}

fn special_use(number: i32) -> Result<u32, BadMessage> {
    let bad = BadMessage { field: "special_use", wanted: "one of SpecialUse" };
    api::SpecialUse::try_from(number).map(|known| known as u32).map_err(|_| bad)
}

/// A folder as it was when it was made.
fn new_folder(created: &FolderCreated, parent_id: String, display_name: String) -> api::Folder {
    api::Folder {
        folder_id: folder_id(created.folder),
        parent_id,
        display_name,
        uid_validity: created.uid_validity,
        uid_next: 1,
        highest_modseq: created.modseq,
        profile_modseq: created.modseq,
        ..api::Folder::default()
    }
}

pub(super) fn api_folder(folder: query::Folder) -> api::Folder {
    api::Folder {
        folder_id: folder_id(folder.id),
        parent_id: if folder.parent == 0 { String::new() } else { folder_id(folder.parent) },
        display_name: folder.name,
        special_use: folder.special_use as i32,
        uid_validity: folder.uid_validity,
        uid_next: folder.uid_next,
        adopts_uids: folder.adopts_uids,
        highest_modseq: folder.highest_modseq,
        exists: folder.exists.into(),
        unseen: folder.unseen.into(),
        deleted: folder.deleted.into(),
        size_bytes: folder.size_bytes,
        subscribed: folder.subscribed,
        vanished_floor: folder.vanished_floor,
        profile_modseq: folder.profile_modseq,
        path: String::new(),
        actor_rights: String::new(),
        shares: Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dag_types::MailboxId;

    #[test]
    fn special_uses_have_the_numbers_of_the_core() {
        use mailbox::special_use as core;
        for (api, core) in [
            (api::SpecialUse::Unspecified, core::NONE),
            (api::SpecialUse::Inbox, core::INBOX),
            (api::SpecialUse::Archive, core::ARCHIVE),
            (api::SpecialUse::Trash, core::TRASH),
            (api::SpecialUse::Important, core::IMPORTANT),
        ] {
            assert_eq!(api as u32, core, "{api:?}");
        }
        assert!(special_use(10).is_err() && special_use(-1).is_err());
    }

    #[test]
    fn a_mask_decides_what_of_a_folder_changes() {
        let folder =
            api::Folder { display_name: "x".into(), parent_id: "f7".into(), ..Default::default() };
        let changed = |mask: &[&str]| {
            let mut update = UpdateFolder::new(MailboxId([1; 16]), 3);
            let mask: Vec<String> = mask.iter().map(|name| (*name).to_owned()).collect();
            change(&mut update, &folder, &mask).map(|()| update)
        };
        let update = changed(&["display_name"]).expect("a field");
        assert_eq!((update.name.as_deref(), update.parent), (Some("x"), None));
        assert_eq!(changed(&["parent_id"]).expect("a field").parent, Some(7));
        for mask in [&[][..], &["uid_next"], &["*"]] {
            assert_eq!(changed(mask).unwrap_err().facts.check.as_deref(), Some("update_mask"));
        }
    }
}
