//! A Dovecot passwd file: `user:{SCHEME}password:uid:gid:gecos:home:shell:extra fields`.

use std::net::IpAddr;

use ipnet::IpNet;

use crate::Password;

/// Fields that neither grant nor restrict access.
const HARMLESS: [&str; 11] = [
    "reason",
    "nodelay",
    "home",
    "mail",
    "uid",
    "gid",
    "quota",
    "quota_rule",
    "original_user",
    "auth_mech",
    "k5principals",
];
const HARMLESS_PREFIXES: [&str; 3] = ["userdb_", "event_", "forward_"];
/// With one of these, a successful check does not prove that this user may log in here.
const UNSAFE: [&str; 7] =
    ["proxy", "proxy_maybe", "proxy_always", "host", "anonymous", "nologin", "fail"];

/// A line that is neither empty nor a comment.
#[derive(Default)]
pub struct Line<'a> {
    /// The login name, as written.
    pub name: &'a str,
    /// The password field, as written.
    pub stored: &'a str,
    /// `None` if the hash is locked.
    pub password: Option<Password>,
    /// The mailbox that the login opens, if `user=` specifies one.
    pub user: Option<&'a str>,
    /// The field `delivers`, which lets a master user deliver mail.
    pub delivers: bool,
    /// The field `nologin` or `fail`.
    pub is_disabled: bool,
    /// Each `allow_nets` field. The client must be in every one of these lists.
    pub networks: Vec<Vec<IpNet>>,
    /// The harmless fields, each with its value.
    pub ignored: Vec<(&'a str, &'a str)>,
}

/// Splits a file at LF, CRLF or CR, and numbers the lines from 1. Rejects UTF-16.
pub fn lines(bytes: &[u8]) -> Result<impl Iterator<Item = (usize, &[u8])>, String> {
    let is_utf16 = bytes.starts_with(b"\xff\xfe")
        || bytes.starts_with(b"\xfe\xff")
        || bytes.iter().take(8).filter(|byte| **byte == 0).count() == 4;
    if is_utf16 {
        return Err("the file is not valid UTF-8; save it as UTF-8".into());
    }
    let lines = bytes
        .split(|byte| *byte == b'\n')
        .flat_map(|line| line.strip_suffix(b"\r").unwrap_or(line).split(|byte| *byte == b'\r'));
    Ok((1..).zip(lines))
}

/// The line without a byte order mark and surrounding spaces, unless it is empty or a comment.
pub fn content(line: &str) -> Option<&str> {
    Some(line.trim_start_matches('\u{feff}').trim())
        .filter(|text| !text.is_empty() && !text.starts_with('#'))
}

impl<'a> Line<'a> {
    /// Parses the [`content`] of a line. An extra field that is neither implemented nor harmless is an error.
    pub fn parse(text: &'a str, is_harmless: impl Fn(&str) -> bool) -> Result<Self, String> {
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
        let mut line = Self { name, stored, ..Self::default() };
        // Surplus colons before the first field are a common and harmless mistake.
        for field in extras.first().unwrap_or(&"").trim_start_matches(':').split_whitespace() {
            line.add(field, &is_harmless)?;
        }
        if !is_locked(stored) {
            line.password = Some(Password::parse(stored, name)?);
        }
        Ok(line)
    }

    fn add(&mut self, field: &'a str, is_harmless: impl Fn(&str) -> bool) -> Result<(), String> {
        match field.split_once('=').unwrap_or((field, "")) {
            ("delivers", "") => self.delivers = true,
            ("nologin" | "fail", _) => self.is_disabled = true,
            ("allow_nets", list) => {
                // `local` stands for connections without an IP address, which the gateway never has.
                let list = list.split(',').filter(|it| *it != "local");
                self.networks.push(list.map(network).collect::<Result<_, _>>()?);
            }
            ("user", name) if is_name(name) && !name.contains('%') && self.user.is_none() => {
                self.user = Some(name);
            }
            ("user", _) => return Err("`user=` needs exactly one name, without % variables".into()),
            (name, value) if is_harmless(name) => self.ignored.push((name, value)),
            (name, _) => {
                let name = name.escape_debug().to_string();
                return Err(format!("the extra field `{name:.40}` is not supported; remove it"));
            }
        }
        Ok(())
    }
}

/// Parses an address, with or without a prefix length.
pub fn network(text: &str) -> Result<IpNet, String> {
    text.parse().or_else(|_| text.parse::<IpAddr>().map(IpNet::from)).map_err(|_| {
        let text = text.escape_debug().to_string();
        format!("invalid network `{text:.60}`; use a form such as 192.0.2.0/24")
    })
}

/// Whether an extra field is known neither to grant nor to restrict access.
pub fn is_harmless(field: &str) -> bool {
    HARMLESS.contains(&field) || HARMLESS_PREFIXES.iter().any(|prefix| field.starts_with(prefix))
}

/// Whether an extra field restricts logins, so that it must not be ignored even on request.
pub fn is_unsafe(field: &str) -> bool {
    UNSAFE.contains(&field)
}

/// shadow(5) locks an account with `!` or `*` in front of the hash.
pub fn is_locked(stored: &str) -> bool {
    let (scheme, hash) =
        stored.strip_prefix('{').and_then(|it| it.split_once('}')).unwrap_or(("", stored));
    let is_clear_text =
        ["PLAIN", "CLEAR", "CLEARTEXT"].iter().any(|it| it.eq_ignore_ascii_case(scheme));
    !is_clear_text && hash.starts_with(['!', '*'])
}

/// Whether the text can be a login name: one word, without invisible characters.
pub fn is_name(text: &str) -> bool {
    let is_invisible = |it: char| matches!(it, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
    !text.is_empty()
        && !text.contains(|it: char| it.is_control() || it.is_whitespace() || is_invisible(it))
}
