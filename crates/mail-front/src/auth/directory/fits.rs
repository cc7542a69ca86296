//! Verifies passwords, and remembers that a password has fitted a stored hash. Webmail logs in at every click.
//!
//! That fact never becomes false, so nothing has to be invalidated: a new password has another stored hash.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard};
use std::time::{Duration, Instant};

use credentials::{PASSWORD_BYTES_MAX, Password};
use dag_client::v1::Account;

use crate::auth::hashing;
use crate::auth::sasl::Denied;

/// Entries are fast hashes of passwords, so they do not stay in memory long after their last use.
const MEMORY: Duration = Duration::from_secs(3_600);
const ENTRIES_MAX: usize = 500_000;

/// Verified in place of a missing hash, so that an unknown name takes as much work as a known one.
static DECOY: LazyLock<Option<Password>> = LazyLock::new(|| {
    let hash = credentials::hash(credentials::generate_password().as_bytes()).ok()?;
    Password::parse(&hash, "").ok()
});

pub struct Fits {
    secret: [u8; 32],
    known: Arc<Known>,
}

/// The time of each entry's last use.
#[derive(Default)]
struct Known(Mutex<HashMap<blake3::Hash, Instant>>);

impl Fits {
    pub fn new() -> Self {
        let secret = blake3::hash(uuid::Uuid::new_v4().as_bytes()).into();
        Self { secret, known: Arc::default() }
    }

    /// Whether this is the account's own password.
    pub async fn check(&self, account: Option<&Account>, password: &[u8]) -> Result<bool, Denied> {
        if password.is_empty() || password.len() > PASSWORD_BYTES_MAX {
            return Ok(false);
        }
        let key = account.map(|account| self.key(account, password));
        if key.is_some_and(|key| self.known.has(key)) {
            return Ok(true);
        }
        let stored = account.and_then(parse).zip(key);
        let known = self.known.clone();
        let password = password.to_vec();
        hashing::run(move || {
            let Some((stored, key)) = stored else {
                std::hint::black_box(DECOY.as_ref().map(|decoy| decoy.matches(&password)));
                return false;
            };
            // Clients open several connections together, and one of them may have been verified meanwhile.
            let fits = known.has(key) || stored.matches(&password);
            if fits {
                known.add(key);
            }
            fits
        })
        .await
    }

    pub fn forget_old(&self) {
        self.known.lock().retain(|_, used| used.elapsed() < MEMORY);
    }

    /// The address is part of a DIGEST-MD5 hash.
    fn key(&self, account: &Account, password: &[u8]) -> blake3::Hash {
        let mut hasher = blake3::Hasher::new_keyed(&self.secret);
        for part in [account.address.as_bytes(), account.password_hash.as_bytes(), password] {
            hasher.update(&part.len().to_le_bytes()).update(part);
        }
        hasher.finalize()
    }
}

fn parse(account: &Account) -> Option<Password> {
    let Account { password_hash, address, mailbox_id, .. } = account;
    if password_hash.is_empty() || credentials::is_locked(password_hash) {
        return None;
    }
    let parsed = Password::parse(password_hash, address).inspect_err(|problem| {
        tracing::error!(mailbox_id, problem, "an account's stored password is unusable");
    });
    parsed.ok()
}

impl Known {
    fn has(&self, key: blake3::Hash) -> bool {
        self.lock().get_mut(&key).map(|used| *used = Instant::now()).is_some()
    }

    fn add(&self, key: blake3::Hash) {
        let mut all = self.lock();
        if all.len() < ENTRIES_MAX {
            all.insert(key, Instant::now());
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<blake3::Hash, Instant>> {
        self.0.lock().expect("no panic while held")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_remembered_password_fits_only_the_hash_that_it_fitted() {
        let fits = Fits::new();
        for (stored, password, expected, remembered) in [
            ("{PLAIN}old", "old", true, 1),
            ("{PLAIN}old", "old", true, 1),
            ("{PLAIN}old", "other", false, 1),
            ("{PLAIN}new", "old", false, 1),
            ("{PLAIN}ol", "dold", false, 1),
            ("!{PLAIN}old", "old", false, 1),
            ("{UNKNOWN}old", "old", false, 1),
            ("", "", false, 1),
            ("", "old", false, 1),
            ("{PLAIN}new", "new", true, 2),
        ] {
            let account = Account { password_hash: stored.into(), ..Account::default() };
            let outcome = fits.check(Some(&account), password.as_bytes()).await;
            assert_eq!(outcome, Ok(expected), "{stored} {password}");
            assert_eq!(fits.known.lock().len(), remembered, "{stored} {password}");
        }
        assert_eq!(fits.check(None, b"old").await, Ok(false));
        assert!(DECOY.is_some());
    }
}
