//! The ways to run: continuously, once, or only to expire a retired repository.

use std::sync::Arc;
use std::time::Duration;

use anyhow::ensure;
use dag_types::DagId;
use futures::FutureExt as _;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until};

use crate::context::Context;
use crate::health::Job;
use crate::lock;
use crate::mirror::{Mirror, Saved, is_mirror_fault};
use crate::resume::resume;
use crate::rounds::{Rounds, SecondAgent};
use crate::status;
use crate::upkeep::{Housekeeping, Schedule};

/// The longest wait before something that has failed is tried again.
pub const RETRY: Duration = Duration::from_secs(10);
/// The longest wait of a round for its captures. Slower ones join a later segment.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often a single run takes another round for a mailbox that is moving or a database that is failing over, and the
/// pause before it.
const ATTEMPTS: (u32, Duration) = (3, Duration::from_secs(1));

/// Runs until it is dropped, or until continuing would be wrong.
pub async fn serve(context: Arc<Context>, mirror: &Mirror, recorded: Saved) -> anyhow::Result<()> {
    let (interval, mut upkeep) = (context.settings.interval, JoinSet::new());
    upkeep.spawn(keep_house(context.clone()));
    let saved = loop {
        match resume(&context, mirror, &recorded).await {
            Ok(saved) => break saved,
            Err(error) => tolerate(&context, Err(error))?,
        }
        sleep(interval.min(RETRY)).await;
    };
    let mut rounds = Rounds::new(context.clone(), mirror, saved);
    let reports = watch::Sender::new(DagId::NIL);
    upkeep.spawn(write_bases(context.clone()));
    upkeep.spawn(send_reports(context.clone(), reports.subscribe()));
    loop {
        let started = Instant::now();
        let has_succeeded =
            take_round(&context, &mut rounds, Some((interval / 2).min(PATIENCE))).await?;
        reports.send_replace(reported_dag(&context, &rounds));
        let is_all_saved =
            !rounds.is_waiting() && context.health.failures(|job| job == Job::Database).is_empty();
        let pause = match has_succeeded {
            true if rounds.has_backlog() => Duration::ZERO,
            true if is_all_saved => interval,
            _ => interval.min(RETRY),
        };
        tokio::select! {
            biased;
            Some(ended) = upkeep.join_next() => return ended?,
            () = sleep_until(started + pause) => {}
            // If it waited for the next interval, the next capture would have more to read, and be late too.
            ended = rounds.late_capture() => ended?,
        }
    }
}

/// Saves everything that was acknowledged before the call, and does all upkeep that is due. It does as much of this as
/// it can, and fails unless that was all.
pub async fn once(context: Arc<Context>, mirror: &Mirror, recorded: Saved) -> anyhow::Result<()> {
    let result = save_once(context.clone(), mirror, recorded).await;
    if context.latest().is_none() && context.upload_failed.notified().now_or_never().is_some() {
        Housekeeping::new(context).make_room().await;
    }
    result
}

/// Expires a retired repository, once or until it is dropped.
pub async fn expire_retired(context: Arc<Context>, is_once: bool) -> anyhow::Result<()> {
    let mut housekeeping = Housekeeping::new(context.clone());
    loop {
        housekeeping.make_room().await;
        if is_once {
            let failures = context.health.failures(|_| true);
            ensure!(failures.is_empty(), failures.join("\n"));
            return Ok(());
        }
        sleep(housekeeping.period()).await;
    }
}

async fn save_once(context: Arc<Context>, mirror: &Mirror, recorded: Saved) -> anyhow::Result<()> {
    let own_ms = context.own_ms();
    let saved = resume(&context, mirror, &recorded).await?;
    let mut rounds = Rounds::new(context.clone(), mirror, saved);
    let is_complete = || {
        let started_ms = context.confirmation.corrected_ms(own_ms);
        context.health.gauges().complete_until_ms >= Some(started_ms)
    };
    let mut attempts = 1;
    while take_round(&context, &mut rounds, None).await? {
        if rounds.has_backlog() {
            continue;
        }
        if is_complete() || attempts == ATTEMPTS.0 {
            break;
        }
        attempts += 1;
        sleep(ATTEMPTS.1).await;
    }
    if context.latest().is_some() {
        let mut housekeeping = Housekeeping::new(context.clone());
        housekeeping.step().await;
        let recorded_gaps = context.health.gauges().missing_bodies;
        Schedule::new(context.clone()).drain().await?;
        rounds.describe().await;
        status::assess(&context, rounds.point(), &rounds.names());
        // The response has what drills and verifications have found.
        report(&context, reported_dag(&context, &rounds)).await;
        status::assess(&context, rounds.point(), &rounds.names());
        // Damage is repaired at a later point than its own.
        if context.health.gauges().needs_repair {
            take_round(&context, &mut rounds, None).await?;
            Schedule::new(context.clone()).drain().await?;
            status::assess(&context, rounds.point(), &rounds.names());
        }
        // `backup status` learns only from a point what was found, and that a base has filled a gap.
        let gaps = context.health.gauges().missing_bodies;
        let is_recorded = lock(&context.damage).is_recorded(&context.repository);
        if gaps.unwrap_or(0) != recorded_gaps.unwrap_or(0) || !is_recorded {
            take_round(&context, &mut rounds, None).await?;
        }
    }
    report(&context, reported_dag(&context, &rounds)).await;

    let (mut failures, gauges) =
        (context.health.failures(|_| true), context.health.gauges().clone());
    if failures.is_empty() && !is_complete() {
        failures
            .push("some mailboxes have kept an earlier state; see `dagctl backup status`".into());
    }
    if let Some(count @ 1..) = gauges.damaged {
        failures.push(format!(
            "{count} retained objects are missing or corrupt; see `dagctl backup status`"
        ));
    }
    if let Some(count @ 1..) = gauges.missing_bodies.filter(|_| failures.is_empty()) {
        failures.push(crate::upkeep::describe_gaps(count));
    }
    if let Some(count @ 1..) = gauges.unprotected.filter(|_| failures.is_empty()) {
        failures.push(format!("{count} mailboxes are unprotected; see `dagctl backup status`"));
    }
    ensure!(failures.is_empty(), failures.join("\n"));
    Ok(())
}

/// Returns whether the round produced a point.
async fn take_round(
    context: &Context,
    rounds: &mut Rounds<'_>,
    patience: Option<Duration>,
) -> anyhow::Result<bool> {
    let result = rounds.take(patience).await;
    let has_succeeded = result.is_ok();
    tolerate(context, result)?;
    status::assess(context, rounds.point(), &rounds.names());
    Ok(has_succeeded)
}

/// Notes a failure that a later round may overcome, and passes on any other.
fn tolerate(context: &Context, result: anyhow::Result<()>) -> anyhow::Result<()> {
    if result.as_ref().is_err_and(|error| error.is::<SecondAgent>() || is_mirror_fault(error)) {
        return result;
    }
    context.health.note(Job::Round, "", &result);
    Ok(())
}

fn reported_dag(context: &Context, rounds: &Rounds<'_>) -> DagId {
    let saved = Some(rounds.point().saved.ledger.dag).filter(|dag| *dag != DagId::NIL);
    saved.or(context.repository.config().dag).unwrap_or(DagId::NIL)
}

async fn report(context: &Context, dag: DagId) {
    if dag != DagId::NIL {
        context.health.note(Job::Report, "", &status::report(context, dag).await);
    }
}

async fn send_reports(
    context: Arc<Context>,
    mut due: watch::Receiver<DagId>,
) -> anyhow::Result<()> {
    loop {
        due.changed().await?;
        let dag = *due.borrow_and_update();
        report(&context, dag).await;
    }
}

/// Upkeep follows new points, so it rests while the rounds find the repository, the clock or the DAG wrong.
async fn write_bases(context: Arc<Context>) -> anyhow::Result<()> {
    let (mut points, mut schedule) = (context.points(), Schedule::new(context.clone()));
    loop {
        schedule.drain().await?;
        points.changed().await?;
    }
}

async fn keep_house(context: Arc<Context>) -> anyhow::Result<()> {
    let (mut points, mut housekeeping) = (context.points(), Housekeeping::new(context.clone()));
    loop {
        tokio::select! {
            biased;
            changed = points.changed() => {
                changed?;
                if context.latest().is_some() {
                    housekeeping.step().await;
                }
            }
            () = context.upload_failed.notified() => housekeeping.make_room().await,
        }
    }
}
