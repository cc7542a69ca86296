//! A folder at one moment: all its UIDs, or what changed.

mod outline;

use dag_api::mailbox::v1 as api;
use dag_api::{Problem, Reason, Token};
use dag_node::request::text::need_folder_id;
use dag_node::store::machine::{ReadFault, View};
use mailbox::command::UpdateFolder;
use mailbox::query;
use prost::Message as _;
use tokio::time::Instant;

use super::cancellation::Cancellation;
use super::folder::{along, api_folder};
use super::folder_cache::FolderState;
use super::meta::{flags_of, in_both_spellings, readable};
use super::weak::{self, Consistency};
use super::{Found, MailboxServer, Place, ReadFailure, Seen, check_live};
use outline::is_present;

/// Bytes of the changes that are listed one by one.
const BYTES_MAX: usize = 1 << 20;

impl MailboxServer {
    pub(super) async fn sync(
        &self,
        mut request: api::SyncFolderRequest,
        deadline: Instant,
    ) -> Result<api::SyncFolderResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let is_by_path = request.folder_id.is_empty() && !request.path.is_empty();
        let id = (!is_by_path).then(|| need_folder_id(&request.folder_id)).transpose()?;
        let options = request.read.take();
        let is_stale = weak::consistency(options.as_ref())? == Consistency::Stale;
        let read = move |view: View<'_>, token: Token, _: &Cancellation| {
            find_and_sync(view, token, place, id, &request)
        };
        loop {
            let seen = self.read_at(place, options.as_ref(), deadline, read.clone()).await?;
            let Seen { value, token, staleness } = seen;
            match value.folder.as_ref().filter(|folder| folder.adopts_uids && !is_stale) {
                Some(folder) => Box::pin(self.end_adoption(place, folder, deadline)).await?,
                None => return Ok(api::SyncFolderResponse { token, staleness, ..value }),
            }
        }
    }

    /// A client would miss the messages that an import adds below the UIDs that it is about to see.
    async fn end_adoption(
        &self,
        place: Place,
        folder: &api::Folder,
        deadline: Instant,
    ) -> Result<(), Problem> {
        let update = UpdateFolder::new(place.mailbox, need_folder_id(&folder.folder_id)?);
        let update = UpdateFolder { ends_adoption: true, ..update };
        let id = format!("end-adoption-{}", uuid::Uuid::new_v4());
        self.carry_out(place.database, &id, update.into(), 0, deadline).await.map(drop)
    }
}

pub(super) fn find_and_sync(
    view: View<'_>,
    token: Token,
    place: Place,
    id: Option<u32>,
    request: &api::SyncFolderRequest,
) -> Found<api::SyncFolderResponse> {
    let found = match id {
        Some(id) => Some((id, String::new())),
        None => at_path(view, place, &request.path)?,
    };
    let Some((id, path)) = found else {
        return check_live(view, place).and(Err(no_path(place).into()));
    };
    let actor = super::actor(request.mailbox.as_ref());
    let folder = match readable(view, place, id, &actor, request.expected_uid_validity) {
        // A hidden folder looks like a missing one.
        Err(ReadFailure::Rejected(problem))
            if problem.reason == Reason::FolderNotFound && !path.is_empty() =>
        {
            return Err(no_path(place).into());
        }
        found => found?,
    };
    let source = FolderState::new(view, token, place.mailbox, &folder)?;
    let mut response = api::SyncFolderResponse { path, ..since(&source, place, request)? };
    if let Some(folder) = response.folder.as_mut().filter(|_| !actor.is_empty()) {
        let has = query::rights_of(&view, place.mailbox, id, &actor)?;
        folder.actor_rights = mailbox::rights::letters(has);
    }
    Ok(response)
}

/// The id of the folder at a path, and the path as it is stored.
pub(super) fn at_path(
    view: View<'_>,
    place: Place,
    path: &str,
) -> Result<Option<(u32, String)>, ReadFault> {
    let levels = along(view, place, path)?;
    let names: Vec<&str> = levels.iter().map(|folder| folder.name.as_str()).collect();
    Ok(levels.get(path.matches('/').count()).map(|folder| (folder.id, names.join("/"))))
}

fn no_path(place: Place) -> Problem {
    let text = "the mailbox has no folder with this path";
    Problem::new(Reason::FolderNotFound, text).database(place.database)
}

fn since(
    source: &FolderState<'_>,
    place: Place,
    request: &api::SyncFolderRequest,
) -> Result<api::SyncFolderResponse, ReadFault> {
    let (view, folder) = (source.view, source.folder);
    let (keywords, spelled_keywords) =
        in_both_spellings(query::list_keywords(&view, place.mailbox, folder.id)?);
    let mut response = api::SyncFolderResponse {
        keywords,
        spelled_keywords,
        folder: Some(api_folder(folder.clone())),
        modseq: source.modseq,
        ..Default::default()
    };
    if let Some(changes) = source.changes_since(request.since_modseq)? {
        let uids = |is_there: bool| {
            changes.iter().filter(move |it| is_present(it) == is_there).map(|it| it.uid)
        };
        let changed = flags_of(view, place, folder.id, uids(true))?;
        if changed.iter().map(|it| it.encoded_len()).sum::<usize>() <= BYTES_MAX {
            (response.changed, response.vanished) = (changed, Some(uids(false).collect()));
        }
    }
    let needs_uids = response.vanished.is_none();
    if needs_uids || request.with_first_unseen {
        let outline = source.outline(request.with_first_unseen)?;
        response.all_uids =
            needs_uids.then(|| api::UidRuns::of(outline.uids.ranges().iter().copied()));
        response.first_unseen_uid =
            outline.first_unseen().filter(|_| request.with_first_unseen).unwrap_or(0);
    }
    Ok(response)
}
