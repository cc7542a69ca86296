//! A node that has just restarted listens for a survivor before it asks for its first lease.
//!
//! A silent node may have continued alone, at an address that this one does not know. Its lineage
//! must arrive before a gate opens here, because an open gate does not yield to a minority. It is
//! not enough that a gate stops answering once it has heard the survivor: the answers that it gave
//! before still confirm the old control leader for almost a lease time.

use dag_types::Millis;

use crate::times::LeaseTimes;

/// A survivor calls once per renewal. This many calls are awaited.
const CALLS: u64 = 3;

/// What is known about another data node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Peer {
    /// It has not been heard.
    Silent,
    /// It has not been heard, but a process that may be this node calls from another address.
    Moving,
    /// Its gate is closed.
    Closed,
    /// Its gate is open in a newer lineage than this node's.
    Survivor,
    /// Its gate is open, and its lineage is not newer.
    Serving,
}

/// Whether a node that restarted `running` ago must still refrain from asking for a lease.
/// `move_delay` is how long it takes until a node is accepted at a new address.
pub fn awaits_survivor(
    times: &LeaseTimes,
    move_delay: Millis,
    running: Millis,
    peers: &[Peer],
) -> bool {
    // A gate adopts a minority's lineage only after it has been closed for the time of a promise.
    if running >= move_delay + times.promise() || peers.contains(&Peer::Serving) {
        return false;
    }
    peers.iter().any(|peer| match peer {
        Peer::Silent => running.0 < CALLS * times.renewal.0,
        // Having heard the survivor does not end the wait, which lasts until its lineage is adopted.
        Peer::Moving | Peer::Survivor => true,
        Peer::Closed | Peer::Serving => false,
    })
}

#[cfg(test)]
mod tests {
    use super::Peer::{Closed, Moving, Serving, Silent, Survivor};
    use super::*;

    #[test]
    fn a_restarted_node_waits_only_while_a_survivor_is_possible() {
        let cases: [(u64, &[Peer], bool); 10] = [
            (0, &[], false),
            (0, &[Closed, Closed], false),
            (1499, &[Closed, Silent], true),
            (1500, &[Closed, Silent], false),
            (0, &[Serving, Silent], false),
            (1500, &[Closed, Moving], true),
            (25_999, &[Closed, Survivor], true),
            (5000, &[Serving, Survivor], false),
            // Neither a clone nor a survivor that cannot be followed keeps the gate closed for ever.
            (26_000, &[Closed, Moving], false),
            (26_000, &[Closed, Survivor], false),
        ];
        for (running, peers, waits) in cases {
            let found =
                awaits_survivor(&LeaseTimes::DEFAULT, Millis(10_000), Millis(running), peers);
            assert_eq!(found, waits, "after {running} ms with {peers:?}");
        }
    }
}
