//! Where the nodes are now.
//!
//! The control log has the addresses with which nodes joined. A machine may get others, and a network new
//! numbers while all of it is off. So each node says with every question to another one where it listens since
//! its last start, and passes on what it heard of the others; of two words the one of the later start counts:
//!
//! ```text
//!  n3, at a new address ── how do you stand? I am at 10.1.0.3 ──► n1 ── n3 is at 10.1.0.3 ──► n2
//! ```
//! A new address is adopted only after the node has stopped responding at its known one, so that a clone cannot
//! displace it; `cluster/duplicates.rs` checks that. If every node has moved, none finds another, and
//! `dagctl node reconnect` supplies the addresses. A node that joined by name is looked up by its name, whatever it
//! says. Whose certificate speaks as a node is never decided by what nodes say: only what an operator gave counts there.

pub mod claims;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock, RwLock};

use active_manager::claim::is_same_boot;
use active_manager::control::command::SetAddresses;
use dag_api::admin::v1::NodeAddresses;
use dag_types::{Boot, NodeId, StoreId};
use prost::Message as _;
use storage::disk::{Disk, read_if_exists, replace_whole};

use crate::settings::Listen;
use claims::Claims;

/// The health code for a process that runs from a copy of a running node's data directory.
pub const DUPLICATE_NODE: &str = "DUPLICATE_NODE";

const FILE: &str = "addresses";
const FRAME_KEY: &[u8] = b"addresses";

/// What the nodes said last of where they are.
pub struct Addresses {
    disk: Arc<dyn Disk>,
    file: PathBuf,
    said: RwLock<BTreeMap<NodeId, NodeAddresses>>,
    /// What operators gave.
    given: RwLock<BTreeMap<NodeId, NodeAddresses>>,
    /// See [`Self::original`]; empty if this process is no duplicate.
    original: RwLock<String>,
    /// Held while the file is written.
    saving: Mutex<()>,
    unsaved: AtomicBool,
    /// Where this process listens, whether or not the other nodes have accepted that.
    pub listening: OnceLock<NodeAddresses>,
    /// Reports that contradict the known addresses.
    pub claims: Claims,
}

/// As it is on the disk.
#[derive(Clone, PartialEq, prost::Message)]
struct Noted {
    #[prost(message, repeated, tag = "1")]
    nodes: Vec<NodeAddresses>,
    #[prost(message, repeated, tag = "2")]
    given: Vec<NodeAddresses>,
    #[prost(string, tag = "3")]
    original: String,
}

impl Addresses {
    /// Reads what was noted. A damaged file says nothing: the control log's addresses count.
    pub fn open(disk: Arc<dyn Disk>, root: &std::path::Path) -> io::Result<Self> {
        let file = root.join(FILE);
        let noted = read_if_exists(&*disk, &file)?
            .and_then(|framed| dag_format::value::payload(FRAME_KEY, &framed.into()).ok())
            .and_then(|bytes| Noted::decode(bytes).ok());
        let Noted { nodes, given, original } = noted.unwrap_or_default();
        let table = |nodes: Vec<NodeAddresses>| {
            RwLock::new(nodes.into_iter().map(|said| (NodeId(said.node_id), said)).collect())
        };
        Ok(Self {
            disk,
            file,
            said: table(nodes),
            given: table(given),
            original: RwLock::new(original),
            saving: Mutex::default(),
            unsaved: AtomicBool::new(false),
            listening: OnceLock::new(),
            claims: Claims::default(),
        })
    }

    /// Adopts addresses that have been verified. `direct` comes from the node itself and replaces any other report;
    /// a relayed report counts only if it is of a later boot. Returns whether anything changed.
    pub fn learn(
        &self,
        direct: Option<NodeAddresses>,
        relayed: impl IntoIterator<Item = NodeAddresses>,
    ) -> bool {
        let mut table = self.said.write().expect(UNPOISONED);
        // What an operator supplied for this boot stays: a node that listens on all interfaces does not know it.
        let direct = direct.filter(|said| !is_recorded(&table, said));
        let mut changed = direct.is_some_and(|said| put(&mut table, said));
        for said in relayed {
            if is_later(&table, &said) {
                changed |= put(&mut table, said);
            }
        }
        drop(table);
        if changed {
            self.mark_unsaved();
        }
        changed
    }

    /// Whether a relayed report is of a later boot than the known one.
    pub fn is_news(&self, said: &NodeAddresses) -> bool {
        is_later(&self.said.read().expect(UNPOISONED), said)
    }

    /// Whether the known addresses of a node are those of this very boot.
    pub fn is_recorded(&self, said: &NodeAddresses) -> bool {
        is_recorded(&self.said.read().expect(UNPOISONED), said)
    }

    /// Adopts what an operator says, whatever nodes have reported. Durable on return.
    pub fn give(&self, given: &[NodeAddresses]) -> io::Result<()> {
        for node in given {
            for table in [&self.said, &self.given] {
                put(&mut table.write().expect(UNPOISONED), node.clone());
            }
            self.claims.forget(NodeId(node.node_id));
        }
        self.save()
    }

    /// If this process runs from a copy of a node's data directory, the address at which the original responded.
    pub fn original(&self) -> Option<String> {
        Some(self.original.read().expect(UNPOISONED).clone()).filter(|it| !it.is_empty())
    }

    /// Records that this process is a duplicate, or that it no longer is one. This outlasts a restart.
    pub fn set_original(&self, address: Option<&str>) {
        if self.original().as_deref() != address {
            address.unwrap_or_default().clone_into(&mut self.original.write().expect(UNPOISONED));
            self.mark_unsaved();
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

    /// Asks for the file to be written in the background, because the caller may run on the async runtime.
    fn mark_unsaved(&self) {
        self.unsaved.store(true, Ordering::Release);
        self.claims.wake.notify_one();
    }

    /// Whether [`Self::save`] is due.
    pub fn is_unsaved(&self) -> bool {
        self.unsaved.load(Ordering::Acquire)
    }

    /// Writes the file. Blocks.
    pub fn save(&self) -> io::Result<()> {
        let _turn = self.saving.lock().expect(UNPOISONED);
        self.unsaved.store(false, Ordering::Release);
        let given = self.given.read().expect(UNPOISONED).values().cloned().collect();
        let noted =
            Noted { nodes: self.all(), given, original: self.original().unwrap_or_default() };
        let framed = dag_format::value::frame(FRAME_KEY, &noted.encode_to_vec());
        replace_whole(&*self.disk, &self.file, &framed)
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
pub fn own(node: NodeId, store: StoreId, boot: Boot, listen: &Listen) -> NodeAddresses {
    let address = |address: SocketAddr| match address.ip().is_unspecified() {
        true => String::new(),
        false => address.to_string(),
    };
    NodeAddresses {
        node_id: node.0,
        store_id: store.0.to_vec().into(),
        boot_counter: boot.counter,
        boot_id: boot.id,
        peer_address: address(listen.peers),
        api_address: address(listen.clients),
        admin_address: address(listen.admin),
    }
}

/// The boot that a report describes.
pub fn boot_of(said: &NodeAddresses) -> Boot {
    Boot { counter: said.boot_counter, id: said.boot_id }
}

type Table = BTreeMap<NodeId, NodeAddresses>;

fn is_later(table: &Table, said: &NodeAddresses) -> bool {
    table.get(&NodeId(said.node_id)).is_none_or(|known| {
        known.store_id != said.store_id || known.boot_counter < said.boot_counter
    })
}

fn is_recorded(table: &Table, said: &NodeAddresses) -> bool {
    table.get(&NodeId(said.node_id)).is_some_and(|known| {
        known.store_id == said.store_id && is_same_boot(boot_of(known), boot_of(said))
    })
}

/// Returns false for a malformed report, which is ignored.
fn put(table: &mut Table, said: NodeAddresses) -> bool {
    let is_sound = is_sound(&said);
    if is_sound {
        table.insert(NodeId(said.node_id), said);
    }
    is_sound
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
            boot_id: boot_counter,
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
        assert!(addresses.learn(None, [said(2, 5, "10.1.0.2:1")]));
        assert!(!addresses.learn(None, [said(2, 5, "10.9.0.2:1"), said(2, 4, "10.8.0.2:1")]));
        assert!(!addresses.learn(None, [said(3, 1, "nonsense")]));
        assert!(addresses.is_unsaved());
        addresses.save().unwrap();
        let place = |addresses: &Addresses, store: u8| {
            addresses.of(NodeId(2), StoreId([store; 16])).map(|said| said.peer_address)
        };
        assert_eq!(place(&open(), 2).as_deref(), Some("10.1.0.2:1"));
        assert_eq!(place(&addresses, 7), None, "another store took its place");

        assert!(addresses.learn(Some(said(2, 4, "10.7.0.2:1")), []), "the node's own word counts");
        addresses.give(&[said(2, 4, "10.6.0.2:1")]).unwrap();
        assert!(!addresses.learn(Some(said(2, 4, "")), []));
        addresses.set_original(Some("10.0.0.1:1"));
        addresses.save().unwrap();
        assert_eq!(place(&open(), 2).as_deref(), Some("10.6.0.2:1"));
        assert_eq!(open().original().as_deref(), Some("10.0.0.1:1"));
    }
}
