//! A customer's domain or mailbox, as people type or paste it.

use std::fmt;

/// The longest line of a message (RFC 5322, section 2.1.1). Nothing longer is looked at.
const TYPED_BYTES_MAX: usize = 998;
/// RFC 1035, section 2.3.4.
const NAME_BYTES_MAX: usize = 253;
const LABEL_BYTES_MAX: usize = 63;

/// A mail domain. Two spellings of one domain are equal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Domain(String);

impl Domain {
    /// Reads a domain, or the domain of an address or URL. What precedes an `@` has no effect on the result.
    pub fn parse(typed: &str) -> Option<Self> {
        let text = typed.rsplit(['@', '\u{ff20}']).next().unwrap_or(typed);
        let text = text.trim_matches(is_padding);
        if text.len() > TYPED_BYTES_MAX {
            return None;
        }
        let text = text.split_once("://").map_or(text, |(_, rest)| rest);
        let text = text.split(['>', '/', '?', '(']).next()?;
        let text = text.trim_matches(|it| is_padding(it) || "<\"',;".contains(it));
        let ascii = idna::domain_to_ascii(text).ok()?;
        let ascii = ascii.strip_suffix('.').unwrap_or(&ascii);
        let is_letter = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        let is_label =
            |it: &str| (1..=LABEL_BYTES_MAX).contains(&it.len()) && it.bytes().all(is_letter);
        (ascii.len() <= NAME_BYTES_MAX && ascii.split('.').all(is_label))
            .then(|| Self(ascii.into()))
    }

    /// In lower case, and with `xn--` if it is internationalized.
    pub fn ascii(&self) -> &str {
        &self.0
    }

    /// The forms in which addresses may have it.
    pub fn spellings(&self) -> Vec<String> {
        let mut spellings = vec![self.0.clone(), self.to_string()];
        spellings.dedup();
        spellings
    }
}

/// In its own letters.
impl fmt::Display for Domain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&idna::domain_to_unicode(&self.0).0)
    }
}

/// Whom a report or a link is about.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Customer {
    /// One mailbox, by any of its addresses.
    Mailbox(String),
    /// All mailboxes that have an address in a domain.
    Domain(Domain),
}

impl Customer {
    /// Reads an address, with or without a display name, or a domain, with or without a leading `@` or `*@`.
    pub fn parse(typed: &str) -> Result<Self, &'static str> {
        const EXPECTED: &str = "Enter one address, such as ann@example.org, or one domain.";
        let text = typed.trim_matches(is_padding);
        let is_list = text.split([',', ';']).filter(|part| part.contains('@')).count() > 1;
        let domain = Domain::parse(text).filter(|_| !is_list).ok_or(EXPECTED)?;
        let Some((local, _)) = text.rsplit_once(['@', '\u{ff20}']) else {
            return Ok(Self::Domain(domain));
        };
        let local = local.rsplit(['<', ':']).next().unwrap_or(local).trim_matches(is_padding);
        if matches!(local, "" | "*") {
            return Ok(Self::Domain(domain));
        }
        let address = directory::address::Address::parse(&format!("{local}@{domain}"));
        Ok(Self::Mailbox(address.map_err(|_| EXPECTED)?.as_str().to_owned()))
    }

    /// `mailbox` or `domain`.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Mailbox(_) => "mailbox",
            Self::Domain(_) => "domain",
        }
    }
}

impl fmt::Display for Customer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mailbox(address) => f.write_str(address),
            Self::Domain(domain) => domain.fmt(f),
        }
    }
}

fn is_padding(letter: char) -> bool {
    letter.is_whitespace() || "\u{200b}\u{200e}\u{200f}\u{feff}".contains(letter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_spelling_of_a_domain_is_the_same() {
        for typed in [
            "b\u{fc}cher.example",
            "BU\u{308}CHER.Example.",
            "\u{feff} xn--bcher-kva.example\r\n",
            "\"Doe, Ann\" <ann@b\u{fc}cher.example>,",
            "mailto:ann@b\u{fc}cher.example?subject=Hello",
            "ann@b\u{fc}cher.example (Ann)",
            "https://b\u{fc}cher.example/mail",
            "ann\u{ff20}b\u{fc}cher\u{3002}example",
            &format!("{}\0<b>@b\u{fc}cher.example", "x".repeat(2_000)),
        ] {
            let domain = Domain::parse(typed).expect(typed);
            assert_eq!(domain.spellings(), ["xn--bcher-kva.example", "b\u{fc}cher.example"]);
        }
    }

    #[test]
    fn what_is_no_domain_is_rejected() {
        let long = format!("{}example", "a.".repeat(130));
        for typed in ["", " ", "ann@", ".", "a..b", "a b.example", "a&b.example", "xn--.a", &long] {
            assert_eq!(Domain::parse(typed), None, "{typed}");
        }
    }

    #[test]
    fn an_address_is_a_mailbox_and_anything_else_a_domain() {
        for (typed, kind, shown) in [
            ("Ann <ANN@Example.org>\n", "mailbox", "ann@example.org"),
            ("mailto:ann@xn--bcher-kva.example", "mailbox", "ann@b\u{fc}cher.example"),
            ("Example.org", "domain", "example.org"),
            ("@example.org", "domain", "example.org"),
            ("*@example.org", "domain", "example.org"),
        ] {
            let customer = Customer::parse(typed).unwrap();
            assert_eq!((customer.kind(), customer.to_string().as_str()), (kind, shown));
        }
        for typed in ["", "a@example.org, b@example.org", "a b@example.org", "a@b@example.org"] {
            assert!(Customer::parse(typed).is_err(), "{typed}");
        }
    }
}
