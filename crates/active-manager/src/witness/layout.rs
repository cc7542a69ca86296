//! Who votes beside the witness.
//!
//! | copies | `node` | `site` |
//! | --- | --- | --- |
//! | two | both and the witness | the same |
//! | 2 + 1 | no witness | one in each site and the witness |
//! | 2 + 2 or more | no witness | two in each site and the witness |
//! | three sites | no witness | no witness |
//!
//! Copies in a site that was given up count only where fewer than two others are left. The control log's rows
//! follow from these rules: a change needs a new DAG version.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use dag_types::{DatabaseId, NodeId};

use crate::check::Check;
use crate::control::command::SetSurvive;
use crate::control::{ControlState, DatabaseRecord, NodeRecord, ReplicaRecord, Survive};
use crate::placement::VOTERS_MAX;

/// The DAG's witness; none while one takes the place of another.
pub fn witness_node(nodes: &[NodeRecord]) -> Option<&NodeRecord> {
    nodes.iter().find(|node| node.witness && !node.is_joining() && !node.is_leaving())
}

/// The witness, where it stands in no data node's site.
pub fn third_witness(nodes: &[NodeRecord]) -> Option<&NodeRecord> {
    nodes.iter().find(|witness| nodes.iter().all(|node| node.witness || node.site != witness.site))
}

fn by_site<'a>(
    nodes: &'a [NodeRecord],
    copies: impl IntoIterator<Item = &'a ReplicaRecord>,
) -> BTreeMap<&'a str, Vec<NodeId>> {
    let mut sites = BTreeMap::<_, Vec<_>>::new();
    for node in
        copies.into_iter().filter_map(|copy| nodes.iter().find(|node| node.node == copy.node))
    {
        sites.entry(node.site.as_str()).or_default().push(node.id());
    }
    sites
}

/// The copies that vote with the witness; none where it does not vote. `active` and today's voters go first.
pub fn voters(
    nodes: &[NodeRecord],
    database: &DatabaseRecord,
    is_started: impl Fn(&str) -> bool,
    active: Option<NodeId>,
) -> Option<Vec<NodeId>> {
    let mut fit: Vec<&ReplicaRecord> =
        database.replicas.iter().filter(|copy| copy.unfit.is_empty()).collect();
    fit.sort_by_key(|copy| (Some(copy.node()) != active, !copy.voter));
    let mut sites = by_site(nodes, fit);
    if sites.iter().filter(|(site, _)| is_started(site)).flat_map(|(_, copies)| copies).count() >= 2
    {
        sites.retain(|site, _| is_started(site));
    }
    let each = match (database.survive(), sites.values().flatten().count(), sites.len()) {
        (Survive::Node | Survive::Site, 2, _) => 2,
        (Survive::Site, _, 2) => sites.values().map(Vec::len).fold(VOTERS_MAX / 2, usize::min),
        _ => return None,
    };
    Some(sites.into_values().flat_map(|copies| copies.into_iter().take(each)).collect())
}

/// Lets these copies and the witness vote. No site has the majority, so a move changes no voters.
pub(crate) fn vote_with_witness(database: &mut DatabaseRecord, voters: &[NodeId]) {
    database.replicas.iter_mut().for_each(|copy| copy.voter = voters.contains(&copy.node()));
    database.witness.iter_mut().for_each(|log| log.voter = true);
    database.active_site.clear();
    database.reasons = alloc::vec![format!("{} copies and the witness vote", voters.len())];
}

/// A single server in the active site outlasts nothing by itself.
pub(crate) fn default_survive(nodes: &[NodeRecord], database: &DatabaseRecord) -> Survive {
    let sites = by_site(nodes, &database.replicas);
    let is_single =
        sites.get(database.active_site.as_str()).is_some_and(|copies| copies.len() == 1);
    if is_single && third_witness(nodes).is_some() { Survive::Site } else { Survive::Node }
}

/// The databases that an order names, the directory and the spool, as they are afterwards.
pub fn with_survive<'a>(
    state: &'a ControlState,
    order: &'a SetSurvive,
) -> impl Iterator<Item = DatabaseRecord> + 'a {
    let is_named = |it: &DatabaseRecord| {
        it.id() != DatabaseId::CONTROL && order.databases.contains(&it.database)
    };
    let chosen =
        move |it: &DatabaseRecord| if is_named(it) { order.survive() } else { it.survive() };
    state.databases.iter().filter_map(move |it| {
        let survive = match it.serves_all() {
            true => state.databases.iter().filter(|it| !it.spool).map(chosen).max()?,
            false => is_named(it).then(|| order.survive())?,
        };
        Some(DatabaseRecord { survive: survive.into(), ..it.clone() })
    })
}

/// Whether the DAG's places allow what a database shall outlast.
pub fn checks(state: &ControlState, database: &DatabaseRecord) -> Vec<Check> {
    let sites: Vec<&str> = by_site(&state.nodes, &database.replicas).into_keys().collect();
    if database.survive() != Survive::Site || sites.len() > 2 {
        return Vec::new();
    }
    let add =
        format!("`dagctl copy add {}@NODE` in the other site, or `--survive node`", database.name);
    let third = "start a witness in a third place, then `dagctl node join --witness` or `dagctl witness replace`; or `--survive node`";
    alloc::vec![
        crate::site::third_place(state).advice(third),
        Check::new(
            "two-sites",
            sites.len() == 2,
            format!("copies in {}", sites.join(" and ")),
            "copies in two sites"
        )
        .advice(add),
    ]
}
