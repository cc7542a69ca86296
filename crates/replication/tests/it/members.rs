//! Members come, vote, and go.

use std::collections::{BTreeMap, BTreeSet};

use dag_types::NodeId;
use replication::{Member, MembersError, Role};

use crate::cluster::{Cluster, DB, Ground, patience, replica, until};

fn voters(cluster: &Cluster, id: u64) -> Vec<u64> {
    let members = cluster.status(id).members;
    members.iter().filter(|member| member.voter).map(|member| member.node.0).collect()
}

/// Two sites with two nodes each: A is 1 and 2, B is 3 and 4. The database moves from A to B.
#[tokio::test(flavor = "multi_thread")]
async fn a_database_moves_to_the_other_site_by_a_joint_change_and_a_transfer() {
    let mut cluster = Cluster::new(4, Ground::Simulated, crate::cluster::options()).await;
    cluster.create_database(DB, 4, 3).await;
    cluster.put("key", b"1").await;
    let active = cluster.active(DB).await;
    let learner = BTreeMap::from([(replica(4), Member::copy(NodeId(4)))]);
    cluster.group(active, DB).add_learners(&learner, patience()).await.expect("B2 learns");
    cluster.has(4, "key", b"1").await;
    until("B2 knows its place", || voters(&cluster, 4) == [1, 2, 3]).await;
    assert_eq!(cluster.status(4).role, Role::Learner);

    let moved = BTreeSet::from([replica(3), replica(4), replica(1)]);
    cluster.group(active, DB).change_voters(&moved, patience()).await.expect("B1 B2 A1 vote");
    let status = cluster.status(active);
    assert!(!status.joint);
    assert_eq!(voters(&cluster, active), [1, 3, 4]);
    let active = cluster.active(DB).await;
    if active != 4 {
        cluster.group(active, DB).transfer(replica(4), patience()).await.expect("B2 leads");
    }
    cluster.put("key", b"2").await;
    assert_eq!(cluster.active(DB).await, 4);
    let gone = BTreeSet::from([replica(2)]);
    cluster.group(4, DB).remove_learners(&gone, patience()).await.expect("A2 leaves");
    until("A2 is no member", || cluster.status(4).members.len() == 3).await;
    cluster.put("key", b"3").await;
    for id in [1, 3, 4] {
        cluster.has(id, "key", b"3").await;
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_learner_does_not_count_for_a_majority() {
    let mut cluster = Cluster::new(3, Ground::Simulated, crate::cluster::options()).await;
    cluster.create_database(DB, 3, 2).await;
    cluster.put("key", b"1").await;
    let active = cluster.active(DB).await;
    let learner = BTreeMap::from([(replica(3), Member::copy(NodeId(3)))]);
    cluster.group(active, DB).add_learners(&learner, patience()).await.expect("learns");
    cluster.has(3, "key", b"1").await;
    let voter = if active == 1 { 2 } else { 1 };
    cluster.kill(voter).await;
    let soon = tokio::time::Instant::now() + std::time::Duration::from_secs(2);
    let command = crate::machine::put("key", b"2");
    cluster.group(active, DB).propose(command, soon).await.expect_err("one of two voters");
    cluster.start_node(voter).await;
    cluster.put("key", b"3").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn members_are_changed_by_the_leader_only() {
    let cluster = Cluster::with_database(3, 3, Ground::Simulated).await;
    cluster.put("key", b"1").await;
    let active = cluster.active(DB).await;
    let follower = if active == 1 { 2 } else { 1 };
    let two = BTreeSet::from([replica(1), replica(2)]);
    let refused = cluster.group(follower, DB).change_voters(&two, patience()).await;
    assert!(matches!(refused, Err(MembersError::NotLeader(_))), "{refused:?}");
    let unknown = BTreeSet::from([replica(1), replica(8)]);
    let refused = cluster.group(active, DB).change_voters(&unknown, patience()).await;
    assert!(matches!(refused, Err(MembersError::Refused { .. })), "{refused:?}");
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_change_waits_until_a_new_leader_has_committed_its_first_entry() {
    let cluster = Cluster::with_database(3, 3, Ground::Simulated).await;
    cluster.put("key", b"1").await;
    let voters = BTreeSet::from([1, 2, 3].map(replica));
    for _ in 0..10 {
        let old = cluster.active(DB).await;
        let new = cluster.group(old % 3 + 1, DB);
        let change = async {
            while new.status().role != Role::Leader {
                tokio::task::yield_now().await;
            }
            new.change_voters(&voters, patience()).await
        };
        let old = cluster.group(old, DB);
        let (moved, changed) = tokio::join!(old.transfer(new.replica(), patience()), change);
        assert_eq!((moved, changed), (Ok(()), Ok(())));
    }
    cluster.stop().await;
}

/// Nodes 1 and 2 are servers, 3 is the witness, and the learner 4 is to replace 2, which has stopped.
async fn before_a_replacement() -> Cluster {
    let mut cluster = Cluster::new(4, Ground::Simulated, crate::cluster::options()).await;
    cluster.node(3).is_witness = true;
    cluster.create_database(DB, 4, 1).await;
    cluster.put("key", b"1").await;
    let active = cluster.group(1, DB);
    active.ensure_seal_key([7; 32], patience()).await.expect("a key");
    let member = |id| (replica(id), Member { node: NodeId(id), log_only: id == 3 });
    active.add_learners(&[2, 3, 4].map(member).into(), patience()).await.expect("they learn");
    active.change_voters(&[1, 2, 3].map(replica).into(), patience()).await.expect("they vote");
    cluster.kill(2).await;
    cluster.put("key", b"2").await;
    let is_level = |it: &replication::FollowerStatus| {
        it.replica == replica(2) || it.matched == active.status().last
    };
    until("the others are level", || active.status().followers.iter().all(is_level)).await;
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_has_missed_its_promotion_is_completed_by_the_witness() {
    let mut cluster = before_a_replacement().await;
    cluster.network.cut(NodeId(1), NodeId(4));
    let replaced = [1, 3, 4].map(replica).into();
    cluster.group(1, DB).change_voters(&replaced, patience()).await.expect("4 votes");
    cluster.put("key", b"3").await;
    assert_eq!(voters(&cluster, 4), [1, 2, 3]);
    cluster.kill(1).await;
    assert_eq!(cluster.active(DB).await, 4);
    cluster.has(4, "key", b"3").await;
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_change_begins_while_the_present_voters_lack_a_majority() {
    let mut cluster = before_a_replacement().await;
    cluster.kill(3).await;
    let replaced = [1, 3, 4].map(replica).into();
    let refusal = cluster.group(1, DB).change_voters(&replaced, patience()).await;
    assert!(matches!(refusal, Err(MembersError::Refused { .. } | MembersError::NotLeader(_))));
    assert!(!cluster.status(1).joint);
    cluster.stop().await;
}
