//! Why a recipient did not get a message, in terms that every protocol can translate.

use dag_client::{ADDRESS_NOT_RESTORED, Outcome, Problem, Reason};

use crate::outages::Outage;

pub type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Error {
    /// The message was not stored, and a retry would not change that.
    Refused(Refusal),
    /// The message was not stored, and a retry may succeed.
    Deferred(String),
    /// The address had no mailbox at the point that the store is being restored to. A retry may succeed.
    NotRestored,
    /// The gateway has no room to keep the message while it arrives. A retry may succeed.
    SpoolFull,
    /// The message may have been stored. A retry is safe, and will be recognised.
    UnknownOutcome(String),
}

/// Only what is surely the fault of the message or of its recipient.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Refusal {
    InvalidAddress(String),
    NoMailbox,
    OverQuota,
    /// By the recipient's script, with its reason.
    Rejected(String),
    /// For every mailbox.
    TooLarge,
    /// For this mailbox, or for the node that holds it.
    AboveLimit {
        limit: Option<u64>,
    },
}

impl Error {
    /// Classifies the failure of a call that cannot have stored the message.
    pub(super) fn of_lookup(error: dag_client::Error) -> Self {
        match Self::of_delivery(error) {
            Self::UnknownOutcome(why) => Self::Deferred(why),
            other => other,
        }
    }

    /// Classifies the failure of a call that may have stored the message.
    pub(super) fn of_delivery(error: dag_client::Error) -> Self {
        let problem = match &error {
            dag_client::Error::Failed(problem) => problem,
            dag_client::Error::TimedOut { outcome: Outcome::NotCarriedOut, .. } => {
                return Self::Deferred(error.to_string());
            }
            _ => return Self::UnknownOutcome(error.to_string()),
        };
        match (problem.reason, problem.facts.check.as_deref()) {
            (Reason::MailboxNotFound | Reason::MailboxDeleted, _) => {
                Self::Refused(Refusal::NoMailbox)
            }
            (Reason::InvalidRequest, Some("address")) => {
                Self::Refused(Refusal::InvalidAddress(error.to_string()))
            }
            (Reason::MailboxRestoring, Some(ADDRESS_NOT_RESTORED)) => Self::NotRestored,
            (Reason::CheckFailed, Some(Problem::FILTER_REJECTED)) => {
                Self::Refused(Refusal::Rejected(problem.facts.current.clone().unwrap_or_default()))
            }
            (Reason::OverQuota, _) => Self::Refused(Refusal::OverQuota),
            (Reason::TooLarge, _) | (Reason::LimitExceeded, Some("append_limit")) => {
                Self::Refused(Refusal::AboveLimit { limit: problem.facts.limit })
            }
            (Reason::OutcomeUnknown | Reason::Internal, _) => {
                Self::UnknownOutcome(error.to_string())
            }
            _ => Self::Deferred(error.to_string()),
        }
    }
}

impl From<Outage> for Error {
    fn from(outage: Outage) -> Self {
        if outage.has_interrupted_delivery {
            Self::UnknownOutcome(outage.to_string())
        } else {
            Self::Deferred(outage.to_string())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_fault_of_the_message_or_its_recipient_is_a_refusal() {
        let failed = |reason, check: &str| Problem::new(reason, "").check(check).limit(9, 5).into();
        let timed_out = |outcome| dag_client::Error::TimedOut {
            patience: Default::default(),
            outcome,
            last: String::new(),
        };
        for (error, expected) in [
            (failed(Reason::MailboxDeleted, ""), "Refused(NoMailbox"),
            (failed(Reason::InvalidRequest, "address"), "Refused(InvalidAddress"),
            (failed(Reason::OverQuota, ""), "Refused(OverQuota"),
            (failed(Reason::LimitExceeded, "append_limit"), "Refused(AboveLimit { limit: Some(5)"),
            (failed(Reason::LimitExceeded, "recipients"), "Deferred"),
            (failed(Reason::InvalidRequest, "delivery_id"), "Deferred"),
            (failed(Reason::RoleMissing, ""), "Deferred"),
            (failed(Reason::MailboxRestoring, ""), "Deferred"),
            (failed(Reason::MailboxRestoring, ADDRESS_NOT_RESTORED), "NotRestored"),
            (failed(Reason::OutcomeUnknown, "OVER_QUOTA"), "UnknownOutcome"),
            (timed_out(Outcome::NotCarriedOut), "Deferred"),
            (timed_out(Outcome::Unknown), "UnknownOutcome"),
        ] {
            let found = format!("{:?}", Error::of_delivery(error));
            assert!(found.starts_with(expected), "{found} instead of {expected}");
        }
    }
}
