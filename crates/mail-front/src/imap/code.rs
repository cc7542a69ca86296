//! Response codes (RFC 9051 7.1, RFC 5530).

use std::fmt;

use imap_state::Ranges;

use crate::account::Refusal;
use crate::connection::printable;

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Code {
    AlreadyExists,
    AppendUid { uid_validity: u32, uids: Ranges },
    AuthenticationFailed,
    BadCharset,
    BadUrl(Vec<u8>),
    Cannot,
    Capability(String),
    CompressionActive,
    ContactAdmin,
    CopyUid { uid_validity: u32, source: Ranges, target: Ranges },
    Corruption,
    ExpungeIssued,
    HasChildren,
    HighestModSeq(u64),
    InUse,
    Limit,
    MailboxId(String),
    Modified(Ranges),
    NoPerm,
    NonExistent,
    OverQuota,
    PrivacyRequired,
    ReadOnly,
    ReadWrite,
    TooBig,
    TryCreate,
    Unavailable,
    UnknownCte,
    UseAttr,
}

/// Without the brackets.
impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AlreadyExists => write!(f, "ALREADYEXISTS"),
            Self::AppendUid { uid_validity, uids } => write!(f, "APPENDUID {uid_validity} {uids}"),
            Self::AuthenticationFailed => write!(f, "AUTHENTICATIONFAILED"),
            Self::BadCharset => write!(f, "BADCHARSET (UTF-8 US-ASCII)"),
            Self::BadUrl(url) => {
                let url = printable(String::from_utf8_lossy(url)).replace(']', "%5D");
                write!(f, "BADURL {}", if url.is_empty() { "\"\"" } else { &url })
            }
            Self::CompressionActive => write!(f, "COMPRESSIONACTIVE"),
            Self::Cannot => write!(f, "CANNOT"),
            Self::Capability(list) => write!(f, "CAPABILITY {list}"),
            Self::ContactAdmin => write!(f, "CONTACTADMIN"),
            Self::CopyUid { uid_validity, source, target } => {
                write!(f, "COPYUID {uid_validity} {source} {target}")
            }
            Self::Corruption => write!(f, "CORRUPTION"),
            Self::ExpungeIssued => write!(f, "EXPUNGEISSUED"),
            Self::HasChildren => write!(f, "HASCHILDREN"),
            Self::HighestModSeq(modseq) => write!(f, "HIGHESTMODSEQ {modseq}"),
            Self::InUse => write!(f, "INUSE"),
            Self::Limit => write!(f, "LIMIT"),
            Self::MailboxId(id) => write!(f, "MAILBOXID ({id})"),
            Self::Modified(set) => write!(f, "MODIFIED {set}"),
            Self::NoPerm => write!(f, "NOPERM"),
            Self::NonExistent => write!(f, "NONEXISTENT"),
            Self::OverQuota => write!(f, "OVERQUOTA"),
            Self::PrivacyRequired => write!(f, "PRIVACYREQUIRED"),
            Self::ReadOnly => write!(f, "READ-ONLY"),
            Self::ReadWrite => write!(f, "READ-WRITE"),
            Self::TooBig => write!(f, "TOOBIG"),
            Self::TryCreate => write!(f, "TRYCREATE"),
            Self::Unavailable => write!(f, "UNAVAILABLE"),
            Self::UnknownCte => write!(f, "UNKNOWN-CTE"),
            Self::UseAttr => write!(f, "USEATTR"),
        }
    }
}

impl From<Refusal> for Code {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::NoMailbox => Self::ContactAdmin,
            Refusal::NotFound => Self::NonExistent,
            Refusal::Exists => Self::AlreadyExists,
            Refusal::HasChildren => Self::HasChildren,
            Refusal::Invalid => Self::Cannot,
            Refusal::SpecialUseTaken => Self::UseAttr,
            Refusal::Denied => Self::NoPerm,
            Refusal::Busy => Self::InUse,
            Refusal::OverQuota => Self::OverQuota,
            Refusal::TooLarge => Self::TooBig,
            Refusal::Limit => Self::Limit,
            Refusal::Damaged => Self::Corruption,
            Refusal::Unavailable => Self::Unavailable,
        }
    }
}
