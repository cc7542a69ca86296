//! What a node keeps about drift, and how it learns from the other nodes.
//!
//! Every node keeps a ledger of its own, so that any of them can respond without a quorum. Nothing depends on who
//! leads. The ledgers converge: the newest inventory of a machine wins, and so does the earliest sighting of a difference.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::NodeId;
use prost::Message as _;

use super::inventory::{Inventory, hash};
use crate::control::ControlState;

/// The gateways of one DAG.
pub const GATEWAYS_MAX: usize = 256;
/// A node sends about this many bytes of items at a time, and the rest when it is asked again.
const SENT_BYTES: usize = 4 << 20;

/// The last inventory of every machine, and since when each difference exists.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Ledger {
    /// Gateways by name, then nodes by number.
    #[prost(message, repeated, tag = "1")]
    pub inventories: Vec<Inventory>,
    /// By what differs, whatever the values are, so that a value that keeps changing does not restart the grace time.
    #[prost(btree_map = "string, uint64", tag = "2")]
    pub sightings: BTreeMap<String, u64>,
    /// The sightings of other nodes, until the next survey.
    #[prost(btree_map = "string, uint64", tag = "3")]
    pub heard: BTreeMap<String, u64>,
}

impl Ledger {
    /// The inventory of a node.
    pub fn of_node(&self, node: NodeId) -> Option<&Inventory> {
        self.find((node.0, "")).ok().map(|at| &self.inventories[at])
    }

    /// The inventories of the gateways.
    pub fn gateways(&self) -> impl Iterator<Item = &Inventory> {
        self.inventories.iter().filter(|it| it.node == 0)
    }

    /// Keeps what a machine has just reported. Returns false if there is no room for another gateway.
    pub fn keep(&mut self, mut new: Inventory) -> bool {
        if let Ok(at) = self.find(new.machine()) {
            let old = &self.inventories[at];
            let has_changed = old.instance != new.instance;
            let has_returned = has_changed && old.previous_instance == new.instance;
            new.shared_ms = if has_returned { new.taken_ms } else { old.shared_ms };
            new.previous_instance = if has_changed { old.instance } else { old.previous_instance };
        }
        self.put(new)
    }

    /// What to send to a node that has these revisions.
    pub fn beyond(&self, known: &[Bytes]) -> Self {
        let mut bytes = 0;
        let sent = self.inventories.iter().map(|inventory| {
            if known.contains(&inventory.revision) || bytes > SENT_BYTES {
                return inventory.heading();
            }
            bytes += inventory.encoded_len();
            inventory.clone()
        });
        Self { inventories: sent.collect(), sightings: self.sightings.clone(), ..Self::default() }
    }

    /// Takes in what the node `from` has sent to the node `own`. Each is the authority on itself.
    pub fn merge(&mut self, sent: Self, from: NodeId, own: NodeId, now_ms: u64) {
        for mut new in sent.inventories.into_iter().filter(|it| it.node != own.0) {
            let old = self.find(new.machine()).ok().map(|at| &self.inventories[at]);
            let is_newer =
                old.is_none_or(|old| old.taken_ms < new.taken_ms || old.is_postdated(now_ms));
            if new.node != from.0 && (!is_newer || new.is_postdated(now_ms)) {
                continue;
            }
            if new.items.is_empty() {
                let same = self.inventories.iter().find(|it| it.revision == new.revision);
                let Some(same) = same else { continue };
                new.items.clone_from(&same.items);
            }
            self.put(new);
        }
        for (topic, since_ms) in sent.sightings {
            let earliest = self.heard.entry(topic).or_insert(since_ms);
            *earliest = since_ms.min(*earliest);
        }
    }

    /// Changes whenever anything does, apart from the times of the reports.
    pub fn revision(&self) -> Bytes {
        let undated = |it: &Inventory| Inventory { taken_ms: 0, shared_ms: 0, ..it.heading() };
        let inventories = self.inventories.iter().map(undated).collect();
        let outline = Self { inventories, sightings: self.sightings.clone(), ..Self::default() };
        hash([&outline.encode_to_vec()[..]])
    }

    /// Drops the nodes that were removed and the gateways that were forgotten.
    pub(super) fn prune(&mut self, state: &ControlState) {
        self.inventories.retain(|it| {
            if it.node != 0 {
                return state.node(NodeId(it.node)).is_some();
            }
            let mut forgotten = state.drift.forgotten.iter();
            !forgotten.any(|gone| gone.name == it.gateway && it.taken_ms <= gone.until_ms)
        });
    }

    /// Returns since when each of these topics has differed, and forgets all others.
    pub(super) fn sight<'a>(
        &mut self,
        topics: impl Iterator<Item = &'a str>,
        now_ms: u64,
    ) -> Vec<u64> {
        let known = [core::mem::take(&mut self.sightings), core::mem::take(&mut self.heard)];
        let since = topics.map(|topic| {
            let times = known.iter().filter_map(|sightings| sightings.get(topic).copied());
            let since_ms = times.fold(now_ms, u64::min);
            self.sightings.insert(topic.into(), since_ms);
            since_ms
        });
        since.collect()
    }

    fn find(&self, machine: (u64, &str)) -> Result<usize, usize> {
        self.inventories.binary_search_by(|it| it.machine().cmp(&machine))
    }

    fn put(&mut self, new: Inventory) -> bool {
        match self.find(new.machine()) {
            Ok(at) => self.inventories[at] = new,
            Err(_) if new.node == 0 && self.gateways().count() >= GATEWAYS_MAX => return false,
            Err(at) => self.inventories.insert(at, new),
        }
        true
    }
}
