//! Lists as spreadsheets save them and as people type them. No error here quotes a cell, because any
//! cell may be a password.

/// A row that has something in it. Empty cells keep their place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    /// The line on which it starts.
    pub line: usize,
    /// Without the spaces around those that are not quoted, and without empty ones at the end.
    pub cells: Vec<String>,
}

impl Row {
    /// Whether it is a sentence, such as one that stands above a table.
    pub fn is_heading(&self) -> bool {
        let [one] = &self.cells[..] else { return false };
        one.split_once(' ').is_some_and(|(first, _)| !first.contains('@') && !one.ends_with('>'))
    }

    /// The text in a column.
    pub fn cell(&self, column: usize) -> &str {
        self.cells.get(column).map_or("", String::as_str)
    }
}

/// The rows of a list.
pub struct Sheet {
    /// Without empty rows and comments.
    pub rows: Vec<Row>,
    /// What separates its cells.
    pub separator: char,
}

const SEPARATORS: [char; 4] = [',', ';', '\t', '|'];

/// Removes spaces, including the invisible ones that come with pasted text.
pub fn trimmed(text: &str) -> &str {
    text.trim_matches(|it: char| {
        it.is_whitespace() || "\u{200b}\u{200e}\u{200f}\u{feff}".contains(it)
    })
}

/// A title in the form in which titles are compared: its letters, in lower case.
pub fn title(cell: &str) -> String {
    cell.to_lowercase().chars().filter(|it| it.is_alphabetic()).collect()
}

/// The address in a cell, which may be written as `Ann <ann@example.org>` or `mailto:ann@example.org`.
pub fn address(cell: &str) -> &str {
    let cell = trimmed(cell);
    let cell = match cell.strip_suffix('>').filter(|cell| cell.matches('@').count() == 1) {
        Some(cell) => cell.rsplit('<').next().unwrap_or(cell),
        None => cell,
    };
    cell.strip_prefix("mailto:").unwrap_or(cell)
}

/// Whether a text is an address, or `@DOMAIN`, with a domain that has a dot.
pub fn ends_in_domain(text: &str) -> bool {
    let Some((local, domain)) = text.split_once('@') else { return false };
    let is_label =
        |it: &str| !it.is_empty() && it.chars().all(|it| it.is_alphanumeric() || it == '-');
    let top = domain.rsplit_once('.').map_or("", |(_, top)| top);
    !local.contains(|it: char| it.is_whitespace() || it.is_control() || ",;:|<>\"".contains(it))
        && domain.split('.').all(is_label)
        && (top.starts_with("xn--") || (top.len() > 1 && top.chars().all(char::is_alphabetic)))
}

/// The separator that sets an address apart in the most lines. Titles and passwords can contain the
/// others.
fn separator(lines: &[&str]) -> char {
    let score = |sign: char| {
        let is_address = |cell: &str| ends_in_domain(trimmed(cell).trim_matches('"'));
        let fits = |line: &&&str| trimmed(line).contains(sign) && line.split(sign).any(is_address);
        lines.iter().filter(fits).count()
    };
    let with_addresses = lines.iter().filter(|line| line.contains('@'));
    let sign_of = |line: &&str| line.chars().find(|it| SEPARATORS.contains(it));
    let first = with_addresses.chain(lines).find_map(sign_of);
    let best = SEPARATORS.into_iter().max_by_key(|sign| (score(*sign), Some(*sign) == first));
    let best = best.unwrap_or(',');
    if score(' ') > score(best) { ' ' } else { best }
}

impl Sheet {
    /// The row of titles and the rows below it, without its repetitions. Every entry has an address,
    /// so the titles come before the first one. Of several candidates, the one with the most `known`
    /// titles counts, and then the last, since a heading such as "Mail, March" can look like one.
    pub fn titled(&self, known: impl Fn(&str) -> bool) -> Option<(&Row, Vec<&Row>)> {
        let is_above = |row: &&Row| {
            !row.cells.iter().any(|cell| cell.contains('@'))
                || (row.is_heading() && !row.cell(0).contains(SEPARATORS))
        };
        let rank = |(at, row): (usize, &Row)| {
            let count = row.cells.iter().filter(|cell| known(cell)).count();
            // What follows nothing but titles is an entry, even if it reads `user,pw`.
            let is_certain = count > 1 && count == row.cells.len();
            (count > 0).then_some((count, if is_certain { usize::MAX - at } else { at }, at))
        };
        let (.., at) = self.rows.iter().take_while(is_above).enumerate().filter_map(rank).max()?;
        let titles = &self.rows[at];
        Some((titles, self.rows[at + 1..].iter().filter(|it| it.cells != titles.cells).collect()))
    }
}

/// Reads a list. Lines that start with `#` are comments.
pub fn read(text: &str) -> Result<Sheet, String> {
    let is_comment = |line: &str| trimmed(line).starts_with('#');
    let mut lines: Vec<&str> =
        text.lines().map(|it| if is_comment(it) { "" } else { it }).collect();
    // Excel's hint: `sep=;`
    let hint = lines.iter_mut().find(|line| !line.is_empty()).and_then(|line| {
        let sign = line.trim_start_matches('"').to_lowercase().strip_prefix("sep=")?.chars().next();
        *line = "";
        sign.filter(char::is_ascii)
    });
    let sign = hint.unwrap_or_else(|| separator(&lines));
    let text = lines.join("\n") + "\n";
    let mut reader = csv::ReaderBuilder::new();
    reader.has_headers(false).flexible(true).delimiter(sign as u8);
    let (mut rows, mut rest, mut line) = (Vec::new(), text.as_str(), 1);
    for record in reader.from_reader(text.as_bytes()).records() {
        let start = rest.trim_start_matches(['\r', '\n']);
        line += rest[..rest.len() - start.len()].matches('\n').count();
        let record = record.map_err(|_| format!("line {line} is not valid CSV"))?;
        let (mut cells, after) = cells(&record, start, sign).ok_or_else(|| {
            format!(
                "line {line} has a quotation mark without its partner; put the whole cell in \
                 quotation marks and double those inside it"
            )
        })?;
        while cells.pop_if(|cell| cell.is_empty()).is_some() {}
        if cells.iter().any(|cell| !trimmed(cell).is_empty()) {
            rows.push(Row { line, cells });
        }
        line += start[..start.len() - after.len()].matches('\n').count();
        rest = after;
    }
    // A table need not start in the first column of its sheet.
    let indent = |row: &Row| row.cells.iter().take_while(|cell| cell.is_empty()).count();
    let margin = rows.iter().map(indent).min().unwrap_or(0);
    rows.iter_mut().for_each(|row| drop(row.cells.drain(..margin)));
    Ok(Sheet { rows, separator: sign })
}

/// Compares a record with the text that it was read from, since the `csv` crate neither rejects
/// broken quoting nor says which cells were quoted. Returns the cells and the text after them.
fn cells<'t>(
    record: &csv::StringRecord,
    mut text: &'t str,
    sign: char,
) -> Option<(Vec<String>, &'t str)> {
    let mut cells = Vec::new();
    for (column, cell) in record.iter().enumerate() {
        if column > 0 {
            text = text.strip_prefix(sign)?;
        }
        let cell = if text.starts_with('"') {
            let is_closed = |cell: &&str| text.starts_with(&quoted(cell));
            // `"Lee, Ann" <ann@example.org>`
            let name =
                cell.rsplit_once(" <").filter(|(_, it)| it.contains('@') && it.ends_with('>'));
            let whole = [cell, cell.trim_end()].into_iter().find(is_closed);
            let inner = whole.or(name.map(|(name, _)| name).filter(is_closed))?;
            text = text[quoted(inner).len()..].strip_prefix(&cell[inner.len()..])?;
            whole.unwrap_or(cell).to_owned()
        } else {
            text = text.strip_prefix(cell)?;
            // After a space, the crate takes quotation marks literally.
            match trimmed(cell).strip_prefix('"') {
                Some(inner) => inner.strip_suffix('"')?.replace("\"\"", "\""),
                None => trimmed(cell).to_owned(),
            }
        };
        if sign != ' ' || !cell.is_empty() {
            cells.push(cell);
        }
    }
    Some((cells, text))
}

fn quoted(cell: &str) -> String {
    format!("\"{}\"", cell.replace('"', "\"\""))
}
