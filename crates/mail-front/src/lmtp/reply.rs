//! Replies, with their enhanced status codes (RFC 3463).

use std::borrow::Cow;
use std::fmt::{self, Display};

use crate::connection::printable;
use crate::delivery::{Error, Refusal};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    code: u16,
    /// The subject and detail of the enhanced status code. Its class is the first digit of `code`.
    status: (u8, u8),
    text: Cow<'static, str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    Success,
    Temporary,
    Permanent,
}

impl Reply {
    pub const OK: Self = Self::fixed(250, (0, 0), "OK");
    pub const TOO_LARGE: Self = Self::fixed(552, (3, 4), "the message is larger than 64 MiB");

    pub const fn fixed(code: u16, status: (u8, u8), text: &'static str) -> Self {
        Self { code, status, text: Cow::Borrowed(text) }
    }

    /// Any text is reduced to one line of ASCII.
    pub fn new(code: u16, status: (u8, u8), text: impl Display) -> Self {
        Self { code, status, text: printable(text).into() }
    }

    pub const fn out_of_sequence(text: &'static str) -> Self {
        Self::fixed(503, (5, 1), text)
    }

    pub fn class(&self) -> Class {
        match self.code {
            ..400 => Class::Success,
            400..500 => Class::Temporary,
            500.. => Class::Permanent,
        }
    }

    /// RFC 5321 3.8.
    pub fn ends_session(&self) -> bool {
        self.code == 421
    }
}

impl Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, status: (subject, detail), text } = self;
        write!(f, "{code} {}.{subject}.{detail} {text}", code / 100)
    }
}

impl From<Error> for Reply {
    fn from(error: Error) -> Self {
        match error {
            Error::Refused(Refusal::InvalidAddress(why)) => Self::new(550, (1, 3), why),
            Error::Refused(Refusal::NoMailbox) => {
                Self::fixed(550, (1, 1), "there is no such mailbox")
            }
            Error::Refused(Refusal::OverQuota) => Self::fixed(552, (2, 2), "the mailbox is full"),
            // A reply is ASCII (RFC 5429 2.1.1).
            Error::Refused(Refusal::Rejected(why)) => match deunicode::deunicode(&why).trim() {
                "" => Self::fixed(550, (7, 1), "the recipient has rejected the message"),
                why => Self::new(550, (7, 1), why),
            },
            Error::Refused(Refusal::TooLarge) => Self::TOO_LARGE,
            Error::Refused(Refusal::AboveLimit { limit }) => {
                let limit = limit.map(|bytes| format!(" of {bytes} bytes")).unwrap_or_default();
                Self::new(
                    552,
                    (2, 3),
                    format!("the message exceeds this mailbox's size limit{limit}"),
                )
            }
            Error::NotRestored => {
                Self::fixed(450, (2, 1), "the mail store is being restored; try again later")
            }
            Error::SpoolFull => {
                Self::fixed(452, (3, 1), "the gateway has insufficient storage for the message")
            }
            // The sender retries in both cases, and a retry of a stored message is recognised.
            Error::Deferred(why) | Error::UnknownOutcome(why) => Self::new(451, (3, 0), why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// RFC 3463 3.2 to 3.4.
    #[test]
    fn each_failure_has_its_reply() {
        let above_limit = Refusal::AboveLimit { limit: Some(5) };
        for (error, line) in [
            (Error::Refused(Refusal::NoMailbox), "550 5.1.1 there is no such mailbox"),
            (Error::Refused(Refusal::InvalidAddress("ä\r\n250".into())), "550 5.1.3 ???250"),
            (Error::Refused(Refusal::OverQuota), "552 5.2.2 the mailbox is full"),
            (
                Error::Refused(above_limit),
                "552 5.2.3 the message exceeds this mailbox's size limit of 5 bytes",
            ),
            (Error::Refused(Refusal::TooLarge), "552 5.3.4 the message is larger than 64 MiB"),
            (Error::SpoolFull, "452 4.3.1 the gateway has insufficient storage for the message"),
            (Error::NotRestored, "450 4.2.1 the mail store is being restored; try again later"),
            (Error::Deferred("down".into()), "451 4.3.0 down"),
            (Error::UnknownOutcome("lost".into()), "451 4.3.0 lost"),
        ] {
            assert_eq!(Reply::from(error).to_string(), line);
        }
    }
}
