//! Comparing the content of all copies now and then, without a command.
//!
//! Copies of one log hold the same, and where they do not nobody would notice before a failover shows other
//! mail. So the active copy's node marks the log every half an hour, compares what each copy held at the mark,
//! and says which ones differ (`CONTENT_DIFFERS`).

mod digests;
mod mailboxes;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, ReplicaId};
use tokio::time::Instant;

use crate::copies::CopyNode;

const LOOK: Duration = Duration::from_secs(10);

/// Copies that differed at the last mark, of the databases that are active here.
#[derive(Debug, Default)]
pub struct Differing(Mutex<BTreeMap<DatabaseId, Vec<ReplicaId>>>);

impl Differing {
    /// Those of a database.
    pub fn of(&self, database: DatabaseId) -> Vec<ReplicaId> {
        self.held().get(&database).cloned().unwrap_or_default()
    }

    fn held(&self) -> MutexGuard<'_, BTreeMap<DatabaseId, Vec<ReplicaId>>> {
        self.0.lock().expect("no panic while it is held")
    }
}

/// Compares each database that is active here, until the node is stopped.
pub async fn run(node: Arc<CopyNode>) {
    let every = node.settings.scrub.compare.0;
    let mut due: BTreeMap<DatabaseId, Instant> = BTreeMap::new();
    while !node.stopping.is_cancelled() {
        for database in active(&node) {
            let at = *due.entry(database).or_insert_with(|| Instant::now() + every);
            if Instant::now() >= at {
                compare(&node, database).await;
                due.insert(database, Instant::now() + every);
            }
        }
        tokio::select! {
            () = tokio::time::sleep(LOOK.min(every)) => {}
            () = node.stopping.cancelled() => {}
        }
    }
}

fn active(node: &CopyNode) -> Vec<DatabaseId> {
    let Ok(member) = node.member() else { return Vec::new() };
    let groups = member.registry.groups();
    let serving = groups.iter().filter(|group| group.serving().is_ok());
    serving.map(|group| group.spec().database).filter(|id| *id != DatabaseId::CONTROL).collect()
}

async fn compare(node: &Arc<CopyNode>, database: DatabaseId) {
    let Some(copies) = node.digests(database).await else { return };
    let found = differing(&copies);
    if !found.is_empty() {
        tracing::error!(db = %database, ?found, "copies differ; run `dagctl db verify --deep` to \
            find the affected mailboxes");
    }
    node.differing.held().insert(database, found);
}

/// The copies that hold something else than most of them; the first one counts where that is undecided.
fn differing(copies: &[api::CopyDigest]) -> Vec<ReplicaId> {
    let known = copies.iter().filter(|copy| copy.state() == api::DigestState::Known);
    let same =
        |copy: &api::CopyDigest| known.clone().filter(|other| other.digest == copy.digest).count();
    // The last one of equals would win.
    let Some(most) = known.clone().rev().max_by_key(|copy| same(copy)) else { return Vec::new() };
    let others = known.clone().filter(|copy| copy.digest != most.digest);
    others.map(|copy| ReplicaId(copy.replica_id)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_that_is_alone_with_what_it_holds_differs_and_of_two_the_passive_one() {
        let judge = |digests: &[&'static [u8]]| {
            let copy = |(digest, replica_id): (&&'static [u8], u64)| api::CopyDigest {
                replica_id,
                state: api::DigestState::Known.into(),
                digest: (*digest).into(),
                ..api::CopyDigest::default()
            };
            let copies: Vec<_> = digests.iter().zip(1..).map(copy).collect();
            differing(&copies).into_iter().map(|replica| replica.0).collect::<Vec<_>>()
        };
        assert_eq!(judge(&[b"a", b"a", b"a"]), Vec::<u64>::new());
        assert_eq!(judge(&[b"a", b"b", b"b"]), [1], "the active one comes first");
        assert_eq!(judge(&[b"a", b"b", b"a"]), [2]);
        assert_eq!(judge(&[b"a", b"b"]), [2]);
        assert_eq!(judge(&[]), Vec::<u64>::new());
    }
}
