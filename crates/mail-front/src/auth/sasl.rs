//! What a step of any mechanism comes to (RFC 4422).

pub enum Step {
    Challenge(Vec<u8>),
    /// With the server's last message, where the mechanism has one.
    Done(Identity, Vec<u8>),
}

pub struct Identity {
    pub user: String,
    /// Who logged in for that user.
    pub master: Option<String>,
    /// Its appends are deliveries: a repeated one is stored once.
    pub delivers: bool,
}

pub enum Denied {
    /// Name or password; with the name, where it is known.
    Wrong(String),
    /// It could not be checked, for this reason.
    Unavailable(String),
    UnknownMechanism,
}

impl Identity {
    pub fn of(user: &str) -> Self {
        Self { user: user.to_owned(), master: None, delivers: false }
    }
}
