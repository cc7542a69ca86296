//! What this node knows of the others, and whom it listens to.
//!
//! Every stream between nodes opens with an identity: DAG, lineage, node, store, boot. It is
//! checked here, against what this node's own applied control log says, before Raft sees a frame.
//! Until there is a control log to read, what was agreed when the DAG was formed counts.
//!
//! A boot counter greater than the registered one passes and is remembered: after a power loss of
//! everything, votes come before anything can be registered. A new boot that connects from
//! another address than the known one must first pass [`Peers::verdict`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, OnceLock, RwLock};
use std::time::Duration;

use active_manager::claim::Verdict;
use active_manager::control::ControlState;
use dac::keeper::Heard;
use dag_api::admin::v1::NodeAddresses;
use dag_types::{Boot, DagId, Kinship, Lineage, LineageChain, NodeId, StoreId};
use replication::peer::{PeerIdentity, PeerRegistry, Refusal};
use tokio::time::Instant;

use crate::addresses::Addresses;
use crate::addresses::claims::Source;
use crate::cluster::gate::NodeGate;
use crate::formation::Formation;

/// The other members, and this one.
pub struct Peers {
    known: RwLock<Known>,
    /// Where they are now.
    addresses: Arc<Addresses>,
    /// Hears of newer chains.
    gate: OnceLock<Arc<NodeGate>>,
    /// Who said last that this node does not count, why, and when.
    not_counted: Mutex<Option<(Instant, NodeId, Refusal)>>,
}

/// How long that is told after it was said.
const TOLD_FOR: Duration = Duration::from_secs(15);

#[derive(Debug)]
struct Known {
    local: PeerIdentity,
    /// As it is on this node's disk.
    chain: LineageChain,
    /// As the control log says up to the entry `read_to`.
    members: BTreeMap<NodeId, Member>,
    read_to: u64,
    /// The last entry that somebody was admitted for before it was read; 0: nobody.
    admitted_for: u64,
}

/// A member as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// What people call it.
    pub name: String,
    /// Where it stands.
    pub site: String,
    /// Votes in the control group and holds no mail.
    pub witness: bool,
    /// The only store that is this node.
    pub store: StoreId,
    /// The greatest start that was registered or seen.
    pub boot: Boot,
    /// host:port for the other nodes.
    pub peer_address: String,
    /// host:port for front ends.
    pub client_address: String,
    /// host:port for operators.
    pub admin_address: String,
}

impl Member {
    /// Puts it where it says that it is. One that joined by name is looked up by its name.
    fn correct(&mut self, said: Option<NodeAddresses>) {
        let Some(said) = said else { return };
        for (known, now) in [
            (&mut self.peer_address, said.peer_address),
            (&mut self.client_address, said.api_address),
            (&mut self.admin_address, said.admin_address),
        ] {
            if known.parse::<SocketAddr>().is_ok() && !now.is_empty() {
                *known = now;
            }
        }
    }
}

impl Peers {
    /// The members as they were agreed when the DAG was formed, in the lineage that is on the disk.
    pub fn founded(
        formation: &Formation,
        own: (NodeId, StoreId, Boot),
        chain: LineageChain,
        addresses: Arc<Addresses>,
    ) -> Self {
        let (lineage, (node, store, boot)) = (chain.last(), own);
        let members = formation.definition().nodes.into_iter().map(|node| {
            let member = Member {
                name: node.name,
                site: node.site,
                witness: node.witness,
                store: formation.store_of(NodeId(node.node)).unwrap_or(StoreId::NIL),
                boot: Boot::default(),
                peer_address: node.peer_address,
                client_address: node.client_address,
                admin_address: node.admin_address,
            };
            (NodeId(node.node), member)
        });
        let registered_at = 0;
        let local =
            PeerIdentity { dag: formation.dag(), lineage, node, store, boot, registered_at };
        let members = members.collect();
        let known = RwLock::new(Known { local, chain, members, read_to: 0, admitted_for: 0 });
        Self { known, addresses, gate: OnceLock::new(), not_counted: Mutex::default() }
    }

    /// From now on this gate hears of newer chains.
    pub fn tell_of_chains(&self, gate: Arc<NodeGate>) {
        assert!(self.gate.set(gate).is_ok(), "a node has one gate");
    }

    /// A newer lineage is on the disk: frames and mounts carry it from here on.
    pub fn adopt(&self, chain: LineageChain) {
        let mut known = self.known.write().expect(UNPOISONED);
        known.local.lineage = chain.last();
        known.chain = chain;
    }

    /// The members as the control log says, applied up to an entry or further. Gives whether anything is
    /// different, so that open streams are checked again.
    pub fn learn(&self, state: &ControlState, read_to: u64) -> bool {
        let mut known = self.known.write().expect(UNPOISONED);
        known.read_to = read_to;
        let own = state.node(known.local.node);
        if own.is_some_and(|own| own.store() == known.local.store) {
            known.local.registered_at = read_to;
        }
        let members: BTreeMap<NodeId, Member> = state
            .nodes
            .iter()
            .map(|node| {
                // What was seen may be ahead of what is registered, never of another store.
                let seen = known.members.get(&node.id()).filter(|seen| seen.store == node.store());
                let seen = seen.map_or(Boot::default(), |seen| seen.boot);
                let boot = if seen.counter > node.boot().counter { seen } else { node.boot() };
                let member = Member {
                    name: node.name.clone(),
                    site: node.site.clone(),
                    witness: node.witness,
                    store: node.store(),
                    boot,
                    peer_address: node.peer_address.clone(),
                    client_address: node.client_address.clone(),
                    admin_address: node.admin_address.clone(),
                };
                (node.id(), member)
            })
            .collect();
        let changed = known.members != members;
        known.members = members;
        let known_now = known.admitted_for != 0 && known.admitted_for <= read_to;
        if known_now {
            known.admitted_for = 0;
        }
        changed || known_now
    }

    /// A member. This node is where it listens, unless it is a duplicate.
    pub fn member(&self, node: NodeId) -> Option<Member> {
        let mut member = self.recorded(node)?;
        self.correct_own(node, &mut member);
        Some(member)
    }

    /// A member at the addresses that have been accepted for it.
    pub fn recorded(&self, node: NodeId) -> Option<Member> {
        let mut member = self.known.read().expect(UNPOISONED).members.get(&node).cloned()?;
        member.correct(self.addresses.of(node, member.store));
        Some(member)
    }

    /// All members, this node too, in the order of their numbers.
    pub fn members(&self) -> Vec<(NodeId, Member)> {
        let known = self.known.read().expect(UNPOISONED);
        let corrected = |(node, member): (&NodeId, &Member)| {
            let mut member = member.clone();
            member.correct(self.addresses.of(*node, member.store));
            self.correct_own(*node, &mut member);
            (*node, member)
        };
        known.members.iter().map(corrected).collect()
    }

    fn correct_own(&self, node: NodeId, member: &mut Member) {
        let own = self.addresses.listening.get().filter(|own| {
            own.node_id == node.0
                && own.store_id[..] == member.store.0
                && self.addresses.original().is_none()
        });
        member.correct(own.cloned());
    }

    /// Whether a process that listens for peers at `address` may speak for a node. A claim that needs a check
    /// is recorded. An unknown node or store displaces no member, and is left to [`PeerRegistry::admit`].
    pub fn verdict(
        &self,
        (node, store, boot): (NodeId, &[u8], Boot),
        address: &str,
        source: Source<'_>,
    ) -> Verdict {
        let Some(member) = self.member(node).filter(|member| member.store.0 == store) else {
            return Verdict::Accepted;
        };
        let is_known =
            member.boot == boot || (!address.is_empty() && address == member.peer_address);
        if is_known && !matches!(source, Source::Duplicate(_)) {
            return Verdict::Accepted;
        }
        self.addresses.claims.note(node, boot, source, &member.peer_address)
    }

    /// A member spoke, on whichever port: it is not silent.
    pub fn heard(&self, node: NodeId) {
        let is_member = self.known.read().expect(UNPOISONED).members.contains_key(&node);
        if let Some(gate) = self.gate.get().filter(|_| is_member) {
            gate.tell(Heard::Peer { node, lineage: self.lineage(), open_for: None });
        }
    }

    /// What a chain is to this node's, where it stands for another control group.
    pub fn apart(&self, theirs: &LineageChain) -> Option<Kinship> {
        let own = &self.known.read().expect(UNPOISONED).chain;
        let kinship = own.kinship(theirs);
        (own.control_link() != theirs.control_link() || kinship == Kinship::Forked)
            .then_some(kinship)
    }

    /// The newest lineage.
    pub fn lineage(&self) -> Lineage {
        self.known.read().expect(UNPOISONED).local.lineage
    }

    /// Who does not count this node, and why, where somebody said so a moment ago.
    pub fn not_counted(&self) -> Option<(NodeId, Refusal)> {
        let said = self.not_counted.lock().expect(UNPOISONED).clone();
        said.filter(|(at, ..)| at.elapsed() < TOLD_FOR).map(|(_, peer, why)| (peer, why))
    }
}

impl PeerRegistry for Peers {
    fn local(&self) -> PeerIdentity {
        self.known.read().expect(UNPOISONED).local
    }

    fn chain(&self) -> LineageChain {
        self.known.read().expect(UNPOISONED).chain.clone()
    }

    fn heard_chain(&self, theirs: &LineageChain) {
        if let Some(gate) = self.gate.get() {
            gate.tell(Heard::Chain(theirs.clone()));
        }
    }

    fn not_counted_by(&self, peer: NodeId, why: &Refusal) {
        let before = self.not_counted();
        *self.not_counted.lock().expect(UNPOISONED) = Some((Instant::now(), peer, why.clone()));
        if before.is_none() {
            tracing::warn!(%peer, %why, "a peer does not accept this node as a member");
        }
    }

    fn address(&self) -> String {
        self.addresses.listening.get().map(|own| own.peer_address.clone()).unwrap_or_default()
    }

    fn may_speak(&self) -> Result<(), Refusal> {
        self.addresses.original().map_or(Ok(()), |original| Err(Refusal::Duplicate { original }))
    }

    fn verify(&self, node: NodeId, store: &[u8], boot: Boot, address: &str) -> Result<(), Refusal> {
        match self.verdict((node, store, boot), address, Source::Direct(address)) {
            Verdict::Accepted => Ok(()),
            Verdict::Pending => Err(Refusal::Unconfirmed),
            Verdict::Duplicate => {
                let original = self.member(node).map(|it| it.peer_address).unwrap_or_default();
                Err(Refusal::Duplicate { original })
            }
        }
    }

    fn admit(&self, peer: &PeerIdentity) -> Result<(), Refusal> {
        self.known.write().expect(UNPOISONED).admit(peer)?;
        self.heard(peer.node);
        Ok(())
    }
}

impl Known {
    fn admit(&mut self, peer: &PeerIdentity) -> Result<(), Refusal> {
        check_dag(self.local.dag, peer.dag)?;
        // Of two nodes of different lineages the one that knows less learns it from the refusal or from the
        // Hello, which carry the whole chain; until then neither hears the other.
        if peer.lineage != self.local.lineage {
            return Err(Refusal::OlderLineage { newest: self.chain.clone() });
        }
        // What registered it may be on its way, and may even come from this very peer.
        let newer = peer.registered_at > self.read_to;
        let member = match self.members.get_mut(&peer.node) {
            Some(member) if member.store == peer.store => member,
            _ if newer => {
                self.admitted_for = self.admitted_for.max(peer.registered_at);
                return Ok(());
            }
            Some(_) => return Err(Refusal::UnknownStore),
            None => return Err(Refusal::UnknownNode { node: peer.node }),
        };
        let (seen, shown) = (member.boot, peer.boot);
        if shown.counter < seen.counter || (shown.counter == seen.counter && shown.id != seen.id) {
            return Err(Refusal::OlderBoot { newest: seen.counter });
        }
        member.boot = shown;
        Ok(())
    }
}

fn check_dag(own: DagId, other: DagId) -> Result<(), Refusal> {
    if own == other { Ok(()) } else { Err(Refusal::OtherDag) }
}

const UNPOISONED: &str = "no holder of this lock panics";

#[cfg(test)]
mod tests {
    use super::*;
    use dag_types::ActivationId;

    const LINEAGE: Lineage = Lineage { epoch: 1, activation: ActivationId([9; 16]) };

    fn peers() -> Peers {
        let member = |number: u8| Member {
            name: format!("n{number}"),
            site: "A".into(),
            witness: false,
            store: StoreId([number; 16]),
            boot: Boot { counter: 5, id: 50 },
            peer_address: String::new(),
            client_address: String::new(),
            admin_address: String::new(),
        };
        let members = (1..=2).map(|number| (NodeId(number.into()), member(number))).collect();
        let chain = LineageChain::first(LINEAGE.activation);
        let known = RwLock::new(Known {
            local: peer(1, 5, 50),
            chain,
            members,
            read_to: 20,
            admitted_for: 0,
        });
        let disk = Arc::new(sim_disk::SimDisk::new(1, Default::default()));
        let addresses = Arc::new(Addresses::open(disk, "/root".as_ref()).expect("an empty disk"));
        Peers { known, addresses, gate: OnceLock::new(), not_counted: Mutex::default() }
    }

    fn peer(number: u8, counter: u64, id: u64) -> PeerIdentity {
        PeerIdentity {
            dag: DagId([7; 16]),
            lineage: LINEAGE,
            node: NodeId(number.into()),
            store: StoreId([number; 16]),
            boot: Boot { counter, id },
            registered_at: 20,
        }
    }

    #[test]
    fn a_member_with_its_store_and_its_boot_is_admitted() {
        assert_eq!(peers().admit(&peer(2, 5, 50)), Ok(()));
    }

    #[test]
    fn strangers_are_refused_with_what_is_wrong() {
        let other_dag = PeerIdentity { dag: DagId([8; 16]), ..peer(2, 5, 50) };
        let older = Lineage { epoch: 0, ..LINEAGE };
        let other_lineage = PeerIdentity { lineage: older, ..peer(2, 5, 50) };
        let other_store = PeerIdentity { store: StoreId([9; 16]), ..peer(2, 5, 50) };
        for (identity, refusal) in [
            (other_dag, Refusal::OtherDag),
            (other_lineage, Refusal::OlderLineage { newest: peers().chain() }),
            (peer(3, 1, 1), Refusal::UnknownNode { node: NodeId(3) }),
            (other_store, Refusal::UnknownStore),
            (peer(2, 4, 40), Refusal::OlderBoot { newest: 5 }),
            (peer(2, 5, 51), Refusal::OlderBoot { newest: 5 }),
        ] {
            assert_eq!(peers().admit(&identity), Err(refusal));
        }
    }

    #[test]
    fn who_was_registered_by_an_entry_that_is_not_read_yet_is_heard() {
        let peers = peers();
        let replaced = PeerIdentity { store: StoreId([9; 16]), ..peer(2, 1, 1) };
        for (unknown, refusal) in [
            (replaced, Refusal::UnknownStore),
            (peer(3, 1, 1), Refusal::UnknownNode { node: NodeId(3) }),
        ] {
            assert_eq!(peers.admit(&PeerIdentity { registered_at: 21, ..unknown }), Ok(()));
            assert_eq!(peers.admit(&unknown), Err(refusal), "what registered it would be read");
        }
    }

    #[test]
    fn a_newer_boot_is_remembered_and_the_older_one_is_gone() {
        let peers = peers();
        assert_eq!(peers.admit(&peer(2, 6, 60)), Ok(()));
        assert_eq!(peers.admit(&peer(2, 5, 50)), Err(Refusal::OlderBoot { newest: 6 }));
        assert_eq!(peers.admit(&peer(2, 6, 61)), Err(Refusal::OlderBoot { newest: 6 }));
        assert_eq!(peers.admit(&peer(2, 6, 60)), Ok(()));
    }

    #[test]
    fn a_new_boot_at_another_address_is_heard_only_if_the_original_does_not_respond() {
        let peers = peers();
        let (node, home) = (NodeId(2), "10.0.0.2:1");
        peers.known.write().unwrap().members.get_mut(&node).unwrap().peer_address = home.into();
        let verify = |id, address| peers.verify(node, &[2; 16], Boot { counter: 6, id }, address);
        assert_eq!(verify(60, home), Ok(()));

        assert_eq!(verify(61, "10.9.0.2:1"), Err(Refusal::Unconfirmed));
        peers.addresses.claims.checked((node, 6, 61), Some(Boot { counter: 5, id: 50 }));
        peers.addresses.claims.checked((node, 6, 61), None);
        assert_eq!(verify(61, "10.9.0.2:1"), Err(Refusal::Duplicate { original: home.into() }));
        assert_eq!(peers.addresses.claims.duplicates(), [(node, "10.9.0.2:1".to_owned())]);

        assert_eq!(verify(62, ""), Err(Refusal::Unconfirmed), "it listens on all interfaces");
        peers.addresses.claims.checked((node, 6, 62), Some(Boot { counter: 6, id: 62 }));
        assert_eq!(verify(62, ""), Ok(()));
    }

    #[test]
    fn a_member_is_where_it_says_that_it_is_unless_it_joined_by_name() {
        let said = NodeAddresses { peer_address: "10.1.0.2:1".into(), ..NodeAddresses::default() };
        for (known, now) in [("10.0.0.2:1", "10.1.0.2:1"), ("n2.example.org:1", "n2.example.org:1")]
        {
            let mut member = peers().member(NodeId(2)).expect("a member");
            (member.peer_address, member.client_address) = (known.into(), known.into());
            member.correct(Some(said.clone()));
            assert_eq!((&*member.peer_address, &*member.client_address), (now, known));
        }
    }

    #[test]
    fn who_does_not_count_this_node_is_told_with_the_reason() {
        let peers = peers();
        assert_eq!(peers.not_counted(), None);
        peers.not_counted_by(NodeId(2), &Refusal::UnknownStore);
        let (peer, why) = peers.not_counted().expect("said a moment ago");
        assert_eq!(peer, NodeId(2));
        assert_eq!(why, Refusal::UnknownStore);
    }
}
