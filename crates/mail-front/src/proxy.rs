//! The PROXY protocol, versions 1 and 2, by which a load balancer names its client before any other byte.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::time::timeout;

const TEXT_SIGNATURE: &[u8] = b"PROXY ";
const TEXT_BYTES_MAX: usize = 107;
const BINARY_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";
const BINARY_FIXED_BYTES: usize = 16;
const TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Debug, PartialEq, Eq)]
enum Progress {
    /// The header has at least so many more bytes.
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
    [BINARY_SIGNATURE, b"PROXY TCP4 ", b"PROXY TCP6 ", b"PROXY UNKNOWN"]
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
    if header.starts_with(TEXT_SIGNATURE) {
        match header.strip_suffix(b"\n") {
            Some(line) => text(line).ok_or("the PROXY header of version 1 is malformed"),
            None if header.len() < TEXT_BYTES_MAX => Ok(Progress::Needs(1)),
            None => Err("the PROXY header of version 1 is longer than 107 bytes"),
        }
    } else if header.starts_with(BINARY_SIGNATURE) {
        binary(header).ok_or("the PROXY header of version 2 is malformed")
    } else if TEXT_SIGNATURE.starts_with(header) || BINARY_SIGNATURE.starts_with(header) {
        Ok(Progress::Needs(1))
    } else {
        Err("the connection does not start with a PROXY header")
    }
}

/// Section 2.1 of the protocol.
fn text(line: &[u8]) -> Option<Progress> {
    let line = str::from_utf8(line.strip_suffix(b"\r")?).ok()?;
    let is_port = |text: &str| !text.starts_with('+') && text.parse::<u16>().is_ok();
    match line.split(' ').collect::<Vec<_>>()[1..] {
        ["UNKNOWN", ..] => Some(Progress::Complete(None)),
        [family @ ("TCP4" | "TCP6"), source, target, source_port, target_port] => {
            let address = |text: &str| {
                text.parse::<IpAddr>().ok().filter(|it| it.is_ipv4() == (family == "TCP4"))
            };
            let source = address(source)?;
            let is_valid =
                address(target).is_some() && is_port(source_port) && is_port(target_port);
            is_valid.then_some(Progress::Complete(Some(source)))
        }
        _ => None,
    }
}

/// Section 2.2. The extensions that follow the addresses are skipped.
fn binary(header: &[u8]) -> Option<Progress> {
    const LOCAL: u8 = 0x20;
    const PROXY: u8 = 0x21;
    let [command, family, high, low, ref body @ ..] = header[BINARY_SIGNATURE.len()..] else {
        return Some(Progress::Needs(BINARY_FIXED_BYTES - header.len()));
    };
    let address_bytes = match (command, family) {
        // An unspecified family, or a Unix socket.
        (LOCAL, _) | (PROXY, 0x00 | 0x31) => 0,
        (PROXY, 0x11) => 12,
        (PROXY, 0x21) => 36,
        _ => return None,
    };
    let length = usize::from(u16::from_be_bytes([high, low]));
    if length < address_bytes {
        return None;
    }
    if body.len() < length {
        return Some(Progress::Needs(length - body.len()));
    }
    Some(Progress::Complete(match address_bytes {
        12 => Some(Ipv4Addr::from(*body.first_chunk::<4>()?).into()),
        36 => Some(Ipv6Addr::from(*body.first_chunk::<16>()?).into()),
        _ => None,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(rest: &[u8]) -> Vec<u8> {
        [BINARY_SIGNATURE, rest].concat()
    }

    pub fn valid_headers() -> Vec<(Vec<u8>, Option<&'static str>)> {
        let ipv6 = "2001:db8::7".parse::<Ipv6Addr>().unwrap().octets();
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
            binary(b"\x21\x12\0\x0c"),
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
            words: &[b"\r\n", b" ", b"::", b"\xff\xff", BINARY_SIGNATURE],
            longest: 200,
        };
        fuzzing::run(target, |input| {
            let mut length = 0;
            while let Some(header) = input.get(..length) {
                match parse(header) {
                    Ok(Progress::Needs(count)) => {
                        length += count;
                        assert!(count > 0 && length <= BINARY_FIXED_BYTES + 65_535);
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
