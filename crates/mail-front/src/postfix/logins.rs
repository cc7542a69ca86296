//! Remembers the logins of Postfix's clients, because Postfix itself keeps only the user's name.
//!
//! An `smtpd` process serves one client at a time, so its last login is that of its present client. Over TCP the
//! process is unknown, and the user's last login from that address takes its place.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use tokio::time::Instant;

use crate::auth::Credential;

/// Postfix's limits end a connection that has sent no mail for this long.
const UNUSED_MAX: Duration = Duration::from_hours(12);

/// A client of Postfix.
#[derive(Debug, Clone, Copy)]
pub struct Client {
    pub address: IpAddr,
    /// The `smtpd` process that serves it.
    pub process: Option<i32>,
}

impl Client {
    /// A link-local address has its interface appended. An unknown client is in none of a user's networks.
    pub fn new(address: Option<&str>, process: Option<i32>) -> Self {
        let address = address.and_then(|it| it.split('%').next()?.parse::<IpAddr>().ok());
        Self { address: address.unwrap_or(Ipv4Addr::UNSPECIFIED.into()).to_canonical(), process }
    }

    fn key(self, user: &str) -> Key {
        self.process.map_or_else(|| Key::Address(self.address, user.to_owned()), Key::Process)
    }
}

#[derive(PartialEq, Eq, Hash)]
enum Key {
    Process(i32),
    Address(IpAddr, String),
}

struct Login {
    user: String,
    credential: Credential,
    used_at: Instant,
}

#[derive(Default)]
pub struct Logins(Mutex<HashMap<Key, Login>>);

impl Logins {
    pub fn add(&self, client: Client, user: &str, credential: Credential) {
        let mut all = self.lock();
        if all.len() == all.capacity() {
            all.retain(|_, login| login.used_at.elapsed() < UNUSED_MAX);
            let kept = all.len();
            all.reserve(kept);
        }
        let login = Login { user: user.to_owned(), credential, used_at: Instant::now() };
        all.insert(client.key(user), login);
    }

    /// None if this gateway has not checked the login, as behind a proxy that names the user with XCLIENT.
    pub fn credential(&self, client: Client, user: &str) -> Option<Credential> {
        let mut all = self.lock();
        let login = all.get_mut(&client.key(user)).filter(|login| login.user == user)?;
        login.used_at = Instant::now();
        Some(login.credential.clone())
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<Key, Login>> {
        self.0.lock().expect("no panic while held")
    }
}
