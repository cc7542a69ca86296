//! Two forms of every answer: a table for people, JSON for programs.
//!
//! Data goes to standard output, talk and progress to standard error. In JSON every field is always
//! present; what is not known is null.
//!
//! All text leaves the program here, where control characters are escaped and suggested commands are completed.

use std::io::{ErrorKind, IsTerminal as _, Write as _};

use comfy_table::presets::NOTHING;
use comfy_table::{ContentArrangement, Table};
use dag_admin::text;
pub use dag_admin::words::hex;
use serde::Serialize;
pub use units::show::{bytes, span};

use crate::failure::{Failure, Result};
use crate::invocation::Invocation;
use crate::suggestion::{complete, complete_json};

/// Commands that list what others wrote, which stays as it is even if it looks like a suggestion.
const QUOTING: [&str; 5] = ["backup history", "events", "mail", "report", "snapshot"];

/// The form of an answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, clap::ValueEnum)]
pub enum Form {
    /// Text and tables for people
    #[default]
    Table,
    /// One JSON document for scripts
    Json,
    /// For a command that is part of another: nothing.
    #[value(skip)]
    Quiet,
}

impl Form {
    /// Prints an answer: the value as JSON, or what `table` makes of it.
    pub fn print<T: Serialize>(self, value: &T, table: impl FnOnce(&T) -> String) -> Result {
        let invocation = Invocation::current();
        let target = if invocation.is_among(&QUOTING) { &[][..] } else { &invocation.target };
        let text = match self {
            Self::Json => {
                let document = serde_json::to_string_pretty(value).map_err(anyhow::Error::from)?;
                text::json(&complete_json(&document, target))
            }
            Self::Table => complete(&table(value), target),
            Self::Quiet => return Ok(()),
        };
        print(text.trim_end())
    }

    /// Prints one record of a stream on one line. Returns false if the reader has closed its end.
    pub fn print_line<T: Serialize>(
        self,
        value: &T,
        line: impl FnOnce(&T) -> String,
    ) -> Result<bool> {
        let line = match self {
            Self::Json => text::json(&serde_json::to_string(value).map_err(anyhow::Error::from)?),
            Self::Table | Self::Quiet => text::line(&line(value)),
        };
        write_out(format!("{line}\n").as_bytes())
    }

    /// Says something to a person; programs do not want to hear it.
    pub fn say(self, text: impl AsRef<str>) {
        if self == Self::Table {
            warn(text.as_ref());
        }
    }

    /// The form for a step of a larger command, whose JSON must not include that of the step.
    pub fn for_step(self) -> Self {
        if self == Self::Json { Self::Quiet } else { self }
    }

    /// Reports a failure, to a person or to a program.
    pub fn fail(self, failure: &Failure) {
        if self != Self::Json {
            return warn(&failure.to_string());
        }
        let next = failure.next.as_ref().map(|next| complete(next, &Invocation::current().target));
        write_error(&(text::json(&Failure { next, ..failure.clone() }.json()) + "\n"));
    }

    /// Whether progress bars make sense.
    pub fn is_lively(self) -> bool {
        self == Self::Table && std::io::stderr().is_terminal()
    }
}

/// Prints data. A reader that closed its end has seen enough.
pub fn print(text: &str) -> Result {
    write_out((text::lines(text) + "\n").as_bytes()).map(drop)
}

/// Writes a message: byte for byte to a file or a pipe, and as harmless text to a terminal.
pub fn print_message(content: &[u8]) -> Result {
    if std::io::stdout().is_terminal() {
        return print(
            String::from_utf8_lossy(content).replace("\r\n", "\n").trim_end_matches('\n'),
        );
    }
    let mut output = std::io::stdout().lock();
    output.write_all(content)?;
    Ok(output.flush()?)
}

/// Says something on standard error, whatever the form of the answer.
pub fn warn(text: &str) {
    write_error(&(text::lines(&complete(text, &Invocation::current().target)) + "\n"));
}

/// Replaces the last line of the terminal, and leaves the cursor on it.
pub fn redraw_line(line: &str) {
    write_error(&format!("\r\x1b[2K{}", text::line(line)));
}

/// Clears the screen and goes to its first line.
pub fn clear_screen() {
    write_error("\x1b[2J\x1b[H");
}

fn write_out(bytes: &[u8]) -> Result<bool> {
    match std::io::stdout().write_all(bytes) {
        Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
        written => Ok(written.map(|()| true)?),
    }
}

/// There is nowhere to report that this failed.
fn write_error(text: &str) {
    let _ = std::io::stderr().write_all(text.as_bytes());
}

/// A table without lines, as wide as its contents.
pub fn table<const N: usize>(
    heads: [&str; N],
    rows: impl IntoIterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING).set_content_arrangement(ContentArrangement::Disabled);
    table.set_header(heads);
    for row in rows {
        table.add_row(row.map(|cell| text::line(&cell)));
    }
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let text = table.to_string();
    text.lines().map(str::trim_end).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_lines_its_columns_up() {
        let text =
            table(["A", "LONG"], [["x".to_owned(), "1".to_owned()], ["yyyy".into(), "2".into()]]);
        assert_eq!(text, "A     LONG\nx     1\nyyyy  2");
    }

    #[test]
    fn a_cell_cannot_forge_a_row() {
        assert_eq!(table(["A"], [["x\ny\x1b[1A".to_owned()]]), "A\nx\\ny\\x1b[1A");
    }
}
