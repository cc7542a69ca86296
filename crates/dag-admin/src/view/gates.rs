//! Why a node may or may not serve.

use dag_api::admin::v1::{GateConfirmation, GateState, GateStatus};
use serde::Serialize;

use crate::names::Names;

/// A gate as its node last said.
#[derive(Debug, Serialize)]
pub struct GateLine {
    pub node: String,
    pub node_id: u64,
    pub state: &'static str,
    pub since_ms: u64,
    pub opening: Option<String>,
    pub left_ms: Option<u64>,
    pub closed_because: Option<String>,
    pub silent_because: Option<String>,
    pub refused_because: Option<String>,
    pub control_leader: Option<String>,
    pub lineage_epoch: Option<u64>,
    pub age_ms: u64,
    pub confirmation: Option<ConfirmationLine>,
}

/// Whether the control leader may grant.
#[derive(Debug, Serialize)]
pub struct ConfirmationLine {
    pub holds: bool,
    pub holder: Option<String>,
    pub sites: Vec<SiteLine>,
    pub message: String,
}

/// How a started site is heard by the control leader.
#[derive(Debug, Serialize)]
pub struct SiteLine {
    pub site: String,
    pub heard: Vec<String>,
    pub silent: Vec<String>,
    pub enough: bool,
}

/// A lease that was over before it could be heard of again is not known to be open.
pub fn known_state(gate: &GateStatus) -> GateState {
    let over = gate.state() == GateState::Open && gate.age_ms >= gate.left_ms;
    if over { GateState::Unspecified } else { gate.state() }
}

/// What `status` calls the state of a gate.
pub fn state_name(state: GateState) -> &'static str {
    match state {
        GateState::Unspecified => "unknown",
        GateState::Open => "open",
        GateState::Closed => "closed",
        GateState::None => "none",
    }
}

/// A gate as people see it.
pub fn line(gate: &GateStatus, names: &Names) -> GateLine {
    let text = |text: &String| (!text.is_empty()).then(|| text.clone());
    GateLine {
        node: names.name(gate.node_id),
        node_id: gate.node_id,
        state: state_name(known_state(gate)),
        since_ms: gate.since_ms,
        opening: text(&gate.opening),
        left_ms: (gate.state() == GateState::Open).then_some(gate.left_ms),
        closed_because: text(&gate.closed_because),
        silent_because: text(&gate.silent_because),
        refused_because: text(&gate.refused_because),
        control_leader: (gate.control_leader > 0).then(|| names.name(gate.control_leader)),
        lineage_epoch: gate.lineage.as_ref().map(|lineage| lineage.epoch),
        age_ms: gate.age_ms,
        confirmation: gate.confirmation.as_ref().map(|known| confirmation(known, names)),
    }
}

/// The control leader's confirmation as people see it.
pub fn confirmation(known: &GateConfirmation, names: &Names) -> ConfirmationLine {
    let sites = known.sites.iter().map(|site| SiteLine {
        site: site.site.clone(),
        heard: names.list(&site.heard),
        silent: names.list(&site.silent),
        enough: site.enough,
    });
    ConfirmationLine {
        holds: known.holds,
        holder: (known.holder > 0).then(|| names.name(known.holder)),
        sites: sites.collect(),
        message: known.message.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gate_whose_lease_is_over_since_it_was_heard_is_not_called_open() {
        let heard = |age_ms| GateStatus {
            state: GateState::Open.into(),
            left_ms: 7_000,
            age_ms,
            ..GateStatus::default()
        };
        assert_eq!(known_state(&heard(6_999)), GateState::Open);
        assert_eq!(known_state(&heard(7_000)), GateState::Unspecified);
    }
}
