//! What can go wrong with an IMAP server, in words.

use std::io;
use std::time::Duration;

use crate::imap::connect::Fingerprint;

/// Characters of a server's own words that are shown.
const WORDS_MAX: usize = 300;

/// Response codes (RFC 5530 and Gmail's) and phrases with which servers limit a client.
const THROTTLING: [&str; 11] = [
    "[throttled]",
    "[overquota]",
    "[limit]",
    "throttl",
    "backoff",
    "bandwidth limit",
    "rate limit",
    "too many simultaneous",
    "too many connections",
    "too many requests",
    "maximum number of connections",
];
/// The same for a fault that usually ends by itself. The last is Microsoft 365's.
const TEMPORARY: [&str; 6] = [
    "[unavailable]",
    "[inuse]",
    "server unavailable",
    "temporar",
    "try again",
    "authenticated but not connected",
];

/// Why something was not read.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// There is no connection.
    #[error("{server} cannot be reached: {why}")]
    Unreachable {
        /// Host and port.
        server: String,
        /// The system's word.
        why: String,
    },
    /// It may be another server.
    #[error("{server} presented a certificate that this machine does not trust: {why}")]
    Certificate {
        /// Host and port.
        server: String,
        /// TLS's word.
        why: String,
        /// Of what it showed, if trusting that would help.
        shown: Option<Fingerprint>,
    },
    /// Name or password are wrong, or the account may not do this.
    #[error("{server} rejected the login of {login}: {why}")]
    Login {
        /// Host and port.
        server: String,
        /// Who.
        login: String,
        /// The server's word.
        why: Refusal,
    },
    /// The file or command for the OAuth token gave none.
    #[error("there is no OAuth token: {0}")]
    Token(String),
    /// The server answered NO or BAD.
    #[error("the IMAP server rejected the request: {0}")]
    Refused(Refusal),
    /// The server said BYE.
    #[error("the IMAP server closed the connection: {0}")]
    Closed(Refusal),
    /// The connection ended.
    #[error("the connection to the IMAP server was lost: {0}")]
    Lost(String),
    /// The connection hangs.
    #[error("the IMAP server stopped responding: {0}")]
    Silent(String),
    /// The server's answer cannot be used, and asking again would not change it.
    #[error("{0}")]
    Unusable(String),
}

/// The kinds of errors, which differ in how long it is worth trying again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Cause {
    Permanent,
    Disconnection,
    Silence,
    Temporary,
    /// With the pause that the server asks for.
    Throttling(Option<Duration>),
}

/// The text of a NO, BAD or BYE.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text}")]
pub struct Refusal {
    text: String,
    cause: Cause,
    is_bad: bool,
}

impl Refusal {
    /// `subject` is the folder that the command named. Servers repeat it, and it says nothing about
    /// the cause.
    pub(crate) fn new(text: &str, is_bad: bool, subject: &str) -> Self {
        let (code, rest) = text.split_at(text.find("] ").unwrap_or(0));
        let (before, after) = rest.rsplit_once(subject).unwrap_or((rest, ""));
        let words = [code, before, after].concat().to_lowercase();
        let has = |phrases: &[&str]| phrases.iter().any(|phrase| words.contains(phrase));
        let cause = match () {
            () if has(&THROTTLING) => Cause::Throttling(suggested_pause(&words)),
            () if has(&TEMPORARY) => Cause::Temporary,
            () => Cause::Permanent,
        };
        Self { text: text.chars().take(WORDS_MAX).collect(), cause, is_bad }
    }

    /// Whether the server does not know the command.
    pub(crate) fn is_unknown_command(&self) -> bool {
        self.is_bad && self.cause == Cause::Permanent
    }
}

/// Of `Request is throttled. Suggested Backoff Time: 299961 milliseconds`.
fn suggested_pause(text: &str) -> Option<Duration> {
    let words: Vec<&str> = text.split_whitespace().collect();
    words.windows(2).find_map(|pair| {
        let number = u64::from(pair[0].parse::<u32>().ok()?);
        let units = [("millisecond", 1), ("second", 1_000), ("minute", 60_000)];
        let (_, millis) = units.into_iter().find(|(unit, _)| pair[1].starts_with(unit))?;
        Some(Duration::from_millis(number * millis))
    })
}

impl Error {
    /// Whether trying again may help.
    pub fn is_passing(&self) -> bool {
        self.cause() != Cause::Permanent
    }

    /// Whether this answer to EXAMINE can mean that the folder does not exist. Many servers send no
    /// response code for that, but any other code names another cause.
    pub fn may_mean_absence(&self) -> bool {
        let Self::Refused(Refusal { text, cause: Cause::Permanent, is_bad: false }) = self else {
            return false;
        };
        let text = text.to_lowercase();
        !text.starts_with('[')
            || ["[nonexistent]", "[trycreate]"].iter().any(|it| text.contains(it))
    }

    pub(crate) fn cause(&self) -> Cause {
        match self {
            Self::Closed(Refusal { cause: Cause::Permanent, .. }) | Self::Lost(_) => {
                Cause::Disconnection
            }
            Self::Login { why, .. } | Self::Refused(why) | Self::Closed(why) => why.cause,
            Self::Unreachable { .. } => Cause::Temporary,
            Self::Silent(_) => Cause::Silence,
            Self::Certificate { .. } | Self::Token(_) | Self::Unusable(_) => Cause::Permanent,
        }
    }
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::TimedOut => Self::Silent(error.to_string()),
            io::ErrorKind::UnexpectedEof => Self::Lost("the server closed it".to_owned()),
            _ => Self::Lost(error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_says_whether_to_wait_and_whether_the_folder_is_gone() {
        let pause = Cause::Throttling(Some(Duration::from_millis(299_961)));
        for (text, is_bad, cause, is_absent) in [
            (
                "Request is throttled. Suggested Backoff Time: 299961 milliseconds",
                true,
                pause,
                false,
            ),
            ("[OVERQUOTA] Account exceeded its limits.", false, Cause::Throttling(None), false),
            ("[UNAVAILABLE] Storage is offline", false, Cause::Temporary, false),
            ("Server Unavailable. 15", false, Cause::Temporary, false),
            ("[NOPERM] Permission denied", false, Cause::Permanent, false),
            ("[SERVERBUG] Internal error occurred.", false, Cause::Permanent, false),
            ("Invalid arguments", true, Cause::Permanent, false),
            ("[NONEXISTENT] Unknown Mailbox", false, Cause::Permanent, true),
            ("Mailbox doesn't exist: Temporary (0.001 secs).", false, Cause::Permanent, true),
        ] {
            let error = Error::Refused(Refusal::new(text, is_bad, "Temporary"));
            assert_eq!((error.cause(), error.may_mean_absence()), (cause, is_absent), "{text}");
        }
    }
}
