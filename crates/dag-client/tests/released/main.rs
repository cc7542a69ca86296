//! Programs that were written for a released `dag-client` still compile.
//!
//! If this stops compiling, change the library and not these files. In particular, give a new cause of an error an
//! existing `Reason` with a new `check`.

// The example as it was released.
#[allow(dead_code)]
mod front_end_0_4;

use dag_api::Retry;
use dag_client::tls::Trouble;
use dag_client::{Error, InvalidEndpoint, MailboxName, Outcome, Reason, WatchEvent};

/// Compiles only while an enum has exactly these variants and fields.
macro_rules! exhaustive {
    ($name:ident: $($variant:ident $({ $($field:tt),* })?),*) => {
        const _: fn($name) = |value| match value {
            $($name::$variant { $($($field: _),*)? } => {})*
        };
    };
}

exhaustive!(Error: Failed { 0 }, Foreign { endpoint, status }, TimedOut { patience, outcome, last });
exhaustive!(InvalidEndpoint:
    Malformed { endpoint }, Scheme { endpoint, scheme }, Certificates { endpoint, problem }, None);
exhaustive!(MailboxName: Address { 0 }, Id { 0 });
exhaustive!(Outcome: NotCarriedOut, Unknown);
exhaustive!(Retry: Never, Later, Elsewhere, Relocate, SameId);
exhaustive!(Trouble:
    NodeSpeaksTls, NodeSpeaksPlainly, CertificateWanted, CertificateRefused,
    NodeOfAnotherAuthority, NodeOfAnotherName, NodeExpired);
exhaustive!(WatchEvent: Changed { 0 }, Overflow { known, modseq });

#[test]
fn the_reasons_are_the_released_ones_with_their_released_names() {
    for reason in Reason::ALL {
        let name = match reason {
            Reason::NotActiveCopy => "NOT_ACTIVE_COPY",
            Reason::NoQuorum => "NO_QUORUM",
            Reason::GateClosed => "GATE_CLOSED",
            Reason::CopyFailed => "COPY_FAILED",
            Reason::ShuttingDown => "SHUTTING_DOWN",
            Reason::Starting => "STARTING",
            Reason::CopyBehind => "COPY_BEHIND",
            Reason::AuditUnavailable => "AUDIT_UNAVAILABLE",
            Reason::Unprovisioned => "UNPROVISIONED",
            Reason::Overloaded => "OVERLOADED",
            Reason::DiskLow => "DISK_LOW",
            Reason::DeadlineExceeded => "DEADLINE_EXCEEDED",
            Reason::MailboxRestoring => "MAILBOX_RESTORING",
            Reason::StaleLineage => "STALE_LINEAGE",
            Reason::WrongDag => "WRONG_DAG",
            Reason::AlreadyProvisioned => "ALREADY_PROVISIONED",
            Reason::OutcomeUnknown => "OUTCOME_UNKNOWN",
            Reason::MailboxMoved => "MAILBOX_MOVED",
            Reason::MailboxNotFound => "MAILBOX_NOT_FOUND",
            Reason::MailboxExists => "MAILBOX_EXISTS",
            Reason::MailboxDeleted => "MAILBOX_DELETED",
            Reason::FolderNotFound => "FOLDER_NOT_FOUND",
            Reason::FolderExists => "FOLDER_EXISTS",
            Reason::FolderNameInvalid => "FOLDER_NAME_INVALID",
            Reason::FolderHasChildren => "FOLDER_HAS_CHILDREN",
            Reason::FolderProtected => "FOLDER_PROTECTED",
            Reason::SpecialUseTaken => "SPECIAL_USE_TAKEN",
            Reason::AccessDenied => "ACCESS_DENIED",
            Reason::HoldActive => "HOLD_ACTIVE",
            Reason::ItemNotFound => "ITEM_NOT_FOUND",
            Reason::PreconditionFailed => "PRECONDITION_FAILED",
            Reason::InboxBusy => "INBOX_BUSY",
            Reason::KeywordInvalid => "KEYWORD_INVALID",
            Reason::MessageNotFound => "MESSAGE_NOT_FOUND",
            Reason::SectionNotFound => "SECTION_NOT_FOUND",
            Reason::ChangesTooOld => "CHANGES_TOO_OLD",
            Reason::DatabaseNotFound => "DATABASE_NOT_FOUND",
            Reason::DatabaseExists => "DATABASE_EXISTS",
            Reason::SnapshotNotFound => "SNAPSHOT_NOT_FOUND",
            Reason::ViewExpired => "VIEW_EXPIRED",
            Reason::NodeNotFound => "NODE_NOT_FOUND",
            Reason::PlacementImpossible => "PLACEMENT_IMPOSSIBLE",
            Reason::CheckFailed => "CHECK_FAILED",
            Reason::RequestIdReused => "REQUEST_ID_REUSED",
            Reason::DeliveryIdReused => "DELIVERY_ID_REUSED",
            Reason::UidValidityChanged => "UIDVALIDITY_CHANGED",
            Reason::DigestMismatch => "DIGEST_MISMATCH",
            Reason::TooLarge => "TOO_LARGE",
            Reason::LimitExceeded => "LIMIT_EXCEEDED",
            Reason::OverQuota => "OVER_QUOTA",
            Reason::CounterExhausted => "COUNTER_EXHAUSTED",
            Reason::PageTokenInvalid => "PAGE_TOKEN_INVALID",
            Reason::InvalidRequest => "INVALID_REQUEST",
            Reason::RecordCorrupt => "RECORD_CORRUPT",
            Reason::SnapshotDamaged => "SNAPSHOT_DAMAGED",
            Reason::Internal => "INTERNAL",
            Reason::RoleMissing => "ROLE_MISSING",
            Reason::NameBlocked => "NAME_BLOCKED",
            Reason::NameInvalid => "NAME_INVALID",
            Reason::NameClaimed => "NAME_CLAIMED",
            Reason::NotDelegable => "NOT_DELEGABLE",
            Reason::NodeElsewhere => "NODE_ELSEWHERE",
            Reason::NodeNotMember => "NODE_NOT_MEMBER",
            Reason::NodeMismatch => "NODE_MISMATCH",
            Reason::RoleUnknown => "ROLE_UNKNOWN",
            Reason::LastOperator => "LAST_OPERATOR",
            Reason::KeyExposed => "KEY_EXPOSED",
        };
        assert_eq!(reason.as_str(), name);
    }
}
