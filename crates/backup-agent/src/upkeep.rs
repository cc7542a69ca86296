//! The work beside the rounds. None of it delays a restore point.
//!
//! | Module | Job |
//! | --- | --- |
//! | [`schedule`], [`base`] | which mailbox is next; its verification and its base |
//! | [`damage`] | what is missing or corrupt |
//! | [`expiry`], [`locks`] | deletes what no retained point needs; watches and extends locks |

mod base;
mod damage;
mod expiry;
mod locks;
mod schedule;

use std::sync::Arc;
use std::time::Duration;

use backup::ROLLUP_SPANS;
use tokio::time::Instant;

pub use self::base::describe_gaps;
pub use self::damage::{Damage, look_again};
use self::expiry::Expiry;
use self::locks::Locks;
pub use self::schedule::Schedule;
use crate::context::{Context, millis};
use crate::health::Job;
use crate::lock;

/// A pass that has failed is repeated after this time at the latest.
const RETRY: Duration = Duration::from_secs(300);

/// Everything that concerns the repository as a whole.
pub struct Housekeeping {
    context: Arc<Context>,
    expiry: Expiry,
    locks: Locks,
    next_pass_ms: u64,
    /// When expiry last ran outside a pass.
    made_room: Option<Instant>,
    /// Set by a failed rollup, so that it is not repeated before the next pass.
    skips_rollups: bool,
}

impl Housekeeping {
    pub fn new(context: Arc<Context>) -> Self {
        let (expiry, locks) = (Expiry::default(), Locks::default());
        Self { context, expiry, locks, next_pass_ms: 0, made_room: None, skips_rollups: false }
    }

    /// Does what is due after a new point.
    pub async fn step(&mut self) {
        // The last pass may have had a clock that was ahead.
        let wait_ms = self.next_pass_ms.saturating_sub(self.context.now_ms());
        if wait_ms == 0 || wait_ms > millis(self.period()) {
            self.pass().await;
        }
        if !self.skips_rollups {
            let result = self.write_rollups().await;
            self.skips_rollups = result.is_err();
            self.context.health.note(Job::Rollup, "", &result);
        }
    }

    /// Lists the repository again, looks for damage, and deletes what has expired.
    pub async fn pass(&mut self) {
        let (context, started_ms) = (&*self.context, self.context.now_ms());
        let inspected = damage::inspect(context).await;
        context.health.note(Job::Verification, "", &inspected);
        let expired = self.expiry.run(context, true).await;
        let retained = expired.and(self.locks.maintain(context).await);
        context.health.note(Job::Expiry, "", &retained);
        damage::review(context);

        let period = self.period();
        let wait = if inspected.is_ok() && retained.is_ok() { period } else { period.min(RETRY) };
        (self.next_pass_ms, self.skips_rollups) = (started_ms.saturating_add(millis(wait)), false);
    }

    /// The time between two passes.
    pub fn period(&self) -> Duration {
        self.context.settings.dag_interval.min(self.context.settings.keep / 2)
    }

    /// Deletes what has expired although there is no new point, because the target is full or the repository retired.
    pub async fn make_room(&mut self) {
        if self.made_room.is_some_and(|at| at.elapsed() < self.period().min(RETRY)) {
            return;
        }
        self.made_room = Some(Instant::now());
        let expired = self.expiry.run(&self.context, false).await;
        self.context.health.note(Job::Expiry, "", &expired);
        // The next point ends the report of this failure.
        if expired.is_err() {
            self.next_pass_ms = 0;
        }
    }

    async fn write_rollups(&self) -> anyhow::Result<()> {
        let repository = &self.context.repository;
        let Some(from) = lock(&self.context.damage).first_segment() else { return Ok(()) };
        for segments in repository.due_rollups(&ROLLUP_SPANS, from) {
            self.context.checked_now_ms().await?;
            repository.write_rollup(segments).await?;
        }
        Ok(())
    }
}
