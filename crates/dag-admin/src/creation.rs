//! Makes a DAG of nodes that belong to none.
//!
//! Two rounds, each of which may be repeated: every node is prepared, and only when all are does
//! any of them become a member. So an interrupted creation is finished by the same command, and a
//! node that lost its disk is never mistaken for one that was not reached yet.

use std::time::{Duration, Instant};

use dag_api::Problem;
use dag_api::admin::v1::{
    CopyStatus, DagDefinition, FormDagRequest, FoundingMember, GetNodeResponse, GetStatusRequest,
    GetStatusResponse, NodeState, PrepareDagRequest,
};
use dag_types::DatabaseId;
use futures::future::join_all;
use tonic::{Response, Status};

use crate::admin::{Client, attempt, get_node};
use crate::dag_file::NodeEntry;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::view::status::knows_databases;
use crate::way::Way;
use crate::words::{hex, node_state};

const WRITE: Duration = Duration::from_secs(10);

/// The newest version of DAGs that all nodes can be nodes of.
pub fn readable_by_all(answers: &[GetNodeResponse]) -> u32 {
    answers.iter().map(|answer| answer.newest_dag_version).min().unwrap_or_default()
}

/// The creation of a DAG.
pub struct Creation<'a> {
    /// The command that resumes it.
    pub again: &'a str,
    /// How the nodes are reached.
    pub way: &'a Way,
    /// The nodes of the definition.
    pub members: Vec<&'a NodeEntry>,
    /// The DAG is created by `dag restore`.
    pub restoring: bool,
}

impl Creation<'_> {
    /// The failure of a creation that has changed nothing.
    pub fn refuse(&self) -> Failure {
        Failure::new(Exit::Failed, "Cannot create the DAG; nothing was changed.")
    }

    /// Runs the rounds that the nodes with these answers still need. Returns whether that changed anything.
    pub async fn found(
        &self,
        definition: &DagDefinition,
        dag_id: &[u8; 16],
        answers: &[GetNodeResponse],
    ) -> Result<bool> {
        let digest = definition.digest();
        let founders = match answers.iter().find(|answer| answer.state() == NodeState::Member) {
            Some(member) => member.founding_members.clone(),
            None => self.prepare(definition, &digest, dag_id).await?,
        };
        self.check_stores(answers, &founders)?;
        self.form(&digest, dag_id, &founders, readable_by_all(answers)).await
    }

    /// Asks every node what it is. All problems are named at once.
    pub async fn look(&self, digest: &[u8; 32]) -> Result<Vec<GetNodeResponse>> {
        let answers =
            join_all(self.members.iter().map(|node| get_node(self.way, &node.admin))).await;
        let mut failure = self.refuse();
        let mut found = Vec::new();
        for (node, answer) in self.members.iter().zip(answers) {
            match answer {
                Ok(answer) => {
                    for problem in problems(node, &answer, digest) {
                        failure = failure.why(problem);
                    }
                    found.push(answer);
                }
                Err(status) => {
                    let place = format!("node {} ({})", node.name, node.admin);
                    failure = failure.why(format!("{place}: {}", status.message()));
                    failure.exit = Exit::Unreachable;
                }
            }
        }
        if failure.why.is_empty() {
            return Ok(found);
        }
        Err(failure
            .next(format!("start or repair the nodes listed above, then run: {}", self.again)))
    }

    /// The id that an earlier attempt gave out, or a new one.
    pub fn dag_id(&self, answers: &[GetNodeResponse]) -> Result<[u8; 16]> {
        let mut ids: Vec<&[u8]> =
            answers.iter().map(|a| &a.dag_id[..]).filter(|id| !id.is_empty()).collect();
        ids.sort_unstable();
        ids.dedup();
        let any = |state| answers.iter().any(|answer| answer.state() == state);
        if any(NodeState::Member) && any(NodeState::Unprovisioned) {
            let mut failure = self.refuse();
            for (node, answer) in self.members.iter().zip(answers) {
                failure =
                    failure.why(format!("node {} is {}", node.name, node_state(answer.state())));
            }
            return Err(failure
                .why(
                    "a node that is empty while others are members has lost its disk; replace the \
                     node instead of creating the DAG again",
                )
                .next("dagctl node replace NODE"));
        }
        match ids.as_slice() {
            [] => Ok(*uuid::Uuid::new_v4().as_bytes()),
            [id] => {
                (*id).try_into().map_err(|_| self.refuse().why("a node's DAG id is not 16 bytes"))
            }
            several => {
                let ids: Vec<String> = several.iter().map(|id| hex(id)).collect();
                Err(self.refuse().why(format!(
                    "the nodes belong to {} different DAGs: {}",
                    ids.len(),
                    ids.join(", ")
                )))
            }
        }
    }

    /// The first round; gives the stores that the DAG is founded on.
    async fn prepare(
        &self,
        definition: &DagDefinition,
        digest: &[u8; 32],
        dag_id: &[u8; 16],
    ) -> Result<Vec<FoundingMember>> {
        let request = PrepareDagRequest {
            dag_id: dag_id.to_vec().into(),
            definition: Some(definition.clone()),
            definition_digest: digest.to_vec().into(),
        };
        // A node accepts one DAG id only. Asking one node first keeps two simultaneous commands from each claiming
        // some of the nodes, after which neither could continue.
        let what = "Cannot prepare the nodes; no DAG exists yet.";
        let members = self.members.iter().copied().min_by_key(|node| &node.name);
        let first = Creation { members: members.into_iter().collect(), ..*self };
        first.round(what, &request, Client::prepare_dag).await?;
        let answers = self.round(what, &request, Client::prepare_dag).await?;
        let founder = |answer: dag_api::admin::v1::PrepareDagResponse| {
            let node = answer.node?;
            Some(FoundingMember { node_id: node.node_id, store_id: node.store_id })
        };
        let founders: Option<Vec<_>> = answers.into_iter().map(founder).collect();
        founders.ok_or_else(|| self.refuse().why("a node did not report its identity"))
    }

    /// Nothing is formed over a disk that another one has taken the place of.
    fn check_stores(&self, answers: &[GetNodeResponse], founders: &[FoundingMember]) -> Result {
        let mut failure = self.refuse();
        for answer in answers {
            let Some(node) = &answer.node else { continue };
            let founded = founders.iter().find(|founder| founder.node_id == node.node_id);
            if founded.is_none_or(|founder| founder.store_id != node.store_id) {
                failure = failure.why(format!(
                    "node {} does not have the disk that it had when the DAG was created",
                    node.name
                ));
            }
        }
        if failure.why.is_empty() { Ok(()) } else { Err(failure.next("dagctl status")) }
    }

    /// The second round; says whether it changed anything.
    async fn form(
        &self,
        digest: &[u8; 32],
        dag_id: &[u8; 16],
        founders: &[FoundingMember],
        dag_version: u32,
    ) -> Result<bool> {
        let request = FormDagRequest {
            dag_version,
            dag_id: dag_id.to_vec().into(),
            definition_digest: digest.to_vec().into(),
            members: founders.to_vec(),
            // A repetition has it too.
            first_activation_id: dag_id.to_vec().into(),
            restoring: self.restoring,
        };
        let answers =
            self.round("Creating the DAG was interrupted.", &request, Client::form_dag).await?;
        Ok(answers.iter().any(|answer| answer.changed))
    }

    /// One call to every node at once; all must answer.
    async fn round<Q: Clone, T>(
        &self,
        what: &str,
        request: &Q,
        call: impl AsyncFn(&mut Client, Q) -> Result<Response<T>, Status>,
    ) -> Result<Vec<T>> {
        let ask =
            async |node: &&NodeEntry| attempt(self.way, &node.admin, WRITE, request, &call).await;
        let calls = self.members.iter().map(ask);
        let mut failure = Failure::new(Exit::Failed, what);
        let mut done = Vec::new();
        for (node, answer) in self.members.iter().zip(join_all(calls).await) {
            match answer {
                Ok(answer) => done.push(answer),
                Err(status) => {
                    failure.reason = Problem::from_status(&status).map(|p| p.reason.as_str());
                    failure = failure.why(format!("node {}: {}", node.name, status.message()));
                }
            }
        }
        if failure.why.is_empty() { Ok(done) } else { Err(failure.next(self.again)) }
    }

    /// Waits until the control leader knows the DAG and, for a new one, until the directory is mounted. Gives the
    /// leader's number. The other nodes get a moment to see the same, because the next command may go to any of them.
    pub async fn await_leader(&self, patience: Duration, is_new: bool) -> Result<u64> {
        const FOLLOWERS: Duration = Duration::from_secs(3);
        let is_ready = |status: &GetStatusResponse| {
            let mut directory =
                status.copies.iter().filter(|it| it.database_id == DatabaseId::DIRECTORY.0);
            let serves = directory.any(|copy| copy.status() == CopyStatus::Mounted)
                && status.gates.iter().all(|gate| !gate.starting);
            knows_databases(status) && (serves || !is_new)
        };
        let ask = async |node: &&NodeEntry| {
            let (limit, request) = (Duration::from_millis(500), GetStatusRequest {});
            attempt(self.way, &node.admin, limit, &request, Client::get_status).await.ok()
        };
        let (mut end, mut leader) = (Instant::now() + patience, None);
        while Instant::now() < end {
            let responses = join_all(self.members.iter().map(ask)).await;
            let mut ready = responses.iter().flatten().filter(|status| is_ready(status));
            let all_ready = ready.clone().count() == responses.len();
            let leads = ready.find_map(|status| {
                let own = status.answered_by.as_ref()?.node_id;
                (status.control.as_ref()?.leader_node == own).then_some(own)
            });
            if leader.is_none() && leads.is_some() {
                (leader, end) = (leads, end.min(Instant::now() + FOLLOWERS));
            }
            if all_ready && leader.is_some() {
                break;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        leader.ok_or_else(|| {
            Failure::new(Exit::Unknown, "The DAG was created, but it is not ready yet.")
                .why("its control group has no leader, or its directory is not mounted")
                .next("dagctl status --watch")
        })
    }
}

/// What keeps a node from being a founding member.
pub fn problems(entry: &NodeEntry, answer: &GetNodeResponse, digest: &[u8; 32]) -> Vec<String> {
    let mut problems = Vec::new();
    let place = format!("node {} ({})", entry.name, entry.admin);
    let node = answer.node.clone().unwrap_or_default();
    if node.node_id != entry.id {
        let (own, given) = (node.node_id, entry.id);
        problems.push(format!(
            "{place} has the number {own} in its configuration file, but {given} in the definition"
        ));
    }
    let provisioned = answer.state() != NodeState::Unprovisioned;
    if provisioned && answer.definition_digest[..] != digest[..] {
        let (name, id) = (&answer.dag_name, hex(&answer.dag_id));
        problems.push(format!(
            "{place} already belongs to a DAG with a different definition: {name}, id {id}"
        ));
    }
    problems
}

#[cfg(test)]
mod tests {
    use super::*;
    use dag_api::admin::v1::NodeIdentity;

    fn entry(id: u64, name: &str) -> NodeEntry {
        let address: units::HostPort =
            std::net::SocketAddr::from(([127, 0, 0, 1], 7_400 + id as u16)).into();
        NodeEntry {
            id,
            name: name.into(),
            site: "s".into(),
            peers: address.clone(),
            clients: address.clone(),
            admin: address,
        }
    }

    fn answer(state: NodeState, dag: &[u8], store: u8) -> GetNodeResponse {
        GetNodeResponse {
            node: Some(NodeIdentity {
                node_id: 1,
                store_id: vec![store; 16].into(),
                ..NodeIdentity::default()
            }),
            state: state.into(),
            dag_id: dag.to_vec().into(),
            definition_digest: if dag.is_empty() { vec![].into() } else { vec![9; 32].into() },
            ..GetNodeResponse::default()
        }
    }

    #[test]
    fn a_node_of_another_number_or_another_dag_is_named() {
        let empty = answer(NodeState::Unprovisioned, &[], 1);
        assert_eq!(problems(&entry(1, "a1"), &empty, &[9; 32]), Vec::<String>::new());
        assert!(problems(&entry(2, "a2"), &empty, &[9; 32])[0].contains("number 1 in its config"));
        let member = answer(NodeState::Member, &[7; 16], 1);
        assert!(
            problems(&entry(1, "a1"), &member, &[8; 32])[0].contains("already belongs to a DAG")
        );
        assert_eq!(problems(&entry(1, "a1"), &member, &[9; 32]), Vec::<String>::new());
    }

    #[test]
    fn an_interrupted_creation_goes_on_with_its_own_id() {
        let members = [entry(1, "a1"), entry(2, "a2")];
        let (again, way) = ("again", &Way::default());
        let creation = Creation { again, way, members: members.iter().collect(), restoring: false };
        let half =
            [answer(NodeState::Prepared, &[7; 16], 1), answer(NodeState::Unprovisioned, &[], 2)];
        assert_eq!(creation.dag_id(&half).expect("goes on"), [7; 16]);
        let second =
            [answer(NodeState::Member, &[7; 16], 1), answer(NodeState::Prepared, &[7; 16], 2)];
        assert_eq!(creation.dag_id(&second).expect("goes on"), [7; 16]);
    }

    #[test]
    fn a_wiped_member_is_never_formed_over() {
        let members = [entry(1, "a1"), entry(2, "a2")];
        let (again, way) = ("again", &Way::default());
        let creation = Creation { again, way, members: members.iter().collect(), restoring: false };
        let wiped =
            [answer(NodeState::Member, &[7; 16], 1), answer(NodeState::Unprovisioned, &[], 2)];
        let failure = creation.dag_id(&wiped).expect_err("refused");
        assert!(failure.to_string().contains("has lost its disk"), "{failure}");
        let founders = [FoundingMember { node_id: 1, store_id: vec![1; 16].into() }];
        let other = [answer(NodeState::Prepared, &[7; 16], 5)];
        assert!(creation.check_stores(&other, &founders).is_err());
    }
}
