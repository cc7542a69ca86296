//! An IMAP client that does not parse while it is timed, so that large answers cost it little.

use std::net::SocketAddr;
use std::ops::Range;

use anyhow::{Context as _, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::mail::Corpus;
use crate::front_client::{PASSWORD, dial, user};

/// No line of a message begins like this.
const TAG: &str = "holdfast-bench-5f0c ";
/// The tagged response is no longer than this.
const TAIL_BYTES: usize = 1_024;
const READ_BYTES: usize = 256 << 10;
const MESSAGES_PER_APPEND: usize = 100;

/// A connection that has logged in.
pub struct Session {
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl Session {
    /// Logs in as the user with this number.
    pub async fn open(address: SocketAddr, number: usize) -> anyhow::Result<Self> {
        let mut session = Self { stream: dial(address).await?, buffer: Vec::new() };
        session.run(&format!("LOGIN {} {PASSWORD}", user(number))).await?;
        Ok(session)
    }

    /// Runs a command that must succeed, and discards its responses.
    pub async fn run(&mut self, command: &str) -> anyhow::Result<()> {
        self.exchange(command.as_bytes(), false).await.with_context(|| command.to_owned())
    }

    /// Runs a command that must succeed, and returns its responses.
    pub async fn ask(&mut self, command: &str) -> anyhow::Result<Vec<u8>> {
        self.exchange(command.as_bytes(), true).await.with_context(|| command.to_owned())?;
        Ok(std::mem::take(&mut self.buffer))
    }

    /// Logs out, and waits until the server has closed the connection.
    pub async fn close(mut self) -> anyhow::Result<()> {
        self.run("LOGOUT").await?;
        self.stream.read_to_end(&mut self.buffer).await?;
        Ok(())
    }

    /// Appends the messages with these numbers to the INBOX, except those that it already has.
    pub async fn fill(&mut self, corpus: &Corpus, numbers: Range<usize>) -> anyhow::Result<()> {
        let status = String::from_utf8(self.ask("STATUS INBOX (MESSAGES)").await?)?;
        let present = status.split_once("(MESSAGES ").and_then(|(_, rest)| rest.split_once(')'));
        let present: usize = present.with_context(|| status.clone())?.0.parse()?;
        ensure!(
            present <= numbers.len(),
            "the kept mailbox has {present} messages, but {} are wanted; use another --keep",
            numbers.len()
        );
        for batch in numbers.skip(present).collect::<Vec<_>>().chunks(MESSAGES_PER_APPEND) {
            let mut command = b"APPEND INBOX".to_vec();
            for message in batch.iter().map(|number| corpus.message(*number)) {
                let head = format!(" \"01-Jan-2024 00:00:00 +0000\" {{{}+}}\r\n", message.len());
                command.extend_from_slice(head.as_bytes());
                command.extend_from_slice(&message);
            }
            let appended = self.exchange(&command, false).await;
            appended.with_context(|| format!("append from message {}", batch[0]))?;
        }
        Ok(())
    }

    async fn exchange(&mut self, command: &[u8], keep: bool) -> anyhow::Result<()> {
        self.stream.write_all(&[TAG.as_bytes(), command, b"\r\n"].concat()).await?;
        self.buffer.clear();
        loop {
            if !keep {
                self.buffer.drain(..self.buffer.len().saturating_sub(TAIL_BYTES));
            }
            self.buffer.reserve(READ_BYTES);
            ensure!(self.stream.read_buf(&mut self.buffer).await? > 0, "the connection is closed");
            let tail = &self.buffer[self.buffer.len().saturating_sub(TAIL_BYTES)..];
            let last = tail.strip_suffix(b"\r\n").and_then(|it| it.rsplit(|b| *b == b'\n').next());
            if let Some(status) = last.and_then(|line| line.strip_prefix(TAG.as_bytes())) {
                ensure!(status.starts_with(b"OK"), "{}", String::from_utf8_lossy(status));
                return Ok(());
            }
        }
    }
}
