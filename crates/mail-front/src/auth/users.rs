//! The content of a passwd file: `user:{SCHEME}password:uid:gid:gecos:home:shell:extra fields`.
//!
//! A user's first line decides, even if it is unusable, so a mistake never revives an older password.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::net::IpAddr;
use std::num::NonZeroU32;

use anyhow::ensure;

use super::password::{Password, ScramHash};
use super::rules::{Rules, is_name};
use crate::settings::Networks;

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
    networks: Vec<Networks>,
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

/// The extra fields of a line.
#[derive(Default)]
struct Extras<'a> {
    user: Option<&'a str>,
    delivers: bool,
    is_disabled: bool,
    networks: Vec<Networks>,
    ignored: Vec<&'a str>,
}

impl Users {
    pub fn parse(bytes: &[u8], rules: &Rules) -> anyhow::Result<Self> {
        let is_utf16 = bytes.starts_with(b"\xff\xfe")
            || bytes.starts_with(b"\xfe\xff")
            || bytes.iter().take(8).filter(|byte| **byte == 0).count() == 4;
        ensure!(!is_utf16, "the file is not valid UTF-8; save it as UTF-8");
        let mut users = Self::default();
        let lines = bytes
            .split(|byte| *byte == b'\n')
            .flat_map(|line| line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == b'\r'));
        for (line, number) in lines.zip(1..) {
            users.add(line, number, rules);
        }
        users.survey_scram();
        Ok(users)
    }

    fn add(&mut self, bytes: &[u8], number: usize, rules: &Rules) {
        let text = String::from_utf8_lossy(bytes);
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.is_empty() || text.starts_with('#') {
            return;
        }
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
        if text.contains(|it: char| it.is_control() && it != '\t') {
            return Err("the line contains a control character".into());
        }
        let fields: Vec<&str> = text.splitn(8, ':').collect();
        let [name, stored, ref others @ ..] = fields[..] else {
            return Err("the line has no colon; write it as user:password-hash".into());
        };
        if !is_name(name) {
            return Err(
                "the user name is empty, or contains a space or an invisible character".into()
            );
        }
        let (unused, extras) = others.split_at(others.len().min(5));
        let is_restriction = |word: &str| {
            ["nologin", "noauthenticate"].contains(&word)
                || ["allow_", "user=", "nologin=", "fail="].iter().any(|it| word.starts_with(it))
        };
        if unused.iter().flat_map(|it| it.split_whitespace()).any(is_restriction) {
            return Err(
                "an extra field is misplaced; it needs six colons after the password".into()
            );
        }
        let extras = Extras::parse(extras.first().unwrap_or(&""), rules)?;
        let password = if is_locked(stored) { None } else { Some(Password::parse(stored, name)?) };
        let mailbox = rules.qualified(&extras.user.unwrap_or(name).to_lowercase());
        self.mailboxes.insert(rules.key(&mailbox));
        for field in extras.ignored {
            self.ignored_fields.entry(field.escape_debug().to_string()).or_insert(number);
        }
        let Extras { delivers, networks, is_disabled, .. } = extras;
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
        entry.networks.iter().all(|list| list.contains(peer)).then_some(entry)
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

/// shadow(5) locks an account with `!` or `*` in front of the hash.
fn is_locked(stored: &str) -> bool {
    let (scheme, hash) =
        stored.strip_prefix('{').and_then(|it| it.split_once('}')).unwrap_or(("", stored));
    let is_clear_text =
        ["PLAIN", "CLEAR", "CLEARTEXT"].iter().any(|it| it.eq_ignore_ascii_case(scheme));
    !is_clear_text && hash.starts_with(['!', '*'])
}

impl<'a> Extras<'a> {
    fn parse(text: &'a str, rules: &Rules) -> Result<Self, String> {
        let mut extras = Self::default();
        // Surplus colons before the first field are a common and harmless mistake.
        for field in text.trim_start_matches(':').split_whitespace() {
            match field.split_once('=').unwrap_or((field, "")) {
                ("delivers", "") => extras.delivers = true,
                ("nologin" | "fail", _) => extras.is_disabled = true,
                ("allow_nets", list) => {
                    // `local` stands for connections without an IP address, which the gateway never has.
                    let list = list.split(',').filter(|it| *it != "local").map(str::to_owned);
                    extras.networks.push(list.collect::<Vec<_>>().try_into()?);
                }
                ("user", name) if is_name(name) && !name.contains('%') && extras.user.is_none() => {
                    extras.user = Some(name);
                }
                ("user", _) => {
                    return Err("`user=` needs exactly one name, without % variables".into());
                }
                (name, _) if rules.is_harmless(name) => extras.ignored.push(name),
                (name, _) => {
                    let name = name.escape_debug().to_string();
                    return Err(format!(
                        "the extra field `{name:.40}` is not supported; remove it"
                    ));
                }
            }
        }
        Ok(extras)
    }
}
