//! A node's addresses change, as an operator gave them after a renumbering.

use dag_types::StateView;
use dag_types::change::{Change, read};

use super::{Ruling, Verdict};
use crate::control::command::SetAddresses;
use crate::control::record::{NODES, NodeRecord, number_key};

pub(super) fn set<V: StateView>(change: &mut Change<'_, V>, order: &SetAddresses) -> Ruling<V> {
    let key = number_key(NODES, order.node);
    let node = read::<V, NodeRecord>(change.before(), &key, "a node")?;
    let Some(moved) = node.and_then(|node| order.moved(&node)) else {
        return Ok(Verdict::was_so());
    };
    change.put(key, &moved);
    Ok(Verdict::changed())
}

impl SetAddresses {
    /// The node at these addresses; none where they are of another store, of an earlier start, or no news. A host
    /// name stays, and so does an address of which nothing is said.
    pub fn moved(&self, node: &NodeRecord) -> Option<NodeRecord> {
        let mut moved = node.clone();
        for (known, given) in [
            (&mut moved.peer_address, &self.peer_address),
            (&mut moved.client_address, &self.client_address),
            (&mut moved.admin_address, &self.admin_address),
        ] {
            if known.parse::<core::net::SocketAddr>().is_ok() && !given.is_empty() {
                known.clone_from(given);
            }
        }
        let counts = node.store == self.store && node.addresses_of_boot < self.boot_counter;
        (counts && moved != *node)
            .then_some(NodeRecord { addresses_of_boot: self.boot_counter, ..moved })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::control::Order;
    use crate::scene::{Scene, store};

    #[test]
    fn the_addresses_of_the_latest_start_count() {
        let order = |disk, boot_counter, address: &str| SetAddresses {
            node: 1,
            store: store(disk),
            boot_counter,
            peer_address: address.into(),
            ..SetAddresses::default()
        };
        let peer_address = "10.0.0.1:1".into();
        let node = NodeRecord { peer_address, ..Scene::new("A1", &[]).control.nodes.remove(0) };
        let moved = order(1, 5, "10.1.0.1:1").moved(&node).unwrap();
        assert_eq!(
            (&*moved.peer_address, &moved.admin_address),
            ("10.1.0.1:1", &node.admin_address)
        );
        assert_eq!(order(1, 4, "10.2.0.1:1").moved(&moved), None);
        assert_eq!(order(2, 6, "10.2.0.1:1").moved(&moved), None);
        let named = NodeRecord { peer_address: "n1.example.org:1".into(), ..node };
        assert_eq!(order(1, 6, "10.2.0.1:1").moved(&named), None);
        Scene::new("A1", &[]).done(Order::SetAddresses(order(1, 5, "10.1.0.1:1")));
    }
}
