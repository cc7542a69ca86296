//! The DAG's version: what all of its nodes can read.
//!
//! A new release brings new kinds and fields of commands, records, frames and files. A node that does not know one
//! would skip it or stop, so nothing new is written before the DAG's version has been raised, which happens only when
//! every node can read the new version. Until then, the older release can be reinstalled.
//!
//! Versions 1 to 4 belong to the releases 0.1 to 0.4 and are frozen, so a new command, field, rule or format belongs
//! to version 5. `chaos-tests/recorded` fails when a command of a frozen version writes other rows.

use core::fmt;

/// A version of the whole DAG.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DagVersion(pub u32);

impl DagVersion {
    /// The lowest version at which this release serves mail. An older DAG is raised to it.
    pub const SERVING: Self = Self(4);

    /// The raise to this version gives a retention period to the mailboxes that have never had one.
    pub const RETENTION_FOR_ALL: Self = Self(5);
    /// The spool keeps the shadows of queued mail, and the outbox renews its leases.
    pub const SPOOL: Self = Self(5);
    /// A merge applies the revocations and blocks that only a lost site had.
    pub const MERGED_REVOCATIONS: Self = Self(5);
    /// Responses wait for the other site, unless the control log records that their database runs alone.
    pub const PAIRING: Self = Self(5);
    /// New mail is acknowledged only from two disks, and the lost entries of a replaced log are merged.
    pub const TWO_DISKS: Self = Self(5);
    /// A merge's report names the messages that both sites have changed.
    pub const NAMED_CONFLICTS: Self = Self(5);
    /// The directory's index of shares has the rights on each folder.
    pub const RECORDED_RIGHTS: Self = Self(5);
    /// The directory has sending limits and DKIM keys.
    pub const SENDING: Self = Self(5);

    /// The version that a stored number stands for; 0 is the first.
    pub fn of(stored: u32) -> Self {
        Self(stored.max(Self::FIRST.0))
    }
}

/// The versions with which the rules of stored log entries have changed. `make lint` permits them only in the state
/// machines, in the readers of stored data, and in the upgrade modules.
impl DagVersion {
    /// The version of a DAG or a data directory that records none.
    pub const FIRST: Self = Self(1);

    /// A site can be declared lost.
    pub const SITES_CHANGE: Self = Self(2);
    /// The witness can vote in databases.
    pub const WITNESS_VOTES: Self = Self(2);

    /// Single nodes can be recorded as lost, so that a minority of a site can serve.
    pub const LOST_NODES: Self = Self(3);
    /// A database can continue from a copy of an earlier generation.
    pub const OLD_COPIES_SERVE: Self = Self(3);
    /// A new DAG has a default retention period.
    pub const DEFAULT_RETENTION: Self = Self(3);
    /// The role `backup` can be granted.
    pub const BACKUP: Self = Self(3);
    /// The role `delegate` can be granted.
    pub const DELEGATES: Self = Self(3);
    /// The control log keeps the reports of rehearsals.
    pub const REHEARSALS: Self = Self(3);
    /// The directory has accounts, domains and forwards, and the role `login` can be granted.
    pub const ACCOUNTS: Self = Self(3);

    /// A database can be fenced before its mailboxes are restored elsewhere.
    pub const FENCES: Self = Self(4);
    /// A failed copy of the control group can be replaced in the same data directory.
    pub const CONTROL_COPIES_REBUILD: Self = Self(4);
    /// A database can continue from what is readable of a failed copy.
    pub const SALVAGE: Self = Self(4);
    /// Changes of settings, rights, folders and addresses have stamps.
    pub const PROPERTIES: Self = Self(4);
    /// Sites can be added and removed, and the timeouts can change.
    pub const GROWTH: Self = Self(4);
    /// The role `recoverer` can be granted, and past losses are kept.
    pub const SUPPORT: Self = Self(4);
}

impl fmt::Display for DagVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The versions of DAGs that a program can be a node of.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReadableVersions {
    /// The oldest.
    pub oldest: DagVersion,
    /// The newest.
    pub newest: DagVersion,
}

impl ReadableVersions {
    /// Those of this program.
    pub const OURS: Self = Self { oldest: DagVersion::FIRST, newest: DagVersion(5) };

    /// Whether a DAG of this version can be read.
    pub fn includes(&self, version: DagVersion) -> bool {
        (self.oldest..=self.newest).contains(&version)
    }
}

impl Default for ReadableVersions {
    /// Of a program that does not say.
    fn default() -> Self {
        Self { oldest: DagVersion::FIRST, newest: DagVersion::FIRST }
    }
}

impl fmt::Display for ReadableVersions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.oldest == self.newest {
            true => write!(f, "version {}", self.newest),
            false => write!(f, "versions {} to {}", self.oldest, self.newest),
        }
    }
}
