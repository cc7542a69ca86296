//! A connection to an IMAP server, and whether it is the right one.

use std::fmt;
use std::io;
use std::str::FromStr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use certificates::client;
use data_encoding::HEXLOWER_PERMISSIVE;
use sha2::{Digest as _, Sha256};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::pki_types::{ServerName, UnixTime};
use tokio_rustls::rustls::{
    CertificateError, ClientConfig, DEFAULT_VERSIONS, Error as TlsError, RootCertStore,
};

use crate::imap::error::Error;
use crate::imap::server::Server;
use crate::imap::silence::WatchedStream;

/// A server that does not answer within this time is not there.
pub(crate) const CONNECT_MAX: Duration = Duration::from_secs(20);

/// The SHA-256 of a certificate, as `openssl x509 -fingerprint -sha256` prints it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Fingerprint([u8; 32]);

impl Fingerprint {
    fn of(certificate: &[u8]) -> Self {
        Self(Sha256::digest(certificate).into())
    }
}

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let pairs: Vec<String> = self.0.iter().map(|byte| format!("{byte:02X}")).collect();
        f.write_str(&pairs.join(":"))
    }
}

impl FromStr for Fingerprint {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let behind = text.rsplit_once('=').map_or(text, |(_, behind)| behind);
        let digits: String = behind.chars().filter(|it| !":- ".contains(*it)).collect();
        let form =
            || "expected the SHA-256 of a certificate: 32 pairs of hexadecimal digits".to_owned();
        let bytes = HEXLOWER_PERMISSIVE.decode(digits.as_bytes()).map_err(|_| form())?;
        bytes.try_into().map(Self).map_err(|_| form())
    }
}

/// What IMAP is spoken over.
pub(crate) trait Wire: AsyncRead + AsyncWrite + Unpin + Send + fmt::Debug {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send + fmt::Debug> Wire for T {}

/// Whom to believe.
#[derive(Debug)]
enum Trusted {
    /// Whoever an authority of this machine signed.
    Authorities(Arc<RootCertStore>),
    /// One certificate and no other.
    One(Fingerprint),
}

/// Connects, by TLS where the server is not this machine.
pub(crate) async fn connect(
    server: &Server,
    known: Option<Fingerprint>,
    silence: Duration,
) -> Result<Box<dyn Wire>, Error> {
    let unreachable =
        |why: io::Error| Error::Unreachable { server: server.to_string(), why: why.to_string() };
    let late = || unreachable(io::ErrorKind::TimedOut.into());
    let stream = timeout(CONNECT_MAX, TcpStream::connect((server.host.as_str(), server.port)));
    let stream = stream.await.map_err(|_| late())?.map_err(unreachable)?;
    stream.set_nodelay(true).map_err(unreachable)?;
    let stream = WatchedStream::new(stream, silence);
    if !server.tls {
        return Ok(Box::new(stream));
    }
    secure(Box::new(stream), server, known).await
}

/// Starts TLS on a connection.
pub(crate) async fn secure(
    stream: Box<dyn Wire>,
    server: &Server,
    known: Option<Fingerprint>,
) -> Result<Box<dyn Wire>, Error> {
    let unreachable =
        |why: io::Error| Error::Unreachable { server: server.to_string(), why: why.to_string() };
    let late = || unreachable(io::ErrorKind::TimedOut.into());
    let shown = Arc::new(OnceLock::new());
    let config =
        config(known, shown.clone()).map_err(|error| unreachable(io::Error::other(error)))?;
    let name = ServerName::try_from(server.host.clone());
    let name = name.map_err(|error| unreachable(io::Error::other(error)))?;
    let secured = timeout(CONNECT_MAX, TlsConnector::from(Arc::new(config)).connect(name, stream));
    match secured.await.map_err(|_| late())? {
        Ok(stream) => Ok(Box::new(stream)),
        Err(error) => match error.get_ref().and_then(|inner| inner.downcast_ref::<TlsError>()) {
            Some(TlsError::InvalidCertificate(why)) => Err(Error::Certificate {
                server: server.to_string(),
                why: in_words(why),
                shown: shown.get().copied().filter(|_| !is_version_1(why)),
            }),
            // The server accepted the connection, so another attempt may succeed.
            None => Err(error.into()),
            Some(_) => Err(unreachable(error)),
        },
    }
}

/// The TLS library reports this only as an opaque error of its certificate parser.
fn is_version_1(why: &CertificateError) -> bool {
    matches!(why, CertificateError::Other(_))
        && format!("{why:?}").contains("UnsupportedCertVersion")
}

fn in_words(why: &CertificateError) -> String {
    match why {
        _ if is_version_1(why) => {
            "it has the obsolete X.509 version 1, which cannot be used even with --fingerprint; \
             give the server a new certificate, for example from `openssl req -x509`"
                .to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::Other(_) => {
            "it was not signed by a CA that this machine trusts".to_owned()
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            "it was issued for a different host name".to_owned()
        }
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
            "it has expired".to_owned()
        }
        CertificateError::ApplicationVerificationFailure => {
            "it does not match --fingerprint".to_owned()
        }
        other => other.to_string(),
    }
}

/// The handshake stores the fingerprint of the server's certificate in `shown`.
fn config(
    known: Option<Fingerprint>,
    shown: Arc<OnceLock<Fingerprint>>,
) -> Result<ClientConfig, TlsError> {
    let trusted =
        known.map_or_else(|| Trusted::Authorities(client::system_roots().into()), Trusted::One);
    if matches!(&trusted, Trusted::Authorities(roots) if roots.is_empty()) {
        let why =
            "this machine has no trusted CA certificates (install the package ca-certificates)";
        return Err(TlsError::General(why.to_owned()));
    }
    Ok(client::checking(DEFAULT_VERSIONS, move |leaf, chain, name| {
        let fingerprint = Fingerprint::of(leaf);
        shown.get_or_init(|| fingerprint);
        match &trusted {
            Trusted::One(known) if *known == fingerprint => Ok(()),
            Trusted::One(_) => Err(CertificateError::ApplicationVerificationFailure.into()),
            Trusted::Authorities(roots) => {
                client::verify(roots.clone(), leaf, chain, name, UnixTime::now())
            }
        }
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fingerprint_is_read_as_programs_print_it() {
        let print = Fingerprint::of(b"certificate");
        let text = print.to_string();
        assert_eq!(text.parse(), Ok(print));
        assert_eq!(format!("sha256 Fingerprint={}", text.to_lowercase()).parse(), Ok(print));
        assert_eq!(text.replace(':', "").parse(), Ok(print));
        assert!("12:34".parse::<Fingerprint>().is_err());
    }
}
