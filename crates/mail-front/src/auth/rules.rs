//! What the configuration says about user names and extra fields, for every source of users.

use crate::settings;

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

#[derive(Clone, Default)]
pub struct Rules {
    domain: Option<String>,
    ignored_fields: Vec<String>,
}

impl Rules {
    pub fn new(settings: &settings::Auth) -> anyhow::Result<Self> {
        let ignored_fields = settings.ignored_fields.clone();
        if let Some(field) = ignored_fields.iter().find(|it| UNSAFE.contains(&it.as_str())) {
            anyhow::bail!("auth.ignored_fields: `{field}` restricts logins and cannot be ignored");
        }
        Ok(Self { domain: settings.domain.clone(), ignored_fields })
    }

    /// The names of master users are not addresses.
    pub fn without_domain(&self) -> Self {
        Self { domain: None, ..self.clone() }
    }

    /// Adds `auth.domain` to a name that has no domain.
    pub fn qualified(&self, name: &str) -> String {
        match &self.domain {
            Some(domain) if !name.contains('@') => format!("{name}@{domain}"),
            _ => name.to_owned(),
        }
    }

    /// The form that all spellings of a name share.
    pub fn key(&self, name: &str) -> String {
        let name = self.qualified(name).to_lowercase();
        match name.rsplit_once('@') {
            Some((local, domain)) if !domain.is_ascii() => {
                idna::domain_to_ascii(domain).map_or(name.clone(), |it| format!("{local}@{it}"))
            }
            _ => name,
        }
    }

    /// Any field that is neither implemented nor harmless denies access.
    pub fn is_harmless(&self, field: &str) -> bool {
        HARMLESS.contains(&field)
            || HARMLESS_PREFIXES.iter().any(|prefix| field.starts_with(prefix))
            || self.ignored_fields.iter().any(|ignored| ignored == field)
    }
}

/// Whether the text can be a login name: one word, without invisible characters.
pub fn is_name(text: &str) -> bool {
    let is_invisible = |it: char| matches!(it, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}');
    !text.is_empty()
        && !text.contains(|it: char| it.is_control() || it.is_whitespace() || is_invisible(it))
}
