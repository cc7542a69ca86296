//! Passes the orders of this node's active copies to the control leader: a database runs alone, or has paired.

use std::time::Duration;

use active_manager::control::pairing::SetPairing;
use active_manager::control::{ControlState, Order};
use dag_api::admin::v1 as api;
use dag_api::{Problem, Reason};
use dag_types::pairing;
use prost::Message as _;
use replication::GroupSpec;

use super::orders::peer_error;
use super::{Caller, Leader, UnderWay};

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Writes wait meanwhile, so an order to a control leader that has vanished is soon repeated.
const SEND_TIMEOUT: Duration = Duration::from_secs(1);

fn has_two_sites(state: &ControlState) -> bool {
    let mut sites = state.nodes.iter().filter(|node| !node.witness).map(|node| &node.site);
    let first = sites.next();
    sites.any(|site| Some(site) != first)
}

/// Runs until the node is stopped.
pub(crate) async fn run(leader: Leader) {
    let node = &leader.node;
    let under_way = UnderWay::default();
    while node.pause(CHECK_INTERVAL).await {
        let Ok(member) = node.member() else { continue };
        if !node.control().is_some_and(|state| has_two_sites(&state)) {
            continue;
        }
        for group in member.registry.groups() {
            let Some(order) = group.pairing_order() else { continue };
            let GroupSpec { database, generation, .. } = group.spec();
            let leader = leader.clone();
            under_way.once(node, database.to_string(), async move {
                let command = SetPairing::new(database, generation.0, leader.node.id(), order);
                let sent = tokio::time::timeout(SEND_TIMEOUT, send(&leader, command)).await;
                match (sent, order) {
                    (Ok(Ok(())), pairing::Order::Alone(_)) => {
                        tracing::warn!(db = %database, "responses no longer wait for the other site");
                    }
                    (Ok(Ok(())), pairing::Order::Paired { .. }) => {
                        tracing::info!(db = %database, "two sites have every acknowledged change");
                    }
                    (error, _) => tracing::debug!(db = %database, ?error, "no pairing was recorded"),
                }
            });
        }
    }
}

async fn send(own: &Leader, order: SetPairing) -> Result<(), Problem> {
    let leader = own.node.control_leader().map_err(|why| Problem::new(Reason::NoQuorum, why))?;
    let Some(leader) = leader else { return own.set_pairing(order).await };
    let request = api::SetPairingRequest { order: order.encode_to_vec().into() };
    let response = own.node.admin_client(leader)?.set_pairing(request).await;
    response.map(drop).map_err(|status| peer_error(leader, &status))
}

impl Leader {
    /// Writes the order of an active copy into the control log.
    pub async fn set_pairing(&self, order: SetPairing) -> Result<(), Problem> {
        self.order(Order::SetPairing(order), &Caller::node(&self.node, "")).await.map(drop)
    }
}
