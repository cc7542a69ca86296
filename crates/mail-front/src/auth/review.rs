//! Ends the sessions of users who were removed, disabled or given a new password.

use std::time::Duration;

use futures::{StreamExt as _, stream};
use tokio::task::block_in_place;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::attempt::Attempt;
use super::passwd::PasswdFile;
use super::sasl::{Credential, Denied};
use super::sessions::Login;
use super::{Authenticator, Source};

const FILE_INTERVAL: Duration = Duration::from_secs(2);
/// An editor may leave a file empty or missing for a moment.
const SECOND_LOOK: Duration = Duration::from_secs(1);
const DOVECOT_REQUESTS_AT_ONCE: usize = 32;

impl Authenticator {
    /// Runs until the gateway stops.
    pub async fn review_sessions(&self) {
        let files = async {
            loop {
                sleep(FILE_INTERVAL).await;
                self.review_files().await;
            }
        };
        let dovecot = async {
            let Some(period) = self.dovecot_recheck else { return };
            let mut ticks = interval(period);
            ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
            loop {
                ticks.tick().await;
                self.review_dovecot().await;
            }
        };
        let accounts = async {
            if let Some(directory) = self.directory() {
                directory.review_sessions(&self.sessions).await;
            }
        };
        tokio::join!(files, dovecot, accounts);
    }

    /// Whether a login with this credential would succeed now.
    pub async fn upholds(&self, credential: Credential, attempt: Attempt) -> Result<bool, Denied> {
        match (&credential, &self.source) {
            (Credential::Account(grant), Source::Directory(directory)) => {
                directory.upholds(grant, attempt).await
            }
            (Credential::Dovecot { .. }, _) if self.dovecot_recheck.is_none() => Ok(true),
            (Credential::Dovecot { message, user }, Source::Dovecot(socket)) => {
                match socket.plain(message, attempt).await {
                    Err(unknown @ Denied::Unavailable(_)) => Err(unknown),
                    result => Ok(result.is_ok_and(|identity| identity.user == *user)),
                }
            }
            (Credential::Line { .. }, Source::File(file)) => {
                block_in_place(|| file.users())?;
                let login = Login { credential, peer: attempt.peer, service: attempt.service };
                Ok(self.without_line(vec![login]).is_empty())
            }
            _ => Ok(false),
        }
    }

    pub(super) async fn review_files(&self) {
        let is_line = |login: &Login| matches!(login.credential, Credential::Line { .. });
        let suspects = self.without_line(self.sessions.logins_where(is_line));
        if !suspects.is_empty() {
            sleep(SECOND_LOOK).await;
            self.without_line(suspects).iter().for_each(|login| self.sessions.end(login));
        }
    }

    /// Keeps the logins whose line of a passwd file no longer admits them.
    fn without_line(&self, mut logins: Vec<Login>) -> Vec<Login> {
        block_in_place(|| {
            let read = |file: Option<&PasswdFile>| file?.users().ok();
            let users = read(self.passwd_file());
            let masters = read(self.masters.as_deref());
            logins.retain(|login| {
                let Credential::Line { is_master, key, fingerprint } = &login.credential else {
                    return false;
                };
                let file = if *is_master { &masters } else { &users };
                let entry = file.as_ref().and_then(|file| file.entry(key, login.peer));
                entry.is_none_or(|entry| entry.fingerprint != *fingerprint)
            });
        });
        logins
    }

    /// Dovecot announces no changes, so the only way to learn of one is to log in again. Sessions outlive a Dovecot
    /// that is unavailable, or its restart would disconnect everybody.
    pub(super) async fn review_dovecot(&self) {
        let review = |login: Login| async move {
            let attempt = Attempt::new(login.service, login.peer);
            if self.upholds(login.credential.clone(), attempt).await == Ok(false) {
                self.sessions.end(&login);
            }
        };
        let is_dovecots = |login: &Login| matches!(login.credential, Credential::Dovecot { .. });
        let logins = stream::iter(self.sessions.logins_where(is_dovecots));
        logins.for_each_concurrent(DOVECOT_REQUESTS_AT_ONCE, review).await;
    }
}
