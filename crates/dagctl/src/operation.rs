//! Long operations, with their progress shown while they are followed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dag_admin::operation::{self, Observer, is_failed_attempt};
pub use dag_admin::operation::{ATTEMPT, OperationLine, list};
use dag_api::admin::v1::{Operation, SeedPhase, SeedProgress, SeedWay};

use crate::admin::Admin;
use crate::failure::Result;
use crate::output::{Form, bytes, redraw_line, span};
use crate::wording::readable;

/// Columns of the bar.
const BAR: usize = 30;

/// [`operation::follow`], showing the progress.
pub async fn follow(
    operation: u64,
    within: Option<Duration>,
    admin: &Admin,
    form: Form,
) -> Result<Vec<OperationLine>> {
    operation::follow(operation, within, admin, &mut Progress::new(form)).await
}

/// What a person was told of an operation while it runs.
pub struct Progress {
    form: Form,
    told: BTreeSet<String>,
    /// Of copies that are being built, by their operations.
    phases: BTreeMap<u64, SeedPhase>,
}

impl Observer for Progress {
    /// Says what is new: each step of an operation that is followed `alone`, and the end of every other.
    fn see(&mut self, known: &Operation, alone: bool) {
        let running = known.end_ms == 0;
        if alone && running {
            let number = known.operation;
            self.note(format!(
                "operation {number}; it continues in the background if this command is interrupted"
            ));
        }
        for step in known.steps.iter().filter(|step| alone && step.end_ms > 0) {
            self.note(format!("{}: {}", readable(&step.what), readable(&step.outcome)));
        }
        if running && !known.outcome.is_empty() {
            self.note(readable(&known.outcome));
        }
        if is_failed_attempt(known) {
            self.note(format!(
                "{}: this attempt did not complete, and is repeated if it is still needed",
                readable(&known.plan)
            ));
        } else if !alone && !running {
            let took = span(known.end_ms.saturating_sub(known.begin_ms));
            self.note(format!("{}: {} in {took}", readable(&known.plan), known.state));
        }
        if let Some(seed) = &known.seed {
            self.seed(known.operation, seed);
        }
    }

    fn note(&mut self, text: String) {
        if self.told.insert(text.clone()) {
            if self.form.is_lively() {
                redraw_line("");
            }
            self.form.say(text);
        }
    }
}

impl Progress {
    pub fn new(form: Form) -> Self {
        Self { form, told: BTreeSet::new(), phases: BTreeMap::new() }
    }

    /// The bar where there is a terminal, else a line when the phase is another.
    fn seed(&mut self, operation: u64, seed: &SeedProgress) {
        let is_new = self.phases.insert(operation, seed.phase()) != Some(seed.phase());
        if self.form.is_lively() {
            redraw_line(&bar(seed));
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
