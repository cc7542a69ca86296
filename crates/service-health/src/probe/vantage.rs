//! Whether failures may lie in the console's own network, although it still reaches something.
//!
//! A host that does not respond at all may be down, or only out of this console's reach. The nodes tell which.

use super::Component;
use super::monitor::{Monitor, Port};
use super::track::CONTACT_MARGIN;

/// The console notices within so many milliseconds that a node does not respond.
const NOTICED_WITHIN: u64 = 5_000;

#[derive(Debug, Default)]
pub(super) struct Vantage {
    /// Since when nodes that the console cannot reach may have been serving.
    isolated_since: Option<u64>,
    /// When a gateway last reported to the nodes, and whether gateways still do.
    reported_at: u64,
    are_gateways_running: bool,
    /// The latest time at which they did not. Their return does not put the outage before it in doubt.
    stopped_until: u64,
    /// Users may have had service since then, so failures prove no outage.
    pub blind_since: Option<u64>,
    /// Whether the console has been isolated in that time.
    was_isolated: bool,
}

impl Monitor {
    /// States whether nodes that the console cannot reach may be serving without it.
    pub fn set_isolated(&mut self, is_isolated: bool) {
        let since = &mut self.vantage.isolated_since;
        *since = is_isolated.then(|| since.unwrap_or(self.now));
    }

    /// States when a gateway last reported to the nodes. None if all have stopped, or if that is unknown.
    pub fn set_gateway_report(&mut self, at: Option<u64>) {
        if !self.vantage.are_gateways_running {
            self.vantage.stopped_until = self.now;
        }
        self.vantage.are_gateways_running = at.is_some();
        self.vantage.reported_at = at.unwrap_or(self.vantage.reported_at);
    }

    /// Failures from a blind time are forgotten when it ends, because they would otherwise start an interruption in
    /// the past. They are kept if the gateways turn out to have been down all along.
    pub(super) fn follow_vantage(&mut self) {
        let partitioned = self.partitioned_since();
        let shut_out = self.shut_out_since();
        let vantage = &mut self.vantage;
        let blocked = shut_out.filter(|_| vantage.are_gateways_running);
        let blind_since = partitioned.or(blocked.map(|since| since.max(vantage.stopped_until)));
        let before = core::mem::replace(&mut vantage.blind_since, blind_since);
        vantage.was_isolated |= partitioned.is_some();
        if before.is_none() || blind_since.is_some() {
            return;
        }
        let was_down = shut_out.is_some_and(|since| vantage.reported_at <= since + CONTACT_MARGIN);
        if core::mem::take(&mut vantage.was_isolated) || !was_down {
            self.distrust(self.now);
        }
    }

    /// A lost site and a lost link to it look the same from the other site.
    fn partitioned_since(&self) -> Option<u64> {
        let since = self.vantage.isolated_since?;
        let ports = self.essential_ports().filter(|(is_for_users, _)| *is_for_users);
        let relays = Component::PROMISED.into_iter().flat_map(|it| self.relays_for_users(it));
        let is_hidden = ports
            .map(|(_, port)| port)
            .chain(relays)
            .any(|port| port.is_silent && port.sessions.streak.is_some());
        is_hidden.then(|| since.saturating_sub(self.options.timeout + NOTICED_WITHIN))
    }

    /// Since when no entrance has offered a session, if the host of one does not respond at all.
    fn shut_out_since(&self) -> Option<u64> {
        let mut ports = self.essential_ports().map(|(_, port)| port);
        let starts = ports.clone().map(|port| Some(port.sessions.streak.as_ref()?.since));
        // None is the least, so one port that works is enough.
        starts.min().flatten().filter(|_| ports.any(|port| port.is_silent))
    }

    /// Those for receiving and reading, each with whether users connect to it.
    fn essential_ports(&self) -> impl Iterator<Item = (bool, &Port)> + Clone {
        Component::ESSENTIAL.into_iter().flat_map(move |component| {
            self.offering(component).map(move |via| {
                (self.is_for_users(via, component), &self.gates[via].ports[component])
            })
        })
    }
}
