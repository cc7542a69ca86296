//! Searches files for marked words as an examiner of the disk would, without Holdfast's own readers.
//!
//! It looks at the bytes of each file, at every zstd frame that starts anywhere in them, and at the LZ4 blocks of
//! RocksDB's tables, whether or not anything still refers to them.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read as _};
use std::path::{Path, PathBuf};
use std::{fs, io};

use cluster::damage::ZSTD_MAGIC;
use memchr::memmem;
use ruzstd::decoding::StreamingDecoder;

/// Starts every word, so that one pass finds them all.
const MARK: &str = "qzx";
const WORD_BYTES: usize = 20;
/// More than any frame or block expands to.
const EXPANDED_MAX: usize = 16 << 20;
/// The byte that follows an LZ4 block in a table.
const LZ4_TRAILER: u8 = 4;

/// How a word is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Encoding {
    Plain,
    Zstd,
    Lz4,
}

/// A word in a file.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Finding {
    pub word: String,
    pub file: PathBuf,
    pub encoding: Encoding,
}

/// A word of random lowercase letters, which depends only on `name`.
pub fn word(name: &str) -> String {
    let digest = blake3::hash(name.as_bytes());
    let letters = digest.as_bytes().iter().map(|byte| char::from(b'a' + byte % 26));
    MARK.chars().chain(letters).take(WORD_BYTES).collect()
}

/// Finds the words in all files below a folder. Files may be deleted meanwhile.
pub fn scan(path: &Path) -> io::Result<BTreeSet<Finding>> {
    match scan_existing(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(BTreeSet::new()),
        result => result,
    }
}

fn scan_existing(path: &Path) -> io::Result<BTreeSet<Finding>> {
    let mut findings = BTreeSet::new();
    if fs::metadata(path)?.is_dir() {
        for entry in fs::read_dir(path)? {
            findings.append(&mut scan(&entry?.path())?);
        }
        return Ok(findings);
    }
    let mut found = |word, encoding| {
        findings.insert(Finding { word, file: path.to_owned(), encoding });
    };
    let content = fs::read(path)?;
    search(&content, Encoding::Plain, &mut found);
    if path.extension().is_some_and(|kind| kind == "sst") {
        for block in (0..content.len()).filter_map(|at| lz4_block(&content[at..])) {
            search(&block, Encoding::Lz4, &mut found);
        }
    }
    Ok(findings)
}

fn search(bytes: &[u8], encoding: Encoding, found: &mut dyn FnMut(String, Encoding)) {
    // The index keeps words in upper case.
    for at in memmem::find_iter(bytes, MARK).chain(memmem::find_iter(bytes, &MARK.to_uppercase())) {
        let word = bytes.get(at..at + WORD_BYTES);
        if let Some(word) = word.filter(|word| word.iter().all(u8::is_ascii_alphabetic)) {
            found(String::from_utf8_lossy(word).to_lowercase(), encoding);
        }
    }
    for at in memmem::find_iter(bytes, &ZSTD_MAGIC) {
        let Ok(frame) = StreamingDecoder::new(&bytes[at..]) else { continue };
        let mut expanded = Vec::new();
        // The start of a frame whose end is overwritten counts too.
        drop(frame.take(EXPANDED_MAX as u64).read_to_end(&mut expanded));
        search(&expanded, Encoding::Zstd, found);
    }
}

/// Expands a block of a table, if one starts here: its plain size as a varint, LZ4 sequences, and the trailer.
fn lz4_block(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let size = usize::try_from(prost::encoding::decode_varint(&mut bytes).ok()?).ok()?;
    if !(WORD_BYTES..=EXPANDED_MAX).contains(&size) {
        return None;
    }
    let end = lz4_end(bytes, size).filter(|end| bytes.get(*end) == Some(&LZ4_TRAILER))?;
    lz4_flex::block::decompress(&bytes[..end], size).ok()
}

/// The length of the sequences that expand to exactly `size` bytes. Only a table's index records it.
fn lz4_end(bytes: &[u8], size: usize) -> Option<usize> {
    let length = |at: &mut usize, nibble: u8| {
        let (mut length, mut continues) = (usize::from(nibble), nibble == 15);
        while continues {
            let byte = *bytes.get(*at)?;
            (*at, length, continues) = (*at + 1, length + usize::from(byte), byte == 255);
        }
        Some(length)
    };
    let (mut at, mut expanded) = (0, 0);
    loop {
        let token = *bytes.get(at)?;
        at += 1;
        let literals = length(&mut at, token >> 4)?;
        (at, expanded) = (at + literals, expanded + literals);
        if expanded >= size {
            return (expanded == size).then_some(at);
        }
        let distance = u16::from_le_bytes([*bytes.get(at)?, *bytes.get(at + 1)?]);
        if distance == 0 || usize::from(distance) > expanded {
            return None;
        }
        at += 2;
        expanded += length(&mut at, token & 15)? + 4;
    }
}
