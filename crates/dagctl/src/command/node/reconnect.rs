//! `dagctl node reconnect`: tells the nodes where the others are, after all of them got new addresses.

use std::collections::BTreeMap;
use std::time::Duration;

use dag_api::admin::v1::{GetNodeResponse, ListCopiesRequest, ListenerRole, NodeAddresses};
use futures::future::join_all;
use serde::Serialize;
use testkit::host_port::HostPort;

use crate::admin::{Admin, Client, attempt, get_node};
use crate::change::show_plan;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, table};

const ATTEMPT: Duration = Duration::from_secs(3);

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
        return show_plan(&named.join(", "), "receive the addresses of the other nodes", &[], form);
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
    let line = |((at, said), place): (&(HostPort, GetNodeResponse), &NodeAddresses)| Line {
        node: said.node.as_ref().map(|node| node.name.clone()).unwrap_or_default(),
        admin: at.to_string(),
        peers: place.peer_address.clone(),
    };
    let lines: Vec<Line> = known.values().zip(&addresses).map(line).collect();
    form.print(&lines, |lines| show(lines))?;
    for silent in silent {
        form.say(format!("no response from {silent}"));
    }
    form.say("\nNext: dagctl status --wait-healthy");
    Ok(())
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
        let address: std::net::SocketAddr = found.address.parse().ok()?;
        let reached = at.socket().map(|reached| (reached.ip(), address.port()).into());
        if address.ip().is_unspecified() { reached } else { Some(address) }
    };
    let text =
        |role| listens(role).map_or_else(String::new, |it: std::net::SocketAddr| it.to_string());
    NodeAddresses {
        node_id: own.node_id,
        store_id: own.store_id,
        boot_counter: own.boot_counter,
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
    fn nodes_of_one_dag_are_told_and_others_are_not() {
        let judge = |dags: &[&[u8]]| problem(dags.iter().copied());
        assert_eq!(judge(&[b"a", b"a"]), None);
        assert!(judge(&[b"a", b"b"]).is_some_and(|why| why.contains("different")));
        assert!(judge(&[b""]).is_some_and(|why| why.contains("not belong to a DAG")));
        assert!(judge(&[]).is_some());
    }
}
