//! Rejects mail from a login that is no longer valid and mail for a full mailbox, and defers mail beyond a sending
//! limit, by Postfix's policy delegation protocol.
//!
//! The delivery enforces the quota in any case. So in doubt there is no objection to a recipient, and Postfix queues
//! the mail while the mailbox's database is down.

use std::io;

use super::logins::Client;
use super::store::{Store, Unavailable};
use super::wire::{Frame, Wire, invalid};
use crate::connection::Stream;

/// Every stored message gains more than this in trace fields, so a mailbox with less room is full.
const TRACE_BYTES: u64 = 200;
const NO_OBJECTION: &str = "DUNNO";
const FULL: &str = "552 5.2.2 The mailbox is full";
const LOGIN_ENDED: &str = "530 5.7.0 Your password or account has changed; log in again";
const LOGIN_UNKNOWN: &str = "451 4.3.0 Your account cannot be checked now; try again later";

pub async fn serve(wire: &mut Wire<impl Stream>, store: &impl Store) -> io::Result<()> {
    let mut checked_message = None;
    while let Some(request) = wire.request(paragraph).await? {
        let request = String::from_utf8_lossy(&request);
        let attribute = |name: &str| request.lines().find_map(|line| line.strip_prefix(name));
        if attribute("request=") != Some("smtpd_access_policy") {
            return Err(invalid("expected request=smtpd_access_policy"));
        }
        let message = attribute("instance=").map(str::to_owned);
        let is_further_recipient = attribute("protocol_state=") == Some("RCPT")
            && message.is_some()
            && message == checked_message;
        let user = attribute("sasl_username=").filter(|it| !it.is_empty());
        if let Some(user) = user.filter(|_| !is_further_recipient) {
            let client = Client::new(attribute("client_address="), wire.process);
            let is_complete = attribute("protocol_state=") == Some("END-OF-MESSAGE");
            let recipients = attribute("recipient_count=").and_then(|it| it.parse().ok());
            let recipients = is_complete.then_some(recipients.unwrap_or(1));
            let (result, objection) = match objection(user, client, recipients, store).await {
                Ok(None) => ("accepted", None),
                Ok(objection) => ("rejected", objection),
                Err(Unavailable) => ("unavailable", Some(LOGIN_UNKNOWN.into())),
            };
            store.count("account", result);
            if let Some(action) = objection {
                wire.respond(format!("action={action}\n\n")).await?;
                continue;
            }
            checked_message = message;
        }
        // At the end of a message, Postfix names the recipient only if there is just one.
        let recipient = attribute("recipient=").unwrap_or_default();
        let size: u64 = attribute("size=").and_then(|it| it.parse().ok()).unwrap_or(0);
        let (result, action) = match admit(recipient, size, store).await {
            Ok(false) => ("rejected", FULL),
            Ok(true) => ("accepted", NO_OBJECTION),
            Err(Unavailable) => ("unavailable", NO_OBJECTION),
        };
        store.count("quota", result);
        wire.respond(format!("action={action}\n\n")).await?;
    }
    Ok(())
}

/// The reply to a user who may not send now. The recipients are counted at the end of the message.
async fn objection(
    user: &str,
    client: Client,
    recipients: Option<u32>,
    store: &impl Store,
) -> Result<Option<String>, Unavailable> {
    if !store.upholds_login(user, client).await? {
        return Ok(Some(LOGIN_ENDED.into()));
    }
    let Some(recipients) = recipients else { return Ok(None) };
    let exceeded = store.exceeded_limit(user, recipients).await?;
    Ok(exceeded.map(|why| format!("451 4.7.1 {why}")))
}

/// Only mail that ends in a single mailbox is checked, because one full mailbox must not reject a list's mail.
async fn admit(recipient: &str, size: u64, store: &impl Store) -> Result<bool, Unavailable> {
    if !recipient.contains('@') {
        return Ok(true);
    }
    let mut entry = store.resolve(recipient).await?;
    if let [target] = &entry.forwards[..] {
        entry = store.resolve(target).await?;
    }
    match entry.mailbox {
        Some(mailbox) if entry.forwards.len() <= 1 => {
            store.admit(&mailbox, size.saturating_add(TRACE_BYTES)).await
        }
        _ => Ok(true),
    }
}

/// Lines up to an empty one.
fn paragraph(input: &[u8]) -> io::Result<Option<Frame>> {
    let end = |at: usize| match input[at + 1..] {
        [b'\n', ..] => Some(Frame { content: 0..at + 1, end: at + 2 }),
        [b'\r', b'\n', ..] => Some(Frame { content: 0..at + 1, end: at + 3 }),
        _ => None,
    };
    Ok(memchr::memchr_iter(b'\n', input).find_map(end))
}
