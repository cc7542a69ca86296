//! Failed uploads, lost mirrors, second agents, wrong DAGs and wrong clocks.

use std::fs;
use std::sync::atomic::Ordering;

use anyhow::{Result, ensure};
use backup_target::{CONFIG, ErrorKind, Fault, Operation};

use super::dag::{DB1, Dag, id};
use super::world::{DAY, Started, World};
use crate::mirror::Claim;
use crate::resume::resume;
use crate::rounds::SecondAgent;
use crate::upkeep::Housekeeping;

fn fail_puts(world: &World, prefix: &'static str, fault: Fault) {
    world.target.inject(move |operation, name| {
        (operation == Operation::Put && name.starts_with(prefix)).then_some(fault)
    });
}

async fn expect_no_problem(world: &World) -> Result<()> {
    assert_eq!(world.repository().await?.problems(0), []);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_segment_whose_upload_failed_is_sent_again_after_a_restart() -> Result<()> {
    for fault in [Fault::Fail(ErrorKind::Unavailable), Fault::LoseResponse] {
        let world = World::new().await?;
        world.once().await?;
        world.dag.deliver("ann", "only in the saved segment");
        fail_puts(&world, "segments/", fault);
        world.fails("restore point").await?;
        let failed_ms = world.now();
        world.dag.expunge("ann", 3);
        world.target.heal();
        assert_eq!(world.once().await?.bases.get(), 0);
        let then = world.restored(id("ann").into(), Some(failed_ms)).await?;
        assert_eq!(then, ["first", "second", "only in the saved segment"]);
        world.expect("ann", &["first", "second"]).await?;
        expect_no_problem(&world).await?;
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_running_agent_does_not_take_its_own_unconfirmed_upload_for_another_agents() -> Result<()>
{
    let world = World::new().await?;
    world.once().await?;
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    for fault in [Fault::LoseResponse, Fault::Fail(ErrorKind::Full)] {
        world.dag.deliver("bob", "more");
        fail_puts(&world, "segments/", fault);
        ensure!(rounds.take(None).await.is_err());
        world.target.heal();
        rounds.take(None).await?;
    }
    assert_eq!(agent.context.health.comparisons.get(), 0);
    world.expect("bob", &["for bob", "more", "more"]).await?;
    expect_no_problem(&world).await
}

#[tokio::test(start_paused = true)]
async fn a_capture_that_misses_its_round_does_not_wait_for_the_next_interval() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    world.dag.deliver("ann", "late");
    let interval = world.settings.interval;
    world.dag.state().delay = interval * 6 / 10;
    let Started { context, mirror, saved } = world.start(&world.mirror("mirror")).await?;
    let serving = crate::agent::serve(context, &mirror, saved);
    ensure!(tokio::time::timeout(interval * 9 / 10, serving).await.is_err());
    world.expect("ann", &["first", "second", "late"]).await
}

#[tokio::test(start_paused = true)]
async fn a_first_backup_resumes_wherever_an_upload_failed() -> Result<()> {
    for prefix in ["segments/", "dag/", "bases/"] {
        for fault in [Fault::Fail(ErrorKind::Full), Fault::LoseResponse] {
            let world = World::new().await?;
            fail_puts(&world, prefix, fault);
            // The second attempt of a run finds the `dag/` object whose response was lost.
            let is_overcome = (prefix, fault) == ("dag/", Fault::LoseResponse);
            assert_eq!(world.once().await.is_ok(), is_overcome, "{prefix} {fault:?}");
            world.target.heal();
            world.dag.deliver("ann", "third");
            world.once().await?;
            world.expect("ann", &["first", "second", "third"]).await?;
            world.expect("bob", &["for bob"]).await?;
            expect_no_problem(&world).await?;
        }
    }
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_mirror_that_is_old_lost_or_corrupt_is_rebuilt_without_uploading_again() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let (mirror, mut bodies) = (world.mirror("mirror"), vec!["first", "second"]);
    for accident in ["old", "lost", "corrupt"] {
        match accident {
            "old" => drop(world.once_with(&world.mirror("other")).await?),
            "lost" => fs::remove_dir_all(&mirror)?,
            _ => fs::write(mirror.join("state/CURRENT"), "nonsense")?,
        }
        world.dag.deliver("ann", accident);
        bodies.push(accident);
        let health = world.once().await?;
        assert_eq!((health.uploaded_bodies.get(), health.bases.get()), (1, 0), "{accident}");
        world.expect("ann", &bodies).await?;
    }
    expect_no_problem(&world).await
}

#[tokio::test(start_paused = true)]
async fn newer_segments_are_replayed_without_reading_a_base() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    world.once_with(&world.mirror("other")).await?;
    world.dag.create("cat", DB1);
    world.dag.deliver("cat", "for cat");
    world.dag.expunge("ann", 1);
    world.dag.purge("bob");
    world.once_with(&world.mirror("other")).await?;
    world.target.inject(|operation, name| {
        (operation == Operation::Get && name.starts_with("bases/"))
            .then_some(Fault::Fail(ErrorKind::Denied))
    });
    let Started { context, mirror, saved } = world.start(&world.mirror("mirror")).await?;
    let saved = resume(&context, &mirror, &saved).await?;
    let digests = saved.entries.iter().map(|(slot, entry)| (*slot, entry.digest)).collect();
    assert_eq!(
        (saved.number(), saved.entries.len(), mirror.snapshot().digests()?),
        (3, 2, digests)
    );
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn without_a_mirror_and_a_readable_point_the_backup_starts_again() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    world.once().await?;
    fs::remove_dir_all(world.mirror("mirror"))?;
    world.target.corrupt(&world.names("segments/")[1], "nonsense");
    world.fails("missing or corrupt").await?;
    world.expect("ann", &["first", "second"]).await
}

#[tokio::test(start_paused = true)]
async fn of_two_agents_one_stops_and_the_other_continues() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    let first = world.start(&world.mirror("mirror")).await?;
    let second = world.start(&world.mirror("other")).await?;
    ensure!(Claim::new(&world.mirror("mirror")).is_err());
    let mut agents = vec![first.rounds().await?, second.rounds().await?];
    // Both pass their checks before either upload arrives, so the chain forks.
    fail_puts(&world, "segments/", Fault::Delay(DAY));
    world.dag.deliver("ann", "third");
    let [one, other] = &mut agents[..] else { unreachable!() };
    let later = async {
        tokio::time::sleep(DAY / 2).await;
        world.wait(std::time::Duration::from_secs(1));
        other.take(None).await
    };
    tokio::try_join!(one.take(None), later)?;
    world.target.heal();
    ensure!(other.take(None).await.is_err_and(|error| error.is::<SecondAgent>()));
    one.take(None).await?;
    world.expect("ann", &["first", "second", "third"]).await?;

    // The stopped one can take over, although its mirror is on the abandoned branch.
    drop(agents);
    drop((first, second));
    world.dag.deliver("ann", "fourth");
    world.once_with(&world.mirror("other")).await?;
    world.expect("ann", &["first", "second", "third", "fourth"]).await
}

#[tokio::test(start_paused = true)]
async fn an_empty_dag_is_not_saved_and_nothing_expires_meanwhile() -> Result<()> {
    let mut world = World::new().await?;
    world.once().await?;
    world.once().await?;
    let names = world.target.names();
    world.dag = Dag::new(2);
    world.wait(100 * DAY);
    world.fails("dagctl dag restore").await?;
    fs::remove_dir_all(world.mirror("mirror"))?;
    world.fails("dagctl dag restore").await?;
    assert_eq!(world.target.names(), names);
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn nothing_is_written_where_the_repository_has_disappeared() -> Result<()> {
    let world = World::new().await?;
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    rounds.take(None).await?;
    world.target.names().iter().for_each(|name| world.target.lose(name));
    ensure!(rounds.take(None).await.is_err_and(|error| error.to_string().contains(CONFIG)));
    Housekeeping::new(agent.context.clone()).pass().await;
    assert_eq!((world.target.names().len(), agent.context.health.gauges().damaged), (0, None));
    Ok(())
}

#[tokio::test(start_paused = true)]
async fn a_wrong_clock_neither_uploads_nor_deletes() -> Result<()> {
    let world = World::new().await?;
    for _ in 0..3 {
        world.wait(10 * DAY);
        world.once().await?;
    }
    let (names, right_ms) = (world.target.names(), world.now());
    for (wrong_ms, words) in
        [(right_ms + 400 * 86_400_000, "ahead of"), (right_ms - 120_000, "behind")]
    {
        world.now_ms.store(wrong_ms, Ordering::SeqCst);
        world.fails(words).await?;
        assert_eq!(world.target.names(), names);
    }

    // The clock jumps between a round and the expiry that follows it.
    world.now_ms.store(right_ms, Ordering::SeqCst);
    let agent = world.start(&world.mirror("mirror")).await?;
    let mut rounds = agent.rounds().await?;
    rounds.take(None).await?;
    world.now_ms.store(right_ms + 400 * 86_400_000, Ordering::SeqCst);
    Housekeeping::new(agent.context.clone()).pass().await;
    assert_eq!(world.target.calls(Operation::Delete), 0);
    ensure!(agent.context.health.failures(|_| true).concat().contains("ahead of"));
    Ok(())
}
