//! What became of messages, and the state of a mailbox. Nothing here returns the content of a message.
//!
//! The active copy of each database is asked. If it cannot answer, the most advanced copy that responds is read
//! instead, and the answer is marked as possibly stale.

mod copies;

use std::time::Duration;

use dag_api::mailbox::v1::{FilterAction, FilterNote};
use dag_api::mailbox::v1::{
    Folder, GetMailboxRequest, ListFoldersRequest, LocateMailboxRequest, Mailbox, MailboxRef,
    SearchMessageTraceRequest, SearchMessageTraceResponse, TraceEvent, TraceEventKind, UidSet,
    locate_mailbox_request,
};
use dag_client::Timestamp;
use dag_types::DatabaseId;

use crate::failure::Result;
use crate::time::timestamp;
pub use copies::{Reading, Search};

/// Databases that are searched at the same time.
pub const CONCURRENT: usize = 16;
/// The most that a node puts on one page.
const PAGE: u32 = 1_000;
/// How far back the first step of [`Search::latest`] looks. Each further step looks twice as far.
const FIRST_STEP: Duration = Duration::from_secs(15 * 60);
/// Beyond this age, which is more than nodes retain, one step takes all that is left.
const LAST_STEP: Duration = Duration::from_secs(32 * 24 * 3600);

/// The newest events of a database that match a request.
#[derive(Debug, Clone, Default)]
pub struct Latest {
    /// Oldest first.
    pub events: Vec<TraceEvent>,
    /// Events before this second since 1970 were not searched. None if the whole trace was.
    pub since: Option<i64>,
}

impl Search<'_> {
    /// Where a mailbox is. Only the directory's active copy reports `MAILBOX_NOT_FOUND`.
    pub async fn locate(&self, address: &str) -> Result<Reading<MailboxRef>> {
        let what = format!("Cannot find mailbox {address}.");
        let mailbox = Some(locate_mailbox_request::Mailbox::Address(address.to_owned()));
        self.read(DatabaseId::DIRECTORY, &what, async |copy| {
            let request =
                LocateMailboxRequest { mailbox: mailbox.clone(), authoritative: !copy.is_stale };
            let found = copy.call(request, async |to, it| to.locate_mailbox(it).await).await?;
            Ok(found.mailbox.unwrap_or_default())
        })
        .await
    }

    /// A mailbox with its quotas and its first page of folders.
    pub async fn mailbox(&self, place: &MailboxRef) -> Result<Reading<(Mailbox, Vec<Folder>)>> {
        self.read(DatabaseId(place.database_id), "Cannot read the mailbox.", async |copy| {
            let (mailbox, read) = (Some(place.clone()), copy.options());
            let request = GetMailboxRequest { mailbox: mailbox.clone(), read: read.clone() };
            let whole = copy.call(request, async |to, it| to.get_mailbox(it).await).await?;
            let request = ListFoldersRequest {
                mailbox,
                read,
                page_size: PAGE,
                with_shares: true,
                ..Default::default()
            };
            let page = copy.call(request, async |to, it| to.list_folders(it).await).await?;
            Ok((whole.mailbox.unwrap_or_default(), page.folders))
        })
        .await
    }

    /// All events of a database that match, oldest first.
    pub async fn events(
        &self,
        database: DatabaseId,
        filter: &SearchMessageTraceRequest,
    ) -> Result<Reading<Vec<TraceEvent>>> {
        self.read(database, "Cannot read the trace.", async |copy| {
            let mut request = first_page(database, filter, copy);
            let mut events = Vec::new();
            loop {
                let page = page(copy, &request).await?;
                events.extend(page.events);
                if page.next_page_token.is_empty() {
                    return Ok(events);
                }
                request.page_token = page.next_page_token;
            }
        })
        .await
    }

    /// The newest events that match. It stops once it has `wanted` events, or at `until`.
    pub async fn latest(
        &self,
        database: DatabaseId,
        filter: &SearchMessageTraceRequest,
        wanted: usize,
        until: std::time::Instant,
    ) -> Result<Reading<Latest>> {
        self.read(database, "Cannot read the trace.", async |copy| {
            let has_time = || std::time::Instant::now() < until;
            let (request, now) = (first_page(database, filter, copy), jiff::Timestamp::now());
            let page = async |request: &SearchMessageTraceRequest| page(copy, request).await;
            backwards(request, now.as_second(), wanted, has_time, page).await
        })
        .await
    }
}

pub(crate) fn first_page(
    database: DatabaseId,
    filter: &SearchMessageTraceRequest,
    copy: &copies::Source<'_>,
) -> SearchMessageTraceRequest {
    let (database_id, read) = (database.0, copy.options());
    SearchMessageTraceRequest { database_id, read, page_size: PAGE, ..filter.clone() }
}

pub(crate) async fn page(
    copy: &copies::Source<'_>,
    request: &SearchMessageTraceRequest,
) -> Result<SearchMessageTraceResponse, tonic::Status> {
    copy.call(request.clone(), async |to, it| to.search_message_trace(it).await).await
}

/// A node reads its trace only forwards, and a long one takes many pages. Unless one page covers it, it is
/// therefore read in growing steps back from the present, so that whatever is left out is older than the rest.
async fn backwards<E>(
    mut request: SearchMessageTraceRequest,
    now: i64,
    wanted: usize,
    has_time: impl Fn() -> bool,
    page: impl AsyncFn(&SearchMessageTraceRequest) -> Result<SearchMessageTraceResponse, E>,
) -> Result<Latest, E> {
    let whole = page(&request).await?;
    if whole.next_page_token.is_empty() {
        return Ok(Latest { events: whole.events, since: None });
    }
    let mut found = Latest { events: Vec::new(), since: Some(now) };
    let mut reach = FIRST_STEP;
    while found.since.is_some() && found.events.len() < wanted {
        let since = (reach < LAST_STEP).then(|| now.saturating_sub_unsigned(reach.as_secs()));
        request.before = request.since.filter(|_| reach > FIRST_STEP);
        request.since = since.map(|seconds| Timestamp { seconds, nanos: 0 });
        let mut events = Vec::new();
        loop {
            if !has_time() {
                return Ok(found);
            }
            let page = page(&request).await?;
            events.extend(page.events);
            request.page_token = page.next_page_token;
            if request.page_token.is_empty() {
                break;
            }
        }
        events.append(&mut found.events);
        (found, reach) = (Latest { events, since }, reach * 2);
    }
    Ok(found)
}

/// A Message-ID as the trace keeps it.
pub fn without_brackets(id: &str) -> String {
    id.trim().trim_start_matches('<').trim_end_matches('>').to_owned()
}

/// When it happened.
pub fn time(event: &TraceEvent) -> Option<jiff::Timestamp> {
    event.time.and_then(timestamp)
}

/// The stable name of a kind of event.
pub fn name(kind: TraceEventKind) -> &'static str {
    match kind {
        TraceEventKind::Unspecified => "?",
        kind => kind.as_str_name().trim_start_matches("TRACE_EVENT_KIND_"),
    }
}

/// What a script has done, and by which rule.
pub fn describe(note: &FilterNote) -> String {
    let FilterNote { script, line, text, .. } = note;
    let done = match note.action() {
        FilterAction::Store if text.is_empty() => "kept".to_owned(),
        FilterAction::Store => format!("filed into \"{text}\""),
        FilterAction::Redirect => format!("redirected to {text}"),
        FilterAction::Reply => format!("vacation reply to {text}"),
        FilterAction::Notify => format!("notification to {text}"),
        FilterAction::Reject => format!("rejected with \"{text}\""),
        FilterAction::Discard => "discarded".to_owned(),
        FilterAction::Failed => format!("the script failed, so the message was kept: {text}"),
        FilterAction::Sent => format!("the mail server accepted the mail to {text}"),
        FilterAction::Unsent => format!("not sent to {text}"),
        FilterAction::Edit => return format!("the script \"{script}\" was {text}"),
        FilterAction::Withheld | FilterAction::Unspecified => text.clone(),
    };
    let whose = if note.of_operator { "the operator's script" } else { "script" };
    match (script.is_empty(), line) {
        (true, _) => done,
        (false, 0) => format!("{done} ({whose} \"{script}\")"),
        (false, _) => format!("{done} ({whose} \"{script}\", line {line})"),
    }
}

/// As IMAP writes a set.
pub fn uids(set: Option<&UidSet>) -> String {
    let ranges = set.map(|set| set.ranges.as_slice()).unwrap_or_default();
    let text = ranges.iter().map(|range| match range.first == range.last {
        true => range.first.to_string(),
        false => format!("{}:{}", range.first, range.last),
    });
    text.collect::<Vec<_>>().join(",")
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use dag_api::mailbox::v1::UidRange;
    use futures::FutureExt as _;

    use super::*;

    const NOW: i64 = 100_000_000;

    /// Searches a trace with an event at each of these ages, two to a page, with time for `pages` pages.
    fn search(ages: &[i64], wanted: usize, pages: usize) -> (Vec<i64>, Option<i64>) {
        let asked = Cell::new(0);
        let page = async |request: &SearchMessageTraceRequest| {
            asked.set(asked.get() + 1);
            let times = ages.iter().map(|age| NOW - age).filter(|time| {
                request.since.is_none_or(|since| *time >= since.seconds)
                    && request.before.is_none_or(|before| *time < before.seconds)
            });
            let skipped = request.page_token.len();
            let rest: Vec<i64> = times.skip(skipped).collect();
            let event = |seconds: &i64| TraceEvent {
                time: Some(Timestamp { seconds: *seconds, nanos: 0 }),
                ..TraceEvent::default()
            };
            Ok::<_, ()>(SearchMessageTraceResponse {
                events: rest.iter().take(2).map(event).collect(),
                next_page_token: "x".repeat(if rest.len() > 2 { skipped + 2 } else { 0 }),
                ..SearchMessageTraceResponse::default()
            })
        };
        let found = backwards(Default::default(), NOW, wanted, || asked.get() < pages, page);
        let Latest { events, since } = found.now_or_never().unwrap().unwrap();
        let ages = events.iter().map(|event| NOW - event.time.unwrap().seconds).collect();
        (ages, since.map(|since| NOW - since))
    }

    #[test]
    fn a_search_that_stops_early_has_everything_since_the_time_that_it_states() {
        // On the edges of steps, older than the last step, and ahead of this machine's clock.
        let ages = [9_000_000, 86_400, 1_801, 1_800, 901, 900, 5, 4, 3, -60];
        assert_eq!(search(&ages, 100, 100), (ages.to_vec(), None));
        assert_eq!(search(&ages, 3, 100), (ages[5..].to_vec(), Some(900)));
        for pages in 1..20 {
            let (found, reach) = search(&ages, 100, pages);
            let is_covered = |age: &i64| reach.is_none_or(|reach| *age <= reach && reach > 0);
            assert_eq!(found, ages.into_iter().filter(is_covered).collect::<Vec<_>>(), "{pages}");
        }
        assert_eq!(search(&ages[..2], 1, 0), (ages[..2].to_vec(), None));
    }

    #[test]
    fn sets_read_as_imap_writes_them() {
        let range = |first, last| UidRange { first, last };
        let set = UidSet { ranges: vec![range(1, 3), range(7, 7)] };
        assert_eq!(uids(Some(&set)), "1:3,7");
        assert_eq!(uids(None), "");
    }

    #[test]
    fn a_message_id_is_taken_with_and_without_brackets() {
        assert_eq!(without_brackets(" <a@b> "), "a@b");
        assert_eq!(without_brackets("a@b"), "a@b");
    }
}
