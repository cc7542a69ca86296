//! An address as people write it: `HOST:PORT`, by name or by number.
//!
//! Names are kept as names. Whoever connects resolves them then, and tries each address that they have, so a
//! machine may move behind its name.

use std::fmt;
use std::net::SocketAddr;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// See the module.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct HostPort {
    /// In lower case; an IPv6 address with its brackets.
    host: String,
    port: u16,
}

impl HostPort {
    /// Its port.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// The number that it is; none of a name.
    pub fn socket(&self) -> Option<SocketAddr> {
        self.to_string().parse().ok()
    }
}

impl From<SocketAddr> for HostPort {
    fn from(address: SocketAddr) -> Self {
        let port = address.port();
        let host = match address {
            SocketAddr::V4(address) => address.ip().to_string(),
            SocketAddr::V6(address) => format!("[{}]", address.ip()),
        };
        Self { host, port }
    }
}

impl FromStr for HostPort {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let text = text.trim();
        if let Ok(address) = text.parse::<SocketAddr>()
            && address.port() != 0
        {
            return Ok(address.into());
        }
        let wanted = "expected HOST:PORT, such as n1.example.org:7403 or 10.0.0.4:7403";
        let Some((host, port)) = text.rsplit_once(':') else {
            return Err(format!("`{text}` has no port; {wanted}"));
        };
        let letter = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if host.is_empty() || !host.chars().all(letter) {
            return Err(format!("`{host}` is not a valid host name; {wanted}"));
        }
        match port.parse() {
            Ok(port) if port != 0 => Ok(Self { host: host.to_ascii_lowercase(), port }),
            _ => Err(format!("`{port}` is not a valid port; {wanted}")),
        }
    }
}

impl TryFrom<String> for HostPort {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl From<HostPort> for String {
    fn from(address: HostPort) -> Self {
        address.to_string()
    }
}

impl fmt::Display for HostPort {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_and_numbers_are_read_as_people_write_them() {
        for (typed, read) in [
            ("10.0.0.4:7403", "10.0.0.4:7403"),
            (" N1.Example.org:7403\n", "n1.example.org:7403"),
            ("[::1]:7403", "[::1]:7403"),
            ("localhost:1", "localhost:1"),
        ] {
            assert_eq!(typed.parse::<HostPort>().unwrap().to_string(), read);
        }
        for wrong in
            ["", "n1", "n1:", "n1:0", ":7403", "n1:70000", "http://n1:7403", "a b:1", "::1:7"]
        {
            let refused = wrong.parse::<HostPort>().expect_err(wrong);
            assert!(refused.contains("expected HOST:PORT"), "{refused}");
        }
        assert_eq!("n1:1".parse::<HostPort>().unwrap().socket(), None);
        assert!("127.0.0.1:1".parse::<HostPort>().unwrap().socket().is_some());
    }
}
