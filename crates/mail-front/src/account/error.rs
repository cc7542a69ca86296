//! Why an operation on a mailbox did not succeed, in terms that every protocol can translate.

use dag_client::{Outcome, Problem, Reason};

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
        // The store's own texts are for programmers, and have its codes and IDs.
        let (refusal, why) = match reason(&error) {
            Some(Reason::FolderNotFound) => (Refusal::NotFound, "there is no such folder"),
            Some(Reason::UidValidityChanged) => {
                (Refusal::NotFound, "the folder has been replaced; select it again")
            }
            Some(Reason::MailboxNotFound | Reason::MailboxDeleted) => {
                (Refusal::NotFound, "the mailbox no longer exists")
            }
            Some(Reason::FolderExists) => {
                (Refusal::Exists, "a folder with this name already exists")
            }
            Some(Reason::FolderHasChildren) => {
                (Refusal::HasChildren, "the folder has subfolders; delete or move them first")
            }
            Some(Reason::FolderNameInvalid) => (
                Refusal::Invalid,
                "a folder name cannot be empty, be . or .., or contain a control character",
            ),
            Some(Reason::FolderProtected) => {
                (Refusal::Invalid, "the INBOX cannot be deleted, moved or given a special use")
            }
            Some(Reason::KeywordInvalid) => (
                Refusal::Invalid,
                "a keyword must be printable ASCII without spaces or special characters",
            ),
            Some(Reason::InvalidRequest) if error.to_string().contains("FOLDER_LOOP") => {
                (Refusal::Invalid, "a folder cannot be moved into itself")
            }
            Some(Reason::InvalidRequest) if check == Some("query") => {
                (Refusal::Invalid, "a search can have at most 10,000 conditions")
            }
            Some(Reason::InvalidRequest) => {
                let why = format!("the command has an invalid {}", check.unwrap_or("argument"));
                return Self::Refused(Refusal::Invalid, why.replace('_', " "));
            }
            Some(Reason::CheckFailed) if check == Some(Problem::GRANTEE_UNKNOWN) => {
                (Refusal::Invalid, "there is no such user or group that you can share with")
            }
            Some(Reason::CheckFailed) if check == Some(Problem::GRANTEE_IS_OWNER) => {
                (Refusal::Invalid, "the owner always has all rights")
            }
            Some(Reason::SpecialUseTaken) => {
                (Refusal::SpecialUseTaken, "another folder already has this special use")
            }
            Some(Reason::AccessDenied) => {
                (Refusal::Denied, "you lack the right to do this in this folder")
            }
            Some(Reason::HoldActive) => (
                Refusal::Denied,
                "this is not permitted in this mailbox; contact your administrator",
            ),
            Some(Reason::InboxBusy) => {
                (Refusal::Busy, "the INBOX is still being renamed; try again in a minute")
            }
            Some(Reason::OverQuota) if check == Some("folders") => (
                Refusal::OverQuota,
                "the mailbox has reached its quota of folders; delete one first",
            ),
            Some(Reason::OverQuota) => {
                (Refusal::OverQuota, "the mailbox is full; delete some messages")
            }
            Some(Reason::TooLarge) => {
                (Refusal::TooLarge, "the message or the command is too large")
            }
            Some(Reason::LimitExceeded) if check == Some("append_limit") => {
                (Refusal::TooLarge, "the message exceeds the size limit of this mailbox")
            }
            Some(Reason::LimitExceeded) if check == Some("keywords_per_folder") => (
                Refusal::Limit,
                "the folder would have more than 128 keywords; remove some from its messages",
            ),
            Some(Reason::LimitExceeded) => {
                let limit = error.problem().and_then(|it| it.facts.limit);
                let limit = limit.map(|limit| format!(" ({limit})")).unwrap_or_default();
                let why = format!(
                    "the command exceeds the limit on {}{limit}",
                    check.unwrap_or("its size")
                );
                return Self::Refused(Refusal::Limit, why.replace('_', " "));
            }
            Some(Reason::CounterExhausted) => (
                Refusal::Limit,
                "the folder or mailbox has run out of numbers; contact your administrator",
            ),
            Some(Reason::DigestMismatch) if check == Some(dag_api::Problem::BODY_DAMAGED) => (
                Refusal::Damaged,
                "the message is damaged and cannot be read; contact your administrator",
            ),
            Some(Reason::MailboxRestoring) => (
                Refusal::Unavailable,
                "the mailbox is being restored from a backup; try again later",
            ),
            _ if error.to_string().contains(Reason::DiskLow.as_str()) => {
                if !probe::is_current() {
                    tracing::warn!(%error, "the mail store's disk is full");
                }
                (Refusal::Unavailable, "the mail store's disk is full; deleting still works")
            }
            _ => {
                if !probe::is_current() {
                    tracing::warn!(%error, "the mail store failed to execute a command");
                }
                (Refusal::Unavailable, "the mail store is unavailable; try again later")
            }
        };
        Self::refused(refusal, why)
    }

    /// Classifies the failure of a call that may have changed something.
    pub fn of_change(error: dag_client::Error) -> Self {
        use dag_client::Error::{Foreign, TimedOut};
        // The gateway's IDs are new, so only an earlier attempt of the same call can have used one.
        match (&error, reason(&error)) {
            (TimedOut { outcome: Outcome::Unknown, .. } | Foreign { .. }, _)
            | (_, Some(Reason::OutcomeUnknown | Reason::Internal | Reason::RequestIdReused)) => {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_user_never_sees_the_text_of_the_store() {
        for reason in [
            Reason::FolderHasChildren,
            Reason::SpecialUseTaken,
            Reason::FolderExists,
            Reason::OverQuota,
            Reason::LimitExceeded,
            Reason::InvalidRequest,
        ] {
            let problem = dag_api::Problem::new(reason, "RAW_CODE 3 (7 given, 0 allowed)");
            let error = Error::of_read(dag_client::Error::Failed(problem.check("folder_depth")));
            assert!(
                matches!(&error, Error::Refused(_, why) if !why.contains(['_', '7'])),
                "{error:?}"
            );
        }
    }
}
