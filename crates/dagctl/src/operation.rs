//! Long operations, and following them to their end.
//!
//! The control group carries them out, so closing the terminal harms nothing: whoever follows only
//! looks, at any node that answers, and a new control leader goes on where the last one died.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::time::{Duration, Instant};

use dag_api::admin::v1::start_operation_request::What;
use dag_api::admin::v1::{
    ListOperationsRequest, Operation, OperationStep, SeedPhase, SeedProgress, SeedWay,
    StartOperationRequest,
};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, span};
use crate::time::time;
use crate::wording::readable;

/// How long one attempt to begin or end an operation may take.
pub const ATTEMPT: Duration = Duration::from_secs(6);
/// Between two looks.
const LOOK: Duration = Duration::from_millis(100);
/// How often the other nodes are asked too, and how long they may take.
const ASK_OTHERS_EVERY: Duration = Duration::from_secs(3);
const ASK_OTHERS_LIMIT: Duration = Duration::from_secs(1);
/// Of many databases that were refused for one reason a few tell it.
const REASONS: usize = 7;
/// Columns of the bar.
const BAR: usize = 30;

/// An operation as it is shown.
#[derive(Debug, Serialize)]
pub struct OperationLine {
    pub operation: u64,
    /// The operation that it is a part of.
    pub parent: Option<u64>,
    pub kind: String,
    pub object: String,
    pub state: String,
    pub plan: String,
    pub who: String,
    pub reason: String,
    pub began: Option<String>,
    pub ended: Option<String>,
    pub took_ms: Option<u64>,
    pub outcome: String,
    pub steps: Vec<StepLine>,
}

/// One of its steps.
#[derive(Debug, Serialize)]
pub struct StepLine {
    pub step: u32,
    pub control_term: u64,
    pub node_id: u64,
    pub what: String,
    pub began: Option<String>,
    pub ended: Option<String>,
    pub succeeded: bool,
    pub outcome: String,
}

impl OperationLine {
    /// As a node tells it.
    pub fn of(known: &Operation) -> Self {
        let step = |step: &OperationStep| StepLine {
            step: step.step,
            control_term: step.control_term,
            node_id: step.node_id,
            what: step.what.clone(),
            began: time(step.begin_ms),
            ended: time(step.end_ms),
            succeeded: step.succeeded,
            outcome: step.outcome.clone(),
        };
        Self {
            operation: known.operation,
            parent: (known.parent > 0).then_some(known.parent),
            kind: known.kind.clone(),
            object: known.object.clone(),
            state: known.state.clone(),
            plan: known.plan.clone(),
            who: known.who.clone(),
            reason: known.reason.clone(),
            began: time(known.begin_ms),
            ended: time(known.end_ms),
            took_ms: (known.end_ms > 0).then(|| known.end_ms.saturating_sub(known.begin_ms)),
            outcome: known.outcome.clone(),
            steps: known.steps.iter().map(step).collect(),
        }
    }

    /// The exit code of an operation that is over.
    pub fn judge(&self) -> Result {
        if self.state == "Done" {
            return Ok(());
        }
        let what = format!("Operation {} on {}: {}.", self.operation, self.object, self.state);
        let mut failure = Failure::new(Exit::Refused, what);
        let reasons: Vec<&str> = self.outcome.split("; ").collect();
        for why in reasons.iter().take(REASONS) {
            failure = failure.why_recorded(why);
        }
        if reasons.len() > REASONS {
            let more = reasons.len() - REASONS;
            failure = failure.why(format!("and {more} more: dagctl ops show {}", self.operation));
        }
        Err(failure)
    }
}

/// Running operations, and the last that are over.
pub async fn list(admin: &Admin) -> Result<Vec<Operation>> {
    let request = ListOperationsRequest {};
    let answer = admin.ask("Cannot read the operations.", &request, Client::list_operations);
    Ok(answer.await?.operations)
}

/// Returns the operations as listed by a node that has seen all of `wanted` end, if there is one. The node that is
/// being followed never sees their end if it is cut off, or if the operation removes it from the DAG.
async fn ended_elsewhere(wanted: &BTreeSet<u64>, admin: &Admin) -> Option<Vec<Operation>> {
    let request = ListOperationsRequest {};
    let listings = admin.ask_all(ASK_OTHERS_LIMIT, &request, Client::list_operations).await;
    listings.into_iter().map(|listing| listing.operations).find(|known| {
        wanted.iter().all(|number| known.iter().any(|it| it.operation == *number && it.end_ms > 0))
    })
}

/// Begins an operation on many databases and follows it to its end; it goes on by itself from there. Gives
/// whether what it asks for was so before, and the operation with its parts: none where nothing had to be done.
pub async fn run_on_many(
    what: What,
    reason: &str,
    doing: &str,
    admin: &Admin,
    form: Form,
) -> Result<(bool, Vec<OperationLine>)> {
    let request = StartOperationRequest {
        request_id: uuid::Uuid::new_v4().to_string(),
        reason: reason.to_owned(),
        what: Some(what),
    };
    let begun = admin.change(doing, ATTEMPT, &request, Client::start_operation).await?;
    let lines = match begun.operation {
        0 => Vec::new(),
        operation => follow(operation, Some(admin.patience()), admin, form).await?,
    };
    Ok((begun.was_so, lines))
}

/// Waits for the end of an operation. Gives it and its parts.
pub async fn follow(
    operation: u64,
    within: Option<Duration>,
    admin: &Admin,
    form: Form,
) -> Result<Vec<OperationLine>> {
    match follow_all(&BTreeSet::from([operation]), within, admin, form).await {
        (_, Some(late)) => Err(late),
        (lines, None) if lines.is_empty() => {
            let what = format!(
                "Operation {operation} has finished, and its record is no longer available."
            );
            Err(Failure::new(Exit::Unknown, what).next("dagctl status"))
        }
        (lines, None) => Ok(lines),
    }
}

/// Waits for the end of operations and shows how they go on; no answer for a while is no end. Gives them with
/// their parts, and a failure where the time is over first: they go on by themselves.
pub async fn follow_all(
    wanted: &BTreeSet<u64>,
    within: Option<Duration>,
    admin: &Admin,
    form: Form,
) -> (Vec<OperationLine>, Option<Failure>) {
    let begun = Instant::now();
    let mut progress = Progress { form, told: BTreeSet::new(), phases: BTreeMap::new() };
    // Of those that are over the nodes keep only the last hundred.
    let mut lines = BTreeMap::new();
    let mut asked_others = begun;
    let late = loop {
        let (mut known, why) = match list(admin).await {
            Ok(known) => (known, Vec::new()),
            Err(failure) => (Vec::new(), failure.why),
        };
        if why.is_empty() && asked_others.elapsed() >= ASK_OTHERS_EVERY {
            known = ended_elsewhere(wanted, admin).await.unwrap_or(known);
            asked_others = Instant::now();
        }
        for known in &known {
            if wanted.contains(&known.operation) || wanted.contains(&known.parent) {
                progress.tell(known, wanted.len() == 1 && known.parent == 0);
                lines.insert(known.operation, OperationLine::of(known));
            }
        }
        if !why.is_empty() {
            progress.once(
                "no node is responding; the operation continues in the background; retrying".into(),
            );
        } else if !wanted.iter().any(|operation| runs(&known, *operation)) {
            break None;
        }
        if within.is_some_and(|within| begun.elapsed() >= within) {
            progress.once("timed out waiting; the operation continues in the background".into());
            let first = wanted.first().copied().unwrap_or_default();
            let late =
                Failure::new(Exit::Unknown, format!("Operation {first} has not finished yet."));
            break Some(Failure { why, ..late.next(format!("dagctl ops wait {first}")) });
        }
        tokio::time::sleep(LOOK).await;
    };
    (lines.into_values().collect(), late)
}

/// Whether an operation is not over. One that is not listed is forgotten, unless the node that
/// answered does not know of it yet: numbers only grow.
fn runs(known: &[Operation], operation: u64) -> bool {
    match known.iter().find(|known| known.operation == operation) {
        Some(known) => known.end_ms == 0,
        None => known.iter().all(|known| known.operation < operation),
    }
}

/// What a person was told of an operation while it runs.
struct Progress {
    form: Form,
    told: BTreeSet<String>,
    /// Of copies that are being built, by their operations.
    phases: BTreeMap<u64, SeedPhase>,
}

impl Progress {
    /// Says what is new: each step of an operation that is followed `alone`, and the end of every other.
    fn tell(&mut self, known: &Operation, alone: bool) {
        let running = known.end_ms == 0;
        if alone && running {
            let number = known.operation;
            self.once(format!(
                "operation {number}; it continues in the background if this command is interrupted"
            ));
        }
        for step in known.steps.iter().filter(|step| alone && step.end_ms > 0) {
            self.once(format!("{}: {}", readable(&step.what), readable(&step.outcome)));
        }
        if !alone && !running {
            let took = span(known.end_ms.saturating_sub(known.begin_ms));
            self.once(format!("{}: {} in {took}", readable(&known.plan), known.state));
        }
        if let Some(seed) = &known.seed {
            self.seed(known.operation, seed);
        }
    }

    fn once(&mut self, text: String) {
        if self.told.insert(text.clone()) {
            let without_bar = if self.form.is_lively() { "\r\x1b[2K" } else { "" };
            self.form.say(format!("{without_bar}{text}"));
        }
    }

    /// The bar where there is a terminal, else a line when the phase is another.
    fn seed(&mut self, operation: u64, seed: &SeedProgress) {
        let is_new = self.phases.insert(operation, seed.phase()) != Some(seed.phase());
        if self.form.is_lively() {
            eprint!("\r\x1b[2K{}", bar(seed));
            let _ = std::io::stderr().flush();
        } else if is_new {
            let (done, total) = (bytes(seed.bytes), bytes(seed.total_bytes));
            self.form.say(format!("{:?}: {done} of {total}", seed.phase()));
        }
    }
}

fn bar(seed: &SeedProgress) -> String {
    let done = match seed.total_bytes {
        0 => 0,
        total => (seed.bytes.min(total) as u128 * BAR as u128 / u128::from(total)) as usize,
    };
    let mut line = format!(
        "{:<9} [{}{}] {} of {}",
        format!("{:?}", seed.phase()),
        "#".repeat(done),
        ".".repeat(BAR - done),
        bytes(seed.bytes),
        bytes(seed.total_bytes)
    );
    if seed.phase() == SeedPhase::Copying && seed.bytes_per_second > 0 {
        line.push_str(&format!("  {}/s", bytes(seed.bytes_per_second)));
    }
    if let Some(left) = seed.left_ms {
        line.push_str(&format!("  {} left", span(left)));
    }
    if seed.way() == SeedWay::Delta {
        let (sent, spared) = (bytes(seed.received_bytes), bytes(seed.spared_bytes));
        line.push_str(&format!("  by delta: {sent} sent, {spared} spared"));
    }
    if !seed.message.is_empty() {
        line.push_str(&format!("  {}", seed.message));
    }
    line
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_operation_that_is_forgotten_is_over_and_one_that_is_not_known_yet_is_not() {
        let known = |operation, end_ms| Operation { operation, end_ms, ..Operation::default() };
        let listed = [known(5, 70), known(6, 0)];
        assert!(!runs(&listed, 4), "forgotten");
        assert!(!runs(&listed, 5) && runs(&listed, 6));
        assert!(runs(&listed, 7) && runs(&[], 1), "not known yet");
    }

    #[test]
    fn the_bar_shows_phase_bytes_rate_and_time_left() {
        let seed = SeedProgress {
            phase: SeedPhase::Copying.into(),
            bytes: 512 << 20,
            total_bytes: 1 << 30,
            bytes_per_second: 64 << 20,
            left_ms: Some(8_000),
            ..SeedProgress::default()
        };
        let line = bar(&seed);
        assert_eq!(line.matches('#').count(), BAR / 2, "{line}");
        for part in ["Copying", "512.0 MiB of 1.0 GiB", "64.0 MiB/s", "8.0 s left"] {
            assert!(line.contains(part), "{line}");
        }
        assert!(bar(&SeedProgress::default()).contains("0 B of 0 B"));
    }
}
