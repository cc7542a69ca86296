//! Reads requests and writes responses, within limits of size and time.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout, timeout_at};

use crate::connection::Stream;

/// Postfix's own limit for a socketmap is 100,000 bytes, and its other requests are far smaller.
pub const REQUEST_BYTES_MAX: usize = 128 << 10;
/// An `smtpd` process keeps its connection for password checks until it exits.
const IDLE_MAX: Duration = Duration::from_secs(3_600);
/// For a request that has started to arrive, and for a response.
const TRANSFER_MAX: Duration = Duration::from_secs(10);

/// Where the first request is in the input.
pub struct Frame {
    pub content: Range<usize>,
    pub end: usize,
}

/// Finds the first request, or none if it is incomplete.
pub type Framing = fn(&[u8]) -> io::Result<Option<Frame>>;

pub struct Wire<S> {
    stream: S,
    input: BytesMut,
    /// The process at the other end, if it is on this machine.
    pub process: Option<i32>,
}

impl<S: Stream> Wire<S> {
    pub fn new(stream: S) -> Self {
        Self { stream, input: BytesMut::new(), process: None }
    }

    /// Returns none if the connection is closed, or has been idle for too long, between two requests.
    pub async fn request(&mut self, framing: Framing) -> io::Result<Option<Bytes>> {
        if self.input.is_empty() {
            self.input = BytesMut::with_capacity(1_024);
            let read = timeout(IDLE_MAX, self.stream.read_buf(&mut self.input)).await;
            if read.unwrap_or(Ok(0))? == 0 {
                return Ok(None);
            }
        }
        let deadline = Instant::now() + TRANSFER_MAX;
        loop {
            let allowed = &self.input[..self.input.len().min(REQUEST_BYTES_MAX)];
            if let Some(Frame { content, end }) = framing(allowed)? {
                return Ok(Some(self.input.split_to(end).freeze().slice(content)));
            }
            if allowed.len() == REQUEST_BYTES_MAX {
                return Err(invalid("the request is too long"));
            }
            self.input.reserve(self.input.len().max(4_096));
            if timeout_at(deadline, self.stream.read_buf(&mut self.input)).await?? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
        }
    }

    pub async fn respond(&mut self, response: impl AsRef<[u8]>) -> io::Result<()> {
        timeout(TRANSFER_MAX, self.stream.write_all(response.as_ref())).await?
    }
}

/// The client does not speak the listener's protocol. The text never quotes the input, which may hold a password.
pub fn invalid(why: &'static str) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

/// The [`Framing`] of lines, which end in LF or CRLF.
pub fn line(input: &[u8]) -> io::Result<Option<Frame>> {
    Ok(memchr::memchr(b'\n', input).map(|at| {
        let length = at - usize::from(input[..at].ends_with(b"\r"));
        Frame { content: 0..length, end: at + 1 }
    }))
}
