//! How clients and scripts write the paths of folders (RFC 2342).
//!
//! A stored path joins its levels with `/`. With another separator, the two characters change places, so every stored
//! folder has exactly one name, and every name can be stored.

const INBOX: &str = "INBOX";

/// The separator and the prefix of a user's own folders.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Naming {
    separator: char,
    /// Empty, or one level and a slash.
    prefix: String,
}

impl Default for Naming {
    fn default() -> Self {
        Self { separator: '/', prefix: String::new() }
    }
}

impl Naming {
    /// An empty separator is `/`. The error says what is allowed.
    pub fn new(separator: &str, prefix: &str) -> Result<Self, &'static str> {
        let separator = match separator {
            "" | "/" => '/',
            "." => '.',
            _ => return Err("the separator must be / or ."),
        };
        let naming = Self { separator, prefix: String::new() };
        match naming.level(prefix) {
            Some(prefix) => Ok(Self { prefix, ..naming }),
            None => Err("a prefix must be empty, or one name and the separator, such as INBOX."),
        }
    }

    /// A prefix with a slash for its separator. None if it is neither empty nor one level.
    pub fn level(&self, prefix: &str) -> Option<String> {
        let is_name = |it: &str| {
            !it.is_empty() && it.chars().all(|it| it.is_alphanumeric() || " #-_".contains(it))
        };
        (prefix.is_empty() || prefix.strip_suffix(self.separator).is_some_and(is_name))
            .then(|| self.unify(prefix))
    }

    /// The character between levels.
    pub fn separator(&self) -> char {
        self.separator
    }

    /// The prefix, as [`Self::unify`] writes it.
    pub fn prefix(&self) -> &str {
        &self.prefix
    }

    /// A name or a pattern with slashes between its levels, and with a leading INBOX in upper case.
    pub fn unify(&self, name: &str) -> String {
        with_inbox(self.swap(name))
    }

    /// Exchanges the separator and the slash.
    pub fn swap(&self, text: &str) -> String {
        let swap = |it| match it {
            '/' => self.separator,
            it if it == self.separator => '/',
            it => it,
        };
        text.chars().map(swap).collect()
    }

    /// The stored path of a name. A name without the prefix is taken as if it had it.
    pub fn path(&self, name: &str) -> String {
        let unified = self.unify(name);
        match unified.strip_prefix(&self.prefix) {
            Some(path) if !path.is_empty() && !self.prefix.is_empty() => with_inbox(path.into()),
            _ => unified,
        }
    }

    /// A stored path with the prefix, and still with slashes.
    pub fn prefixed(&self, path: &str) -> String {
        if path == INBOX { path.into() } else { format!("{}{path}", self.prefix) }
    }
}

/// A path whose first level is INBOX in upper case, if it is that in any case.
pub fn with_inbox(path: String) -> String {
    match path.split('/').next() {
        Some(top) if top.eq_ignore_ascii_case(INBOX) => format!("{INBOX}{}", &path[top.len()..]),
        _ => path,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_path_has_a_name_that_leads_back_to_it() {
        let naming = Naming::new(".", "inbox.").expect("valid");
        for (path, name) in [
            ("INBOX", "INBOX"),
            ("Work/2025", "INBOX.Work.2025"),
            ("v1.2/a", "INBOX.v1/2.a"),
            ("INBOX/below", "INBOX.INBOX.below"),
        ] {
            assert_eq!(naming.swap(&naming.prefixed(path)), name);
            assert_eq!(naming.path(name), path);
        }
        assert_eq!(naming.path("Work.2025"), "Work/2025");
        for (separator, prefix) in [("^", ""), (".", "INBOX"), (".", "INBOX/"), ("/", "a/b/")] {
            assert!(Naming::new(separator, prefix).is_err(), "{separator} {prefix}");
        }
    }
}
