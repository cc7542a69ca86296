//! Records the result of a lock test, and locks what was written before the target had its lock.

use std::time::Duration;

use backup_target::{CONFIG, ErrorKind, Version};
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use jiff::Timestamp;

use super::{Repository, loading};
use crate::{Config, Error, Kind};

/// How many locks are extended concurrently.
const EXTENSIONS: usize = 32;

impl Repository {
    /// Reads [`Self::config`] again, which shows the lock tests since the repository was opened.
    pub async fn current_config(&self) -> Result<Config, Error> {
        loading::read_config(&*self.shared.target, &self.sealer.key).await
    }

    /// Records that the target locks a new object for this many seconds, or with 0 that it has no lock. It writes
    /// nothing if that is already recorded.
    pub async fn record_lock(&self, seconds: u64) -> Result<(), Error> {
        let config = self.current_config().await?;
        if config.lock_seconds != seconds {
            let name = config.lock_result(&self.sealer.key, config.lock_test + 1, seconds);
            let content = Bytes::from_static(b"The name is the result of a lock test.\n");
            self.shared.target.put(&name, content).await?;
        }
        Ok(())
    }

    /// Locks what is needed forever until this time: `config`, the latest result of a lock test, the marks and
    /// their latest receipt.
    pub async fn lock_records(&self, until: Timestamp) -> Result<(), Error> {
        let (target, config) = (&self.shared.target, self.current_config().await?);
        let result = config.lock_result(&self.sealer.key, config.lock_test, config.lock_seconds);
        let receipt = config.receipt(&self.sealer.key, config.last_receipt);
        for Version { name, id, .. } in backup_target::oldest(target.list(CONFIG, None).await?) {
            if name == CONFIG || name == result || name == receipt {
                target.retain(&name, &id, until).await?;
            }
        }
        for mark in self.objects(|name| matches!(name.kind, Kind::Mark { .. })) {
            target.retain(&mark.name.to_string(), &mark.version, until).await?;
        }
        Ok(())
    }

    /// Gives every object the lock that it would have if the target had always locked new objects for this period.
    /// It shortens no lock, and is safe to repeat.
    pub async fn lock_existing(&self, period: Duration) -> Result<(), Error> {
        self.reload().await?;
        let (target, now) = (&self.shared.target, self.shared.target.now().await?);
        let end = |start: Timestamp| start.checked_add(period).unwrap_or(Timestamp::MAX);
        self.lock_records(end(now)).await?;
        let mut objects = self.objects(|_| true);
        // A server rejects a time that has passed when the request arrives.
        objects.retain(|object| end(object.received).duration_since(now).as_hours() > 0);
        let extend = |object: super::Object| async move {
            let until = end(object.received.min(now));
            target.retain(&object.name.to_string(), &object.version, until).await
        };
        let mut results = stream::iter(objects).map(extend).buffer_unordered(EXTENSIONS).boxed();
        while let Some(result) = results.next().await {
            match result {
                // The agent has expired it meanwhile.
                Err(error) if error.kind == ErrorKind::NotFound => {}
                result => result?,
            }
        }
        Ok(())
    }
}
