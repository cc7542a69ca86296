//! What the nodes report about their indexes.

use std::time::{Duration, Instant};

use dag_api::admin::v1::DatabaseCopy;

use crate::arena::Arena;

/// The node setting that turns off the word index.
pub const WORDS_OFF: &str = "index.words=false";
/// Reports arrive once a second, so a backlog can seem empty for that long after a delivery.
const STEADY: Duration = Duration::from_secs(3);

/// Waits until the full copies of each database have no backlog and their indexes no longer change.
/// Returns those copies, and the moment since which that has held. The caller sets the deadline.
pub async fn settled(arena: &Arena) -> anyhow::Result<(Vec<DatabaseCopy>, Instant)> {
    let (mut last, mut since) = (Vec::new(), Instant::now());
    loop {
        let status = arena.status().await?;
        let is_current = |copy: &DatabaseCopy| {
            copy.index.as_ref().is_some_and(|index| index.backlog_messages == Some(0))
        };
        let full = arena.cluster.nodes().len() - usize::from(arena.cluster.node("w").is_ok());
        let copies: Vec<_> = status.copies.into_iter().filter(is_current).collect();
        let indexes: Vec<_> = copies.iter().map(|copy| copy.index.clone()).collect();
        if copies.len() < full * status.databases.len() || indexes != last {
            (last, since) = (indexes, Instant::now());
        } else if since.elapsed() >= STEADY {
            return Ok((copies, since));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
