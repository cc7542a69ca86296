//! Reads ahead for a client that fetches one message after another.
//!
//! Only what never changes for a UID is served from here. Each batch is read behind a barrier of its own and expires
//! [`LIFETIME`] after it was requested, which bounds for how long a FETCH can miss an expunge. In a shared folder it
//! expires before a withdrawal of the right is acknowledged. A session has at most two batches: the one that it is
//! reading, and the next.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use dag_api::limits::SHARED_READ_LEASE;
use dag_client::v1::{FetchMessagesRequest, FetchMessagesResponse, FetchedMessage};
use imap_state::{FolderView, Ranges};
use prost::Message as _;
use tokio::sync::oneshot;
use tokio::task::AbortHandle;
use tokio::time::{Instant, timeout_at};

use crate::account::{Account, PageRequest, uid_set};
use crate::budget::Reservation;
use crate::gateway::Gateway;

const LIFETIME: Duration = Duration::from_secs(2);
/// Reading ahead starts after so many steps in one direction.
const STEPS_MIN: u32 = 2;
/// Messages of a batch. The node also ends it after 1 MiB.
const BATCH_MIN: u32 = 4;
const BATCH_MAX: u32 = 256;
/// After a larger message, the round trip matters less than reading the next ones in vain.
const MESSAGE_BYTES_MAX: usize = 256 << 10;

/// The state of one selected folder.
#[derive(Default)]
pub struct ReadAhead {
    /// What the client fetches of each message.
    request: FetchMessagesRequest,
    walk: Walk,
    batches: VecDeque<Batch>,
}

/// The latest fetches of single messages.
#[derive(Default)]
struct Walk {
    last: Option<(u32, Instant)>,
    is_descending: bool,
    steps: u32,
}

struct Batch {
    asked: Ranges,
    requested: Instant,
    lifetime: Duration,
    arriving: Option<oneshot::Receiver<Weak<Page>>>,
    /// The task owns the page, so that it is freed on time even if the session is waiting for its client.
    page: Weak<Page>,
    task: AbortHandle,
}

struct Page {
    response: FetchMessagesResponse,
    _reservation: Reservation,
}

/// A message that was read ahead.
pub struct Hit {
    pub message: FetchedMessage,
    /// The folder's MODSEQ when it was read.
    pub highest_modseq: u64,
}

/// What starting a batch needs of a session.
pub struct Context<'s> {
    pub gateway: &'s Gateway,
    pub account: &'s Account<'s>,
    pub view: &'s FolderView,
}

impl Context<'_> {
    fn lifetime(&self) -> Duration {
        if self.account.sharer().is_some() { SHARED_READ_LEASE } else { LIFETIME }
    }
}

impl ReadAhead {
    /// Notes that the client fetches this message, and returns it if it was read ahead.
    pub async fn take(
        &mut self,
        context: Context<'_>,
        request: &FetchMessagesRequest,
        uid: u32,
    ) -> Option<Hit> {
        if self.request != *request {
            *self = Self { request: request.clone(), ..Self::default() };
        }
        // A slower client would let its batches expire.
        self.walk.step(context.view, uid, Instant::now(), context.lifetime() / 8);
        while self.batches.front().is_some_and(|batch| !batch.asked.contains(uid)) {
            self.batches.pop_front();
        }
        let page = self.batches.front_mut()?.page().await;
        let found = page.as_ref().and_then(|page| Some((page, page.message(uid)?)));
        let Some((page, message)) = found else {
            // The next batch continues a page that has ended early.
            self.batches.pop_front();
            let page = self.batches.front_mut().filter(|it| it.asked.contains(uid))?.page().await?;
            return self.hit(context, &page, page.message(uid)?);
        };
        self.hit(context, page, message)
    }

    /// Starts to read ahead, if this message, which had to be read from the store, continues a sequence.
    pub fn start(&mut self, context: Context<'_>, uid: u32, page: &FetchMessagesResponse) {
        if self.batches.is_empty() && page.encoded_len() <= MESSAGE_BYTES_MAX {
            self.request_batch(context, uid, BATCH_MIN);
        }
    }

    fn hit(&mut self, context: Context<'_>, page: &Page, message: &FetchedMessage) -> Option<Hit> {
        // The rest of a message that is too large for a page may be gone by now.
        let is_whole = message.content_token.is_empty();
        if !is_whole || context.view.gone().contains(message.message.as_ref()?.uid) {
            return None;
        }
        if self.batches.len() == 1 {
            let (batch, cut) = (&self.batches[0], page.response.next_after_uid);
            let end = match self.walk.is_descending {
                true => batch.asked.iter().next(),
                false => Some(cut).filter(|uid| *uid > 0).or(batch.asked.iter().next_back()),
            };
            let is_fast = batch.requested.elapsed() < batch.lifetime / 8;
            let count = page.response.messages.len() as u32 * if is_fast { 2 } else { 1 };
            self.request_batch(context, end?, count.clamp(BATCH_MIN, BATCH_MAX));
        }
        Some(Hit { message: message.clone(), highest_modseq: page.response.highest_modseq })
    }

    /// Requests the messages that follow `end` in the client's direction.
    fn request_batch(&mut self, context: Context<'_>, end: u32, count: u32) {
        let asked = self.walk.following(context.view, end, count);
        if asked.is_empty() {
            return;
        }
        let Some(mut reservation) = context.gateway.read_ahead.reserve_page() else { return };
        if context.account.read.is_none() {
            context.gateway.metrics.read_barriers.inc();
        }
        let uids = uid_set(&context.view.spans(&asked));
        let call = self.request.clone().send(context.account.independent_reader(), uids);
        let (requested, (sender, arriving)) = (Instant::now(), oneshot::channel());
        let hold = async move {
            // After a failure the client's own FETCH reads the message, and reports the error.
            let Ok(response) = call.await else { return };
            let bytes = response.encoded_len() + size_of_val(&response.messages[..]);
            reservation.shrink_to(bytes);
            let page = Arc::new(Page { response, _reservation: reservation });
            let _ = sender.send(Arc::downgrade(&page));
            std::future::pending::<()>().await;
        };
        let lifetime = context.lifetime();
        let task = tokio::spawn(timeout_at(requested + lifetime, hold)).abort_handle();
        let (arriving, page) = (Some(arriving), Weak::new());
        self.batches.push_back(Batch { asked, requested, lifetime, arriving, page, task });
    }
}

impl Walk {
    fn step(&mut self, view: &FolderView, uid: u32, now: Instant, pause_max: Duration) {
        let last = self.last.replace((uid, now)).filter(|(_, at)| now - *at <= pause_max);
        let numbers = last.and_then(|(last, _)| view.number(last).zip(view.number(uid)));
        let Some((from, to)) = numbers.filter(|(from, to)| from.abs_diff(*to) == 1) else {
            self.steps = 0;
            return;
        };
        let was_descending = std::mem::replace(&mut self.is_descending, to < from);
        self.steps =
            if was_descending == self.is_descending { self.steps.saturating_add(1) } else { 1 };
    }

    /// Up to `count` messages beyond `end`; none unless the client is reading in sequence.
    fn following(&self, view: &FolderView, end: u32, count: u32) -> Ranges {
        match view.number(end).filter(|_| self.steps >= STEPS_MIN) {
            Some(number) if self.is_descending && number > 1 => {
                view.by_numbers(&[(number.saturating_sub(count).max(1), number - 1)])
            }
            Some(number) if !self.is_descending && number < view.exists() => {
                view.by_numbers(&[(number + 1, number.saturating_add(count))])
            }
            _ => Ranges::default(),
        }
    }
}

impl Batch {
    /// None if the call has failed, or the batch has expired.
    async fn page(&mut self) -> Option<Arc<Page>> {
        if let Some(arriving) = self.arriving.take() {
            self.page = arriving.await.ok()?;
        }
        self.page.upgrade().filter(|_| self.requested.elapsed() < self.lifetime)
    }
}

impl Drop for Batch {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Page {
    fn message(&self, uid: u32) -> Option<&FetchedMessage> {
        let messages = &self.response.messages;
        let uid_of = |it: &FetchedMessage| it.message.as_ref().map(|message| message.uid);
        messages.binary_search_by_key(&Some(uid), uid_of).ok().map(|at| &messages[at])
    }
}

#[cfg(test)]
mod tests {
    use imap_state::Update;

    use super::*;

    const PAUSE_MAX: Duration = Duration::from_millis(250);

    /// What is read ahead after fetches of these UIDs, in a folder with gaps.
    fn after(uids: &[u32], pause: Duration) -> String {
        let (mut view, mut walk, mut now) =
            (FolderView::default(), Walk::default(), Instant::now());
        view.update(&Update::Whole(Ranges::new([(1, 4), (10, 12), (20, 21)])));
        for uid in uids {
            now += pause;
            walk.step(&view, *uid, now, PAUSE_MAX);
        }
        walk.following(&view, uids[uids.len() - 1], 4).to_string()
    }

    #[test]
    fn the_third_neighbour_in_one_direction_starts_reading_ahead() {
        let quickly = |uids: &[u32]| after(uids, Duration::ZERO);
        assert_eq!(quickly(&[1, 2]), "");
        assert_eq!(quickly(&[1, 2, 3]), "4,10:12");
        assert_eq!(quickly(&[4, 10, 11]), "12,20:21");
        assert_eq!(quickly(&[11, 10, 4]), "1:3");
        for uids in [&[1, 2, 1][..], &[2, 2, 2], &[1, 3, 10], &[3, 2, 1], &[12, 20, 21]] {
            assert_eq!(quickly(uids), "", "{uids:?}");
        }
    }

    #[test]
    fn a_slow_reader_is_not_read_ahead() {
        assert_eq!(after(&[1, 2, 3], 2 * PAUSE_MAX), "");
    }
}
