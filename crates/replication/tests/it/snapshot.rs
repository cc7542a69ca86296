//! A follower that lags beyond the purged log gets the difference to the leader's state.

use std::time::Duration;

use dag_types::NodeId;
use replication::{Event, Group, LogLimit, Purge, Retention};

use crate::cluster::{Cluster, DB, Ground, until};

pub fn eager_purge() -> replication::Options {
    let purge = Purge {
        keep_bytes: u64::MAX,
        awaits_retention: false,
        keep_entries: 10,
        lagging_entries: 10,
        batch_entries: 1,
        interval: Duration::from_millis(20),
    };
    replication::Options { purge, ..crate::cluster::options() }
}

/// Writes until the log of every living copy begins behind what node `lagging` has.
pub async fn purge_beyond(cluster: &Cluster, lagging: u64, has: u64) {
    for round in 0..60 {
        cluster.put(&format!("{round}"), &[round as u8; 20_000]).await;
    }
    let living: Vec<u64> = cluster.living().into_iter().filter(|id| *id != lagging).collect();
    for id in living {
        cluster.nodes[&id].flush(DB).await;
        until("the log is purged", || {
            let status = cluster.status(id);
            assert!(status.purged <= status.flushed, "purged beyond what a crash keeps");
            status.purged.is_some_and(|purged| purged.index > has)
        })
        .await;
    }
}

/// The new state is seen a moment before its event is told.
pub async fn is_given_a_state(cluster: &Cluster, id: u64) {
    until("a state was put in place", || {
        cluster.life(id).told(|event| matches!(event, Event::Installed { .. }))
    })
    .await;
}

/// Readers do not stop for a replacement, and must neither hold it up nor trip it.
fn read_all_the_time(group: Group) -> tokio::task::JoinHandle<()> {
    tokio::spawn(async move {
        loop {
            let _ = crate::machine::value(&*group.view(), "first");
            let _ = group.digest_marks();
            tokio::task::yield_now().await;
        }
    })
}

/// Three copies with one key, and the index of the last entry on node 3.
async fn with_first_entry(ground: Ground) -> (Cluster, u64) {
    let mut cluster = Cluster::new(3, ground, eager_purge()).await;
    cluster.create_database(DB, 3, 3).await;
    cluster.put("first", b"1").await;
    cluster.has(3, "first", b"1").await;
    let has = cluster.status(3).last.expect("a log").index;
    (cluster, has)
}

async fn a_lagging_follower_gets_a_snapshot(ground: Ground) {
    let (mut cluster, has) = with_first_entry(ground).await;
    cluster.kill(3).await;
    purge_beyond(&cluster, 3, has).await;
    cluster.start_node(3).await;
    let reader = read_all_the_time(cluster.group(3, DB));
    cluster.has(3, "59", &[59; 20_000]).await;
    reader.abort();
    let _ = reader.await;
    is_given_a_state(&cluster, 3).await;
    assert_eq!(cluster.status(3).failed, None);
    cluster.put("after", b"2").await;
    cluster.has(3, "after", b"2").await;
    cluster.digests_are_equal().await;
    // The state that was put in place is the one that is opened again.
    cluster.kill(3).await;
    cluster.start_node(3).await;
    cluster.has(3, "after", b"2").await;
    cluster.has(3, "7", &[7; 20_000]).await;
    cluster.digests_are_equal().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_lags_beyond_the_log_gets_a_snapshot() {
    a_lagging_follower_gets_a_snapshot(Ground::Simulated).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_lags_beyond_the_log_gets_a_snapshot_over_grpc_and_rocksdb() {
    a_lagging_follower_gets_a_snapshot(Ground::Real).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_waits_for_the_views_of_the_old_state() {
    let (cluster, has) = with_first_entry(Ground::Simulated).await;
    let view = cluster.group(3, DB).view();
    cluster.network.cut(NodeId(1), NodeId(3));
    cluster.network.cut(NodeId(2), NodeId(3));
    purge_beyond(&cluster, 3, has).await;
    cluster.network.heal();
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(!cluster.life(3).told(|event| matches!(event, Event::Installed { .. })));
    assert_eq!(crate::machine::value(&*view, "first").as_deref(), Some(&b"1"[..]));
    drop(view);
    cluster.has(3, "59", &[59; 20_000]).await;
    cluster.digests_are_equal().await;
    cluster.stop().await;
}

/// A power cut during and after the replacement leaves one of the two states, whole.
#[tokio::test(flavor = "multi_thread")]
async fn a_snapshot_that_was_put_in_place_survives_a_power_cut() {
    let (mut cluster, has) = with_first_entry(Ground::Simulated).await;
    cluster.kill(3).await;
    purge_beyond(&cluster, 3, has).await;
    cluster.start_node(3).await;
    is_given_a_state(&cluster, 3).await;
    cluster.crash(3).await;
    cluster.start_node(3).await;
    cluster.has(3, "59", &[59; 20_000]).await;
    cluster.digests_are_equal().await;
    cluster.stop().await;
}

async fn a_lagging_follower_catches_up_by_difference(ground: Ground) {
    let mut cluster = Cluster::new(3, ground, eager_purge()).await;
    cluster.create_database(DB, 3, 3).await;
    cluster.put("changed", b"1").await;
    cluster.put("kept", b"1").await;
    cluster.has(3, "kept", b"1").await;
    cluster.nodes[&3].flush(DB).await;
    let has = cluster.status(3).last.expect("a log").index;
    cluster.kill(3).await;
    cluster.put("changed", b"2").await;
    purge_beyond(&cluster, 3, has).await;
    cluster.start_node(3).await;
    is_given_a_state(&cluster, 3).await;
    cluster.has(3, "changed", b"2").await;
    cluster.has(3, "kept", b"1").await;
    cluster.has(3, "59", &[59; 20_000]).await;
    cluster.digests_are_equal().await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_lags_beyond_the_log_catches_up_by_difference() {
    a_lagging_follower_catches_up_by_difference(Ground::Simulated).await;
    a_lagging_follower_catches_up_by_difference(Ground::Real).await;
}

/// A passive copy, which has no followers, keeps what its node says that others need.
#[tokio::test(flavor = "multi_thread")]
async fn the_log_is_kept_within_its_limits_and_an_erasure_overrides_them() {
    let mut options = eager_purge();
    options.purge.awaits_retention = true;
    let mut cluster = Cluster::new(3, Ground::Simulated, options).await;
    cluster.create_database(DB, 3, 3).await;
    for round in 0..60 {
        cluster.put(&format!("{round}"), &[round as u8; 20_000]).await;
    }
    let passive = (1..=3).find(|id| !cluster.status(*id).serving).expect("a passive copy");
    cluster.has(passive, "59", &[59; 20_000]).await;
    cluster.nodes[&passive].flush(DB).await;
    let (group, last) =
        (cluster.group(passive, DB), cluster.status(passive).flushed.unwrap().index);
    let is_purged_through = async |index| {
        until("the log is purged", || group.status().purged.is_some_and(|at| at.index >= index))
            .await;
        assert_eq!(group.status().purged.map(|at| at.index), Some(index));
    };
    let entries = |count: u64| LogLimit { bytes: count * 20_000 + 10_000, entries: u64::MAX };
    let retention = |needed_after, is_seeding, absent| Retention {
        needed_after: Some(needed_after),
        is_seeding,
        absent,
        present: entries(40),
    };

    group.retain(retention(last - 50, false, entries(100)));
    is_purged_through(last - 50).await;
    group.retain(retention(last - 50, true, entries(20)));
    is_purged_through(last - 40).await;
    group.retain(retention(last - 40, false, LogLimit { bytes: u64::MAX, entries: 30 }));
    until("the limit is reached", || group.status().purged.unwrap().index >= last - 30).await;
    // The copy has now been left behind, so only the tail stays.
    is_purged_through(last - 10).await;
    group.retain(retention(last - 10, true, entries(100)));
    group.purge_through(Some(last));
    is_purged_through(last).await;
    drop(group);
    cluster.stop().await;
}
