//! Shows how far long work is: as a bar on a terminal, and otherwise as an occasional line.

use std::cell::Cell;
use std::time::{Duration, Instant};

use dag_admin::text;
use indicatif::{ProgressBar, ProgressStyle};

use crate::output::Form;

/// The style of a bar over the bytes of a source.
pub const BYTES: &str = "{bar:30} {bytes}/{total_bytes}  {msg}  ETA {eta}";

/// The bar disappears when this is dropped.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    form: Form,
    /// The parts of the work: how many there are, and what they are called.
    parts: (usize, &'static str),
    finished: Cell<usize>,
    last_line: Cell<Instant>,
}

impl Progress {
    /// A bar in this style over `total` bytes or messages; nothing where nobody watches.
    pub fn new(style: &str, total: u64, form: Form) -> Self {
        let bar = if form.is_lively() { ProgressBar::new(0) } else { ProgressBar::hidden() };
        bar.set_length(total);
        bar.set_style(ProgressStyle::with_template(style).expect("the template is valid"));
        Self { bar, form, parts: (0, ""), finished: Cell::new(0), last_line: Instant::now().into() }
    }

    /// The work consists of so many parts, such as `accounts`.
    pub fn in_parts(mut self, count: usize, noun: &'static str) -> Self {
        self.parts = (count, noun);
        self
    }

    /// The total has grown by this much.
    pub fn expect(&self, more: u64) {
        self.bar.inc_length(more);
    }

    /// This much more is done.
    pub fn add(&self, done: u64) {
        self.bar.inc(done);
    }

    /// This much is done in all.
    pub fn reach(&self, done: u64) {
        self.bar.set_position(done);
    }

    /// What is done and the total, if there is no bar and no line has been written for this long.
    pub fn line_due(&self, interval: Duration) -> Option<(u64, u64)> {
        let is_due = !self.form.is_lively() && self.last_line.get().elapsed() >= interval;
        is_due.then(|| (self.bar.position(), self.bar.length().unwrap_or(0)))
    }

    /// So many messages are in the mailbox.
    pub fn tell(&self, messages: u64) {
        let rate = messages as f64 / self.bar.elapsed().as_secs_f64().max(0.001);
        self.bar.set_message(format!("{messages} messages, {rate:.0}/s"));
    }

    /// One more part is done.
    pub fn finish_part(&self) {
        self.finished.set(self.finished.get() + 1);
        self.bar.set_message(self.count());
    }

    /// The parts that are done, such as `3 of 7 accounts`.
    pub fn count(&self) -> String {
        format!("{} of {} {}", self.finished.get(), self.parts.0, self.parts.1)
    }

    /// Writes a line above the bar.
    pub fn say(&self, line: &str) {
        self.last_line.set(Instant::now());
        self.bar.suspend(|| self.form.say(text::line(line)));
    }

    /// Takes the bar away.
    pub fn end(&self) {
        self.bar.finish_and_clear();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.end();
    }
}
