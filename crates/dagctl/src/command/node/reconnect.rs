//! `dagctl node reconnect`: tells the nodes where the others are, after all of them got new addresses.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use dag_api::admin::v1::{
    GetNodeResponse, GetStatusRequest, ListCopiesRequest, ListenerRole, NodeAddresses, NodeStatus,
};
use futures::future::join_all;
use serde::Serialize;
use units::HostPort;

use crate::admin::{Admin, Client, attempt, get_node};
use crate::change::{Plan, show_plan};
use crate::checks::CheckLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, table};

/// A node checks the old addresses before it responds.
const ATTEMPT: Duration = Duration::from_secs(10);
/// How long the nodes may take to reach each other.
const CONNECTED_WITHIN: Duration = Duration::from_secs(20);
const POLL: Duration = Duration::from_millis(200);

/// A node that was told.
#[derive(Debug, Serialize)]
struct Line {
    node: String,
    admin: String,
    peers: String,
}

/// Asks each node that the command line names who it is, and tells it of the others.
pub async fn reconnect(plan: bool, admin: &Admin, form: Form) -> Result {
    const WHAT: &str = "Cannot send the nodes each other's addresses.";
    let again = "dagctl --nodes HOST:PORT,HOST:PORT,... node reconnect";
    let answers = join_all(admin.nodes().iter().map(|node| get_node(admin.way(), &node.admin)));
    let (mut known, mut silent) = (BTreeMap::new(), Vec::new());
    for (named, answer) in admin.nodes().iter().zip(answers.await) {
        let said = match answer {
            Ok(said) => said,
            Err(status) => {
                silent.push(format!("{}: {}", named.admin, status.message()));
                continue;
            }
        };
        let id = said.node.as_ref().map_or(0, |node| node.node_id);
        if let Some((other, _)) = known.insert(id, (named.admin.clone(), said)) {
            let both = format!("{other} and {} are the same node", named.admin);
            return Err(Failure::new(Exit::Usage, WHAT).why(both).next(again));
        }
    }
    let dags = known.values().map(|(_, said)| &said.dag_id[..]);
    if let Some(problem) = problem(dags) {
        return Err(Failure::new(Exit::Failed, WHAT).why(problem).next(again));
    }
    let addresses: Vec<NodeAddresses> =
        known.values().map(|(at, said)| addresses(at, said)).collect();
    if plan {
        let named: Vec<String> = known.values().map(|(at, _)| at.to_string()).collect();
        let verb = "receive the addresses of the other nodes";
        let unanswered = (!silent.is_empty()).then(|| CheckLine {
            advice: "the command would reconnect only the others, and then fail".into(),
            ..CheckLine::new("nodes-answer", silent.join("; "), "a response from every node", false)
        });
        let object = if silent.is_empty() { named.join(", ") } else { "Some nodes".into() };
        return show_plan(&Plan::new(object, verb).checked(Vec::from_iter(unanswered)), form);
    }
    for (at, said) in known.values() {
        let request = ListCopiesRequest {
            dag_id: said.dag_id.clone(),
            addresses: addresses.clone(),
            ..ListCopiesRequest::default()
        };
        let told = attempt(admin.way(), at, ATTEMPT, &request, Client::list_copies).await;
        told.map_err(|status| Failure::of_status(WHAT, &status))?;
    }
    await_connections(admin, &known, &addresses).await?;
    let line = |((at, said), place): (&(HostPort, GetNodeResponse), &NodeAddresses)| Line {
        node: said.node.as_ref().map(|node| node.name.clone()).unwrap_or_default(),
        admin: at.to_string(),
        peers: place.peer_address.clone(),
    };
    let lines: Vec<Line> = known.values().zip(&addresses).map(line).collect();
    form.print(&lines, |lines| show(lines))?;
    if !silent.is_empty() {
        return Err(Failure::new(Exit::Failed, "Only the nodes that responded were reconnected.")
            .why(format!("no response from {}", silent.join("; ")))
            .next(format!("start those nodes or omit them, then run {again}")));
    }
    form.say("\nNext: dagctl status --wait-healthy");
    Ok(())
}

/// Waits until each of these nodes has heard from every other one at its new address.
async fn await_connections(
    admin: &Admin,
    known: &BTreeMap<u64, (HostPort, GetNodeResponse)>,
    addresses: &[NodeAddresses],
) -> Result {
    const WHAT: &str = "The nodes have the new addresses, but are not all connected.";
    let told = Instant::now();
    for (at, _) in known.values() {
        loop {
            let since = told.elapsed();
            let request = GetStatusRequest::default();
            let status = attempt(admin.way(), at, ATTEMPT, &request, Client::get_status).await;
            let status = status.map_err(|status| Failure::of_status(WHAT, &status))?;
            let mut found =
                addresses.iter().filter_map(|given| obstacle(&status.nodes, given, since));
            let Some((why, next)) = found.next() else { break };
            if since > CONNECTED_WITHIN {
                return Err(Failure::new(Exit::Failed, WHAT).why(format!("{at} {why}")).next(next));
            }
            tokio::time::sleep(POLL).await;
        }
    }
    Ok(())
}

/// Why a node with this view of the members is not connected to `given`, and what to do about it. `since` is
/// the time since it received the addresses.
fn obstacle(
    members: &[NodeStatus],
    given: &NodeAddresses,
    since: Duration,
) -> Option<(String, &'static str)> {
    let at = &given.admin_address;
    let member = members.iter().find_map(|member| {
        let node = member.node.as_ref()?;
        (node.node_id == given.node_id && node.store_id == given.store_id).then_some((member, node))
    });
    let Some((member, node)) = member else {
        let why = format!("does not count the data directory of the node at {at} as a member");
        return Some((why, "omit that node, then run dagctl node join or dagctl node replace"));
    };
    let is_superseded = node.boot_counter > given.boot_counter
        || (node.boot_counter == given.boot_counter && node.boot_id != given.boot_id);
    if is_superseded {
        let why = format!(
            "has accepted boot {} of another process as {}, so it rejects boot {} at {at}",
            node.boot_counter, node.name, given.boot_counter
        );
        let next = "stop the other process, restart this node until its boot is the higher one, \
                    then run dagctl node reconnect again; or move its data directory aside and run \
                    dagctl node replace";
        return Some((why, next));
    }
    // A host name is never replaced.
    let is_adopted = member.admin_address.parse::<SocketAddr>().is_err()
        || at.is_empty()
        || member.admin_address == *at;
    let is_heard = member.reachable && u128::from(member.last_heard_ms) <= since.as_millis();
    (!is_adopted || !is_heard).then(|| {
        let why = format!("cannot reach {} at {}", node.name, member.admin_address);
        (why, "check the firewall, DNS and certificates, then run dagctl node reconnect again")
    })
}

fn problem<'a>(dags: impl Iterator<Item = &'a [u8]>) -> Option<&'static str> {
    let mut dags: Vec<&[u8]> = dags.collect();
    dags.dedup();
    match dags[..] {
        [] => Some("none of them responds"),
        [[]] => Some("they do not belong to a DAG yet: create one with dagctl dag create"),
        [_] => None,
        _ => Some("they belong to different DAGs"),
    }
}

/// Where a node listens; one that listens on all addresses is reached where it answered.
fn addresses(at: &HostPort, said: &GetNodeResponse) -> NodeAddresses {
    let own = said.node.clone().unwrap_or_default();
    let listens = |role: ListenerRole| {
        let found = said.listeners.iter().find(|listener| listener.role() == role)?;
        let address: SocketAddr = found.address.parse().ok()?;
        let reached = at.socket().map(|reached| (reached.ip(), address.port()).into());
        if address.ip().is_unspecified() { reached } else { Some(address) }
    };
    let text = |role| listens(role).map_or_else(String::new, |it: SocketAddr| it.to_string());
    NodeAddresses {
        node_id: own.node_id,
        store_id: own.store_id,
        boot_counter: own.boot_counter,
        boot_id: own.boot_id,
        peer_address: text(ListenerRole::Peer),
        api_address: text(ListenerRole::Api),
        admin_address: text(ListenerRole::Admin),
    }
}

fn show(lines: &[Line]) -> String {
    let rows = lines.iter().map(|line| [line.node.clone(), line.admin.clone(), line.peers.clone()]);
    table(["NODE", "OPERATORS", "NODES"], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_connected_only_if_its_own_boot_was_heard_at_the_new_address() {
        let given = NodeAddresses {
            node_id: 3,
            boot_counter: 5,
            boot_id: 50,
            admin_address: "10.1.0.3:1".into(),
            ..NodeAddresses::default()
        };
        let is_connected = |(boot_counter, boot_id), address: &str, last_heard_ms| {
            let node = dag_api::admin::v1::NodeIdentity {
                node_id: 3,
                boot_counter,
                boot_id,
                ..Default::default()
            };
            let (node, admin_address) = (Some(node), address.to_owned());
            let member = NodeStatus {
                node,
                admin_address,
                reachable: true,
                last_heard_ms,
                ..Default::default()
            };
            obstacle(&[member], &given, Duration::from_secs(1)).is_none()
        };
        assert!(is_connected((5, 50), "10.1.0.3:1", 10) && is_connected((4, 40), "n3:1", 10));
        assert!(!is_connected((5, 50), "10.1.0.3:1", 2000), "it was heard before the change");
        assert!(!is_connected((5, 50), "10.0.0.3:1", 10));
        assert!(
            !is_connected((5, 51), "10.1.0.3:1", 10) && !is_connected((6, 60), "10.1.0.3:1", 10)
        );
        assert!(obstacle(&[], &given, Duration::ZERO).is_some());
    }

    #[test]
    fn nodes_of_one_dag_are_told_and_others_are_not() {
        let judge = |dags: &[&[u8]]| problem(dags.iter().copied());
        assert_eq!(judge(&[b"a", b"a"]), None);
        assert!(judge(&[b"a", b"b"]).is_some_and(|why| why.contains("different")));
        assert!(judge(&[b""]).is_some_and(|why| why.contains("not belong to a DAG")));
        assert!(judge(&[]).is_some());
    }
}
