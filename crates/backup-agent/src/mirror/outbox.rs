//! The segment that is being uploaded. An upload whose outcome is unknown is repeated with the same bytes, because
//! another segment with the same number would fork the chain.

use std::fs;
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use backup::Sealed;
use bytes::Bytes;
use files::{Access, if_exists};

/// A file with one line of text, followed by the object.
pub struct Outbox {
    directory: PathBuf,
    repository: String,
}

impl Outbox {
    pub(super) fn new(directory: &Path, repository: &str) -> Self {
        Self { directory: directory.to_owned(), repository: repository.to_owned() }
    }

    /// Saves the segment durably.
    pub fn save(&self, segment: &Sealed) -> io::Result<()> {
        files::replace_with(&self.path(), Access::mode(0o600), |mut file| {
            writeln!(
                file,
                "{} {} {}",
                self.repository,
                segment.name,
                blake3::hash(&segment.bytes)
            )?;
            file.write_all(&segment.bytes)
        })
    }

    /// The saved segment, unless it is corrupt or for another repository.
    pub fn read(&self) -> io::Result<Option<Sealed>> {
        let Some(content) = if_exists(fs::read(self.path()))?.map(Bytes::from) else {
            return Ok(None);
        };
        let parse = || {
            let end = content.iter().position(|byte| *byte == b'\n')?;
            let (line, bytes) = (str::from_utf8(&content[..end]).ok()?, content.slice(end + 1..));
            let (name, hash) = line.strip_prefix(&self.repository)?.trim_start().split_once(' ')?;
            let name = name.parse().ok()?;
            (blake3::hash(&bytes).to_hex().as_str() == hash).then_some(Sealed { name, bytes })
        };
        Ok(parse())
    }

    pub fn clear(&self) -> io::Result<()> {
        if_exists(fs::remove_file(self.path())).map(drop)
    }

    fn path(&self) -> PathBuf {
        self.directory.join("outbox")
    }
}
