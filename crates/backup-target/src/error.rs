//! Why a call to a target failed, in words for an operator.

use std::fmt;

/// A call to a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Operation {
    /// Checking the settings, and reading the files that they refer to.
    Open,
    /// [`Target::put`](crate::Target::put).
    Put,
    /// [`Target::get`](crate::Target::get).
    Get,
    /// [`Target::list`](crate::Target::list).
    List,
    /// [`Target::delete`](crate::Target::delete).
    Delete,
    /// [`Target::retention`](crate::Target::retention).
    Retention,
    /// [`Target::retain`](crate::Target::retain).
    Retain,
    /// [`Target::now`](crate::Target::now).
    Now,
    /// Creating a bucket or changing its configuration.
    Configure,
}

impl Operation {
    fn verb(self) -> &'static str {
        match self {
            Self::Open => "open",
            Self::Put => "write",
            Self::Get => "read",
            Self::List => "list",
            Self::Delete => "delete",
            Self::Retention => "read the lock of",
            Self::Retain => "extend the lock of",
            Self::Now => "read the clock of",
            Self::Configure => "configure",
        }
    }
}

/// The cause of an [`Error`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The settings, the credentials file or an object's name are invalid.
    Invalid,
    /// The bucket or the directory does not exist, or the directory is not mounted.
    NoRepository,
    /// The object or its version does not exist.
    NotFound,
    /// The credentials are wrong or do not permit the call.
    Denied,
    /// The version is in an archive storage class, from which it must be retrieved before it can be read.
    Archived,
    /// The version is locked.
    Locked,
    /// The target has no space, or its quota is used up.
    Full,
    /// The target cannot be reached, or it failed.
    Unavailable,
    /// The target did not respond in time.
    TimedOut,
    /// The server rejected the request because this machine's clock differs from its own.
    ClockSkew,
    /// The target does not implement the call.
    Unsupported,
    /// The response is not what the protocol prescribes, or is too large.
    BadResponse,
}

impl ErrorKind {
    /// A stable code for programs and logs.
    pub fn code(self) -> &'static str {
        match self {
            Self::Invalid => "TARGET_INVALID",
            Self::NoRepository => "TARGET_MISSING",
            Self::NotFound => "OBJECT_MISSING",
            Self::Denied => "TARGET_DENIED",
            Self::Archived => "OBJECT_ARCHIVED",
            Self::Locked => "OBJECT_LOCKED",
            Self::Full => "TARGET_FULL",
            Self::Unavailable => "TARGET_UNAVAILABLE",
            Self::TimedOut => "TARGET_TIMED_OUT",
            Self::ClockSkew => "TARGET_CLOCK_SKEW",
            Self::Unsupported => "TARGET_UNSUPPORTED",
            Self::BadResponse => "TARGET_BAD_RESPONSE",
        }
    }

    /// What an operator can do about it.
    pub fn advice(self) -> &'static str {
        match self {
            Self::Invalid => "Correct the repository's settings.",
            Self::NoRepository => {
                "Check the repository's location, and that its file system is mounted."
            }
            Self::NotFound => "Check that no lifecycle rule or other program deletes objects.",
            Self::Denied => "Check the credentials and their permissions.",
            Self::Archived => {
                "Retrieve this version from its archive storage class with the provider's tools, \
                 and remove the lifecycle or tiering rule that moved it there."
            }
            Self::Locked => "It can be deleted when its lock has expired.",
            Self::Full => "Add space to the target or raise its quota.",
            Self::Unavailable | Self::TimedOut => "Check the target and the connection to it.",
            Self::ClockSkew => "Synchronise the clocks of this machine and the server.",
            Self::Unsupported => "Use a bucket with versioning and Object Lock.",
            Self::BadResponse => {
                "If the server sent an error code, look it up in the server's manual. Otherwise, \
                 check that the endpoint is the address of an S3 API."
            }
        }
    }

    /// Whether the same call may succeed later without a change to the settings.
    pub fn is_transient(self) -> bool {
        matches!(self, Self::Full | Self::Unavailable | Self::TimedOut)
    }
}

/// A failed call. Its text names the object, the cause and the next step, and never contains a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{} {}", self.summary(), self.kind.advice())]
pub struct Error {
    /// The cause.
    pub kind: ErrorKind,
    /// The call.
    pub operation: Operation,
    /// The target's location, followed by the object's name if the call has one.
    pub subject: String,
    /// What the server or the operating system reported.
    pub detail: String,
}

impl Error {
    /// An error of a call for the object `name`, which may be empty, at `location`.
    pub fn new(
        kind: ErrorKind,
        operation: Operation,
        location: &str,
        name: &str,
        detail: impl fmt::Display,
    ) -> Self {
        let subject = match name {
            "" => location.to_owned(),
            name => format!("{}/{name}", location.trim_end_matches('/')),
        };
        Self { kind, operation, subject, detail: detail.to_string() }
    }

    /// What failed and why, without the advice.
    pub fn summary(&self) -> String {
        let detail = self.detail.trim_end_matches('.');
        format!("Cannot {} {}: {detail}.", self.operation.verb(), self.subject)
    }
}

/// A failure that does not yet name its call and object.
#[derive(Debug)]
pub(crate) struct Cause {
    pub kind: ErrorKind,
    pub detail: String,
}

impl Cause {
    pub fn new(kind: ErrorKind, detail: impl fmt::Display) -> Self {
        Self { kind, detail: detail.to_string() }
    }

    pub fn of(self, operation: Operation, location: &str, name: &str) -> Error {
        Error::new(self.kind, operation, location, name, self.detail)
    }
}
