//! Where an IMAP server is.

use std::fmt;
use std::str::FromStr;

/// `imaps://mail.example.org`, or `imap://localhost` without TLS.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Server {
    /// Name or address.
    pub host: String,
    /// 993, or 143 without TLS.
    pub port: u16,
    /// From the first byte on.
    pub tls: bool,
    /// `ann` of `imaps://ann@mail.example.org`.
    pub login: Option<String>,
}

impl Server {
    /// Whether a word is meant to be a server rather than a file.
    pub fn is_meant(word: &str) -> bool {
        let (scheme, _) = word.split_once("://").unwrap_or_default();
        ["imap", "imaps"].iter().any(|known| scheme.eq_ignore_ascii_case(known))
    }

    /// Whether nobody else can listen.
    fn is_here(&self) -> bool {
        let address = self.host.parse::<std::net::IpAddr>();
        self.host.eq_ignore_ascii_case("localhost") || address.is_ok_and(|it| it.is_loopback())
    }
}

impl FromStr for Server {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let form = || format!("{text}: expected imaps://HOST or imaps://HOST:PORT");
        let (scheme, rest) = text.split_once("://").ok_or_else(form)?;
        let tls = match scheme.to_ascii_lowercase().as_str() {
            "imaps" => true,
            "imap" => false,
            _ => return Err(form()),
        };
        let (login, place) = match rest.trim_end_matches('/').rsplit_once('@') {
            Some((login, place)) => (Some(login.replace("%40", "@")), place),
            None => (None, rest.trim_end_matches('/')),
        };
        // An IPv6 address has colons of its own, and stands in brackets.
        let (host, port) = match place.strip_prefix('[') {
            Some(address) => {
                let (host, port) = address.split_once(']').ok_or_else(form)?;
                (host, port.strip_prefix(':'))
            }
            None => match place.split_once(':') {
                Some((host, port)) => (host, Some(port)),
                None => (place, None),
            },
        };
        let port = match port {
            Some(port) => port.parse().map_err(|_| form())?,
            None if tls => 993,
            None => 143,
        };
        if host.is_empty()
            || host.contains(['/', ' ', ':']) && host.parse::<std::net::Ipv6Addr>().is_err()
        {
            return Err(form());
        }
        let server = Self { host: host.to_ascii_lowercase(), port, tls, login };
        if !tls && !server.is_here() {
            return Err(format!(
                "{text}: passwords would cross the network unencrypted; use imaps://{host}"
            ));
        }
        Ok(server)
    }
}

impl fmt::Display for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn servers_are_read_as_people_type_them() {
        for (text, host, port, tls, login) in [
            ("imaps://mail.example.org", "mail.example.org", 993, true, None),
            ("IMAPS://Mail.Example.org:10993/", "mail.example.org", 10993, true, None),
            ("imap://localhost", "localhost", 143, false, None),
            ("imap://[::1]:1143", "::1", 1143, false, None),
            (
                "imaps://ann%40example.org@mail.example.org",
                "mail.example.org",
                993,
                true,
                Some("ann@example.org"),
            ),
            (
                "imaps://ann@example.org@mail.example.org",
                "mail.example.org",
                993,
                true,
                Some("ann@example.org"),
            ),
        ] {
            let server = Server { host: host.into(), port, tls, login: login.map(str::to_owned) };
            assert_eq!(text.parse(), Ok(server), "{text}");
        }
    }

    #[test]
    fn what_is_no_server_is_refused_with_the_right_form() {
        for text in ["imaps://", "imaps://a:b", "imaps://a/INBOX", "http://a", "imaps://[::1"] {
            let refusal = text.parse::<Server>().expect_err(text);
            assert!(refusal.contains("imaps://HOST"), "{refusal}");
        }
        let refusal = "imap://mail.example.org".parse::<Server>().expect_err("no TLS");
        assert!(refusal.contains("unencrypted"), "{refusal}");
    }
}
