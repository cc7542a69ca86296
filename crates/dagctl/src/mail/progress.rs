//! Shows a person how far something is that goes through many mails.

use std::cell::Cell;
use std::time::{Duration, Instant};

use dag_admin::text;
use indicatif::{ProgressBar, ProgressStyle};

use crate::output::Form;

/// How often progress is written to a log, where no bar can be drawn.
const LINE_INTERVAL: Duration = Duration::from_secs(30);

/// A bar over the bytes of a source.
#[derive(Debug)]
pub struct Progress {
    bar: ProgressBar,
    begun: Instant,
}

impl Progress {
    /// A bar over so many bytes; nothing where nobody watches.
    pub fn new(total: u64, lively: bool) -> Self {
        let bar = if lively { ProgressBar::new(total) } else { ProgressBar::hidden() };
        let style = "{bar:30} {bytes}/{total_bytes}  {msg}  ETA {eta}";
        bar.set_style(ProgressStyle::with_template(style).expect("the template is sound"));
        Self { bar, begun: Instant::now() }
    }

    /// So many bytes more are done.
    pub fn add(&self, bytes: u64) {
        self.bar.inc(bytes);
    }

    /// So many bytes are done in all.
    pub fn reach(&self, bytes: u64) {
        self.bar.set_position(bytes);
    }

    /// So many mails are in the mailbox.
    pub fn tell(&self, mails: u64) {
        let rate = mails as f64 / self.begun.elapsed().as_secs_f64().max(0.001);
        self.bar.set_message(format!("{mails} messages, {rate:.0}/s"));
    }

    /// Takes the bar away.
    pub fn end(&self) {
        self.bar.finish_and_clear();
    }
}

/// A bar over the messages of accounts that are imported at the same time.
#[derive(Debug)]
pub struct AccountProgress {
    bar: ProgressBar,
    form: Form,
    accounts: usize,
    finished: Cell<usize>,
    last_line: Cell<Instant>,
}

impl AccountProgress {
    /// Its total grows as the folders of the accounts are counted.
    pub fn new(accounts: usize, form: Form) -> Self {
        let bar = if form.is_lively() { ProgressBar::new(0) } else { ProgressBar::hidden() };
        bar.set_length(0);
        let style = "{bar:30} {pos}/{len} messages  {msg}  {elapsed}";
        bar.set_style(ProgressStyle::with_template(style).expect("the template is sound"));
        Self { bar, form, accounts, finished: Cell::new(0), last_line: Cell::new(Instant::now()) }
    }

    /// So many more messages are to be processed.
    pub fn expect(&self, messages: u64) {
        self.bar.inc_length(messages);
    }

    /// So many more messages have been processed.
    pub fn advance(&self, messages: u64) {
        self.bar.inc(messages);
        if !self.form.is_lively() && self.last_line.get().elapsed() >= LINE_INTERVAL {
            let (done, known) = (self.bar.position(), self.bar.length().unwrap_or(0));
            self.say(&format!("{done} of {known} messages found so far are done."));
        }
    }

    /// One of several accounts has ended in this way.
    pub fn finish_account(&self, address: &str, how: &str) {
        self.finished.set(self.finished.get() + 1);
        let count = format!("{} of {} accounts", self.finished.get(), self.accounts);
        self.say(&format!("{address}: {how} ({count})"));
        self.bar.set_message(count);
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
