//! What rounds and bases save, and what they do not upload twice.

use std::time::Duration;

use anyhow::{Result, ensure};
use backup::{MailboxRef, Mark, Restore, Scope, timestamp};
use backup_rules::Kind;
use backup_target::{ErrorKind, Fault, Operation};
use dag_types::DagId;

use super::dag::{DB1, DB2, Dag, PASSIVE, id};
use super::world::{DAY, World};
use crate::upkeep::Schedule;

#[tokio::test(start_paused = true)]
async fn every_body_is_uploaded_once_with_or_without_the_journal() -> Result<()> {
    let world = World::new().await?;
    let first = world.once().await?;
    assert_eq!((first.uploaded_bodies.get(), first.bases.get()), (3, 2));
    world.expect("ann", &["first", "second"]).await?;

    world.dag.create("cat", DB1);
    world.dag.deliver("ann", "shared");
    world.dag.deliver("cat", "shared");
    world.dag.deliver("ann", "second");
    world.dag.expunge("ann", 1);
    let second = world.once().await?;
    assert_eq!(
        (second.uploaded_bodies.get(), second.bases.get(), second.comparisons.get()),
        (1, 0, 0)
    );
    world.expect("cat", &["shared"]).await?;

    world.dag.state().restarts += 1;
    world.dag.expunge("ann", 2);
    world.dag.deliver("bob", "after the restart");
    world.dag.purge("cat");
    let third = world.once().await?;
    assert_eq!((third.uploaded_bodies.get(), third.comparisons.get()), (1, 2));
    world.expect("ann", &["shared", "second"]).await?;
    world.expect("bob", &["for bob", "after the restart"]).await?;
    assert_eq!(world.repository().await?.point_at(None).await?.mailboxes.len(), 2);
    let report = world.dag.state().report.clone().unwrap_or_default();
    assert_eq!(
        (report.complete_until_ms, report.mailboxes, &*report.failure),
        (world.now(), 2, "")
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_database_keeps_its_time_and_holds_up_no_other() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let before = world.now();
    world.dag.deliver("ann", "third");
    world.dag.deliver("bob", "unseen");
    world.dag.state().down.insert(DB2);
    world.fails("database DB2").await?;
    world.expect("ann", &["first", "second", "third"]).await?;
    let point = world.repository().await?.point_at(None).await?;
    assert_eq!(point.complete_until(point.entry(id("ann"))?), Some(timestamp(world.now())));
    assert_eq!(point.complete_until(point.entry(id("bob"))?), Some(timestamp(before)));
    let report = world.dag.state().report.clone().unwrap_or_default();
    assert_eq!(report.complete_until_ms, before);
    assert_eq!([DB1, DB2].map(|it| report.databases_until_ms[&it.0]), [world.now(), before]);

    world.dag.state().down.clear();
    assert_eq!(world.once().await?.comparisons.get(), 0);
    world.expect("bob", &["for bob", "unseen"]).await
}

#[tokio::test(start_paused = true)]
async fn a_slow_database_joins_a_later_segment() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let large = ["a", "b"].map(|letter| letter.repeat(3 << 20));
    large.iter().for_each(|body| world.dag.deliver("bob", body));
    world.dag.deliver("ann", "third");
    world.target.inject(|operation, name| {
        let is_slow = operation == Operation::Put && name.starts_with("bodies/");
        is_slow.then_some(Fault::Delay(Duration::from_secs(60)))
    });
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    rounds.take(Some(Duration::from_secs(5))).await?;
    world.expect("ann", &["first", "second", "third"]).await?;
    assert_eq!(world.restored(id("bob").into(), None).await?, ["for bob"]);

    tokio::time::sleep(Duration::from_secs(60)).await;
    rounds.take(Some(Duration::from_secs(5))).await?;
    world.expect("bob", &["for bob", &large[0], &large[1]]).await
}

#[tokio::test(start_paused = true)]
async fn bodies_that_went_ahead_are_reused_by_a_retry() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let large = ["a", "b"].map(|letter| letter.repeat(3 << 20));
    large.iter().for_each(|body| world.dag.deliver("bob", body));
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    // The segment cannot be saved locally, so its captures are taken again.
    let obstacle = agent.mirror.directory().join(".outbox.new");
    std::fs::create_dir(&obstacle)?;
    ensure!(rounds.take(None).await.is_err());
    std::fs::remove_dir(&obstacle)?;
    world.target.inject(|operation, name| {
        (operation == Operation::Put && name.starts_with("bodies/"))
            .then_some(Fault::Fail(ErrorKind::Full))
    });
    rounds.take(None).await?;
    assert_eq!(world.names("bodies/").len(), 1);
    world.expect("bob", &["for bob", &large[0], &large[1]]).await
}

#[tokio::test(start_paused = true)]
async fn a_body_that_is_corrupt_on_one_copy_comes_from_another() -> Result<()> {
    let world = World::new().await?;
    world.dag.state().rotten = Some(PASSIVE);
    world.once().await?;
    world.dag.deliver("ann", "third");
    world.once().await?;
    world.expect("ann", &["first", "second", "third"]).await
}

#[tokio::test(start_paused = true)]
async fn a_lost_body_is_a_gap_until_the_dag_has_it_again() -> Result<()> {
    // One is met by the first base, and the other by a segment.
    for lost in ["second", "third"] {
        let world = World::new().await?;
        world.dag.state().lost = Some(lost);
        assert_eq!(world.once().await.is_ok(), lost == "third");
        let recorded = async || {
            anyhow::Ok(world.repository().await?.point_at(None).await?.header.missing_bodies)
        };
        assert_eq!(recorded().await?, u64::from(lost == "second"));
        world.dag.deliver("ann", "third");
        world.dag.deliver("ann", "fourth");
        for _ in 0..2 {
            world.fails("lacks the content of 1 message").await?;
            assert_eq!(recorded().await?, 1);
        }
        let repository = world.repository().await?;
        let saved = repository.mailbox(&repository.point_at(None).await?, id("ann")).await?;
        ensure!(*saved.rows() == world.dag.rows("ann"));
        for body in ["first", "second", "third", "fourth"] {
            let read =
                repository.body(&saved.bodies, blake3::hash(body.as_bytes()).as_bytes()).await;
            assert_eq!(read.err().map(|it| it.code()), (body == lost).then_some("BODY_MISSING"));
        }

        world.dag.state().lost = None;
        assert_eq!(world.once().await?.gauges().missing_bodies, Some(0));
        assert_eq!(recorded().await?, 0);
        world.expect("ann", &["first", "second", "third", "fourth"]).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_body_that_the_dag_loses_outlives_the_objects_that_first_had_it() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    world.dag.state().lost = Some("second");
    let first_bases = world.names("bases/");
    for _ in 0..4 {
        world.wait(31 * DAY);
        world.once().await?;
    }
    ensure!(world.names("bases/").iter().all(|name| !first_bases.contains(name)));
    world.expect("ann", &["first", "second"]).await
}

#[tokio::test(start_paused = true)]
async fn a_first_base_has_a_message_that_is_deleted_right_after_its_point() -> Result<()> {
    let world = World::new().await?;
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    rounds.take(None).await?;
    world.dag.expunge("ann", 1);
    Schedule::new(agent.context.clone()).drain().await?;
    assert_eq!(world.restored(id("ann").into(), None).await?, ["first", "second"]);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_base_takes_from_the_repository_what_the_dag_cannot_give() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let old_bases = world.names("bases/");
    world.dag.state().down.insert(DB1);
    world.wait(30 * DAY);
    world.fails("database DB1").await?;
    old_bases.iter().for_each(|name| world.target.lose(name));
    world.expect("ann", &["first", "second"]).await
}

#[tokio::test(start_paused = true)]
async fn the_weekly_comparison_corrects_a_mirror_that_missed_a_change() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    world.dag.state().overlooked = Some(id("ann"));
    world.dag.deliver("ann", "overlooked");
    world.wait(6 * DAY);
    assert_eq!(world.once().await?.mirror_mismatches.get(), 0);
    assert_eq!(world.restored(id("ann").into(), None).await?, ["first", "second"]);
    world.wait(DAY);
    let health = world.once().await?;
    assert_eq!(
        (health.mirror_mismatches.get(), health.gauges().last_comparison_ms),
        (1, Some(world.now()))
    );
    world.expect("ann", &["first", "second", "overlooked"]).await
}

#[tokio::test(start_paused = true)]
async fn a_second_disaster_finds_the_source_point_and_the_held_messages() -> Result<()> {
    let mut world = World::new().await?;
    world.once().await?;
    let source_ms = world.now();
    world.dag.expunge("ann", 1);
    world.once().await?;

    world.dag = Dag::new(2);
    world.dag.state().overview.is_restoring = true;
    world.dag.state().overview.databases.insert(DB1, ("Holding".into(), Kind::Holding));
    let mut mark = Restore {
        time: timestamp(world.now()),
        point: 1,
        dag: DagId([2; 16]),
        jump: 1,
        scope: Scope::Dag,
        trust_until: None,
        is_finished: false,
    };
    world.repository().await?.write_mark(Mark::Restore(mark.clone())).await?;
    world.dag.create("ann", DB1);
    world.dag.deliver("ann", "held");
    for _ in 0..4 {
        world.wait(31 * DAY);
        world.once().await?;
    }
    assert_eq!(world.restored(id("ann").into(), Some(source_ms)).await?, ["first", "second"]);
    assert_eq!(world.restored(id("ann").into(), None).await?, ["second"]);
    assert_eq!(world.restored(MailboxRef::holding(id("ann")), None).await?, ["held"]);
    // The new directory has not listed Bob yet.
    let point = world.repository().await?.point_at(None).await?;
    ensure!(point.find("bob@example.org").is_some() && point.entry(id("bob")).is_ok());

    world.dag.create("ann", DB2);
    world.dag.deliver("ann", "held");
    world.dag.state().overview.is_restoring = false;
    mark.is_finished = true;
    world.repository().await?.write_mark(Mark::Restore(mark)).await?;
    world.once().await?;
    world.expect("ann", &["held"]).await?;
    let point = world.repository().await?.point_at(None).await?;
    assert_eq!(Vec::from_iter(point.mailboxes.into_keys()), [id("ann").into()]);
    ensure!(world.restored(id("ann").into(), Some(source_ms)).await.is_err());
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn rows_of_a_newer_dag_are_saved_unchanged_but_not_restored() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    ensure!(world.repository().await?.point_at(None).await?.understood().is_ok());
    world.dag.state().overview.version = dag_types::ReadableVersions::OURS.newest.0 + 1;
    world.dag.write_unknown_row("ann");
    world.once().await?;
    world.expect("ann", &["first", "second"]).await?;
    let refused = world.repository().await?.point_at(None).await?.understood().err();
    assert_eq!(refused.map(|error| error.code()), Some("POINT_TOO_NEW"));
    Ok(())
}
