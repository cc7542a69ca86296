//! Sorts the rows of a mailbox in bounded memory. What does not fit goes, in sorted runs, into a file without a name.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::vec;

use bytes::Bytes;
use dag_api::admin::v1::RestoredRow;
use mailbox::view::Row;
use prost::Message as _;

/// The memory for the rows that a transfer sorts, and then sends, at a time.
pub const WINDOW_BYTES: usize = 16 << 20;
/// A run is written and read in this many chunks. A merge holds one chunk of each run.
const CHUNKS: usize = 128;

/// The memory that a row takes.
pub fn weight((key, value): &Row) -> usize {
    size_of::<Row>() + key.len() + value.len()
}

/// Where the file is created. `/tmp` is often in memory.
pub fn directory() -> PathBuf {
    let on_disk = || Some(Path::new("/var/tmp").to_owned()).filter(|it| it.is_dir());
    let chosen = std::env::var_os("TMPDIR").map(PathBuf::from);
    chosen.or_else(on_disk).unwrap_or_else(std::env::temp_dir)
}

/// Collects rows in any order.
pub struct Sorter {
    limit: usize,
    rows: Vec<Row>,
    bytes: usize,
    file: Option<File>,
    length: u64,
    runs: Vec<Run>,
}

/// Sorted rows: some in memory, and then chunks of the file, each with its offset and length.
#[derive(Clone, Default)]
struct Run {
    rows: vec::IntoIter<Row>,
    chunks: vec::IntoIter<(u64, usize)>,
}

impl Sorter {
    /// It holds about `limit` bytes.
    pub fn new(limit: usize) -> Self {
        Self { limit, rows: Vec::new(), bytes: 0, file: None, length: 0, runs: Vec::new() }
    }

    pub fn add(&mut self, mut rows: Vec<Row>) -> io::Result<()> {
        self.bytes += rows.iter().map(weight).sum::<usize>();
        self.rows.append(&mut rows);
        if self.bytes > self.limit { self.write_run() } else { Ok(()) }
    }

    fn write_run(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            absent => absent.insert(tempfile::tempfile_in(directory())?),
        };
        self.rows.sort_unstable();
        let (mut chunks, mut chunk) = (Vec::new(), Vec::new());
        let mut rows = self.rows.drain(..).peekable();
        while let Some((key, value)) = rows.next() {
            RestoredRow { key, value }.encode_length_delimited(&mut chunk)?;
            if chunk.len() >= self.limit / CHUNKS || rows.peek().is_none() {
                file.write_all(&chunk)?;
                chunks.push((self.length, chunk.len()));
                self.length += chunk.len() as u64;
                chunk.clear();
            }
        }
        self.runs.push(Run { chunks: chunks.into_iter(), ..Run::default() });
        self.bytes = 0;
        Ok(())
    }

    pub fn finish(mut self) -> io::Result<Sorted> {
        self.rows.sort_unstable();
        self.runs.push(Run { rows: self.rows.into_iter(), ..Run::default() });
        let (file, runs) = (self.file.map(Arc::new), self.runs);
        let mut sorted = Sorted { file, runs, heads: BinaryHeap::new() };
        (0..sorted.runs.len()).try_for_each(|run| sorted.advance(run))?;
        Ok(sorted)
    }
}

/// The rows in the order of their keys. A clone reads them again.
#[derive(Clone, Default)]
pub struct Sorted {
    file: Option<Arc<File>>,
    runs: Vec<Run>,
    /// The next row of each run.
    heads: BinaryHeap<Reverse<(Row, usize)>>,
}

impl Sorted {
    fn advance(&mut self, at: usize) -> io::Result<()> {
        let run = &mut self.runs[at];
        if run.rows.len() == 0
            && let Some((file, (offset, length))) = self.file.as_ref().zip(run.chunks.next())
        {
            let mut chunk = vec![0; length];
            file.read_exact_at(&mut chunk, offset)?;
            let (mut chunk, mut rows) = (Bytes::from(chunk), Vec::new());
            while !chunk.is_empty() {
                let RestoredRow { key, value } = RestoredRow::decode_length_delimited(&mut chunk)?;
                rows.push((key, value));
            }
            run.rows = rows.into_iter();
        }
        self.heads.extend(run.rows.next().map(|row| Reverse((row, at))));
        Ok(())
    }
}

impl Iterator for Sorted {
    type Item = io::Result<Row>;

    fn next(&mut self) -> Option<Self::Item> {
        let Reverse((row, run)) = self.heads.pop()?;
        Some(self.advance(run).map(|()| row))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_come_back_sorted_whether_or_not_they_fit() {
        let row = |number: u32| -> Row {
            (number.to_be_bytes().to_vec().into(), vec![7; number as usize % 50].into())
        };
        for limit in [0, 20_000, usize::MAX] {
            let mut sorter = Sorter::new(limit);
            for start in (0..3_000).step_by(30) {
                sorter.add((start..start + 30).map(|it| row(it * 7 % 3_000)).collect()).unwrap();
                assert!(sorter.rows.iter().map(weight).sum::<usize>() <= limit);
            }
            let sorted = sorter.finish().unwrap();
            assert_eq!(sorted.file.is_some(), limit < usize::MAX);
            for pass in [sorted.clone(), sorted] {
                assert!(pass.map(Result::unwrap).eq((0..3_000).map(row)), "{limit}");
            }
        }
    }
}
