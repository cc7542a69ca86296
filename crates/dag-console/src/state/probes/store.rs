//! The record's files: one for each UTC day, with a checksummed line for each database.
//!
//! A probe can correct the recent past, so the current file is replaced as a whole. A line states only what was
//! measured. A crash or a corrupt line therefore turns time into unmeasured time, and never into good time.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, BufReader};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use files::Access;
use serde::{Deserialize, Serialize};
use service_health::availability::{Condition, Record, Span};
use service_health::probe::{Component, Components};

use crate::lock;
use crate::state::calendar::{self, DAY, HOUR};
use crate::state::journal;

/// Thirteen months. Counting files instead of comparing dates lets a clock that jumps by years cost one file.
const FILES_MAX: usize = 398;
/// This many spans take about 7 MB.
const SPANS_MAX: usize = 300_000;
/// Keeps a line within the length that is read.
const SPANS_OF_A_LINE: usize = 400;

pub struct Store {
    directory: PathBuf,
    /// The days that have a file, and those whose file is out of date.
    days: BTreeSet<u64>,
    unsaved: BTreeSet<u64>,
}

/// Spans of one database.
#[derive(Debug, Serialize, Deserialize)]
pub struct Line {
    database: String,
    mailboxes: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    created: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    removed: Option<u64>,
    receiving: Vec<Piece>,
    reading: Vec<Piece>,
    emergency: Vec<Piece>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    sending: Vec<Piece>,
    /// The component, the start, the end, and the percentage of the probes that failed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    intermittent: Vec<(String, u32, u32, u8)>,
}

/// The start and the end in seconds of the day, and whether probes succeeded.
type Piece = (u32, u32, bool);

impl Line {
    pub fn load(self, record: &mut Record, day: u64) {
        let life = self.created.unwrap_or(0)..self.removed.unwrap_or(u64::MAX);
        record.describe(&self.database, self.mailboxes.into(), life);
        let time = |second: u32| day * DAY + u64::from(second).min(DAY);
        for (key, from, to, percent) in self.intermittent {
            let span = Span {
                from: time(from),
                to: time(to),
                condition: Condition::Intermittent(percent),
            };
            if let Some(component) = Component::ALL.into_iter().find(|it| it.key() == key) {
                record.set(&self.database, component, span);
            }
        }
        let all = Components([self.receiving, self.reading, self.sending, self.emergency]);
        for (component, pieces) in all.iter() {
            for (from, to, is_good) in pieces {
                let condition = if *is_good { Condition::Good } else { Condition::Failing };
                record.set(
                    &self.database,
                    component,
                    Span { from: time(*from), to: time(*to), condition },
                );
            }
        }
    }
}

/// The content of a day's file.
pub fn lines(record: &Record, day: u64) -> Vec<Line> {
    let period = seconds_of(day);
    let second = |time: u64| (time - period.start) as u32;
    let mut lines = Vec::new();
    for database in record.databases() {
        let life = record.life(database);
        let (mut pieces, mut intermittent) = (Components::<Vec<Piece>>::default(), Vec::new());
        for component in Component::ALL {
            for Span { from, to, condition } in record.measured(database, component, period.clone())
            {
                let (from, to) = (second(from), second(to));
                match condition {
                    Condition::Intermittent(percent) => {
                        intermittent.push((component.key().to_owned(), from, to, percent));
                    }
                    _ => pieces[component].push((from, to, condition == Condition::Good)),
                }
            }
        }
        let longest = pieces.0.iter().map(Vec::len).fold(intermittent.len(), usize::max);
        for start in (0..longest.max(period.contains(&life.end).into())).step_by(SPANS_OF_A_LINE) {
            let [receiving, reading, sending, emergency] = (pieces.0.each_ref())
                .map(|it| it.iter().skip(start).take(SPANS_OF_A_LINE).copied().collect());
            lines.push(Line {
                database: database.to_owned(),
                mailboxes: record.mailboxes(database).try_into().unwrap_or(u32::MAX),
                created: Some(life.start).filter(|time| *time > 0),
                removed: Some(life.end).filter(|time| *time < u64::MAX),
                receiving,
                reading,
                emergency,
                sending,
                intermittent: intermittent
                    .iter()
                    .skip(start)
                    .take(SPANS_OF_A_LINE)
                    .cloned()
                    .collect(),
            });
        }
    }
    lines
}

fn seconds_of(day: u64) -> Range<u64> {
    day * DAY..(day + 1) * DAY
}

fn file_name(day: u64) -> String {
    calendar::format(day * DAY, "%Y-%m-%d.log")
}

impl Store {
    /// Reads all files. Also returns a sentence for each damaged one.
    pub fn open(directory: &Path) -> io::Result<(Self, Record, Vec<String>)> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        let mut days = BTreeSet::new();
        for entry in fs::read_dir(directory)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            let day = name.strip_suffix(".log").and_then(calendar::start_of).map(|time| time / DAY);
            days.extend(day.filter(|day| file_name(*day) == name));
        }
        let mut record = Record::default();
        let mut damage = Vec::new();
        for day in &days {
            let name = file_name(*day);
            let load = |line: Line| line.load(&mut record, *day);
            match File::open(directory.join(&name))
                .and_then(|it| journal::read(BufReader::new(it), load))
            {
                Ok(0) => {}
                Ok(_) => damage.push(format!("Corrupt records in {name} were skipped.")),
                Err(error) => damage.push(format!("{name} cannot be read: {error}.")),
            }
            record.trim(SPANS_MAX);
        }
        Ok((Self { directory: directory.into(), days, unsaved: BTreeSet::new() }, record, damage))
    }

    /// Has the next save write these days too.
    pub fn mark_changed(&mut self, days: BTreeSet<u64>) {
        self.unsaved.extend(days);
    }

    /// Writes the days that may have changed, and deletes those that have expired.
    pub fn save(&mut self, record: &Mutex<Record>, now: u64) -> io::Result<()> {
        let today = now / DAY;
        self.unsaved.extend([now.saturating_sub(HOUR) / DAY, today]);
        lock(record).trim(SPANS_MAX);
        for day in self.unsaved.clone() {
            let lines = lines(&lock(record), day);
            if !lines.is_empty() || self.days.contains(&day) {
                let path = self.directory.join(file_name(day));
                files::replace(&path, &journal::encode(&lines), Access::mode(0o600))?;
                self.days.insert(day);
            }
            // Today is written once more, even if the clock has jumped to another day by then.
            self.unsaved.retain(|it| *it != day || day == today);
        }
        while self.days.len() > FILES_MAX
            && let Some(day) = self.days.iter().copied().max_by_key(|day| day.abs_diff(today))
        {
            files::if_exists(fs::remove_file(self.directory.join(file_name(day))))?;
            self.days.remove(&day);
            lock(record).forget(seconds_of(day));
        }
        Ok(())
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub const DAY_NUMBER: u64 = 20_000;
    const MIDNIGHT: u64 = DAY_NUMBER * DAY;

    /// An interruption that crosses midnight.
    pub fn sample() -> Record {
        let mut record = Record::default();
        for (database, component) in [("DB1", Component::Reading), ("DB2", Component::Receiving)] {
            record.describe(database, 7, MIDNIGHT - 900..MIDNIGHT + 900);
            for (reach, condition) in [(600, Condition::Good), (60, Condition::Failing)] {
                record.set(
                    database,
                    component,
                    Span { from: MIDNIGHT - reach, to: MIDNIGHT + reach, condition },
                );
            }
        }
        record
    }

    fn save(directory: &Path, record: Record, now: u64) -> Record {
        let record = Mutex::new(record);
        Store::open(directory).unwrap().0.save(&record, now).unwrap();
        record.into_inner().unwrap()
    }

    #[test]
    fn a_record_that_flaps_all_day_is_read_as_it_was_saved() {
        let directory = tempfile::tempdir().unwrap();
        let mut record = sample();
        for from in (MIDNIGHT..MIDNIGHT + DAY).step_by(10) {
            let span = Span { from, to: from + 5, condition: Condition::Failing };
            Component::ALL.into_iter().for_each(|component| record.set("DB3", component, span));
            let span =
                Span { from: from + 6, to: from + 9, condition: Condition::Intermittent(40) };
            record.set("DB3", Component::Receiving, span);
        }
        let record = save(directory.path(), record, MIDNIGHT + 600);
        let (_, read, damage) = Store::open(directory.path()).unwrap();
        assert!(read == record && damage.is_empty(), "{damage:?}");
    }

    #[test]
    fn a_corrupt_line_becomes_unmeasured_time() {
        let directory = tempfile::tempdir().unwrap();
        save(directory.path(), sample(), MIDNIGHT + 600);
        let file = directory.path().join(file_name(DAY_NUMBER));
        fs::write(&file, fs::read_to_string(&file).unwrap().replacen("false", "true", 1)).unwrap();
        let (_, record, damage) = Store::open(directory.path()).unwrap();
        let day = |name, component| record.availability([name], component, seconds_of(DAY_NUMBER));
        assert_eq!(day("DB1", Component::Reading).ratio(), None);
        assert_eq!(day("DB2", Component::Receiving).ratio(), Some(0.9));
        assert_eq!(damage.len(), 1);
    }

    #[test]
    fn the_day_that_is_farthest_from_today_expires() {
        let directory = tempfile::tempdir().unwrap();
        save(directory.path(), sample(), MIDNIGHT + 600);
        for day in 1..FILES_MAX as u64 {
            fs::write(directory.path().join(file_name(DAY_NUMBER + day)), "").unwrap();
        }
        let record = save(directory.path(), sample(), MIDNIGHT + 397 * DAY);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), FILES_MAX);
        assert_eq!(record.next_measured(0), Some(MIDNIGHT));
    }
}
