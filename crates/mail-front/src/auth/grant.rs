//! What a session keeps from a login with an account of the directory.

use dag_client::Place;
use dag_types::MailboxId;

/// What a session has logged in with.
#[derive(Clone, PartialEq, Eq, Hash)]
pub struct Grant {
    pub(super) name: String,
    pub(super) mailbox: MailboxId,
    /// Of the stored hash that the password fitted.
    pub(super) fingerprint: blake3::Hash,
}

/// What the directory reported when it admitted a user.
#[derive(Clone, Copy)]
pub struct Admission {
    pub place: Place,
    /// The number of notifications about changes before the account was read. `None` if an outdated copy may have responded.
    pub(super) news: Option<u64>,
}
