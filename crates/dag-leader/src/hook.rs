//! Hooks: executables of the operator's own that are run when something happens.
//!
//! The DAG's settings say which executable for which event; each node's own settings name the folder
//! that it may come from. An operation runs it on the control leader's node as a recorded step, with a time
//! limit. It reads one line of JSON with the operation's number from its standard input: where a
//! leader dies in between it runs again, with the same one.

use std::time::Duration;

use active_manager::control::{ControlState, Operation, OperationState};
use active_manager::course::{Next, Row};
use dag_api::Problem;
use dag_node::node::Node;
use serde::{Deserialize, Serialize};

use super::Leader;
use super::operation::{Execution, StepError, StepResult, Steps};

/// An executable that is run because something happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookRun {
    pub program: String,
    pub timeout_ms: u64,
    /// What the executable reads from its standard input, but for the operation's number.
    pub happened: Happened,
}

/// What happened.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Happened {
    pub event: String,
    /// Of the entry in the control log; 0: it was seen, and is no entry.
    pub index: u64,
    pub time_ms: u64,
    pub who: String,
    pub object: String,
    pub reason: String,
    /// A rehearsal caused it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub rehearsal: bool,
}

/// What an executable reads from its standard input, as one line of JSON.
#[derive(Debug, Serialize)]
struct Told<'a> {
    operation: u64,
    #[serde(flatten)]
    happened: &'a Happened,
}

impl HookRun {
    pub(super) fn words(&self) -> String {
        format!("{} because of {}: {}", self.program, self.happened.event, self.happened.object)
    }

    /// Each of its own: hooks never wait for each other.
    pub(super) fn object(&self) -> String {
        let Happened { event, index, object, .. } = &self.happened;
        format!("hook {} {event} {object} {index}", self.program)
    }

    /// The event and the code in a text of [`Self::object`], if that is about a health event.
    pub(super) fn health_event_in(object: &str) -> Option<(&str, &str)> {
        let mut words = object.strip_prefix("hook ")?.split(' ').skip(1);
        Some((words.next().filter(|event| event.starts_with("health-"))?, words.next()?))
    }
}

impl Steps for HookRun {
    type Step = ();

    async fn next(
        &self,
        _: &Leader,
        _: &ControlState,
        known: &Operation,
    ) -> Result<Next<()>, Problem> {
        let said = known.steps.last().map(|ran| ran.outcome.clone()).unwrap_or_default();
        let row = Row { forward: vec![()], back: |_: &()| None, halves: false };
        Ok(row.next(known, said, "not run".into()))
    }

    fn describe(&self, (): &(), _: bool) -> (u64, String) {
        (0, format!("run {}", self.program))
    }

    async fn perform(&self, leader: &Leader, at: &Execution, _: u32, (): &()) -> StepResult {
        let (_, known) = leader.record(at).await?;
        let (own, began) = (leader.node.id(), known.steps.last().map_or(0, |step| step.node));
        if known.state() == OperationState::Cancelling {
            return Err(StepError::failed("cancelled; it is unknown whether the hook ran"));
        }
        let said = run(&leader.node, at.operation, self).await;
        let said = match began == own.0 {
            true => said,
            false => {
                let again = |said| format!("run again on node {own}: {said}");
                said.map(again).map_err(again)
            }
        };
        said.map_err(StepError::failed)
    }
}

/// Runs an executable to its end or its limit. Gives what it said, or why it failed.
async fn run(node: &Node, operation: u64, run: &HookRun) -> Result<String, String> {
    let Some(folder) = &node.settings.hooks else {
        return Err(format!(
            "the configuration of node {} does not specify a hooks directory",
            node.id()
        ));
    };
    let told = Told { operation, happened: &run.happened };
    let told = serde_json::to_string(&told).expect("texts and numbers can be written") + "\n";
    let limit = Duration::from_millis(run.timeout_ms);
    node.host.execute(&folder.join(&run.program), told, limit).await
}
