//! Chooses one site while only the link between two sites has failed.
//!
//! A control leader on the witness hears both and would keep all gates open. If the directory and a database are then
//! active in different sites, no gateway reaches both. The leader therefore lets the leases of one site expire, and the
//! other elects its own copies with the witness's vote.

use dag_types::{DatabaseId, NodeId};

use crate::control::{ControlState, DatabaseRecord};
use crate::report::Reports;
use crate::witness::layout::third_witness;

/// The site whose leases `leader` does not renew. `closing` is its last choice, which stays until the link works.
pub fn site_to_close<'a>(
    state: &'a ControlState,
    reports: &Reports,
    leader: NodeId,
    closing: Option<&'a str>,
) -> Option<&'a str> {
    third_witness(&state.nodes).filter(|witness| witness.id() == leader)?;
    let has_nodes = |site: &&str| state.data_nodes(site).any(|node| reports.reaches(node));
    let sites = state.sites.iter().filter(|site| site.started).map(|site| &*site.name);
    let [one, other] = alloc::vec::Vec::from_iter(sites.filter(has_nodes))[..] else { return None };
    let databases = || state.databases.iter().filter(|it| it.id() != DatabaseId::CONTROL);
    let active_site = |it: &DatabaseRecord| reports.active(it.id()).map(|node| state.site_of(node));
    let distant = || {
        databases().flat_map(|database| {
            let site = active_site(database);
            let nodes = database.replicas.iter().map(|copy| copy.node());
            let nodes = nodes.filter(move |it| site.is_some_and(|site| site != state.site_of(*it)));
            nodes.filter(|it| reports.reaches(*it)).filter_map(|it| reports.copy(database.id(), it))
        })
    };
    if distant().any(|copy| copy.is_sound()) {
        return None;
    }
    if closing.is_some() {
        return closing;
    }
    let is_cut_off =
        |site| distant().any(|it| it.is_disconnected() && state.site_of(it.node) == site);
    let can_serve = |site: &str, database: &DatabaseRecord| {
        let is_present =
            |node| node == leader || (state.site_of(node) == site && reports.reaches(node));
        2 * database.voters().filter(|it| is_present(it.node())).count() > database.voters().count()
    };
    let merit = |site: &str| {
        let has_essentials = databases().filter(|it| it.serves_all()).all(|it| can_serve(site, it));
        let served = databases().filter(|it| can_serve(site, it)).count();
        (has_essentials, served, state.dag.primary_site == site)
    };
    let (kept, closed) = if merit(one) >= merit(other) { (one, other) } else { (other, one) };
    (is_cut_off(one) && is_cut_off(other) && merit(kept).0).then_some(closed)
}

#[cfg(test)]
#[path = "cut_link_test.rs"]
mod tests;
