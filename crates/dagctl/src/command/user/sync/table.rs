//! Rows as `mysql -B`, `psql -At` and `sqlite3` print them, with or without a header, and as CSV.

use mail_import::sheet::{title, trimmed};

use super::source::Fields;

const SEPARATORS: [char; 4] = ['\t', '|', ',', ';'];
/// The columns of a table without a header. The last is optional.
const POSITIONAL: [Column; 3] = [Column::Address, Column::Password, Column::Active];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Column {
    Address,
    Domain,
    Password,
    Active,
    Disabled,
    Services,
    Networks,
    Ignored,
    /// A separator at the end of each line leaves one.
    Untitled,
}

impl Column {
    fn titled(cell: &str) -> Option<Self> {
        Some(match title(cell).as_str() {
            "address" | "email" | "emailaddress" | "mail" | "user" | "username" | "userid"
            | "login" => Self::Address,
            "domain" => Self::Domain,
            "password" | "passwd" | "passwordhash" | "hash" | "crypt" => Self::Password,
            "active" | "enabled" => Self::Active,
            "disabled" | "nologin" => Self::Disabled,
            "services" => Self::Services,
            "networks" | "allownets" => Self::Networks,
            _ => return None,
        })
    }
}

/// The layout that a file's first line shows.
pub struct Table {
    separator: char,
    /// Each row starts and ends with the separator, as in the tables of `mysql -t`.
    is_boxed: bool,
    header: Option<String>,
    columns: Vec<Column>,
}

impl Table {
    /// Returns `None` for a passwd file, in which a colon follows the name.
    pub fn detect(row: &str, ignored: &[String]) -> Result<Option<Self>, String> {
        let first = row.trim().chars().find(|it| *it == ':' || SEPARATORS.contains(it));
        let Some(separator) = first.filter(|it| *it != ':') else { return Ok(None) };
        let is_boxed = row.starts_with('|');
        let mut table = Self { separator, is_boxed, header: None, columns: Vec::new() };
        let cells = table.cells(row)?;
        let titles: Vec<_> = cells.iter().map(|cell| Column::titled(cell)).collect();
        let is_header = !row.contains('@')
            && [Column::Address, Column::Password].iter().all(|it| titles.contains(&Some(*it)));
        if !is_header {
            let columns = POSITIONAL.get(..cells.len()).filter(|it| it.len() > 1).ok_or(
                "without a header, the columns must be address, password and optionally active; a \
                 header needs the titles `address` and `password`",
            )?;
            table.columns = columns.to_vec();
            return Ok(Some(table));
        }
        for (cell, column) in cells.iter().zip(titles) {
            let name = cell.escape_debug().to_string();
            let column = match column {
                _ if ignored.iter().any(|it| it.eq_ignore_ascii_case(cell)) => Column::Ignored,
                _ if cell.is_empty() => Column::Untitled,
                Some(column) if !table.columns.contains(&column) => column,
                Some(_) => {
                    return Err(format!(
                        "the column `{name:.40}` repeats another; remove one, or use --ignore"
                    ));
                }
                None => {
                    return Err(format!(
                        "the column `{name:.40}` is not supported; remove it, or use --ignore"
                    ));
                }
            };
            table.columns.push(column);
        }
        table.header = Some(row.to_owned());
        Ok(Some(table))
    }

    /// The header is repeated where the output of several queries is joined.
    pub fn is_header(&self, row: &str) -> bool {
        self.header.as_deref() == Some(row)
    }

    fn cells(&self, row: &str) -> Result<Vec<String>, String> {
        let inner = row.strip_prefix('|').and_then(|it| it.strip_suffix('|'));
        let row = inner.filter(|_| self.is_boxed).unwrap_or(row);
        if !row.starts_with('"') && !row.contains(&format!("{}\"", self.separator)) {
            return Ok(row.split(self.separator).map(|cell| trimmed(cell).to_owned()).collect());
        }
        let mut reader = csv::ReaderBuilder::new();
        reader.has_headers(false).delimiter(self.separator as u8).buffer_capacity(row.len());
        match reader.from_reader(row.as_bytes()).records().next() {
            Some(Ok(record)) if row.matches('"').count().is_multiple_of(2) => {
                Ok(record.iter().map(|cell| trimmed(cell).to_owned()).collect())
            }
            _ => Err("a quotation mark is not closed".into()),
        }
    }

    /// The login name of a row, even of an invalid one.
    pub fn name(&self, row: &str) -> Option<String> {
        let plain = || row.split(self.separator).map(|it| it.trim_matches(['"', ' ']).to_owned());
        self.name_in(&self.cells(row).unwrap_or_else(|_| plain().collect()))
    }

    fn name_in(&self, cells: &[String]) -> Option<String> {
        let cell = |column| cells.get(self.columns.iter().position(|it| *it == column)?);
        let name = cell(Column::Address)?;
        Some(match cell(Column::Domain) {
            Some(domain) if !name.contains('@') && !is_null(domain) => format!("{name}@{domain}"),
            _ => name.clone(),
        })
    }

    pub fn fields(&self, row: &str) -> Result<Fields, String> {
        if row.contains(|it: char| it.is_control() && it != '\t') {
            return Err("the line contains a control character".into());
        }
        let cells = self.cells(row)?;
        if cells.len() != self.columns.len() {
            return Err(format!(
                "the line has {} columns, but the first has {}; a value that contains {:?} needs \
                 quotation marks",
                cells.len(),
                self.columns.len(),
                self.separator
            ));
        }
        let mut fields =
            Fields { name: self.name_in(&cells).unwrap_or_default(), ..Fields::default() };
        for (cell, column) in cells.into_iter().zip(&self.columns) {
            match column {
                Column::Password if is_null(&cell) => return Err("the password is empty".into()),
                // mysql escapes a backslash, and the other clients do not.
                Column::Password if self.separator == '\t' && cell.contains('\\') => {
                    return Err("a backslash between tabs is ambiguous; use {PLAIN.HEX}".into());
                }
                Column::Password => fields.password = cell,
                Column::Active => fields.is_disabled |= !boolean(&cell)?,
                Column::Disabled => fields.is_disabled |= !is_null(&cell) && boolean(&cell)?,
                Column::Services => fields.services = list(&cell),
                Column::Networks => fields.networks = list(&cell),
                Column::Untitled if !cell.is_empty() => {
                    return Err("a value is in a column without a title".into());
                }
                Column::Address | Column::Domain | Column::Ignored | Column::Untitled => {}
            }
        }
        Ok(fields)
    }
}

fn is_null(cell: &str) -> bool {
    ["", "NULL", "\\N"].contains(&cell)
}

/// Also reads the words that spreadsheets write for TRUE and FALSE in other languages.
pub fn boolean(cell: &str) -> Result<bool, String> {
    const TRUE: &str = "1 t true y yes ja oui wahr vrai verdadero verdadeiro vero waar sant sand sann \
                        tosi prawda pravda igaz истина";
    const FALSE: &str = "0 f false n no nein non falsch faux falso onwaar falskt falsk usann epätosi \
                         fałsz nepravda hamis ложь";
    let cell = cell.to_lowercase();
    match [TRUE, FALSE].map(|words| words.split(' ').any(|word| word == cell)) {
        [false, false] => {
            Err("the column `active` or `disabled` must be 1, 0, t, f, true, false, yes or no"
                .into())
        }
        [is_true, _] => Ok(is_true),
    }
}

/// How many of these first lines precede the table: Excel's `sep=` line, and titles above a header. A line that could be
/// a user is never among them.
pub fn preamble(lines: &[impl AsRef<str>], ignored: &[String]) -> usize {
    let content = |line| credentials::passwd::content(line).unwrap_or_default();
    let lines: Vec<&str> = lines.iter().map(AsRef::as_ref).map(content).collect();
    let hint = lines.first().map(|line| line.trim_matches('"').to_ascii_lowercase());
    let has_hint = hint.is_some_and(|it| it.strip_prefix("sep=").is_some_and(|it| it.len() <= 1));
    let header = lines.iter().enumerate().find_map(|(at, line)| {
        let table = Table::detect(line, ignored).ok().flatten()?;
        table.is_header(line).then_some((at, table))
    });
    let is_title = |table: &Table, line: &str| {
        let cells = table.cells(line).unwrap_or_default();
        !line.contains(['@', '{', '$']) && cells.iter().filter(|cell| !cell.is_empty()).count() <= 1
    };
    match header {
        Some((at, table)) if lines[..at].iter().all(|line| is_title(&table, line)) => at,
        _ => usize::from(has_hint),
    }
}

fn list(cell: &str) -> Vec<String> {
    let items = cell.split([',', ' ']).filter(|item| !is_null(item));
    items.map(str::to_owned).collect()
}
