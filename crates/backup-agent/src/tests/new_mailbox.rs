//! A small mailbox that is created after the first backup.

use std::time::Duration;

use anyhow::Result;

use super::dag::{DB1, id};
use super::world::World;

#[tokio::test(start_paused = true)]
async fn a_mailbox_that_entered_through_a_segment_has_a_base_after_an_hour() -> Result<()> {
    let world = World::new().await?;
    world.once().await?;
    world.dag.create("cat", DB1);
    world.dag.deliver("cat", "welcome");
    for (minutes, bases) in [(0, 0), (60, 1), (60, 1)] {
        world.wait(Duration::from_secs(minutes * 60));
        world.once().await?;
        assert_eq!(world.names(&format!("bases/{}", id("cat"))).len(), bases);
    }
    world.expect("cat", &["welcome"]).await
}
