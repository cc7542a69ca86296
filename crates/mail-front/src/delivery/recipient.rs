//! Finds the mailbox of a recipient's address, and creates it where the configuration says so.

use std::pin::pin;

use dag_client::Place;
use dag_types::parking;
use tokio::time::timeout;

use super::error::{Error, Refusal, Result};
use crate::auth::Listing;
use crate::gateway::Gateway;
use crate::probe;

pub struct Recipient {
    /// As the sender wrote it, with `auth.domain` if it had no domain.
    pub(super) as_given: String,
    /// The address under which the store knows the mailbox.
    pub(super) address: String,
    /// The folder that was named behind the delimiter.
    pub(super) detail: Option<String>,
    /// Where the mailbox was when the gateway last heard of it.
    pub(super) place: Place,
}

impl Recipient {
    /// Tries the whole address, then the address without its detail, then the domain's catch-all address.
    pub async fn find(gateway: &Gateway, given: &str) -> Result<Self> {
        if probe::is_address(given) {
            return Box::pin(Self::find_probe(gateway, given)).await;
        }
        let settings = &gateway.settings;
        let (local, domain) = match (given.rsplit_once('@'), &settings.auth.domain) {
            (Some(parts), _) => parts,
            (None, Some(domain)) => (given, domain.as_str()),
            (None, None) => {
                let why = "the address has no domain, and auth.domain is not set";
                return Err(Error::Refused(Refusal::InvalidAddress(why.into())));
            }
        };
        let as_given = format!("{local}@{domain}");
        if parking::is_parked(&as_given) {
            return Err(Error::Refused(Refusal::NoMailbox));
        }
        let local = local.trim_matches('"');
        let mut address = format!("{local}@{domain}");
        let mut detail = None;
        let mut found = mailbox(gateway, &address).await;
        if is_unknown(&found)
            && let Some((user, folder)) =
                local.split_once(|it| settings.lmtp.delimiters.contains(it))
        {
            address = format!("{user}@{domain}");
            detail = Some(folder.to_owned());
            found = mailbox(gateway, &address).await;
        }
        let is_domain = |it: &String| it.to_lowercase() == domain.to_lowercase();
        let is_missing =
            matches!(found, Err(Error::Refused(Refusal::NoMailbox) | Error::NotRestored));
        if is_unknown(&found) && settings.lmtp.create_mailboxes_in.iter().any(is_domain) {
            found = create(gateway, &address).await;
        } else if is_missing {
            address = format!("*@{domain}");
            detail = None;
            found = locate(gateway, &address).await;
        }
        let place = found?;
        // Another spelling of a probe's address must not pass a gateway that rejects probes.
        if probe::is_place(place) {
            return Err(Error::Refused(Refusal::NoMailbox));
        }
        gateway.outages.check(place)?;
        Ok(Self { as_given, address, detail, place })
    }

    /// A probe never creates a mailbox, and never reaches a user's.
    async fn find_probe(gateway: &Gateway, given: &str) -> Result<Self> {
        if !gateway.authenticator.probe_password.is_set() {
            return Err(Error::Refused(Refusal::NoMailbox));
        }
        let found = timeout(probe::PATIENCE, gateway.client.locate_cached(given)).await;
        let found = found.map_err(|_| Error::Deferred("no node responded in time".into()))?;
        let place = found.map_err(Error::of_lookup)?;
        if !probe::is_place(place) {
            return Err(Error::Refused(Refusal::NoMailbox));
        }
        gateway.outages.check(place)?;
        Ok(Self { as_given: given.into(), address: given.into(), detail: None, place })
    }

    pub fn is_probe(&self) -> bool {
        probe::is_place(self.place)
    }
}

fn is_unknown(found: &Result<Place>) -> bool {
    matches!(
        found,
        Err(Error::Refused(Refusal::NoMailbox | Refusal::InvalidAddress(_)) | Error::NotRestored)
    )
}

/// A user whose first login would create the mailbox gets it with the first message too.
async fn mailbox(gateway: &Gateway, address: &str) -> Result<Place> {
    match locate(gateway, address).await {
        Err(Error::Refused(Refusal::NoMailbox)) if gateway.settings.imap.create_mailboxes => {
            match gateway.authenticator.listing(address) {
                Listing::Listed => {
                    // A login creates it in lower case, and the store decides whether that is this address.
                    create(gateway, &address.to_lowercase()).await?;
                    locate(gateway, address).await
                }
                Listing::Absent => Err(Error::Refused(Refusal::NoMailbox)),
                Listing::Unknown => Err(Error::Deferred(
                    "the password file or this user's line is unusable; run `holdfast-front --check`"
                        .into(),
                )),
            }
        }
        // Such a user gets a mailbox after the restore, so the message must not go to a catch-all mailbox.
        Err(Error::NotRestored)
            if gateway.settings.imap.create_mailboxes
                && !matches!(gateway.authenticator.listing(address), Listing::Absent) =>
        {
            Err(Error::Deferred("no mailbox is created while the mail store is restored".into()))
        }
        found => found,
    }
}

async fn locate(gateway: &Gateway, address: &str) -> Result<Place> {
    let found = gateway.outages.look_up(pin!(gateway.client.locate_cached(address))).await?;
    found.map_err(Error::of_lookup)
}

async fn create(gateway: &Gateway, address: &str) -> Result<Place> {
    let created = gateway.outages.create(Box::pin(gateway.create_mailbox(address))).await?;
    created.map_err(Error::of_lookup)
}
