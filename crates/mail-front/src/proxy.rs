//! The PROXY protocol, versions 1 and 2, by which a load balancer names its client before any other byte.

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::time::Duration;

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

const TEXT_SIGNATURE: &[u8] = b"PROXY ";
const TEXT_BYTES_MAX: usize = 107;
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    /// The header has at least this many more bytes.
    Needs(usize),
    /// With the client's address. A health check has none.
    Complete(Option<IpAddr>),
}

/// Reads the header and not a byte more, because a TLS handshake may follow.
pub async fn read(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<Option<IpAddr>> {
    let whole = async {
        let mut header = Vec::new();
        loop {
            match parse(&header).map_err(|why| io::Error::new(ErrorKind::InvalidData, why))? {
                Progress::Complete(client) => return Ok(client),
                Progress::Needs(count) => {
                    let known = header.len();
                    header.resize(known + count, 0);
                    stream.read_exact(&mut header[known..]).await?;
                }
            }
        }
    };
    let late = || io::Error::new(ErrorKind::InvalidData, "no PROXY header arrived");
    timeout(TIMEOUT, whole).await.unwrap_or_else(|_| Err(late()))
}

/// Whether the first bytes of a connection are a header. `PROXY` alone is a valid IMAP tag.
pub fn is_header(bytes: &[u8]) -> bool {
    [v2::PROTOCOL_PREFIX, b"PROXY TCP4 ", b"PROXY TCP6 ", b"PROXY UNKNOWN"]
        .iter()
        .any(|it| bytes.starts_with(it))
}

/// Logs and returns the refusal of a header from an address that may not send one.
pub fn unexpected(peer: IpAddr) -> io::Error {
    let why = "this address may not send a PROXY header to this listener; see [proxy_protocol]";
    tracing::warn!(%peer, why, "rejected a connection");
    io::Error::new(ErrorKind::InvalidData, why)
}

fn parse(header: &[u8]) -> Result<Progress, &'static str> {
    use v2::{Addresses, Command, ParseError, Protocol};
    match v2::Header::try_from(header) {
        Ok(header) => match (header.command, header.protocol, header.addresses) {
            (Command::Local, ..) | (.., Addresses::Unspecified | Addresses::Unix(_)) => {
                Ok(Progress::Complete(None))
            }
            (_, Protocol::Stream, Addresses::IPv4(it)) => Ok(client(it.source_address)),
            (_, Protocol::Stream, Addresses::IPv6(it)) => Ok(client(it.source_address)),
            _ => Err("the PROXY header does not describe a TCP connection"),
        },
        Err(ParseError::Incomplete(_)) => Ok(Progress::Needs(1)),
        Err(ParseError::Partial(read, length)) => Ok(Progress::Needs(length - read)),
        Err(ParseError::Prefix) => parse_text(header),
        Err(_) => Err("the PROXY header of version 2 is malformed"),
    }
}

fn parse_text(header: &[u8]) -> Result<Progress, &'static str> {
    if !header.starts_with(TEXT_SIGNATURE) && !TEXT_SIGNATURE.starts_with(header) {
        return Err("the connection does not start with a PROXY header");
    }
    if !header.ends_with(b"\n") && header.len() < TEXT_BYTES_MAX {
        return Ok(Progress::Needs(1));
    }
    match v1::Header::try_from(header).map(|header| header.addresses) {
        Ok(v1::Addresses::Tcp4(it)) => Ok(client(it.source_address)),
        Ok(v1::Addresses::Tcp6(it)) => Ok(client(it.source_address)),
        Ok(v1::Addresses::Unknown) => Ok(Progress::Complete(None)),
        Err(_) => Err("the PROXY header of version 1 is malformed"),
    }
}

fn client(address: impl Into<IpAddr>) -> Progress {
    Progress::Complete(Some(address.into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(rest: &[u8]) -> Vec<u8> {
        [v2::PROTOCOL_PREFIX, rest].concat()
    }

    pub fn valid_headers() -> Vec<(Vec<u8>, Option<&'static str>)> {
        let ipv6 = "2001:db8::7".parse::<std::net::Ipv6Addr>().unwrap().octets();
        vec![
            (b"PROXY TCP4 192.0.2.7 192.0.2.1 56324 143\r\n".into(), Some("192.0.2.7")),
            (b"PROXY TCP6 2001:db8::7 ::1 0 65535\r\n".into(), Some("2001:db8::7")),
            (b"PROXY UNKNOWN\r\n".into(), None),
            (b"PROXY UNKNOWN ::7 ::1 1 2\r\n".into(), None),
            (
                binary(b"\x21\x11\0\x0c\xc0\0\x02\x07\xc0\0\x02\x01\xdc\x04\0\x8f"),
                Some("192.0.2.7"),
            ),
            (
                binary(b"\x21\x11\0\x10\xc0\0\x02\x07\xc0\0\x02\x01\xdc\x04\0\x8f\x04\0\x01\0"),
                Some("192.0.2.7"),
            ),
            (binary(&[&b"\x21\x21\0\x24"[..], &ipv6, &[0; 20]].concat()), Some("2001:db8::7")),
            (binary(b"\x20\0\0\0"), None),
            (binary(b"\x20\x11\0\x0c\xc0\0\x02\x07\xc0\0\x02\x01\xdc\x04\0\x8f"), None),
            (binary(b"\x21\0\0\0"), None),
        ]
    }

    #[tokio::test]
    async fn a_header_names_the_client_and_leaves_what_follows() {
        for (header, client) in valid_headers() {
            let bytes = [&header[..], b"\x16\x03"].concat();
            let mut stream = &bytes[..];
            let found = read(&mut stream).await.unwrap().map(|it| it.to_string());
            assert_eq!((found.as_deref(), stream), (client, &b"\x16\x03"[..]));
            assert!(is_header(&bytes));
        }
        assert!(!is_header(b"PROXY LOGIN ann secret\r\n"));
    }

    #[tokio::test]
    async fn anything_else_is_rejected_without_waiting_for_more() {
        for header in [
            b"a".to_vec(),
            b"PROXY \r\n".into(),
            b"PROXY TCP4 192.0.2.7 192.0.2.1 1 2\n".into(),
            b"PROXY TCP4 192.0.2.7 192.0.2.1 1\r\n".into(),
            b"PROXY TCP4 192.0.2.7 192.0.2.1 1 65536\r\n".into(),
            b"PROXY TCP4 192.0.2.07 192.0.2.1 1 2\r\n".into(),
            b"PROXY TCP4 ::7 ::1 1 2\r\n".into(),
            b"PROXY UDP4 192.0.2.7 192.0.2.1 1 2\r\n".into(),
            [TEXT_SIGNATURE, &[b'x'; 101]].concat(),
            binary(b"\x11\x11\0\x0c"),
            binary(b"\x22\x11\0\x0c"),
            binary(b"\x21\x12\0\x0c\xc0\0\x02\x07\xc0\0\x02\x01\xdc\x04\0\x8f"),
            binary(b"\x21\x21\0\x0c"),
        ] {
            let error = read(&mut &header[..]).await.unwrap_err();
            assert_eq!(error.kind(), ErrorKind::InvalidData, "{}", header.escape_ascii());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_balancer_that_sends_no_header_is_not_waited_for() {
        let (mut silent, _other_end) = tokio::io::duplex(1);
        assert_eq!(read(&mut silent).await.unwrap_err().to_string(), "no PROXY header arrived");
    }
}

#[cfg(test)]
mod fuzz {
    use super::*;

    #[test]
    fn a_header_is_bounded_and_every_step_makes_progress() {
        let target = fuzzing::Target {
            name: "proxy",
            samples: tests::valid_headers().into_iter().map(|(header, _)| header).collect(),
            words: &[b"\r\n", b" ", b"::", b"\xff\xff", v2::PROTOCOL_PREFIX],
            longest: 200,
        };
        fuzzing::run(target, |input| {
            let mut length = 0;
            while let Some(header) = input.get(..length) {
                match parse(header) {
                    Ok(Progress::Needs(count)) => {
                        length += count;
                        assert!(count > 0 && length <= 16 + 65_535);
                    }
                    end => {
                        assert!(end.is_err() || is_header(header));
                        return fuzzing::answer(&end.map(|it| it == Progress::Complete(None)));
                    }
                }
            }
            0
        });
    }
}
