use dag_node::copies::reports::copies::a_status;

use super::super::members::tests::leaving;
use super::*;

#[test]
fn a_list_counts_once_more_than_half_of_the_old_and_of_the_new_one_have_it() {
    use dag_types::{LogId, ReplicaId};
    let at = |index| Some(LogId { term: 1, index });
    // What the leader, which is node 1, has on its disk, and what the others are known to have.
    let counts = |site: &[u64], durable: u64, matched: &[(u64, u64)]| {
        let follower = |(node, index): &(u64, u64)| replication::FollowerStatus {
            replica: ReplicaId(*node + 100),
            node: NodeId(*node),
            matched: at(*index),
            silent_ms: Some(0),
        };
        let mut status = a_status(replication::Role::Leader);
        status.durable = at(durable);
        status.followers = matched.iter().map(follower).collect();
        let last = NodeId(*site.last().unwrap());
        list_is_on_disk(&leaving(site), &status, last, NodeId(1))
    };
    assert!(counts(&[1, 2, 3], 10, &[(2, 10), (3, 0)]), "the leaving one is dead");
    assert!(!counts(&[1, 2, 3], 10, &[(2, 9), (3, 10)]), "half of the new list only");
    assert!(!counts(&[1, 2, 3], 9, &[(2, 10), (3, 10)]), "in the leader's memory only");
    assert!(counts(&[1, 2], 10, &[(2, 10)]));
    assert!(!counts(&[1, 2], 10, &[(2, 9)]), "of two nodes it is both");
}
