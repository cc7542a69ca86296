//! Why an operation on a mailbox did not succeed, in terms that every protocol can translate.

use dag_client::{Outcome, Reason};

use crate::gateway::reason;
use crate::probe;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, PartialEq, Eq)]
pub enum Error {
    /// Nothing was changed. The text explains the refusal to the user.
    Refused(Refusal, String),
    /// The change may or may not have been executed, so neither success nor failure may be reported.
    UnknownOutcome { is_folder_gone: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Refusal {
    /// The user was authenticated, but has no mailbox.
    NoMailbox,
    /// The folder, or the mailbox of an open session, does not exist.
    NotFound,
    Exists,
    HasChildren,
    Invalid,
    SpecialUseTaken,
    Denied,
    Busy,
    OverQuota,
    TooLarge,
    Limit,
    /// The content of a message is damaged on every copy that responds.
    Damaged,
    /// The same request may succeed later.
    Unavailable,
}

impl Error {
    pub fn refused(refusal: Refusal, why: &str) -> Self {
        Self::Refused(refusal, why.to_owned())
    }

    /// Classifies the failure of a call that cannot have changed anything.
    pub fn of_read(error: dag_client::Error) -> Self {
        let check = error.problem().and_then(|it| it.facts.check.as_deref());
        let refusal = match reason(&error) {
            Some(Reason::LimitExceeded) if check == Some("keywords_per_folder") => {
                let why =
                    "the folder would have more than 128 keywords; remove some from its messages";
                return Self::refused(Refusal::Limit, why);
            }
            Some(
                Reason::FolderNotFound
                | Reason::UidValidityChanged
                | Reason::MailboxNotFound
                | Reason::MailboxDeleted,
            ) => Refusal::NotFound,
            Some(Reason::FolderExists) => Refusal::Exists,
            Some(Reason::FolderHasChildren) => Refusal::HasChildren,
            Some(
                Reason::FolderNameInvalid
                | Reason::FolderProtected
                | Reason::KeywordInvalid
                | Reason::InvalidRequest,
            ) => Refusal::Invalid,
            Some(Reason::SpecialUseTaken) => Refusal::SpecialUseTaken,
            Some(Reason::AccessDenied | Reason::HoldActive) => Refusal::Denied,
            Some(Reason::InboxBusy) => Refusal::Busy,
            Some(Reason::OverQuota) => Refusal::OverQuota,
            Some(Reason::TooLarge) => Refusal::TooLarge,
            Some(Reason::LimitExceeded) if check == Some("append_limit") => Refusal::TooLarge,
            Some(Reason::LimitExceeded | Reason::CounterExhausted) => Refusal::Limit,
            Some(Reason::DigestMismatch) if check == Some(dag_api::Problem::BODY_DAMAGED) => {
                let why = "the message is damaged and cannot be read; contact your administrator";
                return Self::refused(Refusal::Damaged, why);
            }
            Some(Reason::MailboxRestoring) => {
                let why = "the mailbox is being restored from a backup; try again later";
                return Self::refused(Refusal::Unavailable, why);
            }
            _ if error.to_string().contains(Reason::DiskLow.as_str()) => {
                if !probe::is_current() {
                    tracing::warn!(%error, "the mail store's disk is full");
                }
                let why = "the mail store's disk is full; deleting still works";
                return Self::refused(Refusal::Unavailable, why);
            }
            _ => {
                if !probe::is_current() {
                    tracing::warn!(%error, "the mail store failed to execute a command");
                }
                let why = "the mail store is unavailable; try again later";
                return Self::refused(Refusal::Unavailable, why);
            }
        };
        Self::Refused(refusal, error.to_string())
    }

    /// Classifies the failure of a call that may have changed something.
    pub fn of_change(error: dag_client::Error) -> Self {
        use dag_client::Error::{Foreign, TimedOut};
        match (&error, reason(&error)) {
            (TimedOut { outcome: Outcome::Unknown, .. } | Foreign { .. }, _)
            | (_, Some(Reason::OutcomeUnknown | Reason::Internal)) => {
                if !probe::is_current() {
                    tracing::warn!(%error, "the outcome of a command is unknown");
                }
                let rejection = error.problem().and_then(|it| it.facts.check.as_deref());
                let is_folder_gone = rejection == Some(Reason::FolderNotFound.as_str());
                Self::UnknownOutcome { is_folder_gone }
            }
            _ => Self::of_read(error),
        }
    }
}
