//! What a node reports about itself and its databases without asking any other node.

use std::net::SocketAddr;

use active_manager::control::DatabaseRecord;
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::{DatabaseId, NodeId, ReadableVersions};
use replication::peer::Refusal;

use super::ClusterNode;
use crate::formation::Stage;
use crate::host::Protection;
use crate::request::status;
use crate::store::machine::View;

/// The version of this program.
pub const VERSION: &str = env!("CARGO_PKG_VERSION");

impl ClusterNode {
    pub fn identity(&self) -> api::NodeIdentity {
        let site = self.stage().formation().and_then(|formation| {
            let nodes = formation.definition().nodes;
            nodes.into_iter().find(|found| found.node == self.id().0).map(|found| found.site)
        });
        api::NodeIdentity {
            node_id: self.id().0,
            name: self.settings.name.clone(),
            site: site.unwrap_or_default(),
            store_id: self.store_id().0.to_vec().into(),
            boot_counter: self.boot().counter,
            boot_id: self.boot().id,
        }
    }

    /// Whether the node belongs to a DAG, or is prepared to.
    pub fn state(&self) -> api::NodeState {
        match self.stage() {
            Stage::Unprovisioned => api::NodeState::Unprovisioned,
            Stage::Prepared(_) => api::NodeState::Prepared,
            Stage::Member(_) => api::NodeState::Member,
        }
    }

    /// This node's identity and state. A node that belongs to no DAG reports them too.
    pub fn describe_node(&self) -> api::GetNodeResponse {
        let stage = self.stage();
        let formation = stage.formation();
        let member = matches!(stage, Stage::Member(_));
        let definition = formation.map(|formation| formation.api_definition());
        let members = formation.filter(|_| member).map(|formation| formation.members().to_vec());
        api::GetNodeResponse {
            node: Some(self.identity()),
            state: self.state().into(),
            dag_id: formation.map(|f| f.dag().0.to_vec().into()).unwrap_or_default(),
            dag_name: definition.as_ref().map(|d| d.name.clone()).unwrap_or_default(),
            definition_digest: definition.map(|d| d.digest().to_vec().into()).unwrap_or_default(),
            lineage: member.then(|| self.lineage().into()),
            listeners: self.listeners(),
            insecure: self.is_insecure(),
            message: self.message(&stage),
            version: VERSION.to_owned(),
            start_time: Some(dag_api::convert::timestamp(self.started_at)),
            founding_members: members.unwrap_or_default(),
            oldest_dag_version: ReadableVersions::OURS.oldest.0,
            newest_dag_version: ReadableVersions::OURS.newest.0,
            commit: self.settings.commit.to_owned(),
        }
    }

    fn listeners(&self) -> Vec<api::Listener> {
        let listen = &self.settings.listen;
        let tls = self.host.protection().tls;
        let listener = |role: api::ListenerRole, address: SocketAddr| api::Listener {
            role: role.into(),
            address: address.to_string(),
            tls,
        };
        vec![
            listener(api::ListenerRole::Api, listen.clients),
            listener(api::ListenerRole::Admin, listen.admin),
            listener(api::ListenerRole::Peer, listen.peers),
        ]
    }

    /// Whether a listener is open to other machines without TLS.
    pub fn is_insecure(&self) -> bool {
        let listen = &self.settings.listen;
        let open = |address: SocketAddr| !address.ip().is_loopback();
        let mut all = [listen.peers, listen.clients, listen.admin].into_iter();
        let Protection { tls, web, .. } = self.host.protection();
        let web = listen.web.filter(|_| !web);
        (!tls && all.any(open)) || web.is_some_and(open)
    }

    /// The node's state for an operator, with the command that helps.
    pub(crate) fn message(&self, stage: &Stage) -> String {
        if let Some(fault) = self.store.root.fault() {
            return format!("This node cannot use its data directory: {fault}.");
        }
        if let Some(text) = self.duplicate_message() {
            return format!("This node is a duplicate: {text}.");
        }
        if let Some((peer, why)) = self.not_counted() {
            return format!("{}: node {peer} reports: {why}.", api::GetStatusResponse::REJECTED);
        }
        match stage {
            Stage::Unprovisioned => format!(
                "This node's store is empty and belongs to no DAG. To create a DAG, run {}. To \
                 join an existing DAG, run dagctl node join. If this node was a member, its disk \
                 was lost or replaced: do not create a DAG; run dagctl node replace to restore \
                 the node.",
                status::CREATE
            ),
            Stage::Prepared(_) => {
                format!(
                    "DAG creation was started but not finished. Run it again: {}.",
                    status::CREATE
                )
            }
            Stage::Member(_) if self.is_leaving() => {
                "This node is leaving the DAG. Once it is removed, stop it.".into()
            }
            Stage::Member(_) if self.control_state().is_err() => {
                "This node is a member and is waiting for the control group's state.".into()
            }
            Stage::Member(_) if self.is_starting() => {
                "This node has just started and is waiting for the other nodes to respond.".into()
            }
            Stage::Member(_) => api::GetStatusResponse::NO_NEWS.into(),
        }
    }

    pub(crate) fn not_counted(&self) -> Option<(NodeId, Refusal)> {
        self.member().ok()?.peers.not_counted()
    }

    fn is_leaving(&self) -> bool {
        let state = self.control();
        let own = state.as_ref().and_then(|state| state.node(self.id()));
        own.is_some_and(active_manager::control::NodeRecord::is_leaving)
    }

    /// The age of this node's knowledge of the DAG.
    pub fn age(&self) -> api::StateAge {
        let Ok(member) = self.member() else { return api::StateAge::default() };
        let control = member.registry.get(DatabaseId::CONTROL).map(|group| group.status());
        let age_ms = self.control_age_ms();
        let applied = control.and_then(|status| status.applied);
        api::StateAge { age_ms, control_log_index: applied.map_or(0, |at| at.index) }
    }

    /// All databases, by this node's control log.
    pub fn databases(&self) -> Result<api::ListDatabasesResponse, Problem> {
        let control = self.control_state()?;
        let records = control.databases.iter().filter(|record| record.is_mailbox_database());
        let databases = records.map(|record| self.api_database(record)).collect();
        Ok(api::ListDatabasesResponse { databases, age: Some(self.age()) })
    }

    /// A database, as operators see it.
    pub fn api_database(&self, record: &DatabaseRecord) -> api::Database {
        let active = self.current_active(record.id());
        let endpoint = active.and_then(|active| self.endpoint(active, record.id()));
        api::Database {
            survive: record.survive,
            holding: record.holding,
            canary: record.canary,
            spool: record.spool,
            database_id: record.database,
            name: record.name.clone(),
            generation: record.generation,
            active_node: active.map_or(0, |node| node.0),
            active_endpoint: endpoint.unwrap_or_default(),
            copy_nodes: record.replicas.iter().map(|copy| copy.node).collect(),
            voters: record.voters().map(|voter| voter.node).collect(),
            mailboxes: self.mailboxes_in(record.id()),
            recoveries: Vec::new(),
            failed_copy_nodes: Vec::new(),
            superseded: false,
        }
    }

    /// Counts in this node's copy of the database, and returns 0 without one.
    fn mailboxes_in(&self, database: DatabaseId) -> u64 {
        let group = self.member().ok().and_then(|member| member.registry.get(database));
        let Some(group) = group.filter(|_| database >= DatabaseId::FIRST_MAILBOX_DATABASE) else {
            return 0;
        };
        mailbox::query::get_database(&View(&*group.view())).map_or(0, |found| found.mailboxes)
    }

    /// Fails unless this node belongs to the DAG with this id.
    pub fn check_own_dag(&self, named: &[u8]) -> Result<(), Problem> {
        let own = self.member()?.formation.dag();
        if *named == own.0 {
            return Ok(());
        }
        Err(Problem::new(Reason::WrongDag, format!("this node belongs to the DAG {own}")))
    }
}
