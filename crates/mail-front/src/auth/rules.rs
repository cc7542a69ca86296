//! What the configuration says about user names and extra fields, for every source of users.

use credentials::passwd;

use crate::settings;

#[derive(Clone, Default)]
pub struct Rules {
    domain: Option<String>,
    ignored_fields: Vec<String>,
}

impl Rules {
    pub fn new(settings: &settings::Auth) -> anyhow::Result<Self> {
        let ignored_fields = settings.ignored_fields.clone();
        if let Some(field) = ignored_fields.iter().find(|it| passwd::is_unsafe(it)) {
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
        passwd::is_harmless(field) || self.ignored_fields.iter().any(|ignored| ignored == field)
    }
}
