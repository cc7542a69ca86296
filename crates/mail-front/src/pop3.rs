//! POP3 (RFC 1939), with CAPA (RFC 2449), STLS (RFC 2595), SASL (RFC 5034) and response codes (RFC 3206).
//!
//! | module | job |
//! | --- | --- |
//! | [`command`] | from a line to a command |
//! | [`maildrop`] | the INBOX as it was at the login, and its changes at the end |

mod command;
mod maildrop;

use std::io::{self, ErrorKind};
use std::time::Duration;

use base64::prelude::*;
use tokio::time::{Instant, timeout_at};

use self::command::Command;
use self::maildrop::Maildrop;
use crate::account::{self, Account};
use crate::auth::{Attempt, Service};
use crate::connection::GUEST_BYTES;
use crate::connection::{Connection, printable};
use crate::gateway::Gateway;
use crate::sign_in::{self, LOGIN_WITHIN, Refusal};

/// RFC 1939 3.
const IDLE_TIME: Duration = Duration::from_secs(10 * 60);

/// Why a command has not succeeded.
enum Failure {
    /// The text after `-ERR`.
    Refused(String),
    /// The session ends.
    Broken(io::Error),
}

type Result<T = ()> = std::result::Result<T, Failure>;

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::Broken(error)
    }
}

impl From<&str> for Failure {
    fn from(text: &str) -> Self {
        Self::Refused(text.into())
    }
}

impl From<account::Error> for Failure {
    fn from(error: account::Error) -> Self {
        use account::Refusal::{Busy, Limit, Unavailable};
        Self::Refused(match error {
            account::Error::Refused(Limit, why) => format!("[IN-USE] {why}"),
            account::Error::Refused(Unavailable | Busy, why) => format!("[SYS/TEMP] {why}"),
            account::Error::Refused(_, why) => format!("[SYS/PERM] {why}"),
            account::Error::UnknownOutcome { .. } => {
                "[SYS/TEMP] the mail store did not respond".into()
            }
        })
    }
}

pub async fn serve(gateway: &Gateway, connection: &mut Connection) -> io::Result<()> {
    let ended = match Box::pin(log_in(gateway, connection)).await {
        Ok(Some(maildrop)) => transact(gateway, connection, maildrop).await,
        other => other.map(drop),
    };
    match ended {
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            connection.line(format_args!("-ERR {}", printable(error)));
            Ok(())
        }
        other => other,
    }
}

/// Sends `-ERR` for a refusal.
fn settle<T>(connection: &mut Connection, result: Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => return Ok(Some(value)),
        Err(Failure::Broken(error)) => return Err(error),
        Err(Failure::Refused(why)) => connection.line(format_args!("-ERR {}", printable(why))),
    }
    Ok(None)
}

fn capabilities(gateway: &Gateway, connection: &mut Connection) {
    connection.line("+OK\r\nTOP\r\nUIDL\r\nRESP-CODES\r\nAUTH-RESP-CODE\r\nPIPELINING");
    if gateway.certificate.is_some() && !connection.has_tls {
        connection.line("STLS");
    }
    if sign_in::takes_passwords(gateway, connection) {
        connection
            .line(format_args!("USER\r\nSASL {}", gateway.authenticator.mechanisms().join(" ")));
    }
    connection.line(".");
}

/// None if the client quits, or its mailbox cannot be opened.
async fn log_in<'a>(
    gateway: &'a Gateway,
    connection: &mut Connection,
) -> io::Result<Option<Maildrop<'a>>> {
    let too_many = || {
        io::Error::new(ErrorKind::InvalidData, format!("[SYS/TEMP] {}", sign_in::TOO_MANY_GUESTS))
    };
    let slot = sign_in::admit(gateway, connection).ok_or_else(too_many)?;
    let mut is_proxy = slot.is_none();
    connection.line(if is_proxy { "+OK [XCLIENT] Holdfast" } else { "+OK Holdfast" });
    let (end, mut user) = (Instant::now() + LOGIN_WITHIN, None);
    loop {
        let line = timeout_at(end, connection.read_line(GUEST_BYTES)).await??;
        // RFC 1939 7: PASS counts only directly after USER.
        let (mechanism, response) = match (command::parse(&line), user.take(), &gateway.certificate)
        {
            (Ok(Command::Pass(password)), Some(user), _) => {
                ("PLAIN".into(), Ok(Some([Vec::new(), user, password].join(&0))))
            }
            (Ok(Command::Auth(mechanism, response)), ..) => {
                let decode = |it: String| {
                    if it == "=" { Ok(Vec::new()) } else { BASE64_STANDARD.decode(it) }
                };
                (mechanism, response.map(decode).transpose())
            }
            (Ok(Command::Stls), _, Some(certificate)) if !connection.has_tls => {
                connection.line("+OK");
                connection.start_tls(certificate).await?;
                continue;
            }
            (Ok(Command::Quit), ..) => {
                connection.line("+OK");
                return Ok(None);
            }
            (command, ..) => {
                match command {
                    Ok(Command::Capa) => capabilities(gateway, connection),
                    Ok(Command::User(_)) if !sign_in::takes_passwords(gateway, connection) => {
                        connection.line("-ERR [AUTH] authentication requires TLS: use STLS");
                    }
                    Ok(Command::User(name)) => {
                        user = Some(name);
                        connection.line("+OK");
                    }
                    Ok(Command::Xclient(words)) if is_proxy => {
                        is_proxy = !sign_in::take_client(connection, words.split(' '));
                        connection.line("+OK");
                    }
                    Ok(_) => connection.line("-ERR log in first"),
                    Err(why) => connection.line(format_args!("-ERR {why}")),
                }
                continue;
            }
        };
        let attempt = Attempt::new(Service::Pop3, connection.peer);
        let identity = match response {
            Ok(response) => {
                sign_in::authenticate(gateway, connection, attempt, &mechanism, response).await?
            }
            Err(_) => Err(Refusal::Cancelled),
        };
        let refusal = match identity {
            Ok(identity) => {
                // Logins that wait for one database must not lock out the other users at their address.
                drop(slot);
                let opened =
                    async { Maildrop::open(Account::open(gateway, identity, false).await?).await };
                let opened = settle(connection, opened.await)?;
                return Ok(opened.inspect(|_| connection.line("+OK logged in")));
            }
            Err(refusal) => refusal,
        };
        let code = if refusal == Refusal::Unavailable { "SYS/TEMP" } else { "AUTH" };
        connection.line(format_args!("-ERR [{code}] {}", refusal.text()));
    }
}

async fn transact(
    gateway: &Gateway,
    connection: &mut Connection,
    mut maildrop: Maildrop<'_>,
) -> io::Result<()> {
    connection.read_timeout = IDLE_TIME;
    loop {
        let command = command::parse(&connection.read_line(GUEST_BYTES).await?);
        let is_last = command == Ok(Command::Quit);
        let result = match command {
            Ok(command) => Box::pin(execute(gateway, connection, &mut maildrop, command)).await,
            Err(why) => Err(why.into()),
        };
        gateway.metrics.pop3_commands.count(if result.is_ok() { "ok" } else { "failed" });
        settle(connection, result)?;
        if is_last {
            return Ok(());
        }
    }
}

async fn execute(
    gateway: &Gateway,
    connection: &mut Connection,
    maildrop: &mut Maildrop<'_>,
    command: Command,
) -> Result {
    let (format, is_uidl) =
        (&gateway.settings.pop3.uidl_format, matches!(command, Command::Uidl(_)));
    let describe = |connection: &mut Connection,
                    maildrop: &Maildrop<'_>,
                    start,
                    number,
                    (uid, size)| match is_uidl {
        true => connection.line(format_args!("{start}{number} {}", maildrop.id_of(uid, format))),
        false => connection.line(format_args!("{start}{number} {size}")),
    };
    match command {
        Command::Capa => capabilities(gateway, connection),
        Command::Stat => {
            let bytes: u64 = maildrop.messages().map(|(_, it)| it.size).sum();
            connection.line(format_args!("+OK {} {bytes}", maildrop.messages().count()));
        }
        Command::List(Some(number)) | Command::Uidl(Some(number)) => {
            let message: (u32, u64) = maildrop.message(number).map(|it| (it.uid, it.size))?;
            describe(connection, maildrop, "+OK ", number, message);
        }
        Command::List(None) | Command::Uidl(None) => {
            connection.line("+OK");
            for (number, message) in maildrop.messages() {
                describe(connection, maildrop, "", number, (message.uid, message.size));
                connection.flush_if_full().await?;
            }
            connection.line(".");
        }
        Command::Retr(number) => {
            maildrop.send(number, None, connection, &gateway.read_ahead).await?
        }
        Command::Top(number, lines) => {
            maildrop.send(number, Some(lines), connection, &gateway.read_ahead).await?
        }
        Command::Dele(_) | Command::Rset | Command::Noop | Command::Quit => {
            match command {
                Command::Dele(number) => maildrop.message(number)?.is_deleted = true,
                Command::Rset => maildrop.reset(),
                Command::Quit => maildrop.update().await?,
                _ => {}
            }
            connection.line("+OK");
        }
        Command::Stls
        | Command::User(_)
        | Command::Pass(_)
        | Command::Auth(..)
        | Command::Xclient(_) => {
            return Err("already logged in".into());
        }
    }
    Ok(())
}
