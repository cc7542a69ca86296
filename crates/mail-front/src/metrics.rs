//! What `/metrics` tells.

mod postfix;

use std::time::Instant;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::metrics::histogram::Histogram;
use prometheus_client::registry::Registry;

type Labelled<M> = Family<[(&'static str, &'static str); 1], M>;

#[derive(Default)]
pub struct Metrics {
    pub registry: Registry,
    pub connections: Labelled<Gauge>,
    pub recipients: Results,
    pub deferrals: Counter,
    pub unavailable_databases: Gauge,
    pub logins: Results,
    pub commands: Results,
    pub pop3_commands: Results,
    pub outgoing: Results,
    pub read_barriers: Counter,
    pub read_ahead_hits: Counter,
    pub read_ahead_bytes: Gauge,
    pub delivery_durations: Durations,
    pub command_durations: Durations,
    pub certificate_ends: Gauge,
    pub client_certificate_ends: Gauge,
    pub api_calls: Results,
    pub api_streams: Gauge,
    pub api_reserved_bytes: Gauge,
    pub postfix: postfix::Metrics,
}

#[derive(Default)]
pub struct Results(Labelled<Counter>);

impl Results {
    pub fn count(&self, result: &'static str) {
        self.0.get_or_create(&[("result", result)]).inc();
    }
}

/// A histogram with the buckets that nodes use.
pub struct Durations(Histogram);

impl Default for Durations {
    fn default() -> Self {
        Self(Histogram::new([
            0.0005, 0.001, 0.002, 0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0,
        ]))
    }
}

impl Durations {
    pub fn since(&self, began: Instant) {
        self.0.observe(began.elapsed().as_secs_f64());
    }
}

impl Metrics {
    pub fn new() -> Self {
        let mut all = Self { registry: Registry::with_prefix("holdfast_front"), ..Self::default() };
        all.registry.register("connections", "Open connections", all.connections.clone());
        all.registry.register(
            "recipients",
            "Per-recipient LMTP replies to a message, by result",
            all.recipients.0.clone(),
        );
        all.registry.register(
            "deferrals",
            "Recipients that got a temporary failure, at RCPT or after the message",
            all.deferrals.clone(),
        );
        all.registry.register(
            "unavailable_databases",
            "Databases, including the directory, whose mail is deferred without waiting",
            all.unavailable_databases.clone(),
        );
        all.registry.register("logins", "Login attempts, by result", all.logins.0.clone());
        all.registry.register(
            "commands",
            "IMAP commands after login, by result",
            all.commands.0.clone(),
        );
        all.registry.register(
            "pop3_commands",
            "POP3 commands after login, by result",
            all.pop3_commands.0.clone(),
        );
        all.registry.register(
            "outgoing",
            "Mail and lessons from the outbox, by result",
            all.outgoing.0.clone(),
        );
        all.registry.register(
            "read_barriers",
            "Reads of IMAP sessions for which a database had to ask a majority of its voters",
            all.read_barriers.clone(),
        );
        all.registry.register(
            "read_ahead_hits",
            "FETCH commands whose message had been read ahead",
            all.read_ahead_hits.clone(),
        );
        all.registry.register(
            "read_ahead_bytes",
            "Memory that is reserved for messages that are read ahead",
            all.read_ahead_bytes.clone(),
        );
        all.registry.register(
            "delivery_duration_seconds",
            "Time from the end of a message to its LMTP replies, in seconds",
            all.delivery_durations.0.clone(),
        );
        all.registry.register(
            "command_duration_seconds",
            "Duration of IMAP commands after login, except IDLE, in seconds",
            all.command_durations.0.clone(),
        );
        all.registry.register(
            "certificate_end_seconds",
            "Expiry time of the certificate, in seconds since the Unix epoch; 0 without TLS",
            all.certificate_ends.clone(),
        );
        all.registry.register(
            "client_certificate_end_seconds",
            "Expiry time of the certificate presented to the nodes, in seconds since the Unix \
             epoch; 0 without TLS",
            all.client_certificate_ends.clone(),
        );
        all.registry.register(
            "api_calls",
            "Calls on listen.api, by result",
            all.api_calls.0.clone(),
        );
        all.registry.register("api_streams", "Open streams on listen.api", all.api_streams.clone());
        all.registry.register(
            "api_reserved_bytes",
            "Memory that is reserved for requests on listen.api",
            all.api_reserved_bytes.clone(),
        );
        all.postfix.register(&mut all.registry);
        all
    }
}
