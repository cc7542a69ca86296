//! Calls to the services of other nodes.

use std::time::Duration;

use dac::keeper::Heard;
use dag_api::admin::v1 as api;
use dag_api::admin::v1::dag_admin_service_client::DagAdminServiceClient;
use dag_api::admin::v1::snapshot_service_client::SnapshotServiceClient;
use dag_api::{Problem, Reason};
use dag_format::links;
use dag_types::{DatabaseId, Kinship, Lineage, Millis, NodeId};
use futures::TryFutureExt as _;
use replication::peer::{PeerRegistry as _, Refusal};
use tokio::time::Instant;

use crate::cluster::ClusterNode;
use crate::cluster::reports::Word;
use crate::host::Connection;

/// How long a node may take to say how it stands, where a decision waits for it.
pub const HEARING: Duration = Duration::from_millis(500);
/// The admin service of a node.
pub type AdminClient = DagAdminServiceClient<Connection>;
/// The snapshots of a node.
pub type SnapshotClient = SnapshotServiceClient<Connection>;

impl ClusterNode {
    /// The admin service of another node of this DAG.
    pub fn admin_client(&self, node: NodeId) -> Result<AdminClient, Problem> {
        let unknown =
            || Problem::new(Reason::NodeNotFound, format!("node {node} is not known to this node"));
        if let Some(text) = self.duplicate_message() {
            return Err(Problem::new(Reason::NodeNotMember, text));
        }
        let address = self.member()?.peers.member(node).ok_or_else(unknown)?.admin_address;
        self.admin_client_at(&address).map_err(|why| Problem::new(Reason::Internal, why))
    }

    /// The admin service at an address, of a node that may be none of this DAG.
    pub fn admin_client_at(&self, address: &str) -> Result<AdminClient, String> {
        let connection = self.host.connect(&self.host.url(address))?;
        // The status of hundreds of databases.
        Ok(DagAdminServiceClient::new(connection)
            .max_decoding_message_size(4 * dag_api::limits::WIRE_BYTES_MAX))
    }

    /// Asks a node for its own copies, gate and facts; none where it does not answer in time, or is of another
    /// DAG. It has `patience` in addition to its usual round trip.
    pub async fn ask(
        &self,
        node: NodeId,
        request: api::ListCopiesRequest,
        patience: Duration,
    ) -> Option<Word> {
        let mut client = self.admin_client(node).ok()?;
        let dag = self.member().ok()?.formation.dag();
        let dag_id = dag.0.to_vec().into();
        let caller = (request.asking_node != 0).then(|| self.own_addresses());
        let request = api::ListCopiesRequest { node_id: node.0, dag_id, caller, ..request };
        let began = Instant::now();
        let call =
            client.list_copies(request).inspect_err(|status| self.note_refusal(node, status));
        let asking = Word::of(self, call);
        let patience = patience + self.reports.round_trip(node);
        let mut word = tokio::time::timeout(patience, asking).await.ok()??;
        self.reports.took(node, began.elapsed());
        self.compare_lineage(node, &mut word);
        Some(word)
    }

    /// Keeps that another node is empty, or why it refuses this one's certificate: a node that does not vote opens no
    /// stream to learn that.
    fn note_refusal(&self, node: NodeId, status: &tonic::Status) {
        let problem = Problem::from_status(status);
        if problem.as_ref().is_some_and(|it| it.reason == Reason::Unprovisioned) {
            self.reports.heard_empty(node);
        }
        let problem = problem.filter(|it| it.reason.is_about_caller());
        if let (Some(problem), Ok(member)) = (problem, self.member()) {
            member
                .peers
                .not_counted_by(node, &Refusal::Certificate { detail: problem.to_string() });
        }
    }

    /// Tells the gate who answered, in which lineage. The copies of another control group are none of this one's.
    fn compare_lineage(&self, node: NodeId, word: &mut Word) -> Option<()> {
        let (member, answer) = (self.member().ok()?, &mut word.answer);
        let gate = answer.gate.as_ref().filter(|gate| gate.node_id == node.0)?;
        let lineage = Lineage::try_from(gate.lineage.as_ref()?).ok()?;
        let open_for = (gate.state() == api::GateState::Open).then_some(Millis(gate.left_ms));
        member.gate.tell(Heard::Peer { node, lineage, open_for });
        let chain = member.peers.chain().up_to(lineage).or_else(|| {
            let theirs = links::chain_of(lineage, &answer.facts.as_ref()?.links).ok()?;
            member.peers.heard_chain(&theirs);
            Some(theirs)
        })?;
        if let Some(kinship) = member.peers.apart(&chain) {
            let is_fork =
                kinship == Kinship::Forked || (kinship == Kinship::Older && open_for.is_some());
            word.forked_from = is_fork.then(|| self.lineage());
            answer.copies.clear();
            answer.witness_logs.clear();
            answer.acknowledged.clear();
        }
        word.chain = Some(chain);
        Some(())
    }

    /// The copies on another node, as they are now.
    pub async fn copies_on(
        &self,
        node: NodeId,
        patience: Duration,
    ) -> Option<Vec<api::DatabaseCopy>> {
        let word = self.ask(node, api::ListCopiesRequest::default(), patience).await?;
        let copies = word.answer.copies.into_iter();
        Some(copies.filter(|copy| copy.node_id == node.0).collect())
    }

    /// The snapshots of another node.
    pub fn snapshot_client(&self, node: NodeId) -> Result<SnapshotClient, String> {
        let url = self.endpoint(node, DatabaseId::CONTROL).ok_or("its address is not known")?;
        self.host.connect(&url).map(SnapshotServiceClient::new)
    }

    /// The node that leads the control group, for a call to it; none where it is led here.
    pub fn control_leader(&self) -> Result<Option<NodeId>, String> {
        let active = self.active_node(DatabaseId::CONTROL);
        let leader = active.ok_or("no leader of the control group is known")?;
        Ok(Some(leader).filter(|leader| *leader != self.id()))
    }
}
