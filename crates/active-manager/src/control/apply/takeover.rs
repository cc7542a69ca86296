//! The first state of a control group that is formed anew. [`crate::takeover`] says when that may be done.
//!
//! No log has an entry for it: the node that forms the group changes a copy of its old state before that opens, and
//! all others get the rows from it.

use alloc::vec::Vec;

use dag_types::change::{Applied, Change, Fault};
use dag_types::{DagVersion, DatabaseId, Lineage, LogId, Series, StateView};

use super::put_database;
use super::site::append_link;
use crate::control::activation::OPENINGS;
use crate::control::audit;
use crate::control::command::{Command, Order};
use crate::control::record::{DAG, DagRecord, LINEAGE, LineageLink, NODES, NodeRecord, number_key};
use crate::control::state::ControlState;

/// What a control group is formed of. It stands on the former's disk before the link is complete.
#[derive(Clone, PartialEq, prost::Message)]
pub struct FormControl {
    /// With an [`Order::ActivateSite`].
    #[prost(message, required, tag = "1")]
    pub command: Command,
    /// The whole chain, the new link last. The old log may lack links, or end with one that nobody agreed to.
    #[prost(message, repeated, tag = "2")]
    pub links: Vec<LineageLink>,
    /// The node that forms it, and its only voter at first.
    #[prost(uint64, tag = "3")]
    pub former: u64,
    /// The generation of that node's old copy.
    #[prost(uint32, tag = "4")]
    pub from_generation: u32,
    /// That copy.
    #[prost(uint64, tag = "5")]
    pub from_replica: u64,
    /// The data nodes that are declared lost in sites that stay started. Any entry raises the DAG to version 3.
    #[prost(uint64, repeated, tag = "6")]
    pub lost_nodes: Vec<u64>,
}

impl FormControl {
    /// The new link.
    pub fn lineage(&self) -> Lineage {
        self.links.last().map(LineageLink::lineage).unwrap_or_default()
    }
}

/// What makes the old state, which ends at `at`, the first one of the new group.
pub fn form_control<V: StateView>(
    view: &V,
    at: LogId,
    form: &FormControl,
) -> Result<Applied<()>, Fault<V::Error>> {
    let (command, series) = (&form.command, Series::of(form.lineage()));
    let (
        Some(mut state),
        Some(order @ Order::ActivateSite(activate)),
        Some(series),
        [known @ .., link],
    ) = (ControlState::read(view)?, &command.order, series, &form.links[..])
    else {
        return Err(Fault::UnknownCommand);
    };
    let mut change = Change::new(view);
    state.lineage.iter().for_each(|old| change.delete(number_key(LINEAGE, old.epoch)));
    let recorded = |link: &LineageLink| {
        let same = state.lineage.iter().find(|old| old.lineage() == link.lineage());
        same.unwrap_or(link).clone()
    };
    state.lineage = known.iter().map(recorded).collect();
    state.lineage.iter().for_each(|link| change.put(number_key(LINEAGE, link.epoch), link));
    append_link(&mut change, &state, command, activate, link.clone())?;

    let mut control = state.database(DatabaseId::CONTROL).cloned().unwrap_or_default();
    control.generation = series.generation().0;
    for copy in &mut control.replicas {
        copy.replica = series.control_replica(copy.node()).0;
        copy.voter = copy.node == form.former;
        copy.rebuilt = false;
    }
    put_database(&mut change, &control);
    // This group has granted nothing to anybody.
    state.openings.iter().for_each(|opening| change.delete(number_key(OPENINGS, opening.node)));
    for node in &state.nodes {
        let declared_lost = form.lost_nodes.contains(&node.node);
        if declared_lost != node.declared_lost {
            change.put(number_key(NODES, node.node), &NodeRecord { declared_lost, ..node.clone() });
        }
    }
    let needed =
        if form.lost_nodes.is_empty() { DagVersion::SITES_CHANGE } else { DagVersion::LOST_NODES };
    let version = state.dag.version().max(needed).0;
    change.put(DAG, &DagRecord { primary_site: activate.site.clone(), version, ..state.dag });
    audit::record(&mut change, at, command, order, true)?;
    change.finish(())
}
