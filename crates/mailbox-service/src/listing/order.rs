//! `SortMessages` and `ThreadMessages`.
//!
//! Each is one read of one view, so a failover either repeats it or fails it as a whole. Work that does not fit into
//! the time or memory of one call is declined, and the front end then does it in pages.

use dag_api::mailbox::v1::{self as api, SortKey, ThreadAlgorithm};
use dag_api::{BadMessage, Problem};
use dag_node::mailboxes::search::{Plan, Search};
use dag_node::request::text::need_folder_id;
use dag_node::store::machine::ReadFault;
use dag_node::store::summary::Summaries;
use mail_mime::order::{self, Sorter, ThreadKeys, Threader, Threads, TooComplex};
use tokio::sync::Semaphore;
use tokio::time::Instant;

use super::facts::Facts;
use super::rows::FolderRows;
use super::selection::Selection;
use crate::folder_cache::FolderState;
use crate::meta::readable;
use crate::{MailboxServer, Seen, actor, check_damage_is_wanted, query_plans};

/// Of one call. The response then fits into one gRPC message.
const MESSAGES_MAX: u64 = 500_000;
/// Messages without a summary whose headers one call reads.
const UNSUMMARIZED_MAX: usize = 5_000;
/// The keys of a call may take this much for each message, and [`SPARE_KEY_BYTES`] in addition.
const KEY_BYTES: usize = 160;
const SPARE_KEY_BYTES: usize = 1 << 20;
const CRITERIA_MAX: usize = 32;

/// One permit for each message that this process is ordering.
static MESSAGES_IN_PROGRESS: Semaphore = Semaphore::const_new(1_000_000);

/// The messages to order.
struct Scope {
    mailbox: Option<api::MailboxRef>,
    folder_id: String,
    expected_uid_validity: u32,
    uids: Option<api::UidSet>,
    query: Option<api::Query>,
    read: Option<api::ReadOptions>,
    skip_damaged: bool,
}

/// The result of a [`Method`].
#[derive(Default)]
struct Ordering<T> {
    output: T,
    messages_read: u32,
    damaged_uids: Vec<u32>,
}

/// A way to order messages.
trait Method: Clone + Send + 'static {
    type Output: Send + 'static;

    fn needs_headers(&self) -> bool;
    /// Adds a message, and returns the size of all keys so far.
    fn add(&mut self, facts: &mut Facts<'_>, uid: u32, email: u64) -> Result<usize, Stop>;
    fn finish(self) -> Result<Self::Output, Stop>;
}

enum Stop {
    Declined,
    Fault(ReadFault),
}

impl From<ReadFault> for Stop {
    fn from(fault: ReadFault) -> Self {
        Self::Fault(fault)
    }
}

impl From<TooComplex> for Stop {
    fn from(_: TooComplex) -> Self {
        Self::Declined
    }
}

impl MailboxServer {
    pub(crate) async fn sort(
        &self,
        request: api::SortMessagesRequest,
        deadline: Instant,
    ) -> Result<api::SortMessagesResponse, Problem> {
        let mut criteria: Vec<_> =
            request.criteria.iter().map(|it| (it.key(), it.reverse)).collect();
        if !(1..=CRITERIA_MAX).contains(&criteria.len())
            || criteria.iter().any(|(key, _)| *key == SortKey::Unspecified)
        {
            return Err(BadMessage { field: "criteria", wanted: "1 to 32 known keys" }.into());
        }
        // The repetition of a key decides nothing.
        let mut seen = std::collections::BTreeSet::new();
        criteria.retain(|(key, _)| seen.insert(*key));
        let scope = Scope {
            mailbox: request.mailbox,
            folder_id: request.folder_id,
            expected_uid_validity: request.expected_uid_validity,
            uids: request.uids,
            query: request.query,
            read: request.read,
            skip_damaged: request.skip_damaged,
        };
        let method = Sorting { criteria, sorter: Sorter::default() };
        let Seen { value, token, staleness } = self.order(scope, method, deadline).await?;
        let declined = value.is_none();
        let Ordering { output: uids, messages_read, damaged_uids } = value.unwrap_or_default();
        Ok(api::SortMessagesResponse {
            uids,
            declined,
            messages_read,
            token,
            staleness,
            damaged_uids,
        })
    }

    pub(crate) async fn thread(
        &self,
        request: api::ThreadMessagesRequest,
        deadline: Instant,
    ) -> Result<api::ThreadMessagesResponse, Problem> {
        let algorithm = request.algorithm();
        if algorithm == ThreadAlgorithm::Unspecified {
            return Err(BadMessage { field: "algorithm", wanted: "a known algorithm" }.into());
        }
        let scope = Scope {
            mailbox: request.mailbox,
            folder_id: request.folder_id,
            expected_uid_validity: request.expected_uid_validity,
            uids: request.uids,
            query: request.query,
            read: request.read,
            skip_damaged: request.skip_damaged,
        };
        let method = Threading { algorithm, threader: Threader::default(), ids: Vec::new() };
        let Seen { value, token, staleness } = self.order(scope, method, deadline).await?;
        let declined = value.is_none();
        let Ordering { output: Threads { uids, children }, messages_read, damaged_uids } =
            value.unwrap_or_default();
        Ok(api::ThreadMessagesResponse {
            uids,
            children,
            declined,
            messages_read,
            token,
            staleness,
            damaged_uids,
        })
    }

    /// The result, unless the work is declined.
    async fn order<M: Method>(
        &self,
        scope: Scope,
        method: M,
        deadline: Instant,
    ) -> Result<Seen<Option<Ordering<M::Output>>>, Problem> {
        let Scope { mailbox, folder_id, expected_uid_validity, uids, query, read, skip_damaged } =
            scope;
        let place = self.database_of(mailbox.as_ref())?;
        let (folder, actor) = (need_folder_id(&folder_id)?, actor(mailbox.as_ref()));
        let node = self.node.clone();
        self.read_on(
            &self.pools.searches,
            place,
            read.as_ref(),
            deadline,
            move |view, at, cancellation| {
                let plan = query.map(query_plans::compile).transpose()?;
                let folder = readable(view, place, folder, &actor, expected_uid_validity)?;
                // The other half of the time is for the ordering itself, and for the response.
                let end = Instant::now() + deadline.saturating_duration_since(Instant::now()) / 2;
                let (index, check) = (node.index(&at), || cancellation.check());
                let (mailbox, index) = (place.mailbox, index.as_ref());
                let search = Search { view, mailbox, folder: &folder, index, check: &check };
                let work = || -> Result<Ordering<M::Output>, Stop> {
                    let mut damaged_uids = Vec::new();
                    let selected = Selection::new(uids);
                    let found = plan
                        .map(|plan| matching(&search, &plan, end, &mut damaged_uids))
                        .transpose()?;
                    let (walked, searched) =
                        found.as_ref().map_or((&selected, 0), |(found, read)| (found, *read));
                    let count = walked.count().min(selected.count()).min(folder.exists.into());
                    if count > MESSAGES_MAX {
                        return Err(Stop::Declined);
                    }
                    let permits = MESSAGES_IN_PROGRESS.try_acquire_many(count as u32);
                    let _permits = permits.map_err(|_| Stop::Declined)?;
                    let state = FolderState::new(view, at, mailbox, &folder)?;
                    let messages = by_email(&state, walked, &selected, end)?;
                    let mut facts = Facts::new(view, place, Summaries::open(index, view, mailbox)?);
                    let output = apply(method, &mut facts, &messages, end)?;
                    damaged_uids.retain(|uid| selected.contains(*uid));
                    let guessed = messages.iter().filter(|(email, _)| facts.is_damaged(*email));
                    damaged_uids.extend(guessed.map(|(_, uid)| *uid));
                    damaged_uids.sort_unstable();
                    let messages_read = searched + facts.messages_read();
                    Ok(Ordering { output, messages_read, damaged_uids })
                };
                match work() {
                    Ok(result) => {
                        check_damage_is_wanted(place, &result.damaged_uids, skip_damaged)?;
                        Ok(Some(result))
                    }
                    Err(Stop::Declined) => Ok(None),
                    Err(Stop::Fault(fault)) => Err(fault.into()),
                }
            },
        )
        .await
    }
}

fn check_time(end: Instant) -> Result<(), Stop> {
    if Instant::now() < end { Ok(()) } else { Err(Stop::Declined) }
}

/// All matches of a query, and the number of bodies that it opened. It adds the undecided messages to `damaged`.
fn matching(
    search: &Search<'_>,
    plan: &Plan,
    end: Instant,
    damaged: &mut Vec<u32>,
) -> Result<(Selection, u32), Stop> {
    let (mut found, mut after, mut read) = (api::UidSet::default(), 0, 0);
    loop {
        let start = Instant::now();
        let page = search.page(plan, after, &|| start.elapsed())?;
        found.ranges.extend(page.uids.unwrap_or_default().ranges);
        damaged.extend(page.damaged_uids);
        (after, read) = (page.next_after_uid, read + page.messages_read);
        if after == 0 {
            return Ok((Selection::new(Some(found)), read));
        }
        check_time(end)?;
    }
}

/// The email id and the UID of each message that is in both selections, in the order of the summaries.
fn by_email(
    state: &FolderState<'_>,
    walked: &Selection,
    selected: &Selection,
    end: Instant,
) -> Result<Vec<(u64, u32)>, Stop> {
    let (mut rows, mut messages, mut after) = (FolderRows::open(state)?, Vec::new(), 0);
    loop {
        let (batch, next) = rows.batch(walked, after)?;
        let batch = batch.iter().filter(|message| selected.contains(message.uid));
        messages.extend(batch.map(|message| (message.email_id, message.uid)));
        if next == 0 {
            messages.sort_unstable();
            return Ok(messages);
        }
        check_time(end)?;
        after = next;
    }
}

fn apply<M: Method>(
    mut method: M,
    facts: &mut Facts<'_>,
    messages: &[(u64, u32)],
    end: Instant,
) -> Result<M::Output, Stop> {
    let unsummarized = messages.iter().filter(|(email, _)| !facts.has_summary(*email));
    if method.needs_headers() && unsummarized.count() > UNSUMMARIZED_MAX {
        return Err(Stop::Declined);
    }
    let key_bytes_max = SPARE_KEY_BYTES + KEY_BYTES * messages.len();
    for (position, (email, uid)) in messages.iter().enumerate() {
        let read = facts.messages_read();
        if method.add(facts, *uid, *email)? > key_bytes_max {
            return Err(Stop::Declined);
        }
        if facts.messages_read() > read || position.is_multiple_of(64) {
            check_time(end)?;
        }
    }
    method.finish()
}

#[derive(Clone)]
struct Sorting {
    /// Each key, and whether it is reversed.
    criteria: Vec<(SortKey, bool)>,
    sorter: Sorter,
}

impl Method for Sorting {
    type Output = Vec<u32>;

    fn needs_headers(&self) -> bool {
        self.criteria.iter().any(|(key, _)| order::field_of(*key).is_some())
    }

    fn add(&mut self, facts: &mut Facts<'_>, uid: u32, email: u64) -> Result<usize, Stop> {
        let sorter = &mut self.sorter;
        for &(key, reverse) in &self.criteria {
            match key {
                SortKey::Arrival => sorter.number(facts.arrival(email)?, reverse),
                SortKey::Date => sorter.number(facts.sent(email)?, reverse),
                SortKey::Size => sorter.number(facts.size_key(email)?.cast_signed(), reverse),
                SortKey::Subject => sorter.text(&facts.subject(email)?.0, reverse),
                _ => sorter.text(&facts.address_key(email, key)?, reverse),
            }
        }
        sorter.end_message(uid);
        Ok(sorter.key_bytes())
    }

    fn finish(self) -> Result<Vec<u32>, Stop> {
        Ok(self.sorter.finish())
    }
}

#[derive(Clone)]
struct Threading {
    algorithm: ThreadAlgorithm,
    threader: Threader,
    /// Of the current message.
    ids: Vec<u8>,
}

impl Method for Threading {
    type Output = Threads;

    fn needs_headers(&self) -> bool {
        true
    }

    fn add(&mut self, facts: &mut Facts<'_>, uid: u32, email: u64) -> Result<usize, Stop> {
        self.ids.clear();
        if self.algorithm == ThreadAlgorithm::References {
            self.ids.extend_from_slice(&facts.linking_ids(email)?);
        }
        let date = facts.sent(email)?;
        let (subject, is_reply) = facts.subject(email)?;
        self.threader
            .add(uid, &ThreadKeys { date, subject: &subject, is_reply, ids: &self.ids })?;
        Ok(self.threader.key_bytes())
    }

    fn finish(self) -> Result<Threads, Stop> {
        Ok(self.threader.finish(self.algorithm)?)
    }
}
