//! From the greeting to a user's mailbox.

use std::net::IpAddr;

use tokio::time::{Instant, timeout_at};

use super::code::Code;
use super::command::Command;
use super::failure::{self, Failure, Result};
use super::reader;
use crate::account::Account;
use crate::auth::{Attempt, Service};
use crate::connection::Connection;
use crate::gateway::Gateway;
use crate::sign_in::{self, LOGIN_WITHIN, Refusal, takes_passwords};

/// APPENDLIMIT is last, so that its value can follow.
const CAPABILITIES: &str = "IMAP4rev1 IMAP4rev2 LITERAL+ SASL-IR ID ENABLE IDLE CONDSTORE QRESYNC MOVE UIDPLUS \
    UNSELECT CHILDREN SPECIAL-USE CREATE-SPECIAL-USE QUOTA QUOTA=RES-STORAGE QUOTA=RES-MESSAGE QUOTA=RES-MAILBOX \
    NAMESPACE LIST-EXTENDED LIST-STATUS STATUS=SIZE ESEARCH SEARCHRES SORT BINARY OBJECTID SAVEDATE PREVIEW \
    ESORT SORT=DISPLAY THREAD=REFERENCES THREAD=ORDEREDSUBJECT WITHIN MULTIAPPEND CATENATE COMPRESS=DEFLATE APPENDLIMIT";
pub const ID: &str = r#"* ID ("name" "Holdfast")"#;

/// None where the client logs out.
pub async fn run<'a>(
    gateway: &'a Gateway,
    connection: &mut Connection,
    is_reading_room: bool,
) -> Result<Option<Account<'a>>> {
    let mut is_proxy = gateway.settings.imap.proxies.contains(connection.peer);
    let guest = (!is_proxy).then_some(connection.peer);
    let admit = || {
        let refusal = || Failure::Bye(format!("[LIMIT] {}", sign_in::TOO_MANY_GUESTS));
        let take = |it: IpAddr| gateway.guests.take(it.into()).ok_or_else(refusal);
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
                        sign_in::authenticate(gateway, connection, attempt, &mechanism, response)
                            .await?
                            .map_err(refused)?;
                    // Logins that wait for one database must not lock out the other users at their address.
                    slot = None;
                    Ok(Account::open(gateway, identity, is_reading_room).await?)
                };
                result = opened.await.map(|opened| {
                    Some(Code::Capability(capabilities_of(gateway, account.insert(opened))))
                });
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

/// After the login. Without a value, APPENDLIMIT refers the client to STATUS (RFC 7889 2).
pub fn capabilities_of(gateway: &Gateway, account: &Account<'_>) -> String {
    let acl = if gateway.shared_prefix.is_empty() { "" } else { " ACL RIGHTS=texk" };
    let limit = account.known_size_limit.map(|bytes| format!("={bytes}")).unwrap_or_default();
    format!("{CAPABILITIES}{limit}{acl}")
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

fn refused(refusal: Refusal) -> Failure {
    let code = match refusal {
        Refusal::Cancelled => return Failure::bad(refusal.text()),
        Refusal::NeedsTls => Code::PrivacyRequired,
        Refusal::Wrong => Code::AuthenticationFailed,
        Refusal::Unavailable => Code::Unavailable,
        Refusal::UnknownMechanism => Code::Cannot,
    };
    Failure::no(code, refusal.text())
}
