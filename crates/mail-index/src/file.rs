//! The frame of a segment file: a header, checksummed blocks, and a directory that describes the blocks.
//!
//! ```text
//! header | block | block | ... | directory | length of the directory
//! ```
//!
//! Each of these parts ends with a checksum. The checksums depend on the header and on the offset, so a block
//! that is intact but belongs elsewhere is detected too.

use alloc::string::String;
use alloc::vec::Vec;

use dag_types::MailboxId;
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The bytes that a block occupies in addition to its content.
pub const CHECKSUM_BYTES: usize = 8;
/// The offset of the first block.
pub const FIRST_BLOCK: u64 = (HEADER_BYTES + CHECKSUM_BYTES) as u64;
/// The largest content of a block. It bounds what a damaged length can make a reader allocate.
pub const BLOCK_BYTES_MAX: usize = 4 << 20;

const HEADER_BYTES: usize = 60;
const TRAILER_BYTES: usize = 4;

/// Names the kind of a file and the version of its format.
pub type Magic = [u8; 8];

/// Why a segment could not be read or written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// The file is cut or corrupt. It must be deleted and built again.
    #[error("the index file is damaged: {0}")]
    Damaged(&'static str),
    /// The file is intact, but another release wrote it. It must be deleted and built again.
    #[error("the index file has the format of another release")]
    OtherFormat,
    /// The caller asked for a segment that cannot exist.
    #[error("the index file cannot be written: {0}")]
    Invalid(&'static str),
    /// A [`Source`] or [`Sink`] failed.
    #[error("the index file could not be accessed: {0}")]
    Io(String),
    /// A [`Source`] or [`Sink`] ended the work, for example at a deadline. The file may be intact.
    #[error("the work on the index file was stopped")]
    Stopped,
}

/// A file that can be read in ranges.
pub trait Source {
    /// The length of the file.
    fn size(&self) -> u64;
    /// Fills the whole buffer. The range always lies within [`Source::size`].
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), Fault>;
}

impl Source for Vec<u8> {
    fn size(&self) -> u64 {
        self.len() as u64
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), Fault> {
        let bytes = self.get(offset as usize..).and_then(|rest| rest.get(..buffer.len()));
        buffer.copy_from_slice(bytes.ok_or(Fault::Damaged("it ends early"))?);
        Ok(())
    }
}

impl<S: Source + ?Sized> Source for &S {
    fn size(&self) -> u64 {
        (**self).size()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<(), Fault> {
        (**self).read_at(buffer, offset)
    }
}

/// A file that is written from its beginning to its end.
pub trait Sink {
    /// Appends the bytes. [`Writer`] passes them in large pieces.
    fn write(&mut self, bytes: &[u8]) -> Result<(), Fault>;
}

impl Sink for Vec<u8> {
    fn write(&mut self, bytes: &[u8]) -> Result<(), Fault> {
        self.extend_from_slice(bytes);
        Ok(())
    }
}

/// What a segment was made from. The caller compares it with the mailbox before it uses the segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Header {
    /// The mailbox of the emails.
    pub mailbox: MailboxId,
    /// Changes whenever the same range can contain other emails, such as after a move of the mailbox.
    pub incarnation: u64,
    /// The version of the rule that produced the content, including the Unicode version.
    pub rule: u32,
    /// The log index of the view that was read. An older view can have emails that the segment lacks.
    pub position: u64,
    /// The first email id of the covered range.
    pub first: u64,
    /// The last email id of the covered range.
    pub last: u64,
}

impl Header {
    /// The header of the segment that replaces these, which must cover adjacent ranges in ascending order.
    pub fn merged(headers: impl IntoIterator<Item = Self>, position: u64) -> Result<Self, Fault> {
        let mut headers = headers.into_iter();
        let mut merged = headers.next().ok_or(Fault::Invalid("there is nothing to merge"))?;
        merged.position = merged.position.max(position);
        for next in headers {
            let origin = |header: &Self| (header.mailbox, header.incarnation, header.rule);
            if origin(&next) != origin(&merged) || merged.last.checked_add(1) != Some(next.first) {
                return Err(Fault::Invalid("the merged segments do not continue each other"));
            }
            (merged.last, merged.position) = (next.last, merged.position.max(next.position));
        }
        Ok(merged)
    }

    fn encode(&self, magic: Magic) -> Vec<u8> {
        let numbers =
            [self.incarnation, self.position, self.first, self.last].map(u64::to_le_bytes);
        [&magic[..], &self.mailbox.0[..], &self.rule.to_le_bytes()[..], numbers.as_flattened()]
            .concat()
    }

    fn decode(bytes: &[u8], magic: Magic) -> Result<Self, Fault> {
        let mut cursor = Cursor(bytes);
        if cursor.array()? != magic {
            return Err(Fault::OtherFormat);
        }
        let header = Self {
            mailbox: MailboxId(cursor.array()?),
            rule: u32::from_le_bytes(cursor.array()?),
            incarnation: u64::from_le_bytes(cursor.array()?),
            position: u64::from_le_bytes(cursor.array()?),
            first: u64::from_le_bytes(cursor.array()?),
            last: u64::from_le_bytes(cursor.array()?),
        };
        if header.first > header.last {
            return Err(Fault::Damaged("its range of emails is empty"));
        }
        Ok(header)
    }
}

/// Writes the frame of a segment file.
pub struct Writer<'a> {
    sink: &'a mut dyn Sink,
    pending: Vec<u8>,
    offset: u64,
    seed: u64,
}

impl<'a> Writer<'a> {
    const PIECE_BYTES: usize = 256 << 10;

    /// Starts a file.
    pub fn new(sink: &'a mut dyn Sink, magic: Magic, header: &Header) -> Result<Self, Fault> {
        if header.first > header.last {
            return Err(Fault::Invalid("its range of emails is empty"));
        }
        let header = header.encode(magic);
        let mut writer = Self { sink, pending: Vec::new(), offset: 0, seed: 0 };
        writer.block(&header)?;
        writer.seed = xxh3_64_with_seed(&header, 0);
        Ok(writer)
    }

    /// Appends a block and returns its offset.
    pub fn block(&mut self, content: &[u8]) -> Result<u64, Fault> {
        if content.len() > BLOCK_BYTES_MAX {
            return Err(Fault::Invalid("a block is too large"));
        }
        if self.pending.len() >= Self::PIECE_BYTES {
            self.sink.write(&self.pending)?;
            self.pending.clear();
        }
        let offset = self.offset;
        self.pending.extend_from_slice(content);
        self.pending.extend_from_slice(&checksum(content, self.seed, offset));
        self.offset += (content.len() + CHECKSUM_BYTES) as u64;
        Ok(offset)
    }

    /// Ends the file with its directory, and returns the size of the file.
    pub fn finish(mut self, directory: &[u8]) -> Result<u64, Fault> {
        self.block(directory)?;
        self.block(&(directory.len() as u32).to_le_bytes())?;
        self.sink.write(&self.pending)?;
        Ok(self.offset)
    }
}

/// Reads the blocks of a segment file, and returns only what matches its checksum.
pub struct Reader<S> {
    source: S,
    header: Header,
    seed: u64,
}

impl<S: Source> Reader<S> {
    /// Reads the header.
    pub fn open(source: S, magic: Magic) -> Result<Self, Fault> {
        let mut reader = Self { source, header: Header::default(), seed: 0 };
        let mut bytes = Vec::new();
        reader.block(0, HEADER_BYTES, &mut bytes)?;
        reader.header = Header::decode(&bytes, magic)?;
        reader.seed = xxh3_64_with_seed(&bytes, 0);
        Ok(reader)
    }

    /// What the segment was made from.
    pub fn header(&self) -> &Header {
        &self.header
    }

    /// The file.
    pub fn source(&self) -> &S {
        &self.source
    }

    /// Returns the offset of the directory, which is where the blocks end, and its content.
    pub fn directory(&self) -> Result<(u64, Vec<u8>), Fault> {
        let before = |end: u64, length: usize| {
            let offset = end.checked_sub(length as u64 + CHECKSUM_BYTES as u64);
            offset.filter(|offset| *offset >= FIRST_BLOCK).ok_or(Fault::Damaged("it ends early"))
        };
        let (trailer, mut bytes) = (before(self.source.size(), TRAILER_BYTES)?, Vec::new());
        self.block(trailer, TRAILER_BYTES, &mut bytes)?;
        let length = u32::from_le_bytes(Cursor(&bytes).array()?) as usize;
        let offset = before(trailer, length)?;
        self.block(offset, length, &mut bytes)?;
        Ok((offset, bytes))
    }

    /// Replaces `content` with the content of a block, which has `length` bytes without its checksum.
    pub fn block(&self, offset: u64, length: usize, content: &mut Vec<u8>) -> Result<(), Fault> {
        if length > BLOCK_BYTES_MAX {
            return Err(Fault::Damaged("a block is too large"));
        }
        if (length + CHECKSUM_BYTES) as u64 > self.source.size().saturating_sub(offset) {
            return Err(Fault::Damaged("it ends early"));
        }
        content.resize(length + CHECKSUM_BYTES, 0);
        self.source.read_at(content, offset)?;
        if content[length..] != checksum(&content[..length], self.seed, offset) {
            return Err(Fault::Damaged("a checksum does not match"));
        }
        content.truncate(length);
        Ok(())
    }
}

fn checksum(content: &[u8], seed: u64, offset: u64) -> [u8; CHECKSUM_BYTES] {
    xxh3_64_with_seed(content, seed ^ offset).to_le_bytes()
}

/// Appends a number in the variable-length form that [`Cursor::number`] reads.
#[inline]
pub fn put_number(bytes: &mut Vec<u8>, number: u64) {
    prost::encoding::encode_varint(number, bytes);
}

/// The unread rest of a block.
pub struct Cursor<'a>(pub &'a [u8]);

impl<'a> Cursor<'a> {
    const MALFORMED: Fault = Fault::Damaged("a block is malformed");

    /// Reads a number of variable length.
    #[inline]
    pub fn number(&mut self) -> Result<u64, Fault> {
        prost::encoding::decode_varint(&mut self.0).map_err(|_| Self::MALFORMED)
    }

    /// Reads a number that must not exceed `max`.
    #[inline]
    pub fn at_most(&mut self, max: usize) -> Result<usize, Fault> {
        match self.number()? {
            number if number <= max as u64 => Ok(number as usize),
            _ => Err(Fault::Damaged("a number is out of range")),
        }
    }

    /// Reads `length` bytes.
    #[inline]
    pub fn bytes(&mut self, length: usize) -> Result<&'a [u8], Fault> {
        self.0.split_off(..length).ok_or(Self::MALFORMED)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], Fault> {
        self.bytes(N)?.try_into().map_err(|_| Self::MALFORMED)
    }
}
