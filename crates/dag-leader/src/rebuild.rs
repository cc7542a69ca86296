//! A node whose copy of the control group has failed is assigned a new one; see [`dag_node::copies::rebuild`].

use active_manager::control::Order;
use active_manager::control::command::RebuildControlCopy;
use dag_api::admin::v1 as api;

use super::{CONTROL, Look};

pub(super) fn look(look: &Look<'_>) {
    for copy in look.state.database(CONTROL).into_iter().flat_map(|group| &group.replicas) {
        let is_settled = look.state.node(copy.node()).is_some_and(|node| !node.is_joining());
        let report = look.leader.node.reports.of(copy.node()).filter(|report| report.is_fresh());
        let awaits = |it: &api::DatabaseCopy| it.replica_id == copy.replica && it.awaits_rebuild;
        if is_settled && report.is_some_and(|report| report.copies_of(CONTROL).iter().any(awaits)) {
            let order =
                RebuildControlCopy { node: copy.node, replica: copy.replica, term: look.term };
            let about = format!("control copy on node {}", copy.node);
            look.order(about, Order::RebuildControlCopy(order), "the copy has failed".into());
        }
    }
}
