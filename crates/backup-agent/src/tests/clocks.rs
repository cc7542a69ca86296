//! Wrong clocks, and expiry without new restore points.

use std::sync::atomic::Ordering;
use std::time::Duration;

use anyhow::{Result, ensure};
use backup::{Hold, Mark, timestamp};
use backup_rules::DagTime;
use backup_target::{ErrorKind, Fault, Operation};

use super::dag::id;
use super::world::{DAY, Started, World};
use crate::agent;
use crate::context::millis;

const YEAR_MS: u64 = 365 * 86_400_000;

impl World {
    /// Sets the clock of the agent, which is also that of a local disk.
    fn set_clock(&self, now_ms: u64) {
        self.now_ms.store(now_ms, Ordering::SeqCst);
        self.target.set_clock(timestamp(now_ms));
    }

    fn set_dag_time(&self, agreed_ms: u64, steady_ms: u64) {
        self.dag.state().time = Some(DagTime { agreed_ms, steady_ms });
    }

    /// Lets time pass on all clocks.
    fn live(&self, time: Duration) {
        self.wait(time);
        self.set_dag_time(self.now(), self.now());
    }

    /// Three points, ten days apart, with one more message each. Returns their times.
    async fn with_history() -> Result<(Self, Vec<u64>)> {
        let (world, mut times) = (Self::new().await?, Vec::new());
        for day in 0..3 {
            world.dag.deliver("bob", &format!("day {day}"));
            world.live(10 * DAY);
            world.once().await?;
            times.push(world.now());
        }
        Ok((world, times))
    }

    async fn messages_at(&self, at_ms: u64) -> Result<usize> {
        Ok(self.restored(id("bob").into(), Some(at_ms)).await?.len())
    }
}

#[tokio::test(start_paused = true)]
async fn the_clock_of_a_local_disk_neither_dates_nor_expires_nor_stops_anything() -> Result<()> {
    let (world, times) = World::with_history().await?;
    let mut right_ms = world.now();
    // A further point at the same time is dated a millisecond later.
    let latest_ms = async || {
        let latest = world.repository().await?.latest();
        anyhow::Ok(latest.map(|point| backup::millis(point.time) / 1_000 * 1_000))
    };
    for (messages, wrong_ms) in [(5, right_ms + YEAR_MS), (6, right_ms - YEAR_MS)] {
        right_ms += 3_600_000;
        world.set_dag_time(right_ms, right_ms);
        world.set_clock(wrong_ms);
        world.dag.deliver("bob", &format!("at {wrong_ms}"));
        let gauges = world.once().await?.gauges().clone();
        assert_eq!(
            (latest_ms().await?, gauges.complete_until_ms),
            (Some(right_ms), Some(right_ms))
        );
        assert_eq!(gauges.clock_offset_ms, world.now().checked_signed_diff(right_ms));
        assert_eq!(world.messages_at(right_ms + 5_000).await?, messages);
    }

    // It jumps while the agent runs, and is corrected. The nodes' clocks then jump.
    world.set_clock(right_ms);
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    for (own_jump_ms, dag_jump_ms) in [(0, 0), (YEAR_MS, 0), (0, 0), (0, YEAR_MS)] {
        right_ms += 3_600_000;
        world.set_clock(right_ms + own_jump_ms);
        world.set_dag_time(right_ms + dag_jump_ms, right_ms);
        rounds.take(None).await?;
        crate::upkeep::Housekeeping::new(agent.context.clone()).pass().await;
        assert_eq!(latest_ms().await?, Some(right_ms));
    }
    assert_eq!(world.target.calls(Operation::Delete), 0);
    assert_eq!(world.messages_at(times[0] + 5_000).await?, 2);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_jump_of_all_clocks_expires_nothing_and_its_dates_do_not_last() -> Result<()> {
    let (world, times) = World::with_history().await?;
    let right_ms = world.now();
    world.set_clock(right_ms + YEAR_MS);
    for _ in 0..2 {
        world.set_dag_time(world.now(), right_ms);
        world.dag.deliver("bob", &format!("in the future {}", world.now()));
        world.once().await?;
    }
    let misdated_ms = world.now();
    assert_eq!(world.target.calls(Operation::Delete), 0);

    world.set_clock(right_ms);
    world.live(DAY);
    world.dag.deliver("bob", "corrected");
    let health = world.once().await?;
    assert_eq!((health.gauges().damaged, health.bases.get()), (Some(0), 2));
    let corrected_ms = world.now();
    world.dag.deliver("bob", "later");
    world.live(DAY);
    world.once().await?;
    let expected = [(times[0] + 5_000, 2), (corrected_ms + 5_000, 7), (world.now() + 5_000, 8)];
    for (at_ms, messages) in expected.into_iter().chain([(misdated_ms, 6)]) {
        assert_eq!(world.messages_at(at_ms).await?, messages, "{at_ms}");
    }
    let unknown = world.messages_at(right_ms + 3_600_000).await;
    ensure!(unknown.is_err_and(|error| error.to_string().contains("a wrong clock")));

    for _ in 0..3 {
        world.live(31 * DAY);
        world.once().await?;
    }
    let points = world.repository().await?.points();
    ensure!(points.iter().all(|point| point.time <= timestamp(world.now() + 1_000)), "{points:?}");
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_full_repository_expires_and_then_continues() -> Result<()> {
    for is_once in [true, false] {
        let (mut world, _) = World::with_history().await?;
        for _ in 0..2 {
            world.live(31 * DAY);
            world.once().await?;
        }
        let (objects, deleted) =
            (world.target.names().len(), world.target.calls(Operation::Delete));
        world.target.inject(|operation, _| {
            (operation == Operation::Put).then_some(Fault::Fail(ErrorKind::Full))
        });
        world.dag.deliver("ann", "third");
        world.fails("Add space").await?;
        assert_eq!(world.target.calls(Operation::Delete), deleted);

        world.settings.keep = DAY;
        world.live(2 * DAY);
        if is_once {
            world.fails("Add space").await?;
        } else {
            let Started { context, mirror, saved } = world.start(&world.mirror("mirror")).await?;
            let serving = agent::serve(context, &mirror, saved);
            ensure!(tokio::time::timeout(Duration::from_secs(30), serving).await.is_err());
        }
        ensure!(world.target.names().len() < objects, "nothing has expired");
        world.target.heal();
        world.once().await?;
        world.expect("ann", &["first", "second", "third"]).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_retired_repository_expires_whole_apart_from_its_holds() -> Result<()> {
    let (mut world, times) = World::with_history().await?;
    let (time, until) = (timestamp(world.now()), timestamp(world.now() + millis(100 * DAY)));
    let hold = Hold { time, mailbox: id("ann"), first: 1, last: 1, until, contents: None };
    world.repository().await?.write_mark(Mark::Hold(hold)).await?;
    world.settings.retired = true;
    let expire = async |days: u32| {
        world.live(days * DAY);
        agent::expire_retired(world.start(&world.mirror("mirror")).await?.context, true).await
    };
    expire(29).await?;
    assert_eq!(world.messages_at(times[2] + 5_000).await?, 4);
    ensure!(expire(2).await.is_err_and(|error| error.to_string().contains("another backup")));
    assert_eq!(world.messages_at(times[2] + 5_000).await?, 4);

    let copy = (world.repository().await?.config().id.clone(), "/mnt/copy".to_owned());
    world.dag.state().overview.complete_backups.insert(copy);
    expire(0).await?;
    assert_eq!(world.names(&format!("bases/{}", id("bob"))), [""; 0]);
    let first = world.repository().await?.point_info(1).map(|it| backup::millis(it.time));
    assert_eq!(world.restored(id("ann").into(), first).await?, ["first", "second"]);
    expire(70).await?;
    // `config`, the mark and its receipt.
    assert_eq!(world.target.names().len(), 3, "{:?}", world.target.names());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_retired_repository_does_not_end_while_a_segment_shows_that_a_mark_is_missing()
-> Result<()> {
    let (mut world, _) = World::with_history().await?;
    let (time, until) = (timestamp(world.now()), timestamp(world.now() + millis(100 * DAY)));
    let hold = Hold { time, mailbox: id("ann"), first: 1, last: 1, until, contents: None };
    world.repository().await?.write_mark(Mark::Hold(hold)).await?;
    world.once().await?;
    for name in [world.names("marks/"), world.names("config.mark-")].concat() {
        world.target.lose(&name);
    }
    world.settings.retired = true;
    world.dag.state().overview.complete_backups.insert(("other".into(), "/mnt/other".into()));
    world.live(31 * DAY);
    let names = world.target.names();
    let ended = agent::expire_retired(world.start(&world.mirror("mirror")).await?.context, true);
    ensure!(ended.await.is_err_and(|error| error.to_string().contains("a hold may be unknown")));
    assert_eq!(world.target.names(), names);
    Ok(())
}
