//! The times that date a restore point and that expire one. Neither depends on a single clock.

use std::sync::Mutex;
use std::time::Duration;

use anyhow::Context as _;
use backup::{ObjectName, PointInfo};
use backup_rules::{CLOCK_TOLERANCE_MS, DagTime, is_in_future};
use backup_target::Location;
use tokio::time::Instant;

use crate::context::{Context, millis};
use crate::lock;

/// A difference between the clocks that lasts is logged again after this time.
const REMINDER: Duration = Duration::from_secs(600);

/// What other clocks have said about this machine's.
#[derive(Default)]
pub struct Confirmation(Mutex<State>);

#[derive(Default)]
struct State {
    /// The last time that another clock has confirmed, and when that was by the monotonic clock.
    confirmed: Option<(u64, Instant)>,
    /// What is added to this machine's time while the DAG's takes its place.
    correction_ms: i64,
    warned: Option<Instant>,
}

impl Confirmation {
    /// The agent's time for a time of this machine's clock.
    pub fn corrected_ms(&self, own_ms: u64) -> u64 {
        own_ms.saturating_add_signed(self.correction_ms())
    }

    pub fn correction_ms(&self) -> i64 {
        lock(&self.0).correction_ms
    }

    /// Records the DAG's opinion, if it is needed. A clock that it contradicts is compared again for every date.
    fn compare(&self, own_ms: u64, dag: Option<DagTime>) -> anyhow::Result<()> {
        let mut state = lock(&self.0);
        let Some(dag) = dag.filter(|dag| !dag.confirms(own_ms)) else {
            *state = State { confirmed: Some((own_ms, Instant::now())), ..State::default() };
            return Ok(());
        };
        state.confirmed = None;
        let date_ms = dag.date_ms(own_ms);
        let date_ms = date_ms.context("the DAG's nodes have not agreed on the time yet")?;
        // The delay of a response must not move the agent's time back and forth.
        let correction_ms = date_ms.checked_signed_diff(own_ms).unwrap_or(0);
        if correction_ms.abs_diff(state.correction_ms) > CLOCK_TOLERANCE_MS {
            state.correction_ms = correction_ms;
        }
        if dag.agreed_ms > 0 && state.warned.is_none_or(|at| at.elapsed() >= REMINDER) {
            state.warned = Some(Instant::now());
            tracing::warn!(
                "this machine's clock shows {:.0} and the DAG's clocks show {:.0}. Restore points \
                 are dated {:.0}, and may expire late; synchronise the clocks",
                backup::timestamp(own_ms),
                backup::timestamp(dag.agreed_ms),
                backup::timestamp(date_ms),
            );
        }
        Ok(())
    }
}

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
    let time_ms = context.own_ms();
    let is_steady = lock(&context.confirmation.0).confirmed.is_some_and(|(confirmed_ms, at)| {
        time_ms.abs_diff(confirmed_ms + millis(at.elapsed())) <= CLOCK_TOLERANCE_MS
    });
    if is_steady && !is_in_future(previous_ms, time_ms) {
        return Ok(Date { time_ms, is_correction: false });
    }
    let dag = context.source.time().await.context("the DAG's time is unknown")?;
    context.checked_now_ms().await?;
    // A bucket's server has a clock of its own, which has just agreed.
    let is_local = matches!(context.settings.repository.location, Location::Directory(_));
    context.confirmation.compare(context.own_ms(), is_local.then_some(dag))?;
    let time_ms = context.now_ms();
    Ok(Date { time_ms, is_correction: dag.refutes(previous_ms, time_ms) })
}

/// What was due before this time may be deleted.
pub async fn horizon_ms(context: &Context) -> anyhow::Result<u64> {
    let now_ms = context.checked_now_ms().await?;
    let dag = context.source.time().await;
    let dag = dag.context("nothing is deleted while the DAG's time is unknown")?;
    Ok(dag.horizon_ms(now_ms))
}
