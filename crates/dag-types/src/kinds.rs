//! Declares how each kind of stored data takes each path that interprets it.
//!
//! [`kinds!`](crate::kinds!) lists the tables of the mailbox databases, their properties, and the tables of the
//! directory. No column has a default, and the paths match on the generated enums without a wildcard. A new kind
//! therefore does not compile until each path has decided what happens to it.
//!
//! Seeds, snapshots and erasure work on whole copies, and need no declaration.

use crate::DagVersion;

#[doc(hidden)]
pub use prost;

/// What the paths do with one kind of data. Each text is part of the manual.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Declaration {
    /// The byte that identifies the kind in a key.
    pub byte: u8,
    /// What the manual calls it.
    pub name: &'static str,
    /// The form of its keys, after the table's byte.
    pub key: Key,
    /// The first DAG version that writes it.
    pub since: DagVersion,
    /// When it is removed without a request.
    pub expiry: Expiry,
    /// What the merge after a site loss does.
    pub merge: Merge,
    /// What the restore of a whole mailbox or DAG from the backup does.
    pub restore: Restore,
    /// What an export does.
    pub export: Export,
    /// Whose changes are recorded.
    pub audit: Audit,
}

/// The form of a key. Moves, backups and purges find the rows of a mailbox by the ID at the start of their keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// A mailbox ID and so many bytes.
    Mailbox(usize),
    /// A mailbox ID, so many bytes, and text that is not empty.
    MailboxAndText(usize),
    /// The row belongs to no single mailbox.
    Shared,
}

/// When a row is removed without a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Expiry {
    /// It stays as long as its owner.
    Never,
    /// It is removed at the stated time, also after a move or a restore.
    After(&'static str),
}

/// What happens to a change that only a lost site had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Merge {
    /// It is applied, unless the serving site has made a later change of the same value.
    LaterWins,
    /// The stated rule decides.
    Own(&'static str),
    /// It follows from other kinds.
    Derived,
    /// It is not applied, for the stated reason.
    Dropped(&'static str),
}

/// What a restore from the backup makes of it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restore {
    /// It returns as it was at the restore point.
    AsSaved,
    /// It is saved, and the stated rule decides.
    Own(&'static str),
    /// It follows from other kinds.
    Derived,
    /// It is not saved, for the stated reason.
    Dropped(&'static str),
}

/// Where an export has it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Export {
    /// In the manifest of the mailbox.
    Manifest,
    /// In the stated place.
    Own(&'static str),
    /// It follows from other kinds.
    Derived,
    /// Nowhere, for the stated reason.
    Omitted(&'static str),
}

/// Whose changes are recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Audit {
    /// Nobody changes it directly.
    Internal,
    /// The audit log records what staff change.
    Staff,
    /// The trace also records what users change.
    Everybody,
}

/// Which kinds a generated list has.
#[doc(hidden)]
#[derive(Debug, Clone, Copy)]
pub enum Selection {
    All,
    OfMailboxes,
    Saved,
}

impl Selection {
    const fn has(self, kind: &Declaration) -> bool {
        match self {
            Self::All => true,
            Self::OfMailboxes => !matches!(kind.key, Key::Shared),
            Self::Saved => matches!(kind.restore, Restore::AsSaved | Restore::Own(_)),
        }
    }

    pub const fn count(self, all: &[Declaration]) -> usize {
        let (mut at, mut count) = (0, 0);
        while at < all.len() {
            count += self.has(&all[at]) as usize;
            at += 1;
        }
        count
    }

    pub const fn bytes<const N: usize>(self, all: &[Declaration]) -> [u8; N] {
        let (mut at, mut count, mut bytes) = (0, 0, [0; N]);
        while at < all.len() {
            assert!(at == 0 || all[at - 1].byte < all[at].byte, "kinds are declared in key order");
            if self.has(&all[at]) {
                bytes[count] = all[at].byte;
                count += 1;
            }
            at += 1;
        }
        bytes
    }
}

/// Generates an enum of kinds with a [`Declaration`] for each, and the lists that the paths iterate over.
/// `as NAME` also defines the kind's byte as a constant.
#[macro_export]
macro_rules! kinds {
    ($(#[$about:meta])* pub enum $kinds:ident {$(
        $kind:ident $(as $constant:ident)? = $byte:literal, $name:literal {
            key: $key:expr, record: $record:ty, since: $since:literal, expiry: $expiry:expr,
            merge: $merge:expr, restore: $restore:expr, export: $export:expr, audit: $audit:expr,
        }
    )*}) => {
        $(#[$about])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum $kinds {
            $(#[doc = $name] $kind = $byte,)*
        }

        $($(#[doc = $name] pub const $constant: u8 = $byte;)?)*

        const _: () = {
            use $crate::kinds::{Audit, Declaration, Expiry, Export, Key, Merge, Restore, Selection};

            const DECLARED: &[Declaration] = &[$($kinds::$kind.declaration()),*];

            impl $kinds {
                /// Every kind, in the order of their bytes.
                pub const ALL: [Self; DECLARED.len()] = [$(Self::$kind),*];
                /// Their bytes.
                pub const BYTES: [u8; DECLARED.len()] = Selection::All.bytes(DECLARED);
                /// The bytes of the kinds whose keys begin with a mailbox ID.
                pub const OF_MAILBOXES: [u8; Selection::OfMailboxes.count(DECLARED)] =
                    Selection::OfMailboxes.bytes(DECLARED);
                /// The bytes of the kinds that a backup saves.
                pub const SAVED: [u8; Selection::Saved.count(DECLARED)] =
                    Selection::Saved.bytes(DECLARED);

                /// The kind with this byte, unless only a later version has it.
                pub const fn of(byte: u8) -> Option<Self> {
                    match byte {
                        $($byte => Some(Self::$kind),)*
                        _ => None,
                    }
                }

                /// What each path does with this kind.
                pub const fn declaration(self) -> Declaration {
                    match self {$(
                        Self::$kind => Declaration {
                            byte: $byte,
                            name: $name,
                            key: $key,
                            since: $crate::DagVersion($since),
                            expiry: $expiry,
                            merge: $merge,
                            restore: $restore,
                            export: $export,
                            audit: $audit,
                        },
                    )*}
                }

                /// Verifies that a value decodes as a record of this kind.
                pub fn check(self, value: &[u8]) -> Result<(), $crate::kinds::prost::DecodeError> {
                    match self {$(
                        Self::$kind => {
                            <$record as $crate::kinds::prost::Message>::decode(value).map(drop)
                        }
                    )*}
                }
            }
        };
    };
}
