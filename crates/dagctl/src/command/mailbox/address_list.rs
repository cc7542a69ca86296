//! Reads the list of addresses for `mailbox create --from`, as an editor or a spreadsheet saves it.
//!
//! A list without a header has an address and optionally a database on each line. A list with a header can have any
//! columns, of which the address and the database are used. Nothing is skipped silently once the addresses have begun.

use std::collections::HashMap;

use directory::address::Address;
use mail_import::sheet::{self, Row, Sheet, title, trimmed};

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

/// Returns each address once, or a sentence for every line that cannot be used.
pub fn parse(text: &str) -> Result<Vec<Entry>, Vec<String>> {
    let sheet = sheet::read(text).map_err(|why| vec![why])?;
    let rows =
        titled_rows(&sheet).unwrap_or_else(|| sheet.rows.iter().filter_map(plain_row).collect());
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

/// The entries below a header, if there is one.
fn titled_rows(sheet: &Sheet) -> Option<Vec<Result<Entry, String>>> {
    let is_known =
        |cell: &str| ADDRESS_TITLES.iter().chain(&DATABASE_TITLES).any(|it| *it == title(cell));
    let (titles, rows) = sheet.titled(is_known)?;
    let column = |known: &&str| titles.cells.iter().position(|cell| title(cell) == *known);
    let address = ADDRESS_TITLES.iter().find_map(column)?;
    let database = DATABASE_TITLES.iter().find_map(column);
    // Any sentence has words; only these two make a header of them.
    if sheet.separator == ' ' && (titles.cells.len() != 2 || database.is_none()) {
        return None;
    }
    let entry = |row: &Row| {
        let line = row.line;
        if row.cells.iter().any(|cell| cell.lines().skip(1).any(|rest| rest.contains('@'))) {
            return Err(format!(
                "line {line} has a quotation mark that is not closed on that line"
            ));
        }
        let database = database.map(|at| unquoted(row.cell(at))).filter(|name| !name.is_empty());
        let address = sheet::address(unquoted(row.cell(address))).to_owned();
        Ok(Entry { line, address, database: database.map(str::to_owned) })
    };
    Some(rows.into_iter().map(entry).collect())
}

/// No address or database name contains a separator, so a typed list may use any of them in any line.
fn plain_row(row: &Row) -> Option<Result<Entry, String>> {
    let (line, text) = (row.line, row.cells.join(" "));
    let text = text.split_once(" #").map_or(text.as_str(), |(text, _)| text);
    // `Ann Smith <ann@example.org>` has a name where other lines have the address.
    let text = match text.split_once('<') {
        Some((name, rest)) if !name.contains('@') => rest,
        _ => text,
    };
    let separates = |sign: char| sign.is_whitespace() || ",;|".contains(sign);
    let words: Vec<&str> =
        text.split(separates).map(unquoted).filter(|it| !it.is_empty()).collect();
    let (address, database) = match words[..] {
        [] => return None,
        [address] => (address, None),
        [address, database] if address.contains('@') && !database.contains('@') => {
            (address, Some(database.to_owned()))
        }
        _ => {
            return Some(Err(format!(
                "line {line}: expected ADDRESS or ADDRESS,DATABASE; a list with other columns needs \
                 a header line that names the column `address`"
            )));
        }
    };
    Some(Ok(Entry { line, address: sheet::address(address).to_owned(), database }))
}

/// Removes the quotation marks that are not CSV's own.
fn unquoted(cell: &str) -> &str {
    let cell = trimmed(trimmed(cell).trim_matches(['"', '“', '”', '„']));
    cell.strip_prefix('\'').and_then(|cell| cell.strip_suffix('\'')).unwrap_or(cell)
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
            "sep=;\nann@example.org;DB1\n\"Smith, Ben\" <ben@example.org>",
            "ann@example.org,DB1\n\"Smith, Ben\" <ben@example.org>",
            "Mail, March\nDepartment,Email,DB\nSales,ann@example.org,DB1\n,“ben@example.org”",
            "List of each user\nEmail\tDB\nann@example.org\tDB1\nben@example.org",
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
            ("email,name\na@example.org,\"Ann\nb@example.org,Ben\n", "line 2 has a quotation mark"),
            ("a@example.org:{SHA512}abc\n", "line 1: \"a@example.org:{SHA512}abc\" is not"),
            (
                "email,name\na@example.org,\"Ann\nb@example.org,Ben\"\n",
                "line 2 has a quotation mark",
            ),
            ("Ann,a@example.org\nname,email\nBen,b@example.org\n", "line 1: expected ADDRESS"),
            ("Ann <a@example.org>\nemail\nb@example.org\n", "line 2: \"email\" is not"),
            ("Email address\na@example.org DB1\n", "line 1: expected ADDRESS"),
            ("email\n# none\n", "it contains no addresses"),
        ] {
            let problems = read(text).expect_err(text);
            assert!(problems.contains(why), "{text}: {problems}");
        }
    }
}
