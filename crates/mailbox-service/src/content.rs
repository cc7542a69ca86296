//! The bytes of one message, read only as far as they are asked for, and with CRLF where that is wanted.

use std::cell::OnceCell;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use dag_api::mailbox::v1::BodyPart;
use dag_node::store::bodies::{damaged, read_body, read_stretch, unless_bad};
use dag_node::store::machine::{ReadFault, View};
use dag_node::store::{parsed, summary};
use mail_mime::limits::{HEADER_BYTES, LOOK_AHEAD_BYTES};
use mail_mime::{Conversion, UnknownEncoding};
use mailbox::query::{self, Email};
use prost::Message as _;

use super::layout::{Layout, SMALL_BYTES};
use super::{Place, parse};

/// A larger tree of parts is not kept beyond the call.
const KEPT_TREE_BYTES: usize = 128 << 10;

pub(super) struct Content<'a> {
    view: View<'a>,
    pub email: Email,
    /// Whether line ends may have to be converted.
    is_converted: bool,
    layout: Arc<Layout>,
    /// All of it as it is stored, once that has been read.
    stored: Option<Bytes>,
    /// All of a small message without binary parts, once that has been converted.
    converted: Option<Bytes>,
    added_returns: OnceCell<Option<u64>>,
    tree: Option<Arc<BodyPart>>,
    was_read: bool,
}

impl<'a> Content<'a> {
    pub fn open(view: View<'a>, place: Place, email: u64, crlf: bool) -> Result<Self, ReadFault> {
        let email = query::get_email(&view, place.mailbox, email)?
            .ok_or_else(|| damaged("a message record is missing"))?;
        Ok(Self::of(view, email, crlf))
    }

    pub fn of(view: View<'a>, email: Email, crlf: bool) -> Self {
        let is_converted = crlf && parse::bare_line_feeds(&email) != Some(0);
        let layout = Layout::of(&email, is_converted);
        Self {
            view,
            email,
            is_converted,
            layout,
            stored: None,
            converted: None,
            added_returns: OnceCell::new(),
            tree: None,
            was_read: false,
        }
    }

    #[cfg(test)]
    pub fn with_stored(self, stored: Bytes) -> Self {
        Self { stored: Some(stored), ..self }
    }

    /// Whether any byte of the body has been needed.
    pub fn was_read(&self) -> bool {
        self.was_read
    }

    /// The size, if the record shows it.
    pub fn recorded_size(&self) -> Option<u64> {
        let added = if self.is_converted { self.added_returns()? } else { 0 };
        Some(self.email.size + added)
    }

    pub fn size(&mut self) -> Result<u64, ReadFault> {
        match self.recorded_size() {
            Some(size) => Ok(size),
            None => Ok(self.line_ends()?.size()),
        }
    }

    pub fn whole(&mut self) -> Result<Bytes, ReadFault> {
        let stored = self.all_stored()?;
        if !self.is_converted {
            return Ok(stored);
        }
        let size = self.size()?;
        if size == self.email.size { Ok(stored) } else { self.range(0..size) }
    }

    pub fn header(&mut self) -> Result<Bytes, ReadFault> {
        let length = self.stored_header_length()?;
        let header = self.stored(0..length)?;
        Ok(if self.is_converted { mail_mime::to_crlf(&header).into() } else { header })
    }

    /// The header with undeclared 8-bit text converted, as the envelope reads it.
    pub fn header_in_utf8(&mut self) -> Result<Bytes, ReadFault> {
        let header = self.header()?;
        if str::from_utf8(&header).is_ok() {
            return Ok(header);
        }
        let length = self.stored_header_length()?;
        let near = self.stored_with_look_ahead(length)?;
        let header = mail_mime::header_in_utf8(&near, length as usize);
        Ok(if self.is_converted { mail_mime::to_crlf(&header) } else { header.into_owned() }.into())
    }

    /// Replaces an envelope that an earlier release may have misread. A damaged message keeps its stored one.
    pub fn correct_envelope(&mut self) -> Result<(), ReadFault> {
        if parse::is_envelope_doubtful(&self.email) {
            let length = self.stored_header_length().map(|it| it.min(HEADER_BYTES as u64));
            let header = length.and_then(|length| self.stored_with_look_ahead(length));
            if let Some(header) = unless_bad(header)? {
                self.email.envelope = mail_mime::envelope(&header).encode_to_vec().into();
            }
        }
        Ok(())
    }

    /// Replaces a tree and a preview that an earlier release has misread. A damaged message keeps its stored ones.
    pub fn correct_structure(&mut self) -> Result<(), ReadFault> {
        let Some(tree) = unless_bad(self.confirmed_structure())? else { return Ok(()) };
        if (tree.is_none() || parse::is_preview_doubtful(&self.email))
            && let Some(stored) = unless_bad(self.all_stored())?
        {
            let parsed = mail_mime::parse(&stored);
            self.email.body_structure = parsed.body.encode_to_vec().into();
            self.email.preview = parsed.preview;
        }
        Ok(())
    }

    fn confirmed_structure(&mut self) -> Result<Option<BodyPart>, ReadFault> {
        if parsed::is_current(&self.email) {
            return Ok(parse::structure(&self.email));
        }
        if self.is_small() {
            self.all_stored()?;
        }
        parsed::confirmed_structure(&self.email.clone(), &mut |range| self.stored(range))
    }

    /// Fails unless all of the body can be read.
    pub fn check_whole(&mut self) -> Result<(), ReadFault> {
        self.all_stored().map(drop)
    }

    pub fn tree(&mut self) -> Result<Arc<BodyPart>, ReadFault> {
        if let Some(tree) = &self.tree {
            return Ok(tree.clone());
        }
        let is_as_stored = self.size()? == self.email.size;
        let stored = if is_as_stored { self.confirmed_structure()? } else { None };
        let tree = match stored.filter(|it| !it.truncated) {
            Some(tree) => Arc::new(tree),
            None => {
                let layout = self.layout.clone();
                let tree = layout.tree.get(|| self.whole().map(|it| mail_mime::structure(&it)))?;
                if tree.encoded_len() > KEPT_TREE_BYTES {
                    layout.tree.forget();
                }
                tree
            }
        };
        Ok(self.tree.insert(tree).clone())
    }

    /// The tree with the header fields of embedded messages.
    pub fn described_parts(&mut self) -> Result<BodyPart, ReadFault> {
        let tree = self.take_tree()?;
        summary::described_parts(tree, &mut |range| self.range(range))
    }

    /// The tree for a caller that changes it. It is copied only if a layout keeps it.
    fn take_tree(&mut self) -> Result<BodyPart, ReadFault> {
        let tree = self.tree()?;
        self.tree = None;
        if self.is_small() {
            self.layout.tree.forget();
        }
        Ok(Arc::unwrap_or_clone(tree))
    }

    /// Bytes within [`Self::size`].
    pub fn range(&mut self, range: Range<u64>) -> Result<Bytes, ReadFault> {
        if !self.is_converted {
            return self.stored(range);
        }
        if self.converted.is_none() && self.is_small() && self.added_returns().is_some() {
            self.converted = Some(mail_mime::to_crlf(&self.all_stored()?).into());
        }
        if let Some(converted) = &self.converted {
            return Ok(part_of(converted, range));
        }
        Ok(self.line_ends()?.read(range, |source| self.stored(source))?.into())
    }

    /// The decoded size of a part's body, and the stretch of the decoded bytes that `within` chooses.
    pub fn decoded(
        &mut self,
        encoding: &str,
        body: Range<u64>,
        within: impl FnOnce(Range<u64>) -> Range<u64>,
    ) -> Result<Result<(u64, Bytes), UnknownEncoding>, ReadFault> {
        if self.is_small() {
            let decoded = mail_mime::decode(encoding, &self.range(body)?).map(Bytes::from);
            let size_and_stretch =
                |all: Bytes| (all.len() as u64, part_of(&all, within(0..all.len() as u64)));
            return Ok(decoded.map(size_and_stretch));
        }
        if let Err(unknown) = Conversion::decoding(encoding, &[]) {
            return Ok(Err(unknown));
        }
        let decoding = self.layout.decoding(&body).get(|| {
            let decoding = Conversion::decoding(encoding, &self.range(body.clone())?);
            Ok::<_, ReadFault>(decoding.expect("the encoding is known"))
        })?;
        let source = |it: Range<u64>| self.range(body.start + it.start..body.start + it.end);
        let bytes = decoding.read(within(0..decoding.size()), source)?;
        Ok(Ok((decoding.size(), bytes.into())))
    }

    /// A small message is converted in one pass, because no layout is kept for it.
    fn is_small(&self) -> bool {
        self.email.size <= SMALL_BYTES
    }

    /// How many CRs the conversion adds, if the stored record shows that it treats all bytes as text.
    fn added_returns(&self) -> Option<u64> {
        *self.added_returns.get_or_init(|| parsed::added_returns(&self.email))
    }

    fn line_ends(&mut self) -> Result<Arc<Conversion>, ReadFault> {
        let layout = self.layout.clone();
        layout.line_ends.get(|| self.all_stored().map(|it| Conversion::to_crlf(&it)))
    }

    fn stored_header_length(&mut self) -> Result<u64, ReadFault> {
        Ok(match parse::structure(&self.email) {
            Some(tree) => tree.body_offset,
            None => mail_mime::structure(&self.all_stored()?).body_offset,
        })
    }

    fn stored_with_look_ahead(&mut self, length: u64) -> Result<Bytes, ReadFault> {
        self.stored(0..self.email.size.min(length + LOOK_AHEAD_BYTES as u64))
    }

    fn all_stored(&mut self) -> Result<Bytes, ReadFault> {
        self.was_read = true;
        if self.stored.is_none() {
            let rows = query::body_rows(&self.view, &self.email)?;
            self.stored = Some(read_body(self.view, &rows, self.email.crc32)?);
        }
        Ok(self.stored.clone().unwrap_or_default())
    }

    fn stored(&mut self, range: Range<u64>) -> Result<Bytes, ReadFault> {
        self.was_read = true;
        if self.stored.is_some() || range == (0..self.email.size) {
            return Ok(part_of(&self.all_stored()?, range));
        }
        read_stretch(self.view, &query::body_rows(&self.view, &self.email)?, range)
    }
}

/// Some bytes that do not keep the others in memory.
pub(super) fn part_of(bytes: &Bytes, range: Range<u64>) -> Bytes {
    let part = &bytes[range.start as usize..range.end as usize];
    if part.len() == bytes.len() { bytes.clone() } else { Bytes::copy_from_slice(part) }
}
