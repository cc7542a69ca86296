//! Shows the progress of a long command on one line.

use std::cell::Cell;
use std::time::{Duration, Instant};

use crate::output::{Form, redraw_line};

/// How often progress is written to a log, where no line can be redrawn.
const LOG_INTERVAL: Duration = Duration::from_secs(30);

/// Progress as one line: redrawn on a terminal, and written now and then to a log.
pub struct ProgressLine {
    form: Form,
    logged: Cell<Instant>,
}

impl ProgressLine {
    /// Nothing is shown yet.
    pub fn new(form: Form) -> Self {
        Self { form, logged: Cell::new(Instant::now()) }
    }

    /// Shows how far the command is.
    pub fn show(&self, line: &str) {
        if self.form.is_lively() {
            redraw_line(line);
        } else if self.logged.get().elapsed() >= LOG_INTERVAL {
            self.logged.set(Instant::now());
            self.form.say(line);
        }
    }
}

impl Drop for ProgressLine {
    fn drop(&mut self) {
        if self.form.is_lively() {
            redraw_line("");
        }
    }
}
