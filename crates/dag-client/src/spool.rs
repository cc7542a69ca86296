//! A message that arrives in pieces. Its digest goes first and any attempt may be repeated, so all of it has to be
//! kept: a large one in a file without a name, below `TMPDIR`.

use std::io;

use bytes::Bytes;
use tokio::fs::File;
use tokio::io::AsyncWriteExt as _;

const MEMORY_BYTES: usize = 256 << 10;

/// Gathers the content of a delivery or an append.
#[derive(Debug, Default)]
pub struct Spool {
    tail: Vec<u8>,
    file: Option<File>,
}

impl Spool {
    /// Adds bytes.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.tail.extend_from_slice(bytes);
        if self.tail.len() > MEMORY_BYTES {
            let file = match &mut self.file {
                Some(file) => file,
                none => none.insert(tempfile::tempfile()?.into()),
            };
            file.write_all(&self.tail).await?;
            self.tail.clear();
        }
        Ok(())
    }

    /// All of them; the kernel reads the file as they are sent.
    pub async fn finish(self) -> io::Result<Bytes> {
        let Some(mut file) = self.file else { return Ok(self.tail.into()) };
        file.write_all(&self.tail).await?;
        file.flush().await?;
        // SAFETY: the file has no name and its only handle ends here, so nothing changes it any more.
        Ok(Bytes::from_owner(unsafe { memmap2::Mmap::map(&file) }?))
    }
}
