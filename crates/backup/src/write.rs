//! The writers of objects. They compress and encrypt, and do no IO.
//!
//! What does not fit into one object goes ahead in others. Call `take_ready` now and then and upload what it returns,
//! so that memory stays bounded. `finish` returns the remaining objects, and last the one that makes them all count.

mod base;
mod bodies;
mod dag;
mod message_list;
mod packer;
mod segment;

use bytes::Bytes;

pub use self::base::BaseWriter;
pub use self::bodies::{BodyLocation, BodyWriter};
pub use self::dag::DagWriter;
pub(crate) use self::packer::Packer;
pub use self::segment::SegmentWriter;
use crate::index::{INDEX_MEMBER, Index};
use crate::name::LAST_NUMBER;
use crate::{Error, FORMAT, Key, Kind, ObjectName, archive};

/// An object is closed before its members exceed this size, unless one message does, so one request can upload it.
pub const OBJECT_BYTES: u64 = 64 << 20;

/// An encrypted object that is ready for [`crate::Repository::put`]. It may be saved and sent any number of times.
#[derive(Clone, PartialEq, Eq)]
pub struct Sealed {
    /// Its name.
    pub name: ObjectName,
    /// Its content.
    pub bytes: Bytes,
}

impl std::fmt::Debug for Sealed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} ({} bytes)", self.name, self.bytes.len())
    }
}

/// What every writer needs to know about its repository.
#[derive(Debug, Clone)]
pub(crate) struct Sealer {
    pub key: Key,
    pub repository: String,
    pub object_bytes: u64,
}

impl Sealer {
    /// Makes an object from an index and the members that follow it.
    pub fn seal(&self, kind: Kind, mut index: Index, mut members: Vec<u8>) -> Sealed {
        archive::close(&mut members);
        index.format = FORMAT;
        index.repository.clone_from(&self.repository);
        index.name = kind.to_string();
        index.length = members.len() as u64;
        index.blake3 = blake3::hash(&members).to_string();
        let index = serde_json::to_vec(&index).expect("an index has no map");
        self.seal_raw(kind, &index, &members)
    }

    /// The same for an index that is already JSON.
    pub fn seal_raw(&self, kind: Kind, index: &[u8], members: &[u8]) -> Sealed {
        let index = archive::compress(index);
        let mut start = Vec::new();
        archive::append(&mut start, INDEX_MEMBER, &index);
        let name = ObjectName::sign(&self.key, kind, &index);
        Sealed { name, bytes: archive::encrypt(&self.key, [&start, members]) }
    }
}

/// The number of the point that a segment's name stands for.
fn number_of(segment: ObjectName) -> Result<u64, Error> {
    match segment.kind {
        Kind::Segment { number, .. } if number < LAST_NUMBER => Ok(number),
        _ => Err(Error::Invalid(format!("{segment} is not a segment that can be continued"))),
    }
}
