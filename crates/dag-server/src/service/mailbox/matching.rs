//! `QueryMessages`: conditions are tried from the cheapest on, and content is read only where one asks for it.

use std::ops::ControlFlow;

use dag_api::mailbox::v1 as api;
use dag_api::mailbox::v1::query::Condition;
use dag_api::{BadMessage, Problem};
use dag_node::request::text::{email_id, need_folder_id, thread_id};
use dag_node::store::machine::{ReadFault, View};
use mail_mime::fields;
use mailbox::command::UidRange;
use mailbox::query::{Message, MessageFilter};
use tokio::time::Instant;

use super::content::Content;
use super::fetch_many::visit;
use super::meta::readable;
use super::{MailboxServer, Place, Seen};
use crate::service::cancellation::Cancellation;

const CONDITIONS_MAX: usize = 10_000;
/// Matches of a page.
const MATCHES_MAX: usize = 100_000;
/// The text of a larger message is not kept between conditions, but searched in pieces each time.
const KEPT_TEXT_BYTES_MAX: u64 = 4 << 20;

impl MailboxServer {
    pub(super) async fn matches(
        &self,
        request: api::QueryMessagesRequest,
        deadline: Instant,
    ) -> Result<api::QueryMessagesResponse, Problem> {
        let place = self.database_of(request.mailbox.as_ref())?;
        let (folder, actor) =
            (need_folder_id(&request.folder_id)?, super::actor(request.mailbox.as_ref()));
        let (mut query, options) = (request.query.unwrap_or_default(), request.read);
        if prepare(&mut query) > CONDITIONS_MAX {
            return Err(BadMessage { field: "query", wanted: "at most 10,000 conditions" }.into());
        }
        let filter = MessageFilter {
            uids: bounds(&query).into_iter().collect(),
            ..MessageFilter::default()
        };
        let read = self.read_and_compute(
            place.database,
            options.as_ref(),
            deadline,
            move |view, cancellation| {
                if let Err(problem) =
                    readable(view, place, folder, &actor, request.expected_uid_validity)?
                {
                    return Ok(Err(problem));
                }
                let (mut page, mut uids) = (api::QueryMessagesResponse::default(), Vec::new());
                page.next_after_uid =
                    visit(view, place, folder, &filter, request.after_uid, |message| {
                        let mut candidate = Candidate {
                            view,
                            cancellation,
                            place,
                            message: &message,
                            content: None,
                            texts: None,
                        };
                        if candidate.meets(&query)? {
                            uids.push(message.uid);
                            page.size_bytes += message.size;
                            page.highest_modseq = page.highest_modseq.max(message.modseq);
                        }
                        Ok(if uids.len() < MATCHES_MAX {
                            ControlFlow::Continue(())
                        } else {
                            ControlFlow::Break(())
                        })
                    })?;
                Ok(Ok(api::QueryMessagesResponse {
                    count: uids.len() as u32,
                    uids: Some(uids.into_iter().collect()),
                    ..page
                }))
            },
        );
        let Seen { value, token, staleness } = read.await?;
        Ok(api::QueryMessagesResponse { token, staleness, ..value })
    }
}

/// Folds texts, and puts cheap conditions first. Gives how many there are.
fn prepare(query: &mut api::Query) -> usize {
    match &mut query.condition {
        Some(Condition::AllOf(list) | Condition::AnyOf(list) | Condition::NoneOf(list)) => {
            list.queries.sort_by_cached_key(cost);
            return 1 + list.queries.iter_mut().map(prepare).sum::<usize>();
        }
        Some(
            Condition::Keyword(text)
            | Condition::Body(text)
            | Condition::Text(text)
            | Condition::Field(api::FieldText { text, .. }),
        ) => *text = fold(text),
        Some(Condition::Uids(set)) => sort_ranges(set),
        _ => {}
    }
    1
}

/// Makes the ranges ascend without overlapping, for [`has_uid`].
fn sort_ranges(set: &mut api::UidSet) {
    for range in &mut set.ranges {
        (range.first, range.last) = (range.first.min(range.last), range.first.max(range.last));
    }
    set.ranges.sort_unstable_by_key(|range| range.first);
    set.ranges.dedup_by(|next, kept| {
        let overlaps = next.first <= kept.last;
        if overlaps {
            kept.last = kept.last.max(next.last);
        }
        overlaps
    });
}

fn has_uid(sorted: &api::UidSet, uid: u32) -> bool {
    let at = sorted.ranges.partition_point(|range| range.last < uid);
    sorted.ranges.get(at).is_some_and(|range| range.first <= uid)
}

/// Looks at the field as it is written, and at its addresses as the envelope has them (RFC 9051 6.4.4).
fn has_text(field: fields::RawField<'_>, folded: &str) -> bool {
    std::iter::once(field.text()).chain(field.mailboxes()).any(|text| fold(&text).contains(folded))
}

/// Upper case has one form of each letter: of sigma, and of sharp s.
fn fold(text: &str) -> String {
    text.to_uppercase()
}

fn cost(query: &api::Query) -> u8 {
    match &query.condition {
        Some(Condition::AllOf(list) | Condition::AnyOf(list) | Condition::NoneOf(list)) => {
            list.queries.iter().map(cost).max().unwrap_or(0)
        }
        Some(Condition::Body(_) | Condition::Text(_)) => 2,
        Some(Condition::Field(_) | Condition::SentSince(_)) => 1,
        _ => 0,
    }
}

/// A range outside of which nothing matches.
fn bounds(query: &api::Query) -> Option<UidRange> {
    match query.condition.as_ref()? {
        Condition::AllOf(list) => {
            list.queries.iter().filter_map(bounds).min_by_key(|range| range.last - range.first)
        }
        Condition::Uids(set) => {
            let ends = set.ranges.iter().flat_map(|range| [range.first, range.last]);
            Some(UidRange::new(ends.clone().min()?, ends.max()?))
        }
        _ => None,
    }
}

/// A message, and what was read of it so far.
struct Candidate<'a> {
    view: View<'a>,
    cancellation: &'a Cancellation,
    place: Place,
    message: &'a Message,
    content: Option<Content<'a>>,
    /// Of its body and of its headers, folded.
    texts: Option<[String; 2]>,
}

impl<'a> Candidate<'a> {
    fn meets(&mut self, query: &api::Query) -> Result<bool, ReadFault> {
        self.cancellation.check()?;
        let Some(condition) = &query.condition else { return Ok(true) };
        let (message, mailbox) = (self.message, self.place.mailbox);
        Ok(match condition {
            Condition::AllOf(list) => !self.any_is(list, false)?,
            Condition::AnyOf(list) => self.any_is(list, true)?,
            Condition::NoneOf(list) => !self.any_is(list, true)?,
            Condition::Uids(set) => has_uid(set, message.uid),
            Condition::Flags(flags) => message.system_flags & flags == *flags,
            Condition::Keyword(keyword) => {
                message.keywords.iter().any(|it| it.eq_ignore_ascii_case(keyword))
            }
            Condition::ChangedSince(modseq) => message.modseq > *modseq,
            Condition::LargerThan(size) => {
                message.size > *size
                    || (2 * message.size > *size && self.content()?.size()? > *size)
            }
            Condition::ReceivedSince(time) => self.received()? >= *time,
            Condition::SavedSince(time) => (message.saved.0 / 1_000) as i64 >= *time,
            Condition::SentSince(time) => {
                let sent = fields::first(&self.content()?.header()?, "Date")
                    .and_then(|field| field.date());
                sent.map_or(self.received()?, |sent| sent.to_timestamp_local()) >= *time
            }
            Condition::EmailId(id) => {
                let (mailbox, number) =
                    self.content()?.email.origin.unwrap_or((mailbox, message.email_id));
                email_id(mailbox, number) == *id
            }
            Condition::ThreadId(id) => thread_id(mailbox, self.content()?.email.thread_id) == *id,
            Condition::Field(wanted) => fields::all(&self.content()?.header_in_utf8()?)
                .any(|field| field.is(&wanted.name) && has_text(field, &wanted.text)),
            Condition::Body(text) if message.size > KEPT_TEXT_BYTES_MAX => {
                self.large_message_has(text, false)?
            }
            Condition::Text(text) if message.size > KEPT_TEXT_BYTES_MAX => {
                self.large_message_has(text, true)?
            }
            Condition::Body(text) => self.texts()?[0].contains(text),
            Condition::Text(text) => self.texts()?.iter().any(|it| it.contains(text)),
        })
    }

    fn any_is(&mut self, list: &api::Queries, met: bool) -> Result<bool, ReadFault> {
        for query in &list.queries {
            if self.meets(query)? == met {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn received(&mut self) -> Result<i64, ReadFault> {
        Ok((self.content()?.email.internal_date.0 / 1_000) as i64)
    }

    fn content(&mut self) -> Result<&mut Content<'a>, ReadFault> {
        let content = self.content.take().map_or_else(
            || Content::open(self.view, self.place, self.message.email_id, true),
            Ok,
        )?;
        Ok(self.content.insert(content))
    }

    fn large_message_has(&mut self, folded: &str, with_headers: bool) -> Result<bool, ReadFault> {
        let cancellation = self.cancellation;
        let content = self.content()?;
        let (whole, tree) = (content.whole()?, content.tree()?);
        if with_headers && fold(&mail_mime::header_text(&whole, &tree)).contains(folded) {
            return Ok(true);
        }
        let mut search = PieceSearch { folded, window: String::new() };
        let end = mail_mime::visit_body_text(&whole, &tree, &mut |piece| match search.finds(piece)
            || cancellation.check().is_err()
        {
            true => ControlFlow::Break(()),
            false => ControlFlow::Continue(()),
        });
        cancellation.check()?;
        Ok(end.is_break() || folded.is_empty())
    }

    fn texts(&mut self) -> Result<&[String; 2], ReadFault> {
        if self.texts.is_none() {
            let content = self.content()?;
            let (whole, tree) = (content.whole()?, content.tree()?);
            self.texts = Some(
                [mail_mime::body_text, mail_mime::header_text]
                    .map(|text| fold(&text(&whole, &tree))),
            );
        }
        Ok(self.texts.get_or_insert_default())
    }
}

/// A search in a text that arrives in pieces.
struct PieceSearch<'a> {
    folded: &'a str,
    /// The folded end of the pieces so far, in which a match may begin.
    window: String,
}

impl PieceSearch<'_> {
    fn finds(&mut self, piece: &str) -> bool {
        let kept = self.window.len().saturating_sub(self.folded.len());
        self.window.drain(..self.window.floor_char_boundary(kept));
        self.window.push_str(&fold(piece));
        self.window.contains(self.folded)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_match_that_spans_pieces_is_found() {
        let finds = |pieces: &[&str]| {
            let mut search = PieceSearch { folded: "ÄÖ\nÜ", window: String::new() };
            pieces.iter().any(|piece| search.finds(piece))
        };
        assert!(finds(&["üüüüüä", "ö", "\n", "üx"]));
        assert!(!finds(&["üüüüüä", "x", "ö\n", "ü"]));
    }
}
