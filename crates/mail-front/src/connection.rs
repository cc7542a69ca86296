//! Lines and bytes of one client. Answers gather until the client is waited for, so that pipelined commands share a
//! write.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write as _};
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use certificates::ServerCertificate;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_util::sync::CancellationToken;

use crate::proxy;

/// The longest input of a client that has not logged in.
pub const GUEST_BYTES: usize = 32 << 10;
/// Answers beyond this wait for the client to read.
pub const OUTPUT_BYTES: usize = 64 << 10;
const WRITE_TIMEOUT: Duration = Duration::from_secs(300);

pub trait Stream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}
impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> Stream for T {}

pub struct Connection {
    stream: Box<dyn Stream>,
    /// Read and not taken yet.
    pub input: BytesMut,
    pub output: Vec<u8>,
    /// The client's address; a proxy may name another.
    pub peer: IpAddr,
    /// No list of addresses applies to it.
    pub is_admitted: bool,
    pub has_tls: bool,
    /// How long the client may be silent.
    pub read_timeout: Duration,
    /// Cancelled when the login is no longer valid, and when the connection has ended.
    pub end: CancellationToken,
    /// How often input has arrived.
    arrivals: u64,
}

impl Connection {
    pub fn new(stream: TcpStream, peer: IpAddr) -> Self {
        // Fails only where the client is gone, which the first read shows.
        drop(stream.set_nodelay(true));
        Self::over(Box::new(stream), peer)
    }

    /// For the client of a Unix socket, which the socket's permissions have admitted.
    pub fn local(stream: UnixStream) -> Self {
        Self { is_admitted: true, ..Self::over(Box::new(stream), Ipv4Addr::LOCALHOST.into()) }
    }

    fn over(stream: Box<dyn Stream>, peer: IpAddr) -> Self {
        Self {
            stream,
            is_admitted: false,
            input: BytesMut::new(),
            output: Vec::new(),
            peer: peer.to_canonical(),
            has_tls: false,
            read_timeout: Duration::from_secs(60),
            end: CancellationToken::new(),
            arrivals: 0,
        }
    }

    /// What came unprotected behind the command counts for nothing (RFC 9051 6.2.1).
    pub async fn start_tls(&mut self, certificate: &ServerCertificate) -> io::Result<()> {
        self.flush().await?;
        self.input.clear();
        let plain = std::mem::replace(&mut self.stream, Box::new(tokio::io::empty()));
        self.stream = Box::new(
            timeout(
                self.read_timeout,
                Box::pin(TlsAcceptor::from(certificate.config()).accept(plain)),
            )
            .await??,
        );
        self.has_tls = true;
        Ok(())
    }

    /// Sends what has gathered, and then continues through another layer, which gets the input that is unread.
    pub async fn wrap<S: Stream + 'static>(
        &mut self,
        layer: impl FnOnce(Box<dyn Stream>, BytesMut) -> S,
    ) -> io::Result<()> {
        self.flush().await?;
        let inner = std::mem::replace(&mut self.stream, Box::new(tokio::io::empty()));
        self.stream = Box::new(layer(inner, std::mem::take(&mut self.input)));
        Ok(())
    }

    /// While this stays the same, all input that is taken had already arrived.
    pub fn arrivals(&self) -> u64 {
        self.arrivals
    }

    pub fn line(&mut self, text: impl Display) {
        write!(self.output, "{text}\r\n").expect("a vector takes all");
    }

    /// Safe to cancel.
    pub async fn flush(&mut self) -> io::Result<()> {
        while !self.output.is_empty() {
            match timeout(WRITE_TIMEOUT, self.stream.write(&self.output)).await?? {
                0 => return Err(ErrorKind::WriteZero.into()),
                written => drop(self.output.drain(..written)),
            }
        }
        timeout(WRITE_TIMEOUT, self.stream.flush()).await?
    }

    pub async fn flush_if_full(&mut self) -> io::Result<()> {
        if self.output.len() < OUTPUT_BYTES { Ok(()) } else { self.flush().await }
    }

    /// Waits for more input, with room for so much. Safe to cancel.
    pub async fn fill(&mut self, room: usize) -> io::Result<()> {
        self.flush().await?;
        // Most connections wait most of the time, and keep no large buffers meanwhile.
        self.output = Vec::new();
        if self.input.is_empty() {
            self.input = BytesMut::new();
        }
        self.input.reserve(room);
        let read = timeout(self.read_timeout, self.stream.read_buf(&mut self.input));
        let count = self.end.run_until_cancelled(read).await.ok_or_else(revoked)???;
        self.arrivals += 1;
        match count {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ if self.arrivals == 1 && proxy::is_header(&self.input) => {
                Err(proxy::unexpected(self.peer))
            }
            _ => Ok(()),
        }
    }

    /// A line without its end; `InvalidData` where it is longer. Safe to cancel.
    pub async fn read_line(&mut self, limit: usize) -> io::Result<Bytes> {
        if self.end.is_cancelled() {
            return Err(revoked());
        }
        self.flush_if_full().await?;
        let mut searched = 0;
        loop {
            match memchr::memchr(b'\n', &self.input[searched..]).map(|at| searched + at) {
                end if end.unwrap_or(self.input.len()) > limit => {
                    return Err(io::Error::new(
                        ErrorKind::InvalidData,
                        format!("a line is longer than {limit} bytes"),
                    ));
                }
                Some(end) => {
                    let line = self.input.split_to(end + 1).freeze();
                    return Ok(line.slice(..end - usize::from(line.ends_with(b"\r\n"))));
                }
                None => searched = self.input.len(),
            }
            self.fill(512).await?;
        }
    }

    /// The next of so many bytes, which it counts down; none when all have come.
    pub async fn read_some(&mut self, left: &mut u64) -> io::Result<Option<Bytes>> {
        let wanted = (*left).min(64 << 10) as usize;
        if wanted > 0 && self.input.is_empty() {
            self.fill(wanted + 512).await?;
        }
        let bytes = self.input.split_to(wanted.min(self.input.len())).freeze();
        *left -= bytes.len() as u64;
        Ok((wanted > 0).then_some(bytes))
    }

    /// Sends the last words. Unread input would reset the connection, and take them along.
    pub async fn close(&mut self) {
        let end = async {
            self.flush().await?;
            self.stream.shutdown().await?;
            tokio::io::copy(&mut (&mut self.stream).take(4 << 20), &mut tokio::io::sink()).await
        };
        drop(timeout(Duration::from_secs(2), end).await);
    }
}

fn revoked() -> io::Error {
    io::Error::new(ErrorKind::InvalidData, "the login is no longer valid; log in again")
}

/// Any text as a part of one line of a reply.
pub fn printable(text: impl Display) -> String {
    text.to_string()
        .chars()
        .take(400)
        .map(|it| if it == ' ' || it.is_ascii_graphic() { it } else { '?' })
        .collect()
}
