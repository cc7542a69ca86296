//! The numbers that the control log gives out behind a link of the lineage.
//!
//! Two sites that go on apart would both count on from the same number, and copy 43 of one would pass for copy 43
//! of the other. So each link begins a series of its own, made of its epoch and of the node that made it:
//!
//! | epoch 2, made by node 3 | |
//! | --- | --- |
//! | generation of the control group | 20300 |
//! | generations of databases | from 20301 |
//! | copies of the control group | 203000000 + node |
//! | other copies, databases, operations | from 203100000 |
//!
//! The maker stands in the first byte of the link's id, because the first release has to read every chain.

use alloc::collections::BTreeSet;

use crate::ids::{ActivationId, Generation, Lineage, NodeId, ReplicaId};
use crate::mutant::Mutant;

/// Both are prime, so that node numbers such as 101 and 201 keep apart.
const MAKERS: u64 = 97;
const CONTROL_COPIES: u64 = 99_991;
/// In the second byte of an id.
const BY_MINORITY: u8 = 0xff;

impl ActivationId {
    /// The id of a link that `maker` makes, one of `nodes`. `by_minority`: no more than half of its site's data
    /// nodes take part.
    pub fn made_by(maker: NodeId, nodes: &[NodeId], by_minority: bool, random: u128) -> Self {
        let mut taken = BTreeSet::new();
        let mut take = |node: NodeId| {
            let mut slots = (0..MAKERS).map(|step| (node.0 % MAKERS + step) % MAKERS);
            slots.find(|slot| taken.insert(*slot)).unwrap_or_default()
        };
        for node in nodes.iter().filter(|node| **node < maker) {
            take(*node);
        }
        let mut id = random.to_be_bytes();
        id[0] = take(maker) as u8;
        id[1] = if by_minority { BY_MINORITY } else { 0 };
        Self(id)
    }

    /// Tells the node that made the link from all other nodes.
    pub fn maker(self) -> u64 {
        u64::from(self.0[0]) % MAKERS
    }

    /// Whether no more than half of its site's data nodes made the link.
    pub fn is_by_minority(self) -> bool {
        self.0[1] == BY_MINORITY
    }
}

/// The numbers behind one link.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Series(u64);

impl Series {
    /// None behind the first link, where everything counts from the beginning.
    pub fn of(link: Lineage) -> Option<Self> {
        let maker = if Mutant::NumbersGivenTwice.planted() { 0 } else { link.activation.maker() };
        let epoch = link.epoch.min(u64::from(u16::MAX));
        (epoch > 1).then_some(Self(epoch * 100 + maker))
    }

    /// Of a control group that the link forms; those of databases follow it.
    pub fn generation(self) -> Generation {
        Generation(self.0 as u32 * 100)
    }

    /// A node's copy of that control group. A node that returns knows it from the chain alone.
    pub fn control_replica(self, node: NodeId) -> ReplicaId {
        ReplicaId(self.0 * 1_000_000 + node.0 % CONTROL_COPIES)
    }

    /// Of all other copies, of databases and of operations.
    pub fn first_number(self) -> u64 {
        self.0 * 1_000_000 + 100_000
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_two_makers_and_no_two_epochs_share_a_series() {
        let nodes = [1, 2, 98, 101, 195, 201, u64::MAX].map(NodeId);
        let series = |epoch, maker| {
            let activation = ActivationId::made_by(maker, &nodes, false, u128::MAX);
            assert!(!activation.is_by_minority());
            Series::of(Lineage { epoch, activation }).unwrap()
        };
        let of_epoch = |epoch| BTreeSet::from(nodes.map(|maker| series(epoch, maker)));
        assert_eq!((of_epoch(2).len(), of_epoch(3).len()), (nodes.len(), nodes.len()));
        assert!(of_epoch(2).last() < of_epoch(3).first());
        let series = series(2, NodeId(2));
        assert_eq!(series.generation(), Generation(20_200));
        assert!(nodes.iter().all(|node| series.control_replica(*node).0 < series.first_number()));
    }
}
