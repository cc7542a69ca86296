//! The steps of a canary and of a full rehearsal.
//!
//! ```text
//!  canary:  create ──► move ──────► hold ──► return ──► remove
//!  full:    move ────► activate ──► hold ──► return ──► reactivate
//! ```
//! The way back is taken after the hold, after any step that fails, and after a cancellation.

use alloc::format;
use alloc::vec::Vec;

use crate::control::rehearsal::{Conclusion, Level, RehearsalRecord};
use crate::control::{Operation, OperationState, StepRecord};
use crate::course::UNDO;

/// One step.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Step {
    /// The canary is created in the primary site.
    Create,
    /// The databases move to the rehearsed site.
    Move,
    /// That site becomes the primary one.
    Activate,
    /// It serves, and is watched.
    Hold,
    /// The databases move back.
    Return,
    /// The former primary site becomes the primary one again.
    Reactivate,
    /// The canary is removed.
    Remove,
}

impl Step {
    /// Whether it belongs to the way back.
    pub fn undoes(self) -> bool {
        matches!(self, Self::Return | Self::Reactivate | Self::Remove)
    }
}

/// All steps of a level, in their order.
pub fn steps(level: Level) -> &'static [Step] {
    use Step::{Activate, Create, Hold, Move, Reactivate, Remove, Return};
    match level {
        Level::Unspecified | Level::Check => &[],
        Level::Canary => &[Create, Move, Hold, Return, Remove],
        Level::Full => &[Move, Activate, Hold, Return, Reactivate],
    }
}

fn planned(level: Level, undoes: bool) -> impl Iterator<Item = Step> {
    steps(level).iter().copied().filter(move |step| step.undoes() == undoes)
}

/// The steps that have begun, each with its record.
fn taken(level: Level, known: &Operation) -> Vec<(Step, &StepRecord)> {
    let one_way = |undoes: bool| {
        let records = known.steps.iter().filter(move |it| it.what.starts_with(UNDO) == undoes);
        planned(level, undoes).zip(records)
    };
    one_way(false).chain(one_way(true)).collect()
}

/// The next step and its number; none at the end.
pub fn next(level: Level, known: &Operation) -> Option<(u32, Step)> {
    let is_cancelled = known.state() == OperationState::Cancelling;
    let Some((last, record)) = taken(level, known).pop() else {
        return planned(level, false).next().filter(|_| !is_cancelled).map(|first| (1, first));
    };
    if !record.ended() {
        return Some((record.step, last));
    }
    let following = steps(level).iter().copied().skip_while(|step| *step != last).nth(1);
    let step = match last {
        // The site that the databases could not reach does not get the control group either.
        Step::Return if level == Level::Full && !record.succeeded => None,
        _ if last.undoes() || (record.succeeded && !is_cancelled) => following,
        _ => Some(Step::Return),
    };
    step.map(|step| (record.step + 1, step))
}

/// Enters the durations of the steps that have ended.
pub fn measure(record: &mut RehearsalRecord, known: &Operation) {
    let taken = taken(record.level(), known);
    let find = |wanted: Step| taken.iter().find(|(step, _)| *step == wanted).map(|(_, it)| *it);
    let span = |first: Step, last: Step| {
        let ended_ms = find(last).filter(|last| last.succeeded)?.ended_ms;
        Some(ended_ms.saturating_sub(find(first)?.begun_ms))
    };
    let is_full = record.level() == Level::Full;
    record.switch_ms = span(Step::Move, if is_full { Step::Activate } else { Step::Move });
    record.return_ms = span(Step::Return, if is_full { Step::Reactivate } else { Step::Return });
    if let Some(hold) = find(Step::Hold).filter(|hold| hold.ended()) {
        record.held_ms = hold.ended_ms.saturating_sub(hold.begun_ms);
    }
}

/// Ends the report of an operation that has no step left.
pub fn conclude(record: &mut RehearsalRecord, known: &Operation, now_ms: u64) {
    measure(record, known);
    let taken = taken(record.level(), known);
    let failed = |undoes: bool| {
        let found = taken.iter().find(|(step, it)| step.undoes() == undoes && !it.succeeded);
        found.map(|(_, it)| it.outcome.as_str())
    };
    let has_held = taken.iter().any(|(step, it)| *step == Step::Hold && it.succeeded);
    let is_cancelled = known.state() == OperationState::Cancelling;
    let why = failed(false);
    if let Some(stuck) = failed(true) {
        let early = why.map(|why| format!("; it ended early because {why}")).unwrap_or_default();
        let outcome = format!("the return is incomplete: {stuck}{early}");
        record.end(Conclusion::Failed, &outcome, now_ms);
    } else if let Some(why) = why.filter(|why| *why != CANCELLED) {
        record.end(Conclusion::Failed, &format!("it returned early because {why}"), now_ms);
    } else if is_cancelled && !has_held {
        record.end(Conclusion::Cancelled, &format!("{}, and returned", known.outcome), now_ms);
    } else {
        let passed = format!("it switched to {} and returned to {}", record.site, record.home_site);
        record.conclude(&passed, now_ms);
    }
}

/// The outcome of a step that stops because the operation was cancelled.
pub const CANCELLED: &str = "it was cancelled";

/// The state in which the operation of a concluded rehearsal ends.
pub fn ending(record: &RehearsalRecord) -> OperationState {
    match record.conclusion() {
        Conclusion::Passed | Conclusion::Inconclusive => OperationState::Done,
        Conclusion::Cancelled => OperationState::Cancelled,
        _ => OperationState::Failed,
    }
}
