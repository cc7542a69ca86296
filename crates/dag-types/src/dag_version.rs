//! The DAG's version: what all of its nodes can read.
//!
//! Commands, orders, records, frames and files get new kinds and fields with a new program. A node that does
//! not know one would pass over it or stop, so nothing new is written before the DAG's version was raised, and
//! that happens only when every node reads the new one. Until then the older program can be put back.
//!
//! | version | what came with it |
//! | --- | --- |
//! | 1 | the release 0.1 |
//! | 2 | mailbox commands up to version 8: mailboxes are deleted, moved and get other addresses, folders take over numbers; databases are removed and restored; hooks wait for health codes; sites are activated, and their old copies merged; body files, rounds, a witness that votes in databases; grants, and an audit with roles |
//! | 3 | single nodes are recorded as lost; a database goes on from an old copy; counters jump above those of abandoned branches, and the merge takes over permanent expunges; a database's time is corrected; probe mailboxes; the role `delegate`; accounts, domains and forwards |
//! | 4 | gaps in the place of lost bodies, and bodies that are put back; failed control copies are rebuilt; databases are salvaged and fenced; properties, and a merge that carries settings, rights, addresses and purges; sites that are added and removed, changed timeouts, alias domains and a default quota; the role `recoverer`, and past losses |
//!
//! These are released and frozen, so a new command, field, rule or format belongs to version 5.
//! `chaos-tests/recorded` fails when a command of theirs writes other rows, and the `upgrade` test when a node
//! writes something before the raise that the last release cannot open.

use core::fmt;

/// A version of the whole DAG.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DagVersion(pub u32);

impl DagVersion {
    /// The lowest version at which this release serves mail. An older DAG is raised to it.
    pub const SERVING: Self = Self(4);

    /// Of a DAG, a node or a disk that says nothing of it.
    pub const FIRST: Self = Self(1);
    /// From this one on whole mailboxes and databases change.
    pub const MAILBOXES_CHANGE: Self = Self(2);
    /// From this one on hooks may wait for health codes and sites.
    pub const MORE_HOOKS: Self = Self(2);
    /// From this one on a site may be given up for another.
    pub const SITES_CHANGE: Self = Self(2);
    /// From this one on bodies may lie in body files.
    pub const BODY_FILES: Self = Self(2);
    /// From this one on an entry may hold a round of commands.
    pub const ROUNDS: Self = Self(2);

    /// From this one on the witness may vote in databases.
    pub const WITNESS_VOTES: Self = Self(2);
    /// From this one on the control log has grants, and its audit has roles and what nodes tell.
    pub const ACCESS: Self = Self(2);

    /// From this one on single nodes may be recorded as lost, so that a minority of a site can serve.
    pub const LOST_NODES: Self = Self(3);

    /// From this one on a database may go on from a copy of an earlier generation.
    pub const OLD_COPIES_SERVE: Self = Self(3);

    /// The first version with a default retention period for new mailboxes.
    pub const DEFAULT_RETENTION: Self = Self(3);
    /// Message bodies are compressed.
    pub const COMPRESSION: Self = Self(3);
    /// A copy whose entries were purged from the log asks only for the rows that it lacks.
    pub const CATCH_UP_BY_DIFFERENCE: Self = Self(3);
    /// The role `backup` can be granted, and the control log records the reports of backups.
    pub const BACKUP: Self = Self(3);
    /// The role `delegate` can be granted. An older node would ignore the person that a delegate names.
    pub const DELEGATES: Self = Self(3);
    /// Differences between machines can be accepted, and nodes keep inventories on disk.
    pub const DRIFT: Self = Self(3);
    /// The directory records which databases a mailbox has left, and when.
    pub const FORMER_HOMES: Self = Self(3);
    /// Sites can be rehearsed, and the control log keeps the reports.
    pub const REHEARSALS: Self = Self(3);
    /// Junk and Trash can be emptied by age.
    pub const AUTOEXPUNGE: Self = Self(3);

    /// The directory has accounts, domains and forwards, and the role `login` can be granted.
    pub const ACCOUNTS: Self = Self(3);

    /// A [gap](crate::gap) can stand in the place of a body.
    pub const GAPS: Self = Self(4);
    /// A database is fenced before its mailboxes are restored elsewhere.
    pub const FENCES: Self = Self(4);
    /// A failed copy of the control group is replaced by a new one in the same data directory.
    pub const CONTROL_COPIES_REBUILD: Self = Self(4);
    /// A database can go on from what is readable of a failed copy.
    pub const SALVAGE: Self = Self(4);
    /// The control log keeps what drills and verifications have found, until the backup agent has repaired it.
    pub const BACKUP_FINDINGS: Self = Self(4);

    /// Changes of settings, rights, folders and addresses have stamps, and the merge carries them.
    pub const PROPERTIES: Self = Self(4);

    /// Sites are added and removed, the timeouts change, and there are alias domains and a default quota.
    pub const GROWTH: Self = Self(4);

    /// The role `recoverer` can be granted, past losses are kept, and nodes record when they did not run.
    pub const SUPPORT: Self = Self(4);

    /// As it is stored: 0 says nothing.
    pub fn of(stored: u32) -> Self {
        Self(stored.max(Self::FIRST.0))
    }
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
    pub const OURS: Self = Self { oldest: DagVersion::FIRST, newest: DagVersion(4) };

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
