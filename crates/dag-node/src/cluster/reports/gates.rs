//! Every node's gate, from what this node knows by itself: its own, and the others' last words.

use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, Millis, NodeId};

use crate::cluster::gate::show::{awaits_grant, complaint};
use crate::cluster::{ClusterNode, Member, peers};

/// A node that hears a control leader gets its lease sooner than this, unless its requests are lost.
const GRANT_OVERDUE: Millis = Millis(5_000);

impl ClusterNode {
    /// This node's own gate; none while it belongs to no DAG.
    pub fn own_gate(&self) -> Option<api::GateStatus> {
        let member = self.member().ok()?;
        let own = self.id();
        let witness = member.peers.member(own).is_some_and(|peer| peer.witness);
        let gate = member.gate.show(own, witness);
        let leader = self.current_active(DatabaseId::CONTROL);
        let confirmation = gate.confirmation.clone().filter(|_| leader == Some(own));
        Some(api::GateStatus { control_leader: leader.map_or(0, |it| it.0), confirmation, ..gate })
    }

    /// The gate of each member, by what was heard; none while this node belongs to no DAG.
    pub fn known_gates(&self) -> Vec<api::GateStatus> {
        self.member().map(|member| self.gates(member)).unwrap_or_default()
    }

    /// The gate of each member.
    pub fn gates(&self, member: &Member) -> Vec<api::GateStatus> {
        let members = member.peers.members();
        let leader = self.current_active(DatabaseId::CONTROL);
        let gates = members.iter().filter_map(|(id, peer)| self.gate_of(*id, peer));
        gates.map(|gate| without_outdated_claims(gate, leader)).collect()
    }

    fn gate_of(&self, id: NodeId, peer: &peers::Member) -> Option<api::GateStatus> {
        if id == self.id() {
            return self.own_gate();
        }
        let report = self.reports.of(id);
        let unheard = || self.started.elapsed().as_millis() as u64;
        let age_ms = report.as_ref().map_or_else(unheard, |report| report.age_ms());
        let node_id = id.0;
        Some(match report.and_then(|report| report.gate.clone()) {
            Some(gate) => api::GateStatus { age_ms, ..gate },
            None if peer.witness => {
                let state = api::GateState::None.into();
                api::GateStatus { node_id, state, age_ms, ..api::GateStatus::default() }
            }
            None => api::GateStatus { node_id, age_ms, ..api::GateStatus::default() },
        })
    }
}

/// A node's last report may say that it leads or has just started long after that has ceased to be true.
fn without_outdated_claims(mut gate: api::GateStatus, leader: Option<NodeId>) -> api::GateStatus {
    if leader != Some(NodeId(gate.node_id)) {
        gate.confirmation = None;
    }
    if gate.age_ms >= super::STALE.as_millis() as u64 {
        (gate.control_leader, gate.starting) = (0, false);
    }
    gate
}

/// Gates that are closed, with what helps. What a node said long ago is no news of it.
pub fn warnings(gates: &[api::GateStatus], name: impl Fn(NodeId) -> String) -> Vec<api::Warning> {
    let fresh = |gate: &&api::GateStatus| gate.age_ms < super::STALE.as_millis() as u64;
    let warn = |gate: &api::GateStatus| {
        let own = name(NodeId(gate.node_id));
        let mut message = complaint(gate, &own)?;
        let mut open = gates.iter().filter(fresh).filter(|it| it.state() == api::GateState::Open);
        let is_unheard = !gate.starting
            && gate.silent_because.is_empty()
            && gate.refused_because.is_empty()
            && awaits_grant(gate).is_some_and(|closed_for| closed_for >= GRANT_OVERDUE)
            && open.any(|it| it.node_id == gate.control_leader);
        let mut advice = String::new();
        if is_unheard {
            let leader = name(NodeId(gate.control_leader));
            advice = format!(
                "check the firewall and the network from {own} to the peer port of the control \
                 leader {leader}"
            );
            message = format!("{message}; {advice}");
        }
        Some(api::Warning {
            code: "GATE_CLOSED".into(),
            severity: api::Severity::Error.into(),
            message,
            advice,
            node_id: gate.node_id,
            ..api::Warning::default()
        })
    };
    gates.iter().filter(fresh).filter_map(warn).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_hears_a_leader_and_gets_no_lease_is_told_of_the_peer_port() {
        let advice = |since_ms, leader: api::GateState| {
            let closed = api::GateStatus {
                node_id: 2,
                state: api::GateState::Closed.into(),
                closed_because: dac::Closed::LeaseEnded.to_string(),
                control_leader: 1,
                since_ms,
                ..Default::default()
            };
            let leader = api::GateStatus { node_id: 1, state: leader.into(), ..Default::default() };
            warnings(&[closed, leader], |node| format!("a{node}")).remove(0).advice
        };
        let overdue = advice(5_000, api::GateState::Open);
        assert!(overdue.ends_with("a2 to the peer port of the control leader a1"), "{overdue}");
        assert_eq!(
            advice(4_999, api::GateState::Open) + &advice(5_000, api::GateState::Closed),
            ""
        );
    }

    #[test]
    fn a_silent_former_leader_is_not_shown_as_a_second_one() {
        let reported = |age_ms| api::GateStatus {
            node_id: 1,
            control_leader: 1,
            confirmation: Some(api::GateConfirmation::default()),
            age_ms,
            ..api::GateStatus::default()
        };
        assert_eq!(without_outdated_claims(reported(500), Some(NodeId(1))), reported(500));
        let silent = without_outdated_claims(reported(9_000), Some(NodeId(2)));
        assert_eq!((silent.control_leader, silent.confirmation), (0, None));
    }

    #[test]
    fn a_closed_gate_is_named_with_every_reason_and_an_open_or_old_one_is_not() {
        let gate = |state: api::GateState, age_ms| api::GateStatus {
            node_id: 3,
            state: state.into(),
            closed_because: "the lease ended".into(),
            silent_because: "it knows no control leader".into(),
            age_ms,
            ..api::GateStatus::default()
        };
        let name = |_| "b1".to_owned();
        let closed = warnings(&[gate(api::GateState::Closed, 0)], name);
        assert_eq!((closed.len(), closed[0].node_id), (1, 3));
        for part in ["b1", "the lease ended", "no control leader"] {
            assert!(closed[0].message.contains(part), "{}", closed[0].message);
        }
        let others = [
            gate(api::GateState::Open, 0),
            gate(api::GateState::None, 0),
            gate(api::GateState::Unspecified, 0),
            gate(api::GateState::Closed, 60_000),
        ];
        assert!(warnings(&others, name).is_empty());
    }
}
