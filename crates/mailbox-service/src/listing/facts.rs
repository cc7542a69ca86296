//! What lists, sorts and threads need to know of an email: from its summary, or else from its record and body.

use std::borrow::Cow;
use std::collections::BTreeSet;

use bytes::Bytes;
use dag_api::mailbox::v1::SortKey;
use dag_node::store::bodies::unless_bad;
use dag_node::store::index::SegmentFile;
use dag_node::store::machine::{ReadFault, View};
use dag_node::store::summary::{self, FieldChoice, Summaries};
use mail_index::Source;
use mail_mime::{fields, order};
use prost::Message as _;

use crate::Place;
use crate::content::Content;

/// It is fastest if the email ids ascend.
pub(super) struct Facts<'a, S = SegmentFile> {
    summaries: Summaries<S>,
    emails: Emails<'a>,
}

/// Keeps the last email open, so that it is read once for all its keys.
struct Emails<'a> {
    view: View<'a>,
    place: Place,
    current: Option<OpenEmail<'a>>,
    /// How many of the emails before it were read.
    read: u32,
    /// The emails for which a sort key had to be guessed.
    damaged: BTreeSet<u64>,
}

struct OpenEmail<'a> {
    content: Content<'a>,
    header_in_utf8: Option<Bytes>,
}

impl<'a, S: Source + Clone> Facts<'a, S> {
    pub fn new(view: View<'a>, place: Place, summaries: Summaries<S>) -> Self {
        let damaged = BTreeSet::new();
        Self { summaries, emails: Emails { view, place, current: None, read: 0, damaged } }
    }

    /// The number of bodies that have been opened.
    pub fn messages_read(&self) -> u32 {
        self.emails.read()
    }

    /// Whether a sort key of this email needed a bad body. It was computed from an empty header, or the stored size.
    pub fn is_damaged(&self, email: u64) -> bool {
        self.emails.damaged.contains(&email)
    }

    pub fn has_summary(&self, email: u64) -> bool {
        self.summaries.covers(email)
    }

    pub fn arrival(&mut self, email: u64) -> Result<i64, ReadFault> {
        match self.summaries.numbers(email) {
            Some(numbers) => Ok(numbers.arrival),
            None => Ok(summary::arrival(&self.emails.open(email)?.content.email)),
        }
    }

    pub fn size(&mut self, email: u64) -> Result<u64, ReadFault> {
        match self.summaries.numbers(email) {
            Some(numbers) => Ok(numbers.size),
            None => self.emails.open(email)?.content.size(),
        }
    }

    pub fn size_key(&mut self, email: u64) -> Result<u64, ReadFault> {
        if let Some(size) = unless_bad(self.size(email))? {
            return Ok(size);
        }
        self.emails.damaged.insert(email);
        Ok(self.emails.open(email)?.content.email.size)
    }

    pub fn sent(&mut self, email: u64) -> Result<i64, ReadFault> {
        match self.summaries.numbers(email) {
            Some(numbers) => Ok(numbers.sent),
            None => Ok(order::sent_date(self.arrival(email)?, &self.emails.header(email)?)),
        }
    }

    /// The base subject, and whether it marks a reply.
    pub fn subject(&mut self, email: u64) -> Result<(Cow<'_, [u8]>, bool), ReadFault> {
        if let Some((base, is_reply)) = self.summaries.subject(email) {
            return Ok((base.into(), is_reply));
        }
        let subject = order::subject(&self.emails.header(email)?);
        Ok((subject.base.into_bytes().into(), subject.is_reply))
    }

    pub fn address_key(&mut self, email: u64, key: SortKey) -> Result<Cow<'_, [u8]>, ReadFault> {
        match self.summaries.address_key(email, key) {
            Some(stored) => Ok(stored.into()),
            None => Ok(order::address_key(key, &self.emails.header(email)?).into_bytes().into()),
        }
    }

    pub fn linking_ids(&mut self, email: u64) -> Result<Cow<'_, [u8]>, ReadFault> {
        match self.summaries.linking_ids(email) {
            Some(stored) => Ok(stored.into()),
            None => Ok(order::linking_ids(&self.emails.header(email)?).into()),
        }
    }

    /// The encoded tree of parts.
    pub fn structure(&mut self, email: u64) -> Result<Vec<u8>, ReadFault> {
        if let Some(stored) = self.summaries.encoded_parts(email) {
            return Ok(stored.to_vec());
        }
        let content = &mut self.emails.open(email)?.content;
        let recorded = summary::recorded_parts(&content.email);
        Ok(recorded.map_or_else(|| content.described_parts(), Ok)?.encode_to_vec())
    }

    /// The fields with these names, verbatim. `choice` must have been made from the same names.
    pub fn fields(
        &mut self,
        email: u64,
        names: &[String],
        choice: &FieldChoice,
    ) -> Result<Vec<u8>, ReadFault> {
        Ok(match self.summaries.fields(email, choice) {
            Some(stored) => fields::choose(stored, names, false),
            None => fields::choose(&self.emails.open(email)?.content.header()?, names, false),
        })
    }
}

impl<'a> Emails<'a> {
    fn read(&self) -> u32 {
        self.read + u32::from(self.current.as_ref().is_some_and(|it| it.content.was_read()))
    }

    fn open(&mut self, email: u64) -> Result<&mut OpenEmail<'a>, ReadFault> {
        let read = self.read();
        let open = match self.current.take().filter(|it| it.content.email.id == email) {
            Some(open) => open,
            None => {
                self.read = read;
                let content = Content::open(self.view, self.place, email, true)?;
                OpenEmail { content, header_in_utf8: None }
            }
        };
        Ok(self.current.insert(open))
    }

    /// For sort keys. It is empty if the body is bad.
    fn header(&mut self, email: u64) -> Result<Bytes, ReadFault> {
        let OpenEmail { content, header_in_utf8 } = self.open(email)?;
        let read = unless_bad(header_in_utf8.take().map_or_else(|| content.header_in_utf8(), Ok))?;
        let header = header_in_utf8.insert(read.clone().unwrap_or_default()).clone();
        self.damaged.extend(read.is_none().then_some(email));
        Ok(header)
    }
}

#[cfg(test)]
#[path = "facts_test.rs"]
mod tests;
