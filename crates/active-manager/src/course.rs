//! The course of a long operation: which step comes next, from its plan and its record alone.
//!
//! A new control leader reads the same record as the one that died, so it goes on where that one was
//! left, and never does twice what was answered. Steps go forward until one fails or a person cancels;
//! then back, the last one first.

use alloc::string::String;
use alloc::vec::Vec;

use crate::control::{Operation, OperationState, StepRecord};

/// Steps that take back what earlier ones did say so in their first word.
pub const UNDO: &str = "undo: ";

/// What a control leader does next with an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Next<S> {
    /// Begin this step, or begin it again in the new term, and send it.
    Send {
        /// Its number in the record.
        number: u32,
        /// What it does.
        step: S,
        /// It takes back what an earlier one did.
        undoes: bool,
    },
    /// Nothing now; it is looked at again in a moment.
    Wait,
    /// Nothing more: this is how it ended.
    End {
        /// Done, failed or cancelled.
        state: OperationState,
        /// For people.
        outcome: String,
    },
}

/// Steps in a row, and what takes them back.
pub struct Row<S, B> {
    /// In their order.
    pub forward: Vec<S>,
    /// What takes a step back; none where nothing has to be.
    pub back: B,
    /// A step that failed may have done a half of its work, which is taken back too.
    pub halves: bool,
}

impl<S: Clone, B: Fn(&S) -> Option<S>> Row<S, B> {
    /// What comes next. The words are those of the end, and of an end that a person wanted.
    pub fn next(&self, known: &Operation, reached: String, stays: String) -> Next<S> {
        let undone = |step: &&StepRecord| step.what.starts_with(UNDO);
        let ended = || known.steps.iter().filter(|step| step.ended());
        let done = ended().filter(|step| !undone(step) && step.succeeded).count();
        let failed = ended().find(|step| !step.succeeded);
        let cancelled = known.state() == OperationState::Cancelling;
        let open = known.steps.last().filter(|step| !step.ended());
        let number = match (open, known.steps.last()) {
            (Some(open), _) => open.step,
            (None, last) => last.map_or(1, |last| last.step + 1),
        };
        let backwards = open.map_or(failed.is_some() || cancelled, |open| undone(&open));
        if !backwards && let Some(step) = self.forward.get(done) {
            return Next::Send { number, step: step.clone(), undoes: false };
        }
        if done == self.forward.len() {
            return Next::End { state: OperationState::Done, outcome: reached };
        }
        let half = self.halves && failed.is_some_and(|failed| !undone(&failed));
        let begun = &self.forward[..(done + usize::from(half)).min(self.forward.len())];
        let back: Vec<S> = begun.iter().rev().filter_map(&self.back).collect();
        let gone_back = ended().filter(undone).count();
        match (back.get(gone_back), failed) {
            (Some(step), _) => Next::Send { number, step: step.clone(), undoes: true },
            (None, Some(failed)) => {
                let state = match cancelled {
                    true => OperationState::Cancelled,
                    false => OperationState::Failed,
                };
                Next::End { state, outcome: failed.outcome.clone() }
            }
            (None, None) => Next::End { state: OperationState::Cancelled, outcome: stays },
        }
    }
}
