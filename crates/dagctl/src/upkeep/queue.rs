//! Postfix's queue, as `postqueue -j` lists it.

use std::cmp::Reverse;
use std::time::Duration;

use serde::Deserialize;

/// The messages that are not on hold, the newest first.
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

impl Queued {
    /// Why it waits for this server, and not for another provider.
    fn own_reasons(&self) -> impl Iterator<Item = &str> {
        let words = ["holdfast", "]:24", "lookup", "resolver failure", "transport unavailable"];
        let reasons = self.recipients.iter().map(|it| it.delay_reason.as_str());
        reasons.filter(move |reason| words.iter().any(|word| reason.contains(word)))
    }
}

impl Queue {
    pub fn parse(listing: &str) -> Self {
        let all = listing.lines().filter_map(|line| serde_json::from_str::<Queued>(line).ok());
        let mut all: Vec<Queued> = all.filter(|it| it.queue_name != "hold").collect();
        all.sort_by_key(|it| Reverse(it.arrival_time));
        Self(all)
    }

    /// The number of messages that have waited for this server for `limit`, and the age of the oldest in milliseconds.
    pub fn late(&self, now: u64, limit: Duration) -> (u64, u64) {
        let is_stuck = |it: &&Queued| {
            ["maildrop", "incoming"].contains(&&*it.queue_name) || it.own_reasons().next().is_some()
        };
        let ages = self.0.iter().filter(is_stuck).map(|it| now.saturating_sub(it.arrival_time));
        ages.filter(|age| *age >= limit.as_secs())
            .fold((0, 0), |(count, oldest), age| (count + 1, oldest.max(age * 1_000)))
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
        ];
        let queue = Queue::parse(&lines.join("\n"));
        assert_eq!(queue.late(1_000, Duration::from_secs(60)), (2, 950_000));
        assert_eq!(queue.deferred(), ["Q990", "Q100"]);
    }
}
