//! A user's mailbox, and the reads of it.

mod download;
mod error;
mod open;
mod pages;
mod shares;

use std::sync::Arc;

use dag_api::limits::MESSAGE_BYTES_MAX;
use dag_client::v1::query::Condition;
use dag_client::v1::{self as api, Folder};
use dag_client::{Client, Place, Reason};
use imap_state::Ranges;

use crate::folders::{self, Folders};
use crate::gateway::reason;
use crate::slots::Slot;
pub use download::Download;
pub use error::{Error, Refusal, Result};
pub use pages::{PageRequest, Pages, fetch_request};
pub use shares::{Listing, Sharer, denied};

/// A user's session in one mailbox: their own, or one that shares folders with them.
#[derive(Clone)]
pub struct Account<'a> {
    /// Its reads share one barrier until [`Account::require_barrier`] is called.
    pub client: Client,
    /// The user's.
    pub address: String,
    pub place: Place,
    /// The user's own mailbox.
    home: Place,
    /// Present if `place` is another user's mailbox.
    sharer: Option<Sharer>,
    /// Present in the reading room, where any copy answers.
    pub read: Option<api::ReadOptions>,
    pub delivers: bool,
    /// The size of the largest message that the mailbox accepts, as last read; none if that failed.
    pub known_size_limit: Option<u64>,
    _slot: Arc<Slot<'a, String>>,
}

/// What a search found.
#[derive(Default)]
pub struct Matches {
    pub uids: Ranges,
    pub size_bytes: u64,
    /// The damaged messages that may or may not match.
    pub damaged: Ranges,
}

impl Account<'_> {
    /// Every read from now on reflects everything that has been acknowledged until now.
    pub fn require_barrier(&mut self) {
        self.client = self.client.with_one_barrier();
    }

    pub fn sharer(&self) -> Option<&Sharer> {
        self.sharer.as_ref()
    }

    /// The client for changes.
    pub fn writer(&self) -> Result<Client> {
        self.read.is_none().then(|| self.client.clone()).ok_or_else(|| {
            Error::refused(Refusal::Denied, "this session is read-only (reading room)")
        })
    }

    pub async fn folders(&self) -> Result<Folders> {
        folders::list(&self.client, self.place, self.read.clone()).await.map_err(Error::of_read)
    }

    /// The folder at a path and its ancestors, as far as they exist; possibly others too.
    pub async fn folders_along(&self, path: &str) -> Result<Folders> {
        let listed = folders::list_along(&self.client, self.place, self.read.clone(), path);
        listed.await.map_err(Error::of_read)
    }

    pub async fn folder(&self, path: &str) -> Result<Option<Folder>> {
        Ok(folders::find(&self.folders_along(path).await?, path).map(|(_, folder)| folder.clone()))
    }

    /// A larger message is certain to be refused.
    pub fn size_limit(&self) -> u64 {
        self.known_size_limit.unwrap_or(MESSAGE_BYTES_MAX)
    }

    pub async fn read_size_limit(&mut self) {
        let request = api::GetMailboxRequest { mailbox: None, read: self.read.clone() };
        let response = self.own().client.get_mailbox(self.home.mailbox, request).await;
        self.known_size_limit =
            response.ok().and_then(|it| it.mailbox).map(|it| it.message_bytes_max);
    }

    /// The folder at a path, if there is one.
    pub async fn open_folder(
        &self,
        path: &str,
        with_first_unseen: bool,
    ) -> Result<Option<api::SyncFolderResponse>> {
        if path.is_empty() {
            return Ok(None);
        }
        let request = api::SyncFolderRequest {
            path: path.into(),
            with_first_unseen,
            read: self.read.clone(),
            ..Default::default()
        };
        match self.client.sync_folder(self.place.mailbox, request).await {
            Ok(state) => {
                let is_named = folders::composed(&state.path) == folders::composed(path);
                Ok(is_named.then_some(state))
            }
            Err(error) if reason(&error) == Some(Reason::FolderNotFound) => Ok(None),
            Err(error) => Err(Error::of_read(error)),
        }
    }

    pub async fn sync(
        &self,
        folder: &Folder,
        since_modseq: u64,
    ) -> Result<api::SyncFolderResponse> {
        let request = api::SyncFolderRequest {
            folder_id: folder.folder_id.clone(),
            expected_uid_validity: folder.uid_validity,
            since_modseq,
            read: self.read.clone(),
            ..Default::default()
        };
        self.client.sync_folder(self.place.mailbox, request).await.map_err(Error::of_read)
    }

    pub async fn query(&self, folder: &Folder, condition: Condition) -> Result<Matches> {
        let mut request = api::QueryMessagesRequest {
            folder_id: folder.folder_id.clone(),
            expected_uid_validity: folder.uid_validity,
            query: Some(api::Query { condition: Some(condition) }),
            skip_damaged: true,
            read: self.read.clone(),
            ..Default::default()
        };
        let mut all = Matches::default();
        loop {
            let page = self
                .client
                .query(self.place.mailbox, request.clone())
                .await
                .map_err(Error::of_read)?;
            all = Matches {
                uids: all.uids.union(&ranges(&page.uids)),
                size_bytes: all.size_bytes + page.size_bytes,
                damaged: all.damaged.union(&page.damaged_uids.into_iter().collect()),
            };
            request.after_uid = page.next_after_uid;
            if request.after_uid == 0 {
                return Ok(all);
            }
        }
    }
}

pub fn header_fields(names: &[&str]) -> api::SectionRequest {
    api::SectionRequest {
        section: "HEADER".into(),
        fields: names.iter().map(|&it| it.into()).collect(),
        ..Default::default()
    }
}

pub fn uid_set(uids: &Ranges) -> api::UidSet {
    api::UidSet {
        ranges: uids.ranges().iter().map(|&(first, last)| api::UidRange { first, last }).collect(),
    }
}

pub fn ranges(set: &Option<api::UidSet>) -> Ranges {
    Ranges::new(set.iter().flat_map(|set| &set.ranges).map(|range| (range.first, range.last)))
}
