//! Bases: all rows and bodies of one mailbox at one restore point.

use std::collections::HashSet;
use std::sync::Arc;

use mailbox::backup::{RowSum, body_of};
use mailbox::keys::BodyDigest;
use mailbox::view::Row;

use super::message_list::MessageList;
use super::segment::check_key;
use super::{Packer, Sealed, Sealer, number_of};
use crate::text::hex;
use crate::{Error, HEAD, Kind, MailboxEntry, ObjectName, wire};

/// Writes a base. Add the rows, each once and in any order, and then the bodies that [`Self::missing_bodies`] lists.
/// A base needs no other object, and it is finished only if every body was added or declared a gap.
#[derive(Debug)]
pub struct BaseWriter {
    packer: Packer,
    kind: Kind,
    entry: MailboxEntry,
    sum: RowSum,
    list: MessageList,
    gaps: HashSet<BodyDigest>,
}

impl BaseWriter {
    pub(crate) fn new(
        sealer: Arc<Sealer>,
        segment: ObjectName,
        entry: &MailboxEntry,
    ) -> Result<Self, Error> {
        let kind = Kind::Base { mailbox: entry.mailbox, number: number_of(segment)?, part: HEAD };
        let mut packer = Packer::new(sealer, kind);
        packer.index.segment = Some(segment);
        Ok(Self {
            packer,
            kind,
            entry: *entry,
            sum: RowSum::default(),
            list: MessageList::default(),
            gaps: HashSet::new(),
        })
    }

    /// Adds rows. It fails for a row of another mailbox, or one that cannot be decoded.
    pub fn add_rows(&mut self, rows: impl IntoIterator<Item = Row>) -> Result<(), Error> {
        for (key, value) in rows {
            check_key(self.entry.mailbox, &key)?;
            let body = body_of(&key, &value).map_err(|it| Error::Invalid(it.to_string()))?;
            self.list.add(&key, &value, body.map(|body| body.digest));
            self.sum.add(&key, &value);
            self.packer.add_row(self.entry.mailbox, wire::Row { key, value: Some(value) });
        }
        Ok(())
    }

    /// The bodies that the rows reference and that have not been added, each once, in the order of the rows.
    pub fn missing_bodies(&self) -> Vec<BodyDigest> {
        let mut hashes: Vec<BodyDigest> =
            self.list.bodies().filter(|hash| !self.packer.has_body(hash)).collect();
        // Sorted positions take a sixteenth of the memory of a set of the hashes.
        let mut order: Vec<u32> = (0..hashes.len() as u32).collect();
        order.sort_unstable_by_key(|at| (hashes[*at as usize], *at));
        let mut is_first = vec![true; hashes.len()];
        for pair in order.windows(2) {
            is_first[pair[1] as usize] = hashes[pair[0] as usize] != hashes[pair[1] as usize];
        }
        let mut is_first = is_first.into_iter();
        hashes.retain(|_| is_first.next() == Some(true));
        hashes
    }

    /// Adds a whole, uncompressed body. It fails if the body does not have this hash.
    pub fn add_body(&mut self, hash: &BodyDigest, body: &[u8]) -> Result<(), Error> {
        if self.packer.has_body(hash) {
            return Ok(());
        }
        self.packer.add_body(self.entry.mailbox, hash, body)
    }

    /// Declares that a body exists nowhere. Readers get [`Error::UnknownBody`] for it, unless another base has it.
    pub fn add_gap(&mut self, hash: BodyDigest) {
        self.gaps.insert(hash);
    }

    /// Declares the first point whose header is sure to count the gaps. At earlier ones, the base itself shows them.
    pub fn set_gaps_counted_from(&mut self, point: u64) {
        self.packer.index.gaps_counted_from = (!self.gaps.is_empty()).then_some(point);
    }

    /// The parts that are full. They must be uploaded before the head.
    pub fn take_ready(&mut self) -> Vec<Sealed> {
        self.packer.take_ready()
    }

    /// The parts that have not been taken, and last the head. It fails if the rows do not have the entry's digest, or
    /// if a body is missing.
    pub fn finish(mut self) -> Result<Vec<Sealed>, Error> {
        let mailbox = self.entry.mailbox;
        if self.sum.digest() != self.entry.digest {
            let detail =
                format!("the rows of mailbox {mailbox} do not have the digest in its entry");
            return Err(Error::Invalid(detail));
        }
        let is_missing =
            |hash: &BodyDigest| !self.packer.has_body(hash) && !self.gaps.contains(hash);
        if let Some(hash) = self.list.bodies().find(is_missing) {
            return Err(Error::Invalid(format!("mailbox {mailbox} lacks the body {}", hex(&hash))));
        }
        // The list comes last, so the head always has a file with the addresses.
        self.packer.make_blocks();
        for file in self.list.files(mailbox) {
            self.packer.add_file("messages", "json", &file);
        }
        Ok(self.packer.finish(self.kind))
    }
}
