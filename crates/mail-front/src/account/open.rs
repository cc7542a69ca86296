//! Opens the mailbox of a user who has been authenticated.

use dag_client::{Reason, v1 as api};
use dag_types::parking;
use tokio::time::timeout;

use super::{Account, Error, Refusal, Result};
use crate::auth::Identity;
use crate::gateway::{Gateway, reason};
use crate::recent_mailboxes::RecentMailboxes;
use crate::{folders, probe};

impl<'a> Account<'a> {
    pub async fn open(
        gateway: &'a Gateway,
        identity: Identity,
        is_reading_room: bool,
    ) -> Result<Self> {
        let is_probe = identity.is_probe;
        let opening = probe::scope(is_probe, Self::enter(gateway, identity, is_reading_room));
        if !is_probe {
            return opening.await;
        }
        timeout(probe::PATIENCE, opening).await.unwrap_or_else(|_| {
            Err(Error::refused(Refusal::Unavailable, "the mail store did not respond in time"))
        })
    }

    async fn enter(
        gateway: &'a Gateway,
        identity: Identity,
        is_reading_room: bool,
    ) -> Result<Self> {
        let client = gateway.client.with_queue(&gateway.queues(is_reading_room).logins);
        let settings = &gateway.settings;
        let address = identity.user;
        let slot = gateway
            .users
            .take(address.clone())
            .ok_or_else(|| Error::refused(Refusal::Limit, "too many connections for this user"))?;
        let missing =
            || Error::Refused(Refusal::NoMailbox, format!("there is no mailbox for {address}"));
        // Never from a cache: the address may be somebody else's by now. Any node knows where a probe mailbox is.
        let found = match identity.admission {
            Some(admission) => Ok(admission.place),
            None if parking::is_parked(&address) => return Err(missing()),
            None if is_reading_room || identity.is_probe => client.locate_anywhere(&address).await,
            None => match client.locate(&address).await {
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
            Error::Refused(Refusal::NotFound | Refusal::Invalid, _) => missing(),
            other => other,
        })?;
        // Before DAG version 3, a probe's address may lead to a user's mailbox.
        if probe::is_place(place) != identity.is_probe {
            return Err(missing());
        }
        let read = is_reading_room.then(|| api::ReadOptions {
            consistency: api::ReadConsistency::Stale.into(),
            min_token: None,
        });
        // A master user migrates or repairs a mailbox, which says nothing about what is spam.
        let teaches =
            !settings.outbox.rspamd.is_empty() && identity.master.is_none() && !identity.is_probe;
        let mut account = Self {
            client: client.with_one_barrier().teaching(teaches),
            address,
            place,
            home: place,
            sharer: None,
            read,
            delivers: identity.delivers,
            known_size_limit: None,
            _slot: slot.into(),
        };
        if identity.is_probe {
            // Outside the reading room, this creates a probe mailbox that has not been used yet.
            let request = api::GetMailboxRequest { mailbox: None, read: account.read.clone() };
            client.get_mailbox(place.mailbox, request).await.map_err(Error::of_read)?;
        } else if !is_reading_room {
            account.prepare(identity.admission.map(|_| &gateway.recent_mailboxes)).await?;
        }
        Ok(account)
    }

    async fn prepare(&mut self, recent: Option<&RecentMailboxes>) -> Result<()> {
        self.known_size_limit = recent.and_then(|recent| recent.size_limit(self.place.mailbox));
        if self.known_size_limit.is_none() {
            self.ensure_usual_folders().await?;
            self.read_size_limit().await;
            if let (Some(recent), Some(limit)) = (recent, self.known_size_limit) {
                recent.add(self.place.mailbox, limit);
            }
        }
        Ok(())
    }

    async fn ensure_usual_folders(&self) -> Result<()> {
        if folders::has_usual(&self.client, self.place).await.map_err(Error::of_read)? {
            return Ok(());
        }
        let all = self.folders().await?;
        for usual in folders::USUAL {
            if let Err(error) = folders::ensure(&self.client, self.place, &all, usual).await {
                tracing::warn!(%error, "cannot create a default folder");
                break;
            }
        }
        Ok(())
    }
}
