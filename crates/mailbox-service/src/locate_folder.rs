//! The folder that a delivery is filed in, found for those who may not list folders.

use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::locate_folder_request::Folder as Wanted;
use dag_api::{Problem, Reason};
use dag_node::request::text::folder_id;
use mailbox::command::{CreateFolder, UpdateFolder};
use mailbox::{Outcome, query};
use tokio::time::Instant;

use super::stored::all_folders;
use super::{MailboxServer, Place, Seen, check_live, missing, unexpected};
use crate::names;

const JUNK: &str = "Junk";
const JUNK_USE: u32 = api::SpecialUse::Junk as u32;

impl MailboxServer {
    pub(super) async fn find_folder(
        &self,
        request: api::LocateFolderRequest,
        deadline: Instant,
    ) -> Result<api::LocateFolderResponse, Problem> {
        let place = self.place_of(request.mailbox.as_ref())?;
        let wanted = request.folder.ok_or_else(|| missing("folder"))?;
        let read = self.read(place, None, deadline, move |view| {
            check_live(view, place)?;
            Ok(all_folders(view, place.mailbox)?)
        });
        let Seen { value: folders, token, .. } = read.await?;
        let found = match wanted {
            Wanted::Path(path) => at_path(&folders, &path),
            // A holding mailbox has only its INBOX.
            Wanted::Junk(_) if self.node.is_holding(place.database) => None,
            Wanted::Junk(_) => {
                Some(self.junk(place, request.mailbox.as_ref(), &folders, deadline).await?)
            }
        };
        Ok(api::LocateFolderResponse { folder_id: found.map(folder_id).unwrap_or_default(), token })
    }

    /// The folder for spam. Where none has that use, Junk takes it, or is made.
    async fn junk(
        &self,
        place: Place,
        mailbox: Option<&api::MailboxRef>,
        folders: &[query::Folder],
        deadline: Instant,
    ) -> Result<u32, Problem> {
        let named = folders.iter().find(|folder| folder.parent == 0 && folder.name == JUNK);
        let used = folders.iter().find(|folder| folder.special_use == JUNK_USE);
        if let Some(folder) = used.or(named.filter(|folder| folder.special_use != 0)) {
            return Ok(folder.id);
        }
        let folder = match named {
            Some(folder) => folder.id,
            None => {
                let (create, id) = (CreateFolder::new(place.mailbox, 0, JUNK), self.node.new_id());
                match self
                    .carry_out_for(mailbox, &id, create, deadline)
                    .await
                    .map_err(raced)?
                    .outcome
                {
                    Outcome::FolderCreated(created) => created.folder,
                    _ => return Err(unexpected(place.database)),
                }
            }
        };
        let mut update = UpdateFolder::new(place.mailbox, folder);
        (update.special_use, update.subscribed) = (Some(JUNK_USE), Some(true));
        self.carry_out_for(mailbox, &self.node.new_id(), update, deadline).await.map_err(raced)?;
        Ok(folder)
    }
}

/// Another call made the folder meanwhile: a repetition finds it.
fn raced(problem: Problem) -> Problem {
    match problem.reason {
        Reason::FolderExists | Reason::SpecialUseTaken => {
            Problem::new(Reason::Overloaded, "another request is creating the folder; retry")
        }
        _ => problem,
    }
}

fn at_path(folders: &[query::Folder], path: &str) -> Option<u32> {
    names::folder(path).to_lowercase().split('/').try_fold(0, |parent, name| {
        let mut children = folders.iter().filter(|folder| folder.parent == parent);
        children.find(|folder| folder.name.to_lowercase() == name).map(|folder| folder.id)
    })
}
