//! One line of JSON for each result while the bench runs, added to a file; tables from all of
//! them, in Markdown, at the end.
//!
//! A measurement may be made in parts, on other days or after a change: every line names what it
//! is of, and of two lines of the same name the later one counts.

use std::fmt::Write as _;
use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use serde::{Deserialize, Serialize};

use crate::cells::Cell;
use crate::compare::Comparison;
use crate::limits::Limits;
use crate::mailboxes::Sizes;
use crate::scale::{self, Ratio, Stretch};
use crate::seeds::Seeded;
use crate::series::Series;

/// What was measured.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Line {
    /// The machine by itself.
    Limits(Limits),
    /// Deliveries.
    Cell(Cell),
    /// Deliveries beside other systems.
    Comparison(Comparison),
    /// A large mailbox beside a small one.
    Sizes(Sizes),
    /// A copy built from another one.
    Seeded(Seeded),
    /// Any figure that needs no table or sentence of its own.
    Series(Series),
    /// A figure of `bench scale`.
    Ratio(Ratio),
    /// Consecutive deliveries into a growing store.
    Stretch(Stretch),
}

impl Line {
    fn name(&self) -> String {
        match self {
            Self::Limits(_) => "limits".to_owned(),
            Self::Cell(cell) => cell.name(),
            Self::Comparison(comparison) => format!("compare-{}", comparison.cell),
            Self::Sizes(sizes) => format!("mailbox-{}", sizes.messages),
            Self::Seeded(_) => "seeded".to_owned(),
            Self::Series(series) => series.name.clone(),
            Self::Ratio(ratio) => format!("ratio-{}", ratio.name),
            Self::Stretch(stretch) => format!("stretch-{}-{}", stretch.store, stretch.messages),
        }
    }
}

/// Everything that was measured.
#[derive(Debug, Default)]
pub struct Report {
    lines: Vec<Line>,
    file: Option<PathBuf>,
}

impl Report {
    /// Results are added to this file, besides being printed.
    pub fn into_file(file: &Path) -> Self {
        Self { lines: Vec::new(), file: Some(file.to_path_buf()) }
    }

    /// The results in these files, in their order.
    pub fn read(files: &[PathBuf]) -> anyhow::Result<Self> {
        let mut report = Self::default();
        for file in files {
            let shown = file.display();
            let text = std::fs::read_to_string(file).with_context(|| format!("read {shown}"))?;
            for (place, line) in text.lines().enumerate().filter(|(_, line)| !line.is_empty()) {
                let line = serde_json::from_str(line)
                    .with_context(|| format!("{shown}, line {}: no result of ours", place + 1))?;
                report.keep(line);
            }
        }
        Ok(report)
    }

    fn keep(&mut self, line: Line) {
        let name = line.name();
        self.lines.retain(|known| known.name() != name);
        self.lines.push(line);
    }

    /// Prints a result, adds it to the file and keeps it for the tables.
    pub fn add(&mut self, line: Line) -> anyhow::Result<()> {
        let text = serde_json::to_string(&line)?;
        println!("{text}");
        if let Some(file) = &self.file {
            let mut file = OpenOptions::new().create(true).append(true).open(file)?;
            writeln!(file, "{text}")?;
        }
        self.keep(line);
        Ok(())
    }

    /// Adds the values of one figure. Its name includes their unit.
    pub fn series(&mut self, name: impl Into<String>, values: Vec<f64>) -> anyhow::Result<()> {
        self.add(Line::Series(Series { name: name.into(), values }))
    }

    /// Adds figures about one subject that were each taken once.
    pub fn figures(&mut self, subject: &str, figures: &[(&str, f64)]) -> anyhow::Result<()> {
        figures
            .iter()
            .try_for_each(|(name, value)| self.series(format!("{subject}, {name}"), vec![*value]))
    }

    /// All results as one JSON array.
    pub fn json(&self) -> anyhow::Result<String> {
        Ok(serde_json::to_string_pretty(&self.lines)?)
    }

    /// The tables, in Markdown.
    pub fn tables(&self) -> String {
        let mut text = String::new();
        let comparisons = self.lines.iter().filter_map(|line| match line {
            Line::Comparison(comparison) => Some(comparison.table()),
            _ => None,
        });
        let tables = [self.limit_text(), self.cell_table(), self.rest_text()];
        for table in comparisons.chain(tables).chain(scale::tables(&self.lines)) {
            if !table.is_empty() {
                let _ = writeln!(text, "{table}");
            }
        }
        text
    }

    fn limit_text(&self) -> String {
        let mut text = String::new();
        for line in &self.lines {
            let Line::Limits(limits) = line else { continue };
            let _ = writeln!(
                text,
                "Limits of the machine: durable writes a second 4 KB {:.0} (three files {:.0}), \
                 52 KB {:.0} (three files {:.0}); loopback {:.0} MiB/s, {:.0} us there and back.",
                limits.writes_4k_one_file,
                limits.writes_4k_three_files,
                limits.writes_52k_one_file,
                limits.writes_52k_three_files,
                limits.loopback_mib,
                limits.loopback_round_trip_us
            );
        }
        text
    }

    fn cells(&self) -> Vec<&Cell> {
        let mut cells: Vec<&Cell> = self.lines.iter().filter_map(as_cell).collect();
        cells.sort_by_key(|cell| {
            (cell.mode.clone(), cell.way.clone(), cell.size, cell.databases, cell.clients)
        });
        cells
    }

    fn cell_table(&self) -> String {
        let cells = self.cells();
        if cells.is_empty() {
            return String::new();
        }
        let mut text = String::from(
            "| cell | s | mails/s | p50 ms | p99 ms | max ms | CPU us | of it client | \
             memory MiB | disk bytes/byte | limit/s | ratio | others' cores |\n\
             | --- | --: | --: | --: | --: | --: | --: | --: | --: | --: | --: | --: | --: |\n",
        );
        for cell in cells {
            let _ = writeln!(
                text,
                "| {} | {:.0} | {:.0} | {:.2} | {:.2} | {:.0} | {:.0} | {:.0} | {:.0} | {:.2} | \
                 {:.0} | {:.2} | {:.2} |",
                cell.name(),
                cell.seconds,
                cell.per_second,
                cell.p50_ms,
                cell.p99_ms,
                cell.max_ms,
                cell.cpu_us(),
                cell.client_cpu_us,
                cell.anonymous_mib,
                cell.written_per_byte,
                cell.limit_per_second,
                cell.ratio,
                cell.others_cores
            );
        }
        text
    }

    fn rest_text(&self) -> String {
        self.lines.iter().filter_map(sentence).map(|line| format!("- {line}\n")).collect()
    }
}

fn as_cell(line: &Line) -> Option<&Cell> {
    match line {
        Line::Cell(cell) => Some(cell),
        _ => None,
    }
}

fn sentence(line: &Line) -> Option<String> {
    match line {
        Line::Sizes(sizes) => Some(sizes.sentence()),
        Line::Seeded(seeded) => Some(seeded.sentence()),
        Line::Series(series) => Some(series.sentence()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_results_of_one_name_the_later_counts() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("results.jsonl");
        let figures = [("one", 10.0), ("many", 700.0), ("one", 20.0)];
        Report::into_file(&file).figures("Rate", &figures).expect("written");
        let again = Report::read(&[file]).expect("read");
        assert_eq!(again.lines.len(), 2);
        let table = again.tables();
        assert!(table.contains("one: 20") && table.contains("many: 700"), "{table}");
        assert!(!table.contains("one: 10"), "{table}");
    }
}
