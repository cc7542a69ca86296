//! Who wants to join: what a node says of itself, whose place it takes, and what it has to know.

use std::time::Duration;

use active_manager::control::definition::NodeDefinition;
use active_manager::control::{ControlState, NodeRecord};
use active_manager::joining::{Answer, Candidate, Kind};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_node::cluster::reports::readable;
use dag_node::formation::current_definition;
use dag_types::{DagId, NodeId, StoreId};

use super::{Join, Place, begun};
use crate::{CONTROL, Leader};

/// How long a node may take to say who it is. This includes a new TLS connection to a machine that may be distant or
/// still starting its services, and must end within the six seconds of the caller's attempt.
pub(super) const HEARING: Duration = Duration::from_secs(4);

/// What was found about a node that wants to join.
pub(super) struct Found {
    pub candidate: Candidate,
    pub kind: Kind,
    pub place: Place,
    /// It is a member with this very store.
    pub settled: bool,
}

impl Leader {
    /// Asks the node who it is, and finds out whose place it takes.
    pub(super) async fn find(
        &self,
        state: &ControlState,
        request: &api::JoinNodeRequest,
    ) -> Result<Found, Problem> {
        let old = match request.kind() {
            api::JoinKind::Unspecified => {
                let text = "the request does not specify how the node joins";
                return Err(Problem::new(Reason::InvalidRequest, text).check("kind"));
            }
            api::JoinKind::New => None,
            api::JoinKind::Replace => Some(replaced(state, request)?),
            api::JoinKind::Witness => Some(witness(state)?),
        };
        let mut wish = request.clone();
        if let Some(old) = old {
            let replaces = request.kind() == api::JoinKind::Replace;
            if wish.admin_address.is_empty() && replaces {
                wish.admin_address.clone_from(&old.admin_address);
            }
            if replaces {
                (wish.node_id, wish.name) = (old.node, old.name.clone());
            }
            if replaces || wish.site.is_empty() {
                wish.site.clone_from(&old.site);
            }
            wish.witness = old.witness;
        }
        let answer = self.ask_who(&wish.admin_address).await;
        let candidate = candidate(&wish, answer);
        let known = state.node(NodeId(candidate.node.node));
        let store = candidate.answer.as_ref().ok().map(|answer| answer.store);
        // Admitted with this very store: it goes on where it was left. A member that answers is not
        // replaced, unless this very store was the replacement.
        let goes_on = |known: &&NodeRecord| {
            let was_new =
                |planned: &Join| planned.node == known.node && planned.store[..] == known.store[..];
            let replaces = request.kind() == api::JoinKind::Replace;
            let itself = !replaces || known.is_joining() || begun(state, was_new).is_some();
            Some(known.store()) == store && itself
        };
        if let Some(known) = known.filter(goes_on) {
            let follows = state.nodes.iter().find(|other| {
                other.witness && other.is_leaving() && known.witness && other.node != known.node
            });
            let (kind, place) = match follows {
                Some(old) => (Kind::Witness(old.id()), Place::Witness(old.node)),
                None if known.replaced != 0 => (Kind::New, Place::Store),
                None => (Kind::New, Place::New),
            };
            let settled = !known.is_joining();
            return Ok(Found { candidate, kind, place, settled });
        }
        let (kind, place) = match old {
            None => (Kind::New, Place::New),
            Some(old) if old.node == candidate.node.node => (Kind::Store, Place::Store),
            Some(old) if request.kind() == api::JoinKind::Witness => {
                (Kind::Witness(old.id()), Place::Witness(old.node))
            }
            Some(_) => (Kind::Store, Place::Store),
        };
        Ok(Found { candidate, kind, place, settled: false })
    }

    async fn ask_who(&self, admin: &str) -> Result<api::GetNodeResponse, String> {
        let mut client = self.node.admin_client_at(admin)?;
        let asking = client.get_node(api::GetNodeRequest {});
        match tokio::time::timeout(HEARING, asking).await {
            Ok(Ok(answer)) => Ok(answer.into_inner()),
            Ok(Err(status)) => Err(format!("no response: {}", status.message())),
            Err(_) => Err("timed out waiting for a response".into()),
        }
    }
}

fn replaced<'a>(
    state: &'a ControlState,
    request: &api::JoinNodeRequest,
) -> Result<&'a NodeRecord, Problem> {
    let named = |node: &&NodeRecord| match request.node_id {
        0 => node.name == request.name,
        number => node.node == number,
    };
    state.nodes.iter().find(named).ok_or_else(|| {
        let text = format!("there is no node {} {}", request.node_id, request.name);
        Problem::new(Reason::NodeNotFound, text).next("dagctl status")
    })
}

/// The witness that there is; of two, the one that leaves.
fn witness(state: &ControlState) -> Result<&NodeRecord, Problem> {
    let witnesses = || state.nodes.iter().filter(|node| node.witness);
    let found = witnesses().find(|node| node.is_leaving()).or_else(|| witnesses().next());
    found.ok_or_else(|| {
        let text = "this DAG has no witness to replace";
        let next = "dagctl node join NODE --witness --site PLACE --address HOST:PORT";
        Problem::new(Reason::CheckFailed, text).check("witness").next(next)
    })
}

/// A node by what it said and what was asked for.
fn candidate(
    wish: &api::JoinNodeRequest,
    answer: Result<api::GetNodeResponse, String>,
) -> Candidate {
    let said = answer.as_ref().ok();
    let own = said.and_then(|said| said.node.clone()).unwrap_or_default();
    let or = |wished: &str, said: String| if wished.is_empty() { said } else { wished.to_owned() };
    let listens = |role| said.map_or_else(String::new, |said| listener(said, role, wish));
    let node = NodeDefinition {
        node: if wish.node_id == 0 { own.node_id } else { wish.node_id },
        name: or(&wish.name, own.name.clone()),
        site: wish.site.clone(),
        witness: wish.witness,
        peer_address: or(&wish.peer_address, listens(api::ListenerRole::Peer)),
        client_address: or(&wish.api_address, listens(api::ListenerRole::Api)),
        admin_address: wish.admin_address.clone(),
    };
    let answer = answer.and_then(|said| {
        Ok(Answer {
            node: own.node_id,
            name: own.name,
            store: StoreId::from_slice(&own.store_id).ok_or("it did not report its store ID")?,
            dag: DagId::from_slice(&said.dag_id),
            reads: readable(said.oldest_dag_version, said.newest_dag_version),
            version: said.version,
        })
    });
    Candidate { node, answer }
}

/// Where a node listens; one that listens on all addresses is reached where it answered.
fn listener(
    said: &api::GetNodeResponse,
    role: api::ListenerRole,
    wish: &api::JoinNodeRequest,
) -> String {
    let Some(found) = said.listeners.iter().find(|known| known.role() == role) else {
        return String::new();
    };
    let host = wish.admin_address.rsplit_once(':').map_or("", |(host, _)| host);
    match found.address.parse::<std::net::SocketAddr>() {
        Ok(address) if address.ip().is_unspecified() => format!("{host}:{}", address.port()),
        _ => found.address.clone(),
    }
}

/// What a node has to know to join: the nodes as they are now, and its own copy.
pub(super) fn formation(state: &ControlState, own: NodeId) -> Option<api::JoinDagRequest> {
    let control = state.database(CONTROL)?;
    let control_replica = control.replica_on(own)?.replica;
    let member = |node: &NodeRecord| api::FoundingMember {
        node_id: node.node,
        store_id: node.store.clone(),
    };
    Some(api::JoinDagRequest {
        dag_id: state.dag.dag.clone(),
        definition: Some(current_definition(state)?),
        members: state.nodes.iter().map(member).collect(),
        first_activation_id: state.lineage.first()?.activation.clone(),
        control_replica,
        links: dag_format::links::beside(&state.chain().ok()?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_reached_where_it_says_or_where_it_answered() {
        let listener = |role: api::ListenerRole, address: &str| api::Listener {
            role: role.into(),
            address: address.into(),
            tls: false,
        };
        let said = api::GetNodeResponse {
            node: Some(api::NodeIdentity {
                node_id: 4,
                name: "a4".into(),
                store_id: vec![4; 16].into(),
                ..Default::default()
            }),
            listeners: vec![
                listener(api::ListenerRole::Api, "0.0.0.0:7402"),
                listener(api::ListenerRole::Peer, "10.0.0.4:7401"),
            ],
            version: "1.0.0".into(),
            ..Default::default()
        };
        let wish = api::JoinNodeRequest {
            site: "A".into(),
            admin_address: "10.0.0.9:7403".into(),
            ..Default::default()
        };
        let found = candidate(&wish, Ok(said.clone()));
        assert_eq!((found.node.node, found.node.name.as_str()), (4, "a4"));
        assert_eq!(found.node.client_address, "10.0.0.9:7402");
        assert_eq!(found.node.peer_address, "10.0.0.4:7401");
        assert_eq!(found.answer.expect("it answered").dag, None);
        let asked = api::JoinNodeRequest { name: "b7".into(), node_id: 7, ..wish.clone() };
        let found = candidate(&asked, Ok(said));
        assert_eq!((found.node.node, found.node.name.as_str()), (7, "b7"), "the checks compare");
        assert!(candidate(&wish, Err("silent".into())).answer.is_err());
    }
}
