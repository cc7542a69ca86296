//! A client of Dovecot's auth protocol 1.1. Each login has a connection of its own, so one that hangs holds up no
//! other.

use std::collections::HashSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use base64::prelude::*;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::attempt::Attempt;
use super::dovecot_reply;
use super::rules::Rules;
use super::sasl::{Credential, Denied, Identity, Step};

const TIMEOUT: Duration = Duration::from_secs(10);
const REPORTED_FIELDS_MAX: usize = 100;

pub struct AuthSocket {
    path: PathBuf,
    rules: Rules,
    mechanisms: Mutex<Vec<String>>,
    /// The ignored fields that have been logged.
    reported_fields: Mutex<HashSet<String>>,
}

pub struct Exchange<'a> {
    socket: &'a AuthSocket,
    stream: BufReader<UnixStream>,
    /// The request, until it is sent.
    request: Option<String>,
}

impl AuthSocket {
    pub fn new(path: &Path, rules: Rules) -> Self {
        let mechanisms = vec!["PLAIN".into()].into();
        Self { path: path.into(), rules, mechanisms, reported_fields: Mutex::default() }
    }

    pub fn mechanisms(&self) -> Vec<String> {
        self.mechanisms.lock().expect("no panic while held").clone()
    }

    /// Connects, learns the mechanisms, and returns the reason if that fails.
    pub async fn problem(&self) -> Option<String> {
        let connected = timeout(TIMEOUT, self.connect(None)).await;
        let error = connected.unwrap_or_else(|late| Err(late.into())).err()?;
        Some(format!(
            "auth.dovecot_socket: {}: {error}; Dovecot's `auth` service needs a unix_listener for \
             clients that the gateway's user can open",
            self.path.display()
        ))
    }

    pub async fn begin(&self, mechanism: &str, attempt: Attempt) -> Result<Exchange<'_>, Denied> {
        let service = attempt.service.name();
        let peer = attempt.peer;
        in_time(self.connect(Some(format!(
            "AUTH\t1\t{mechanism}\tservice={service}\tsecured\tnologin\tno-penalty\trip={peer}"
        ))))
        .await
    }

    /// Verifies a PLAIN message (RFC 4616), which the identity keeps so that it can be verified again.
    pub async fn plain(&self, message: &[u8], attempt: Attempt) -> Result<Identity, Denied> {
        let step = self.begin("PLAIN", attempt).await?.step(Some(message)).await?;
        let Step::Done(mut identity, _) = step else {
            return Err(Denied::Unproven("Dovecot responded to PLAIN with a challenge".into()));
        };
        let user = identity.user.clone();
        identity.credential = Some(Credential::Dovecot { message: message.to_vec(), user });
        Ok(identity)
    }

    async fn connect(&self, request: Option<String>) -> io::Result<Exchange<'_>> {
        let stream = BufReader::new(UnixStream::connect(&self.path).await?);
        let mut exchange = Exchange { socket: self, stream, request };
        exchange
            .stream
            .write_all(format!("VERSION\t1\t1\nCPID\t{}\n", std::process::id()).as_bytes())
            .await?;
        let mut offered = Vec::new();
        loop {
            match exchange.line().await?.split('\t').collect::<Vec<_>>()[..] {
                ["MECH", name, ref traits @ ..] if is_offered(name, traits) => {
                    offered.push(name.to_owned())
                }
                ["VERSION", major, ..] if major != "1" => {
                    return Err(io::Error::other("the protocol's major version is not 1"));
                }
                ["DONE"] => break,
                _ => {}
            }
        }
        *self.mechanisms.lock().expect("no panic while held") = offered;
        Ok(exchange)
    }

    fn report_ignored(&self, field: &str) {
        let mut reported = self.reported_fields.lock().expect("no panic while held");
        if reported.len() < REPORTED_FIELDS_MAX && reported.insert(field.to_owned()) {
            tracing::warn!(field, "this field of Dovecot's responses has no effect");
        }
    }
}

fn is_offered(mechanism: &str, traits: &[&str]) -> bool {
    !traits.contains(&"private") && !traits.contains(&"anonymous") && !mechanism.ends_with("-PLUS")
}

impl Exchange<'_> {
    pub async fn step(&mut self, response: Option<&[u8]>) -> Result<Step, Denied> {
        let line = match (self.request.take(), response.map(|it| BASE64_STANDARD.encode(it))) {
            (Some(request), Some(response)) => format!("{request}\tresp={response}\n"),
            (Some(request), None) => format!("{request}\n"),
            (None, response) => format!("CONT\t1\t{}\n", response.unwrap_or_default()),
        };
        in_time(self.stream.write_all(line.as_bytes())).await?;
        let answer = in_time(self.line()).await?;
        dovecot_reply::parse(&answer, &self.socket.rules, |field| self.socket.report_ignored(field))
    }

    async fn line(&mut self) -> io::Result<String> {
        let mut line = String::new();
        (&mut self.stream).take(64 << 10).read_line(&mut line).await?;
        if line.pop() == Some('\n') { Ok(line) } else { Err(io::ErrorKind::UnexpectedEof.into()) }
    }
}

async fn in_time<T>(work: impl Future<Output = io::Result<T>>) -> Result<T, Denied> {
    let done = timeout(TIMEOUT, work).await.unwrap_or_else(|late| Err(late.into()));
    done.map_err(|error| Denied::Unavailable(format!("auth.dovecot_socket: {error}")))
}
