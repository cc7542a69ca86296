//! Lets a front end make a change in one call: the node finds the folder, and reads what the caller needs afterwards.
//!
//! None of these reads has a barrier. A copy that serves has applied everything that was acknowledged, unless it has
//! been deposed, and the commit of the same call proves that it has not.

use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_node::request::status;
use dag_node::request::text::need_folder_id;
use dag_types::DatabaseId;
use replication::Serving;
use tokio::time::Instant;

use super::sync::{at_path, find_and_sync};
use super::{MailboxServer, actor};

/// The applied state of this node's copy.
pub(super) const HERE: api::ReadOptions =
    api::ReadOptions { consistency: api::ReadConsistency::Stale as i32, min_token: None };

/// No folder has this ID.
const NO_FOLDER: u32 = u32::MAX;

impl MailboxServer {
    /// The folder that is to get messages, from its ID, or from its path after a slash.
    ///
    /// A missing folder is left to the state machine, which first checks whether the request is a repetition.
    pub(super) async fn target_folder(
        &self,
        mailbox: Option<&api::MailboxRef>,
        name: &str,
        deadline: Instant,
    ) -> Result<u32, Problem> {
        let Some(path) = name.strip_prefix('/').map(str::to_owned) else {
            return Ok(need_folder_id(name)?);
        };
        // The rejection would show whether a hidden folder exists.
        if !actor(mailbox).is_empty() {
            return Err(
                BadMessage { field: "folder_id", wanted: "an ID if there is an actor" }.into()
            );
        }
        let place = self.database_of(mailbox)?;
        let serving = self.serving(place.database);
        // Otherwise the barrier finds the reason, and the node to ask instead.
        let options = serving.map(|_| HERE);
        let read = self.read(place, options.as_ref(), deadline, move |view| {
            Ok(at_path(view, place, &path)?.map_or(NO_FOLDER, |(id, _)| id))
        });
        let folder = read.await?.value;
        self.check_still_serving(place.database, serving).map(|()| folder)
    }

    /// What the reference asks for, after the commit with this token. If it is left out, the caller asks separately.
    pub(super) async fn news(
        &self,
        mailbox: Option<&api::MailboxRef>,
        commit: Option<&api::CommitToken>,
        deadline: Instant,
    ) -> Option<api::SyncFolderResponse> {
        let (since, commit) = (mailbox?.news_since.as_ref()?, commit?);
        let (place, id) = (self.database_of(mailbox).ok()?, need_folder_id(&since.folder_id).ok()?);
        let request = api::SyncFolderRequest {
            mailbox: mailbox.cloned(),
            expected_uid_validity: since.uid_validity,
            since_modseq: since.modseq,
            ..Default::default()
        };
        // The change itself must be answered in time.
        let deadline = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        let read = self.read_at(place, Some(&HERE), deadline, move |view, token, _| {
            find_and_sync(view, token, place, Some(id), &request)
        });
        let seen = Box::pin(tokio::time::timeout_at(deadline, read)).await.ok()?.ok()?;
        let token = seen.token.as_ref()?;
        let is_valid = (&token.lineage, token.generation) == (&commit.lineage, commit.generation)
            && token.log_index >= commit.log_index
            && !seen.value.folder.as_ref()?.adopts_uids;
        is_valid.then_some(api::SyncFolderResponse { token: seen.token, ..seen.value })
    }

    /// Reads a page, and sets `\Seen` on its messages. If there is nothing to commit, a barrier confirms the read.
    pub(super) async fn fetch_and_mark(
        &self,
        request: api::FetchMessagesRequest,
        deadline: Instant,
    ) -> Result<api::FetchMessagesResponse, Problem> {
        let (database, seen) =
            (self.database_of(request.mailbox.as_ref())?.database, api::SystemFlag::Seen as u32);
        let serving = self.serving(database);
        let read = api::FetchMessagesRequest { read: serving.map(|_| HERE), ..request.clone() };
        let Ok(mut page) = self.fetch_many(read, deadline).await else {
            // A rejection needs a barrier too.
            return self
                .fetch_many(api::FetchMessagesRequest { read: None, ..request }, deadline)
                .await;
        };
        let is_readable =
            !page.messages.iter().flat_map(|it| &it.sections).any(|it| it.unknown_encoding);
        let messages = page.messages.iter_mut().flat_map(|it| &mut it.message);
        let mut unseen =
            Vec::from_iter(messages.filter(|it| is_readable && it.system_flags & seen == 0));
        if unseen.is_empty() {
            page.token = Some(self.node.read(database, deadline).await?.token.into());
            let news = self.news(request.mailbox.as_ref(), page.token.as_ref(), deadline).await;
            self.check_still_serving(database, serving)?;
            return Ok(api::FetchMessagesResponse { staleness: None, news, ..page });
        }
        self.check_still_serving(database, serving)?;
        let store = api::StoreFlagsRequest {
            mailbox: request.mailbox,
            folder_id: request.folder_id,
            expected_uid_validity: request.expected_uid_validity,
            uids: Some(unseen.iter().map(|it| it.uid).collect()),
            operation: api::FlagOperation::Add.into(),
            system_flags: seen,
            request_id: request.request_id,
            with_flags: true,
            ..Default::default()
        };
        let marked = store.uids.clone();
        let stored = self.flags(store, deadline).await?;
        for now in stored.messages {
            if let Ok(at) = unseen.binary_search_by_key(&now.uid, |it| it.uid) {
                let message = &mut unseen[at];
                (message.system_flags, message.keywords, message.modseq) =
                    (now.system_flags, now.keywords, now.modseq);
                message.spelled_keywords = now.spelled_keywords;
            }
        }
        let is_changed = stored.changed.is_some_and(|it| !it.ranges.is_empty());
        Ok(api::FetchMessagesResponse {
            marked,
            marked_modseq: if is_changed { stored.modseq } else { 0 },
            news: stored.news,
            token: stored.token,
            staleness: None,
            ..page
        })
    }

    fn serving(&self, database: DatabaseId) -> Option<Serving> {
        self.node.group(database).ok()?.serving().ok()
    }

    /// A commit in a later term says nothing about what was read in an earlier one.
    fn check_still_serving(
        &self,
        database: DatabaseId,
        before: Option<Serving>,
    ) -> Result<(), Problem> {
        match before.is_none() || self.serving(database) == before {
            true => Ok(()),
            false => Err(status::not_active(database, self.node.hint(database))),
        }
    }
}
