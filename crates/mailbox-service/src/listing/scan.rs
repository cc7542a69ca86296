//! `ScanMessages`: flags, dates, sizes, header fields and structures of many messages, in columns.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use dag_api::mailbox::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_node::request::text::need_folder_id;
use dag_node::store::bodies::unless_bad;
use dag_node::store::machine::ReadFault;
use dag_node::store::summary::{FieldChoice, Summaries};
use tokio::time::Instant;

use super::facts::Facts;
use super::rows::{FolderRows, Row, keyword_bytes};
use super::selection::Selection;
use crate::folder_cache::FolderState;
use crate::meta::readable;
use crate::{MailboxServer, Seen, actor, check_damage_is_wanted};

/// No further batch is started once a page has this size. One that reaches twice the size ends within its batch.
const PAGE_BYTES: usize = 1 << 20;
/// Of the header fields and the structure of one message.
const MESSAGE_BYTES_MAX: usize = 1 << 20;
/// About the most that the numbers of one message take.
const ROW_BYTES: usize = 48;
/// Well within an attempt.
const PAGE_TIME: Duration = Duration::from_millis(200);
const HEADERS_MAX: usize = 8;
const NAMES_MAX: usize = 256;

impl MailboxServer {
    pub(crate) async fn scan(
        &self,
        mut request: api::ScanMessagesRequest,
        deadline: Instant,
    ) -> Result<api::ScanMessagesResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let (folder, actor) =
            (need_folder_id(&request.folder_id)?, actor(request.mailbox.as_ref()));
        let is_valid = |it: &api::FieldNames| (1..=NAMES_MAX).contains(&it.names.len());
        if request.headers.len() > HEADERS_MAX || !request.headers.iter().all(is_valid) {
            let wanted = "at most 8, with 1 to 256 names each";
            return Err(BadMessage { field: "headers", wanted }.into());
        }
        let (node, options) = (self.node.clone(), request.read.take());
        let skips_damaged = request.skip_damaged;
        let read = self.read_at(place, options.as_ref(), deadline, move |view, at, _| {
            let folder = readable(view, place, folder, &actor, request.expected_uid_validity)?;
            let state = FolderState::new(view, at, place.mailbox, &folder)?;
            let (mut rows, highest_modseq) = (FolderRows::open(&state)?, folder.highest_modseq);
            let selection = Selection::new(request.uids.take());
            let (mut messages, mut next) = rows.batch(&selection, request.after_uid)?;
            let index = needs_details(&request).then(|| node.index(&at)).flatten();
            let emails = if next == 0 { email_range(&messages) } else { 0..=u64::MAX };
            let summaries = Summaries::open_range(index.as_ref(), view, place.mailbox, emails)?;
            let mut page = Page::new(&request, Facts::new(view, place, summaries));
            let next_after_uid = loop {
                messages.retain(|message| message.modseq > request.changed_since);
                if let Some(last) = page.add_batch(messages)? {
                    break last;
                }
                if next == 0 || page.bytes >= PAGE_BYTES || page.start.elapsed() >= PAGE_TIME {
                    break next;
                }
                (messages, next) = rows.batch(&selection, next)?;
            };
            Ok(api::ScanMessagesResponse { next_after_uid, highest_modseq, ..page.finish() })
        });
        let Seen { value, token, staleness } = read.await?;
        check_damage_is_wanted(place, &value.damaged_uids, skips_damaged)?;
        Ok(api::ScanMessagesResponse { token, staleness, ..value })
    }
}

fn needs_details(request: &api::ScanMessagesRequest) -> bool {
    request.with_dates_and_sizes || request.with_structures || !request.headers.is_empty()
}

fn email_range(messages: &[Row]) -> RangeInclusive<u64> {
    let emails = messages.iter().map(|message| message.email_id);
    emails.clone().min().unwrap_or(0)..=emails.max().unwrap_or(0)
}

struct Page<'a> {
    request: &'a api::ScanMessagesRequest,
    choices: Vec<FieldChoice>,
    facts: Facts<'a>,
    columns: api::ScanMessagesResponse,
    /// The data and the lengths of each column of header fields, and then of the structures.
    headers: Vec<(Vec<u8>, Vec<u32>)>,
    keyword_sets: HashMap<Arc<Vec<String>>, u32>,
    bytes: usize,
    start: Instant,
}

/// What the row of a message does not have.
#[derive(Default)]
struct Details {
    arrival: i64,
    size: u64,
    /// In the order of [`Page::headers`].
    headers: Vec<Vec<u8>>,
    header_bytes: usize,
}

impl<'a> Page<'a> {
    fn new(request: &'a api::ScanMessagesRequest, facts: Facts<'a>) -> Self {
        let keyword_sets = vec![api::KeywordSet::default()];
        Self {
            request,
            choices: request.headers.iter().map(|it| FieldChoice::new(&it.names, false)).collect(),
            facts,
            columns: api::ScanMessagesResponse { keyword_sets, ..Default::default() },
            headers: vec![
                Default::default();
                request.headers.len() + usize::from(request.with_structures)
            ],
            keyword_sets: HashMap::new(),
            bytes: 0,
            start: Instant::now(),
        }
    }

    /// Returns the last UID of the page, if it ends within the batch.
    fn add_batch(&mut self, messages: Vec<Row>) -> Result<Option<u32>, ReadFault> {
        let needs_details = needs_details(self.request);
        let ahead = if needs_details { self.details_ahead(&messages)? } else { Vec::new() };
        let mut ahead = ahead.into_iter();
        for message in messages {
            let (uid, mut is_late) = (message.uid, false);
            if needs_details {
                let known = ahead.next().flatten();
                // The clock is read for a sample only, unless a body had to be opened.
                let read = self.facts.messages_read();
                let details = known.map_or_else(|| self.details(message.email_id), Ok);
                let Some(details) = unless_bad(details)? else {
                    self.columns.damaged_uids.push(uid);
                    if self.start.elapsed() >= PAGE_TIME {
                        return Ok(Some(uid));
                    }
                    continue;
                };
                let is_sampled =
                    self.facts.messages_read() > read || self.columns.uids.len().is_multiple_of(64);
                is_late = is_sampled && self.start.elapsed() >= PAGE_TIME;
                if details.header_bytes > MESSAGE_BYTES_MAX {
                    self.columns.oversized_uid = uid;
                    return Ok(Some(uid));
                }
                self.add_details(&message, details);
            }
            self.add_flags(message);
            if is_late || self.bytes >= 2 * PAGE_BYTES {
                return Ok(Some(uid));
            }
        }
        Ok(None)
    }

    /// Messages that were moved into a folder are in another order than their summaries. As far as half of the page's
    /// time and its size allow, this reads them in the order of the summaries, which expands each block only once.
    fn details_ahead(&mut self, messages: &[Row]) -> Result<Vec<Option<Details>>, ReadFault> {
        if messages.is_sorted_by_key(|message| message.email_id) {
            return Ok(Vec::new());
        }
        let mut order: Vec<(u64, usize)> = messages.iter().map(|it| it.email_id).zip(0..).collect();
        order.sort_unstable();
        let mut ahead: Vec<Option<Details>> = messages.iter().map(|_| None).collect();
        let mut bytes = 0;
        for (email, position) in order {
            if bytes >= 2 * PAGE_BYTES || self.start.elapsed() >= PAGE_TIME / 2 {
                break;
            }
            if self.facts.has_summary(email)
                && let Some(details) = unless_bad(self.details(email))?
            {
                bytes += ahead[position].insert(details).header_bytes;
            }
        }
        Ok(ahead)
    }

    fn details(&mut self, email: u64) -> Result<Details, ReadFault> {
        let mut details = Details::default();
        if self.request.with_dates_and_sizes {
            (details.arrival, details.size) = (self.facts.arrival(email)?, self.facts.size(email)?);
        }
        for (wanted, choice) in self.request.headers.iter().zip(&self.choices) {
            let fields = self.facts.fields(email, &wanted.names, choice)?;
            details.header_bytes += fields.len();
            if details.header_bytes > MESSAGE_BYTES_MAX {
                break;
            }
            details.headers.push(fields);
        }
        if self.request.with_structures {
            let structure = self.facts.structure(email)?;
            details.header_bytes += structure.len();
            details.headers.push(structure);
        }
        Ok(details)
    }

    fn add_details(&mut self, message: &Row, details: Details) {
        if self.request.with_dates_and_sizes {
            self.columns.internal_dates.push(details.arrival);
            self.columns.save_dates.push((message.saved.0 / 1_000).cast_signed());
            self.columns.sizes.push(details.size);
        }
        for ((data, lengths), fields) in self.headers.iter_mut().zip(details.headers) {
            data.extend_from_slice(&fields);
            lengths.push(fields.len() as u32);
        }
        self.bytes += details.header_bytes;
    }

    fn add_flags(&mut self, message: Row) {
        let Self { columns, keyword_sets, bytes, .. } = self;
        let mut set = 0;
        if let Some(keywords) = message.keywords {
            set = *keyword_sets.entry(keywords).or_insert_with_key(|keywords| {
                *bytes += keyword_bytes(keywords);
                columns.keyword_sets.push(api::KeywordSet { keywords: keywords.to_vec() });
                columns.keyword_sets.len() as u32 - 1
            });
        }
        if let Some(id) = message.pop3_id {
            *bytes += id.len();
            columns.pop3_ids.push(api::Pop3Id { uid: message.uid, id: id.to_string() });
        }
        columns.uids.push(message.uid);
        columns.system_flags.push(message.system_flags);
        columns.modseqs.push(message.modseq);
        columns.keyword_set_indexes.push(set);
        *bytes += ROW_BYTES;
    }

    fn finish(mut self) -> api::ScanMessagesResponse {
        let column =
            |(data, lengths): (Vec<u8>, Vec<u32>)| api::HeaderColumn { data: data.into(), lengths };
        api::ScanMessagesResponse {
            structures: self.headers.pop_if(|_| self.request.with_structures).map(column),
            headers: self.headers.into_iter().map(column).collect(),
            messages_read: self.facts.messages_read(),
            ..self.columns
        }
    }
}
