//! The format of a backup repository, with its writers and its reader. `docs/reference/backup-format.md` describes the objects.
//!
//! | To | Use |
//! | --- | --- |
//! | configure | [`Settings`], [`Key`] |
//! | create or open | [`Repository::create`], [`Repository::open`], [`Repository::refresh`] |
//! | write | [`SegmentWriter`], [`BodyWriter`], [`BaseWriter`], [`DagWriter`], then [`Repository::put`] |
//! | merge segments | [`Repository::due_rollups`], [`Repository::write_rollup`] |
//! | choose a point | [`Repository::points`], [`Repository::resolve`], [`Repository::point`] |
//! | read a mailbox | [`Repository::mailbox`], [`Repository::bodies`], [`Repository::highest_counters`] |
//! | follow a mailbox | [`Repository::history`], [`Repository::advance`] |
//! | rebuild a mirror | [`Repository::scan_mailbox`], [`Repository::changes`] |
//! | record a decision | [`Repository::write_mark`], [`Repository::marks`] |
//! | retain or delete | [`Repository::objects`], [`Repository::needs`], [`Repository::delete`] |
//! | check | [`Repository::survey`], [`Repository::protection`], [`Repository::problems`], [`Repository::recheck`] |
//! | pass on what a check found | [`Repository::sum_up_findings`], [`Repository::recall_findings`] |
//!
//! Writers do no IO. They return [`Sealed`] objects, which must be uploaded in the order in which they are returned.
//!
//! The reader returns only what it has verified: an index against the MAC in its name, a member against the hash in
//! the index, a mailbox's rows against their digest, and a body against its hash. When an object is damaged, it uses
//! another that has the same data, and reports the damage in [`Repository::problems`].

#![forbid(unsafe_code)]

mod archive;
mod config;
mod entry;
mod error;
mod findings;
mod index;
mod key;
mod mark;
mod mark_directory;
mod name;
mod repository;
mod settings;
#[cfg(test)]
mod tests;
mod text;
mod wire;
mod write;

pub use crate::config::{Config, FORMAT};
pub use crate::entry::{DatabaseState, MailboxEntry, MailboxRef, PointHeader};
pub use crate::error::{Damage, Error};
pub use crate::findings::{ExpiryBounds, FailedMailbox, Findings};
pub use crate::key::Key;
pub use crate::mark::{Erasure, Hold, HoldContents, Mark, Marks, Restore, Scope};
pub use crate::mark_directory::MarkDirectory;
pub use crate::name::{HEAD, Kind, MarkKind, ObjectName};
pub use crate::repository::{
    Body, Changes, Highest, History, Needs, Object, Point, PointInfo, Problem, Protection,
    ROLLUP_SPANS, Repository, RowChange, SavedBodies, SavedMailbox, Scanned, Step, TIMES_PREFIX,
};
pub use crate::settings::{LOCK_MARGIN, Settings, Tls};
pub use crate::text::{millis, timestamp};
pub use crate::write::{
    BaseWriter, BodyLocation, BodyWriter, DagWriter, OBJECT_BYTES, Sealed, SegmentWriter,
};
