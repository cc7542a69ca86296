//! The server's side of Dovecot's authentication protocol, as far as Postfix uses it: one attempt at a time.

use std::io;

use base64::prelude::*;

use super::logins::Client;
use super::store::{Store, Unavailable};
use super::wire::{self, Wire, invalid};
use crate::connection::Stream;

/// Postfix takes a socket for the wrong one unless the mechanisms precede `SPID`.
const GREETING: &str = "VERSION\t1\t2\nMECH\tPLAIN\tplaintext\nMECH\tLOGIN\tplaintext\nSPID\t1\n\
                        CUID\t1\nCOOKIE\t00000000000000000000000000000000\nDONE\n";

/// An attempt that waits for the client's next response.
struct Attempt {
    id: u32,
    client: Client,
    expected: Expected,
}

enum Expected {
    /// The message of RFC 4616.
    Plain,
    Name,
    PasswordOf(Vec<u8>),
}

pub async fn serve(wire: &mut Wire<impl Stream>, store: &impl Store) -> io::Result<()> {
    wire.respond(GREETING).await?;
    let mut has_version = false;
    let mut waiting = None;
    while let Some(line) = wire.request(wire::line).await? {
        let line = String::from_utf8_lossy(&line);
        let fields: Vec<&str> = line.split('\t').collect();
        let (attempt, response) = match fields[..] {
            ["VERSION", "1", ..] => {
                has_version = true;
                continue;
            }
            _ if !has_version => return Err(invalid("expected version 1 of Dovecot's protocol")),
            ["CPID" | "CANCEL", ..] => continue,
            // Postfix does not report that its client has given up an attempt. It just starts another.
            ["AUTH", id, mechanism, ref parameters @ ..] => {
                waiting = None;
                let id = number(id)?;
                let client = Client::new(parameter(parameters, "rip="), wire.process);
                let Some(attempt) = Attempt::new(id, mechanism, client) else {
                    wire.respond(format!("FAIL\t{id}\treason=unsupported mechanism\n")).await?;
                    continue;
                };
                (attempt, parameter(parameters, "resp=").filter(|it| !it.is_empty()))
            }
            ["CONT", id, response, ..] => {
                let id = number(id)?;
                let attempt = waiting.take().filter(|it: &Attempt| it.id == id);
                (attempt.ok_or_else(|| invalid("CONT belongs to no attempt"))?, Some(response))
            }
            _ => return Err(invalid("unknown command of Dovecot's protocol")),
        };
        match attempt.step(response, store).await {
            Ok((reply, next)) => {
                waiting = next;
                wire.respond(&reply).await?;
            }
            // Postfix reports every FAIL as a wrong password, even a temporary one. A lost connection gives 454.
            Err(Unavailable) => break,
        }
    }
    Ok(())
}

impl Attempt {
    fn new(id: u32, mechanism: &str, client: Client) -> Option<Self> {
        let expected = match mechanism.to_ascii_uppercase().as_str() {
            "PLAIN" => Expected::Plain,
            "LOGIN" => Expected::Name,
            _ => return None,
        };
        Some(Self { id, client, expected })
    }

    /// Returns the reply, and the attempt if it continues.
    async fn step(
        self,
        response: Option<&str>,
        store: &impl Store,
    ) -> Result<(String, Option<Self>), Unavailable> {
        let Self { id, client, expected } = self;
        let ask = |prompt: &str, expected| {
            let reply = format!("CONT\t{id}\t{}\n", BASE64_STANDARD.encode(prompt));
            Ok((reply, Some(Self { id, client, expected })))
        };
        let Ok(response) = response.map(|it| BASE64_STANDARD.decode(it)).transpose() else {
            return Ok((format!("FAIL\t{id}\treason=invalid base64\n"), None));
        };
        let message = match (expected, response) {
            (Expected::Plain, None) => return ask("", Expected::Plain),
            (_, None) => return ask("Username:", Expected::Name),
            (Expected::Name, Some(name)) => return ask("Password:", Expected::PasswordOf(name)),
            (Expected::Plain, Some(message)) => message,
            (Expected::PasswordOf(name), Some(password)) => [Vec::new(), name, password].join(&0),
        };
        let user = store.log_in(&message, client).await;
        // A tab or a line end would add fields or replies.
        match user.map(|user| user.filter(|it| !it.contains(char::is_control))) {
            Ok(Some(user)) => {
                store.count("login", "accepted");
                Ok((format!("OK\t{id}\tuser={user}\n"), None))
            }
            Ok(None) => {
                store.count("login", "rejected");
                Ok((format!("FAIL\t{id}\treason=invalid user name or password\n"), None))
            }
            Err(Unavailable) => {
                store.count("login", "unavailable");
                Err(Unavailable)
            }
        }
    }
}

fn number(id: &str) -> io::Result<u32> {
    id.parse().map_err(|_| invalid("the request's ID is not a number"))
}

/// The client's data is in `resp`, so whatever follows it does not count.
fn parameter<'a>(parameters: &[&'a str], prefix: &str) -> Option<&'a str> {
    let last = parameters.iter().position(|it| it.starts_with("resp="));
    let trusted = last.map_or(parameters, |at| &parameters[..=at]);
    trusted.iter().find_map(|it| it.strip_prefix(prefix))
}
