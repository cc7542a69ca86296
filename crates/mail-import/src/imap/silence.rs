//! A socket that fails when no byte has moved for too long. A slow transfer is never cut off.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

/// A stream whose reads and writes end with [`io::ErrorKind::TimedOut`] after a silence.
#[derive(Debug)]
pub(crate) struct WatchedStream<S> {
    stream: S,
    limit: Duration,
    /// Runs while an operation is waiting.
    timer: Option<Pin<Box<Sleep>>>,
}

impl<S> WatchedStream<S> {
    pub fn new(stream: S, limit: Duration) -> Self {
        Self { stream, limit, timer: None }
    }

    fn watch<T>(&mut self, cx: &mut Context<'_>, poll: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if poll.is_ready() {
            self.timer = None;
            return poll;
        }
        let limit = self.limit;
        self.timer.get_or_insert_with(|| Box::pin(sleep(limit))).as_mut().poll(cx).map(|()| {
            Err(io::Error::new(io::ErrorKind::TimedOut, format!("no response for {limit:?}")))
        })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WatchedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let poll = Pin::new(&mut self.stream).poll_read(cx, buffer);
        self.watch(cx, poll)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WatchedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let poll = Pin::new(&mut self.stream).poll_write(cx, bytes);
        self.watch(cx, poll)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_slow_transfer_outlasts_the_limit_and_a_silent_one_does_not() {
        let (near, mut far) = tokio::io::duplex(16);
        let mut near = WatchedStream::new(near, Duration::from_secs(120));
        let mut bytes = [0; 10];
        let drip = async {
            for _ in 0..10 {
                sleep(Duration::from_secs(119)).await;
                far.write_all(b"x").await.expect("written");
            }
        };
        let (read, ()) = tokio::join!(near.read_exact(&mut bytes), drip);
        assert_eq!(read.expect("never silent"), 10);
        assert_eq!(near.read_u8().await.expect_err("silent").kind(), io::ErrorKind::TimedOut);
    }
}
