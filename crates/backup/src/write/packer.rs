//! Distributes members over objects of a bounded size, and builds the index that lists them.

use std::collections::{BTreeMap, HashMap};
use std::mem;
use std::sync::Arc;

use bytes::Bytes;
use mailbox::keys::BodyDigest;
use prost::Message as _;

use super::bodies::{compress_body, member_name};
use super::{BodyLocation, Sealed, Sealer};
use crate::index::{Block, Carrier, Index, Member};
use crate::wire::{self, Catalog, Piece};
use crate::{Error, Kind, MailboxRef, ObjectName, archive};

/// A block is closed at this size. Compressed, it is then about as long as the least that age can decrypt.
const BLOCK_BYTES: usize = 128 << 10;
/// A mailbox's data, and a catalog, are split at this size.
const PIECE_BYTES: usize = 1 << 20;
/// This much is collected and sorted by mailbox before blocks are made, so that each mailbox is in few of them.
const PENDING_BYTES: usize = 16 << 20;

#[derive(Debug)]
pub(crate) struct Packer {
    sealer: Arc<Sealer>,
    /// The kind of the head, from which the kinds of the other parts follow.
    kind: Kind,
    /// The index of the head.
    pub index: Index,
    /// The members of the open object, and its position in [`Index::objects`].
    members: Vec<u8>,
    open: usize,
    /// The positions of the objects that other writers made.
    foreign: HashMap<ObjectName, u32>,
    parts: u32,
    files: u32,
    ready: Vec<Sealed>,
    /// The bodies that this packer has stored: the object's position, the offset, the length and the size. A hash map
    /// of a million would need three times the memory while it grows.
    stored: BTreeMap<BodyDigest, [u32; 4]>,
    /// Encoded pieces that are in no block yet.
    pending: BTreeMap<MailboxRef, Vec<Vec<u8>>>,
    pending_bytes: usize,
}

impl Packer {
    pub fn new(sealer: Arc<Sealer>, kind: Kind) -> Self {
        Self {
            sealer,
            kind,
            index: Index { objects: vec![Carrier(None)], ..Index::default() },
            members: Vec::new(),
            open: 0,
            foreign: HashMap::new(),
            parts: 0,
            files: 0,
            ready: Vec::new(),
            stored: BTreeMap::new(),
            pending: BTreeMap::new(),
            pending_bytes: 0,
        }
    }

    pub fn take_ready(&mut self) -> Vec<Sealed> {
        mem::take(&mut self.ready)
    }

    pub fn add_row(&mut self, mailbox: MailboxRef, row: wire::Row) {
        self.add(mailbox, &Piece { rows: vec![row], ..Piece::default() });
    }

    pub fn add_step(&mut self, mailbox: MailboxRef, step: wire::Step) {
        self.add(mailbox, &Piece { steps: vec![step], ..Piece::default() });
    }

    /// Stores a body unless this packer has it already, and records its location for the mailbox.
    pub fn add_body(
        &mut self,
        mailbox: MailboxRef,
        hash: &BodyDigest,
        body: &[u8],
    ) -> Result<(), Error> {
        if !self.stored.contains_key(hash) {
            let stored = compress_body(hash, body)?;
            let offset = self.append(&member_name(hash), &stored);
            let (object, length, size) = (self.open as u32, stored.len() as u32, body.len() as u32);
            // A member starts below the size at which an object is closed.
            self.stored.insert(*hash, [object, offset as u32, length, size]);
        }
        self.share_body(mailbox, hash);
        Ok(())
    }

    /// Records the location of a body that this packer has stored. Returns false if it has not.
    pub fn share_body(&mut self, mailbox: MailboxRef, hash: &BodyDigest) -> bool {
        let Some(&[object, offset, length, size]) = self.stored.get(hash) else { return false };
        let (hash, offset) = (Bytes::copy_from_slice(hash), offset.into());
        let body = wire::Body { hash, object, offset, length, size };
        self.add(mailbox, &Piece { bodies: vec![body], ..Piece::default() });
        true
    }

    pub fn has_body(&self, hash: &BodyDigest) -> bool {
        self.stored.contains_key(hash)
    }

    /// Records the location of a body that another writer has stored.
    pub fn add_location(&mut self, mailbox: MailboxRef, hash: &BodyDigest, at: &BodyLocation) {
        let object = *self.foreign.entry(at.object).or_insert_with(|| {
            self.index.objects.push(Carrier(Some(at.object)));
            self.index.objects.len() as u32 - 1
        });
        let hash = Bytes::copy_from_slice(hash);
        let body = wire::Body { hash, object, offset: at.offset, length: at.length, size: at.size };
        self.add(mailbox, &Piece { bodies: vec![body], ..Piece::default() });
    }

    fn add(&mut self, mailbox: MailboxRef, piece: &Piece) {
        let pieces = self.pending.entry(mailbox).or_default();
        let encoded = piece.encode_to_vec();
        self.pending_bytes += encoded.len();
        match pieces.last_mut().filter(|last| last.len() < PIECE_BYTES) {
            Some(last) => last.extend_from_slice(&encoded),
            None => pieces.push(encoded),
        }
        if self.pending_bytes >= PENDING_BYTES {
            self.make_blocks();
        }
    }

    /// Stores all rows and locations that have been added so far.
    pub fn make_blocks(&mut self) {
        let (mut block, mut mailboxes, mut bytes) = (wire::Block::default(), Vec::new(), 0);
        self.pending_bytes = 0;
        for (mailbox, pieces) in mem::take(&mut self.pending) {
            for piece in pieces {
                bytes += piece.len();
                let id = wire::mailbox_bytes(mailbox);
                block.sections.push(wire::Section { mailbox: id, piece: piece.into() });
                mailboxes.push(mailbox);
                if bytes >= BLOCK_BYTES {
                    self.add_block(&mem::take(&mut block), mem::take(&mut mailboxes));
                    bytes = 0;
                }
            }
        }
        if !mailboxes.is_empty() {
            self.add_block(&block, mailboxes);
        }
    }

    fn add_block(&mut self, block: &wire::Block, mailboxes: Vec<MailboxRef>) {
        let member = self.add_file("rows", "pb", &block.encode_to_vec());
        self.index.blocks.push(Block { member, mailboxes });
    }

    /// Stores a catalog. A reader applies catalogs in the order in which they were added.
    pub fn add_catalog(&mut self, catalog: Catalog) {
        self.index.fresh |= catalog.is_fresh;
        let (mut records, mut part) = (catalog.into_records().peekable(), Vec::new());
        while let Some(record) = records.next() {
            part.extend_from_slice(&record);
            if part.len() >= PIECE_BYTES || records.peek().is_none() {
                let member = self.add_file("catalog", "pb", &mem::take(&mut part));
                self.index.catalog.push(member);
            }
        }
    }

    /// Stores a member under a name that no other part of this object has.
    pub fn add_file(&mut self, stem: &str, extension: &str, content: &[u8]) -> Member {
        self.files += 1;
        let stored = archive::compress(content);
        let offset = self.append(&format!("{stem}-{:04}.{extension}.zst", self.files), &stored);
        Member {
            object: self.open as u32,
            offset,
            length: stored.len() as u32,
            size: content.len() as u32,
            blake3: blake3::hash(&stored).to_string(),
        }
    }

    fn append(&mut self, name: &str, stored: &[u8]) -> u64 {
        let end = self.members.len() as u64 + archive::room(stored.len() as u64);
        if end > self.sealer.object_bytes && !self.members.is_empty() {
            self.parts += 1;
            let members = mem::take(&mut self.members);
            let part = self.sealer.seal(self.kind.ahead(self.parts), Index::default(), members);
            self.index.objects[self.open] = Carrier(Some(part.name));
            self.ready.push(part);
            self.open = self.index.objects.len();
            self.index.objects.push(Carrier(None));
        }
        archive::append(&mut self.members, name, stored)
    }

    /// The objects that have not been taken, and last the head.
    pub fn finish(mut self, kind: Kind) -> Vec<Sealed> {
        self.make_blocks();
        self.ready.push(self.sealer.seal(kind, self.index, self.members));
        self.ready
    }
}
