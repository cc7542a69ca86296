//! What this node decides calls by: the grants and members that it has applied, kept in a file of its root so that
//! they hold from the first moment of a start. The rules are [`active_manager::access`].
//!
//! | module | what it does |
//! | --- | --- |
//! | [`caller`] | who asks, as a service and the audit get it |
//! | [`refusal`] | a refusal in words |
//! | [`seen`] | who has called what |

pub mod audit_outbox;
pub mod caller;
pub mod refusal;
pub mod seen;

use std::sync::{Arc, Mutex};

use active_manager::access::{Name, NodeHosts, Policy, vouched};
use active_manager::control::access::GrantRecord;
use active_manager::control::{ControlState, NodeRecord};
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, NodeId, Role};
use tokio::sync::watch;
use tonic::Request;

use crate::addresses::Addresses;
use crate::cluster::ClusterNode;
use crate::store::Store;
pub use caller::{Admitted, Caller};

const FILE: &str = "access";

/// The policy of a node, and what it is made of.
pub struct Access {
    policy: watch::Sender<Arc<Policy>>,
    sources: Mutex<Sources>,
    addresses: Arc<Addresses>,
    /// Held while the file is written.
    saving: Mutex<()>,
    /// Who has called.
    pub seen: seen::Callers,
}

#[derive(Default)]
struct Sources {
    applied: Applied,
    /// The newest word of another member on the members, with the entry that it had applied.
    said: (u64, Vec<NodeHosts>),
    settings_operator: Option<Name>,
}

/// What the control log says, as the file has it.
#[derive(Clone, PartialEq, prost::Message)]
struct Applied {
    /// Of the control group.
    #[prost(uint32, tag = "1")]
    generation: u32,
    /// The entry up to which it was read.
    #[prost(uint64, tag = "2")]
    index: u64,
    /// The entry that changed the grants last.
    #[prost(uint64, tag = "3")]
    revision: u64,
    #[prost(bool, tag = "4")]
    enforced: bool,
    #[prost(message, repeated, tag = "5")]
    grants: Vec<GrantRecord>,
    #[prost(message, repeated, tag = "6")]
    nodes: Vec<NodeRecord>,
}

impl Access {
    /// As the root has it. With a damaged file nobody has a role until the control log is read.
    pub fn open(store: &Store) -> Self {
        let applied =
            store.read_record(FILE).map(Option::unwrap_or_default).unwrap_or_else(|error| {
                tracing::error!(%error, "cannot read the file `access` in the data directory; \
                                         rebuilding it from the control log");
                Applied { enforced: true, ..Applied::default() }
            });
        let grants = Policy::table(&applied.grants);
        let access = Self {
            policy: watch::Sender::new(Arc::new(Policy { grants, ..Policy::default() })),
            sources: Mutex::new(Sources { applied, ..Sources::default() }),
            addresses: store.addresses.clone(),
            saving: Mutex::default(),
            seen: seen::Callers::default(),
        };
        access.change(|_| {});
        access
    }

    /// The policy of this moment.
    pub fn policy(&self) -> Arc<Policy> {
        self.policy.borrow().clone()
    }

    /// Tells of every change of it.
    pub fn changes(&self) -> watch::Receiver<Arc<Policy>> {
        self.policy.subscribe()
    }

    /// The entry of the control log with the last change that is enforced here.
    pub fn revision(&self) -> u64 {
        self.sources.lock().expect(UNPOISONED).applied.revision
    }

    /// The node's settings name this operator from now on.
    pub fn set_settings_operator(&self, name: Option<Name>) {
        self.change(|sources| sources.settings_operator = name);
    }

    /// Takes the addresses that an operator gives after a renumbering.
    pub fn give_addresses(&self, given: &[api::NodeAddresses]) -> std::io::Result<()> {
        let saved = self.addresses.give(given);
        self.change(|_| {});
        saved
    }

    /// The members by this node's control log, for nodes that are behind.
    pub fn node_hosts(&self) -> Vec<api::NodeHosts> {
        let sources = self.sources.lock().expect(UNPOISONED);
        let nodes = sources.applied.nodes.iter().filter(|_| sources.applied.enforced).map(hosts);
        nodes.map(|node| api::NodeHosts { node_id: node.node, hosts: node.hosts }).collect()
    }

    /// Takes another member's word on the members.
    pub fn hear(&self, answer: &api::ListCopiesResponse) {
        let Some(age) = answer.age.filter(|_| !answer.node_hosts.is_empty()) else { return };
        let node =
            |said: &api::NodeHosts| NodeHosts { node: said.node_id, hosts: said.hosts.clone() };
        self.change(|sources| {
            if age.control_log_index >= sources.said.0 {
                sources.said =
                    (age.control_log_index, answer.node_hosts.iter().map(node).collect());
            }
        });
    }

    /// Changes what the policy is made of, and makes it anew. The grants' table stays: it may be large.
    fn change(&self, change: impl FnOnce(&mut Sources)) {
        let mut sources = self.sources.lock().expect(UNPOISONED);
        change(&mut sources);
        self.publish(&sources, false);
    }

    fn publish(&self, sources: &Sources, has_new_grants: bool) {
        let Sources { applied, said, settings_operator } = sources;
        let mut nodes = self.members(applied);
        if said.0 > applied.index {
            nodes.extend(vouched(&nodes, &said.1));
        }
        let old = self.policy();
        let rest = (applied.enforced, &nodes, settings_operator);
        if has_new_grants || rest != (old.enforced, &old.nodes, &old.settings_operator) {
            let grants =
                if has_new_grants { Policy::table(&applied.grants) } else { old.grants.clone() };
            let (enforced, settings_operator) = (applied.enforced, settings_operator.clone());
            self.policy.send_replace(Arc::new(Policy {
                enforced,
                grants,
                nodes,
                settings_operator,
            }));
        }
    }

    /// The members' hosts by the control log, or by what an operator gave since.
    fn members(&self, applied: &Applied) -> Vec<NodeHosts> {
        let given = self.addresses.given();
        let member = |node: &NodeRecord| {
            let moved =
                given.iter().filter(|it| it.node == node.node).find_map(|it| it.moved(node));
            hosts(moved.as_ref().unwrap_or(node))
        };
        applied.nodes.iter().map(member).collect()
    }
}

fn hosts(node: &NodeRecord) -> NodeHosts {
    NodeHosts::new(node.id(), [&node.peer_address, &node.client_address, &node.admin_address])
}

impl ClusterNode {
    /// The operator that this node's settings name; empty: none.
    pub(crate) fn settings_operator(&self) -> String {
        self.access.policy().settings_operator.as_ref().map(ToString::to_string).unwrap_or_default()
    }

    /// Takes grants and members from the control log, applied up to `index`; `grants` reads the table.
    ///
    /// A start applies entries again, and a node that joins reads the log from its beginning: a state that is older
    /// than the file, or does not have this store yet, would let the revoked in or lock members out.
    pub(crate) fn learn_access<E>(
        self: &Arc<Self>,
        state: &ControlState,
        index: u64,
        grants: impl FnOnce() -> Result<Vec<GrantRecord>, E>,
    ) -> Result<(), E> {
        let mut sources = self.access.sources.lock().expect(UNPOISONED);
        let (applied, generation) = (&mut sources.applied, state.control_generation().0);
        let is_member = state.node(self.id()).is_some_and(|own| own.store() == self.store_id());
        if !is_member || (generation, index) < (applied.generation, applied.index) {
            return Ok(());
        }
        let (revision, enforced) = (state.access.revision, state.access.is_enforced());
        let has_new_grants = (generation, revision) != (applied.generation, applied.revision);
        let was_saved = applied.revision > 0 || applied.enforced;
        if has_new_grants {
            applied.grants = grants()?;
        }
        let has_moved = !applied.nodes.iter().map(hosts).eq(state.nodes.iter().map(hosts));
        (applied.generation, applied.index) = (generation, index);
        (applied.revision, applied.enforced) = (revision, enforced);
        applied.nodes.clone_from(&state.nodes);
        self.access.publish(&sources, has_new_grants);
        drop(sources);
        if (has_new_grants || has_moved) && (revision > 0 || was_saved) {
            let node = self.clone();
            let saving = self.blocking(move || node.save_access());
            self.spawn(async move {
                saving.await;
            });
        }
        Ok(())
    }

    fn save_access(&self) {
        let _turn = self.access.saving.lock().expect(UNPOISONED);
        let applied = self.access.sources.lock().expect(UNPOISONED).applied.clone();
        if let Err(error) = self.store.write_record(FILE, &applied) {
            tracing::error!(%error, "failed to save the grants; after a restart, older grants \
                                     apply until the control log has been read");
        }
    }

    /// Refuses a request that says it is from a node, unless its certificate and address are that node's.
    pub fn check_speaker<T>(&self, request: &Request<T>, node: NodeId) -> Result<(), Problem> {
        let Some(Admitted { identity, .. }) = request.extensions().get() else { return Ok(()) };
        let admitted = self.access.policy().admit_as(identity, node);
        admitted.map_err(|why| refusal::of_node(identity, why))
    }

    /// Refuses a request that only nodes may make, of a method that others may call too.
    pub fn check_node<T>(&self, request: &Request<T>) -> Result<(), Problem> {
        let Some(Admitted { identity, .. }) = request.extensions().get() else { return Ok(()) };
        let admitted = self.access.policy().admit(identity, Role::Node.into());
        admitted.map(drop).map_err(|why| refusal::of_node(identity, why))
    }

    /// Refuses a step of a control term from another node than that term's leader, where this node knows it.
    pub fn check_leader<T>(&self, request: &Request<T>, term: u64) -> Result<(), Problem> {
        let status = self.group(DatabaseId::CONTROL).ok().map(|group| group.status());
        let leader = status.filter(|status| status.term == term).and_then(|status| status.leader);
        leader.map_or(Ok(()), |leader| self.check_speaker(request, leader.node))
    }

    /// Whether roles count here.
    pub fn enforces_roles(&self) -> bool {
        self.access.policy().enforced && self.host.protection().tls
    }
}

const UNPOISONED: &str = "no holder of this lock panics";
