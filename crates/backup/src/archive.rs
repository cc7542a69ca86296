//! The layers of an object: zstd members, in a tar archive, in the age format.
//!
//! age encrypts in chunks of 64 KiB, so a member can be decrypted from the header and the chunks that it touches.

use std::cell::RefCell;
use std::io::{self, BufRead, Read, Seek, SeekFrom, Write as _};
use std::iter;
use std::ops::Range;

use bytes::Bytes;
use zstd_safe::{CCtx, DCtx};

use crate::{Damage, Key};

/// The unit of a tar archive, and the length of a member's header.
const RECORD: u64 = 512;
const CHUNK: u64 = 64 << 10;
const TAG: u64 = 16;
const STORED_CHUNK: u64 = CHUNK + TAG;
const NONCE: usize = 16;
/// The longest age header that is read. Ours have about 300 bytes.
const HEADER_BYTES: usize = 4 << 10;
/// A read of this length at the start of an object includes the age header and the first chunk.
pub(crate) const START_BYTES: u64 = HEADER_BYTES as u64 + STORED_CHUNK;
/// No member is larger, before or after compression. The largest message has 64 MiB.
pub(crate) const MEMBER_BYTES: u64 = 256 << 20;
/// Every member has the same time, 2000-01-01, so that equal content gives an equal name.
const MEMBER_TIME: u64 = 946_684_800;
const LEVEL: i32 = 3;

thread_local! {
    static COMPRESSOR: RefCell<CCtx<'static>> = RefCell::new(CCtx::create());
    static EXPANDER: RefCell<DCtx<'static>> = RefCell::new(DCtx::create());
}

pub(crate) fn compress(plain: &[u8]) -> Vec<u8> {
    let mut stored = vec![0; zstd_safe::compress_bound(plain.len())];
    let length = COMPRESSOR.with_borrow_mut(|it| it.compress(&mut stored[..], plain, LEVEL));
    stored.truncate(length.expect("the buffer has room for any result"));
    stored
}

/// Decompresses a member that must have this size.
pub(crate) fn expand(stored: &[u8], size: u64) -> Result<Bytes, Damage> {
    if size > MEMBER_BYTES || declared_size(stored) != Some(size) {
        return Err(Damage::corrupt("a member has the wrong size"));
    }
    let mut plain = vec![0; size as usize];
    match EXPANDER.with_borrow_mut(|it| it.decompress(&mut plain[..], stored)) {
        Ok(length) if length == plain.len() => Ok(plain.into()),
        _ => Err(Damage::corrupt("a member cannot be decompressed")),
    }
}

/// The size that a compressed member's frame states.
pub(crate) fn declared_size(stored: &[u8]) -> Option<u64> {
    zstd_safe::get_frame_content_size(stored).ok().flatten()
}

/// The room that a member of this length takes in an archive.
pub(crate) fn room(length: u64) -> u64 {
    RECORD + length.next_multiple_of(RECORD)
}

/// Appends a member to an archive, and returns the offset of its content.
pub(crate) fn append(archive: &mut Vec<u8>, name: &str, content: &[u8]) -> u64 {
    let mut header = tar::Header::new_ustar();
    header.set_path(name).expect("the names of members are short and relative");
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(content.len() as u64);
    header.set_mode(0o600);
    header.set_uid(0);
    header.set_gid(0);
    header.set_mtime(MEMBER_TIME);
    header.set_cksum();
    archive.extend_from_slice(header.as_bytes());
    let offset = archive.len() as u64;
    archive.extend_from_slice(content);
    archive.resize(archive.len().next_multiple_of(RECORD as usize), 0);
    offset
}

/// Appends the two empty records that end an archive.
pub(crate) fn close(archive: &mut Vec<u8>) {
    archive.resize(archive.len() + 2 * RECORD as usize, 0);
}

/// Encrypts the concatenation of `parts`.
pub(crate) fn encrypt(key: &Key, parts: [&[u8]; 2]) -> Bytes {
    let length: usize = parts.iter().map(|part| part.len()).sum();
    let stored = Vec::with_capacity(HEADER_BYTES + stored_length(length as u64) as usize);
    let encryptor = age::Encryptor::with_recipients(iter::once(key.recipient()))
        .expect("one X25519 recipient is always accepted");
    let write = || {
        let mut writer = encryptor.wrap_output(stored)?;
        parts.iter().try_for_each(|part| writer.write_all(part))?;
        writer.finish()
    };
    write().expect("writing to memory does not fail").into()
}

fn stored_length(plain: u64) -> u64 {
    plain.saturating_add(plain.div_ceil(CHUNK) * TAG)
}

/// What is needed to decrypt any range of an object.
#[derive(Debug, Clone)]
pub(crate) struct Layout {
    /// The age header and the nonce.
    header: Bytes,
    /// The length of the encrypted object.
    size: u64,
    /// Where the content of the index is, in the archive.
    pub index: Range<u64>,
}

impl Layout {
    /// Reads the first [`START_BYTES`] of an object of this size.
    pub fn read(key: &Key, start: &[u8], size: u64) -> Result<Self, Damage> {
        const VERSION: &[u8] = b"age-encryption.org/v1\n";
        const LAST_LINE: &[u8] = b"\n--- ";
        // The last line has a MAC of 43 characters.
        const REST: usize = LAST_LINE.len() + 44 + NONCE;
        if !start.starts_with(VERSION) && !VERSION.starts_with(start) {
            return Err(Damage::corrupt("it is not an age file"));
        }
        let head = &start[..start.len().min(HEADER_BYTES)];
        let end = head.windows(LAST_LINE.len()).position(|it| it == LAST_LINE).map(|at| at + REST);
        let Some(header) = end.and_then(|end| head.get(..end)) else {
            let is_short = start.len() < HEADER_BYTES;
            return Err(if is_short {
                Damage::Truncated
            } else {
                Damage::corrupt("its header is invalid")
            });
        };
        let mut layout = Self { header: Bytes::copy_from_slice(header), size, index: 0..0 };
        let first = layout.decrypt(key, 0..RECORD, 0, start)?;
        let length = tar::Header::from_byte_slice(&first).entry_size().ok();
        let length = length.filter(|length| *length <= MEMBER_BYTES).ok_or(Damage::Forged)?;
        layout.index = RECORD..RECORD + length;
        Ok(layout)
    }

    /// The range of the archive for a member at this offset after the index.
    pub fn after_index(&self, offset: u64, length: u64) -> Range<u64> {
        let start = room(self.index.end - RECORD).saturating_add(offset);
        start..start.saturating_add(length)
    }

    /// The length that the object has if this many bytes follow its index.
    pub fn expected_size(&self, length: u64) -> u64 {
        stored_length(self.after_index(0, length).end).saturating_add(self.header.len() as u64)
    }

    /// The range of the encrypted object that holds this range of the archive.
    pub fn stored_range(&self, plain: &Range<u64>) -> Result<Range<u64>, Damage> {
        let header = self.header.len() as u64;
        if stored_length(plain.end).saturating_add(header) > self.size {
            return Err(Damage::Truncated);
        }
        let end = header + plain.end.div_ceil(CHUNK) * STORED_CHUNK;
        Ok(header + plain.start / CHUNK * STORED_CHUNK..end.min(self.size))
    }

    /// Decrypts a range of the archive. `window` is the encrypted object from `window_start` on, and includes
    /// [`Self::stored_range`].
    pub fn decrypt(
        &self,
        key: &Key,
        plain: Range<u64>,
        window_start: u64,
        window: &[u8],
    ) -> Result<Bytes, Damage> {
        if self.stored_range(&plain)?.end > window_start + window.len() as u64 {
            return Err(Damage::Truncated);
        }
        if plain.is_empty() {
            return Ok(Bytes::new());
        }
        let source = Sparse { layout: self, window_start, window, position: 0 };
        let mut reader = age::Decryptor::new_buffered(source)
            .and_then(|decryptor| decryptor.decrypt(iter::once(key.identity())))
            .map_err(|error| match error {
                age::DecryptError::NoMatchingKeys => Damage::corrupt("the key does not decrypt it"),
                _ => Damage::corrupt("its header is invalid"),
            })?;
        let mut bytes = vec![0; (plain.end - plain.start) as usize];
        let mut read = || {
            // A seek to the start of a chunk reads the last chunk of the object, unless its own is already loaded.
            // An odd position is in the same chunk, and is never its start.
            reader.seek(SeekFrom::Start(plain.start | 1))?;
            reader.seek(SeekFrom::Start(plain.start))?;
            reader.read_exact(&mut bytes)
        };
        read().map_err(|_| Damage::corrupt("it was cut off or changed, so decryption fails"))?;
        Ok(bytes.into())
    }
}

/// An encrypted object of which only the header and one window are known.
struct Sparse<'a> {
    layout: &'a Layout,
    window_start: u64,
    window: &'a [u8],
    position: u64,
}

impl BufRead for Sparse<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.position >= self.layout.size {
            return Ok(&[]);
        }
        [(0, &self.layout.header[..]), (self.window_start, self.window)]
            .into_iter()
            .filter_map(|(start, bytes)| bytes.get(self.position.checked_sub(start)? as usize..))
            .find(|rest| !rest.is_empty())
            .ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    fn consume(&mut self, count: usize) {
        self.position += count as u64;
    }
}

impl Read for Sparse<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(buffer)?;
        self.consume(count);
        Ok(count)
    }
}

impl Seek for Sparse<'_> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let position = match to {
            SeekFrom::Start(position) => Some(position),
            SeekFrom::End(by) => self.layout.size.checked_add_signed(by),
            SeekFrom::Current(by) => self.position.checked_add_signed(by),
        };
        self.position = position.ok_or(io::ErrorKind::InvalidInput)?;
        Ok(self.position)
    }
}
