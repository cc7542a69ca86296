//! `--map`: the operator's statement of whose mail a path is.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

use mail_import::files::Assignment;
use mail_import::sheet::{self, Row, Sheet, ends_in_domain, trimmed};

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Reads each value as `PATH=ADDRESS`, or as a file of such pairs. A relative path is looked for in
/// the `trees`, and then in the current directory.
pub fn read(values: &[String], trees: &[PathBuf]) -> Result<Vec<Assignment>> {
    let mut assignments = Vec::new();
    let mut earlier: HashMap<PathBuf, String> = HashMap::new();
    for value in values {
        let refused =
            |why| Failure::new(Exit::Failed, format!("Cannot use --map {value}.")).why(why);
        for (place, path, address) in pairs(value).map_err(refused)? {
            if !ends_in_domain(&address) {
                return Err(refused(format!(
                    "{place}expected a path, and then ADDRESS or @DOMAIN"
                )));
            }
            let mut places =
                trees.iter().map(|tree| tree.join(&path)).chain([PathBuf::from(&path)]);
            let found = places.find_map(|it| Some((it.canonicalize().ok()?, it)));
            let Some((real, path)) = found.filter(|_| !path.is_empty()) else {
                return Err(refused(format!("{place}the path \"{path}\" does not exist")));
            };
            match earlier.insert(real, address.clone()) {
                None => assignments.push(Assignment { path, address }),
                Some(other) if other == address => {}
                Some(other) => {
                    let path = path.display();
                    return Err(refused(format!("{place}{path} is already assigned to {other}")));
                }
            }
        }
    }
    Ok(assignments)
}

/// Each path and its address, after the words that locate the pair in an error.
fn pairs(value: &str) -> Result<Vec<(String, String, String)>, String> {
    if let Some((path, address)) = value.rsplit_once('=').filter(|_| !Path::new(value).is_file()) {
        return Ok(vec![(String::new(), path.to_owned(), address.to_owned())]);
    }
    let text = mail_import::files::read_sheet(Path::new(value)).map_err(|error| {
        format!("it is not PATH=ADDRESS, and cannot be read as a file: {error}")
    })?;
    let sheet = sheet::read(&text)?;
    let columns = titled_columns(&sheet);
    let rows = columns.as_ref().map_or_else(|| sheet.rows.iter().collect(), |it| it.1.clone());
    // A path that has no address must not pass for a title.
    let is_title =
        |row: &&Row| columns.is_none() && !row.cells.iter().any(|cell| cell.contains(['@', '/']));
    let pair = |row: &Row| {
        let place = format!("line {}: ", row.line);
        let cells: Vec<&str> = match &columns {
            Some((columns, _)) => columns.iter().map(|at| trimmed(row.cell(*at))).collect(),
            None => row.cells.iter().map(|cell| trimmed(cell)).collect(),
        };
        let (path, address) = match cells[..] {
            [one] => one.rsplit_once('=').unwrap_or((one, "")),
            [address, path] if ends_in_domain(address) && !ends_in_domain(path) => (path, address),
            [path, address] => (path, address),
            _ => return Err(format!("{place}expected two columns, or titles Path and Address")),
        };
        Ok((place, trimmed(path).to_owned(), trimmed(address).to_owned()))
    };
    let pairs = rows.into_iter().skip_while(is_title).map(pair).collect::<Result<Vec<_>, _>>()?;
    if pairs.is_empty() { Err("it contains no addresses".to_owned()) } else { Ok(pairs) }
}

/// The columns of the path and the address and the rows below them, if titles name both.
fn titled_columns(sheet: &Sheet) -> Option<([usize; 2], Vec<&Row>)> {
    const TITLES: [&str; 2] = ["path directory", "address email emailaddress mailbox"];
    let means = |titles: &str, cell: &str| titles.split(' ').any(|it| it == sheet::title(cell));
    let (row, rows) = sheet.titled(|cell| TITLES.iter().any(|titles| means(titles, cell)))?;
    let [path, address] = TITLES.map(|titles| row.cells.iter().position(|it| means(titles, it)));
    Some(([path?, address?], rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_come_from_the_command_line_or_from_a_sheet() {
        let root = tempfile::tempdir().expect("a directory");
        let (ann, list) = (root.path().join("ann"), root.path().join("map.csv"));
        std::fs::create_dir(&ann).expect("a directory");
        let read = |value: &str| read(&[value.to_owned()], &[root.path().to_path_buf()]);
        let from_file = |text: &str| {
            std::fs::write(&list, text).expect("written");
            read(&list.to_string_lossy())
        };
        let wanted = Ok(vec![Assignment { path: ann, address: "a@example.org".to_owned() }]);
        assert_eq!(read("ann=a@example.org"), wanted);
        for text in [
            "Path;Address\r\nann;a@example.org\r\n",
            "a@example.org,ann",
            "ann=a@example.org",
            "Owner,E-Mail,Path,Note\nAnn Lee,a@example.org,ann,left",
        ] {
            assert_eq!(from_file(text), wanted, "{text}");
        }
        for (text, why) in [
            ("bob,b@example.org", "line 1: the path \"bob\" does not exist"),
            ("ann,a@example.org\nann/,b@example.org", "already assigned to a@example.org"),
            ("ann,a@example.org\nann,\n", "line 2: expected a path"),
        ] {
            let failure = from_file(text).expect_err(text);
            assert!(failure.why[0].contains(why), "{failure:?}");
        }
    }
}
