//! What can go wrong with an IMAP server, in words.

use std::io;

use crate::connect::Fingerprint;

/// Bytes of a server's own words that are shown.
const WORDS_MAX: usize = 300;

/// Why something was not read.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// There is no connection.
    #[error("{server} cannot be reached: {source}")]
    Unreachable {
        /// Host and port.
        server: String,
        /// The system's word.
        source: io::Error,
    },
    /// It may be another server.
    #[error("{server} presented a certificate that this machine does not trust: {why}")]
    Certificate {
        /// Host and port.
        server: String,
        /// TLS's word.
        why: String,
        /// Of what it showed.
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
        why: String,
    },
    /// The server did not do what was asked.
    #[error("the IMAP server rejected the request: {0}")]
    Refused(String),
    /// The connection ended or hangs.
    #[error("the connection to the IMAP server was lost: {0}")]
    Lost(String),
}

impl Error {
    /// Whether trying again may help.
    pub fn is_passing(&self) -> bool {
        matches!(self, Self::Unreachable { .. } | Self::Lost(_))
    }

    pub(crate) fn silent(seconds: u64) -> Self {
        Self::Lost(format!("no response for {seconds} s"))
    }
}

impl From<async_imap::error::Error> for Error {
    fn from(error: async_imap::error::Error) -> Self {
        use async_imap::error::Error as Imap;
        let words = |text: String| text.chars().take(WORDS_MAX).collect();
        match error {
            Imap::No(why) | Imap::Bad(why) => Self::Refused(words(spoken(&why))),
            Imap::ConnectionLost => Self::Lost("the server closed it".to_owned()),
            other => Self::Lost(words(other.to_string())),
        }
    }
}

/// What a server said, out of `code: None, info: Some("...")`.
fn spoken(why: &str) -> String {
    let said = why.split_once("info: Some(\"").map(|(_, said)| said.trim_end_matches("\")"));
    said.unwrap_or(why).to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refusal_has_the_servers_own_words() {
        let refusal = "code: Some(AuthenticationFailed), info: Some(\"Authentication failed.\")";
        let error = Error::from(async_imap::error::Error::No(refusal.to_owned()));
        assert_eq!(
            error.to_string(),
            "the IMAP server rejected the request: Authentication failed."
        );
    }
}
