//! A client of Dovecot's auth protocol 1.1. Each login has a connection of its own, so one that hangs holds up no
//! other.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use base64::prelude::*;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::time::timeout;

use super::sasl::{Denied, Identity, Step};

const TIMEOUT: Duration = Duration::from_secs(10);

pub struct AuthSocket {
    path: PathBuf,
    mechanisms: Mutex<Vec<String>>,
}

pub struct Exchange {
    stream: BufReader<UnixStream>,
    /// The request, until it is sent.
    request: Option<String>,
}

impl AuthSocket {
    pub fn new(path: &Path) -> Self {
        Self { path: path.into(), mechanisms: vec!["PLAIN".into()].into() }
    }

    pub fn mechanisms(&self) -> Vec<String> {
        self.mechanisms.lock().expect("no panic while held").clone()
    }

    pub async fn refresh(&self) {
        if let Err(Denied::Unavailable(error)) = in_time(self.connect(None)).await {
            tracing::error!(
                socket = %self.path.display(),
                error,
                "cannot use Dovecot's authentication socket; all logins will fail"
            );
        }
    }

    pub async fn begin(&self, mechanism: &str, peer: IpAddr) -> Result<Exchange, Denied> {
        in_time(self.connect(Some(format!(
            "AUTH\t1\t{mechanism}\tservice=imap\tsecured\tnologin\tno-penalty\trip={peer}"
        ))))
        .await
    }

    async fn connect(&self, request: Option<String>) -> io::Result<Exchange> {
        let mut exchange =
            Exchange { stream: BufReader::new(UnixStream::connect(&self.path).await?), request };
        exchange
            .stream
            .write_all(format!("VERSION\t1\t1\nCPID\t{}\n", std::process::id()).as_bytes())
            .await?;
        let mut offered = Vec::new();
        loop {
            match exchange.line().await?.split('\t').collect::<Vec<_>>()[..] {
                ["MECH", name, ref traits @ ..]
                    if !traits.contains(&"private") && !name.ends_with("-PLUS") =>
                {
                    offered.push(name.to_owned())
                }
                ["DONE"] => break,
                _ => {}
            }
        }
        *self.mechanisms.lock().expect("no panic while held") = offered;
        Ok(exchange)
    }
}

impl Exchange {
    pub async fn step(&mut self, response: Option<&[u8]>) -> Result<Step, Denied> {
        let line = match (self.request.take(), response.map(|it| BASE64_STANDARD.encode(it))) {
            (Some(request), Some(response)) => format!("{request}\tresp={response}\n"),
            (Some(request), None) => format!("{request}\n"),
            (None, response) => format!("CONT\t1\t{}\n", response.unwrap_or_default()),
        };
        in_time(self.stream.write_all(line.as_bytes())).await?;
        let answer = in_time(self.line()).await?;
        let fields: Vec<&str> = answer.split('\t').collect();
        let value = |name: &str| {
            fields
                .iter()
                .map(|it| it.split_once('=').unwrap_or((it, "")))
                .find(|it| it.0 == name)
                .map(|it| it.1)
        };
        let decoded = |text: &str| BASE64_STANDARD.decode(text).unwrap_or_default();
        match (&fields[..], value("user")) {
            (["CONT", _, challenge], _) => Ok(Step::Challenge(decoded(challenge))),
            (["OK", ..], Some(user)) if value("nologin").is_none() => {
                Ok(Step::Done(Identity::of(user), decoded(value("resp").unwrap_or_default())))
            }
            (["OK" | "FAIL", ..], user)
                if value("temp").is_none() && value("code") != Some("temp_fail") =>
            {
                Err(Denied::Wrong(user.unwrap_or_default().into()))
            }
            _ => Err(Denied::Unavailable(
                "Dovecot reported a temporary authentication failure; see its log".into(),
            )),
        }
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
