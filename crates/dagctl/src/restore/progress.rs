//! Shows how far a restore is: as a bar on a terminal, and otherwise as an occasional line.

use std::cell::{Cell, OnceCell};
use std::time::{Duration, Instant};

use backup_restore::job::Event;
use dag_admin::text;
use indicatif::{ProgressBar, ProgressStyle};

use crate::output::{Form, bytes, span};

const LINE_INTERVAL: Duration = Duration::from_secs(10);

/// Shows the events of one restore. The bar disappears when the function is dropped.
pub fn shown(form: Form) -> impl Fn(Event<'_>) {
    let progress = OnceCell::<Progress>::new();
    move |event| match (event, progress.get()) {
        (Event::Approved(report), _) => {
            let verb = if report.resumed { "Resuming the restore of" } else { "Restoring" };
            form.say(format!("{verb} {} from the restore point of {}. If this command is interrupted, run it again.", report.object, report.point_time));
        }
        (Event::Receiving(after_ms), _) => {
            form.say(format!("All mailboxes receive mail now, after {}.", span(after_ms)))
        }
        (Event::Comparing, Some(progress)) => {
            progress.bar.finish_and_clear();
            form.say("Comparing every message.");
        }
        (Event::Started { mailboxes, size_bytes }, _) => {
            progress.get_or_init(|| Progress::new(mailboxes, size_bytes, form));
        }
        (Event::Advanced(count), Some(progress)) => progress.advance(count),
        (Event::Restored, Some(progress)) => progress.finish_mailbox(),
        (Event::Failed(mailbox, why), Some(progress)) => {
            progress.say(&format!("{} was not restored: {why}", mailbox.name()));
        }
        (_, None) => {}
    }
}

/// The bytes and mailboxes that are done.
#[derive(Debug)]
struct Progress {
    bar: ProgressBar,
    form: Form,
    mailboxes: usize,
    finished: Cell<usize>,
    last_line: Cell<Instant>,
}

impl Progress {
    /// For this many mailboxes with this total size.
    fn new(mailboxes: usize, size_bytes: u64, form: Form) -> Self {
        let bar = if form.is_lively() { ProgressBar::new(0) } else { ProgressBar::hidden() };
        bar.set_length(size_bytes);
        let style = "{bar:30} {bytes}/{total_bytes}  {bytes_per_sec}  {msg}  ETA {eta}";
        bar.set_style(ProgressStyle::with_template(style).expect("the template is valid"));
        Self { bar, form, mailboxes, finished: Cell::new(0), last_line: Cell::new(Instant::now()) }
    }

    /// This many more bytes are done.
    fn advance(&self, count: u64) {
        self.bar.inc(count);
        if !self.form.is_lively() && self.last_line.get().elapsed() >= LINE_INTERVAL {
            let (done, all) = (self.bar.position(), self.bar.length().unwrap_or(0));
            self.say(&format!("{} and {} of {} are done.", self.count(), bytes(done), bytes(all)));
        }
    }

    /// One more mailbox is done.
    fn finish_mailbox(&self) {
        self.finished.set(self.finished.get() + 1);
        self.bar.set_message(self.count());
    }

    /// Writes a line above the bar.
    fn say(&self, line: &str) {
        self.last_line.set(Instant::now());
        self.bar.suspend(|| self.form.say(text::line(line)));
    }

    fn count(&self) -> String {
        format!("{} of {} mailboxes", self.finished.get(), self.mailboxes)
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
