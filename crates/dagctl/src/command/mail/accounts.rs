//! Accounts of an IMAP server, as somebody lists them or types one.

use std::io::{self, IsTerminal as _};
use std::path::PathBuf;

use mail_imap::{Fingerprint, Login, Server};

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// How mail is read from a server.
#[derive(Debug, clap::Args)]
#[command(next_help_heading = "Options for imaps://SERVER")]
pub struct ServerArgs {
    /// File that lists one account per line as LOGIN,PASSWORD[,ADDRESS], or as LOGIN[,ADDRESS] with
    /// --master
    #[arg(long, value_name = "FILE", conflicts_with_all = ["to", "users"])]
    pub accounts: Option<PathBuf>,
    /// Login name on the source server [default: the address in --to]
    #[arg(long, value_name = "NAME", requires = "to")]
    login: Option<String>,
    /// Master user on the source server, which can log in on behalf of other users
    #[arg(long, value_name = "NAME")]
    master: Option<String>,
    /// Read the password from the first line of this file [default: prompt for it]
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Trust the server certificate with this SHA-256 fingerprint, for example a self-signed one
    #[arg(long, value_name = "SHA256")]
    pub fingerprint: Option<Fingerprint>,
}

/// An account, and the mailbox that gets its mail.
pub struct Account {
    /// Who reads there.
    pub login: Login,
    /// The mailbox.
    pub address: String,
}

fn refused(why: impl ToString) -> Failure {
    Failure::new(Exit::Failed, "Cannot log in to the IMAP server.").why(why)
}

impl ServerArgs {
    /// The accounts to be read: one, or those of the list.
    pub fn read(&self, server: &Server, to: Option<&str>) -> Result<Vec<Account>> {
        if let Some(list) = &self.accounts {
            let what = || format!("Cannot use {}.", list.display());
            let text = mail_files::read_list(list)
                .map_err(|error| Failure::new(Exit::Failed, what()).why(error))?;
            let master = match &self.master {
                Some(master) => Some((master.clone(), self.password(master)?)),
                None => None,
            };
            return accounts(&text, master.as_ref())
                .map_err(|why| Failure::new(Exit::Failed, what()).why(why));
        }
        let address = to.unwrap_or_default().to_owned();
        let user = self.login.clone().or_else(|| server.login.clone());
        let user = user.unwrap_or_else(|| address.clone());
        let password = self.password(self.master.as_ref().unwrap_or(&user))?;
        let login = Login { user, master: self.master.clone(), password };
        Ok(vec![Account { login, address }])
    }

    fn password(&self, of: &str) -> Result<String> {
        let Some(file) = &self.password_file else {
            if !io::stdin().is_terminal() {
                return Err(refused("there is no terminal to prompt for the password")
                    .next("run the same command with --password-file FILE"));
            }
            return rpassword::prompt_password(format!("Password for {of}: ")).map_err(refused);
        };
        let text = mail_files::read_list(file)
            .map_err(|error| refused(format!("{}: {error}", file.display())))?;
        match text.lines().next() {
            Some(line) if !line.is_empty() => Ok(line.to_owned()),
            _ => Err(refused(format!("the first line of {} is empty", file.display()))),
        }
    }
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

fn accounts(text: &str, master: Option<&(String, String)>) -> Result<Vec<Account>, String> {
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
        let password = match master {
            Some((_, password)) => password.as_str(),
            None => columns.next().ok_or_else(|| {
                format!("line {line}: {user} has no password; expected LOGIN,PASSWORD")
            })?,
        };
        let address = columns.next().unwrap_or(user);
        if !address.contains('@') {
            return Err(format!(
                "line {line}: {address} is not an email address; add the address as the last \
                 column"
            ));
        }
        let master = master.map(|(name, _)| name.clone());
        let login = Login { user: user.to_owned(), master, password: password.to_owned() };
        accounts.push(Account { login, address: address.to_owned() });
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
        let master = master.then(|| ("root".to_owned(), "secret".to_owned()));
        let row = |it: Account| [it.login.user, it.login.password, it.address];
        Ok(accounts(text, master.as_ref())?.into_iter().map(row).collect())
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
