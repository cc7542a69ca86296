//! Reads the connections of front ends in turn, and only a few in each pass of the scheduler.
//!
//! Even a request that is refused must be decoded. If a thousand connections were read at once, every step of Raft
//! would wait for all of them. What has not been read stays in the kernel, and then in its sender.

use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{mpsc, oneshot};
use tonic::transport::server::Connected;

const TURNS_PER_PASS: usize = 8;
/// A turn ends after so many bytes, or when the connection has no more.
const TURN_BYTES: usize = 512 << 10;

/// Hands out the turns of one listener.
#[derive(Clone)]
pub struct Intake {
    /// The turns that nobody was waiting for.
    spare: Arc<AtomicUsize>,
    waiters: mpsc::UnboundedSender<oneshot::Sender<()>>,
}

/// A connection that is read only in its turn. Writing never waits.
pub struct PacedStream<S> {
    stream: S,
    intake: Option<Intake>,
    next_turn: Option<oneshot::Receiver<()>>,
    bytes_left: usize,
}

impl Intake {
    /// Starts a task, which ends with the last clone.
    pub fn start() -> Self {
        let (waiters, queue) = mpsc::unbounded_channel();
        let intake = Self { spare: Arc::default(), waiters };
        tokio::spawn(hand_out(queue, intake.spare.clone()));
        intake
    }

    /// Returns what to wait for, unless a turn is spare.
    fn request_turn(&self) -> Option<oneshot::Receiver<()>> {
        self.spare.try_update(Relaxed, Relaxed, |spare| spare.checked_sub(1)).err()?;
        let (waiter, turn) = oneshot::channel();
        self.waiters.send(waiter).ok().map(|()| turn)
    }
}

/// Gives half of the turns to the newest waiters. In a queue that is longer than the callers' deadlines, strict order
/// would serve only requests that have been given up.
async fn hand_out(
    mut queue: mpsc::UnboundedReceiver<oneshot::Sender<()>>,
    spare: Arc<AtomicUsize>,
) {
    let mut waiters = VecDeque::new();
    while let Some(first) = queue.recv().await {
        waiters.push_back(first);
        while !waiters.is_empty() {
            waiters.extend(std::iter::from_fn(|| queue.try_recv().ok()));
            spare.store(TURNS_PER_PASS.saturating_sub(waiters.len()), Relaxed);
            for _ in 0..TURNS_PER_PASS / 2 {
                for waiter in waiters.pop_front().into_iter().chain(waiters.pop_back()) {
                    let _ = waiter.send(());
                }
            }
            tokio::task::yield_now().await;
        }
    }
}

impl<S> PacedStream<S> {
    /// Without an intake, the connection is read at once.
    pub fn new(stream: S, intake: Option<Intake>) -> Self {
        Self { stream, intake, next_turn: None, bytes_left: 0 }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PacedStream<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.bytes_left == 0 {
            self.next_turn = self.intake.as_ref().and_then(Intake::request_turn);
            self.bytes_left = TURN_BYTES;
        }
        if let Some(turn) = &mut self.next_turn {
            let _ = ready!(Pin::new(turn).poll(context));
            self.next_turn = None;
        }
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        let used = if read.is_ready() { buffer.filled().len() - before } else { TURN_BYTES };
        self.bytes_left = self.bytes_left.saturating_sub(used);
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PacedStream<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

impl<S: Connected> Connected for PacedStream<S> {
    type ConnectInfo = S::ConnectInfo;

    fn connect_info(&self) -> S::ConnectInfo {
        self.stream.connect_info()
    }
}
