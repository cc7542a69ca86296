//! How a command ends. NO means that nothing was done; where that is not known, it gets no answer.

use std::io::{self, ErrorKind};

use dag_client::{Error, Outcome, Reason};

use crate::connection::{Connection, printable};
use crate::gateway::reason;

/// A command that succeeds gives its response code, or an empty one.
pub type Result<T = String> = std::result::Result<T, Failure>;

#[derive(Debug)]
pub enum Failure {
    Bad(String),
    /// With its response code.
    No(&'static str, String),
    /// The connection ends with these words.
    Bye(String),
    /// It ends without any.
    Broken(io::Error),
}

impl Failure {
    pub fn bad(why: &str) -> Self {
        Self::Bad(why.to_owned())
    }

    pub fn no(code: &'static str, why: &str) -> Self {
        Self::No(code, why.to_owned())
    }

    pub fn stopping() -> Self {
        Self::Bye("the gateway is shutting down".into())
    }

    /// Of a call that has changed nothing.
    pub fn harmless(error: Error) -> Self {
        let code = match reason(&error) {
            Some(
                Reason::FolderNotFound
                | Reason::UidValidityChanged
                | Reason::MailboxNotFound
                | Reason::MailboxDeleted,
            ) => "NONEXISTENT",
            Some(Reason::FolderExists) => "ALREADYEXISTS",
            Some(Reason::FolderHasChildren) => "HASCHILDREN",
            Some(
                Reason::FolderNameInvalid
                | Reason::FolderProtected
                | Reason::KeywordInvalid
                | Reason::InvalidRequest,
            ) => "CANNOT",
            Some(Reason::SpecialUseTaken) => "USEATTR",
            Some(Reason::AccessDenied | Reason::HoldActive) => "NOPERM",
            Some(Reason::InboxBusy) => "INUSE",
            Some(Reason::OverQuota) => "OVERQUOTA",
            Some(Reason::TooLarge) => "TOOBIG",
            Some(Reason::LimitExceeded | Reason::CounterExhausted) => "LIMIT",
            _ if error.to_string().contains(Reason::DiskLow.as_str()) => {
                tracing::warn!(%error, "the mail store's disk is full");
                return Self::no(
                    "UNAVAILABLE",
                    "the mail store's disk is full; deleting still works",
                );
            }
            _ => {
                tracing::warn!(%error, "the mail store failed to execute a command");
                return Self::no("UNAVAILABLE", "the mail store is unavailable; try again later");
            }
        };
        Self::No(code, error.to_string())
    }

    /// For the metrics.
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Bad(_) => "bad",
            Self::No(..) => "no",
            Self::Bye(_) | Self::Broken(_) => "closed",
        }
    }
}

/// Of a call that may have changed something.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        match (&error, reason(&error)) {
            (Error::TimedOut { outcome: Outcome::Unknown, .. } | Error::Foreign { .. }, _)
            | (_, Some(Reason::OutcomeUnknown | Reason::Internal)) => {
                tracing::warn!(%error, "the outcome of a command is unknown");
                let rejection = error.problem().and_then(|it| it.facts.check.as_deref());
                let is_gone = rejection == Some(Reason::FolderNotFound.as_str());
                let why = if is_gone { "the folder is gone, and " } else { "" };
                Self::Bye(format!("[UNAVAILABLE] {why}the outcome of the command is unknown"))
            }
            _ => Self::harmless(error),
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == ErrorKind::InvalidData {
            Self::Bye(error.to_string())
        } else {
            Self::Broken(error)
        }
    }
}

/// Sends the tagged answer; gives back what ends the connection.
pub fn answer(connection: &mut Connection, tag: &str, result: Result) -> Result<()> {
    match result {
        Ok(code) if code.is_empty() => connection.line(format_args!("{tag} OK done")),
        Ok(code) => connection.line(format_args!("{tag} OK [{code}] done")),
        Err(Failure::No(code, why)) => {
            connection.line(format_args!("{tag} NO [{code}] {}", printable(why)))
        }
        Err(Failure::Bad(why)) => {
            tracing::info!(peer = %connection.peer, why, "responded with BAD");
            connection.line(format_args!("{tag} BAD {}", printable(why)));
        }
        Err(end) => return Err(end),
    }
    Ok(())
}
