//! Objects that hold only bodies.

use std::collections::BTreeMap;
use std::sync::Arc;

use mailbox::keys::BodyDigest;

use super::{Sealed, Sealer};
use crate::index::Index;
use crate::text::hex;
use crate::{Error, Kind, ObjectName, archive};

/// Where a body is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BodyLocation {
    /// The object.
    pub object: ObjectName,
    /// Where the body starts, counted from the end of the object's index.
    pub offset: u64,
    /// Its compressed length.
    pub length: u32,
    /// Its own length.
    pub size: u32,
}

/// Writes one object under `bodies/`, independently of any segment. A segment refers to its bodies with
/// [`SegmentWriter::add_location`](crate::SegmentWriter::add_location), so a retry or a later round can reuse them.
#[derive(Debug)]
pub struct BodyWriter {
    sealer: Arc<Sealer>,
    number: u64,
    members: Vec<u8>,
    /// The offset, the length and the size of each body.
    places: BTreeMap<BodyDigest, (u64, u32, u32)>,
}

impl BodyWriter {
    pub(crate) fn new(sealer: Arc<Sealer>, number: u64) -> Self {
        Self { sealer, number, members: Vec::new(), places: BTreeMap::new() }
    }

    /// Adds a whole, uncompressed body. It fails if the body does not have this hash.
    pub fn add(&mut self, hash: &BodyDigest, body: &[u8]) -> Result<(), Error> {
        if !self.has(hash) {
            let stored = compress_body(hash, body)?;
            let offset = archive::append(&mut self.members, &member_name(hash), &stored);
            self.places.insert(*hash, (offset, stored.len() as u32, body.len() as u32));
        }
        Ok(())
    }

    /// Whether this body has been added.
    pub fn has(&self, hash: &BodyDigest) -> bool {
        self.places.contains_key(hash)
    }

    /// The size of the object so far; 0 if it has no body.
    pub fn bytes(&self) -> u64 {
        self.members.len() as u64
    }

    /// Whether the object should be finished before another body is added.
    pub fn is_full(&self) -> bool {
        self.bytes() >= self.sealer.object_bytes
    }

    /// The object, and the location that each body has once it is uploaded.
    pub fn finish(self) -> (Sealed, Vec<(BodyDigest, BodyLocation)>) {
        let kind = Kind::Bodies { number: self.number };
        let sealed = self.sealer.seal(kind, Index::default(), self.members);
        let object = sealed.name;
        let locate =
            |(hash, (offset, length, size))| (hash, BodyLocation { object, offset, length, size });
        (sealed, self.places.into_iter().map(locate).collect())
    }
}

pub(super) fn member_name(hash: &BodyDigest) -> String {
    format!("{}.eml.zst", hex(hash))
}

/// Every body passes through here, so none is stored under a wrong hash.
pub(super) fn compress_body(hash: &BodyDigest, body: &[u8]) -> Result<Vec<u8>, Error> {
    if body.len() as u64 > archive::MEMBER_BYTES / 2 {
        return Err(Error::Invalid(format!("the body {} is larger than 128 MiB", hex(hash))));
    }
    if blake3::hash(body) != *hash {
        return Err(Error::Invalid(format!("the body {} does not have that hash", hex(hash))));
    }
    Ok(archive::compress(body))
}
