//! Expiry, holds, locks, rollups, and the repair of damage.

use std::time::Duration;

use anyhow::{Result, ensure};
use backup::{Hold, Mark, ROLLUP_SPANS, timestamp};
use backup_target::{CONFIG, Operation, Target as _, find};

use super::dag::id;
use super::world::{DAY, World};
use crate::context::millis;
use crate::health::Job;
use crate::upkeep::{Housekeeping, Schedule};

#[tokio::test(start_paused = true)]
async fn every_retained_point_stays_restorable_and_everything_older_is_deleted() -> Result<()> {
    for lock in [Duration::ZERO, 65 * DAY] {
        let world = World::with_lock(lock).await?;
        let (mut inbox, mut history) = (vec!["first".to_owned(), "second".to_owned()], Vec::new());
        for step in 0..36 {
            // Each body returns long after the objects that had it have expired.
            inbox.push(format!("body {}", step % 20));
            world.dag.deliver("ann", &inbox[2]);
            world.dag.expunge("ann", step + 1);
            inbox.remove(0);
            world.wait(5 * DAY - Duration::from_secs(1));
            let health = world.once().await?;
            history.push((world.now(), inbox.clone()));
            // The oldest time that must be restorable, and the newest.
            for (at_ms, bodies) in
                [&history[history.len().saturating_sub(7)], &history[step as usize]]
            {
                assert_eq!(world.restored(id("ann").into(), Some(*at_ms)).await?, *bodies);
                assert_eq!(world.restored(id("bob").into(), Some(*at_ms)).await?, ["for bob"]);
            }
            let remaining = health.gauges().locked_until_ms.map(|until_ms| until_ms - world.now());
            ensure!(lock.is_zero() || remaining >= Some(millis(30 * DAY)), "{remaining:?}");
        }
        let objects = world.repository().await?.objects(|_| true);
        let oldest = objects.iter().map(|object| object.received).min();
        ensure!(oldest >= Some(timestamp(world.now() - millis(65 * DAY))), "{objects:#?}");
        if !lock.is_zero() {
            let version = find(&world.target, CONFIG).await?.map(|it| it.id).unwrap_or_default();
            let until = world.target.retention(CONFIG, &version).await?.map(|it| it.until);
            assert_eq!(until, Some(timestamp(world.now() + millis(lock))));
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn the_last_backup_outlives_an_agent_that_was_stopped_for_a_year() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let last_ms = world.now();
    world.dag.purge("ann");
    world.wait(365 * DAY);
    world.once().await?;
    world.wait(29 * DAY);
    world.once().await?;
    assert_eq!(world.restored(id("ann").into(), Some(last_ms)).await?, ["first", "second"]);
    world.wait(2 * DAY);
    world.once().await?;
    assert_eq!(world.names(&format!("bases/{}", id("ann"))), [""; 0]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_hold_keeps_a_mailbox_without_locks_until_it_ends() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let (held_ms, until) = (world.now(), timestamp(world.now() + millis(150 * DAY)));
    let hold = Hold {
        time: timestamp(held_ms),
        mailbox: id("ann"),
        first: 1,
        last: 1,
        until,
        contents: None,
    };
    world.repository().await?.write_mark(Mark::Hold(hold)).await?;
    world.dag.expunge("ann", 1);
    for _ in 0..4 {
        world.wait(31 * DAY);
        world.once().await?;
    }
    assert_eq!(world.restored(id("ann").into(), Some(held_ms)).await?, ["first", "second"]);
    ensure!(world.restored(id("bob").into(), Some(held_ms)).await.is_err());
    let later = world.restored(id("ann").into(), Some(held_ms + millis(40 * DAY))).await;
    ensure!(later.is_err_and(|error| error.to_string().contains("have expired")));

    // A mark that cannot be read may be a hold.
    let (mark, deletes) = (world.names("marks/").remove(0), world.target.calls(Operation::Delete));
    let content = world.target.content(&mark).unwrap_or_default();
    world.target.corrupt(&mark, "nonsense");
    world.wait(31 * DAY);
    world.fails("a hold may be unknown").await?;
    assert_eq!(world.target.calls(Operation::Delete), deletes);

    world.target.corrupt(&mark, content);
    world.once().await?;
    ensure!(world.restored(id("ann").into(), Some(held_ms)).await.is_err());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_missing_or_corrupt_object_is_reported_and_only_the_affected_mailboxes_get_bases()
-> Result<()> {
    let ann = format!("bases/{}", id("ann"));
    for (prefix, at, is_lost, bases) in [
        (&*ann, 0, true, 1),
        (&*ann, 0, false, 1),
        ("bodies/", 0, true, 1),
        ("bodies/", 0, false, 1),
        ("segments/", 1, true, 1),
        ("segments/", 1, false, 1),
        ("dag/", 2, false, 0),
    ] {
        let world = World::new().await?;
        world.once().await?;
        let large = ["a", "b"].map(|letter| letter.repeat(3 << 20));
        large.iter().for_each(|body| world.dag.deliver("ann", body));
        world.once().await?;
        let agent = world.start(&world.mirror("mirror")).await?;
        let mut rounds = agent.rounds().await?;
        rounds.take(None).await?;
        match &world.names(prefix)[at] {
            name if is_lost => world.target.lose(name),
            name => world.target.corrupt(name, "nonsense"),
        }
        Housekeeping::new(agent.context.clone()).pass().await;
        rounds.take(None).await?;
        Schedule::new(agent.context.clone()).drain().await?;
        let found = (agent.context.health.gauges().damaged, agent.context.health.bases.get());
        assert_eq!(found, (Some(1), bases), "{prefix} {is_lost}");
        assert_eq!(agent.context.health.failures(|job| job != Job::Expiry), [""; 0]);
        world.expect("ann", &["first", "second", &large[0], &large[1]]).await?;
        world.expect("bob", &["for bob"]).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_hour_of_segments_gets_a_rollup() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    world.dag.deliver("ann", "third");

    rounds.take(None).await?;
    let (repository, mut last) = (&agent.context.repository, rounds.point().saved.segment);
    let header = repository.header(2).await?;
    for _ in 2..ROLLUP_SPANS[0] {
        let objects = repository.segment_writer(last)?.finish(header.clone())?;
        repository.put_all(&objects).await?;
        last = objects.last().map(|segment| segment.name);
    }
    Housekeeping::new(agent.context.clone()).step().await;
    assert_eq!(world.names("rollups/").len(), 1);
    world.expect("ann", &["first", "second", "third"]).await
}

#[tokio::test(start_paused = true)]
async fn the_loss_of_the_newest_mark_stops_expiry_until_an_operator_has_made_up_for_it()
-> Result<()> {
    for (is_missing, has_round) in [(true, true), (true, false), (false, true)] {
        let mut world = World::new().await?;
        world.once().await?;
        let (time, until) = (timestamp(world.now()), timestamp(world.now() + millis(150 * DAY)));
        let hold =
            Mark::Hold(Hold { time, mailbox: id("ann"), first: 1, last: 1, until, contents: None });
        world.repository().await?.write_mark(hold.clone()).await?;
        // Either a segment or the receipt is enough to show the loss.
        if has_round {
            world.once().await?;
            world.target.lose(&world.names("config.mark-")[0]);
        }
        match &world.names("marks/")[0] {
            name if is_missing => world.target.lose(name),
            name => world.target.corrupt(name, "nonsense"),
        }
        for _ in 0..3 {
            world.wait(31 * DAY);
            world.fails("a hold may be unknown").await?;
        }
        assert_eq!(world.target.calls(Operation::Delete), 0);
        // It deletes the earlier receipt.
        world.repository().await?.write_mark(hold).await?;
        let deletes = world.target.calls(Operation::Delete);
        world.fails("a hold may be unknown").await?;
        assert_eq!(world.target.calls(Operation::Delete), deletes);
        world.settings.lost_marks = Some(1);
        // Behind a hold, one pass announces the expiry and the next one deletes.
        world.once().await?;
        assert_eq!(world.target.calls(Operation::Delete), deletes);
        world.once().await?;
        ensure!(world.target.calls(Operation::Delete) > deletes);
        let held = world.restored(id("ann").into(), Some(backup::millis(time))).await?;
        assert_eq!(held, ["first", "second"]);
    }
    Ok(())
}
