//! Reads the list of addresses for `mailbox create --from`, as an editor or a spreadsheet saves it.
//!
//! A list without a header has an address and optionally a database on each line. A list with a header can have any
//! columns, of which the address and the database are used. Nothing is skipped silently once the addresses have begun.

use std::collections::HashMap;

use active_manager::address::Address;

/// Titles of the address column, best first, in lower case and without punctuation.
const ADDRESS_TITLES: [&str; 11] = [
    "primarysmtpaddress",
    "emailaddress",
    "mailaddress",
    "email",
    "emails",
    "mail",
    "address",
    "addresses",
    "mailbox",
    "username",
    "user",
];
const DATABASE_TITLES: [&str; 2] = ["database", "db"];
const SEPARATORS: [u8; 4] = *b",;\t|";
/// Characters of a rejected cell that an error repeats.
const QUOTED: usize = 80;

/// One mailbox of the list.
#[derive(Debug, PartialEq, Eq)]
pub struct Entry {
    /// Counted from 1.
    pub line: usize,
    pub address: String,
    pub database: Option<String>,
}

/// What the header says.
struct Columns {
    /// None: white space.
    separator: Option<u8>,
    address: usize,
    database: Option<usize>,
    /// The number of lines up to and including the header.
    lines: usize,
}

/// Returns each address once, or a sentence for every line that cannot be used.
pub fn parse(text: &str) -> Result<Vec<Entry>, Vec<String>> {
    let rows = match header(text) {
        Some(columns) => columns.rows(text),
        None => plain_rows(text),
    };
    let (mut entries, mut problems) = (Vec::<Entry>::new(), Vec::new());
    let mut places = HashMap::new();
    for row in rows {
        let parsed = row.and_then(|entry| match Address::parse(&entry.address) {
            Ok(address) => Ok((address.as_str().to_owned(), entry)),
            Err(error) => Err(format!(
                "line {}: \"{:.QUOTED$}\" is not an email address: {error}",
                entry.line, entry.address
            )),
        });
        let (key, entry) = match parsed {
            Ok(parsed) => parsed,
            Err(problem) => {
                problems.push(problem);
                continue;
            }
        };
        let place = *places.entry(key).or_insert(entries.len());
        let folded = |entry: &Entry| entry.database.as_deref().map(str::to_ascii_lowercase);
        match entries.get(place) {
            None => entries.push(entry),
            Some(first) if folded(first) == folded(&entry) => {}
            Some(first) => problems.push(format!(
                "line {}: {} is listed with another database in line {}",
                entry.line, entry.address, first.line
            )),
        }
    }
    if entries.is_empty() && problems.is_empty() {
        problems.push("it contains no addresses".into());
    }
    if problems.is_empty() { Ok(entries) } else { Err(problems) }
}

/// Finds the header among the lines before the first address. Lines above it are titles.
fn header(text: &str) -> Option<Columns> {
    let is_data = |line: &str| {
        let first = words(line).into_iter().next().unwrap_or_default();
        !is_comment(line) && Address::parse(first).is_ok()
    };
    let above = text.lines().take_while(|line| !is_data(line)).take(20);
    let mut header = None;
    for (number, line) in (1..).zip(above).filter(|(_, line)| !is_comment(line)) {
        if !line.contains('@') {
            // A title such as "Mail, March" looks like a header too, but the header is the last such line.
            header = Columns::of(number, line).or(header);
        } else if header.is_some() {
            break;
        }
    }
    header
}

impl Columns {
    fn of(lines: usize, line: &str) -> Option<Self> {
        let separators = SEPARATORS.into_iter().filter(|sign| line.as_bytes().contains(sign));
        let whole = title(line);
        // One column, whose title may have a space in it.
        let alone = ADDRESS_TITLES.contains(&whole.as_str()).then_some(b',');
        separators.chain(alone).map(Some).chain([None]).find_map(|separator| {
            let titles: Vec<String> = match separator {
                Some(separator) => {
                    reader(line, separator).records().next()?.ok()?.iter().map(title).collect()
                }
                None => line.split_whitespace().map(title).collect(),
            };
            let column = |known: &&str| titles.iter().position(|title| title == known);
            let address = ADDRESS_TITLES.iter().find_map(column)?;
            let database = DATABASE_TITLES.iter().find_map(column);
            // Any sentence has words; only these two make a header of them.
            let is_header = separator.is_some() || (titles.len() == 2 && database.is_some());
            is_header.then_some(Self { separator, address, database, lines })
        })
    }

    fn rows(&self, text: &str) -> Vec<Result<Entry, String>> {
        let start: usize = text.split_inclusive('\n').take(self.lines).map(str::len).sum();
        let text = &text[start..];
        let Some(separator) = self.separator else {
            let lines = (self.lines + 1..).zip(text.lines());
            return lines.filter_map(|(number, line)| self.row(number, &words(line))).collect();
        };
        // The reader's own line numbers are off after empty lines and CRLF.
        let (mut line, mut counted) = (self.lines + 1, 0);
        let row = |record: csv::Result<csv::StringRecord>| {
            let record = match record {
                Ok(record) => record,
                Err(error) => return Some(Err(error.to_string())),
            };
            let at = record.position().map_or(counted, |position| position.byte() as usize);
            let at = text.len() - text[at..].trim_start_matches(['\r', '\n']).len();
            line += text[counted..at].matches('\n').count();
            counted = at;
            // An unclosed quote swallows the lines after it.
            if record.iter().any(|cell| cell.lines().skip(1).any(|rest| rest.contains('@'))) {
                return Some(Err(format!("line {line}: a quotation mark is not closed")));
            }
            self.row(line, &record.iter().map(clean).collect::<Vec<_>>())
        };
        reader(text, separator).records().filter_map(row).collect()
    }

    fn row(&self, line: usize, cells: &[&str]) -> Option<Result<Entry, String>> {
        let address = cells.get(self.address).copied().unwrap_or_default();
        let is_header = !address.contains('@') && ADDRESS_TITLES.contains(&title(address).as_str());
        if cells.iter().all(|cell| cell.is_empty()) || is_comment(cells[0]) || is_header {
            return None;
        }
        let database = self.database.and_then(|column| cells.get(column));
        let database = database.filter(|name| !name.is_empty()).map(|name| (*name).to_owned());
        Some(Ok(Entry { line, address: bare(address).to_owned(), database }))
    }
}

fn plain_rows(text: &str) -> Vec<Result<Entry, String>> {
    let row = |(line, text): (usize, &str)| {
        let text = text.split_once(" #").map_or(text, |(text, _)| text);
        // `Ann Smith <ann@example.org>` has a name where other lines have the address.
        let text = match text.split_once('<') {
            Some((name, rest)) if !name.contains('@') && !is_comment(name) => rest,
            _ => text,
        };
        let entry = |address: &str, database: Option<&str>| {
            let (address, database) = (bare(address).to_owned(), database.map(str::to_owned));
            Some(Ok(Entry { line, address, database }))
        };
        match words(text)[..] {
            [] => None,
            [first, ..] if is_comment(first) => None,
            [address] => entry(address, None),
            [address, database] if address.contains('@') && !database.contains('@') => {
                entry(address, Some(database))
            }
            _ => Some(Err(format!(
                "line {line}: expected ADDRESS or ADDRESS,DATABASE; a list with other columns \
                 needs a header line that names the column `address`"
            ))),
        }
    };
    (1..).zip(text.lines()).filter_map(row).collect()
}

fn reader(text: &str, separator: u8) -> csv::Reader<&[u8]> {
    let mut builder = csv::ReaderBuilder::new();
    builder.has_headers(false).flexible(true).delimiter(separator).from_reader(text.as_bytes())
}

/// The cells of a line without a header. No address or database name contains a separator.
fn words(line: &str) -> Vec<&str> {
    let separates = |sign: char| sign.is_whitespace() || ",;|".contains(sign);
    line.split(separates).map(clean).filter(|word| !word.is_empty()).collect()
}

/// Removes quotes, and the invisible characters that come along with copied text.
fn clean(cell: &str) -> &str {
    let is_padding =
        |sign: char| sign.is_whitespace() || "\"“”„\u{feff}\u{200b}\u{200e}\u{200f}".contains(sign);
    let cell = cell.trim_matches(is_padding);
    cell.strip_prefix('\'').and_then(|cell| cell.strip_suffix('\'')).unwrap_or(cell)
}

/// The address in `Ann <ann@example.org>` or `mailto:ann@example.org`.
fn bare(cell: &str) -> &str {
    let cell = match cell.strip_suffix('>').filter(|cell| cell.matches('@').count() == 1) {
        Some(cell) => cell.rsplit('<').next().unwrap_or(cell),
        None => cell,
    };
    cell.strip_prefix("mailto:").unwrap_or(cell)
}

fn title(cell: &str) -> String {
    cell.chars().filter(char::is_ascii_alphanumeric).collect::<String>().to_ascii_lowercase()
}

fn is_comment(text: &str) -> bool {
    text.trim_start().starts_with('#')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str) -> Result<Vec<String>, String> {
        let shown = |entry: Entry| format!("{} {:?}", entry.address, entry.database);
        Ok(parse(text).map_err(|problems| problems.join("\n"))?.into_iter().map(shown).collect())
    }

    #[test]
    fn lists_are_read_as_people_save_them() {
        let expected = ["ann@example.org Some(\"DB1\")", "ben@example.org None"].map(String::from);
        for text in [
            "ann@example.org,DB1\nben@example.org\n",
            "# new users\r\n\r\n ann@example.org \t DB1 # Ann\r\nben@example.org;;\r\n;;\r\n",
            "\"ann@example.org\",\"DB1\"\nBen Smith <ben@example.org>",
            "mailto:ann@example.org\u{a0}DB1\n\u{200b}ben@example.org\nANN@example.org,db1\n",
            "address database\nann@example.org DB1\nben@example.org\n",
            "sep=;\nMail, March\n\nName;E-Mail Address;DB\nLee, Ann;ann@example.org;DB1\n\
             Name;E-Mail Address;DB\n\"Ben\nSmith\";Ben <ben@example.org>;\n;;\n",
            "Address\tEmail\tDatabase\n1 Main St\tann@example.org\tDB1\n\tben@example.org\n",
        ] {
            assert_eq!(read(text).as_deref(), Ok(&expected[..]), "{text}");
        }
        assert_eq!(read("Email address\nben@example.org\n").as_deref(), Ok(&expected[1..]));
    }

    #[test]
    fn every_line_that_cannot_be_used_is_named() {
        for (text, why) in [
            ("ann\nben@example.org\n", "line 1: \"ann\" is not an email address"),
            ("a@example.org\nb@example.org,c@example.org\n", "line 2: expected ADDRESS"),
            ("A <a@example.org>, B <b@example.org>\n", "line 1: expected ADDRESS"),
            ("a@example.org,DB1\nA@example.org,DB2\n", "line 2: A@example.org is listed with"),
            ("name,email\r\n\r\nAnn,a@example.org\r\nBen,\r\n", "line 4: \"\" is not an email"),
            ("email,name\na@example.org,\"Ann\nb@example.org,Ben\n", "line 2: a quotation mark"),
            ("a@example.org:{SHA512}abc\n", "line 1: \"a@example.org:{SHA512}abc\" is not"),
            ("email\n# none\n", "it contains no addresses"),
        ] {
            let problems = read(text).expect_err(text);
            assert!(problems.contains(why), "{text}: {problems}");
        }
    }
}
