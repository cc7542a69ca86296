//! Postfix's queue, as `postqueue -j` lists it.

use std::cmp::Reverse;
use std::time::Duration;

use serde::Deserialize;

/// The messages, the newest first.
pub struct Queue(Vec<Queued>);

#[derive(Deserialize)]
struct Queued {
    queue_name: String,
    queue_id: String,
    arrival_time: u64,
    recipients: Vec<Recipient>,
}

#[derive(Deserialize)]
struct Recipient {
    #[serde(default)]
    delay_reason: String,
}

impl Recipient {
    fn reason_has(&self, words: &[&str]) -> bool {
        words.iter().any(|word| self.delay_reason.contains(word))
    }

    fn waits_for_this_server(&self) -> bool {
        self.reason_has(&[
            "holdfast",
            "]:24",
            "lookup",
            "resolver failure",
            "transport unavailable",
        ])
    }

    /// Its reason names a remote host or the DNS. Any other reason, or none, proves nothing.
    fn waits_for_another_provider(&self) -> bool {
        self.reason_has(&["[", "Name service error"])
            && !self.reason_has(&["[127.", "[::1]", "[private/"])
            && !self.waits_for_this_server()
    }
}

impl Queued {
    /// Why it waits for this server, and not for another provider.
    fn own_reasons(&self) -> impl Iterator<Item = &str> {
        let waiting = self.recipients.iter().filter(|it| it.waits_for_this_server());
        waiting.map(|it| it.delay_reason.as_str())
    }

    fn is_held(&self) -> bool {
        self.queue_name == "hold"
    }
}

impl Queue {
    pub fn parse(listing: &str) -> Self {
        let all = listing.lines().filter_map(|line| serde_json::from_str::<Queued>(line).ok());
        let mut all: Vec<Queued> = all.collect();
        all.sort_by_key(|it| Reverse(it.arrival_time));
        Self(all)
    }

    /// The number of messages that have waited for this server for `limit`, and the age of the oldest in milliseconds.
    pub fn late(&self, now: u64, limit: Duration) -> (u64, u64) {
        let is_stuck = |it: &&Queued| {
            ["maildrop", "incoming"].contains(&&*it.queue_name) || it.own_reasons().next().is_some()
        };
        let stuck = self.0.iter().filter(|it| !it.is_held()).filter(is_stuck);
        let ages = stuck.map(|it| now.saturating_sub(it.arrival_time));
        ages.filter(|age| *age >= limit.as_secs())
            .fold((0, 0), |(count, oldest), age| (count + 1, oldest.max(age * 1_000)))
    }

    /// The number of messages from an age of `limit` that may still need this server's gateway.
    pub fn waiting(&self, now: u64, limit: Duration) -> u64 {
        let is_outbound = |it: &Queued| {
            !it.recipients.is_empty()
                && it.recipients.iter().all(Recipient::waits_for_another_provider)
        };
        let old = self.0.iter().filter(|it| now.saturating_sub(it.arrival_time) >= limit.as_secs());
        old.filter(|it| it.is_held() || !is_outbound(it)).count() as u64
    }

    /// Whether listing it again costs next to nothing.
    pub fn is_short(&self) -> bool {
        self.0.len() <= 100
    }

    /// The IDs of the messages that an outage has deferred. A full mailbox (RFC 3463, X.2.2) is no outage.
    pub fn deferred(&self) -> Vec<&str> {
        let waits = |it: &&Queued| {
            it.queue_name == "deferred" && it.own_reasons().any(|it| !it.contains(" 4.2.2 "))
        };
        self.0.iter().filter(waits).map(|it| it.queue_id.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_mail_that_waits_for_this_server_is_late_or_retried() {
        let line = |queue: &str, time: u64, reason: &str| {
            format!(
                r#"{{"queue_name": "{queue}", "queue_id": "Q{time}", "arrival_time": {time}, "recipients": [{{"delay_reason": "{reason}"}}]}}"#
            )
        };
        let ours = "connect to n1[holdfast/lmtp]: Connection refused";
        let lines = [
            line("deferred", 100, ours),
            line("maildrop", 50, ""),
            line("deferred", 990, ours),
            line("deferred", 995, "host n1[holdfast/lmtp] said: 452 4.2.2 over quota"),
            line("hold", 1, ours),
            line("deferred", 1, "host mx.example.net[192.0.2.9] said: 451 greylisted"),
            line("deferred", 2, "deferred transport"),
            line("deferred", 3, "connect to 127.0.0.1[127.0.0.1]:10024: Connection refused"),
            line("active", 4, ""),
            line("active", 999, ""),
        ];
        let queue = Queue::parse(&lines.join("\n"));
        assert_eq!(queue.late(1_000, Duration::from_secs(60)), (2, 950_000));
        assert_eq!(queue.deferred(), ["Q990", "Q100"]);
        // A removal disregards only the greylisted message, and the one that has just arrived.
        assert_eq!(queue.waiting(1_000, Duration::from_secs(3)), 8);
    }
}
