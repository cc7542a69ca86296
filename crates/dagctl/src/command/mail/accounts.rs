//! Accounts of an IMAP server, as somebody lists them or types one.

use std::path::Path;

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// One line of an account list.
pub struct Entry {
    /// The login name on the source server.
    pub login: String,
    /// Present exactly if the list was read with passwords.
    pub password: Option<String>,
    /// The mailbox.
    pub address: String,
}

/// Reads a list. It has no passwords if a master user or a token logs in.
pub fn read(list: &Path, with_passwords: bool) -> Result<Vec<Entry>> {
    let refused = || Failure::new(Exit::Failed, format!("Cannot use {}.", list.display()));
    let text = mail_files::read_list(list).map_err(|error| refused().why(error))?;
    accounts(&text, with_passwords).map_err(|why| refused().why(why))
}

/// What stands between the columns: what comes first in the first line that has any of them.
fn separator(text: &str) -> u8 {
    let mut lines = text.lines().filter(|line| !line.starts_with('#'));
    let first = |signs: &'static [char]| {
        move |line: &str| line.trim().find(signs).map(|at| line.trim().as_bytes()[at])
    };
    lines
        .clone()
        .find_map(first(&[',', ';', '\t']))
        .or(lines.find_map(first(&[' '])))
        .unwrap_or(b',')
}

fn accounts(text: &str, with_passwords: bool) -> Result<Vec<Entry>, String> {
    let mut rows = csv::ReaderBuilder::new()
        .has_headers(false)
        .flexible(true)
        .delimiter(separator(text))
        .comment(Some(b'#'))
        .trim(csv::Trim::All)
        .from_reader(text.as_bytes());
    let mut accounts = Vec::new();
    for row in rows.records() {
        let row = row.map_err(|error| error.to_string())?;
        let line = row.position().map_or(0, csv::Position::line);
        let mut columns = row.iter().filter(|column| !column.is_empty());
        let Some(user) = columns.next() else { continue };
        let titles = ["login", "user", "username", "email", "address", "name"];
        if accounts.is_empty() && titles.iter().any(|title| user.eq_ignore_ascii_case(title)) {
            continue;
        }
        let missing = || format!("line {line}: {user} has no password; expected LOGIN,PASSWORD");
        let password = with_passwords.then(|| columns.next().ok_or_else(missing)).transpose()?;
        let address = columns.next().unwrap_or(user);
        if !address.contains('@') {
            return Err(format!(
                "line {line}: {address} is not an email address; add the address as the last \
                 column"
            ));
        }
        let (login, password) = (user.to_owned(), password.map(str::to_owned));
        accounts.push(Entry { login, password, address: address.to_owned() });
    }
    if accounts.is_empty() {
        return Err("it contains no accounts".to_owned());
    }
    Ok(accounts)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(text: &str, master: bool) -> Result<Vec<[String; 3]>, String> {
        let row = |it: Entry| [it.login, it.password.unwrap_or("secret".to_owned()), it.address];
        Ok(accounts(text, !master)?.into_iter().map(row).collect())
    }

    #[test]
    fn lists_are_read_as_people_write_them() {
        let ann = [["ann", "p,w", "ann@example.org"].map(str::to_owned)];
        for text in [
            "ann,\"p,w\",ann@example.org\n",
            "# all\r\nLogin;Password;Address\r\n\r\nann;p,w;ann@example.org\r\n",
            "ann\tp,w\tann@example.org",
        ] {
            assert_eq!(read(text, false).as_deref(), Ok(ann.as_slice()), "{text}");
        }
        let two = read("ann@example.org secret\nben@example.org 12#3\n", false).expect("two");
        assert_eq!(two[1], ["ben@example.org", "12#3", "ben@example.org"]);
        let one = read("ann@example.org\n", true).expect("one");
        assert_eq!(one, [["ann@example.org", "secret", "ann@example.org"].map(str::to_owned)]);
    }

    #[test]
    fn a_line_that_cannot_be_used_is_named() {
        for (text, why) in [
            ("ann@example.org,x\nben@example.org\n", "line 2: ben@example.org has no password"),
            ("ann,x\n", "line 1: ann is not an email address"),
            ("\n# none\n", "no account"),
        ] {
            let refusal = read(text, false).expect_err(text);
            assert!(refusal.contains(why), "{refusal}");
        }
    }
}
