//! What ends a leadership, and what does not. The simulation has the cases that depend on exact times.

use std::time::Duration;

use dag_types::NodeId;
use replication::{Options, Role, Timeouts};

use crate::cluster::{Cluster, DB, Ground, patience, replica, until};
use crate::cut::others;

/// Followers wait for a silent leader for longer than any test does.
const PATIENT: Timeouts = Timeouts { heartbeat: 60, election_min: 119_000, election_max: 120_000 };

#[tokio::test(flavor = "multi_thread")]
async fn responses_that_take_longer_than_a_heartbeat_interval_count() {
    let mut cluster = Cluster::new(3, Ground::Simulated, Options::default()).await;
    cluster.create_database(DB, 3, 3).await;
    cluster.put("before", b"1").await;
    let group = cluster.group(cluster.active(DB).await, DB);
    let serving = group.serving();
    cluster.network.delay(Duration::from_millis(200));
    for _ in 0..10 {
        group.read_barrier(patience()).await.expect("confirmed by late responses");
    }
    assert_eq!(group.serving(), serving);
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transfer_waits_longer_for_a_distant_target() {
    let options = Options { timeouts: PATIENT, ..Options::default() };
    let mut cluster = Cluster::new(3, Ground::Simulated, options).await;
    cluster.create_database(DB, 3, 3).await;
    cluster.put("before", b"1").await;
    let active = cluster.active(DB).await;
    let (group, target) = (cluster.group(active, DB), others(active)[0]);
    // The four messages of a transfer then take more than two seconds.
    cluster.network.delay(Duration::from_millis(600));
    group.read_barrier(patience()).await.expect("the round trip has been measured");
    assert_eq!(group.transfer(replica(target), patience()).await, Ok(()));
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_connection_starts_an_election_and_a_reset_does_not() {
    let options = Options { timeouts: PATIENT, ..Options::default() };
    let mut cluster = Cluster::new(3, Ground::Simulated, options).await;
    cluster.create_database(DB, 3, 3).await;
    cluster.put("before", b"1").await;
    let active = cluster.active(DB).await;
    let term = cluster.status(active).term;
    for _ in 0..20 {
        others(active).iter().for_each(|it| cluster.network.reset(NodeId(active), NodeId(*it)));
        cluster.group(active, DB).read_barrier(patience()).await.expect("it still leads");
    }
    assert_eq!(cluster.status(active).term, term);
    // Both followers must have had a heartbeat on their present streams.
    tokio::time::sleep(Duration::from_millis(500)).await;
    let is_heard = || cluster.status(active).followers.iter().all(|it| it.silent_ms < Some(400));
    until("both followers respond", is_heard).await;
    cluster.kill(active).await;
    cluster.put("after", b"2").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_only_a_minority_hears_lets_the_majority_elect_another() {
    let mut cluster = Cluster::with_database(5, 5, Ground::Simulated).await;
    cluster.put("before", b"1").await;
    let active = cluster.active(DB).await;
    let others: Vec<u64> = (1..=5).filter(|id| *id != active).collect();
    // The only majority needs the vote of the follower that still hears the leader.
    cluster.kill(others[0]).await;
    others[1..3].iter().for_each(|id| cluster.network.cut(NodeId(active), NodeId(*id)));
    until("it steps down", || cluster.status(active).role != Role::Leader).await;
    cluster.put("after", b"2").await;
    cluster.stop().await;
}
