//! The lock test. Some servers accept every request about Object Lock and delete anyway, so only an attempt tells.

use std::time::Duration;

use bytes::Bytes;
use jiff::SignedDuration;
use rusty_s3::Method;

use super::{Request, S3, lock_request};
use crate::{Error, ErrorKind, Operation, Target, Version};

/// The prefix of the test objects, which readers ignore.
pub const LOCK_TESTS: &str = "lock-tests/";

const CONTENT: Bytes = Bytes::from_static(b"Holdfast tested the lock of this bucket.\n");
const BYPASS: &str = "x-amz-bypass-governance-retention";
/// While a default retention is not in effect yet, the test is repeated this often, after this many first pauses of a
/// retry. That is every 5 seconds for 3 minutes.
const REPETITIONS: u32 = 36;
const PAUSES: u32 = 25;

/// The result of the test.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// A new object cannot be destroyed for this long.
    Locked(Duration),
    /// The lock is absent or does not hold.
    NotLocked(Flaw),
}

/// Why a bucket is not locked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Flaw {
    /// A new object has no lock.
    #[error(
        "the server did not lock the test object: it has no Object Lock, or the bucket has no \
         default retention"
    )]
    NoRetention,
    /// A new object is locked in governance mode.
    #[error("the bucket locks objects in governance mode, which a privileged user can override")]
    Governance,
    /// The lock of the test object was shortened.
    #[error("the server let the lock of the test object be shortened")]
    Shortened,
    /// The test object was deleted or replaced in spite of its lock.
    #[error("the server reported a lock, but let the test object be destroyed")]
    Destroyed,
}

impl S3 {
    /// Runs [`Self::test_lock`] until new objects get the lock that the bucket is configured for, because a server may
    /// take minutes to apply a new default retention. It calls `waiting` before its first pause.
    pub async fn test_settled_lock(
        &self,
        id: &str,
        waiting: impl FnOnce(),
    ) -> Result<Verdict, Error> {
        // The verdict never depends on the configuration, so credentials that cannot read it only do not wait.
        let days = self.default_days().await.unwrap_or(0);
        let is_settled = |verdict| match verdict {
            Verdict::Locked(period) => (period.as_secs() + 43_200) / 86_400 >= days,
            Verdict::NotLocked(Flaw::NoRetention | Flaw::Governance) => days == 0,
            Verdict::NotLocked(Flaw::Shortened | Flaw::Destroyed) => true,
        };
        let (mut verdict, mut waiting) = (self.test_lock(id).await?, Some(waiting));
        for repetition in 1..=REPETITIONS {
            if is_settled(verdict) {
                break;
            }
            if let Some(waiting) = waiting.take() {
                waiting();
            }
            tokio::time::sleep(self.first_pause * PAUSES).await;
            verdict = self.test_lock(&format!("{id}-{repetition:02}")).await?;
        }
        Ok(verdict)
    }

    /// Stores an object as the agent would, and then tries to shorten its lock, to overwrite it, to hide it and to
    /// delete it. `id` makes its name unique. If the lock holds, two small versions remain.
    pub async fn test_lock(&self, id: &str) -> Result<Verdict, Error> {
        let name = format!("{LOCK_TESTS}{id}");
        self.put(&name, CONTENT).await?;
        let Some(stored) = self.intact(&name).await? else {
            let detail = "the server accepted the test object, but does not return it";
            return Err(Error::new(
                ErrorKind::BadResponse,
                Operation::Get,
                &self.location,
                &name,
                detail,
            ));
        };
        let verdict = self.challenge(&stored).await?;
        for version in self.list(&name, None).await? {
            // What is locked stays.
            let _ = self.delete(&version.name, &version.id).await;
        }
        Ok(verdict)
    }

    /// The oldest version of the test object, if it has the original content.
    async fn intact(&self, name: &str) -> Result<Option<Version>, Error> {
        let Some(version) = crate::find(self, name).await? else { return Ok(None) };
        match self.get(name, &version.id, None).await {
            Err(error) if error.kind == ErrorKind::NotFound => Ok(None),
            content => Ok((content? == CONTENT).then_some(version)),
        }
    }

    async fn challenge(&self, stored: &Version) -> Result<Verdict, Error> {
        let Version { name, id, received, .. } = stored;
        let lock = match self.retention(name, id).await?.filter(|lock| lock.until > *received) {
            None => return Ok(Verdict::NotLocked(Flaw::NoRetention)),
            Some(lock) if !lock.is_compliance => return Ok(Verdict::NotLocked(Flaw::Governance)),
            Some(lock) => lock,
        };
        let period = lock.until.duration_since(*received);

        // The status of an attempt proves nothing either way; what remains afterwards does.
        let sooner = lock.until - (period / 2).min(SignedDuration::from_hours(1));
        let shorten = lock_request(name, id, sooner).header(BYPASS, "true");
        self.call(Operation::Retain, name, self.exchange(&shorten)).await?;
        if self.retention(name, id).await?.is_none_or(|now| now.until < lock.until) {
            return Ok(Verdict::NotLocked(Flaw::Shortened));
        }
        for attempt in [
            Request::object(Method::Put, name, &Default::default()).body("overwritten\n"),
            Request::object(Method::Delete, name, &Default::default()),
            Request::object(Method::Delete, name, id),
            Request::object(Method::Delete, name, id).header(BYPASS, "true"),
        ] {
            self.call(Operation::Delete, name, self.exchange(&attempt)).await?;
        }
        Ok(match self.intact(name).await? {
            Some(_) => Verdict::Locked(period.unsigned_abs()),
            None => Verdict::NotLocked(Flaw::Destroyed),
        })
    }
}
