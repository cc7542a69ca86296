//! What a step of any mechanism comes to (RFC 4422).

use super::grant::{Admission, Grant};

pub enum Step {
    Challenge(Vec<u8>),
    /// With the server's last message, where the mechanism has one.
    Done(Identity, Vec<u8>),
}

pub struct Identity {
    /// The address of the mailbox, including `auth.domain`.
    pub user: String,
    /// Who logged in for that user.
    pub master: Option<String>,
    /// The name of the app password that was used.
    pub app_password: Option<String>,
    /// Its appends are deliveries: a repeated one is stored once.
    pub delivers: bool,
    /// It knows the probe password, which opens only probe mailboxes.
    pub is_probe: bool,
    /// What the session depends on; `None` if that cannot be checked again.
    pub credential: Option<Credential>,
    /// Present if the directory has decided the login.
    pub admission: Option<Admission>,
}

#[derive(Clone, PartialEq, Eq, Hash)]
pub enum Credential {
    /// An account in the directory.
    Account(Grant),
    /// A line of the users' or the masters' passwd file.
    Line { is_master: bool, key: String, fingerprint: blake3::Hash },
    /// A PLAIN message that Dovecot accepted, and the user whom it named.
    Dovecot { message: Vec<u8>, user: String },
}

#[derive(Debug, PartialEq, Eq)]
pub enum Denied {
    /// Name or password; with the name, where it is known.
    Wrong(String),
    /// It could not be checked, for this reason.
    Unavailable(String),
    /// Dovecot responded, but its response does not prove that the user may log in here.
    Unproven(String),
    UnknownMechanism,
}

impl Identity {
    pub fn of(user: String) -> Self {
        Self {
            user,
            master: None,
            app_password: None,
            delivers: false,
            is_probe: false,
            credential: None,
            admission: None,
        }
    }
}
