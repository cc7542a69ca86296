//! Where the objects of a backup repository are stored.
//!
//! A [`Target`] stores named byte strings and knows nothing about their content. There are three:
//!
//! | Target | Versions | Lock |
//! | --- | --- | --- |
//! | [`Directory`] | The first `put` of a name wins | None |
//! | [`S3`] | Every `put` adds one | The bucket's default retention |
//! | [`Memory`], for tests | Every `put` adds one | Optional |
//!
//! A lock protects a version, not a name: a locked object can still be overwritten or hidden by a delete marker.
//! Readers therefore use the **oldest** version of each name, which [`oldest`] selects from a listing.

#![forbid(unsafe_code)]

mod directory;
mod error;
mod memory;
mod name;
mod patient;
pub mod s3;
mod settings;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::ops::Range;

use bytes::Bytes;
use futures::future::BoxFuture;
use jiff::Timestamp;

pub use crate::directory::Directory;
pub use crate::error::{Error, ErrorKind, Operation};
pub use crate::memory::{Fault, Memory};
pub use crate::patient::{Patient, Wait};
pub use crate::s3::S3;
pub use crate::settings::{Location, Settings};

/// The name of the object that every repository has, and that is written first.
pub const CONFIG: &str = "config";

/// The largest response that [`Target::get`] accepts. It bounds the memory that a forged object can take.
pub const MAX_READ: u64 = 1 << 30;

/// The result of a call to a [`Target`].
pub type Reply<'a, T> = BoxFuture<'a, Result<T, Error>>;

/// Identifies one version of an object. It is empty on a target without versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct VersionId(pub String);

/// One version of an object, as a listing shows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    /// The object's name within the repository, such as `segments/2027-02-08/17-ab12`.
    pub name: String,
    /// Which version of that name it is.
    pub id: VersionId,
    /// Its length in bytes.
    pub size: u64,
    /// When the server received it, by the server's clock. S3 rounds this down to a second.
    pub received: Timestamp,
    /// Whether it is a delete marker, which has no content.
    pub is_delete_marker: bool,
}

/// The lock on one version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// The version cannot be deleted before this time.
    pub until: Timestamp,
    /// Whether the lock binds everybody. In the other mode, governance, a privileged user can remove it.
    pub is_compliance: bool,
}

/// A store of objects. Every call has a deadline, and transient failures have been retried a few times.
///
/// A name consists of parts separated by `/`. A part consists of ASCII letters, digits and `-_.=@+`, and does not
/// start with a dot.
pub trait Target: Debug + Send + Sync {
    /// Where it is, for messages: a path, or `s3://BUCKET/PREFIX`. It contains no secret.
    fn location(&self) -> &str;

    /// If this target is [`Patient`], the one whose calls it repeats.
    fn without_waiting(&self) -> Option<&dyn Target> {
        None
    }

    /// Stores an object durably and atomically. If the name exists, its oldest version stays as it is and the call
    /// succeeds, so a retry is safe. After an error, the object may or may not have been stored.
    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()>;

    /// Reads a version, or a range of it. A range is cut off at the end of the object, so the result is shorter than
    /// the range only if the object is; it is empty if the range starts at or after the end.
    fn get<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
        range: Option<Range<u64>>,
    ) -> Reply<'a, Bytes>;

    /// Lists every version and delete marker whose name starts with `prefix` and sorts after `after`. The result is
    /// sorted by name, and the versions of a name from the oldest to the newest.
    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> Reply<'a, Vec<Version>>;

    /// Deletes a version or a delete marker permanently. It succeeds if there is none, and fails with
    /// [`ErrorKind::Locked`] while the version is locked.
    fn delete<'a>(&'a self, name: &'a str, version: &'a VersionId) -> Reply<'a, ()>;

    /// The lock of a version, which may have expired. It is `None` if the version never had one.
    fn retention<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
    ) -> Reply<'a, Option<Retention>>;

    /// Locks a version in compliance mode until at least this time. It never shortens a lock. A target without locks
    /// fails with [`ErrorKind::Unsupported`].
    fn retain<'a>(
        &'a self,
        name: &'a str,
        version: &'a VersionId,
        until: Timestamp,
    ) -> Reply<'a, ()>;

    /// Whether this kind of target can have locks. Only a test shows whether they hold.
    fn can_lock(&self) -> bool {
        true
    }

    /// The time by the clock that sets [`Version::received`] and ends locks. S3 rounds it down to a second.
    fn now(&self) -> Reply<'_, Timestamp>;
}

/// Reduces a listing to the oldest version of each name. Delete markers are skipped.
pub fn oldest(mut listing: Vec<Version>) -> Vec<Version> {
    listing.retain(|version| !version.is_delete_marker);
    listing.dedup_by(|later, earlier| later.name == earlier.name);
    listing
}

/// Finds the oldest version of one object.
pub async fn find(target: &dyn Target, name: &str) -> Result<Option<Version>, Error> {
    let listing = oldest(target.list(name, None).await?);
    Ok(listing.into_iter().find(|version| version.name == name))
}

/// The part of `range` that an object of this size has.
fn within(range: Option<Range<u64>>, size: u64) -> Range<u64> {
    let range = range.unwrap_or(0..size);
    let end = range.end.min(size);
    range.start.min(end)..end
}
