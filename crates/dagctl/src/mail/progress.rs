//! Shows a person how far something is that goes through many mails.

use std::time::Instant;

use indicatif::{ProgressBar, ProgressStyle};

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
