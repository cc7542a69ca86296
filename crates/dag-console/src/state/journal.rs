//! Append-only daily files of checksummed records.
//!
//! A file is named `KIND-YYYY-MM-DD.log` after the UTC day on which it was written. Each line is the CRC-32 of a JSON
//! document in eight hexadecimal digits, a space, and that document. Damage therefore costs only the lines that it
//! touches. A record may be stored twice, so whoever reads them must tolerate repeats.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, Read as _, Write as _};
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::calendar::{self, DAY};

/// A longer line is not a record.
const LINE_MAX: u64 = 64 << 10;
/// How much waits in memory for a disk that rejects writes.
const PENDING_MAX: usize = 4 << 20;

/// The name and the limits of one kind of file.
#[derive(Debug, Clone, Copy)]
pub struct Shelf {
    pub name: &'static str,
    pub files: usize,
    pub bytes: u64,
}

/// The files of one kind.
#[derive(Debug)]
pub struct Journal {
    directory: PathBuf,
    shelf: Shelf,
    /// The size of each day's file.
    sizes: BTreeMap<u64, u64>,
    /// Lines that could not be written yet.
    pending: Vec<u8>,
}

impl Journal {
    /// Passes every intact record to `each`, oldest file first. Also returns a sentence for each damaged file.
    pub fn open<T: DeserializeOwned>(
        directory: &Path,
        shelf: Shelf,
        mut each: impl FnMut(T),
    ) -> io::Result<(Self, Vec<String>)> {
        let mut sizes = BTreeMap::new();
        for entry in fs::read_dir(directory)? {
            let entry = entry?;
            if let Some(day) = entry.file_name().to_str().and_then(|name| day_of(shelf, name)) {
                sizes.insert(day, entry.metadata().map_or(0, |found| found.len()));
            }
        }
        let mut damage = Vec::new();
        for name in sizes.keys().map(|day| file_name(shelf, *day)) {
            let file = File::open(directory.join(&name));
            match file.and_then(|file| read(BufReader::new(file), &mut each)) {
                Ok(0) => {}
                Ok(1) => damage.push(format!("One corrupt record in {name} was skipped.")),
                Ok(lines) => {
                    damage.push(format!("{lines} corrupt records in {name} were skipped."))
                }
                Err(error) => damage.push(format!("{name} cannot be read: {error}.")),
            }
        }
        Ok((Self { directory: directory.into(), shelf, sizes, pending: Vec::new() }, damage))
    }

    /// Appends records, without waiting for the disk. After a failure, the next call writes them first.
    pub fn append<T: Serialize>(&mut self, now: u64, records: &[T]) -> io::Result<()> {
        let mut lines = std::mem::take(&mut self.pending);
        let waiting = lines.len();
        lines.extend(encode(records));
        let written = if lines.is_empty() { Ok(()) } else { self.write(now, &lines, false) };
        if written.is_err() {
            if lines.len() > PENDING_MAX {
                lines.truncate(waiting);
            }
            self.pending = lines;
        }
        written
    }

    /// Appends records, and returns once they would survive a power failure.
    pub fn commit<T: Serialize>(&mut self, now: u64, records: &[T]) -> io::Result<()> {
        self.write(now, &encode(records), true)
    }

    fn write(&mut self, now: u64, lines: &[u8], sync: bool) -> io::Result<()> {
        let today = now / DAY;
        self.make_room(today, lines.len() as u64 + 1)?;
        let path = self.directory.join(file_name(self.shelf, today));
        let mut file =
            OpenOptions::new().read(true).append(true).create(true).mode(0o600).open(path)?;
        let before = file.metadata()?.len();
        let mut last = *b"\n";
        if before > 0 {
            file.read_exact_at(&mut last, before - 1)?;
        }
        // A torn line must not swallow the record that follows it.
        let separator: &[u8] = if last == *b"\n" { b"" } else { b"\n" };
        let mut written = file.write_all(&[separator, lines].concat());
        if sync {
            written = written
                .and_then(|()| file.sync_data())
                .and_then(|()| File::open(&self.directory)?.sync_all());
        }
        if written.is_err() {
            // If this fails too, readers skip the torn line.
            let _ = file.set_len(before);
        }
        self.sizes.insert(today, file.metadata()?.len());
        written
    }

    /// Deletes the files that are farthest from today. The limits count files instead of comparing dates, so a
    /// clock that jumps by years costs one file, not all of them.
    fn make_room(&mut self, today: u64, more: u64) -> io::Result<()> {
        if *self.sizes.entry(today).or_default() + more > self.shelf.bytes {
            let text = format!("today's file has reached its limit of {} bytes", self.shelf.bytes);
            return Err(io::Error::new(io::ErrorKind::QuotaExceeded, text));
        }
        while self.sizes.len() > self.shelf.files
            || self.sizes.values().sum::<u64>() + more > self.shelf.bytes
        {
            let others = self.sizes.keys().copied().filter(|day| *day != today);
            let Some(day) = others.max_by_key(|day| day.abs_diff(today)) else { break };
            files::if_exists(fs::remove_file(self.directory.join(file_name(self.shelf, day))))?;
            self.sizes.remove(&day);
        }
        Ok(())
    }
}

fn file_name(shelf: Shelf, day: u64) -> String {
    format!("{}-{}.log", shelf.name, calendar::format(day * DAY, "%Y-%m-%d"))
}

fn day_of(shelf: Shelf, name: &str) -> Option<u64> {
    let date = name.strip_prefix(shelf.name)?.strip_prefix('-')?.strip_suffix(".log")?;
    let day = calendar::start_of(date)? / DAY;
    (file_name(shelf, day) == name).then_some(day)
}

pub fn encode<T: Serialize>(records: &[T]) -> Vec<u8> {
    let mut lines = Vec::new();
    for record in records {
        let document = serde_json::to_string(record).expect("a record has only text keys");
        lines.extend(format!("{:08x} {document}\n", crc32fast::hash(document.as_bytes())).bytes());
    }
    lines
}

/// Returns the number of lines that are not records.
pub fn read<T: DeserializeOwned>(
    mut input: impl BufRead,
    mut each: impl FnMut(T),
) -> io::Result<usize> {
    let (mut line, mut corrupt) = (Vec::new(), 0);
    loop {
        line.clear();
        match (&mut input).take(LINE_MAX).read_until(b'\n', &mut line)? as u64 {
            0 => return Ok(corrupt),
            LINE_MAX if !line.ends_with(b"\n") => drop(input.skip_until(b'\n')?),
            _ => {}
        }
        // An editor may have added a byte order mark, carriage returns or empty lines.
        let text = line.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&line).trim_ascii();
        match decode(text) {
            Some(record) => each(record),
            None => corrupt += usize::from(!text.is_empty()),
        }
    }
}

fn decode<T: DeserializeOwned>(line: &[u8]) -> Option<T> {
    let (sum, document) = str::from_utf8(line).ok()?.split_once(' ')?;
    let is_intact = u32::from_str_radix(sum, 16).ok()? == crc32fast::hash(document.as_bytes());
    serde_json::from_str(is_intact.then_some(document)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SHELF: Shelf = Shelf { name: "test", files: 3, bytes: 1_000 };
    const NOW: u64 = 20_000 * DAY;

    fn open(directory: &Path) -> (Journal, Vec<u64>, Vec<String>) {
        let mut records = Vec::new();
        let (journal, damage) = Journal::open(directory, SHELF, |it| records.push(it)).unwrap();
        (journal, records, damage)
    }

    #[test]
    fn a_file_torn_at_any_byte_loses_only_that_record_and_takes_new_ones() {
        let whole = encode(&[11, 22, 33]);
        let line = whole.len() / 3;
        for length in 0..=whole.len() {
            let directory = tempfile::tempdir().unwrap();
            fs::write(directory.path().join("test-2024-10-04.log"), &whole[..length]).unwrap();
            open(directory.path()).0.append(NOW, &[44]).unwrap();
            let (_, records, damage) = open(directory.path());
            let intact = (length + 1) / line;
            assert_eq!(records, [&[11, 22, 33][..intact], &[44]].concat(), "{length}");
            assert_eq!(damage.len(), usize::from(length > intact * line), "{length}: {damage:?}");
        }
    }

    #[test]
    fn a_flipped_bit_never_gives_another_value() {
        let whole = encode(&[11, 22, 33, 44]);
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let mut records = Vec::<u64>::new();
            let corrupt = read(&*bytes, |it| records.push(it)).unwrap();
            assert!(records.iter().all(|it| [11, 22, 33, 44].contains(it)), "{records:?}");
            assert!(records.len() == 4 || (corrupt > 0 && records.len() >= 2), "{bit}");
        }
    }

    #[test]
    fn a_file_that_an_editor_saved_reads_the_same() {
        let text = String::from_utf8(encode(&[1, 2])).unwrap().replace('\n', " \r\n\r\n");
        let mut records = Vec::<u64>::new();
        assert_eq!(read(format!("\u{feff}{text}").as_bytes(), |it| records.push(it)).unwrap(), 0);
        assert_eq!(records, [1, 2]);
    }

    #[test]
    fn a_long_run_of_zeros_is_one_corrupt_line() {
        let bytes = [vec![0; 200_000], vec![b'\n'], encode(&[5])].concat();
        let mut records = Vec::<u64>::new();
        assert_eq!(read(&*bytes, |it| records.push(it)).unwrap(), 1);
        assert_eq!(records, [5]);
    }

    #[test]
    fn a_clock_that_jumps_by_years_costs_one_file() {
        for wrong in [0, NOW + 3_650 * DAY] {
            let directory = tempfile::tempdir().unwrap();
            let mut journal = open(directory.path()).0;
            for (now, record) in [(NOW, 1), (NOW + DAY, 2), (NOW + 2 * DAY, 3), (wrong, 9)] {
                journal.append(now, &[record]).unwrap();
            }
            assert_eq!(open(directory.path()).1.len(), 3);
            journal.append(NOW + 3 * DAY, &[4]).unwrap();
            let records = open(directory.path()).1;
            assert!(records.contains(&2) && !records.contains(&9), "{records:?}");
        }
    }

    #[test]
    fn the_files_stay_within_their_size_and_other_files_are_left_alone() {
        let directory = tempfile::tempdir().unwrap();
        let foreign = directory.path().join("test-2020-01-01.log.bak");
        fs::write(&foreign, "kept").unwrap();
        let mut journal = open(directory.path()).0;
        journal.append(NOW, &[1; 50]).unwrap();
        journal.append(NOW + DAY, &[2; 50]).unwrap();
        let error = journal.append(NOW + DAY, &[3; 50]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::QuotaExceeded);
        assert_eq!(open(directory.path()).1, [2; 50]);
        assert!(foreign.exists());
    }

    #[test]
    fn records_wait_for_a_full_disk_but_a_failed_commit_does_not() {
        let directory = tempfile::tempdir().unwrap();
        let mut journal = open(directory.path()).0;
        let file = directory.path().join(file_name(SHELF, NOW / DAY));
        std::os::unix::fs::symlink("/dev/full", &file).unwrap();
        assert_eq!(journal.append(NOW, &[1]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        assert!(journal.commit(NOW, &[2]).is_err());
        fs::remove_file(&file).unwrap();
        journal.append(NOW, &[3]).unwrap();
        assert_eq!(open(directory.path()).1, [1, 3]);
    }
}
