//! Sorts any number of records in a fixed amount of memory.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, BufRead as _, BufReader, BufWriter, Read as _, Seek as _, Write as _};

/// Bytes of records that are sorted in memory. More go to temporary files.
const RUN_BYTES: usize = 4 << 20;

/// Collects records of bytes, and returns them in ascending order.
#[derive(Debug)]
pub struct Sorter {
    records: Vec<Vec<u8>>,
    bytes: usize,
    run_bytes: usize,
    runs: Vec<BufReader<File>>,
}

impl Default for Sorter {
    fn default() -> Self {
        Self { records: Vec::new(), bytes: 0, run_bytes: RUN_BYTES, runs: Vec::new() }
    }
}

impl Sorter {
    /// Adds a record.
    pub fn push(&mut self, record: Vec<u8>) -> io::Result<()> {
        self.bytes += record.len() + size_of::<Vec<u8>>();
        self.records.push(record);
        if self.bytes < self.run_bytes { Ok(()) } else { self.spill().map_err(temporary) }
    }

    fn spill(&mut self) -> io::Result<()> {
        self.records.sort_unstable();
        let mut run = BufWriter::new(tempfile::tempfile()?);
        for record in self.records.drain(..) {
            run.write_all(&(record.len() as u32).to_be_bytes())?;
            run.write_all(&record)?;
        }
        let mut run = run.into_inner()?;
        run.rewind()?;
        self.runs.push(BufReader::new(run));
        self.bytes = 0;
        Ok(())
    }

    /// All records, the smallest first.
    pub fn sorted(self) -> io::Result<impl Iterator<Item = io::Result<Vec<u8>>>> {
        let Self { records, mut runs, .. } = self;
        let mut heads: BinaryHeap<_> = records.into_iter().map(|it| Reverse((it, None))).collect();
        for (number, run) in runs.iter_mut().enumerate() {
            heads.extend(next_of(run)?.map(|record| Reverse((record, Some(number)))));
        }
        Ok(std::iter::from_fn(move || {
            let Reverse((record, run)) = heads.pop()?;
            match run.map_or(Ok(None), |number| next_of(&mut runs[number])) {
                Ok(next) => heads.extend(next.map(|next| Reverse((next, run)))),
                Err(error) => return Some(Err(temporary(error))),
            }
            Some(Ok(record))
        }))
    }
}

fn next_of(run: &mut BufReader<File>) -> io::Result<Option<Vec<u8>>> {
    if run.fill_buf()?.is_empty() {
        return Ok(None);
    }
    let mut size = [0; 4];
    run.read_exact(&mut size)?;
    let mut record = vec![0; u32::from_be_bytes(size) as usize];
    run.read_exact(&mut record)?;
    Ok(Some(record))
}

/// Explains an error of a temporary file, so that it is not blamed on the source.
pub fn temporary(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "cannot use a temporary file in {}: {error}; set TMPDIR to a directory with free space",
        std::env::temp_dir().display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_of_many_runs_come_back_in_order() {
        let record = |number: u32| (number * 7_919 % 500).to_string().into_bytes();
        let mut records: Vec<Vec<u8>> = (0..1_000).map(record).collect();
        let mut sorter = Sorter { run_bytes: 4_000, ..Sorter::default() };
        records.iter().for_each(|record| sorter.push(record.clone()).expect("added"));
        assert!(sorter.runs.len() > 2 && !sorter.records.is_empty());
        let sorted: io::Result<Vec<_>> = sorter.sorted().expect("sorted").collect();
        records.sort();
        assert_eq!(sorted.expect("read"), records);
    }
}
