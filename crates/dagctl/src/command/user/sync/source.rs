//! Reads the users of another system: a Dovecot passwd file, or the rows that an SQL client prints.
//!
//! What is not understood makes its line invalid. No problem quotes a cell other than an address or a title, because
//! any cell may be a password.

use std::borrow::Cow;
use std::collections::{BTreeSet, HashMap};

use credentials::{Password, passwd};
use dag_admin::accounts::{folded, key};
use directory::address::Address;

use super::table::{Table, boolean, preamble};

/// The lines in which a header is looked for.
const PREAMBLE_LINES_MAX: usize = 20;

/// How the lines are interpreted.
#[derive(Debug, Default, clap::Args)]
pub struct ReadArgs {
    /// Add this domain to login names that have none, as the gateway's auth.domain does
    #[arg(long, value_name = "DOMAIN", value_parser = crate::items::name)]
    pub default_domain: Option<String>,
    /// Scheme of the passwords that do not start with {SCHEME}, for example SHA512 or PLAIN. Hashes
    /// such as $6$... need none
    #[arg(long, value_name = "SCHEME")]
    pub default_scheme: Option<String>,
    /// Ignore these columns, or these extra fields of a passwd file. Can be repeated
    #[arg(long, value_name = "NAME", value_delimiter = ',')]
    pub ignore: Vec<String>,
}

/// A password as the source has it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Secret {
    Hash(String),
    Clear(Vec<u8>),
    /// `!` or `*` precedes the hash. The account is disabled, and its password is not changed.
    Locked,
}

/// One user of the source.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    pub line: usize,
    /// In lower case.
    pub address: String,
    pub secret: Secret,
    pub is_disabled: bool,
    /// Sorted. Empty allows all.
    pub services: Vec<String>,
    /// Sorted. Empty allows all.
    pub networks: Vec<String>,
}

/// A line that cannot be used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    pub line: usize,
    /// The key of the address with which it starts, if it has one. That account is not missing.
    pub key: Option<String>,
    pub text: String,
}

/// The content of a file.
#[derive(Debug, Default)]
pub struct Source {
    pub entries: Vec<Entry>,
    pub problems: Vec<Problem>,
    /// Why the file seems to have been cut off.
    pub truncation: Option<String>,
    /// Extra fields that have no effect.
    pub ignored: BTreeSet<String>,
}

/// The values of a line, in either format.
#[derive(Default)]
pub struct Fields {
    pub name: String,
    pub password: String,
    pub is_disabled: bool,
    pub services: Vec<String>,
    pub networks: Vec<String>,
}

impl Source {
    /// Fails if the file as a whole cannot be read.
    pub fn parse(bytes: &[u8], args: &ReadArgs) -> Result<Self, String> {
        if bytes.starts_with(b"SQLite format 3\0") {
            return Err("it is an SQLite database; pass the output of a query instead".into());
        }
        let bytes = &*decoded(bytes)?;
        let start = passwd::lines(bytes)?.take(PREAMBLE_LINES_MAX);
        let start: Vec<_> = start.map(|(_, line)| String::from_utf8_lossy(line)).collect();
        let lines = passwd::lines(bytes)?.skip(preamble(&start, &args.ignore));
        if bytes.contains(&0) {
            return Err("it contains NUL bytes, so it is damaged or is not a text file".into());
        }
        if let Some(field) = args.ignore.iter().find(|it| passwd::is_unsafe(it)) {
            return Err(format!("`{field}` restricts logins and cannot be ignored"));
        }
        let mut source = Self::default();
        let mut table = None;
        let mut is_first = true;
        let mut rows = 0;
        for (number, line) in lines {
            let lossy = String::from_utf8_lossy(line);
            let Some(text) = passwd::content(&lossy).filter(|it| !is_decoration(it)) else {
                continue;
            };
            if let Some(stated) = stated_rows(text) {
                if stated != rows {
                    let why = format!("{rows} rows above the line \"{text}\"");
                    source.truncation = Some(why);
                }
                continue;
            }
            // An empty last cell is significant, so a row keeps its tabs.
            let row = lossy.trim_start_matches('\u{feff}').trim_matches(' ');
            if std::mem::take(&mut is_first) {
                table = Table::detect(row, &args.ignore)
                    .map_err(|it| format!("line {number}: {it}"))?;
            }
            if table.as_ref().is_some_and(|table| table.is_header(row)) {
                continue;
            }
            rows += 1;
            let fields = match &table {
                _ if str::from_utf8(line).is_err() => {
                    Err("the line is not valid UTF-8; save the file as UTF-8".into())
                }
                Some(table) => table.fields(row),
                None => source.passwd_fields(text, args),
            };
            match fields.and_then(|fields| Entry::new(number, fields, args)) {
                Ok(entry) => source.entries.push(entry),
                Err(problem) => {
                    let is_end = |it: char| it == ':' || it.is_whitespace() || it.is_control();
                    let name = match &table {
                        Some(table) => table.name(row),
                        None => text.split(is_end).next().map(str::to_owned),
                    };
                    let key = name.and_then(|it| address(&it, args).ok()).map(|it| key(&it));
                    source.problems.push(Problem { line: number, key, text: problem });
                }
            }
        }
        let last = bytes.rsplit(|byte| b"\r\n".contains(byte)).next().unwrap_or_default();
        if !last.trim_ascii().is_empty() {
            source.truncation = Some("a last line without a line break".into());
        }
        source.drop_repetitions();
        Ok(source)
    }

    fn passwd_fields(&mut self, text: &str, args: &ReadArgs) -> Result<Fields, String> {
        let labelled =
            text.split_once(':').map(|(name, rest)| format!("{name}:{}", label(rest, args)));
        let is_harmless = |field: &str| {
            passwd::is_harmless(field) || args.ignore.iter().any(|ignored| ignored == field)
        };
        let line = passwd::Line::parse(labelled.as_deref().unwrap_or(text), is_harmless)?;
        let key_of = |name| address(name, args).map(|it| key(&it));
        if line.user.is_some_and(|user| key_of(user) != key_of(line.name)) {
            return Err("`user=` is not supported; list the mailbox's own address, and add this \
                        name with `dagctl mailbox add-address`"
                .into());
        }
        if line.delivers {
            return Err(
                "`delivers` is for master users, who stay in the gateway's master file".into()
            );
        }
        let networks = match &line.networks[..] {
            [] => Vec::new(),
            [list] => list.iter().map(ToString::to_string).collect(),
            _ => return Err("`allow_nets` appears twice; combine the lists".into()),
        };
        self.ignored.extend(line.ignored.iter().map(|(field, _)| (*field).to_owned()));
        Ok(Fields {
            name: line.name.to_owned(),
            password: line.stored.to_owned(),
            // `allow_nets=local` admits no client of a gateway.
            is_disabled: is_inactive(text)?
                || line.is_disabled
                || line.networks.iter().any(Vec::is_empty),
            services: Vec::new(),
            networks,
        })
    }

    /// As in the gateway, a user's first line decides, even if it is invalid.
    fn drop_repetitions(&mut self) {
        let mut first: HashMap<String, usize> = HashMap::new();
        let invalid = self.problems.iter().filter_map(|it| Some((it.key.clone()?, it.line)));
        for (key, line) in invalid.chain(self.entries.iter().map(|it| (key(&it.address), it.line)))
        {
            first.entry(key).and_modify(|it| *it = line.min(*it)).or_insert(line);
        }
        self.entries.retain(|entry| {
            let key = key(&entry.address);
            let line = first[&key];
            if line != entry.line {
                let text = format!("{} already appears in line {line}", entry.address);
                self.problems.push(Problem { line: entry.line, key: Some(key), text });
            }
            line == entry.line
        });
        self.problems.sort_by_key(|problem| problem.line);
    }
}

impl Entry {
    fn new(line: usize, fields: Fields, args: &ReadArgs) -> Result<Self, String> {
        let address = address(&fields.name, args)?;
        let stored = label(&fields.password, args);
        let secret = if passwd::is_locked(&stored) {
            check_lock(&stored, args)?;
            Secret::Locked
        } else {
            match Password::parse(&stored, &fields.name)? {
                Password::Plain(clear) if clear.len() > credentials::PASSWORD_BYTES_MAX => {
                    return Err("the password is too long".into());
                }
                Password::Plain(clear) => Secret::Clear(clear),
                Password::Digest { prefix, .. } if !prefix.is_empty() && fields.name != address => {
                    return Err("a DIGEST-MD5 hash works only if the login name is the full \
                                address in lower case"
                        .into());
                }
                _ => Secret::Hash(stored),
            }
        };
        let networks = fields.networks.iter().map(|it| passwd::network(it));
        let networks = networks.map(|it| it.map(|network| network.trunc().to_string()));
        let networks: BTreeSet<String> = networks
            .collect::<Result<_, _>>()
            .map_err(|_| "a network is invalid; use a form such as 192.0.2.0/24".to_owned())?;
        let services: BTreeSet<String> =
            fields.services.iter().map(|it| it.to_lowercase()).collect();
        Ok(Self {
            line,
            address,
            is_disabled: fields.is_disabled || secret == Secret::Locked,
            secret,
            services: services.into_iter().collect(),
            networks: networks.into_iter().collect(),
        })
    }
}

/// Whether the text starts with the byte order mark of UTF-16, as Excel's "Unicode Text" and PowerShell's output do.
pub fn is_utf16(bytes: &[u8]) -> bool {
    bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff")
}

/// Converts UTF-16 to UTF-8, and leaves other bytes as they are.
pub fn decoded(bytes: &[u8]) -> Result<Cow<'_, [u8]>, String> {
    Ok(if is_utf16(bytes) { from_utf16(bytes)?.into_bytes().into() } else { bytes.into() })
}

fn from_utf16(bytes: &[u8]) -> Result<String, String> {
    let decode = if bytes[0] == 0xff { String::from_utf16le } else { String::from_utf16be };
    decode(bytes)
        .map_err(|_| "it starts as UTF-16, but is cut off or damaged; save it as UTF-8".into())
}

/// Whether a line with colons is an inactive row, as `psql -F:` prints it. A passwd file has a user ID in that place.
fn is_inactive(line: &str) -> Result<bool, String> {
    let cells: Vec<&str> = line.split(':').skip(2).take(5).map(str::trim).collect();
    let is_false = |cell: &&str| boolean(cell) == Ok(false);
    match cells[..] {
        [active] => Ok(is_false(&active)),
        // The fourth field makes 0 a user ID.
        _ if !cells.iter().filter(|cell| **cell != "0").any(is_false) => Ok(false),
        _ => Err("a truth value is in a field of a passwd file, where it has no effect; use the \
                  columns address, password and active, or a header and another separator"
            .into()),
    }
}

fn address(name: &str, args: &ReadArgs) -> Result<String, String> {
    if !passwd::is_name(name) {
        return Err("the address is empty, or contains a space or an invisible character".into());
    }
    let address = match &args.default_domain {
        _ if name.contains('@') => folded(name),
        Some(domain) => folded(&format!("{name}@{domain}")),
        None => return Err("the login name has no domain; add one, or use --default-domain".into()),
    };
    if address.starts_with("*@") {
        return Err("a catch-all cannot log in; use `dagctl forward add`".into());
    }
    Address::parse(&address).map_err(|error| format!("the address is invalid: {error}"))?;
    Ok(address)
}

/// Puts the default scheme before a password that has none.
fn label(password: &str, args: &ReadArgs) -> String {
    match &args.default_scheme {
        Some(scheme) if !password.starts_with('{') && !passwd::is_locked(password) => {
            format!("{{{}}}{password}", scheme.trim_matches(['{', '}']))
        }
        _ => password.to_owned(),
    }
}

/// Rejects what only looks like a locked hash.
fn check_lock(stored: &str, args: &ReadArgs) -> Result<(), String> {
    let is_hex =
        |digits: &str| digits.len() == 40 && digits.bytes().all(|it| it.is_ascii_hexdigit());
    if stored.strip_prefix('*').is_some_and(is_hex) {
        return Err("the hashes of MySQL's PASSWORD() are not supported".into());
    }
    let is_default_clear = matches!(Password::parse(&label("x", args), ""), Ok(Password::Plain(_)));
    if is_default_clear && !stored.starts_with('{') {
        return Err(
            "clear text that starts with ! or * could be a lock; put {PLAIN} before it".into()
        );
    }
    Ok(())
}

/// The rules that SQL clients draw, and the empty rows of spreadsheets.
pub fn is_decoration(text: &str) -> bool {
    text.chars().all(|it| "-+|,; \t".contains(it))
}

/// The count in psql's last line, such as `(2 rows)`.
pub fn stated_rows(text: &str) -> Option<usize> {
    let (count, word) = text.strip_prefix('(')?.strip_suffix(')')?.split_once(' ')?;
    count.parse().ok().filter(|_| word.chars().all(char::is_alphabetic))
}
