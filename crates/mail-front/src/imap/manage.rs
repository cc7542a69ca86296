//! CREATE, DELETE, RENAME and SUBSCRIBE.

use dag_client::v1::{
    CreateFolderRequest, DeleteFolderRequest, Folder, RenameInboxRequest, SetSubscriptionRequest,
    SpecialUse,
};

use super::code::Code;
use super::failure::{Failure, Result};
use super::list::{USES, ancestors};
use super::session::Session;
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
        let (parent_id, display_name) = self.make_room(&path).await?;
        let id = self.make(parent_id, display_name, special_use).await?;
        let (path, stored) = (path.trim_end_matches('/'), folders::composed(&path));
        if self.is_rev2 && stored.trim_end_matches('/') != path {
            self.connection.line(self.listed(stored.trim_end_matches('/'), path));
        }
        Ok(Some(Code::MailboxId(id)))
    }

    pub async fn delete(&mut self, name: &str) -> Result<()> {
        let folder = self.folder(&self.path(name), Code::NonExistent).await?;
        let request =
            DeleteFolderRequest { folder_id: folder.folder_id.clone(), ..Default::default() };
        self.account.writer()?.delete_folder(self.account.place.mailbox, request).await?;
        if self.selected.take_if(|it| it.folder.folder_id == folder.folder_id).is_some() {
            self.connection.line("* OK [CLOSED] the folder was deleted");
        }
        Ok(())
    }

    pub async fn rename(&mut self, from: &str, to: &str) -> Result<()> {
        let (from, to) = (self.path(from), self.new_path(to)?);
        let folder = self.folder(&from, Code::NonExistent).await?;
        let is_below = ancestors(&folders::composed(&to)).any(|it| it == folders::composed(&from));
        if from != INBOX && is_below {
            return Err(Failure::no(Code::Cannot, "a folder cannot be moved into itself"));
        }
        let (parent_id, display_name) = self.make_room(&to).await?;
        let (client, mailbox) = (self.account.writer()?, self.account.place.mailbox);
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
        self.account.writer()?.set_subscription(self.account.place.mailbox, request).await?;
        Ok(())
    }

    /// Makes the folders above a new path. Gives the id of its parent, and its own name.
    async fn make_room(&self, path: &str) -> Result<(String, String)> {
        let path = path.strip_suffix('/').unwrap_or(path);
        let all = self.account.folders_along(path).await?;
        if folders::find(&all, path).is_some() {
            return Err(Failure::no(Code::AlreadyExists, "a folder with that name already exists"));
        }
        let path = folders::composed(path);
        let levels: Vec<&str> = path.split('/').collect();
        if levels.len() > 32
            || levels
                .iter()
                .any(|it| !(1..=255).contains(&it.len()) || it.contains(char::is_control))
        {
            return Err(Failure::no(
                Code::Cannot,
                "a folder name must have at most 32 levels of 1 to 255 printable bytes each",
            ));
        }
        let mut parent_id = String::new();
        for depth in 1..levels.len() {
            parent_id = match folders::find(&all, &levels[..depth].join("/")) {
                Some((_, folder)) => folder.folder_id.clone(),
                None => {
                    self.make(parent_id, levels[depth - 1].into(), SpecialUse::Unspecified).await?
                }
            };
        }
        Ok((parent_id, levels[levels.len() - 1].into()))
    }

    async fn make(
        &self,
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
        Ok(self
            .account
            .writer()?
            .make_folder(self.account.place.mailbox, request)
            .await?
            .folder
            .unwrap_or_default()
            .folder_id)
    }
}
