//! Starts a node's membership: its gate, its view of the other nodes, and the registry of its Raft groups.

use std::sync::{Arc, Mutex};

use dac::gate::Saved;
use dac::message::Holder;
use dag_format::links;
use replication::Registry;

use super::gate::{self, NodeGate};
use super::peers::Peers;
use super::{ClusterNode, Member, timing};
use crate::formation::{Formation, Stage};
use crate::settings::NodeSettings;

impl ClusterNode {
    /// Starts the membership if the stage has reached it. Repeating the call is harmless. `prepare` runs before any
    /// other node is let in.
    pub(crate) fn start_membership(&self, prepare: impl FnOnce(&Registry)) -> Result<(), String> {
        let Stage::Member(formation) = self.stage() else { return Ok(()) };
        if self.member.get().is_some() {
            return Ok(());
        }
        let root = &self.store.root;
        root.join(formation.dag()).map_err(|fault| fault.to_string())?;
        let first = formation.chain();
        if root.lineage().0.epoch < first.last().epoch {
            let saved = root.save_lineage(first.last(), links::beside(&first));
            saved.map_err(|fault| fault.to_string())?;
        }
        let (lineage, beside) = root.lineage();
        let chain = links::chain_of(lineage, &beside).map_err(|fault| fault.to_string())?;
        self.journal.set_lineage(lineage);
        let holder = Holder { node: self.id(), store: self.store_id(), boot: self.boot() };
        let timing = formation.timing();
        let times = gate::lease_times(Some(timing.control));
        let saved = Saved { chain: chain.clone(), promise: root.promise() };
        let gate = Arc::new(NodeGate::at_boot(self.clock(), holder, times, saved));
        gate.set_times(timing::lease_times(&timing));
        let own = (holder.node, holder.store, holder.boot);
        let peers = Arc::new(Peers::founded(&formation, own, chain, self.store.addresses.clone()));
        peers.tell_of_chains(gate.clone());
        let options = options(&formation, &self.settings);
        let known = peers.clone();
        let addresses = Arc::new(move |node| Some(known.member(node)?.peer_address));
        let registry =
            self.host.registry(options, peers.clone(), addresses, self.event_sink(), gate.clone());
        prepare(&registry);
        self.host.accept_peers(&registry, self.stopping.clone());
        let member = Member { formation, peers, gate, registry, timing: Mutex::new(timing) };
        assert!(self.member.set(member).is_ok(), "joined once, under the stage's lock or at start");
        tracing::info!(lineage = %self.lineage(), "member of a DAG");
        self.wake.notify_one();
        Ok(())
    }
}

/// The options of all groups on this node.
fn options(formation: &Formation, settings: &NodeSettings) -> replication::Options {
    let largest = replication::MAX_COMMAND_BYTES as u64;
    // Groups count bytes in 32 bits.
    let most = u64::from(u32::MAX);
    let group_bytes = settings.budget.in_flight_per_database.0.clamp(largest, most);
    let node_bytes = settings.budget.in_flight.0.clamp(group_bytes, most);
    replication::Options {
        timeouts: timing::group_timeouts(&formation.timing()),
        node_bytes: node_bytes as usize,
        group_bytes: group_bytes as usize,
        purge: replication::Purge { awaits_retention: true, ..replication::Purge::default() },
        ..replication::Options::default()
    }
}
