//! Reads the lists that accompany the users: aliases, forwards, alias domains and quotas.
//!
//! Each row starts with an address or a domain, and its other cells are the value.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use credentials::passwd;
use dag_admin::accounts::{folded, key};
use directory::accounts::routing::SEND_AS;
use directory::address::Address;
use serde::Serialize;

use super::source::{decoded, is_decoration, stated_rows};

/// A smaller number was meant in another unit.
const QUOTA_MIN: u64 = 100_000;

/// The files of the lists.
#[derive(Debug, Default, clap::Args)]
pub struct ListArgs {
    /// Also sync aliases, from rows of alias and user. An alias is a login name too
    #[arg(long, value_name = "FILE")]
    aliases: Option<PathBuf>,
    /// Also sync forwards and catch-alls, from rows of address or @DOMAIN and targets
    #[arg(long, value_name = "FILE")]
    forwards: Option<PathBuf>,
    /// Also sync alias domains, from rows of alias domain and target domain
    #[arg(long, value_name = "FILE")]
    alias_domains: Option<PathBuf>,
    /// Also sync storage quotas, from rows of address and size. 0 means no limit
    #[arg(long, value_name = "FILE")]
    quotas: Option<PathBuf>,
}

impl ListArgs {
    pub fn files(&self) -> impl Iterator<Item = (Kind, &Path)> {
        let all = [
            (Kind::Alias, &self.aliases),
            (Kind::Forward, &self.forwards),
            (Kind::AliasDomain, &self.alias_domains),
            (Kind::Quota, &self.quotas),
        ];
        all.into_iter().filter_map(|(kind, path)| Some((kind, path.as_deref()?)))
    }
}

/// What a list contains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    Alias,
    Forward,
    AliasDomain,
    Quota,
}

impl Kind {
    pub fn noun(self) -> &'static str {
        match self {
            Self::Alias => "alias",
            Self::Forward => "forward",
            Self::AliasDomain => "alias domain",
            Self::Quota => "quota",
        }
    }

    /// An alias domain is stored as a catch-all, so the two share their names.
    fn namespace(self) -> Self {
        if self == Self::AliasDomain { Self::Forward } else { self }
    }
}

/// One row of a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Row {
    pub kind: Kind,
    pub line: usize,
    /// An address or `@domain`.
    pub name: String,
    /// The targets, or a number of bytes. It is empty if the row is invalid, which leaves its item as it is.
    pub values: Vec<String>,
}

/// The content of all lists.
#[derive(Debug, Default)]
pub struct Lists {
    /// The kinds for which a file was given.
    pub kinds: Vec<Kind>,
    pub rows: Vec<Row>,
    /// The invalid lines, with their causes.
    pub problems: Vec<(usize, String)>,
    /// Why a file seems to have been cut off.
    pub truncation: Option<String>,
    first_lines: HashMap<(Kind, String), (Kind, usize)>,
}

impl Lists {
    /// Adds one file. Fails if the file as a whole cannot be read.
    pub fn add(&mut self, kind: Kind, bytes: &[u8]) -> Result<(), String> {
        let bytes = decoded(bytes)?;
        if bytes.contains(&0) {
            return Err("it contains NUL bytes, so it is damaged or is not a text file".into());
        }
        self.kinds.push(kind);
        let (noun, mut count, mut has_header) = (kind.noun(), 0, false);
        for (line, text) in passwd::lines(&bytes)? {
            let lossy = String::from_utf8_lossy(text);
            let Some(row) = passwd::content(&lossy).filter(|it| !is_decoration(it)) else {
                continue;
            };
            if let Some(stated) = stated_rows(row) {
                if stated != count {
                    self.truncation = Some(format!("{count} rows of {stated} in the {noun} list"));
                }
                continue;
            }
            let is_separator = |it: char| it.is_whitespace() || "|,;\"".contains(it);
            let cells: Vec<&str> = row.split(is_separator).filter(|it| !it.is_empty()).collect();
            // A header, or Excel's `sep=` line.
            let has_size = cells.iter().any(|it| it.starts_with(|it: char| it.is_ascii_digit()));
            if count == 0 && !row.contains(['@', '.']) && !has_size && !has_header {
                has_header = !row.trim_start_matches('"').starts_with("sep=");
                check_header(kind, &cells)?;
                continue;
            }
            count += 1;
            let added = match str::from_utf8(text) {
                Ok(_) => self.add_row(kind, line, &cells),
                Err(_) => Err("the line is not valid UTF-8; save the file as UTF-8".into()),
            };
            self.problems.extend(added.err().map(|why| (line, format!("{noun} list: {why}"))));
        }
        let last = bytes.rsplit(|byte| b"\r\n".contains(byte)).next().unwrap_or_default();
        if !last.trim_ascii().is_empty() {
            self.truncation = Some(format!("a last line without a line break in the {noun} list"));
        }
        Ok(())
    }

    fn add_row(&mut self, kind: Kind, line: usize, cells: &[&str]) -> Result<(), String> {
        let (name, cells) = cells.split_first().ok_or("the row is empty")?;
        let name = match kind {
            Kind::AliasDomain => domain(name)?,
            Kind::Forward if name.starts_with('@') => domain(name)?,
            _ => address(name)?,
        };
        let first = *self.first_lines.entry((kind.namespace(), key(&name))).or_insert((kind, line));
        if first != (kind, line) {
            return Err(format!(
                "{name} already appears in line {} of the {} list",
                first.1,
                first.0.noun()
            ));
        }
        let values = values(kind, cells);
        self.rows.push(Row { kind, line, name, values: values.clone().unwrap_or_default() });
        values.map(drop)
    }
}

/// Fails unless a header confirms what the columns mean by their position.
fn check_header(kind: Kind, cells: &[&str]) -> Result<(), String> {
    let Some((first, rest)) = cells.split_first() else { return Ok(()) };
    let (first, rest) = (first.to_lowercase(), rest.join("_").to_lowercase());
    let is_source = |name: &str| ["alias", "source", "from"].iter().any(|it| name.starts_with(it));
    let (fits, example) = match kind {
        Kind::Quota => {
            (["quota", "quota_bytes", "bytes", "size", "limit"].contains(&&*rest), "user,quota")
        }
        _ => {
            let is_plain = ["address", "email", "domain"].contains(&&*first);
            ((is_source(&first) || is_plain) && !is_source(&rest), "source,target")
        }
    };
    if fits || first.starts_with("sep=") {
        return Ok(());
    }
    Err(format!(
        "its header may mean another order or unit; check that the columns are `{example}` and that a plain size is in \
         bytes, and then use that header or none"
    ))
}

fn values(kind: Kind, cells: &[&str]) -> Result<Vec<String>, String> {
    match (kind, cells) {
        (_, []) => Err("the second column is empty".into()),
        // A separator of thousands would otherwise pass for a unit's position.
        (Kind::Quota, [_, unit, ..]) if unit.starts_with(|it: char| it.is_ascii_digit()) => {
            Err("the size has a separator in it; write 5GB or 5000000000".into())
        }
        (Kind::Quota, _) => {
            let size = units::size::bytes(&cells.concat());
            match size.map_err(|error| error.to_string())? {
                1..QUOTA_MIN => Err("the quota is below 100 KB; add the unit, as in 500MB".into()),
                size => Ok(vec![size.to_string()]),
            }
        }
        (Kind::Forward, [target]) if target.starts_with('@') => Ok(vec![domain(target)?]),
        (Kind::Forward, _) => cells.iter().map(|it| address(it)).collect(),
        (Kind::Alias, [user]) => Ok(vec![address(user)?]),
        (Kind::AliasDomain, [target]) => Ok(vec![domain(target)?]),
        _ => Err("the row has more than two columns".into()),
    }
}

/// Keeps the letter case, which a server outside may distinguish.
fn address(text: &str) -> Result<String, String> {
    Address::parse(text).map_err(|error| format!("an address is invalid: {error}"))?;
    if folded(text).contains(SEND_AS) {
        return Err(format!("the detail {SEND_AS} is reserved"));
    }
    Ok(text.to_owned())
}

fn domain(text: &str) -> Result<String, String> {
    let name = format!("@{}", folded(text.strip_prefix('@').unwrap_or(text)));
    Address::parse(&format!("x{name}")).map_err(|error| format!("a domain is invalid: {error}"))?;
    Ok(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_header_neither_hides_a_row_nor_contradicts_the_columns() {
        let problems = |kind, text: &str| {
            let mut lists = Lists::default();
            lists.add(kind, text.as_bytes()).map(|()| lists.problems.len())
        };
        assert_eq!(problems(Kind::Forward, "sep=,\naddress,goto\na@x.org,b@x.org\n"), Ok(0));
        assert_eq!(problems(Kind::Quota, "bob,5GB\na@x.org,5GB\n"), Ok(1));
        assert_eq!(problems(Kind::Quota, "a@x.org,500\n"), Ok(1));
        assert_eq!(problems(Kind::Alias, "alias,user\ninfo,bob\n"), Ok(1));
        for (kind, header) in [
            (Kind::Forward, "goto,address"),
            (Kind::Forward, "to,from"),
            (Kind::Alias, "user,alias"),
            (Kind::Alias, "mailbox,address"),
            (Kind::Quota, "user,QuotaMB"),
            (Kind::Quota, "user,Quota (MB)"),
        ] {
            assert!(problems(kind, &format!("{header}\n")).is_err(), "{header}");
        }
    }
}
