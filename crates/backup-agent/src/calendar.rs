//! The times that date a restore point and that expire one. Neither depends on a single clock.

use std::sync::Mutex;

use anyhow::{Context as _, ensure};
use backup::{ObjectName, PointInfo};
use backup_rules::{CLOCK_TOLERANCE_MS, DAG_TOLERANCE_MS, is_in_future};
use backup_target::Location;
use tokio::time::Instant;

use crate::context::{Context, millis};
use crate::lock;

/// The last time of the agent's clock that another clock has confirmed, and when that was by the monotonic clock.
#[derive(Default)]
pub struct Confirmation(Mutex<Option<(u64, Instant)>>);

/// The date of a new restore point.
pub struct Date {
    pub time_ms: u64,
    /// The previous point is dated in the future, so this one must not follow its time.
    pub is_correction: bool,
}

/// Dates the point that follows this segment. The DAG is asked only at the start and after the clock has jumped,
/// so the last captures are still saved when it has just failed.
pub async fn date(context: &Context, previous: Option<ObjectName>) -> anyhow::Result<Date> {
    let previous_ms = previous.and_then(PointInfo::of).map_or(0, |it| backup::millis(it.time));
    let time_ms = context.now_ms();
    let is_steady = lock(&context.confirmation.0).is_some_and(|(confirmed_ms, at)| {
        time_ms.abs_diff(confirmed_ms + millis(at.elapsed())) <= CLOCK_TOLERANCE_MS
    });
    if is_steady && !is_in_future(previous_ms, time_ms) {
        return Ok(Date { time_ms, is_correction: false });
    }
    let dag = context.source.time().await.context("the DAG's time is unknown")?;
    context.checked_now_ms().await?;
    let time_ms = context.now_ms();
    // A bucket's server has a clock of its own, which has just agreed.
    if let Some(dag) =
        dag.filter(|_| matches!(context.settings.repository.location, Location::Directory(_)))
    {
        ensure!(dag.agreed_ms > 0, "the DAG's nodes have not compared their clocks yet");
        ensure!(
            dag.confirms(time_ms),
            "this machine's clock shows {:.0} and the DAG's clocks show {:.0}, and only {} minutes \
             between them are allowed. Nothing is uploaded or deleted until the clocks are synchronised",
            backup::timestamp(time_ms),
            backup::timestamp(dag.agreed_ms),
            DAG_TOLERANCE_MS / 60_000,
        );
    }
    *lock(&context.confirmation.0) = Some((time_ms, Instant::now()));
    Ok(Date { time_ms, is_correction: dag.is_some_and(|dag| dag.refutes(previous_ms, time_ms)) })
}

/// What was due before this time may be deleted.
pub async fn horizon_ms(context: &Context) -> anyhow::Result<u64> {
    let now_ms = context.checked_now_ms().await?;
    let dag = context.source.time().await;
    let dag = dag.context("nothing is deleted while the DAG's time is unknown")?;
    Ok(dag.map_or(now_ms, |dag| dag.horizon_ms(now_ms)))
}
