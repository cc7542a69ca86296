//! The mail servers in front of the gateways. Without one of them, nobody receives or sends mail.

use alloc::string::String;

use super::intermittence::Sampler;
use super::monitor::{Attempt, Database, Monitor, Outcome, Port, reject};
use super::schedule::{Subject, Task};
use super::{Component, Components};

/// A mail server's port for other servers or for submission.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Relay {
    /// That of its gateway or public address. It is empty for the mail exchanger that also gets messages.
    pub name: String,
    /// Receiving or sending.
    pub component: Component,
    /// Users connect to the public ones, or to all if there is none.
    pub is_public: bool,
}

impl Monitor {
    pub(super) fn relays_for_users(&self, component: Component) -> impl Iterator<Item = &Port> {
        let all = self.options.relays.iter().zip(&self.relays);
        let all = all.filter(move |(relay, _)| relay.component == component);
        let has_public = all.clone().any(|(relay, _)| relay.is_public);
        all.filter(move |(relay, _)| relay.is_public || !has_public).map(|(_, (port, _))| port)
    }

    /// Since when all of them have been failing, or have not passed on what they accepted.
    pub(super) fn relay_outage(&self, component: Component) -> Option<u64> {
        let starts =
            self.relays_for_users(component).map(|it| Some(it.sessions.confirmed()?.since));
        let down = starts.reduce(|one, other| Some(one?.max(other?))).flatten();
        let stuck = self.exchanger.confirmed().filter(|streak| {
            // Otherwise the account's own database may be the cause.
            let has_worked = |it: &Database| it.has_worked_since(component, streak.since);
            component == Component::Receiving
                && !self.is_exchanger_rejecting
                && self.serving_users().all(has_worked)
        });
        down.into_iter().chain(stuck.map(|it| it.since)).min()
    }

    pub(super) fn check_relays(&mut self) {
        let (now, retry) = (self.now, self.options.retry);
        for at in 0..self.relays.len() {
            let (port, due) = &mut self.relays[at];
            port.sampler.take_if(|it| it.is_steady(now));
            let is_due = port.sampler.as_mut().map_or(*due <= now, |it| it.take_turn(now, true));
            if is_due {
                *due = now
                    + match port.sessions.streak {
                        // Frequent failed logins would get the console's address banned.
                        _ if port.confirmed_rejection().is_some() => 4 * self.options.interval,
                        Some(_) => retry,
                        None => 2 * retry,
                    };
                let sampled = port.sampler.as_ref().map(|_| self.options.relays[at].component);
                self.start(Subject::Relay(at), Components::default(), false).sampled = sampled;
            }
        }
    }

    pub(super) fn finish_relay(&mut self, at: usize, task: &Task, attempt: Attempt) {
        let (port, due) = &mut self.relays[at];
        if let Some(sampler) = port.sampler.as_mut().filter(|_| task.sampled.is_some()) {
            sampler.count(&attempt.outcome, attempt.finished);
        }
        port.is_silent = matches!(attempt.outcome, Outcome::Silent(_));
        match attempt.outcome {
            Outcome::Good => {
                (port.rejection, port.worked_at) = (None, Some(attempt.finished));
                let Some(streak) = port.sessions.succeed(attempt.finished) else { return };
                let new = || Sampler::after(&streak, 0, true, self.options.retry, self.now);
                port.sampler.get_or_insert_with(new);
                if streak.count >= 2 {
                    self.probe_all();
                }
            }
            Outcome::Rejected(cause) => {
                (port.sampler, port.worked_at) = (None, None);
                port.sessions.succeed(task.started);
                reject(&mut port.rejection, task.started, cause);
            }
            Outcome::Silent(cause) | Outcome::Unreachable(cause) | Outcome::Failed(cause) => {
                port.rejection = None;
                port.sessions.fail(task.started, task.heard, cause);
                *due = (task.started + self.options.retry).min(*due);
            }
        }
    }

    /// Without an account, a session does not show that logins work, so it counts only while reading does not fail.
    pub(super) fn update_sending(&mut self) {
        let failing_since = self.relay_outage(Component::Sending);
        let ports = self.relays_for_users(Component::Sending).filter(|it| it.is_open());
        let worked_at = ports.filter_map(|it| it.worked_at).max().filter(|at| !self.is_stale(*at));
        for database in self.databases.values_mut() {
            let is_proof =
                self.options.has_account || !database.views[Component::Reading].is_failing();
            let view = &mut database.views[Component::Sending];
            match (failing_since, self.vantage.blind_since, worked_at) {
                (Some(since), None, _) => view.fail(since, self.now),
                (Some(_), Some(since), _) => view.lapse(since),
                (None, _, Some(at)) if is_proof => view.succeed(at),
                (None, ..) => view.lapse(view.shown_at),
            }
        }
    }
}
