//! Reads one of RocksDB's tables without RocksDB, which stops at a damaged block and is not safe with its checks off.
//!
//! ```text
//!  data blocks | filter | index (in partitions) | properties | list of these parts | footer
//!  block: bytes, compressed or not | compression u8 | checksum u32
//! ```
//! A block with one flipped bit is corrected by its checksum. Of a block with more damage, the rows count whose own
//! checksums hold. A table whose footer or index is unreadable is lost. This follows format versions 6 and 7.

use std::cmp::Reverse;
use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

const FOOTER_BYTES: u64 = 53;
const TRAILER_BYTES: u64 = 5;
/// A damaged length asks for no more memory than this.
const BLOCK_BYTES_MAX: u64 = 64 << 20;
/// The search for a flipped bit takes time that grows with the square of a block's length.
const CORRECTED_BYTES_MAX: usize = 32 << 10;
/// After this many searches in vain, the damage of a table is taken to be of another kind.
const SEARCHES_MAX: u32 = 8;

const PLAIN: u8 = 0;
const LZ4: u8 = 4;
const ZSTD: u8 = 7;

const DELETION: u8 = 0;
const VALUE: u8 = 1;
const BLOB: u8 = 17;

/// What one write did to a row. Versions sort by key, and then the newest first.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RowVersion {
    pub(super) key: Bytes,
    sequence: Reverse<u64>,
    /// None if the row was deleted.
    pub(super) value: Option<Bytes>,
}

/// The offset and the length of a block.
type Handle = (u64, u64);

/// A table that is read from front to back. It keeps no file open, because a state has hundreds.
pub(super) struct Table {
    path: PathBuf,
    /// Enters the checksum of each block.
    context: u32,
    searches_left: u32,
    /// Every block so far was intact, or has been corrected.
    pub(super) is_whole: bool,
    blocks: VecDeque<Handle>,
    rows: VecDeque<RowVersion>,
}

/// A block without its compression.
struct Block {
    bytes: Vec<u8>,
    is_intact: bool,
}

impl Table {
    /// Fails only if the file cannot be opened.
    pub(super) fn open(path: PathBuf) -> io::Result<Self> {
        let file = File::open(&path)?;
        let (blocks, rows) = Default::default();
        let mut table =
            Self { path, context: 0, searches_left: SEARCHES_MAX, is_whole: true, blocks, rows };
        match table.read_index(&file) {
            Some(blocks) => table.blocks = blocks.into(),
            None => {
                tracing::warn!(file = %table.path.display(), "a table's index is unreadable");
                table.is_whole = false;
            }
        }
        Ok(table)
    }

    /// The next version that is readable.
    pub(super) fn next_row(&mut self) -> io::Result<Option<RowVersion>> {
        while self.rows.is_empty()
            && let Some(handle) = self.blocks.pop_front()
        {
            let Some(block) = self.block(&File::open(&self.path)?, handle) else { continue };
            let version = |(key, value)| self.version(key, value, block.is_intact);
            self.rows = block.rows().filter_map(version).collect();
        }
        Ok(self.rows.pop_front())
    }

    /// The data blocks.
    fn read_index(&mut self, file: &File) -> Option<Vec<Handle>> {
        let footer_at = file.metadata().ok()?.len().checked_sub(FOOTER_BYTES)?;
        let footer = read(file, (footer_at, FOOTER_BYTES))?;
        let number = |at: usize| footer[at..].first_chunk().copied().map(u32::from_le_bytes);
        self.context = number(9)?;
        let length = u64::from(number(13)?);
        let parts = self.block(file, (footer_at.checked_sub(TRAILER_BYTES + length)?, length))?;
        let (_, mut index) = parts.rows().find(|(name, _)| name == b"rocksdb.index")?;
        let handles = self.block(file, handle(&mut index)?)?.handles();
        // Filters and indexes were partitioned in the same release.
        if !parts.rows().any(|(name, _)| name.starts_with(b"partitionedfilter.")) {
            return Some(handles);
        }
        let partitions = handles.into_iter().filter_map(|handle| self.block(file, handle));
        Some(partitions.flat_map(|partition| partition.handles()).collect())
    }

    fn block(&mut self, file: &File, (offset, length): Handle) -> Option<Block> {
        let mut stored =
            read(file, (offset, length.saturating_add(TRAILER_BYTES))).unwrap_or_default();
        let is_intact = self.holds(&stored, offset) || self.correct(&mut stored, offset);
        self.is_whole &= is_intact;
        let (content, [compression, ..]) = stored.split_last_chunk::<5>()?;
        Some(Block { bytes: expand(content, *compression)?, is_intact })
    }

    fn holds(&self, stored: &[u8], offset: u64) -> bool {
        let Some((content, [compression, checksum @ ..])) = stored.split_last_chunk::<5>() else {
            return false;
        };
        let hash = xxh3_64(content) as u32 ^ u32::from(*compression).wrapping_mul(0x6b90_83d9);
        let place = (offset as u32).wrapping_add((offset >> 32) as u32);
        hash.wrapping_add(self.context ^ place) == u32::from_le_bytes(*checksum)
    }

    /// Looks for the one bit that makes the checksum hold.
    fn correct(&mut self, stored: &mut [u8], offset: u64) -> bool {
        if stored.len() > CORRECTED_BYTES_MAX || self.searches_left == 0 {
            return false;
        }
        for bit in 0..stored.len() * 8 {
            stored[bit / 8] ^= 1 << (bit % 8);
            if self.holds(stored, offset) {
                return true;
            }
            stored[bit / 8] ^= 1 << (bit % 8);
        }
        self.searches_left -= 1;
        false
    }

    /// A deletion has no checksum of its own, so it counts only in an intact block.
    fn version(&self, key: Vec<u8>, value: &[u8], is_intact: bool) -> Option<RowVersion> {
        let (key, tag) = key.split_last_chunk::<8>().filter(|(key, _)| !key.is_empty())?;
        let framed = match tag[0] {
            DELETION if is_intact => None,
            VALUE => Some(value.to_vec()),
            BLOB => Some(self.blob(value)?),
            _ => return None,
        };
        let value = framed.map(|framed| dag_format::value::payload(key, &framed.into()));
        Some(RowVersion {
            key: Bytes::copy_from_slice(key),
            sequence: Reverse(u64::from_le_bytes(*tag) >> 8),
            value: value.transpose().ok()?,
        })
    }

    /// A large value, from the file that a reference names.
    fn blob(&self, reference: &[u8]) -> Option<Vec<u8>> {
        let mut rest = reference.get(1..)?;
        let path = self.path.with_file_name(format!("{:06}.blob", varint(&mut rest)?));
        read(&File::open(path).ok()?, handle(&mut rest)?)
    }
}

impl Block {
    /// The entries, without the offsets behind them. In a damaged block, they end where they stop making sense.
    fn entries(&self) -> &[u8] {
        let count = self.bytes.last_chunk().filter(|_| self.is_intact);
        // The highest bits are flags.
        let count = count.map(|count| (u32::from_le_bytes(*count) & 0x0fff_ffff) as usize);
        &self.bytes[..self.bytes.len().saturating_sub(count.map_or(0, |count| 4 * (count + 1)))]
    }

    /// Each key shares a prefix with the one before it.
    fn rows(&self) -> impl Iterator<Item = (Vec<u8>, &[u8])> {
        let (mut rest, mut key) = (self.entries(), Vec::new());
        std::iter::from_fn(move || {
            let (shared, own) = (varint(&mut rest)?, varint(&mut rest)?);
            let value_bytes = varint(&mut rest)?;
            key.truncate(usize::try_from(shared).ok()?);
            key.extend_from_slice(take(&mut rest, own)?);
            Some((key.clone(), take(&mut rest, value_bytes)?))
        })
    }

    /// The entries of an index have whole keys, and no length before their values.
    fn handles(&self) -> Vec<Handle> {
        let mut rest = self.entries();
        let next = || {
            varint(&mut rest).filter(|shared| *shared == 0)?;
            let key_bytes = varint(&mut rest)?;
            take(&mut rest, key_bytes)?;
            handle(&mut rest)
        };
        std::iter::from_fn(next).collect()
    }
}

fn read(file: &File, (offset, length): Handle) -> Option<Vec<u8>> {
    let mut bytes = (length <= BLOCK_BYTES_MAX).then(|| vec![0; length as usize])?;
    file.read_exact_at(&mut bytes, offset).ok().map(|()| bytes)
}

/// What was expanded before an error is kept, because each row is checked by itself.
fn expand(mut content: &[u8], compression: u8) -> Option<Vec<u8>> {
    if compression == PLAIN {
        return Some(content.to_vec());
    }
    let length = varint(&mut content).filter(|length| *length <= BLOCK_BYTES_MAX)?;
    let mut bytes = vec![0; length as usize];
    match compression {
        LZ4 => drop(lz4_flex::block::decompress_into(content, &mut bytes)),
        ZSTD => drop(zstd_safe::decompress(&mut bytes[..], content)),
        _ => return None,
    }
    Some(bytes)
}

fn handle(rest: &mut &[u8]) -> Option<Handle> {
    Some((varint(rest)?, varint(rest)?))
}

fn take<'a>(rest: &mut &'a [u8], bytes: u64) -> Option<&'a [u8]> {
    rest.split_off(..usize::try_from(bytes).ok()?)
}

fn varint(rest: &mut &[u8]) -> Option<u64> {
    let mut number = 0;
    for shift in (0..64).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= u64::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
