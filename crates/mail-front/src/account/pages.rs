//! Reads a set of messages one page at a time.

use dag_client::v1::{self as api, Folder};
use dag_client::{Client, Place};
use imap_state::Ranges;
use tokio_util::task::AbortOnDropHandle;

use super::{Account, Error, Result, uid_set};
use crate::budget::{Budget, Reservation};

/// A call that returns messages in the order of their UIDs.
pub trait PageRequest: Clone + Send + 'static {
    type Page: Send + 'static;
    /// Ranges of UIDs in one call.
    const RANGES_MAX: usize;

    fn send(
        self,
        reader: Reader,
        uids: api::UidSet,
    ) -> impl Future<Output = std::result::Result<Self::Page, dag_client::Error>> + Send;

    fn next_after_uid(page: &Self::Page) -> u32;
}

/// What a call needs of an account, in a form that another task can own.
pub struct Reader {
    client: Client,
    place: Place,
    read: Option<api::ReadOptions>,
}

/// Some messages, a page at a time.
pub struct Pages<R: PageRequest = api::FetchMessagesRequest> {
    request: R,
    left: Ranges,
    next: Option<Prefetch<R::Page>>,
}

/// The call for a page that is not needed yet. It ends when this is dropped.
struct Prefetch<P> {
    task: AbortOnDropHandle<std::result::Result<P, dag_client::Error>>,
    _reservation: Reservation,
}

impl Pages {
    pub fn new(
        folder: &Folder,
        uids: Ranges,
        view: api::MessageView,
        sections: Vec<api::SectionRequest>,
    ) -> Self {
        Self::of(fetch_request(folder, view, sections), uids)
    }

    pub fn changed_since(mut self, modseq: u64) -> Self {
        self.request.changed_since = modseq;
        self
    }
}

impl<R: PageRequest> Pages<R> {
    pub fn of(request: R, uids: Ranges) -> Self {
        Self { request, left: uids, next: None }
    }

    /// The messages after the last page.
    pub fn left(&self) -> &Ranges {
        &self.left
    }

    /// Requests the next page now, if the gateway has room for it.
    pub fn prefetch(&mut self, account: &Account<'_>, budget: &Budget) {
        if self.next.is_none()
            && !self.left.is_empty()
            && let Some(reservation) = budget.reserve_page()
        {
            let call = self.request.clone().send(account.reader(), uid_set(&self.asked()));
            let task = AbortOnDropHandle::new(tokio::spawn(call));
            self.next = Some(Prefetch { task, _reservation: reservation });
        }
    }

    async fn next(
        &mut self,
        account: &Account<'_>,
    ) -> std::result::Result<Option<R::Page>, dag_client::Error> {
        let asked = self.asked();
        let Some(last) = asked.iter().next_back() else { return Ok(None) };
        let prefetched = match self.next.take() {
            Some(mut prefetch) => (&mut prefetch.task).await.ok(),
            None => None,
        };
        let page = match prefetched {
            Some(page) => page?,
            None => self.request.clone().send(account.reader(), uid_set(&asked)).await?,
        };
        let done = Some(R::next_after_uid(&page)).filter(|uid| *uid > 0).unwrap_or(last);
        self.left = self.left.difference(&Ranges::new([(0, done)]));
        Ok(Some(page))
    }

    fn asked(&self) -> Ranges {
        Ranges::new(self.left.ranges().iter().copied().take(R::RANGES_MAX))
    }
}

impl Account<'_> {
    pub async fn next_page<R: PageRequest>(&self, pages: &mut Pages<R>) -> Result<Option<R::Page>> {
        pages.next(self).await.map_err(Error::of_read)
    }

    fn reader(&self) -> Reader {
        Reader { client: self.client.clone(), place: self.place, read: self.read.clone() }
    }

    /// A reader whose call has a barrier of its own, whichever command is running.
    pub fn independent_reader(&self) -> Reader {
        Reader { client: self.client.with_one_barrier(), ..self.reader() }
    }
}

/// A request without UIDs.
pub fn fetch_request(
    folder: &Folder,
    view: api::MessageView,
    sections: Vec<api::SectionRequest>,
) -> api::FetchMessagesRequest {
    api::FetchMessagesRequest {
        folder_id: folder.folder_id.clone(),
        expected_uid_validity: folder.uid_validity,
        view: view.into(),
        sections,
        crlf: true,
        ..Default::default()
    }
}

impl PageRequest for api::FetchMessagesRequest {
    type Page = api::FetchMessagesResponse;
    /// A node compares each message with each range.
    const RANGES_MAX: usize = 200;

    async fn send(
        self,
        Reader { client, place, read }: Reader,
        uids: api::UidSet,
    ) -> std::result::Result<Self::Page, dag_client::Error> {
        client.fetch_messages(place.mailbox, Self { uids: Some(uids), read, ..self }).await
    }

    fn next_after_uid(page: &Self::Page) -> u32 {
        page.next_after_uid
    }
}

impl PageRequest for api::ScanMessagesRequest {
    type Page = api::ScanMessagesResponse;
    const RANGES_MAX: usize = 10_000;

    async fn send(
        self,
        Reader { client, place, read }: Reader,
        uids: api::UidSet,
    ) -> std::result::Result<Self::Page, dag_client::Error> {
        client.scan_messages(place.mailbox, Self { uids: Some(uids), read, ..self }).await
    }

    fn next_after_uid(page: &Self::Page) -> u32 {
        page.next_after_uid
    }
}
