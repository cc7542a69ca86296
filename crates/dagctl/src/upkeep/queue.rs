//! Postfix's queue, as `postqueue -j` lists it.

use std::cmp::Reverse;
use std::net::IpAddr;
use std::time::Duration;

use serde::Deserialize;

/// The messages, the newest first.
#[derive(Default)]
pub struct Queue(pub Vec<Queued>);

#[derive(Deserialize)]
pub struct Queued {
    pub queue_name: String,
    pub queue_id: String,
    arrival_time: u64,
    pub recipients: Vec<Recipient>,
}

#[derive(Deserialize)]
pub struct Recipient {
    #[serde(default)]
    pub address: String,
    #[serde(default)]
    pub delay_reason: String,
}

/// What Postfix writes if it cannot even choose a transport.
const LOCAL_FAILURES: [&str; 3] =
    ["address resolver failure", "mail transport unavailable", "Temporary lookup failure"];

impl Recipient {
    /// The address of the server that Postfix has tried, and what follows it. Postfix writes this as `NAME[ADDRESS]`
    /// before anything that the server has said.
    fn relay(&self) -> Option<(&str, &str)> {
        self.delay_reason.split_once('[')?.1.split_once(']')
    }

    fn own_words(&self) -> &str {
        self.delay_reason.trim_start_matches("delivery temporarily suspended: ")
    }

    fn waits_for_this_server(&self) -> bool {
        match self.relay() {
            Some((address, rest)) => {
                address.ends_with("/lmtp") && address.starts_with("holdfast")
                    || rest.starts_with(":24:")
            }
            None => LOCAL_FAILURES.contains(&self.own_words()),
        }
    }

    /// Its reason names a remote host or the DNS. Any other reason, or none, proves nothing.
    fn waits_for_another_provider(&self) -> bool {
        let is_remote = |(address, _): (&str, &str)| {
            address.parse::<IpAddr>().is_ok_and(|it| !it.is_loopback())
        };
        let is_dns = self.own_words().starts_with("Host or domain name not found");
        (is_dns || self.relay().is_some_and(is_remote)) && !self.waits_for_this_server()
    }
}

impl Queued {
    /// Why it waits for this server, and not for another provider.
    fn own_reasons(&self) -> impl Iterator<Item = &str> {
        let waiting = self.recipients.iter().filter(|it| it.waits_for_this_server());
        waiting.map(|it| it.delay_reason.as_str())
    }

    pub fn is_held(&self) -> bool {
        self.queue_name == "hold"
    }
}

impl Queue {
    /// Skips a line that it cannot read, so a message that is missing here may still be queued.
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
            line(
                "deferred",
                5,
                "host mx[192.0.2.9] said: 451 4.3.0 <a@b>: Temporary lookup failure",
            ),
            line("deferred", 6, "host holdfast.example[192.0.2.9] said: 451 n1[holdfast/lmtp]:24:"),
            line("deferred", 2, "deferred transport"),
            line("deferred", 3, "connect to 127.0.0.1[127.0.0.1]:10024: Connection refused"),
            line("active", 4, ""),
            line("active", 999, ""),
        ];
        let queue = Queue::parse(&lines.join("\n"));
        assert_eq!(queue.late(1_000, Duration::from_secs(60)), (2, 950_000));
        assert_eq!(queue.deferred(), ["Q990", "Q100"]);
        // A removal disregards only what the other provider has deferred, and the message that has just arrived.
        assert_eq!(queue.waiting(1_000, Duration::from_secs(3)), 8);
    }
}
