//! Limits the log lines that a client can cause without logging in.

use std::sync::Mutex;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_secs(60);

/// Allows one line a minute.
#[derive(Default)]
pub struct LogLimit(Mutex<Option<Instant>>);

impl LogLimit {
    pub const fn new() -> Self {
        Self(Mutex::new(None))
    }

    /// Whether a line may be written now.
    pub fn allows(&self) -> bool {
        let mut last = self.0.lock().expect("no panic while held");
        let is_due = last.is_none_or(|last| last.elapsed() >= INTERVAL);
        if is_due {
            *last = Some(Instant::now());
        }
        is_due
    }
}
