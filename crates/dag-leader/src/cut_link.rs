//! Lets the leases of one site expire while only the link between the sites has failed; see
//! [`active_manager::cut_link`].

use active_manager::cut_link::site_to_close;

use super::Look;

/// `closing` is the site of the last check.
pub(super) fn look(look: &Look<'_>, closing: &mut Option<String>) {
    let node = &look.leader.node;
    let Ok(member) = node.member() else { return };
    let site = site_to_close(look.state, look.reports, node.id(), closing.as_deref());
    if let Some(site) = site.filter(|_| closing.is_none()) {
        tracing::warn!(
            site,
            "the link between the sites has failed; this site's gates are closed, so \
            that the other one serves every database"
        );
    }
    let nodes = site.into_iter().flat_map(|site| look.state.data_nodes(site));
    member.gate.withhold(look.term, nodes.collect());
    *closing = site.map(str::to_owned);
}
