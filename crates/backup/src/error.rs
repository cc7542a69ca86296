//! Why a repository cannot be read or written, in words for an operator.

use dag_types::MailboxId;
use jiff::Timestamp;
use mailbox::keys::BodyDigest;

use crate::text::hex;
use crate::{MailboxRef, ObjectName};

/// What is wrong with an object.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Damage {
    /// It is referred to or was listed, but the target does not have it.
    #[error("is missing")]
    Missing,
    /// It is shorter than it was written.
    #[error("is truncated")]
    Truncated,
    /// Its bytes cannot be decrypted or decoded, or do not match their hash.
    #[error("is corrupt ({0})")]
    Corrupt(String),
    /// It can be decrypted, but is not the object that was written under this name.
    #[error("was replaced: its content does not match the MAC in its name")]
    Forged,
    /// It is authentic, but belongs to another repository or another branch of this one.
    #[error("does not belong to this repository's chain of segments")]
    Foreign,
    /// Reading it gives this error again and again, while other objects can be read. It may become readable again.
    #[error("cannot be read, although other objects can: {}", unreadable(.0))]
    Unreadable(Box<backup_target::Error>),
    /// An earlier check has found one of these. Only the object's name was passed on.
    #[error("failed an earlier check; `dagctl backup verify` shows why")]
    Reported,
}

impl Damage {
    pub(crate) fn corrupt(detail: impl ToString) -> Self {
        Self::Corrupt(detail.to_string())
    }

    pub(crate) fn of(self, object: ObjectName) -> Error {
        Error::Damaged { object, damage: self }
    }
}

/// A failure. Its text names what is affected and the next step, and never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Target(#[from] backup_target::Error),
    #[error("Cannot use the backup's configuration {path}: {detail}.")]
    Settings { path: String, detail: String },
    #[error(
        "Cannot read the backup's key from {source_name}: {detail}. Use the file that \
         `dagctl backup init` wrote, or its spare copy."
    )]
    Key { source_name: String, detail: String },
    #[error(
        "There is no backup repository at {location}: {detail}. Check the location, and that its \
         file system is mounted. `dagctl backup init LOCATION --key FILE --spare-key FILE` creates a \
         repository, or gives one whose `config` is lost or corrupt a new one."
    )]
    NoRepository { location: String, detail: String },
    #[error("There is already a backup repository at {location}. Choose another location.")]
    Exists { location: String },
    #[error(
        "The key does not belong to the repository at {location}. Its public key is {given}, and \
         the repository needs the secret key of {expected}."
    )]
    WrongKey { location: String, given: String, expected: String },
    #[error(
        "The repository has format {0}, which this program cannot read. Use a newer release of \
         Holdfast."
    )]
    NewerFormat(u64),
    #[error(
        "The restore point is from a DAG of version {0}, and may hold data that this program does \
         not know. Use a newer release of Holdfast."
    )]
    NewerPoint(u32),
    #[error("Cannot use the restore marks in {path}: {detail}. Check the directory of --marks.")]
    Marks { path: String, detail: String },
    #[error("The object {object} {damage}.")]
    Damaged { object: ObjectName, damage: Damage },
    #[error("{}", gap(*.first, *.last))]
    Gap { first: u64, last: u64 },
    /// A gap among the points that are older than `keep`, as after those that a hold keeps.
    #[error("{}", expired(*.first, *.last))]
    Expired { first: u64, last: u64 },
    #[error("{}", no_point(*.at, *.oldest))]
    NoPoint { at: Option<Timestamp>, oldest: Option<Timestamp> },
    /// The point that was asked for is lost. `earlier` selects the last point before the damage.
    #[error("The restore point cannot be read. {cause}{}", use_earlier(.cause, *.earlier))]
    PointLost { cause: Box<Error>, earlier: Option<Timestamp> },
    #[error(
        "The restore points around that time were dated by a wrong clock. Select the last one before \
         them with --at {earlier}, the first one after them with --at {later}, or one of them with \
         the time that `dagctl backup history` shows for it."
    )]
    Misdated { earlier: Timestamp, later: Timestamp },
    #[error("Restore point {point} has no mailbox {mailbox}. Choose a time at which it existed.")]
    UnknownMailbox { mailbox: MailboxRef, point: u64 },
    #[error(
        "Mailbox {mailbox} has no base at or before restore point {point}: its first backup was \
         not complete, or that base has expired. Choose a later time."
    )]
    Unprotected { mailbox: MailboxRef, point: u64 },
    #[error("Mailbox {0} was erased from the backup, so it is not read.")]
    Erased(MailboxId),
    #[error(
        "Mailbox {mailbox} cannot be read at restore point {point}. {cause} Choose a time before \
         the damage, or after the mailbox's next base."
    )]
    MailboxLost { mailbox: MailboxRef, point: u64, cause: Box<Error> },
    #[error("The saved rows do not have the digest that was recorded for them.")]
    WrongDigest,
    #[error("No saved object has the message body {}.", hex(.0))]
    UnknownBody(BodyDigest),
    /// A writer was given something that would make a wrong object.
    #[error("Cannot write the backup: {0}.")]
    Invalid(String),
}

impl Error {
    /// A stable code for programs and logs.
    pub fn code(&self) -> &'static str {
        match self {
            Self::Target(error) => error.kind.code(),
            Self::Settings { .. } => "BACKUP_SETTINGS_INVALID",
            Self::Key { .. } => "BACKUP_KEY_INVALID",
            Self::NoRepository { .. } => "REPOSITORY_MISSING",
            Self::Exists { .. } => "REPOSITORY_EXISTS",
            Self::WrongKey { .. } => "BACKUP_KEY_WRONG",
            Self::NewerFormat(_) => "REPOSITORY_TOO_NEW",
            Self::NewerPoint(_) => "POINT_TOO_NEW",
            Self::Marks { .. } => "RESTORE_MARKS_INVALID",
            Self::Damaged { damage, .. } => match damage {
                Damage::Missing => "OBJECT_MISSING",
                Damage::Truncated => "OBJECT_TRUNCATED",
                Damage::Corrupt(_) | Damage::Reported => "OBJECT_CORRUPT",
                Damage::Forged => "OBJECT_FORGED",
                Damage::Foreign => "OBJECT_FOREIGN",
                Damage::Unreadable(_) => "OBJECT_UNREADABLE",
            },
            Self::Gap { .. } | Self::Expired { .. } => "SEGMENTS_MISSING",
            Self::NoPoint { .. } => "NO_RESTORE_POINT",
            Self::Misdated { .. } => "POINTS_MISDATED",
            Self::PointLost { cause, .. } | Self::MailboxLost { cause, .. } => cause.code(),
            Self::UnknownMailbox { .. } => "MAILBOX_NOT_SAVED",
            Self::Unprotected { .. } => "MAILBOX_UNPROTECTED",
            Self::Erased(_) => "MAILBOX_ERASED",
            Self::WrongDigest => "ROWS_CORRUPT",
            Self::UnknownBody(_) => "BODY_MISSING",
            Self::Invalid(_) => "BACKUP_INPUT_INVALID",
        }
    }

    /// Whether stored data is missing or wrong, so that trying again will not help.
    pub fn is_damage(&self) -> bool {
        matches!(
            self,
            Self::Damaged { .. }
                | Self::Gap { .. }
                | Self::Expired { .. }
                | Self::PointLost { .. }
                | Self::MailboxLost { .. }
                | Self::WrongDigest
                | Self::UnknownBody(_)
        )
    }

    /// Whether the settings or the key must change.
    pub fn is_configuration(&self) -> bool {
        match self {
            Self::Target(error) => error.kind == backup_target::ErrorKind::Invalid,
            _ => matches!(self, Self::Settings { .. } | Self::Key { .. } | Self::WrongKey { .. }),
        }
    }

    /// The damaged object that caused this error, if there is one.
    pub fn object(&self) -> Option<ObjectName> {
        match self {
            Self::Damaged { object, .. } => Some(*object),
            Self::PointLost { cause, .. } | Self::MailboxLost { cause, .. } => cause.object(),
            _ => None,
        }
    }
}

/// The usual advice for a denial or a failure is about the whole target, which works.
fn unreadable(error: &backup_target::Error) -> String {
    let advice = match error.kind {
        backup_target::ErrorKind::Denied => {
            "Check the permissions and the encryption of this object"
        }
        kind if kind.is_transient() => "Check the disk or the server that stores it",
        kind => kind.advice().trim_end_matches('.'),
    };
    format!("{}. {advice}", error.detail.trim_end_matches('.'))
}

fn gap(first: u64, last: u64) -> String {
    match first == last {
        true => format!("Segment {first} is missing."),
        false => format!("Segments {first} to {last} are missing."),
    }
}

fn expired(first: u64, last: u64) -> String {
    match first == last {
        true => format!("Restore point {first} has expired."),
        false => format!("Restore points {first} to {last} have expired."),
    }
}

fn no_point(at: Option<Timestamp>, oldest: Option<Timestamp>) -> String {
    match at.zip(oldest) {
        Some((at, oldest)) => {
            format!("There is no restore point at or before {at}. The oldest is at {oldest}.")
        }
        None => "The repository has no restore point. Check that holdfast-backup is running, and \
                 that --trust-until is not too early."
            .to_owned(),
    }
}

fn use_earlier(cause: &Error, earlier: Option<Timestamp>) -> String {
    let what = if matches!(cause, Error::Expired { .. }) { "them" } else { "the damage" };
    earlier.map_or_else(String::new, |time| {
        format!(" The last point before {what} is selected by --at {time}.")
    })
}
