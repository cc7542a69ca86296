//! Opens the mailbox of a user who has been authenticated.

use dag_client::{Reason, v1 as api};

use super::{Account, Error, Refusal, Result};
use crate::auth::Identity;
use crate::folders;
use crate::gateway::{Gateway, reason};

impl<'a> Account<'a> {
    pub async fn open(
        gateway: &'a Gateway,
        identity: Identity,
        is_reading_room: bool,
    ) -> Result<Self> {
        let (client, settings) = (&gateway.client, &gateway.settings);
        let address = identity.user;
        let slot = gateway
            .users
            .take(address.clone())
            .ok_or_else(|| Error::refused(Refusal::Limit, "too many connections for this user"))?;
        // Never from a cache: the address may be somebody else's by now.
        let found = match is_reading_room {
            true => client.locate_anywhere(&address).await,
            false => match client.locate(&address).await {
                Err(error)
                    if reason(&error) == Some(Reason::MailboxNotFound)
                        && settings.imap.create_mailboxes =>
                {
                    gateway.create_mailbox(&address).await
                }
                found => found,
            },
        };
        let place = found.map_err(|error| match Error::of_read(error) {
            Error::Refused(Refusal::NotFound | Refusal::Invalid, _) => {
                Error::Refused(Refusal::NoMailbox, format!("there is no mailbox for {address}"))
            }
            other => other,
        })?;
        let read = is_reading_room.then(|| api::ReadOptions {
            consistency: api::ReadConsistency::Stale.into(),
            min_token: None,
        });
        let mut account = Self {
            client,
            address,
            place,
            read,
            delivers: identity.delivers,
            known_size_limit: None,
            _slot: slot,
        };
        if !is_reading_room {
            account.ensure_usual_folders().await?;
            account.read_size_limit().await;
        }
        Ok(account)
    }

    async fn ensure_usual_folders(&self) -> Result<()> {
        if folders::has_usual(self.client, self.place).await.map_err(Error::of_read)? {
            return Ok(());
        }
        let all = self.folders().await?;
        for usual in folders::USUAL {
            if let Err(error) = folders::ensure(self.client, self.place, &all, usual).await {
                tracing::warn!(%error, "cannot create a default folder");
                break;
            }
        }
        Ok(())
    }
}
