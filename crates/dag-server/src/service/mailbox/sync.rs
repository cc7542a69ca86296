//! A folder at one moment: all its UIDs, or what changed.

use dag_api::Problem;
use dag_api::mailbox::v1 as api;
use dag_node::request::text::need_folder_id;
use dag_node::store::machine::View;
use mailbox::lost_numbers;
use mailbox::query::{self, ChangeKind, ChangesSince, FeedPosition, Folder};
use prost::Message as _;
use tokio::time::Instant;

use super::folder::api_folder;
use super::meta::{flags_of, in_both_spellings, readable};
use super::{Found, MailboxServer, Place, Seen, live_mailbox};

/// Changes that are told one by one, and their bytes.
const CHANGES_MAX: usize = 2_000;
const BYTES_MAX: usize = 1 << 20;

impl MailboxServer {
    pub(super) async fn sync(
        &self,
        request: api::SyncFolderRequest,
        deadline: Instant,
    ) -> Result<api::SyncFolderResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let (folder, actor) =
            (need_folder_id(&request.folder_id)?, super::actor(request.mailbox.as_ref()));
        let read = self.read(place.database, request.read.as_ref(), deadline, move |view| {
            match (
                live_mailbox(view, place)?,
                readable(view, place, folder, &actor, request.expected_uid_validity)?,
            ) {
                (Ok(mailbox), Ok(folder)) => {
                    since(view, place, folder, request.since_modseq, mailbox.highest_modseq)
                }
                (Err(problem), _) | (_, Err(problem)) => Ok(Err(problem)),
            }
        });
        let Seen { value, token, staleness } = read.await?;
        Ok(api::SyncFolderResponse { token, staleness, ..value })
    }
}

fn since(
    view: View<'_>,
    place: Place,
    folder: Folder,
    known: u64,
    modseq: u64,
) -> Found<api::SyncFolderResponse> {
    let (keywords, spelled_keywords) =
        in_both_spellings(query::list_keywords(&view, place.mailbox, folder.id)?);
    let common = api::SyncFolderResponse {
        keywords,
        spelled_keywords,
        folder: Some(api_folder(folder.clone())),
        modseq,
        ..Default::default()
    };
    // Below the last jump, the caller may have seen lost changes, of which the feed has no record.
    let floor = lost_numbers::floor(&view, place.mailbox)?;
    if (floor.max(1)..=modseq).contains(&known)
        && let ChangesSince::Changes(feed) = query::changes_since(
            &view,
            place.mailbox,
            Some(folder.id),
            FeedPosition::at(known),
            CHANGES_MAX,
        )?
        && !feed.more
    {
        let uids = |is_there: bool| {
            let changes = feed.changes.iter();
            changes
                .filter(move |it| {
                    matches!(it.kind, ChangeKind::Created | ChangeKind::Updated) == is_there
                })
                .map(|it| it.uid)
        };
        let changed = flags_of(view, place, folder.id, uids(true))?;
        if changed.iter().map(|it| it.encoded_len()).sum::<usize>() <= BYTES_MAX {
            return Ok(Ok(api::SyncFolderResponse {
                changed,
                vanished: Some(uids(false).collect()),
                ..common
            }));
        }
    }
    let all_uids = Some(api::UidRuns::of(query::uid_ranges(&view, place.mailbox, &folder)?));
    Ok(Ok(api::SyncFolderResponse { all_uids, ..common }))
}
