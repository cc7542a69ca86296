//! From the greeting to a user's mailbox.

use std::net::IpAddr;
use std::time::Duration;

use base64::prelude::*;
use tokio::time::{Instant, timeout_at};

use super::code::Code;
use super::command::Command;
use super::failure::{self, Failure, Result};
use super::reader;
use crate::account::Account;
use crate::auth::{Attempt, Denied, Identity, Service, Step};
use crate::connection::Connection;
use crate::gateway::Gateway;
use crate::login_result;

/// APPENDLIMIT is last, so that its value can follow.
const CAPABILITIES: &str = "IMAP4rev1 IMAP4rev2 LITERAL+ SASL-IR ID ENABLE IDLE CONDSTORE QRESYNC MOVE UIDPLUS \
    UNSELECT CHILDREN SPECIAL-USE CREATE-SPECIAL-USE QUOTA QUOTA=RES-STORAGE QUOTA=RES-MESSAGE QUOTA=RES-MAILBOX \
    NAMESPACE LIST-EXTENDED LIST-STATUS STATUS=SIZE ESEARCH SEARCHRES SORT BINARY OBJECTID SAVEDATE PREVIEW \
    ESORT SORT=DISPLAY THREAD=REFERENCES THREAD=ORDEREDSUBJECT WITHIN MULTIAPPEND CATENATE COMPRESS=DEFLATE APPENDLIMIT";
pub const ID: &str = r#"* ID ("name" "Holdfast")"#;
const LOGIN_WITHIN: Duration = Duration::from_secs(180);

/// None where the client logs out.
pub async fn run<'a>(
    gateway: &'a Gateway,
    connection: &mut Connection,
    is_reading_room: bool,
) -> Result<Option<Account<'a>>> {
    let mut is_proxy = gateway.settings.imap.proxies.contains(connection.peer);
    let guest = (!is_proxy).then_some(connection.peer);
    let admit = || {
        let refusal = "[LIMIT] too many unauthenticated connections from your address";
        let take = |it: IpAddr| gateway.guests.take(it.into()).ok_or(Failure::Bye(refusal.into()));
        guest.map(take).transpose()
    };
    let mut slot = admit()?;
    connection.line(format!("* OK [CAPABILITY {}] Holdfast", capabilities(gateway, connection)));
    let (end, mut account) = (Instant::now() + LOGIN_WITHIN, None);
    while account.is_none() {
        let next = timeout_at(end, reader::next(gateway, connection, false)).await;
        let (tag, command) = next.map_err(|_| Failure::Bye("login timed out".into()))??;
        let mut result = Ok(None);
        match (command, &gateway.certificate) {
            (Command::Noop, _) => {}
            (Command::Capability, _) => {
                connection.line(format!("* CAPABILITY {}", capabilities(gateway, connection)))
            }
            (Command::Logout, _) => return log_out(connection, &tag).map(|()| None),
            (Command::Id(fields), _) => {
                let named =
                    fields.iter().find(|(name, _)| name.eq_ignore_ascii_case("x-originating-ip"));
                if let Some(address) =
                    named.filter(|_| is_proxy).and_then(|(_, value)| value.parse::<IpAddr>().ok())
                {
                    (connection.peer, is_proxy) = (address.to_canonical(), false);
                }
                connection.line(ID);
            }
            (Command::StartTls, Some(certificate)) if !connection.has_tls => {
                failure::answer(connection, &tag, result)?;
                connection.start_tls(certificate).await?;
                continue;
            }
            (Command::Authenticate { mechanism, response }, _) => {
                let opened = async {
                    let attempt =
                        Attempt { service: Service::Imap, peer: connection.peer, is_reading_room };
                    let identity =
                        authenticate(gateway, connection, attempt, &mechanism, response).await?;
                    // Logins that wait for one database must not lock out the other users at their address.
                    slot = None;
                    Ok(Account::open(gateway, identity, is_reading_room).await?)
                };
                result = opened
                    .await
                    .map(|opened| Some(Code::Capability(capabilities_of(account.insert(opened)))));
            }
            _ => result = Err(Failure::bad("log in first")),
        }
        failure::answer(connection, &tag, result)?;
        if slot.is_none() && account.is_none() {
            slot = admit()?;
        }
    }
    Ok(account)
}

pub fn log_out(connection: &mut Connection, tag: &str) -> Result<()> {
    connection.line("* BYE logged out");
    failure::answer(connection, tag, Ok(None))
}

fn takes_passwords(gateway: &Gateway, connection: &Connection) -> bool {
    connection.has_tls || gateway.settings.insecure
}

/// After the login. Without a value, APPENDLIMIT refers the client to STATUS (RFC 7889 2).
pub fn capabilities_of(account: &Account<'_>) -> String {
    let limit = account.known_size_limit.map(|bytes| format!("={bytes}")).unwrap_or_default();
    format!("{CAPABILITIES}{limit}")
}

fn capabilities(gateway: &Gateway, connection: &Connection) -> String {
    let tls = if gateway.certificate.is_some() && !connection.has_tls { " STARTTLS" } else { "" };
    let logins: String = match takes_passwords(gateway, connection) {
        true => {
            gateway.authenticator.mechanisms().iter().flat_map(|name| [" AUTH=", name]).collect()
        }
        false => " LOGINDISABLED".into(),
    };
    format!("{CAPABILITIES}{tls}{logins}")
}

async fn authenticate(
    gateway: &Gateway,
    connection: &mut Connection,
    attempt: Attempt,
    mechanism: &str,
    response: Option<Vec<u8>>,
) -> Result<Identity> {
    if !takes_passwords(gateway, connection) {
        return Err(Failure::no(
            Code::PrivacyRequired,
            "authentication requires TLS: use STARTTLS",
        ));
    }
    let mut heard = Instant::now();
    let result = exchange(gateway, connection, attempt, mechanism, response, &mut heard).await?;
    login_result::conclude(gateway, attempt, heard, &result).await;
    match result {
        Ok(identity) => {
            gateway.authenticator.watch(&identity, attempt.peer, &connection.end);
            Ok(identity)
        }
        Err(Denied::Wrong(_)) => {
            Err(Failure::no(Code::AuthenticationFailed, "invalid user name or password"))
        }
        Err(Denied::Unavailable(_) | Denied::Unproven(_)) => Err(Failure::no(
            Code::Unavailable,
            "authentication is temporarily unavailable; try again later",
        )),
        Err(Denied::UnknownMechanism) => {
            Err(Failure::no(Code::Cannot, "unsupported authentication mechanism"))
        }
    }
}

async fn exchange(
    gateway: &Gateway,
    connection: &mut Connection,
    attempt: Attempt,
    mechanism: &str,
    mut response: Option<Vec<u8>>,
    heard: &mut Instant,
) -> Result<std::result::Result<Identity, Denied>> {
    let mut exchange = match gateway.authenticator.begin(mechanism, attempt).await {
        Ok(exchange) => exchange,
        Err(denied) => return Ok(Err(denied)),
    };
    loop {
        *heard = Instant::now();
        match exchange.step(response.as_deref()).await {
            Ok(Step::Challenge(bytes)) => response = Some(challenge(connection, &bytes).await?),
            Ok(Step::Done(identity, last)) if last.is_empty() => return Ok(Ok(identity)),
            Ok(Step::Done(identity, last)) => {
                return challenge(connection, &last).await.map(|_| Ok(identity));
            }
            Err(denied) => return Ok(Err(denied)),
        }
    }
}

async fn challenge(connection: &mut Connection, bytes: &[u8]) -> Result<Vec<u8>> {
    connection.line(format!("+ {}", BASE64_STANDARD.encode(bytes)));
    BASE64_STANDARD
        .decode(connection.read_line(reader::GUEST_BYTES).await?)
        .map_err(|_| Failure::bad("authentication cancelled, or invalid base64"))
}
