//! A capture's rows on disk, because a single mailbox may have more than fit into memory.

use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read, Seek as _, Write as _};
use std::path::Path;

use bytes::Bytes;
use dag_types::Write;

const DELETED: u32 = u32::MAX;
const BUFFER_BYTES: usize = 64 << 10;

/// A sequence of writes in a file without a name, which disappears with the process.
pub struct Spool(BufWriter<File>);

impl Spool {
    pub fn new(directory: &Path) -> io::Result<Self> {
        Ok(Self(BufWriter::with_capacity(BUFFER_BYTES, tempfile::tempfile_in(directory)?)))
    }

    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        self.0.write_all(&(key.len() as u32).to_le_bytes())?;
        self.0.write_all(&value.map_or(DELETED, |value| value.len() as u32).to_le_bytes())?;
        self.0.write_all(key)?;
        self.0.write_all(value.unwrap_or_default())
    }

    /// Reads all writes from the start. Nothing may be pushed afterwards.
    pub fn read(&mut self) -> io::Result<impl Iterator<Item = io::Result<Write>> + Send> {
        self.0.flush()?;
        let mut file = self.0.get_ref();
        file.rewind()?;
        let mut reader = BufReader::with_capacity(BUFFER_BYTES, file);
        Ok(std::iter::from_fn(move || match reader.fill_buf() {
            Ok([]) => None,
            Ok(_) => Some(read_write(&mut reader)),
            Err(error) => Some(Err(error)),
        }))
    }
}

fn read_write(reader: &mut impl Read) -> io::Result<Write> {
    let mut lengths = [[0; 4]; 2];
    reader.read_exact(lengths.as_flattened_mut())?;
    let [key_bytes, value_bytes] = lengths.map(u32::from_le_bytes);
    let mut read = |length: u32| {
        let mut bytes = vec![0; length as usize];
        reader.read_exact(&mut bytes).map(|()| Bytes::from(bytes))
    };
    let key = read(key_bytes)?;
    Ok(match value_bytes {
        DELETED => Write::Delete { key },
        length => Write::Put { key, value: read(length)? },
    })
}
