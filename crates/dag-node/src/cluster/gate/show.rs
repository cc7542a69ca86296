//! The gate in words, for operators.

use dac::Closed;
use dac::granter::{Confirmation, SiteVoice};
use dac::hearing::Unreached;
use dag_api::admin::v1 as api;
use dag_types::{Millis, NodeId};

use super::NodeGate;

/// A start is over in a few seconds, unless something is in its way.
const STARTING: Millis = Millis(15_000);

impl NodeGate {
    /// How this node's gate stands now.
    pub fn show(&self, own: NodeId, witness: bool) -> api::GateStatus {
        let now = (self.clock)();
        let (leader, confirmation, gave_way) = {
            let keeper = self.keeper();
            let confirmation = keeper.confirmation(now).as_ref().map(confirmed);
            (keeper.leader(), confirmation, keeper.gave_way().map(Unreached::words))
        };
        let gate = self.gate();
        let closed = gate.closed(now);
        let state = match &closed {
            _ if witness => api::GateState::None,
            None => api::GateState::Open,
            Some(_) => api::GateState::Closed,
        };
        let opening = gate.opening().filter(|_| closed.is_none());
        let since = now.saturating_sub(gate.since());
        let never = matches!(closed, Some(Closed::NeverOpened));
        let words = |words: Option<String>| words.filter(|_| !witness).unwrap_or_default();
        let silent = gate.silent_because().map(|why| silence(gave_way, why));
        api::GateStatus {
            node_id: own.0,
            state: state.into(),
            since_ms: since.0,
            opening: opening.map(|(grant, _)| grant.to_string()).unwrap_or_default(),
            left_ms: opening.map_or(0, |(_, until)| until.saturating_sub(now).0),
            silent_because: words(silent),
            refused_because: words(gate.refused().map(ToString::to_string)),
            closed_because: words(closed.map(|why| why.to_string())),
            control_leader: leader.map_or(0, |leader| leader.0),
            lineage: Some(gate.chain().last().into()),
            age_ms: 0,
            confirmation,
            starting: never && !witness && since < STARTING,
        }
    }
}

/// Why a node does not ask. One that gave the lead of the control group up says that first, until it hears
/// another node.
fn silence(gave_way: Option<String>, why: &str) -> String {
    match gave_way {
        Some(first) => format!("{first}; {why}"),
        None => why.to_owned(),
    }
}

fn confirmed(confirmation: &Confirmation) -> api::GateConfirmation {
    let numbers = |nodes: &[NodeId]| nodes.iter().map(|node| node.0).collect();
    let voice = |voice: &SiteVoice| api::SiteVoice {
        site: voice.site.clone(),
        heard: numbers(&voice.heard),
        silent: numbers(&voice.silent),
        enough: voice.enough,
    };
    api::GateConfirmation {
        holds: confirmation.holds(),
        holder: confirmation.holder.map_or(0, |node| node.0),
        sites: confirmation.sites.iter().map(voice).collect(),
        message: confirmation.words(),
    }
}

/// For how long a gate has been closed, if only a grant is missing.
pub fn awaits_grant(gate: &api::GateStatus) -> Option<Millis> {
    let reasons = [Closed::NeverOpened, Closed::LeaseEnded].map(|it| it.to_string());
    reasons.contains(&gate.closed_because).then_some(Millis(gate.since_ms))
}

/// What is wrong with the gate of the node `name`, in one sentence; none where nothing is.
pub fn complaint(gate: &api::GateStatus, name: &str) -> Option<String> {
    if gate.state() != api::GateState::Closed {
        return None;
    }
    if gate.starting {
        let text =
            "has just started and may not serve yet; if this persists, run `dagctl gate explain";
        return Some(format!("{name} {text} {name}`"));
    }
    let mut text = format!("the gate of {name} is closed: {}", gate.closed_because);
    for (head, words) in [
        ("it is not requesting a grant", &gate.silent_because),
        ("the control leader denies the grant", &gate.refused_because),
    ] {
        if !words.is_empty() {
            text.push_str(&format!("; {head}: {words}"));
        }
    }
    Some(text)
}
