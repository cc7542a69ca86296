//! CREATE, DELETE, RENAME and SUBSCRIBE.

use dag_client::v1::{
    CreateFolderRequest, DeleteFolderRequest, Folder, RenameInboxRequest, SetSubscriptionRequest,
    SpecialUse,
};

use super::code::Code;
use super::failure::{Failure, Result};
use super::list::{USES, ancestors};
use super::namespace::{Location, mailbox_id};
use super::session::Session;
use crate::account::{Account, denied};
use crate::folders::{self, INBOX};

impl Session<'_> {
    pub async fn create(&mut self, name: &str, uses: &[String]) -> Result {
        // No folder shows the messages of others.
        let is_real = |it: &SpecialUse| !matches!(it, SpecialUse::All | SpecialUse::Flagged);
        let special_use = match uses {
            [] => Some(SpecialUse::Unspecified),
            [one] => USES
                .iter()
                .find(|it| it.1[1..].eq_ignore_ascii_case(one))
                .map(|it| it.0)
                .filter(is_real),
            _ => None,
        };
        let special_use = special_use
            .ok_or_else(|| Failure::no(Code::UseAttr, "unsupported special-use attribute"))?;
        let path = self.new_path(name)?;
        let location = self.locate(&path).await?;
        if location.account.sharer().is_some() && special_use != SpecialUse::Unspecified {
            return Err(Failure::no(Code::UseAttr, "a shared folder has no special use"));
        }
        let (parent_id, display_name) = make_room(&location).await?;
        let id = make(&location.account, parent_id, display_name, special_use).await?;
        let (path, stored) = (path.trim_end_matches('/'), folders::composed(&path));
        if self.is_rev2 && stored.trim_end_matches('/') != path {
            self.connection.line(self.listed(stored.trim_end_matches('/'), path));
        }
        Ok(Some(Code::MailboxId(mailbox_id(&location.account, &id))))
    }

    pub async fn delete(&mut self, name: &str) -> Result<()> {
        let (account, folder) = self.folder(&self.path(name), Code::NonExistent).await?;
        let request =
            DeleteFolderRequest { folder_id: folder.folder_id.clone(), ..Default::default() };
        account.writer()?.delete_folder(account.place.mailbox, request).await?;
        if self.is_selected(&account, &folder) {
            self.selected = None;
            self.connection.line("* OK [CLOSED] the folder was deleted");
        }
        Ok(())
    }

    pub async fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        let (from, to) = (self.path(from), self.new_path(to)?);
        let (account, folder) = self.folder(&from, Code::NonExistent).await?;
        account.demand(&folder, "x")?;
        let is_below = ancestors(&folders::composed(&to)).any(|it| it == folders::composed(&from));
        if from != INBOX && is_below {
            return Err(Failure::no(Code::Cannot, "a folder cannot be moved into itself"));
        }
        let (client, mailbox, to) =
            (account.writer()?, account.place.mailbox, self.locate(&to).await?);
        if to.is_vacant || to.account.place.mailbox != mailbox {
            let why = "a folder cannot be moved into another user's mailbox; move its messages";
            return Err(Failure::no(Code::Cannot, why));
        }
        let (parent_id, display_name) = make_room(&to).await?;
        if from == INBOX {
            client
                .rename_inbox(
                    mailbox,
                    RenameInboxRequest { parent_id, display_name, ..Default::default() },
                )
                .await?;
        } else {
            let renamed = Folder { parent_id, display_name, ..folder };
            client
                .update_folder(mailbox, folders::update(&renamed, &["parent_id", "display_name"]))
                .await?;
        }
        Ok(())
    }

    pub async fn subscribe(&mut self, name: &str, subscribed: bool) -> Result<()> {
        let request = SetSubscriptionRequest {
            path: self.path(name).trim_end_matches('/').into(),
            subscribed,
            ..Default::default()
        };
        let own = self.account.own();
        own.writer()?.set_subscription(own.place.mailbox, request).await?;
        Ok(())
    }
}

/// Makes the folders above a new path. Gives the id of its parent, and its own name.
async fn make_room(
    Location { account, path, is_vacant }: &Location<'_>,
) -> Result<(String, String)> {
    if *is_vacant {
        return Err(denied().into());
    }
    let path = path.strip_suffix('/').unwrap_or(path);
    let all = account.folders_along(path).await?;
    if folders::find(&all, path).is_some() {
        return Err(Failure::no(Code::AlreadyExists, "a folder with that name already exists"));
    }
    let path = folders::composed(path);
    let levels: Vec<&str> = path.split('/').collect();
    if levels.len() > 32
        || levels.iter().any(|it| !(1..=255).contains(&it.len()) || it.contains(char::is_control))
    {
        return Err(Failure::no(
            Code::Cannot,
            "a folder name must have at most 32 levels of 1 to 255 printable bytes each",
        ));
    }
    // The folders above the nearest one may be hidden from the user.
    let at = |depth| Some((depth, folders::find(&all, &levels[..depth].join("/"))?.1));
    let nearest = (1..levels.len()).rev().find_map(at);
    let (depth, mut parent_id) =
        nearest.map(|it| (it.0, it.1.folder_id.clone())).unwrap_or_default();
    for level in &levels[depth..levels.len() - 1] {
        parent_id = make(account, parent_id, (*level).into(), SpecialUse::Unspecified).await?;
    }
    Ok((parent_id, levels[levels.len() - 1].into()))
}

async fn make(
    account: &Account<'_>,
    parent_id: String,
    display_name: String,
    special_use: SpecialUse,
) -> Result<String> {
    let request = CreateFolderRequest {
        parent_id,
        display_name,
        special_use: special_use.into(),
        ..Default::default()
    };
    let made = account.writer()?.make_folder(account.place.mailbox, request).await?;
    Ok(made.folder.unwrap_or_default().folder_id)
}
