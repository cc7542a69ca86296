//! Sorts any number of records in bounded memory. Those that do not fit are written, in sorted
//! runs, to a temporary file without a name.
#![forbid(unsafe_code)]

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::vec;

use prost::Message;
use prost::bytes::Bytes;

/// A run is written and read in this many chunks. The merge holds one chunk of each run.
const CHUNKS: usize = 128;

/// Collects records in any order.
#[derive(Debug)]
pub struct Sorter<T> {
    memory_limit: usize,
    directory: PathBuf,
    records: Vec<T>,
    memory: usize,
    file: Option<File>,
    file_length: u64,
    runs: Vec<Run<T>>,
}

/// Sorted records: some in memory, followed by chunks of the file, each with its offset and length.
#[derive(Debug, Clone, Default)]
struct Run<T> {
    records: vec::IntoIter<T>,
    chunks: vec::IntoIter<(u64, usize)>,
}

/// A sorter that holds 4 MiB, and uses the system's temporary directory.
impl<T: Message + Default + Ord> Default for Sorter<T> {
    fn default() -> Self {
        Self::new(4 << 20, std::env::temp_dir())
    }
}

impl<T: Message + Default + Ord> Sorter<T> {
    /// A sorter that holds about `memory_limit` bytes, and creates its file in `directory`.
    pub fn new(memory_limit: usize, directory: PathBuf) -> Self {
        Self {
            memory_limit,
            directory,
            records: Vec::new(),
            memory: 0,
            file: None,
            file_length: 0,
            runs: Vec::new(),
        }
    }

    pub fn push(&mut self, record: T) -> io::Result<()> {
        self.memory += size_of::<T>() + record.encoded_len();
        self.records.push(record);
        if self.memory > self.memory_limit {
            self.write_run().map_err(|error| temporary_file_error(&self.directory, error))?;
        }
        Ok(())
    }

    fn write_run(&mut self) -> io::Result<()> {
        let file = match &mut self.file {
            Some(file) => file,
            absent => absent.insert(tempfile::tempfile_in(&self.directory)?),
        };
        self.records.sort_unstable();
        let mut chunks = Vec::new();
        let mut chunk = Vec::new();
        let mut records = self.records.drain(..).peekable();
        while let Some(record) = records.next() {
            record.encode_length_delimited(&mut chunk)?;
            if chunk.len() >= self.memory_limit / CHUNKS || records.peek().is_none() {
                file.write_all(&chunk)?;
                chunks.push((self.file_length, chunk.len()));
                self.file_length += chunk.len() as u64;
                chunk.clear();
            }
        }
        self.runs.push(Run { chunks: chunks.into_iter(), ..Run::default() });
        self.memory = 0;
        Ok(())
    }

    pub fn sorted(mut self) -> io::Result<Sorted<T>> {
        self.records.sort_unstable();
        self.runs.push(Run { records: self.records.into_iter(), ..Run::default() });
        let mut sorted = Sorted {
            directory: self.directory,
            file: self.file.map(Arc::new),
            runs: self.runs,
            heads: BinaryHeap::new(),
        };
        (0..sorted.runs.len()).try_for_each(|run| sorted.advance(run))?;
        Ok(sorted)
    }
}

/// The records in ascending order. A clone reads them again.
#[derive(Debug, Clone, Default)]
pub struct Sorted<T: Ord> {
    directory: PathBuf,
    file: Option<Arc<File>>,
    runs: Vec<Run<T>>,
    /// The next record of each run.
    heads: BinaryHeap<Reverse<(T, usize)>>,
}

impl<T: Message + Default + Ord> Sorted<T> {
    fn advance(&mut self, number: usize) -> io::Result<()> {
        let run = &mut self.runs[number];
        if run.records.len() == 0
            && let Some((file, (offset, length))) = self.file.as_ref().zip(run.chunks.next())
        {
            let records = read_chunk(file, offset, length)
                .map_err(|error| temporary_file_error(&self.directory, error))?;
            run.records = records.into_iter();
        }
        self.heads.extend(run.records.next().map(|record| Reverse((record, number))));
        Ok(())
    }
}

impl<T: Message + Default + Ord> Iterator for Sorted<T> {
    type Item = io::Result<T>;

    fn next(&mut self) -> Option<Self::Item> {
        let Reverse((record, run)) = self.heads.pop()?;
        Some(self.advance(run).map(|()| record))
    }
}

fn read_chunk<T: Message + Default>(file: &File, offset: u64, length: usize) -> io::Result<Vec<T>> {
    let mut chunk = vec![0; length];
    file.read_exact_at(&mut chunk, offset)?;
    let mut chunk = Bytes::from(chunk);
    let mut records = Vec::new();
    while !chunk.is_empty() {
        records.push(T::decode_length_delimited(&mut chunk)?);
    }
    Ok(records)
}

/// Explains an error of a temporary file, so that it is not blamed on the data's source.
pub fn temporary_file_error(directory: &Path, error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot use a temporary file in {}: {error}; set TMPDIR to a directory with free space",
        directory.display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_come_back_sorted_whether_or_not_they_fit() {
        // Some records are equal, and some are empty.
        let record = |number: usize| (number * 7_919 % 500).to_string().repeat(number % 5);
        let mut expected: Vec<String> = (0..3_000).map(record).collect();
        expected.sort();
        for limit in [0, 20_000, usize::MAX] {
            let mut sorter = Sorter::new(limit, std::env::temp_dir());
            for number in 0..3_000 {
                sorter.push(record(number)).unwrap();
                let held = sorter.records.iter().map(|it| size_of::<String>() + it.len());
                assert!(held.sum::<usize>() <= limit);
            }
            let sorted = sorter.sorted().unwrap();
            assert_eq!(sorted.file.is_some(), limit < usize::MAX);
            for pass in [sorted.clone(), sorted] {
                assert!(pass.map(Result::unwrap).eq(expected.iter().cloned()), "{limit}");
            }
        }
    }

    #[test]
    fn a_directory_that_cannot_be_used_is_named() {
        let error = Sorter::new(0, "/dev/null".into()).push(1_u32).unwrap_err().to_string();
        assert!(error.contains("in /dev/null") && error.contains("TMPDIR"), "{error}");
    }
}
