//! The content of a passwd file: `user:{SCHEME}password:uid:gid:gecos:home:shell:extra fields`.
//!
//! A user's first line decides, even if it is unusable, so a mistake never revives an older password.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::num::NonZeroU32;

use credentials::{Password, ScramHash, passwd};
use ipnet::IpNet;

use super::rules::Rules;

#[derive(Default)]
pub struct Users {
    /// By [`Rules::key`], with the number of the line.
    lines: HashMap<String, (usize, Line)>,
    /// The keys of the mailboxes that the lines open.
    mailboxes: HashSet<String>,
    /// Unusable and duplicate lines.
    pub problems: Vec<Problem>,
    /// Each ignored field, with the first line that has it.
    pub ignored_fields: BTreeMap<String, usize>,
    /// Every user who can log in can also use SCRAM-SHA-256.
    pub allows_scram: bool,
    /// The most common iteration count and salt length of the stored SCRAM keys.
    pub scram_shape: Option<(NonZeroU32, usize)>,
}

enum Line {
    Enabled(Entry),
    Disabled,
    Unusable,
}

#[derive(Clone)]
pub struct Entry {
    pub password: Password,
    /// The address of the mailbox that the login opens.
    pub mailbox: String,
    pub delivers: bool,
    /// Changes with the stored password and with what the login grants.
    pub fingerprint: blake3::Hash,
    /// The client must be in each of these lists.
    networks: Vec<Vec<IpNet>>,
}

pub struct Problem {
    pub line: usize,
    pub text: String,
}

/// What a passwd file says about an address.
#[derive(Debug, PartialEq, Eq)]
pub enum Listing {
    Listed,
    Absent,
    /// Its line, or the whole file, cannot be read.
    Unknown,
}

impl Users {
    pub fn parse(bytes: &[u8], rules: &Rules) -> anyhow::Result<Self> {
        let mut users = Self::default();
        for (number, line) in passwd::lines(bytes).map_err(anyhow::Error::msg)? {
            users.add(line, number, rules);
        }
        users.survey_scram();
        Ok(users)
    }

    fn add(&mut self, bytes: &[u8], number: usize, rules: &Rules) {
        let text = String::from_utf8_lossy(bytes);
        let Some(text) = passwd::content(&text) else { return };
        let is_separator = |it: char| it == ':' || it.is_whitespace() || it.is_control();
        let key = rules.key(text.split(is_separator).next().unwrap_or_default());
        let parsed = if let Some((first, _)) = self.lines.get(&key) {
            Err(format!("the user already appears in line {first}, and only that line is used"))
        } else if str::from_utf8(bytes).is_err() {
            Err("the line is not valid UTF-8; save the file as UTF-8".into())
        } else {
            self.parse_line(text, number, rules)
        };
        let line = parsed.unwrap_or_else(|text| {
            self.problems.push(Problem { line: number, text });
            Line::Unusable
        });
        self.lines.entry(key).or_insert((number, line));
    }

    fn parse_line(&mut self, text: &str, number: usize, rules: &Rules) -> Result<Line, String> {
        let passwd::Line { name, stored, password, user, delivers, is_disabled, networks, ignored } =
            passwd::Line::parse(text, |field| rules.is_harmless(field))?;
        let mailbox = rules.qualified(&user.unwrap_or(name).to_lowercase());
        self.mailboxes.insert(rules.key(&mailbox));
        for (field, _) in ignored {
            self.ignored_fields.entry(field.escape_debug().to_string()).or_insert(number);
        }
        let Some(password) = password.filter(|_| !is_disabled) else { return Ok(Line::Disabled) };
        let fingerprint = blake3::hash(format!("{stored}:{mailbox}:{delivers}").as_bytes());
        Ok(Line::Enabled(Entry { password, mailbox, delivers, fingerprint, networks }))
    }

    fn survey_scram(&mut self) {
        let mut shapes = BTreeMap::<_, usize>::new();
        self.allows_scram = true;
        for (_, line) in self.lines.values() {
            let Line::Enabled(entry) = line else { continue };
            match &entry.password {
                Password::Scram(keys) if keys.hash == ScramHash::Sha256 => {
                    *shapes.entry((keys.iterations, keys.salt.len())).or_default() += 1;
                }
                Password::Plain(_) => {}
                _ => self.allows_scram = false,
            }
        }
        self.scram_shape = shapes.into_iter().max_by_key(|(_, count)| *count).map(|it| it.0);
    }

    /// The entry of a user who may log in from this address.
    pub fn entry(&self, key: &str, peer: IpAddr) -> Option<&Entry> {
        let (_, Line::Enabled(entry)) = self.lines.get(key)? else { return None };
        entry.networks.iter().all(|list| list.iter().any(|it| it.contains(&peer))).then_some(entry)
    }

    pub fn listing(&self, key: &str) -> Listing {
        match self.lines.get(key) {
            _ if self.mailboxes.contains(key) => Listing::Listed,
            Some((_, Line::Unusable)) => Listing::Unknown,
            _ => Listing::Absent,
        }
    }

    /// The number of users, and a hash of all that decides their logins. The hash is as secret as the file.
    pub fn content(&self) -> (usize, blake3::Hash) {
        let mut hasher = blake3::Hasher::new();
        for (key, (_, line)) in self.lines.iter().collect::<BTreeMap<_, _>>() {
            let line = match line {
                Line::Enabled(it) => format!("{key} {} {:?}\n", it.fingerprint, it.networks),
                Line::Disabled | Line::Unusable => format!("{key}\n"),
            };
            hasher.update(line.as_bytes());
        }
        (self.lines.len(), hasher.finalize())
    }

    pub fn has_usable_line(&self) -> bool {
        !self.mailboxes.is_empty()
    }
}
