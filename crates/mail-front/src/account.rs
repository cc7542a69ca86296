//! A user's mailbox, and the reads of it.

mod error;
mod open;

use dag_client::v1::query::Condition;
use dag_client::v1::{self as api, Folder};
use dag_client::{Client, Place};
use imap_state::Ranges;

use crate::folders::{self, Folders};
use crate::slots::Slot;
pub use error::{Error, Refusal, Result};

/// Ranges of UIDs in one call; a node compares each message with each of them.
const RANGES_MAX: usize = 200;

pub struct Account<'a> {
    pub client: &'a Client,
    pub address: String,
    pub place: Place,
    /// Present in the reading room, where any copy answers.
    pub read: Option<api::ReadOptions>,
    pub delivers: bool,
    _slot: Slot<'a, String>,
}

/// What a search found.
#[derive(Default)]
pub struct Matches {
    pub uids: Ranges,
    pub size_bytes: u64,
}

/// Some messages, a page at a time.
pub struct Pages {
    request: api::FetchMessagesRequest,
    left: Ranges,
}

impl<'a> Account<'a> {
    /// The client for changes.
    pub fn writer(&self) -> Result<&'a Client> {
        self.read.is_none().then_some(self.client).ok_or_else(|| {
            Error::refused(Refusal::Denied, "this session is read-only (reading room)")
        })
    }

    pub async fn folders(&self) -> Result<Folders> {
        folders::list(self.client, self.place, self.read.clone()).await.map_err(Error::of_read)
    }

    pub async fn folder(&self, path: &str) -> Result<Option<Folder>> {
        Ok(self.folders().await?.remove(path))
    }

    pub async fn sync(
        &self,
        folder: &Folder,
        since_modseq: u64,
    ) -> Result<api::SyncFolderResponse> {
        let request = api::SyncFolderRequest {
            mailbox: None,
            folder_id: folder.folder_id.clone(),
            expected_uid_validity: folder.uid_validity,
            since_modseq,
            read: self.read.clone(),
        };
        self.client.sync_folder(self.place.mailbox, request).await.map_err(Error::of_read)
    }

    pub async fn query(&self, folder: &Folder, condition: Condition) -> Result<Matches> {
        let mut request = api::QueryMessagesRequest {
            folder_id: folder.folder_id.clone(),
            expected_uid_validity: folder.uid_validity,
            query: Some(api::Query { condition: Some(condition) }),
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
            };
            request.after_uid = page.next_after_uid;
            if request.after_uid == 0 {
                return Ok(all);
            }
        }
    }

    pub async fn next_page(&self, pages: &mut Pages) -> Result<Option<api::FetchMessagesResponse>> {
        let asked = Ranges::new(pages.left.ranges().iter().copied().take(RANGES_MAX));
        let Some(last) = asked.iter().next_back() else { return Ok(None) };
        let request = api::FetchMessagesRequest {
            uids: Some(uid_set(&asked)),
            read: self.read.clone(),
            ..pages.request.clone()
        };
        let page = self
            .client
            .fetch_messages(self.place.mailbox, request)
            .await
            .map_err(Error::of_read)?;
        let done = if page.next_after_uid == 0 { last } else { page.next_after_uid };
        pages.left = pages.left.difference(&Ranges::new([(0, done)]));
        Ok(Some(page))
    }
}

impl Pages {
    pub fn new(
        folder: &Folder,
        uids: Ranges,
        view: api::MessageView,
        sections: Vec<api::SectionRequest>,
    ) -> Self {
        let (folder_id, expected_uid_validity) = (folder.folder_id.clone(), folder.uid_validity);
        Self {
            request: api::FetchMessagesRequest {
                folder_id,
                expected_uid_validity,
                view: view.into(),
                sections,
                crlf: true,
                ..Default::default()
            },
            left: uids,
        }
    }

    pub fn changed_since(mut self, modseq: u64) -> Self {
        self.request.changed_since = modseq;
        self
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
