//! The accounts of an IMAP server, as somebody lists them. No error here quotes a cell, because any
//! cell may be a password.

use std::collections::HashMap;
use std::path::Path;

use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};

use crate::sheet::{self, Row, ends_in_domain, trimmed};

/// One line of an account list.
pub struct Entry {
    /// The login name on the source server.
    pub login: String,
    /// Present exactly if the list was read with passwords.
    pub password: Option<String>,
    /// The mailbox.
    pub address: String,
}

/// What a column's title says about it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Title {
    Login,
    Password,
    /// The mailbox in Holdfast.
    Address,
    /// The login, the mailbox or both, depending on the other titles.
    Email,
    /// A login or a person's name.
    Name,
}

/// In lower case, with letters only.
const TITLES: [(Title, &str); 5] = [
    (
        Title::Login,
        "login loginname user username userid account accountname source sourceuser sourcelogin \
         oldlogin oldaddress oldemail userprincipalname benutzer benutzername anmeldename konto \
         utilisateur identifiant usuario utente gebruiker gebruikersnaam",
    ),
    (
        Title::Password,
        "password passwd pass pw pwd sourcepassword oldpassword passwort kennwort motdepasse \
         contraseña senha wachtwoord",
    ),
    (
        Title::Address,
        "address mailbox target targetaddress destination destinationaddress newaddress newemail \
         to adresse postfach ziel zieladresse adres",
    ),
    (
        Title::Email,
        "email mail emailaddress mailaddress emailadresse mailadresse adresseemail courriel correo \
         emailadres",
    ),
    (Title::Name, "name"),
];

const USE_TITLES: &str = "title the columns Login, Password and Address";

/// Where the values of a row are.
struct Columns {
    login: usize,
    password: Option<usize>,
    address: Option<usize>,
    /// How many cells a row may have.
    width: usize,
    is_titled: bool,
}

/// Reads a list. It has no passwords if a master user or a token logs in.
pub fn read(list: &Path, with_passwords: bool) -> Result<Vec<Entry>> {
    let refused = || Failure::new(Exit::Failed, format!("Cannot use {}.", list.display()));
    let text = crate::files::read_sheet(list).map_err(|error| refused().why(error))?;
    accounts(&text, with_passwords).map_err(|why| refused().why(why))
}

fn title(cell: &str) -> Option<Title> {
    let word = sheet::title(cell);
    TITLES.iter().find(|(_, words)| words.split(' ').any(|it| it == word)).map(|(title, _)| *title)
}

fn has_address(row: &Row) -> bool {
    row.cells.iter().any(|cell| ends_in_domain(trimmed(cell)))
}

fn accounts(text: &str, with_passwords: bool) -> Result<Vec<Entry>, String> {
    let mut sheet = sheet::read(text)?;
    let is_title = |cell: &str| title(cell).is_some();
    if with_passwords && sheet.separator == '\t' && sheet.titled(is_title).is_none() {
        sheet.rows.iter_mut().for_each(remove_alignment);
    }
    let (columns, rows) = match sheet.titled(is_title) {
        Some((titles, rows)) => (Columns::titled(titles, &rows, with_passwords)?, rows),
        None => {
            let is_heading = |row: &&Row| row.is_heading() && !row.cell(0).contains('@');
            (Columns::plain(with_passwords), sheet.rows.iter().skip_while(is_heading).collect())
        }
    };
    let mut domains: HashMap<String, usize> = HashMap::new();
    for cell in rows.iter().flat_map(|row| &row.cells) {
        if let Some((_, domain)) = trimmed(cell).split_once('@') {
            *domains.entry(domain.to_lowercase()).or_default() += 1;
        }
    }
    let (mut entries, mut earlier) = (Vec::new(), HashMap::new());
    for row in rows {
        let line = row.line;
        let entry = columns.entry(row).map_err(|why| format!("line {line} {why}"))?;
        if !with_passwords && !columns.is_titled && may_be_password(&entry, &domains) {
            return Err(format!(
                "line {line} has a second column that could be a password or an address; title the \
                 columns Login and Address"
            ));
        }
        let key = (entry.login.clone(), entry.address.to_lowercase());
        match earlier.insert(key, (line, entry.password.clone())) {
            None => entries.push(entry),
            Some((_, password)) if password == entry.password => {}
            Some((first, _)) => {
                return Err(format!(
                    "line {line} has another password for the account of line {first}"
                ));
            }
        }
    }
    if entries.is_empty() {
        return Err("it contains no accounts".to_owned());
    }
    Ok(entries)
}

/// People align typed passwords with several tabs. An address after the gap means that the password
/// is missing instead.
fn remove_alignment(row: &mut Row) {
    let gap = row.cells.iter().skip(1).take_while(|cell| cell.is_empty()).count();
    if !row.cell(1 + gap).contains('@') {
        row.cells.drain(1..=gap);
    }
}

/// `ann@example.org,P@ss.word`: the address shares nothing with its login or with the other rows.
fn may_be_password(entry: &Entry, domains: &HashMap<String, usize>) -> bool {
    let parts = entry.login.split_once('@').zip(entry.address.split_once('@'));
    parts.is_some_and(|((login, _), (local, domain))| {
        !login.eq_ignore_ascii_case(local) && domains.get(&domain.to_lowercase()) == Some(&1)
    })
}

impl Columns {
    fn plain(with_passwords: bool) -> Self {
        let address = 1 + usize::from(with_passwords);
        let password = with_passwords.then_some(1);
        Self { login: 0, password, address: Some(address), width: address + 1, is_titled: false }
    }

    fn titled(titles: &Row, rows: &[&Row], with_passwords: bool) -> Result<Self, String> {
        let refused = |why: String| format!("line {} is a row of titles, and {why}", titles.line);
        let found: Vec<Option<Title>> = titles.cells.iter().map(|cell| title(cell)).collect();
        let column = |title| found.iter().position(|it| *it == Some(title));
        let twice =
            (0..found.len()).find_map(|at| Some((column(found[at]?)?, at)).filter(|it| it.0 != at));
        if let Some((one, next)) = twice {
            let (one, next) = (one + 1, next + 1);
            return Err(refused(format!("columns {one} and {next} mean the same; rename one")));
        }
        let values = |at: usize| rows.iter().map(move |row| trimmed(row.cell(at)));
        let has_addresses = |at: &usize| values(*at).any(ends_in_domain);
        let (email, password) = (column(Title::Email), column(Title::Password));
        // An `Address` next to an `Email` can be a street.
        let address = column(Title::Address).filter(|at| email.is_none() || has_addresses(at));
        let name = column(Title::Name).filter(|at| !values(*at).any(|name| name.contains(' ')));
        let login = match (column(Title::Login), name, email) {
            (Some(login), ..) => Some(login),
            (None, Some(name), Some(email))
                if name < email && password.is_none_or(|it| it < email) =>
            {
                let why = format!("column {} may or may not be the login; {USE_TITLES}", name + 1);
                return Err(refused(why));
            }
            (None, name, email) => email.or(name).or(address),
        };
        let login = login.ok_or_else(|| refused(format!("none is for the login; {USE_TITLES}")))?;
        if with_passwords && password.is_none() {
            return Err(refused(format!(
                "none is for the password; {USE_TITLES}, or use --master"
            )));
        }
        let address = address.or(email).filter(|at| *at != login);
        let unknown = (0..found.len()).filter(|at| found[*at].is_none()).find(has_addresses);
        if let (None, Some(at)) = (address, unknown) {
            return Err(refused(format!(
                "column {} has addresses under an unknown title; title it Address if the mail goes \
                 there, or else remove it",
                at + 1
            )));
        }
        let password = password.filter(|_| with_passwords);
        Ok(Self { login, password, address, width: found.len(), is_titled: true })
    }

    /// The account of a row, or the rest of a sentence that starts with its line.
    fn entry(&self, row: &Row) -> Result<Entry, String> {
        let expected = match (self.is_titled, self.password) {
            (true, _) => String::new(),
            (false, Some(_)) => format!("; write LOGIN,PASSWORD[,ADDRESS], or {USE_TITLES}"),
            (false, None) => format!("; write LOGIN[,ADDRESS] without passwords, or {USE_TITLES}"),
        };
        let used = [Some(self.login), self.password, self.address].into_iter().flatten();
        if used.map(|at| row.cell(at)).any(|cell| cell.contains(['\n', '\r'])) {
            return Err("has a quotation mark that is not closed on that line".to_owned());
        }
        // After an address in the third column, a password cannot have been split unnoticed.
        let has_notes = !self.is_titled
            && self.password.is_some()
            && ends_in_domain(trimmed(row.cell(2)))
            && !row.cells.iter().skip(3).any(|cell| cell.contains('@'));
        if row.cells.len() > self.width && !has_notes {
            return Err(format!(
                "has {} columns instead of at most {}; quote a cell that contains the \
                 separator{expected}",
                row.cells.len(),
                self.width
            ));
        }
        let login = trimmed(row.cell(self.login));
        if login.is_empty() {
            return Err(format!("has no login{expected}"));
        }
        let password = self.password.map(|at| row.cell(at));
        if password == Some("") {
            return Err(format!("has no password{expected}"));
        }
        let given =
            self.address.map(|at| (at, sheet::address(row.cell(at)))).filter(|it| !it.1.is_empty());
        let (at, address) = given.unwrap_or((self.login, login));
        // A domain without a dot is accepted only where a password cannot have slipped in.
        let (local, _) = address.split_once('@').unwrap_or_default();
        let is_certain = self.is_titled
            || given.is_none()
            || login.split('@').next().is_some_and(|name| name.eq_ignore_ascii_case(local));
        let is_address =
            ends_in_domain(address) || (is_certain && ends_in_domain(&format!("{address}.xx")));
        if !is_address || address.starts_with('@') {
            return Err(match given.is_some() || has_address(row) {
                true => format!("has no email address in column {}{expected}", at + 1),
                false => format!("has no email address{expected}"),
            });
        }
        let (login, password) = (login.to_owned(), password.map(str::to_owned));
        Ok(Entry { login, password, address: address.to_owned() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(entries: Vec<Entry>) -> Vec<String> {
        let line =
            |it: Entry| format!("{}/{}/{}", it.login, it.password.unwrap_or_default(), it.address);
        entries.into_iter().map(line).collect()
    }

    #[test]
    fn every_way_to_save_a_list_gives_the_same_accounts() {
        let wanted = ["ann/p,ä;/ann@example.org", "ben@example.org/12#3/ben@example.org"];
        let file = tempfile::NamedTempFile::new().expect("a file");
        for text in [
            "ann,\"p,ä;\",ann@example.org\nben@example.org,12#3\n",
            "# all\nLogin;Password;Address\n\nann;\"p,ä;\";ann@example.org\n;;\nben@example.org;12#3;",
            "ann\tp,ä;\tann@example.org\nben@example.org\t12#3\t\t",
            "ann  p,ä;  ann@example.org\nben@example.org 12#3\n",
            "sep=|\nann | p,ä; | ann@example.org\u{a0}\nben@example.org | \"12#3\" \n",
            "Our accounts, March\nann\tp,ä;\tann@example.org\nben@example.org\t12#3\n",
            "Users,,\nAs of,2024\n,Kennwort,E-Mail-Adresse,Benutzername,Notiz\n\
             ,\"p,ä;\",ann@example.org,ann,\"two\nlines\"\n,12#3,,ben@example.org\n",
            "Login,Password,Address,Private address\nann,\"p,ä;\",ann@example.org\n\
             ben@example.org,12#3,,ben@example.net\nben@example.org,12#3\n",
        ] {
            let utf16 =
                ["\u{feff}", text].concat().encode_utf16().flat_map(u16::to_le_bytes).collect();
            let windows = text.replace('\n', "\r\n").chars().map(|it| it as u8).collect();
            let mac = ["\u{feff}", &text.replace('\n', "\r")].concat().into_bytes();
            for bytes in [text.as_bytes().to_vec(), utf16, windows, mac] {
                std::fs::write(file.path(), &bytes).expect("written");
                let entries = read(file.path(), true).unwrap_or_else(|it| panic!("{text}: {it:?}"));
                assert_eq!(listed(entries), wanted, "{}", bytes.escape_ascii());
            }
        }
    }

    #[test]
    fn columns_follow_their_titles_and_values_stay_as_they_are() {
        for (text, with_passwords, wanted) in [
            ("Email,UserName,Password\na@x.org,ann,P@ssw0rd", true, "ann/P@ssw0rd/a@x.org"),
            ("E-Mail;Passwort\na@x.org;007", true, "a@x.org/007/a@x.org"),
            ("Name,Email,Password\nAnn B,a@x.org,p\"w", true, "a@x.org/p\"w/a@x.org"),
            ("Email,Password,Address\na@x.org,pw,b@y.org", true, "a@x.org/pw/b@y.org"),
            ("name,pw,a@x.org\nuser,pw,b@x.org", true, "name/pw/a@x.org user/pw/b@x.org"),
            ("a@x.org,\" p\"\"w \"", true, "a@x.org/ p\"w /a@x.org"),
            ("a,pw,a@corp", true, "a/pw/a@corp"),
            ("a,pw,a@x.org,on leave,2024", true, "a/pw/a@x.org"),
            (
                "a@x.org\t\tpw\nlonger@x.org\tpw",
                true,
                "a@x.org/pw/a@x.org longer@x.org/pw/longer@x.org",
            ),
            ("Login,Password,Address\na,pw,Ann <a@x.org>", true, "a/pw/a@x.org"),
            ("a@localhost,pw", true, "a@localhost/pw/a@localhost"),
            (
                "a@x.org\nb@x.org,b@y.org\nc,d@z.org",
                false,
                "a@x.org//a@x.org b@x.org//b@y.org c//d@z.org",
            ),
            ("Login,Password\na@x.org,pw", false, "a@x.org//a@x.org"),
        ] {
            let entries =
                accounts(text, with_passwords).unwrap_or_else(|why| panic!("{text}: {why}"));
            assert_eq!(listed(entries).join(" "), wanted);
        }
    }

    #[test]
    fn an_ambiguous_list_is_rejected_with_its_line_and_without_its_passwords() {
        for (text, with_passwords, why) in [
            ("a@x.org,Secret\r\n\r\nb@x.org\r\n", true, "line 3 has no password"),
            ("a@x.org,,b@x.org", true, "line 1 has no password"),
            ("ann,Secret\nb@x.org,Secret", true, "line 1 has no email address"),
            ("a@x.org\t\tb@x.org", true, "line 1 has no password"),
            ("a@x.org,Sec,ret,b@x.org", true, "line 1 has 4 columns"),
            ("a,Secret,a@x.org,b@x.org", true, "line 1 has 4 columns"),
            ("Login,Password\nuser,pw\na@x.org,Secret", true, "line 2 has no email address"),
            ("ann\nb@x.org", false, "line 1 has no email address"),
            ("a@x.org,ann,Secret@home", true, "line 1 has no email address in column 3"),
            ("a@x.org,Secret@2024", false, "line 1 has no email address in column 2"),
            ("a@x.org,Secret@my.home", false, "line 1 has a second column"),
            ("ann,Secret,a@x.org", false, "line 1 has 3 columns"),
            ("Login,Password\na@x.org,Sec,ret", true, "line 2 has 3 columns"),
            ("a@x.org,pw\nb@x.org,\"Secret\nc@x.org,pw\n", true, "line 2 has a quotation mark"),
            ("a@x.org,\"Secret\nb@x.org,Secret\"\n", true, "line 1 has a quotation mark"),
            ("a@x.org,\"Sec\"ret", true, "line 1 has a quotation mark"),
            ("a@x.org,Secret\na@x.org,Secret2", true, "line 2 has another password"),
            ("Login,Password,Other\na@x.org,Secret,b@x.org", true, "column 3 has addresses"),
            ("Login,User,Password\na@x.org,a,Secret", true, "columns 1 and 2 mean the same"),
            ("Name,Password,Email\nann,Secret,a@x.org", true, "column 1 may or may not"),
            ("Login,Salasana\na@x.org,Secret", true, "none is for the password"),
            ("\n# none\n", true, "no accounts"),
        ] {
            let refusal = accounts(text, with_passwords).map(listed).expect_err(text);
            assert!(refusal.contains(why) && !refusal.contains("Sec"), "{text}: {refusal}");
        }
    }
}
