//! Logins with the accounts of the replicated directory.
//!
//! Every login reads its account from the directory's active copy, so no gateway can miss a change.

mod fits;
mod record;
mod review;
mod rounds;

use std::time::Duration;

use dag_client::{Client, v1 as api};
use dag_types::probe::NOBODY;
use tokio::time::{Instant, sleep_until, timeout};

use super::attempt::Attempt;
use super::grant::{Admission, Grant};
use super::hashing;
use super::penalty::Penalties;
use super::sasl::{Credential, Denied, Identity};
use fits::Fits;
use record::{Lookup, Record};
use review::Doubts;
use rounds::Rounds;

/// How long the reading room waits for the active copy before it asks any copy.
const ACTIVE_COPY_PATIENCE: Duration = Duration::from_secs(2);
/// No address is longer, and one name must not make the request of a whole round too large.
const NAME_BYTES_MAX: usize = 1_024;

pub struct Directory {
    client: Client,
    patience: Duration,
    rounds: Rounds,
    fits: Fits,
    doubts: Doubts,
}

/// A user who has proved to know the account's own password, and may therefore replace it.
pub struct Owner {
    pub mailbox_id: String,
    hash: String,
}

/// Why a password was not replaced.
pub enum ChangeError {
    /// The new password breaks this rule.
    Unsuitable(String),
    /// The account was changed after the old password had been verified.
    Overtaken,
    /// The password may or may not have been replaced.
    Unconfirmed(String),
}

impl Directory {
    pub fn new(client: Client, patience: Duration) -> Self {
        let rounds = Rounds::new(client.clone());
        Self { client, patience, rounds, fits: Fits::new(), doubts: Doubts::default() }
    }

    /// Decides a login with the account's password or with one of its app passwords.
    pub(super) async fn log_in(
        &self,
        name: &str,
        password: &[u8],
        attempt: Attempt,
        penalties: &Penalties,
    ) -> Result<Identity, Denied> {
        let began = Instant::now();
        let decision = async {
            let news = self.doubts.news();
            let current = self.current(name);
            let (lookup, news) = if attempt.is_reading_room {
                match timeout(ACTIVE_COPY_PATIENCE, current).await {
                    Ok(Ok(lookup)) => (lookup, Some(news)),
                    _ => (self.outdated(name).await?, None),
                }
            } else {
                (current.await?, Some(news))
            };
            let is_certain = news.is_some() && !matches!(lookup, Lookup::Unknown);
            let record = lookup.found().filter(|record| record.admits(attempt));
            let hash = self.fitting_hash(record.as_ref(), password).await?;
            let identity = record.as_ref().zip(hash).map(|(record, hash)| Identity {
                admission: Some(Admission { place: record.place, news }),
                credential: Some(Credential::Account(record.grant(name, hash))),
                app_password: record.app_password(hash),
                ..Identity::of(record.account.address.clone())
            });
            Ok((identity, is_certain))
        };
        match self.in_time(attempt, decision).await? {
            (Some(identity), _) => Ok(identity),
            (None, true) => Err(Denied::Wrong(name.to_owned())),
            // The password may be a new one, so it is not called wrong. It may also be a guess.
            (None, false) => {
                sleep_until(began + attempt.service.limit(penalties.next(attempt.peer))).await;
                Err(incomplete())
            }
        }
    }

    /// Like a login, except that an app password is not sufficient.
    pub(super) async fn verify_owner(
        &self,
        name: &str,
        password: &[u8],
        attempt: Attempt,
    ) -> Result<Owner, Denied> {
        let decision = async {
            let lookup = self.current(name).await?;
            if matches!(lookup, Lookup::Unknown) {
                return Err(incomplete());
            }
            let record = lookup.found().filter(|record| record.admits(attempt));
            let fits = self.fits.check(record.as_ref().map(|it| &it.account), password).await?;
            let record = record.filter(|_| fits).ok_or_else(|| Denied::Wrong(name.to_owned()))?;
            Ok(Owner { mailbox_id: record.account.mailbox_id, hash: record.account.password_hash })
        };
        self.in_time(attempt, decision).await
    }

    pub async fn change_password(&self, owner: Owner, new: Vec<u8>) -> Result<(), ChangeError> {
        let hashed = hashing::run(move || credentials::hash(&new)).await;
        let hashed = hashed.map_err(|_| ChangeError::Unconfirmed("hashing failed".into()))?;
        let request = api::ChangePasswordRequest {
            mailbox_id: owner.mailbox_id,
            old_password_hash: owner.hash,
            new_password_hash: hashed.map_err(ChangeError::Unsuitable)?,
        };
        let Err(error) = self.client.change_password(request).await else { return Ok(()) };
        match error.problem().and_then(|it| it.facts.check.as_deref()) {
            Some("version" | "not-found" | "mailbox-deleted") => Err(ChangeError::Overtaken),
            _ => Err(ChangeError::Unconfirmed(error.to_string())),
        }
    }

    /// Whether the directory responds to the lookups of this gateway.
    pub async fn responds(&self) -> bool {
        self.rounds.look_up(NOBODY).await.is_ok()
    }

    pub(super) fn forget_old(&self) {
        self.fits.forget_old();
    }

    pub(super) async fn upholds(&self, grant: &Grant, attempt: Attempt) -> Result<bool, Denied> {
        match self.current(&grant.name).await? {
            Lookup::Found(record) => Ok(record.upholds(grant, attempt)),
            Lookup::Absent => Ok(false),
            Lookup::Unknown => Err(incomplete()),
        }
    }

    async fn current(&self, name: &str) -> Result<Lookup, Denied> {
        if !is_login_name(name) {
            return Ok(Lookup::Absent);
        }
        self.rounds.look_up(name).await
    }

    async fn outdated(&self, name: &str) -> Result<Lookup, Denied> {
        let found = rounds::read(&self.client, vec![name.to_owned()], true).await;
        Ok(found.map_err(Denied::Unavailable)?.pop().unwrap_or(Lookup::Unknown))
    }

    /// The stored hash that the password fits.
    async fn fitting_hash<'a>(
        &self,
        record: Option<&'a Record>,
        password: &[u8],
    ) -> Result<Option<&'a str>, Denied> {
        let account = record.map(|record| &record.account);
        let mut apps = account.iter().flat_map(|account| &account.app_passwords);
        if let Some(app) = apps.find(|app| credentials::app_password_matches(&app.hash, password)) {
            return Ok(Some(&app.hash));
        }
        let fits = self.fits.check(account, password).await?;
        Ok(account.filter(|_| fits).map(|account| account.password_hash.as_str()))
    }

    async fn in_time<T>(
        &self,
        attempt: Attempt,
        decision: impl Future<Output = Result<T, Denied>>,
    ) -> Result<T, Denied> {
        let patience = attempt.service.limit(self.patience);
        timeout(patience, decision).await.unwrap_or_else(|_| {
            Err(Denied::Unavailable(format!(
                "no decision within {patience:?}: the directory is unavailable (see `dagctl \
                 status`), or this gateway is overloaded"
            )))
        })
    }
}

/// The directory would also find a mailbox by its id and by its catch-all address.
fn is_login_name(name: &str) -> bool {
    name.len() <= NAME_BYTES_MAX && name.contains('@') && !name.starts_with("*@")
}

fn incomplete() -> Denied {
    Denied::Unavailable(
        "the directory is being restored or has no active copy, so its data may be incomplete"
            .into(),
    )
}
