//! Reads the summaries of one mailbox. Whenever a method returns none, the caller reads the message instead.

use std::ops::RangeInclusive;

use dag_api::mailbox::v1::{BodyPart, SortKey};
use dag_types::MailboxId;
use mail_index::summary::{Column, Lookup, Segment};
use mail_index::{Fault, Source};
use prost::Message as _;

use super::{ADDRESS_COLUMNS, CODEC, FieldChoice, Numbers};
use crate::store::index::{CopyIndex, SegmentFile};
use crate::store::machine::{ReadFault, View};

/// The summary segments that are valid for one view. Reading is fastest if the email ids ascend.
pub struct Summaries<S = SegmentFile> {
    segments: Vec<OpenSegment<S>>,
    report: fn(&S, &Fault),
}

struct OpenSegment<S> {
    emails: RangeInclusive<u64>,
    file: S,
    lookup: Lookup<S>,
    has_failed: bool,
}

impl Summaries {
    /// Opens the segments. Without an index there are none.
    pub fn open(
        index: Option<&CopyIndex>,
        view: View<'_>,
        mailbox: MailboxId,
    ) -> Result<Self, ReadFault> {
        Self::open_range(index, view, mailbox, 0..=u64::MAX)
    }

    /// Opens only those that can have these emails.
    pub fn open_range(
        index: Option<&CopyIndex>,
        view: View<'_>,
        mailbox: MailboxId,
        emails: RangeInclusive<u64>,
    ) -> Result<Self, ReadFault> {
        let segments = index.map(|index| index.segments(view, mailbox, emails)).transpose()?;
        Ok(Self::new(segments.unwrap_or_default(), |file, fault| file.report_damage(fault)))
    }
}

impl<S: Source + Clone> Summaries<S> {
    /// The segments must ascend. `report` is called once for each that turns out to be unreadable.
    pub fn new(segments: Vec<Segment<S>>, report: fn(&S, &Fault)) -> Self {
        let open = |segment: Segment<S>| OpenSegment {
            emails: segment.header().first..=segment.header().last,
            file: segment.source().clone(),
            lookup: Lookup::new(segment, CODEC),
            has_failed: false,
        };
        Self { segments: segments.into_iter().map(open).collect(), report }
    }

    /// Whether a segment covers the email. This reads nothing.
    pub fn covers(&self, email: u64) -> bool {
        self.position(email).is_some()
    }

    /// The dates and the size.
    pub fn numbers(&mut self, email: u64) -> Option<Numbers> {
        Numbers::decode(self.value(email, Column::Numbers)?)
    }

    /// The base subject, and whether it marks a reply.
    pub fn subject(&mut self, email: u64) -> Option<(&[u8], bool)> {
        let (mark, base) = self.value(email, Column::Subject)?.split_first()?;
        Some((base, *mark == 1))
    }

    /// See [`mail_mime::order::address_key`].
    pub fn address_key(&mut self, email: u64, key: SortKey) -> Option<&[u8]> {
        let (_, column) = ADDRESS_COLUMNS.into_iter().find(|(known, _)| *known == key)?;
        self.value(email, column)
    }

    /// See [`mail_mime::order::linking_ids`].
    pub fn linking_ids(&mut self, email: u64) -> Option<&[u8]> {
        self.value(email, Column::Links)
    }

    /// A header that has all the chosen fields of the message, in their order, and possibly others.
    pub fn fields(&mut self, email: u64, choice: &FieldChoice) -> Option<&[u8]> {
        if !choice.is_all_kept() && choice.has_any_of(self.value(email, Column::OtherNames)?) {
            return None;
        }
        let differs = choice.in_utf8 && !self.value(email, Column::FieldsInUtf8)?.is_empty();
        self.value(email, if differs { Column::FieldsInUtf8 } else { Column::Fields })
    }

    /// The result of [`super::described_parts`].
    pub fn parts(&mut self, email: u64) -> Option<BodyPart> {
        BodyPart::decode(self.encoded_parts(email)?).ok()
    }

    /// The same as it is stored.
    pub fn encoded_parts(&mut self, email: u64) -> Option<&[u8]> {
        self.value(email, Column::Structure)
    }

    fn position(&self, email: u64) -> Option<usize> {
        let position = self.segments.partition_point(|it| *it.emails.end() < email);
        let segment = self.segments.get(position)?;
        (segment.emails.contains(&email) && !segment.has_failed).then_some(position)
    }

    fn value(&mut self, email: u64, column: Column) -> Option<&[u8]> {
        let position = self.position(email)?;
        let OpenSegment { file, lookup, has_failed, .. } = &mut self.segments[position];
        match lookup.value(email, column) {
            Ok(value) => value,
            Err(fault) => {
                *has_failed = true;
                (self.report)(file, &fault);
                None
            }
        }
    }
}
