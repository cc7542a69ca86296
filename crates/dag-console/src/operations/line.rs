//! An operation in words.

use dag_admin::change::drain::maintenance;
use dag_admin::names::Names;
use dag_admin::operation::is_failed_attempt;
use dag_admin::recorded::{self, named};
use dag_admin::wording::readable;
use dag_api::admin::v1::{GetStatusResponse, Operation, OperationStep, SeedPhase, SeedProgress};
use units::show::{bytes, span};

use crate::layout::{Icon, Mark};
use crate::links;
use crate::web::{Markup, UserText, link};
use crate::words::{moment, prose};

pub struct Line {
    pub number: u64,
    pub link: String,
    /// The operation that it is a part of, and its page.
    pub parent: Option<(u64, String)>,
    pub title: UserText,
    pub state: Mark,
    pub is_running: bool,
    pub is_activation: bool,
    /// The node that it empties, if that node is in maintenance.
    pub drained: Option<String>,
    pub plan: Markup,
    pub who: UserText,
    pub reason: Option<UserText>,
    pub began: String,
    /// How long it took, or has taken so far.
    pub took: String,
    pub outcome: Option<Markup>,
    pub progress: Option<Progress>,
}

/// How far a seed is.
#[derive(Debug, PartialEq, Eq)]
pub struct Progress {
    /// `None` while the total is not known.
    pub percent: Option<u64>,
    pub words: String,
}

pub struct Step {
    pub what: Markup,
    pub state: Mark,
    pub outcome: Markup,
}

impl Line {
    pub fn of(known: &Operation, status: &GetStatusResponse, now_ms: u64) -> Self {
        let is_running = known.end_ms == 0;
        let icon = match known.state.as_str() {
            "Done" => Icon::OK,
            "Failed" => Icon::STOP,
            "Cancelled" => Icon::GONE,
            _ if is_running => Icon::CLOCK,
            _ => Icon::UNKNOWN,
        };
        let page = |number| link(&links::operation(number));
        // A seed's outcome repeats its progress until it ends.
        let has_outcome = !known.outcome.is_empty() && known.seed.is_none();
        Self {
            number: known.operation,
            link: page(known.operation),
            parent: (known.parent != 0).then(|| (known.parent, page(known.parent))),
            title: UserText::new(title(known, status)),
            state: match is_failed_attempt(known) {
                true => Icon::GONE.with("Attempt ended early"),
                false => icon.with(&known.state),
            },
            is_running,
            is_activation: known.kind == "ActivateSite",
            drained: drained(known, status),
            plan: prose(&named(&known.plan, status)),
            who: UserText::new(&known.who),
            reason: (!known.reason.is_empty()).then(|| UserText::new(&known.reason)),
            began: moment(known.begin_ms),
            took: span(
                if is_running { now_ms } else { known.end_ms }.saturating_sub(known.begin_ms),
            ),
            outcome: has_outcome.then(|| prose(&named(&known.outcome, status))),
            progress: known.seed.as_ref().map(Progress::of),
        }
    }
}

impl Step {
    pub fn all(known: &Operation, status: &GetStatusResponse) -> Vec<Self> {
        let step = |step: &OperationStep| Self {
            what: prose(&named(&step.what, status)),
            state: match (step.end_ms, known.end_ms) {
                (0, 0) => Icon::CLOCK.with("In progress"),
                (0, _) => Icon::GONE.with("Not finished"),
                _ if step.succeeded => Icon::OK.with("Completed"),
                _ => Icon::STOP.with("Not completed"),
            },
            outcome: prose(&named(&step.outcome, status)),
        };
        known.steps.iter().map(step).collect()
    }
}

impl Progress {
    fn of(seed: &SeedProgress) -> Self {
        let mut parts = vec![match seed.phase() {
            SeedPhase::Waiting => "Waiting for other seeds on the node".to_owned(),
            SeedPhase::Opening | SeedPhase::Unspecified => "Waiting for the source".to_owned(),
            SeedPhase::Copying => {
                format!("Copied {} of {}", bytes(seed.bytes), bytes(seed.total_bytes))
            }
            SeedPhase::Verifying => "Verifying the data that was received before".to_owned(),
            SeedPhase::Built => "Installing the new copy".to_owned(),
            SeedPhase::Joining => "Catching up, and comparing with the active copy".to_owned(),
        }];
        if seed.phase() == SeedPhase::Copying && seed.bytes_per_second > 0 {
            parts.push(format!("{}/s", bytes(seed.bytes_per_second)));
            parts.extend(seed.left_ms.map(|left| format!("about {} left", span(left))));
        }
        parts.extend((!seed.message.is_empty()).then(|| readable(&seed.message)));
        let done = u128::from(seed.bytes.min(seed.total_bytes)) * 100;
        let percent = done.checked_div(seed.total_bytes.into()).map(|percent| percent as u64);
        Self { percent, words: parts.join(", ") }
    }
}

fn drained(known: &Operation, status: &GetStatusResponse) -> Option<String> {
    let node = recorded::node(&known.object)?;
    let is_drained = known.kind == "DrainNode" && maintenance(status, node) == "drained";
    is_drained.then(|| Names::of(status).name(node))
}

fn title(known: &Operation, status: &GetStatusResponse) -> String {
    let object = named(&known.object, status);
    match known.kind.as_str() {
        "MoveSite" if recorded::is_site(&known.object) => {
            format!("Move of all databases to {object}")
        }
        "MoveDatabase" | "MoveSite" => format!("Switchover of {object}"),
        "DrainNode" => format!("Move of all databases off {object}"),
        "SeedCopy" => format!("Seed of {object}"),
        "ActivateSite" => "Site activation".to_owned(),
        "StartSite" => "Return of a lost site".to_owned(),
        "Rebalance" => "Rebalance".to_owned(),
        "ReformDatabase" => format!("Recovery: {object}"),
        "MovePath" => format!("Change of the {object}"),
        "JoinNode" => "Join of a node".to_owned(),
        "RemoveNode" => "Removal of a node".to_owned(),
        "ReplaceNode" => "Replacement of a node".to_owned(),
        "ReplaceWitness" => "Replacement of the witness".to_owned(),
        kind => format!("{kind}: {object}"),
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn a_seed_of_unknown_size_has_no_percentage() {
        let seed = SeedProgress {
            phase: SeedPhase::Copying.into(),
            bytes: 512 << 20,
            total_bytes: 1 << 30,
            bytes_per_second: 64 << 20,
            left_ms: Some(8_000),
            ..SeedProgress::default()
        };
        let words = "Copied 512.0 MiB of 1.0 GiB, 64.0 MiB/s, about 8.0 s left".to_owned();
        assert_eq!(Progress::of(&seed), Progress { percent: Some(50), words });
        assert_eq!(Progress::of(&SeedProgress::default()).percent, None);
    }
}
