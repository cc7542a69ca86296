//! The open sessions, by what they logged in with.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Mutex, MutexGuard};

use tokio_util::sync::CancellationToken;

use super::attempt::Service;
use super::sasl::Credential;

/// Sessions with equal logins are checked together.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Login {
    pub credential: Credential,
    pub peer: IpAddr,
    pub service: Service,
}

/// A session ends when its token is cancelled, and cancels its token when it ends.
#[derive(Default)]
pub struct Sessions(Mutex<HashMap<Login, Vec<CancellationToken>>>);

impl Sessions {
    pub fn add(&self, login: Login, end: CancellationToken) {
        self.lock().entry(login).or_default().push(end);
    }

    /// Forgets the sessions that have ended, and returns the wanted logins of the others.
    pub fn logins_where(&self, is_wanted: impl Fn(&Login) -> bool) -> Vec<Login> {
        let mut all = self.lock();
        all.retain(|_, sessions| {
            sessions.retain(|end| !end.is_cancelled());
            !sessions.is_empty()
        });
        all.keys().filter(|login| is_wanted(login)).cloned().collect()
    }

    pub fn end(&self, login: &Login) {
        let Some(sessions) = self.lock().remove(login) else { return };
        tracing::info!(
            peer = %login.peer,
            sessions = sessions.len(),
            "ending sessions whose login is no longer valid"
        );
        sessions.iter().for_each(CancellationToken::cancel);
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Login, Vec<CancellationToken>>> {
        self.0.lock().expect("no panic while held")
    }
}
