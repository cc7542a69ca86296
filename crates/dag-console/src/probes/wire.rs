//! A probe's connection: lines, TLS, a deadline, and a limit on what the server may send.

use std::io;
use std::sync::Arc;

use service_health::probe::Outcome;
use tokio::io::{
    AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, BufReader,
};
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls::{self, CertificateError, ClientConfig};

use crate::settings::probes::Address;
use crate::state::probes::successes::Successes;
use crate::web::printable;

/// All that a server may send on one connection.
const BYTES_MAX: u64 = 256 << 10;
/// Of a server's words, so many characters are quoted.
const QUOTED: usize = 160;

/// The error is never [`Outcome::Good`].
pub type Result<T> = std::result::Result<T, Outcome>;

pub trait Stream: AsyncRead + AsyncWrite + Unpin {}
impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// Where and how to connect.
#[derive(Clone, Copy)]
pub struct Dial<'a> {
    pub address: &'a Address,
    pub tls: &'a Arc<ClientConfig>,
    /// Identifies the CAs that `tls` trusts.
    pub authorities: &'a str,
    /// Without the machine's CAs, a good public certificate is unknown too.
    pub trusts_public: bool,
    pub successes: &'a Successes,
    pub deadline: Instant,
    /// Called when the server has sent its greeting or refused the connection, which proves that the console is not
    /// cut off.
    pub on_greeting: &'a dyn Fn(),
}

impl Dial<'_> {
    /// Whether a certificate at this address has ever been valid for these settings.
    pub fn was_verified(&self) -> bool {
        self.successes.has(&self.tls_settings())
    }

    fn tls_settings(&self) -> String {
        format!("{} {} {}", self.address.socket, self.address.name.to_str(), self.authorities)
    }
}

fn failed_handshake(
    error: Option<&rustls::Error>,
    trusts_public: bool,
    was_verified: bool,
    on_invalid: fn(String) -> Outcome,
) -> fn(String) -> Outcome {
    match error {
        Some(rustls::Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::ExpiredContext { .. },
        )) => on_invalid,
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer))
            if !trusts_public =>
        {
            |cause| Outcome::Rejected(cause + "; install ca-certificates, and restart the console")
        }
        _ if was_verified => on_invalid,
        Some(rustls::Error::InvalidCertificate(_) | rustls::Error::InvalidMessage(_)) => {
            Outcome::Rejected
        }
        _ => Outcome::Unreachable,
    }
}

pub struct Wire {
    stream: BufReader<Box<dyn Stream>>,
    room: u64,
    pub deadline: Instant,
    /// What the probe is waiting for, such as `IMAP login`.
    pub step: &'static str,
    /// Whether the server has offered a session. Earlier failures cannot depend on the mailbox.
    pub is_established: bool,
}

impl Wire {
    pub fn new(stream: impl Stream + 'static, step: &'static str, deadline: Instant) -> Self {
        let stream = BufReader::with_capacity(2_048, Box::new(stream) as Box<dyn Stream>);
        Self { stream, room: BYTES_MAX, deadline, step, is_established: false }
    }

    pub async fn connect(dial: Dial<'_>, step: &'static str) -> Result<Self> {
        let (socket, deadline) = (dial.address.socket.to_string(), dial.deadline);
        let connected = within(deadline, TcpStream::connect(&socket)).await;
        let stream = connected.and_then(|stream| stream.set_nodelay(true).map(|()| stream));
        let failed = |error: io::Error| {
            let cause = format!("cannot connect to {socket}: {}", quote(&error.to_string()));
            if error.kind() == io::ErrorKind::ConnectionRefused {
                (dial.on_greeting)();
                Outcome::Unreachable(cause)
            } else {
                Outcome::Silent(cause)
            }
        };
        Ok(Self::new(stream.map_err(failed)?, step, deadline))
    }

    /// Starts TLS. `on_invalid` is the outcome if the certificate has expired, or replaces one that was valid. Any
    /// other invalid certificate is more likely a mistake in the console's settings than an outage.
    pub async fn secure(self, dial: Dial<'_>, on_invalid: fn(String) -> Outcome) -> Result<Self> {
        if !self.stream.buffer().is_empty() {
            return Err(self.failure("the server sent data before the TLS handshake"));
        }
        let connector = TlsConnector::from(dial.tls.clone());
        let handshake = connector.connect(dial.address.name.clone(), self.stream.into_inner());
        let error = match within(self.deadline, handshake).await {
            Ok(stream) => {
                dial.successes.add(&dial.tls_settings());
                return Ok(Self::new(stream, self.step, self.deadline));
            }
            Err(error) => error,
        };
        let cause = format!("TLS with {}: {}", dial.address.socket, quote(&error.to_string()));
        let error = error.get_ref().and_then(|inner| inner.downcast_ref());
        Err(failed_handshake(error, dial.trusts_public, dial.was_verified(), on_invalid)(cause))
    }

    /// Sends text and a line end.
    pub async fn send(&mut self, text: &str) -> Result<()> {
        let stream = &mut self.stream;
        let sent = within(self.deadline, async {
            stream.write_all(format!("{text}\r\n").as_bytes()).await?;
            stream.flush().await
        });
        sent.await.map_err(|error| self.failure(&error.to_string()))
    }

    /// The next line, without its end.
    pub async fn line(&mut self) -> Result<String> {
        let mut line = Vec::new();
        let mut limited = (&mut self.stream).take(self.room);
        let read = within(self.deadline, limited.read_until(b'\n', &mut line)).await;
        self.account(read, line.ends_with(b"\n"))?;
        Ok(String::from_utf8_lossy(line.trim_ascii_end()).into_owned())
    }

    /// The next `size` bytes.
    pub async fn bytes(&mut self, size: u64) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut limited = (&mut self.stream).take(size.min(self.room));
        let read = within(self.deadline, limited.read_to_end(&mut bytes)).await;
        self.account(read, bytes.len() as u64 == size).map(|()| bytes)
    }

    fn account(&mut self, read: io::Result<usize>, is_complete: bool) -> Result<()> {
        let size = read.map_err(|error| self.failure(&error.to_string()))?;
        self.room -= size as u64;
        match self.room {
            _ if is_complete => Ok(()),
            0 => Err(self.failure("the response is too long")),
            _ => Err(self.failure("the server closed the connection")),
        }
    }

    /// The current step has failed, for this reason or with this response.
    pub fn failure(&self, why: &str) -> Outcome {
        if self.is_established {
            Outcome::Failed(self.cause(why))
        } else {
            Outcome::Unreachable(self.cause(why))
        }
    }

    /// The server does not accept probes.
    pub fn rejection(&self, why: &str) -> Outcome {
        Outcome::Rejected(self.cause(why))
    }

    fn cause(&self, why: &str) -> String {
        format!("{}: {}", self.step, quote(why))
    }
}

async fn within<T>(deadline: Instant, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late = |_| Err(io::Error::new(io::ErrorKind::TimedOut, "no response in time"));
    timeout_at(deadline, work).await.unwrap_or_else(late)
}

fn quote(text: &str) -> String {
    let text = text.rsplit_once(" (os error ").map_or(text, |(words, _)| words);
    printable(text.chars().take(QUOTED).collect::<String>())
}

#[cfg(test)]
pub mod tests {
    use std::time::Duration;

    use super::*;

    /// A connection on which the server sends this, whatever it is asked, and then closes.
    pub fn scripted(responses: impl Into<Vec<u8>>) -> Wire {
        let stream = tokio::io::join(io::Cursor::new(responses.into()), tokio::io::sink());
        Wire::new(stream, "test", Instant::now() + Duration::from_secs(600))
    }

    #[test]
    fn an_unknown_issuer_is_an_outage_only_if_the_machine_has_a_store_of_cas() {
        let error = rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer);
        let with = |store| failed_handshake(Some(&error), store, true, Outcome::Failed)("x".into());
        assert_eq!(with(true), Outcome::Failed("x".into()));
        assert!(matches!(with(false), Outcome::Rejected(why) if why.contains("ca-certificates")));
    }

    #[tokio::test]
    async fn a_server_cannot_send_without_end_or_control_a_terminal() {
        let failure = scripted(vec![b'x'; 1 << 20]).line().await.unwrap_err();
        assert_eq!(failure, Outcome::Unreachable("test: the response is too long".into()));
        assert!(scripted(vec![0; 1 << 20]).bytes(u64::MAX).await.is_err());
        assert!(scripted("torn").line().await.is_err());
        assert!(!quote("\u{1b}[2J").contains('\u{1b}'));
    }
}
