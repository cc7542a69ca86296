//! Sends commands and reads their responses. A command succeeds only at its own tagged OK.

use std::time::Duration;

use tokio::io::{AsyncWriteExt as _, BufReader};
use tokio::time::Instant;

use crate::imap::connect::Wire;
use crate::imap::error::{Error, Refusal};
use crate::imap::response::{self, Response, Status};

/// A server may send nothing but signs of life for this many times the limit on silence.
const SIGNS_OF_LIFE_MAX: u32 = 10;

/// A command without its tag.
#[derive(Clone)]
pub(crate) struct Command {
    /// Each part but the first is sent when the server asks for it.
    parts: Vec<Vec<u8>>,
    /// The folder that the command names.
    subject: String,
    /// Text that must not appear in an error, even if the server repeats it.
    secrets: Vec<String>,
}

impl Command {
    pub fn new(text: impl Into<String>) -> Self {
        Self { parts: vec![text.into().into_bytes()], subject: String::new(), secrets: Vec::new() }
    }

    /// Appends an argument: a quoted string if possible, or else a literal.
    pub fn string(mut self, bytes: &[u8]) -> Self {
        let last = self.parts.last_mut().expect("a command has a first part");
        if bytes.iter().any(|byte| !byte.is_ascii() || b"\0\r\n".contains(byte)) {
            last.extend(format!(" {{{}}}", bytes.len()).bytes());
            return self.then(bytes);
        }
        last.extend(b" \"");
        for byte in bytes {
            last.extend(b"\"\\".contains(byte).then_some(b'\\'));
            last.push(*byte);
        }
        last.push(b'"');
        self
    }

    /// Appends a line that waits for a continuation request.
    pub fn then(mut self, bytes: &[u8]) -> Self {
        self.parts.push(bytes.to_vec());
        self
    }

    pub fn about(self, subject: &str) -> Self {
        Self { subject: subject.to_owned(), ..self }
    }

    pub fn hiding(mut self, secret: &str) -> Self {
        self.secrets.extend((!secret.is_empty()).then(|| secret.to_owned()));
        self
    }

    /// Whether it can be sent before earlier commands are complete.
    pub fn is_one_line(&self) -> bool {
        self.parts.len() == 1
    }

    fn refusal(&self, status: Status, text: String) -> Refusal {
        let text = self.secrets.iter().fold(text, |text, secret| text.replace(secret, "***"));
        Refusal::new(&text, status == Status::Bad, &self.subject)
    }
}

/// A connection. After any error other than [`Error::Refused`], it must be dropped.
pub(crate) struct Connection {
    wire: BufReader<Box<dyn Wire>>,
    silence: Duration,
    sent: u32,
    completed: u32,
}

impl Connection {
    pub fn new(wire: Box<dyn Wire>, silence: Duration) -> Self {
        Self { wire: BufReader::with_capacity(64 << 10, wire), silence, sent: 0, completed: 0 }
    }

    /// Reads a response that belongs to no command, which is the greeting.
    pub async fn greeting(&mut self) -> Result<Response, Error> {
        Ok(response::read(&mut self.wire).await?)
    }

    /// Sends the first line of each command. [`Self::complete`] must follow for each, in order.
    pub async fn send(&mut self, commands: &[Command]) -> Result<(), Error> {
        let mut bytes = Vec::new();
        for command in commands {
            self.sent += 1;
            bytes.extend(format!("A{} ", self.sent).bytes());
            bytes.extend(&command.parts[0]);
            bytes.extend(b"\r\n");
        }
        self.write(&bytes).await
    }

    /// Passes on the untagged responses up to the end of the oldest open command, and returns the
    /// text of its OK.
    pub async fn complete(
        &mut self,
        command: &Command,
        mut untagged: impl FnMut(Response),
    ) -> Result<String, Error> {
        self.completed += 1;
        let own = format!("A{}", self.completed);
        // An empty line acknowledges the error that XOAUTH2 sends as a continuation request.
        let mut parts = command.parts[1..].iter().map(Vec::as_slice).chain([&b""[..]]);
        let mut last_data = Instant::now();
        loop {
            match response::read(&mut self.wire).await? {
                Response::Status { status: Status::Bye, text, .. } => {
                    return Err(Error::Closed(command.refusal(Status::Bye, text)));
                }
                Response::Status { tag, status, text } if tag == own => {
                    return match status {
                        Status::Ok => Ok(text),
                        _ => Err(Error::Refused(command.refusal(status, text))),
                    };
                }
                Response::Status { tag, .. } if tag != "*" => return Err(out_of_turn()),
                Response::Continuation => {
                    let part = parts.next().ok_or_else(out_of_turn)?;
                    self.write(&[part, b"\r\n"].concat()).await?;
                }
                data @ Response::Data(_) => {
                    last_data = Instant::now();
                    untagged(data);
                }
                _ if last_data.elapsed() / SIGNS_OF_LIFE_MAX > self.silence => {
                    return Err(Error::Silent("it sends nothing but signs of life".to_owned()));
                }
                // An untagged NO is only a warning (RFC 9051 7.1.2).
                other => untagged(other),
            }
        }
    }

    /// Sends one command and completes it.
    pub async fn run(
        &mut self,
        command: &Command,
        untagged: impl FnMut(Response),
    ) -> Result<String, Error> {
        self.send(std::slice::from_ref(command)).await?;
        self.complete(command, untagged).await
    }

    async fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        self.wire.write_all(bytes).await?;
        Ok(self.wire.flush().await?)
    }
}

fn out_of_turn() -> Error {
    Error::Lost("the server answered out of turn".to_owned())
}

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;

    use super::*;

    /// The result of a command that gets this answer, and what was sent.
    async fn exchange(command: Command, answer: &str) -> (Result<String, String>, String) {
        let (near, mut far) = tokio::io::duplex(4096);
        far.write_all(answer.as_bytes()).await.expect("written");
        far.shutdown().await.expect("closed");
        let result = Connection::new(Box::new(near), Duration::MAX).run(&command, drop).await;
        let mut sent = String::new();
        far.read_to_string(&mut sent).await.expect("read");
        (result.map_err(|error| error.to_string()), sent)
    }

    #[tokio::test]
    async fn only_its_own_tagged_ok_completes_a_command() {
        for (answer, error) in [
            ("* 1 EXISTS\r\n", "the server closed it"),
            ("* OK almost\r\n* BYE Shutting down\r\nA1 OK done\r\n", "Shutting down"),
            ("* 1 EXISTS\r\nA1 NO [UNAVAILABLE] Later\r\n", "[UNAVAILABLE] Later"),
            ("A2 OK done\r\n", "out of turn"),
            ("A1 BAD Unknown: NOOP hunter2\r\n", "NOOP ***"),
        ] {
            let (result, _) = exchange(Command::new("NOOP").hiding("hunter2"), answer).await;
            assert!(result.as_ref().is_err_and(|it| it.ends_with(error)), "{result:?}");
        }
        let (result, _) = exchange(Command::new("NOOP"), "* NO warning\r\nA1 OK done\r\n").await;
        assert_eq!(result.as_deref(), Ok("done"));
    }

    #[tokio::test]
    async fn arguments_are_quoted_or_sent_as_literals() {
        let command = Command::new("LOGIN").string(b"a\"\\").string("ä\n".as_bytes());
        let (_, sent) = exchange(command, "+ go\r\nA1 OK\r\n").await;
        assert_eq!(sent, "A1 LOGIN \"a\\\"\\\\\" {3}\r\nä\n\r\n");
    }
}
