//! Keeps a clone of a node from taking the node's place. [`active_manager::claim`] has the rule.
//!
//! Both sides ask who responds at the node's known address:
//!
//! - The other nodes do so before they accept a new boot or a new address.
//! - A process that is not sure to be at its own known address does so too. If the original responds, the
//!   process records on disk that it is a duplicate. From then on it only tells the members where it runs.
//!
//! A node that restarts with the same specific listening address needs no check.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use active_manager::claim::{Verdict, is_same_boot};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::{Boot, NodeId};
use futures::future::{join_all, join3};

use super::peers::{self, Peers};
use crate::addresses::claims::Source;
use crate::addresses::{self, DUPLICATE_NODE, boot_of};
use crate::cluster::{ClusterNode, Member};
use crate::request::status;

/// How long a node may take to say who it is.
const PATIENCE: Duration = Duration::from_secs(2);
/// The time between two checks of an address that has not responded.
const INTERVAL: Duration = Duration::from_millis(500);

/// Checks addresses while there are open claims, and saves what changes, until the node is stopped.
pub async fn run(node: Arc<ClusterNode>) {
    let addresses = &node.store.addresses;
    addresses.listening.get_or_init(|| node.own_addresses());
    node.warn_if_duplicate();
    let mut is_open = false;
    loop {
        tokio::select! {
            biased;
            () = node.stopping.cancelled() => return,
            () = addresses.claims.wake.notified() => {}
            () = tokio::time::sleep(INTERVAL), if is_open => {}
        }
        if let Ok(member) = node.member() {
            join3(
                check_claims(&node, &member.peers),
                check_own_address(&node, member),
                save(&node),
            )
            .await;
        }
        is_open = !addresses.claims.pending().is_empty();
    }
}

async fn save(node: &Arc<ClusterNode>) {
    let addresses = node.store.addresses.clone();
    if addresses.is_unsaved()
        && let Some(Err(error)) = node.blocking(move || addresses.save()).await
    {
        tracing::warn!(%error, "failed to save the addresses of other nodes");
    }
}

async fn check_claims(node: &ClusterNode, peers: &Peers) {
    let claims = &node.store.addresses.claims;
    let pending = &claims.pending();
    let claimed: BTreeSet<NodeId> = pending.iter().map(|(claimed, ..)| *claimed).collect();
    let check = |claimed: NodeId| async move {
        let Some(known) = peers.member(claimed) else { return };
        let responder = responder(node, &known).await;
        for claimant in pending.iter().filter(|(of, ..)| *of == claimed) {
            if claims.checked(*claimant, responder) == Some(Verdict::Accepted)
                && responder.is_none()
            {
                tracing::info!(
                    peer = %claimed,
                    known = known.peer_address,
                    "a node does not respond at its known address; accepting its new boot"
                );
            }
        }
    };
    join_all(claimed.into_iter().map(check)).await;
}

async fn check_own_address(node: &ClusterNode, member: &Member) {
    let addresses = &node.store.addresses;
    let Some(known) = member.peers.recorded(node.id()).filter(|_| !node.is_confirmed()) else {
        return;
    };
    match responder(node, &known).await {
        Some(boot) if boot == node.boot() => node.confirm(),
        Some(_) if addresses.original().is_none() && !node.is_confirmed() => {
            addresses.set_original(Some(&known.peer_address));
            node.warn_if_duplicate();
        }
        _ => {}
    }
    if addresses.original().is_some() {
        notify_members(node, member).await;
    }
}

/// The boot of a member's store that responds at the member's known address, if any.
async fn responder(node: &ClusterNode, known: &peers::Member) -> Option<Boot> {
    identify(node, known).await.ok().flatten()
}

/// The same, or the rejection by a node that responds there but does not accept this node's certificate.
async fn identify(node: &ClusterNode, known: &peers::Member) -> Result<Option<Boot>, Problem> {
    let Ok(mut client) = node.admin_client_at(&known.admin_address) else { return Ok(None) };
    let asking = async {
        // The first call may only discover that a kept connection is dead.
        match client.get_node(api::GetNodeRequest {}).await {
            Ok(response) => Ok(response),
            Err(_) => client.get_node(api::GetNodeRequest {}).await,
        }
    };
    let found = match tokio::time::timeout(PATIENCE, asking).await {
        Ok(Ok(response)) => response.into_inner().node,
        Ok(Err(status)) => match Problem::from_status(&status) {
            Some(problem) if problem.reason.is_about_caller() => return Err(problem),
            _ => None,
        },
        Err(_) => None,
    };
    let found = found.filter(|found| found.store_id[..] == known.store.0);
    Ok(found.map(|found| Boot { counter: found.boot_counter, id: found.boot_id }))
}

/// Lets every member, including the original, report this duplicate. The responses are ignored.
async fn notify_members(node: &ClusterNode, member: &Member) {
    let notice = &api::ListCopiesRequest {
        dag_id: member.formation.dag().0.to_vec().into(),
        asking_node: node.id().0,
        caller: Some(node.own_addresses()),
        caller_is_duplicate: true,
        only_marks: true,
        ..api::ListCopiesRequest::default()
    };
    let notify = |(_, known): (NodeId, peers::Member)| async move {
        if let Ok(mut client) = node.admin_client_at(&known.admin_address) {
            drop(tokio::time::timeout(PATIENCE, client.list_copies(notice.clone())).await);
        }
    };
    join_all(member.peers.members().into_iter().map(notify)).await;
}

impl ClusterNode {
    /// Where this process listens.
    pub fn own_addresses(&self) -> api::NodeAddresses {
        addresses::own(self.id(), self.store_id(), self.boot(), &self.settings.listen)
    }

    /// The addresses that this node sends to the others. Also starts a check of its own address if one is due.
    pub fn announce(&self, member: &Member) -> Vec<api::NodeAddresses> {
        let (addresses, own) = (&self.store.addresses, self.own_addresses());
        if !self.is_confirmed() {
            let known = member.peers.recorded(self.id());
            let is_home = known.is_none_or(|known| known.peer_address == own.peer_address);
            // A node that was recovered without its peers has no other node to confirm it.
            let serves = addresses.original().is_none()
                && self.own_gate().is_some_and(|gate| gate.state() == api::GateState::Open);
            if is_home || serves || member.peers.members().len() == 1 {
                self.confirm();
            } else {
                addresses.claims.wake.notify_one();
            }
        }
        let mut all = addresses.all();
        if !self.is_confirmed() {
            all.retain(|said| said.node_id != own.node_id);
            all.push(own);
        }
        all
    }

    /// Whether this process is known to be the node.
    fn is_confirmed(&self) -> bool {
        let addresses = &self.store.addresses;
        addresses.original().is_none() && addresses.is_recorded(&self.own_addresses())
    }

    fn confirm(&self) {
        self.store.addresses.learn(Some(self.own_addresses()), []);
        self.store.addresses.set_original(None);
    }

    /// Why this process takes no part in the DAG, if it is a duplicate.
    pub fn duplicate_message(&self) -> Option<String> {
        let original = self.store.addresses.original()?;
        Some(format!(
            "this process at {} runs from a copy of the data directory of {}, which responded at \
             {original}, so it takes no part in the DAG; stop it, or, if the original is \
             permanently stopped or on an unreachable network, run `dagctl node reconnect`",
            self.settings.listen.peers, self.settings.name
        ))
    }

    /// Logs that this process is a duplicate, if it is one.
    fn warn_if_duplicate(&self) {
        if let Some(text) = self.duplicate_message() {
            tracing::warn!(code = DUPLICATE_NODE, "{text}");
        }
    }

    /// Judges the node that sent a request, and adopts the addresses that it reports if it is accepted.
    /// `from` is where the connection comes from.
    pub fn hear_caller(&self, request: &api::ListCopiesRequest, from: Option<IpAddr>) -> Verdict {
        let Ok(member) = self.member() else { return Verdict::Pending };
        let id = NodeId(request.asking_node);
        let Some(caller) = request.caller.as_ref().filter(|caller| caller.node_id == id.0) else {
            // An older release does not identify its boot.
            self.hear_addresses(member, None, &request.addresses);
            return Verdict::Accepted;
        };
        let shown = match from {
            Some(from) if caller.peer_address.is_empty() => from.to_string(),
            _ => caller.peer_address.clone(),
        };
        let boot = boot_of(caller);
        let source = match request.caller_is_duplicate {
            // A duplicate that has been put at the known address reaches itself.
            _ if id == self.id() && boot == self.boot() => return Verdict::Pending,
            false if id != self.id() => Source::Direct(&shown),
            _ => Source::Duplicate(&shown),
        };
        let claim = (id, &caller.store_id[..], boot);
        let verdict = member.peers.verdict(claim, &caller.peer_address, source);
        if verdict == Verdict::Accepted {
            let is_current = member.peers.member(id).is_some_and(|known| {
                caller.store_id[..] == known.store.0 && known.boot.counter <= boot.counter
            });
            self.hear_addresses(member, is_current.then(|| caller.clone()), &request.addresses);
        }
        verdict
    }

    /// Adopts the reports of an accepted node: its own, and those of the relayed ones that are accepted too.
    pub fn hear_addresses(
        &self,
        member: &Member,
        direct: Option<api::NodeAddresses>,
        relayed: &[api::NodeAddresses],
    ) {
        let (addresses, own) = (&self.store.addresses, self.own_addresses());
        let is_accepted = |said: &&api::NodeAddresses| {
            let id = NodeId(said.node_id);
            if member.peers.member(id).is_some_and(|known| said.store_id[..] != known.store.0) {
                return false;
            }
            if id == self.id() {
                // The others have accepted this process at its new address.
                return is_same_boot(boot_of(said), boot_of(&own))
                    && said.peer_address == own.peer_address;
            }
            let claim = (id, &said.store_id[..], boot_of(said));
            member.peers.verdict(claim, &said.peer_address, Source::Relayed) == Verdict::Accepted
        };
        let news = relayed.iter().filter(|said| addresses.is_news(said)).filter(is_accepted);
        let news: Vec<api::NodeAddresses> = news.cloned().collect();
        addresses.learn(direct, news);
    }

    /// Adopts the addresses that an operator supplies, unless another process of one of these nodes still
    /// responds at the address that is known here.
    pub async fn reconnect(self: &Arc<Self>, given: &[api::NodeAddresses]) -> Result<(), Problem> {
        let member = self.member()?;
        let check = |said: api::NodeAddresses| async move {
            let known = member.peers.recorded(NodeId(said.node_id))?;
            if said.store_id[..] != known.store.0 || said.peer_address == known.peer_address {
                return None;
            }
            let (name, at, other) = (&known.name, &known.admin_address, &said.admin_address);
            let text = match identify(self, &known).await {
                Ok(Some(boot)) if !is_same_boot(boot, boot_of(&said)) => format!(
                    "{name} still responds at {at}, so the process at {other} is a duplicate of it"
                ),
                // Another node of the list may have been given that address.
                Err(_) if given.iter().all(|listed| listed.admin_address != *at) => format!(
                    "a node still responds at {at}, the known address of {name}, and rejects this \
                     node's certificate, so the process at {other} may be a duplicate of it"
                ),
                _ => return None,
            };
            let problem = Problem::new(Reason::CheckFailed, format!("node-responds: {text}"));
            Some(problem.check("node-responds").next(
                "stop one of the two processes, or isolate the clones from the original's \
                 network, then run `dagctl node reconnect` again with every node",
            ))
        };
        let refusals = join_all(given.iter().cloned().map(check)).await;
        if let Some(refusal) = refusals.into_iter().flatten().next() {
            return Err(refusal);
        }
        let (node, given) = (self.clone(), given.to_vec());
        let adopting = self.blocking(move || {
            let saved = node.access.give_addresses(&given);
            if node.store.addresses.is_recorded(&node.own_addresses()) {
                node.store.addresses.set_original(None);
            }
            saved
        });
        adopting.await.ok_or_else(status::shutting_down)?.map_err(|error| {
            Problem::new(Reason::Internal, format!("failed to save the addresses: {error}"))
        })
    }
}
