//! What the nodes reveal about hosts that this console cannot reach.

use std::time::Duration;

use dag_api::admin::v1::{GetStatusResponse, NodeStatus};

use crate::watch::Lint;

/// Gateways report to the nodes every 30 seconds, so one has stopped when it has missed two reports.
const REPORTS_LAST: Duration = Duration::from_secs(65);

/// The time since a gateway last reported to the nodes. None if all have stopped, or if that is unknown.
pub fn gateway_report_age(lint: &Lint) -> Option<Duration> {
    let (_, asked) = lint.source.as_ref().filter(|_| lint.failure.is_none())?;
    let gateways = lint.drift.as_ref()?.machines.iter().filter(|it| it.kind == "gateway");
    let age = Duration::from_millis(gateways.filter_map(|it| it.age_ms).min()?);
    (age < REPORTS_LAST).then(|| age + asked.elapsed())
}

/// Whether nodes that this console cannot reach may be serving. `status` is the best or the last known one, and
/// `responders` names the nodes that respond to this console.
///
/// A node serves only with a lease from a majority of the control group. If no majority is out of sight, the nodes
/// that respond know which others are running.
pub fn is_isolated(status: &GetStatusResponse, responders: &[String], third_site: bool) -> bool {
    let is_silent = |it: &NodeStatus| it.node.iter().all(|node| !responders.contains(&node.name));
    let voters = status.control.as_ref().map_or(&[][..], |control| &control.voters);
    let is_voter = |it: &&NodeStatus| voters.contains(&it.id());
    let hidden = status.nodes.iter().filter(is_voter).filter(|it| is_silent(it)).count();
    // At a third site, the console and the nodes that respond are two independent observers.
    let is_corroborated = third_site && !responders.is_empty();
    let is_majority_hidden = 2 * hidden > voters.len() && !is_corroborated;

    let data_nodes = || status.nodes.iter().filter(|it| !it.witness);
    let is_site_hidden = |running: &NodeStatus| {
        running.reachable && data_nodes().filter(|it| it.site() == running.site()).all(is_silent)
    };
    is_majority_hidden || data_nodes().any(is_site_hidden)
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::{ControlGroupStatus, NodeIdentity};

    use super::*;

    const NODES: [&str; 5] = ["a1", "a2", "b1", "b2", "w"];

    /// `reachable` are the nodes that the responding ones reach.
    fn judge(voters: &[u64], responders: &str, reachable: &str, third_site: bool) -> bool {
        let node = |(node_id, name): (u64, &str)| NodeStatus {
            node: Some(NodeIdentity {
                node_id,
                name: name.into(),
                site: name[..1].into(),
                ..NodeIdentity::default()
            }),
            witness: name == "w",
            reachable: reachable.contains(name),
            ..NodeStatus::default()
        };
        let status = GetStatusResponse {
            nodes: (1..).zip(NODES).map(node).collect(),
            control: Some(ControlGroupStatus { voters: voters.into(), ..Default::default() }),
            ..GetStatusResponse::default()
        };
        let responders: Vec<String> = responders.split_whitespace().map(Into::into).collect();
        is_isolated(&status, &responders, third_site)
    }

    #[test]
    fn a_site_is_known_to_be_down_only_by_a_majority_or_from_a_third_site() {
        let all = [1, 2, 3, 4, 5];
        let everybody = "a1 a2 b1 b2 w";
        assert!(!judge(&all, everybody, everybody, false));
        assert!(!judge(&all, "a2 b1 b2 w", everybody, false), "one node proves nothing");
        assert!(!judge(&all, "b1 b2 w", "b1 b2 w", false), "alpha has no lease");
        assert!(judge(&all, "b1 b2", "b1 b2", false), "alpha may have the witness");
        assert!(judge(&all, "b1 b2 w", everybody, true), "only the console has lost alpha");
        assert!(judge(&all, "", everybody, true));

        let without_witness = [1, 2, 3];
        assert!(!judge(&without_witness, "a1 a2", "a1 a2", false));
        assert!(judge(&without_witness, "b1 b2", "b1 b2", false));
        assert!(!judge(&without_witness, "b1 b2", "b1 b2", true));
    }
}
