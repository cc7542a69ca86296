//! The circumstances of a login.

use std::net::IpAddr;
use std::time::Duration;

/// Postfix gives up on a response after ten seconds.
const SMTP_PATIENCE: Duration = Duration::from_secs(8);

/// What a client logs in to.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub enum Service {
    Imap,
    Pop3,
    Sieve,
    Smtp,
}

#[derive(Clone, Copy)]
pub struct Attempt {
    pub service: Service,
    pub peer: IpAddr,
    /// An outdated copy of the directory may decide, if no copy is active.
    pub is_reading_room: bool,
}

impl Service {
    /// The name in accounts, and in Dovecot's protocol.
    pub fn name(self) -> &'static str {
        match self {
            Self::Imap => "imap",
            Self::Pop3 => "pop3",
            Self::Sieve => "sieve",
            Self::Smtp => "smtp",
        }
    }

    /// Shortens a wait to what this service's clients tolerate.
    pub fn limit(self, wait: Duration) -> Duration {
        match self {
            Self::Imap | Self::Pop3 | Self::Sieve => wait,
            Self::Smtp => wait.min(SMTP_PATIENCE),
        }
    }
}

impl Attempt {
    pub fn new(service: Service, peer: IpAddr) -> Self {
        Self { service, peer, is_reading_room: false }
    }
}
