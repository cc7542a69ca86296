//! The states of a database copy, by Exchange's own names.

use core::fmt;

/// What a database copy is doing, in the words of `Get-MailboxDatabaseCopyStatus`. It is also the Rust type of
/// `holdfast.admin.v1.CopyStatus`, whose numbers it has.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum CopyStatus {
    /// The status is missing, or this program does not know it.
    Unspecified = 0,
    /// The active copy, and it serves clients.
    Mounted = 1,
    /// The active copy, and it serves nobody.
    Dismounted = 2,
    /// The active copy is about to serve.
    Mounting = 3,
    /// The active copy is about to stop serving.
    Dismounting = 4,
    /// A passive copy that receives and applies the log.
    Healthy = 5,
    /// It just started and does not know yet how it stands.
    Initializing = 6,
    /// It compares its log with the active copy's, or catches up.
    Resynchronizing = 7,
    /// It is being filled from another copy.
    Seeding = 8,
    /// Another copy is being filled from it.
    SeedingSource = 9,
    /// An operator stopped its log.
    Suspended = 10,
    /// A fault stopped it; it counts for nothing until it is reseeded.
    Failed = 11,
    /// A fault stopped it, and an operator holds it.
    FailedAndSuspended = 12,
    /// Healthy, but cut off from the active copy.
    DisconnectedAndHealthy = 13,
    /// It was catching up when it was cut off.
    DisconnectedAndResynchronizing = 14,
    /// Its node does not answer.
    ServiceDown = 15,
}

impl CopyStatus {
    /// Whether the copy serves or is up to date, and therefore needs no attention.
    pub fn is_well(self) -> bool {
        matches!(self, Self::Mounted | Self::Healthy | Self::SeedingSource)
    }

    /// Whether a fault has stopped the copy.
    pub fn is_failed(self) -> bool {
        matches!(self, Self::Failed | Self::FailedAndSuspended)
    }
}

impl fmt::Display for CopyStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unspecified => f.write_str("Unknown"),
            known => fmt::Debug::fmt(known, f),
        }
    }
}
