//! The bytes of one message, read only as far as they are asked for, and with CRLF where that is wanted.

use std::ops::Range;

use bytes::Bytes;
use dag_api::mailbox::v1::BodyPart;
use dag_node::store::machine::{ReadFault, View};
use mailbox::query::{self, Email};

use super::fetch::{damaged, read_body, read_stretch};
use super::{Place, parse};

pub(super) struct Content<'a> {
    view: View<'a>,
    pub email: Email,
    /// CRs that have to be added; none: not known before all is read.
    missing: Option<u64>,
    whole: Option<Bytes>,
    tree: Option<BodyPart>,
}

impl<'a> Content<'a> {
    pub fn open(view: View<'a>, place: Place, email: u64, crlf: bool) -> Result<Self, ReadFault> {
        let email = query::get_email(&view, place.mailbox, email)?
            .ok_or_else(|| damaged("a message record is missing"))?;
        let missing = if crlf { parse::bare_line_feeds(&email) } else { Some(0) };
        Ok(Self { view, email, missing, whole: None, tree: None })
    }

    pub fn size(&mut self) -> Result<u64, ReadFault> {
        match self.missing {
            Some(missing) => Ok(self.email.size + missing),
            None => Ok(self.whole()?.len() as u64),
        }
    }

    pub fn whole(&mut self) -> Result<Bytes, ReadFault> {
        if self.whole.is_none() {
            let stored =
                read_body(self.view, &self.email, &query::body_rows(&self.view, &self.email)?)?;
            self.missing.get_or_insert_with(|| mail_mime::bare_line_feeds(&stored) as u64);
            self.whole = Some(self.mended(stored));
        }
        Ok(self.whole.clone().unwrap_or_default())
    }

    pub fn header(&mut self) -> Result<Bytes, ReadFault> {
        if let Some(stored) = parse::structure(&self.email).filter(|_| self.whole.is_none()) {
            return Ok(self.mended(self.stored(0..stored.body_offset)?));
        }
        let end = self.tree()?.body_offset;
        self.range(0..end)
    }

    pub fn tree(&mut self) -> Result<&BodyPart, ReadFault> {
        let is_as_stored = self.size()? == self.email.size;
        let known = self
            .tree
            .take()
            .or_else(|| parse::structure(&self.email).filter(|it| is_as_stored && !it.truncated));
        let tree = match known {
            Some(tree) => tree,
            None => mail_mime::structure(&self.whole()?),
        };
        Ok(self.tree.insert(tree))
    }

    /// Bytes within [`Self::size`].
    pub fn range(&mut self, range: Range<u64>) -> Result<Bytes, ReadFault> {
        if self.whole.is_none() && self.missing == Some(0) && range != (0..self.email.size) {
            return self.stored(range);
        }
        Ok(part_of(&self.whole()?, range))
    }

    fn stored(&self, range: Range<u64>) -> Result<Bytes, ReadFault> {
        read_stretch(self.view, &query::body_rows(&self.view, &self.email)?, range)
    }

    fn mended(&self, stored: Bytes) -> Bytes {
        if self.missing == Some(0) { stored } else { mail_mime::to_crlf(&stored).into() }
    }
}

/// Some bytes that do not keep the others in memory.
pub(super) fn part_of(bytes: &Bytes, range: Range<u64>) -> Bytes {
    let part = &bytes[range.start as usize..range.end as usize];
    if part.len() == bytes.len() { bytes.clone() } else { Bytes::copy_from_slice(part) }
}
