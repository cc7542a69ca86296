//! The commands of RFC 4314. The nodes resolve names and enforce the rights.

use dag_client::v1::{
    Folder, FolderRights, ListFoldersRequest, RightsOperation, SetFolderRightsRequest,
};

use super::code::Code;
use super::command::Acl;
use super::failure::{Failure, Result};
use super::session::Session;
use super::write::quoted;
use crate::account::{self, Account};
use crate::folders;

const ALL: &str = "lrswipkxtea";
/// The rights of RFC 2086, and what they stand for (RFC 4314 2.1.1).
const OBSOLETE: [(char, &str); 2] = [('c', "kx"), ('d', "te")];

impl Session<'_> {
    pub async fn acl(&mut self, name: &str, command: Acl) -> Result<()> {
        if self.gateway.shared_prefix.is_empty() {
            return Err(Failure::no(Code::Cannot, "folders cannot be shared on this server"));
        }
        let path = self.path(name);
        let (account, folder) = self.folder(&path, Code::NonExistent).await?;
        account.demand(&folder, if matches!(command, Acl::MyRights) { "" } else { "a" })?;
        let (name, owner) =
            (self.name(&path), account.sharer().map_or(&account.address, |it| &it.address));
        let line = match command {
            Acl::MyRights => {
                let rights = String::from_iter(ALL.chars().filter(|it| account.may(&folder, *it)));
                format!("* MYRIGHTS {name} {}", shown(&rights))
            }
            Acl::ListRights(grantee) if grantee.eq_ignore_ascii_case(owner) => {
                format!("* LISTRIGHTS {name} {} {}", quoted(&grantee), shown(ALL))
            }
            Acl::ListRights(grantee) => {
                let each = String::from_iter(shown(ALL).chars().flat_map(|it| [' ', it]));
                format!("* LISTRIGHTS {name} {} \"\"{each}", quoted(&grantee))
            }
            Acl::Get => {
                let mut line = format!("* ACL {name} {} {}", quoted(owner), shown(ALL));
                for share in self.with_shares(&account, &path).await?.shares {
                    line += &format!(" {} {}", quoted(&share.grantee), shown(&share.rights));
                }
                line
            }
            Acl::Set(grantee, rights) => return self.set(&account, folder, grantee, &rights).await,
        };
        self.connection.line(line);
        Ok(())
    }

    async fn with_shares(&self, account: &Account<'_>, path: &str) -> Result<Folder> {
        let path = self.locate(path).await?.path;
        let (read, with_shares) = (account.read.clone(), true);
        let request =
            ListFoldersRequest { path: path.clone(), with_shares, read, ..<_>::default() };
        let listed = folders::list_as(&account.client, account.place, request).await;
        let listed = listed.map_err(account::Error::of_read)?;
        let found = folders::find(&listed, &path).map(|(_, it)| it.clone());
        let folder =
            found.ok_or_else(|| Failure::no(Code::NonExistent, "there is no such folder"))?;
        account.demand(&folder, "a")?;
        Ok(folder)
    }

    async fn set(
        &self,
        account: &Account<'_>,
        folder: Folder,
        grantee: String,
        rights: &str,
    ) -> Result<()> {
        let (operation, letters) = match rights.split_at_checked(1) {
            Some(("+", letters)) => (RightsOperation::Add, letters),
            Some(("-", letters)) => (RightsOperation::Remove, letters),
            _ => (RightsOperation::Replace, rights),
        };
        let rights = OBSOLETE.iter().fold(letters.to_owned(), |all, it| all.replace(it.0, it.1));
        if !rights.chars().all(|it| ALL.contains(it)) || grantee.trim_matches(['-', ' ']).is_empty()
        {
            return Err(Failure::bad("expected a user, and rights out of lrswipkxteacd"));
        }
        let request = SetFolderRightsRequest {
            folder_id: folder.folder_id,
            entry: Some(FolderRights { identifier: String::new(), rights }),
            operation: operation.into(),
            grantee,
            across_domains: self.gateway.settings.imap.share_across_domains,
            ..Default::default()
        };
        account.writer()?.set_folder_rights(account.place.mailbox, request).await?;
        Ok(())
    }
}

fn shown(rights: &str) -> String {
    let obsolete = OBSOLETE.iter().filter(|(_, new)| rights.contains(|it| new.contains(it)));
    rights.chars().chain(obsolete.map(|it| it.0)).collect()
}
