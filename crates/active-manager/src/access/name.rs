//! Names of callers: the common name of a certificate, together with the authority that signed it.

use alloc::format;
use alloc::string::String;
use core::borrow::Borrow;
use core::fmt;

use dag_types::{Mutant, Role, Roles};
use thiserror::Error;

/// Stands before the names that the front ends' authority signed.
const CLIENTS: &str = "clients/";
const ANONYMOUS: &str = "anonymous";
/// X.509's own bound of a common name (RFC 5280, `ub-common-name`).
const CHARACTERS_MAX: usize = 64;

/// Which authority signed a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signer {
    /// That of the DAG.
    Dag,
    /// That of the front ends.
    Clients,
}

/// A name in lower case: `ann`, `clients/ann`, or `anonymous` for front ends without a certificate.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(String);

/// Why a caller has no name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Error)]
pub enum Nameless {
    /// The connection has no TLS.
    #[error("no TLS")]
    NoTls,
    /// The subject has no common name.
    #[error("no common name")]
    Missing,
    /// It has more than one.
    #[error("several common names")]
    Several,
    /// It is longer than X.509 allows.
    #[error("a common name of more than {CHARACTERS_MAX} characters")]
    TooLong,
    /// It would not show as it is.
    #[error("a common name with line breaks or invisible characters")]
    Unprintable,
    /// It would be taken for somebody else in grants or events.
    #[error("a common name that Holdfast uses itself")]
    Reserved,
}

impl Name {
    /// Of front ends that show no certificate.
    pub fn anonymous() -> Self {
        Self(ANONYMOUS.into())
    }

    /// The name in a certificate whose subject has these common names.
    pub fn of_subject(signer: Signer, common_names: &[impl AsRef<str>]) -> Result<Self, Nameless> {
        let name = match common_names {
            [] => return Err(Nameless::Missing),
            [only] => fold(only.as_ref())?,
            _ => return Err(Nameless::Several),
        };
        match signer {
            Signer::Clients if !Mutant::AuthorityForgotten.planted() => {
                Ok(Self(format!("{CLIENTS}{name}")))
            }
            _ if is_reserved(&name) => Err(Nameless::Reserved),
            _ => Ok(Self(name)),
        }
    }

    /// A name as people type it.
    pub fn parse(typed: &str) -> Result<Self, Nameless> {
        let typed = typed.trim().to_lowercase();
        match typed.strip_prefix(CLIENTS) {
            Some(name) => Ok(Self(format!("{CLIENTS}{}", fold(name)?))),
            None if typed == ANONYMOUS => Ok(Self::anonymous()),
            None => Self::of_subject(Signer::Dag, &[typed]),
        }
    }

    /// A name of the control log, which was checked before it was proposed.
    pub fn stored(text: String) -> Self {
        Self(text)
    }

    /// As it is written.
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Whether only the front ends' listener lets it in.
    pub fn is_of_clients(&self) -> bool {
        self.0.starts_with(CLIENTS) || self.0 == ANONYMOUS
    }

    /// The same common name under the front ends' authority.
    pub fn of_clients(&self) -> Self {
        Self(format!("{CLIENTS}{}", self.0))
    }

    /// The roles that it can have. An operator who cannot reach the operators' listener would lock all others out.
    pub fn possible_roles(&self) -> Roles {
        match (self.0 == ANONYMOUS, self.is_of_clients()) {
            // Password hashes are never given to a caller without a certificate.
            (true, _) => Roles::FRONT_END.without(Role::Login.into()),
            (false, true) => {
                let admin = [Role::Operator, Role::Viewer, Role::Backup, Role::Delegate];
                Roles::GRANTABLE.without(Roles::of(&admin))
            }
            (false, false) => Roles::GRANTABLE,
        }
    }
}

impl Borrow<str> for Name {
    fn borrow(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// X.500 compares names without case and outer spaces.
fn fold(text: &str) -> Result<String, Nameless> {
    let name = text.trim_matches(' ');
    if name.is_empty() {
        Err(Nameless::Missing)
    } else if name.chars().count() > CHARACTERS_MAX {
        Err(Nameless::TooLong)
    } else if name.chars().any(is_unprintable) {
        Err(Nameless::Unprintable)
    } else {
        Ok(name.to_lowercase())
    }
}

/// Whether a character breaks a line, has no width, or turns the text around it.
pub fn is_unprintable(letter: char) -> bool {
    letter.is_control()
        || matches!(letter, '\u{200b}'..='\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2060}'..='\u{2069}' | '\u{feff}')
}

/// Events show nodes as `node 3`, failovers as `election`, and those without a name in brackets.
fn is_reserved(name: &str) -> bool {
    let is_node = name.strip_prefix("node ").is_some_and(|number| number.parse::<u64>().is_ok());
    is_node
        || [ANONYMOUS, "election"].contains(&name)
        || name.starts_with(CLIENTS)
        || name.starts_with('(')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_one_printable_common_name_with_its_authority() {
        let name = |signer, names: &[&str]| Name::of_subject(signer, names).map(|name| name.0);
        assert_eq!(name(Signer::Dag, &[" Ann Müller "]).as_deref(), Ok("ann müller"));
        assert_eq!(name(Signer::Clients, &["Ann"]).as_deref(), Ok("clients/ann"));
        for (names, why) in [
            (&[][..], Nameless::Missing),
            (&["  "], Nameless::Missing),
            (&["ann", "bob"], Nameless::Several),
            (&[&"x".repeat(10_000)], Nameless::TooLong),
            (&["ann\n"], Nameless::Unprintable),
            (&["a\u{202e}nn"], Nameless::Unprintable),
            (&["Clients/ann"], Nameless::Reserved),
            (&["Node 3"], Nameless::Reserved),
            (&["anonymous"], Nameless::Reserved),
            (&["(no name: no TLS)"], Nameless::Reserved),
        ] {
            assert_eq!(name(Signer::Dag, names), Err(why));
        }
    }

    #[test]
    fn a_typed_name_is_that_of_the_certificate() {
        assert_eq!(Name::parse("ANN\r"), Name::of_subject(Signer::Dag, &["ann"]));
        assert_eq!(Name::parse("Clients/Ann"), Name::of_subject(Signer::Clients, &["ann"]));
        assert_eq!(Name::parse("Anonymous"), Ok(Name::anonymous()));
        assert_eq!(Name::parse("clients/"), Err(Nameless::Missing));
    }
}
