//! The lock test is repeated, and the agent and every reader use its result.

use std::sync::Arc;

use anyhow::Result;
use backup::{Config, Key, Repository, timestamp};
use backup_target::{Directory, Target as _};

use super::world::{DAY, World};
use crate::context::millis;
use crate::upkeep::Housekeeping;

#[tokio::test(start_paused = true)]
async fn a_running_agent_follows_a_lock_that_is_added_and_removed() -> Result<()> {
    let (world, period) = (World::new().await?, 65 * DAY);
    world.once().await?;
    let (first_ms, agent) = (world.now(), world.start(&world.mirror("mirror")).await?);
    agent.rounds().await?.take(None).await?;
    let seen = async || {
        Housekeeping::new(agent.context.clone()).pass().await;
        let gauges = agent.context.health.gauges();
        (gauges.is_locked, gauges.locked_until_ms)
    };
    assert_eq!(seen().await, (Some(false), None));

    world.wait(DAY);
    world.target.set_lock(Some(period));
    let repository = world.repository().await?;
    repository.lock_existing(period).await?;
    for _ in 0..2 {
        repository.record_lock(period.as_secs()).await?;
    }
    let [result] = &world.names("config.")[..] else { panic!("one result is recorded") };
    assert_eq!(seen().await, (Some(true), Some(first_ms + millis(period))));

    // Only a holder of the key can record a result.
    let forged = result.replace(&format!("000001-{}", period.as_secs()), "000002-0");
    world.target.put(&forged, "".into()).await?;
    assert_eq!(world.repository().await?.config().lock_seconds, period.as_secs());

    repository.record_lock(0).await?;
    assert_eq!(seen().await, (Some(false), None));
    let end = world.repository().await?.config().earlier_locks_end;
    assert_eq!(end, Some(timestamp(world.now() + millis(period))));
    Ok(())
}

#[tokio::test]
async fn a_locked_repository_in_a_directory_is_not_locked() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let config = Config { locked: true, lock_seconds: 86_400, ..Config::new(timestamp(0)) };
    let target = Arc::new(Directory::new(folder.path()));
    let repository = Repository::create(target, Key::generate(), config).await?;
    assert_eq!((repository.config().locked, repository.config().lock_seconds), (false, 0));
    Ok(())
}
