//! Where the nodes are now.
//!
//! The control log has the addresses with which nodes joined. A machine may get others, and a network new
//! numbers while all of it is off. So each node says with every question to another one where it listens since
//! its last start, and passes on what it heard of the others; of two words the one of the later start counts:
//!
//! ```text
//!  n3, at a new address ── how do you stand? I am at 10.1.0.3 ──► n1 ── n3 is at 10.1.0.3 ──► n2
//! ```
//! Where every node has moved none finds another, and `dagctl node reconnect` tells them. A node that joined by
//! name is looked up by its name, whatever it says. Whose certificate speaks as a node is never decided by what
//! nodes say: only what an operator gave counts there.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, RwLock};

use active_manager::control::command::SetAddresses;
use dag_api::admin::v1::NodeAddresses;
use dag_types::{NodeId, StoreId};
use prost::Message as _;
use storage::disk::{Disk, read_whole, replace_whole};

use crate::settings::Listen;

const FILE: &str = "addresses";
const FRAME_KEY: &[u8] = b"addresses";

/// What the nodes said last of where they are.
pub struct Addresses {
    disk: Arc<dyn Disk>,
    file: PathBuf,
    said: RwLock<BTreeMap<NodeId, NodeAddresses>>,
    /// What operators gave.
    given: RwLock<BTreeMap<NodeId, NodeAddresses>>,
}

/// As it is on the disk.
#[derive(Clone, PartialEq, prost::Message)]
struct Noted {
    #[prost(message, repeated, tag = "1")]
    nodes: Vec<NodeAddresses>,
    #[prost(message, repeated, tag = "2")]
    given: Vec<NodeAddresses>,
}

impl Addresses {
    /// Reads what was noted. A damaged file says nothing: the control log's addresses count.
    pub fn open(disk: Arc<dyn Disk>, root: &std::path::Path) -> io::Result<Self> {
        let file = root.join(FILE);
        let noted = match disk.exists(&file)? {
            false => None,
            true => dag_format::value::payload(FRAME_KEY, &read_whole(&*disk, &file)?.into())
                .ok()
                .and_then(|bytes| Noted::decode(bytes).ok()),
        };
        let Noted { nodes, given } = noted.unwrap_or_default();
        let table = |nodes: Vec<NodeAddresses>| {
            RwLock::new(nodes.into_iter().map(|said| (NodeId(said.node_id), said)).collect())
        };
        Ok(Self { disk, file, said: table(nodes), given: table(given) })
    }

    /// Takes what somebody says. Gives whether any of it is news.
    pub fn learn(&self, heard: impl IntoIterator<Item = NodeAddresses>) -> bool {
        let changed = take_later(&self.said, heard);
        if changed {
            self.save();
        }
        changed
    }

    /// Takes what an operator says.
    pub fn give(&self, given: &[NodeAddresses]) {
        if take_later(&self.given, given.iter().cloned()) {
            self.save();
        }
    }

    /// What operators gave, as orders of the control log.
    pub fn given(&self) -> Vec<SetAddresses> {
        let order = |given: &NodeAddresses| SetAddresses {
            node: given.node_id,
            store: given.store_id.clone(),
            boot_counter: given.boot_counter,
            peer_address: given.peer_address.clone(),
            client_address: given.api_address.clone(),
            admin_address: given.admin_address.clone(),
        };
        self.given.read().expect(UNPOISONED).values().map(order).collect()
    }

    fn save(&self) {
        let given = self.given.read().expect(UNPOISONED).values().cloned().collect();
        let noted = Noted { nodes: self.all(), given };
        let framed = dag_format::value::frame(FRAME_KEY, &noted.encode_to_vec());
        if let Err(error) = replace_whole(&*self.disk, &self.file, &framed) {
            tracing::warn!(%error, "failed to save the addresses of other nodes");
        }
    }

    /// All that is known, to be passed on.
    pub fn all(&self) -> Vec<NodeAddresses> {
        self.said.read().expect(UNPOISONED).values().cloned().collect()
    }

    /// Where a node says that it is, if it is still the same store.
    pub fn of(&self, node: NodeId, store: StoreId) -> Option<NodeAddresses> {
        let said = self.said.read().expect(UNPOISONED);
        said.get(&node).filter(|said| said.store_id[..] == store.0).cloned()
    }
}

/// What this node says of itself. Where it listens on all addresses, it does not know which one is meant.
pub fn own(node: NodeId, store: StoreId, boot_counter: u64, listen: &Listen) -> NodeAddresses {
    let address = |address: SocketAddr| match address.ip().is_unspecified() {
        true => String::new(),
        false => address.to_string(),
    };
    NodeAddresses {
        node_id: node.0,
        store_id: store.0.to_vec().into(),
        boot_counter,
        peer_address: address(listen.peers),
        api_address: address(listen.clients),
        admin_address: address(listen.admin),
    }
}

/// Gives whether any of it is of a later start than the table had.
fn take_later(
    table: &RwLock<BTreeMap<NodeId, NodeAddresses>>,
    heard: impl IntoIterator<Item = NodeAddresses>,
) -> bool {
    let mut table = table.write().expect(UNPOISONED);
    let mut changed = false;
    for node in heard {
        let known = table.get(&NodeId(node.node_id));
        let is_later = known.is_none_or(|known| {
            known.store_id != node.store_id || known.boot_counter < node.boot_counter
        });
        if is_later && is_sound(&node) {
            table.insert(NodeId(node.node_id), node);
            changed = true;
        }
    }
    changed
}

fn is_sound(said: &NodeAddresses) -> bool {
    let all = [&said.peer_address, &said.api_address, &said.admin_address];
    let is_number = |address: &&String| address.is_empty() || address.parse::<SocketAddr>().is_ok();
    said.store_id.len() == 16 && all.iter().all(is_number)
}

const UNPOISONED: &str = "no panic while the addresses are held";

#[cfg(test)]
mod tests {
    use super::*;

    fn said(node: u64, boot_counter: u64, address: &str) -> NodeAddresses {
        NodeAddresses {
            node_id: node,
            store_id: vec![node as u8; 16].into(),
            boot_counter,
            peer_address: address.into(),
            api_address: String::new(),
            admin_address: String::new(),
        }
    }

    #[test]
    fn the_word_of_the_latest_start_counts_and_is_there_after_a_restart() {
        let disk: Arc<dyn Disk> = Arc::new(storage::disk::RealDisk::default());
        let root = tempfile::tempdir().unwrap();
        let open = || Addresses::open(disk.clone(), root.path()).unwrap();
        let addresses = open();
        assert!(addresses.learn([said(2, 5, "10.1.0.2:1")]));
        assert!(!addresses.learn([said(2, 5, "10.9.0.2:1"), said(2, 4, "10.8.0.2:1")]));
        assert!(!addresses.learn([said(3, 1, "nonsense")]));
        let place = |addresses: &Addresses, store: u8| {
            addresses.of(NodeId(2), StoreId([store; 16])).map(|said| said.peer_address)
        };
        assert_eq!(place(&open(), 2).as_deref(), Some("10.1.0.2:1"));
        assert_eq!(place(&addresses, 7), None, "another store took its place");
    }
}
