//! A leader computes its entries before they commit, and nobody can tell.

use std::time::Duration;

use replication::ProposeError;
use tokio::time::Instant;

use crate::cluster::{Cluster, DB, Ground, until};
use crate::cut::{isolate, others};
use crate::machine::{PANIC, POISON, put};

/// Has the leader append an entry that cannot commit, and waits until it has computed the effect.
async fn strand(cluster: &Cluster, key: &str) -> u64 {
    let leader = cluster.active(DB).await;
    isolate(cluster, leader);
    let soon = Instant::now() + Duration::from_millis(100);
    let proposed = cluster.group(leader, DB).propose(put(key, b"stranded"), soon).await;
    assert!(matches!(proposed, Err(ProposeError::OutcomeUnknown { .. })), "{proposed:?}");
    let machine = &cluster.nodes[&leader].machines[&DB];
    until("the leader computes the entry", || machine.computations(key) > 0).await;
    leader
}

#[tokio::test(flavor = "multi_thread")]
async fn an_entry_that_never_commits_leaves_no_row_and_fails_no_copy() {
    for key in ["lost", POISON, PANIC] {
        let cluster = Cluster::with_database(3, 3, Ground::Simulated).await;
        cluster.put("before", b"1").await;
        let old = strand(&cluster, key).await;
        assert_eq!(cluster.value(old, key), None);
        let serves = |id: u64| cluster.group(id, DB).serving().is_ok();
        until("another copy serves", || others(old).into_iter().any(serves)).await;

        cluster.network.heal();
        cluster.put("after", b"2").await;
        cluster.has(old, "after", b"2").await;
        assert_eq!(cluster.value(old, key), None);
        assert_eq!(cluster.nodes[&old].machines[&DB].computations(key), 1);
        cluster.digests_are_equal().await;
        cluster.stop().await;
    }
}
