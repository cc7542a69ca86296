//! The metrics of Postfix's listeners. Their logins and open connections are counted with all others.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;

#[derive(Default)]
pub struct Metrics {
    requests: Family<[(&'static str, &'static str); 2], Counter>,
    dropped: Family<[(&'static str, &'static str); 2], Counter>,
}

impl Metrics {
    pub fn register(&self, registry: &mut Registry) {
        let help = "Requests from Postfix, by kind and result";
        registry.register("postfix_requests", help, self.requests.clone());
        let help = "Connections to Postfix's listeners that the gateway closed, by cause";
        registry.register("postfix_dropped_connections", help, self.dropped.clone());
    }

    pub fn count_request(&self, kind: &'static str, result: &'static str) {
        self.requests.get_or_create(&[("kind", kind), ("result", result)]).inc();
    }

    /// Returns how many were dropped for this cause before.
    pub fn count_dropped(&self, listener: &'static str, cause: &'static str) -> u64 {
        self.dropped.get_or_create(&[("listener", listener), ("cause", cause)]).inc()
    }
}
