//! The mail in transit on each server.

use dag_api::admin::v1::GetStatusResponse;
use dag_api::mailbox::v1::MailQueue;
use serde::Serialize;

use crate::time::time;

/// The queue of one server's Postfix.
#[derive(Debug, Clone, Serialize)]
pub struct QueueLine {
    pub server: String,
    pub messages: u64,
    pub bytes: u64,
    pub deferred: u64,
    pub held: u64,
    /// When the oldest message was accepted.
    pub oldest: Option<String>,
    /// Null while its gateway runs.
    pub silent_since: Option<String>,
}

impl QueueLine {
    /// What becomes of its mail.
    pub fn state(&self) -> String {
        let silent = |since| format!("silent since {since}; another server will take it over");
        self.silent_since.as_ref().map_or_else(|| "running".into(), silent)
    }
}

/// By server. A silent queue is listed only while it has mail.
pub fn lines(status: &GetStatusResponse) -> Vec<QueueLine> {
    let line = |queue: &MailQueue| {
        let counts = queue.counts.filter(|_| queue.messages > 0).unwrap_or_default();
        QueueLine {
            server: queue.server.clone(),
            messages: queue.messages,
            bytes: queue.bytes,
            deferred: counts.deferred.min(queue.messages),
            held: counts.held.min(queue.messages),
            oldest: time(counts.oldest_ms),
            silent_since: queue.silent_since_ms.and_then(time),
        }
    };
    let listed = status.queues.iter().filter(|it| it.messages > 0 || it.silent_since_ms.is_none());
    let mut lines: Vec<QueueLine> = listed.map(line).collect();
    lines.sort_by(|one, other| one.server.cmp(&other.server));
    lines
}
