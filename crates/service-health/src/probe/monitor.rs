//! The results so far, and whether the console can trust them. Times are milliseconds of a steady clock.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use super::assess::View;
use super::intermittence::Sampler;
use super::schedule::{Running, Subject, Task};
use super::track::Track;
use super::vantage::Vantage;
use super::{Component, Components, Entrance, Relay};

/// A port is misconfigured once it has rejected probes that started so many milliseconds apart.
const REJECTED_FOR: u64 = 900;

/// What is probed, and how often. Durations are milliseconds, and none is 0.
#[derive(Debug, Clone)]
pub struct Options {
    /// The gateways and public addresses.
    pub entrances: Vec<Entrance>,
    /// The mail servers' ports.
    pub relays: Vec<Relay>,
    /// Between the probes of a healthy database.
    pub interval: u64,
    /// Between the probes of an entrance, or of a database that fails.
    pub retry: u64,
    /// How long the caller lets each step of a probe take.
    pub timeout: u64,
    /// How many probes of databases may run concurrently.
    pub concurrency: usize,
    /// Whether an ordinary account is tried through each entrance.
    pub has_account: bool,
    /// Between the messages that are sent to the mail exchanger, if there is one.
    pub exchanger_interval: Option<u64>,
}

/// A database, as the nodes report it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Target {
    /// Its id.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// The node on which it is mounted, if the console can reach that node.
    pub node: Option<String>,
    /// The number of its mailboxes. It is 0 only if the database is known to be empty.
    pub mailboxes: u64,
    /// A rehearsal's canary has no users. It is probed, but shows no fault and has no availability.
    pub is_canary: bool,
}

/// How one component of a probe ended. The text is the cause.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// Everything worked.
    Good,
    /// Not even the entrance's host responded, so the fault may lie in the console's own network.
    Silent(String),
    /// The entrance refused the connection, or did not offer a session on it.
    Unreachable(String),
    /// The entrance responded, but could not serve this mailbox.
    Failed(String),
    /// The entrance does not accept probes, for example because their password is wrong.
    Rejected(String),
}

/// An outcome with its time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attempt {
    /// How it ended.
    pub outcome: Outcome,
    /// When it ended.
    pub finished: u64,
}

/// Schedules probes and interprets their results.
#[derive(Debug)]
pub struct Monitor {
    pub(super) options: Options,
    pub(super) databases: BTreeMap<u64, Database>,
    /// In the order of the entrances.
    pub(super) gates: Vec<Gate>,
    /// In the order of the options, each with the time of its next probe.
    pub(super) relays: Vec<(Port, u64)>,
    pub(super) exchanger: Track,
    /// Its policy is against the console's messages, which says nothing about those of others.
    pub(super) is_exchanger_rejecting: bool,
    pub(super) exchanger_due: u64,
    pub(super) running: Vec<Running>,
    pub(super) serial: u64,
    /// Probes are due that have to wait for others to finish.
    pub(super) has_backlog: bool,
    /// The latest contact with a node or an entrance.
    pub(super) heard: u64,
    pub(super) is_cut_off: bool,
    pub(super) vantage: Vantage,
    /// The results of probes that started earlier are ignored.
    pub(super) trusted_from: u64,
    /// The time of the latest call of `advance`.
    pub(super) now: u64,
}

#[derive(Debug)]
pub(super) struct Database {
    pub name: String,
    pub mailboxes: u64,
    /// Where it is mounted, or last was.
    pub node: Option<String>,
    pub is_mounted: bool,
    pub is_canary: bool,
    /// When the latest probe started that users' entrances passed.
    pub proven: Components<Option<u64>>,
    /// When its next regular probe is due.
    pub due: u64,
    /// Counts its probes, so that they rotate through the entrances.
    pub turn: usize,
    /// In the order of the entrances.
    pub paths: Vec<Path>,
    pub views: Components<View>,
}

/// One database through one entrance.
#[derive(Debug, Clone, Default)]
pub(super) struct Path {
    pub tracks: Components<Track>,
    /// When the latest probe that was meant for this path started, and when an additional one is due.
    pub started: Option<u64>,
    pub due: Option<u64>,
}

/// What is known about an entrance, whatever the database.
#[derive(Debug, Clone, Default)]
pub(super) struct Gate {
    pub ports: Components<Port>,
    pub due: u64,
    pub account_due: u64,
    /// When a database on each node was last chosen to check this entrance.
    pub visited: BTreeMap<Option<String>, u64>,
}

/// One component of one entrance.
#[derive(Debug, Clone, Default)]
pub(super) struct Port {
    /// Whether it offers sessions.
    pub sessions: Track,
    /// Whether the latest failure in `sessions` was [`Outcome::Silent`].
    pub is_silent: bool,
    pub account: Track,
    /// When a probe of some database last succeeded.
    pub worked_at: Option<u64>,
    pub rejection: Option<Rejection>,
    pub account_rejection: Option<Rejection>,
    pub sampler: Option<Sampler>,
}

/// It lasts until a probe succeeds, because a server may delay further attempts until they time out.
#[derive(Debug, Clone)]
pub(super) struct Rejection {
    pub since: u64,
    pub latest: u64,
    pub cause: String,
}

impl Port {
    /// Whether probes of databases can learn something through it.
    pub fn is_open(&self) -> bool {
        self.sessions.confirmed().is_none() && self.confirmed_rejection().is_none()
    }

    /// A single rejection may only mean that a database was just created or removed.
    pub fn confirmed_rejection(&self) -> Option<&Rejection> {
        self.rejection.as_ref().filter(|it| it.latest >= it.since + REJECTED_FOR)
    }
}

pub(super) fn reject(rejection: &mut Option<Rejection>, started: u64, cause: String) {
    let since = rejection.as_ref().map_or(started, |it| it.since);
    let latest = rejection.as_ref().map_or(started, |it| it.latest.max(started));
    *rejection = Some(Rejection { since, latest, cause });
}

impl Monitor {
    /// Starts without databases and without results.
    pub fn new(options: Options, now: u64) -> Self {
        Self {
            databases: BTreeMap::new(),
            gates: vec![Gate::default(); options.entrances.len()],
            relays: vec![Default::default(); options.relays.len()],
            exchanger: Track::default(),
            is_exchanger_rejecting: false,
            exchanger_due: now,
            running: Vec::new(),
            serial: 0,
            has_backlog: false,
            heard: now,
            is_cut_off: false,
            vantage: Vantage::default(),
            trusted_from: now,
            now,
            options,
        }
    }

    /// Replaces the list of databases. One that has been mounted, unmounted or moved is probed immediately.
    pub fn set_targets(&mut self, targets: Vec<Target>) {
        let mut known = core::mem::take(&mut self.databases);
        for Target { id, name, node, mailboxes, is_canary } in targets {
            let same = known.remove(&id).filter(|it| it.name == name);
            let mut database = same.unwrap_or_else(|| Database {
                name,
                mailboxes: 0,
                node: node.clone(),
                is_mounted: node.is_some(),
                is_canary,
                proven: Components::default(),
                due: self.now,
                turn: id as usize,
                paths: vec![Path::default(); self.gates.len()],
                views: Components::from_fn(|_| View::unmeasured(self.now)),
            });
            if node.as_ref() != database.node.as_ref().filter(|_| database.is_mounted) {
                database.doubt(self.now);
                database.due = self.now;
            }
            database.is_mounted = node.is_some();
            database.node = node.or(database.node);
            database.mailboxes = mailboxes;
            self.databases.insert(id, database);
        }
        // Gateways reject the probes of a database that is gone, which must not hide their later failures.
        if !known.is_empty() {
            self.gates.iter_mut().flat_map(|it| &mut it.ports.0).for_each(|it| it.rejection = None);
        }
    }

    /// Probes every database, because the nodes have stopped reporting on them.
    pub fn doubt_all(&mut self) {
        self.databases.values_mut().for_each(|database| database.doubt(self.now));
        self.probe_all();
    }

    /// Notes that a node or an entrance responded at this time.
    pub fn hear(&mut self, at: u64) {
        self.heard = self.heard.max(at);
    }

    /// Moves the clock. Call it at least twice a second, and before every other method.
    ///
    /// A console that was frozen or cut off learns nothing from the probes that failed meanwhile.
    pub fn advance(&mut self, now: u64) {
        let before = core::mem::replace(&mut self.now, now);
        if now.saturating_sub(before) > (self.options.timeout / 2).max(2_000) {
            self.distrust(before);
            self.hear(now);
        }
        // Each entrance is asked once in `retry`, so a longer silence is not just a pause between probes.
        self.is_cut_off = now.saturating_sub(self.heard) > self.options.retry + 3_000;
        if self.is_cut_off {
            self.distrust(self.heard);
        }
    }

    pub(super) fn distrust(&mut self, since: u64) {
        self.trusted_from = self.now;
        self.exchanger = Track::default();
        let relays = self.relays.iter_mut().map(|(port, _)| port);
        for port in self.gates.iter_mut().flat_map(|gate| &mut gate.ports.0).chain(relays) {
            port.sampler = None;
            port.sessions = Track::default();
            port.account = Track::default();
            port.worked_at = None;
        }
        for database in self.databases.values_mut() {
            database.due = self.now;
            database.paths.fill(Path::default());
            database.views.0.iter_mut().for_each(|view| view.lapse(since));
        }
    }

    /// Takes the results of a task. A component without an attempt was not tried, or showed nothing.
    pub fn finish(&mut self, task: &Task, attempts: Components<Option<Attempt>>) {
        self.running.retain(|it| it.task.serial != task.serial);
        if task.started < self.trusted_from {
            return;
        }
        for (component, attempt) in Component::ALL.into_iter().zip(attempts.0) {
            let Some(attempt) = attempt else { continue };
            match (task.subject, task.via[component]) {
                (Subject::Exchanger, _) => self.finish_exchanger(task, attempt),
                (Subject::Relay(at), _) => self.finish_relay(at, task, attempt),
                (Subject::Account, Some(via)) => {
                    self.finish_account(via, component, task, attempt);
                }
                (Subject::Database(id), _) if !self.databases.contains_key(&id) => {}
                (Subject::Database(id), Some(via)) => {
                    self.finish_port(id, via, component, task, &attempt);
                    self.finish_path(id, via, component, task, attempt);
                }
                (_, None) => {}
            }
        }
    }

    fn finish_exchanger(&mut self, task: &Task, attempt: Attempt) {
        let Task { started, heard, .. } = *task;
        self.is_exchanger_rejecting = matches!(attempt.outcome, Outcome::Rejected(_));
        match attempt.outcome {
            Outcome::Good if self.exchanger.succeed(attempt.finished).is_some() => self.probe_all(),
            Outcome::Good => {}
            Outcome::Rejected(cause) => _ = self.exchanger.fail(started, heard, cause),
            Outcome::Silent(cause) | Outcome::Unreachable(cause) | Outcome::Failed(cause) => {
                self.exchanger.fail(started, heard, cause);
                self.exchanger_due = self.exchanger_due.min(self.now + 2 * self.options.retry);
            }
        }
    }

    fn finish_account(&mut self, via: usize, component: Component, task: &Task, attempt: Attempt) {
        let Task { started, heard, .. } = *task;
        let port = &mut self.gates[via].ports[component];
        let has_changed = match attempt.outcome {
            Outcome::Good => {
                port.account_rejection = None;
                port.account.succeed(attempt.finished).is_some()
            }
            Outcome::Failed(cause) if port.account_rejection.is_none() => {
                port.account.fail(started, heard, cause)
            }
            Outcome::Rejected(cause) => {
                reject(&mut port.account_rejection, started, cause);
                port.account = Track::default();
                false
            }
            // The probes of databases report an entrance that does not respond.
            Outcome::Failed(_) | Outcome::Silent(_) | Outcome::Unreachable(_) => false,
        };
        if has_changed {
            self.probe_all();
        }
    }

    fn finish_port(
        &mut self,
        id: u64,
        via: usize,
        component: Component,
        task: &Task,
        attempt: &Attempt,
    ) {
        let Task { started, heard, .. } = *task;
        let port = &mut self.gates[via].ports[component];
        let was_open = port.is_open();
        let is_sample = |it: &&mut Sampler| task.sampled == Some(component) && it.database == id;
        if let Some(sampler) = port.sampler.as_mut().filter(is_sample) {
            sampler.count(&attempt.outcome, attempt.finished);
        }
        match &attempt.outcome {
            Outcome::Good => {
                if let Some(streak) = port.sessions.succeed(attempt.finished) {
                    let new = || Sampler::after(&streak, id, true, self.options.retry, self.now);
                    port.sampler.get_or_insert_with(new);
                }
                port.worked_at = port.worked_at.max(Some(attempt.finished));
                port.rejection = None;
            }
            Outcome::Failed(_) => {
                port.sessions.succeed(started);
                if let Some(rejection) = &mut port.rejection {
                    rejection.latest = rejection.latest.max(started);
                }
            }
            Outcome::Silent(cause) | Outcome::Unreachable(cause) => {
                if port.sessions.streak.as_ref().is_none_or(|streak| streak.latest <= started) {
                    port.is_silent = matches!(attempt.outcome, Outcome::Silent(_));
                }
                port.sessions.fail(started, heard, cause.clone());
            }
            Outcome::Rejected(cause) => {
                port.sampler = None;
                port.sessions.succeed(started);
                reject(&mut port.rejection, started, cause.clone());
            }
        }
        if port.is_open() && !was_open {
            self.probe_after_opening(via, component);
        }
    }

    fn finish_path(
        &mut self,
        id: u64,
        via: usize,
        component: Component,
        task: &Task,
        attempt: Attempt,
    ) {
        let Task { started, heard, .. } = *task;
        let is_open = self.gates[via].ports[component].is_open();
        let is_for_users = self.is_for_users(via, component)
            && self.account_outage(via, component).is_none()
            && self.relay_outage(component).is_none();
        let Some(database) = self.databases.get_mut(&id) else { return };
        let track = &mut database.paths[via].tracks[component];
        match attempt.outcome {
            Outcome::Good => {
                let ended = track.succeed(attempt.finished);
                if is_for_users {
                    database.views[component].succeed(attempt.finished);
                    database.proven[component] = database.proven[component].max(Some(started));
                }
                if let Some(streak) = ended {
                    if !database.is_canary {
                        let new =
                            || Sampler::after(&streak, id, false, self.options.retry, self.now);
                        self.gates[via].ports[component].sampler.get_or_insert_with(new);
                    }
                    if component == Component::Receiving && !self.is_exchanger_rejecting {
                        self.exchanger.succeed(attempt.finished);
                    }
                    // The account may live in this database, so its failures no longer show anything.
                    for gate in &mut self.gates {
                        gate.ports[component].account.succeed(attempt.finished);
                    }
                    self.probe_after_recovery(id, via, component);
                }
            }
            Outcome::Failed(cause) if is_open => {
                if track.fail(started, heard, cause) {
                    self.probe_after_failure(id, via, component, started);
                }
                self.probe_again(id, via, component, started);
            }
            // Another entrance has to show whether the database works.
            _ if is_open => self.probe_everywhere(id),
            _ => {}
        }
    }

    /// The entrances that offer a component.
    pub(super) fn offering(&self, component: Component) -> impl Iterator<Item = usize> + Clone {
        (0..self.gates.len()).filter(move |via| self.options.entrances[*via].offers[component])
    }

    /// Those of them through which probes of databases can learn something.
    pub(super) fn open_entrances(&self, component: Component) -> Vec<usize> {
        self.offering(component).filter(|via| self.gates[*via].ports[component].is_open()).collect()
    }

    /// Whether users reach a component through this entrance. They use gateways only if no public address
    /// offers it.
    pub(super) fn is_for_users(&self, via: usize, component: Component) -> bool {
        let entrances = &self.options.entrances;
        entrances[via].is_public || !self.offering(component).any(|it| entrances[it].is_public)
    }
}

impl Database {
    /// Whether its latest probe through some entrance has failed.
    pub fn has_failed(&self, component: Component) -> bool {
        self.paths.iter().any(|path| path.tracks[component].streak.is_some())
    }

    pub fn has_worked_since(&self, component: Component, since: u64) -> bool {
        self.paths.iter().any(|path| path.tracks[component].good_at > Some(since))
    }

    /// Notes a sign of trouble. If the next probes fail, the interruption counts from here.
    pub fn doubt(&mut self, since: u64) {
        self.views.0.iter_mut().for_each(|view| view.doubt(since));
    }
}
