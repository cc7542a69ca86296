//! Follows the changes of accounts, and ends the sessions whose login would no longer succeed.
//!
//! Sessions outlive an outage of the directory, or every failover would disconnect everybody. The position in the
//! changes advances only after their sessions have been reviewed, so what an outage hides is reviewed after it.

use std::collections::HashSet;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use dag_client::v1::WatchLoginsRequest;
use dag_types::MailboxId;
use tokio::time::{Instant, sleep};

use super::record::Lookup;
use super::{Directory, rounds};
use crate::auth::attempt::Attempt;
use crate::auth::grant::{Admission, Grant};
use crate::auth::sasl::Credential;
use crate::auth::sessions::{Login, Sessions};

/// Changes that follow each other closely are reviewed together.
const PAUSE: Duration = Duration::from_millis(20);
const RETRY: Duration = Duration::from_millis(500);
/// All sessions are reviewed this often, so that none depends on the notifications alone.
const FULL_REVIEW: Duration = Duration::from_secs(60);

/// The mailboxes whose sessions need a review although no further notification will list them.
#[derive(Default)]
pub struct Doubts {
    news: AtomicU64,
    mailboxes: Mutex<HashSet<MailboxId>>,
}

impl Doubts {
    /// Counts the notifications. It grows before their sessions are collected.
    pub fn news(&self) -> u64 {
        self.news.load(Ordering::SeqCst)
    }

    fn lock(&self) -> MutexGuard<'_, HashSet<MailboxId>> {
        self.mailboxes.lock().expect("no panic while held")
    }
}

impl Directory {
    /// Call this after a session was added. A notification that arrived during its login did not find it.
    pub(in crate::auth) fn note_session(&self, admission: Admission) {
        if admission.news != Some(self.doubts.news()) {
            self.doubts.lock().insert(admission.place.mailbox);
        }
    }

    /// Runs until the gateway stops.
    pub(in crate::auth) async fn review_sessions(&self, sessions: &Sessions) {
        let mut request = WatchLoginsRequest::default();
        let mut last_full_review = Instant::now();
        let mut had_failed = false;
        loop {
            let result = self.follow(sessions, &mut request, &mut last_full_review).await;
            match &result {
                Ok(()) if had_failed => tracing::info!("following the changes of accounts again"),
                Err(error) if !had_failed => {
                    tracing::warn!(error, "cannot follow the changes of accounts; retrying");
                }
                _ => {}
            }
            had_failed = result.is_err();
            sleep(if had_failed { RETRY } else { PAUSE }).await;
        }
    }

    async fn follow(
        &self,
        sessions: &Sessions,
        request: &mut WatchLoginsRequest,
        last_full_review: &mut Instant,
    ) -> Result<(), String> {
        let news = self.client.watch_logins(request.clone()).await;
        let news = news.map_err(|error| rounds::explain(&error))?;
        if news.everything || !news.mailbox_ids.is_empty() {
            self.doubts.news.fetch_add(1, Ordering::SeqCst);
        }
        let is_full = news.everything || last_full_review.elapsed() >= FULL_REVIEW;
        let mut suspects = std::mem::take(&mut *self.doubts.lock());
        suspects.extend(news.mailbox_ids.iter().filter_map(|id| id.parse::<MailboxId>().ok()));
        if is_full || !suspects.is_empty() {
            let is_suspect = |grant: &Grant| is_full || suspects.contains(&grant.mailbox);
            let logins = sessions.logins_where(|login| grant_of(login).is_some_and(is_suspect));
            if let Err(error) = self.review(sessions, &logins).await {
                self.doubts.lock().extend(suspects);
                return Err(error);
            }
        }
        if is_full {
            *last_full_review = Instant::now();
        }
        request.position = news.position;
        Ok(())
    }

    async fn review(&self, sessions: &Sessions, logins: &[Login]) -> Result<(), String> {
        let grants: Vec<_> = logins.iter().filter_map(|it| Some((it, grant_of(it)?))).collect();
        let names = grants.iter().map(|(_, grant)| grant.name.clone()).collect();
        let found = rounds::read(&self.client, names, false).await?;
        for ((login, grant), lookup) in grants.into_iter().zip(found) {
            let attempt = Attempt::new(login.service, login.peer);
            match lookup {
                Lookup::Found(record) if record.upholds(grant, attempt) => {}
                Lookup::Found(_) | Lookup::Absent => sessions.end(login),
                Lookup::Unknown => {
                    self.doubts.lock().insert(grant.mailbox);
                }
            }
        }
        Ok(())
    }
}

fn grant_of(login: &Login) -> Option<&Grant> {
    match &login.credential {
        Credential::Account(grant) => Some(grant),
        Credential::Line { .. } | Credential::Dovecot { .. } => None,
    }
}
