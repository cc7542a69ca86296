//! Postfix's queue, as `postqueue -j` lists it.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use serde::Deserialize;

/// The command that lists the queue, one message in each line.
pub const LIST: &[&str] = &["postqueue", "-j"];
/// A younger message in the queue is probably being delivered.
const IN_TRANSIT: Duration = Duration::from_secs(3);
/// How many deferred messages are retried at a time.
pub const RETRIED: usize = 10;

/// The totals of a listing.
#[derive(Default)]
pub struct Summary {
    pub messages: u64,
    /// The messages that have waited too long for this server.
    pub late: u64,
    /// The age of the oldest of those.
    pub oldest_ms: u64,
    /// The messages that are not in transit, and may still need this server's gateway.
    pub waiting: u64,
    /// The messages that an outage has deferred.
    pub deferred: usize,
    /// The arrival times and IDs of the newest of those, which are the ones to retry.
    pub newest_deferred: BTreeSet<(u64, String)>,
}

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
    /// None for a line that cannot be read, so a message that a listing lacks may still be queued.
    pub fn parse(line: &str) -> Option<Self> {
        serde_json::from_str(line).ok()
    }

    /// Why it waits for this server, and not for another provider.
    fn own_reasons(&self) -> impl Iterator<Item = &str> {
        let waiting = self.recipients.iter().filter(|it| it.waits_for_this_server());
        waiting.map(|it| it.delay_reason.as_str())
    }

    pub fn is_held(&self) -> bool {
        self.queue_name == "hold"
    }

    /// A full mailbox (RFC 3463, X.2.2) is no outage.
    pub fn is_deferred_by_outage(&self) -> bool {
        self.queue_name == "deferred" && self.own_reasons().any(|it| !it.contains(" 4.2.2 "))
    }

    fn is_stuck(&self) -> bool {
        let is_unread = ["maildrop", "incoming"].contains(&&*self.queue_name);
        !self.is_held() && (is_unread || self.own_reasons().next().is_some())
    }

    fn is_outbound(&self) -> bool {
        !self.is_held()
            && !self.recipients.is_empty()
            && self.recipients.iter().all(Recipient::waits_for_another_provider)
    }
}

impl Summary {
    /// Counts a message. It is late if it has waited for this server for `limit`.
    pub fn add(&mut self, queued: Queued, now: u64, limit: Duration) {
        let age = now.saturating_sub(queued.arrival_time);
        self.messages += 1;
        self.waiting += u64::from(age >= IN_TRANSIT.as_secs() && !queued.is_outbound());
        if age >= limit.as_secs() && queued.is_stuck() {
            self.late += 1;
            self.oldest_ms = self.oldest_ms.max(age * 1_000);
        }
        if queued.is_deferred_by_outage() {
            self.deferred += 1;
            self.newest_deferred.insert((queued.arrival_time, queued.queue_id));
            if self.newest_deferred.len() > RETRIED {
                self.newest_deferred.pop_first();
            }
        }
    }

    /// Whether listing the queue again costs next to nothing.
    pub fn is_short(&self) -> bool {
        self.messages <= 100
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
        let mut summary = Summary::default();
        for line in lines {
            summary.add(Queued::parse(&line).unwrap(), 1_000, Duration::from_secs(60));
        }
        assert_eq!((summary.late, summary.oldest_ms), (2, 950_000));
        assert_eq!(
            Vec::from_iter(summary.newest_deferred.iter().map(|it| &it.1)),
            ["Q100", "Q990"]
        );
        // A removal disregards only what the other provider has deferred, and the message that has just arrived.
        assert_eq!(summary.waiting, 8);

        for time in 200..300 {
            let queued = Queued::parse(&line("deferred", time, ours)).unwrap();
            summary.add(queued, 1_000, Duration::from_secs(60));
        }
        assert_eq!((summary.deferred, summary.newest_deferred.len()), (102, RETRIED));
        assert_eq!(summary.newest_deferred.first().unwrap().1, "Q291");
    }
}
