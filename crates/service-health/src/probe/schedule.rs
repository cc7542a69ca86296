//! Which probe is due.

use alloc::vec::Vec;

use super::monitor::{Database, Monitor, Path};
use super::{Component, Components};

/// A probe mailbox holds few messages, and several consoles share it.
const RUNNING_OF_A_DATABASE: usize = 8;

/// What a probe tries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Subject {
    /// The probe mailbox of the database with this id.
    Database(u64),
    /// The ordinary account.
    Account,
    /// A message to the ordinary account through the mail exchanger. Its result counts as receiving.
    Exchanger,
    /// A session with the relay at this position of the options.
    Relay(usize),
}

/// A probe to run. Its results go to [`Monitor::finish`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Task {
    /// What it tries.
    pub subject: Subject,
    /// The position of the entrance for each component that it tries.
    pub via: Components<Option<usize>>,
    /// When it was handed out.
    pub started: u64,
    /// The console's latest contact with anything at that time.
    pub(super) heard: u64,
    pub(super) serial: u64,
    /// The component for which it is a sample.
    pub sampled: Option<Component>,
}

#[derive(Debug)]
pub(super) struct Running {
    pub task: Task,
    /// Whether further probes are started if this one is slow.
    is_watched: bool,
}

impl Path {
    /// Asks for a probe, no sooner than `spacing` after the last one.
    fn request(&mut self, at: u64, spacing: u64) {
        let at = at.max(self.started.map_or(0, |started| started + spacing));
        self.due = Some(self.due.map_or(at, |due| due.min(at)));
    }
}

/// Which probes go first when there are more than may run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Urgency {
    /// The database has failed, which is not confirmed yet.
    Confirmation,
    Routine,
    /// The database is known to fail. These leave a quarter of the places to the others.
    Repetition,
}

impl Database {
    fn urgency(&self) -> Urgency {
        let is_suspect = |it: Component| self.views[it].is_doubted() && self.has_failed(it);
        if Component::ESSENTIAL.into_iter().any(|it| self.views[it].is_failing()) {
            Urgency::Repetition
        } else if Component::ALL.into_iter().any(is_suspect) {
            Urgency::Confirmation
        } else {
            Urgency::Routine
        }
    }
}

/// Spreads IDs evenly, so that neighbours, which may share a disk, are not probed together.
fn scatter(id: u64) -> u64 {
    id.wrapping_mul(0x9E37_79B9_7F4A_7C15) >> 32
}

impl Monitor {
    /// The probes to start now.
    pub fn due(&mut self) -> Vec<Task> {
        let before = self.running.len();
        self.check_entrances();
        if !self.is_cut_off {
            self.follow_slow_probes();
            self.check_databases();
            self.take_samples();
            self.check_relays();
            self.check_account();
            self.check_exchanger();
        }
        self.running[before..].iter().map(|it| it.task.clone()).collect()
    }

    /// A probe that takes this long is followed by others, so that a timeout is confirmed soon after it occurs.
    fn slow(&self) -> u64 {
        self.options.retry * 2 / 5
    }

    pub(super) fn start(
        &mut self,
        subject: Subject,
        via: Components<Option<usize>>,
        is_watched: bool,
    ) -> &mut Task {
        self.serial += 1;
        let Self { now: started, heard, serial, .. } = *self;
        let task = Task { subject, via, started, heard, serial, sampled: None };
        self.running.push(Running { task, is_watched });
        &mut self.running.last_mut().expect("it was just added").task
    }

    /// Samples ignore the limit on concurrency and whether the port is open, because either would bias them.
    fn take_samples(&mut self) {
        let now = self.now;
        for via in 0..self.gates.len() {
            for component in Component::ALL {
                let is_counted =
                    component != Component::Emergency && self.is_for_users(via, component);
                let sampler = &mut self.gates[via].ports[component].sampler;
                sampler
                    .take_if(|it| it.is_steady(now) || !self.databases.contains_key(&it.database));
                let Some(id) = sampler
                    .as_mut()
                    .and_then(|it| it.take_turn(now, is_counted).then_some(it.database))
                else {
                    continue;
                };
                let mut ways = Components::from_fn(|it| (it == component).then_some(via));
                if component == Component::Receiving {
                    ways[Component::Reading] =
                        self.rotate(Component::Reading, self.serial as usize);
                }
                self.start(Subject::Database(id), ways, false).sampled = Some(component);
            }
        }
    }

    /// These probes ignore the limit on concurrency, so that hanging databases hide no dead gateway. They visit
    /// the nodes in turn, which finds an entrance that cannot reach one of them.
    fn check_entrances(&mut self) {
        let now = self.now;
        for via in 0..self.gates.len() {
            let gate = &mut self.gates[via];
            if gate.due > now {
                continue;
            }
            let age =
                |(_, it): &(&u64, &Database)| (gate.visited.get(&it.node), it.paths[via].started);
            let Some((&id, database)) = self.databases.iter().min_by_key(age) else { return };
            gate.visited.insert(database.node.clone(), now);
            gate.due = now + self.options.retry;
            let mut tried = self.options.entrances[via].offers;
            for component in Component::ALL {
                // Frequent failed logins would get the console's address banned.
                let port = &mut gate.ports[component];
                let is_rejected = port.confirmed_rejection().is_some();
                match port.rejection.as_mut().filter(|_| is_rejected) {
                    Some(it) if now < it.latest + self.options.interval => tried[component] = false,
                    Some(it) => it.latest = now,
                    None => {}
                }
            }
            self.start_path(id, via, tried, true);
        }
    }

    fn follow_slow_probes(&mut self) {
        for at in 0..self.running.len() {
            let is_slow = self.now >= self.running[at].task.started + self.slow();
            let running = &mut self.running[at];
            if is_slow
                && core::mem::take(&mut running.is_watched)
                && let Subject::Database(id) = running.task.subject
            {
                let task = running.task.clone();
                // A port that is known to hang says nothing about the database.
                let is_open = |(component, via): (_, &Option<usize>)| {
                    via.is_none_or(|via| self.gates[via].ports[component].is_open())
                };
                if task.via.iter().all(is_open) {
                    self.probe_everywhere(id);
                }
            }
        }
    }

    fn check_databases(&mut self) {
        let mut waiting = Vec::new();
        for (&id, database) in &self.databases {
            let paths = database.paths.iter().enumerate();
            let paths = paths.filter_map(|(via, path)| Some((path.due?, Some(via))));
            for (due, via) in paths.chain([(database.due, None)]).filter(|it| it.0 <= self.now) {
                waiting.push((database.urgency(), due, scatter(id), id, via));
            }
        }
        waiting.sort_unstable();
        self.has_backlog = false;
        for (urgency, _, _, id, via) in waiting {
            let reserved =
                if urgency == Urgency::Repetition { self.options.concurrency / 4 } else { 0 };
            if self.running.len() + reserved >= self.options.concurrency {
                self.has_backlog = true;
                return;
            }
            let ordinary = self.running.iter().filter(|it| it.task.sampled.is_none());
            let same = ordinary.filter(|it| it.task.subject == Subject::Database(id));
            if same.count() >= RUNNING_OF_A_DATABASE {
                continue;
            }
            match via {
                Some(via) => self.start_path(id, via, self.open_ports(via), false),
                None => self.start_regular(id),
            }
        }
    }

    fn open_ports(&self, via: usize) -> Components<bool> {
        let offers = self.options.entrances[via].offers;
        Components::from_fn(|it| offers[it] && self.gates[via].ports[it].is_open())
    }

    /// The open entrance whose turn it is, among those that users take.
    fn rotate(&self, component: Component, turn: usize) -> Option<usize> {
        let mut open = self.offering(component).filter(|via| {
            self.is_for_users(*via, component) && self.gates[*via].ports[component].is_open()
        });
        open.nth(turn.checked_rem(open.clone().count())?)
    }

    fn start_regular(&mut self, id: u64) {
        let interval = self.options.interval;
        let Some(database) = self.databases.get_mut(&id) else { return };
        // Each database has its own place in the interval, so that the probes do not come in bursts.
        let phase = scatter(id) % interval;
        database.due = self.now + interval - (self.now + phase) % interval;
        if !database.is_mounted || database.is_canary {
            database.due = database.due.min(self.now + self.options.retry);
        }
        database.turn = database.turn.wrapping_add(1);
        let turn = database.turn;
        let via = Components::from_fn(|component| self.rotate(component, turn));
        if via != Components::default() {
            self.start(Subject::Database(id), via, true);
        }
    }

    /// Probes a database through the given ports of one entrance. Other entrances complete the round trip.
    fn start_path(&mut self, id: u64, via: usize, tried: Components<bool>, is_watched: bool) {
        let Some(database) = self.databases.get_mut(&id) else { return };
        database.paths[via].due = None;
        if tried == Components::default() {
            return;
        }
        database.paths[via].started = Some(self.now);
        let turn = self.serial as usize;
        let via = Components::from_fn(|component| match component {
            _ if tried[component] => Some(via),
            Component::Emergency => None,
            _ => self.rotate(component, turn),
        });
        self.start(Subject::Database(id), via, is_watched);
    }

    fn check_account(&mut self) {
        for via in 0..self.gates.len() {
            if !self.options.has_account || self.gates[via].account_due > self.now {
                continue;
            }
            self.gates[via].account_due = self.now + 2 * self.options.retry;
            let pause = 4 * self.options.interval;
            let ports = &self.gates[via].ports;
            let is_tried = |component: Component| {
                let port = &ports[component];
                component != Component::Emergency
                    && self.options.entrances[via].offers[component]
                    && port.sessions.confirmed().is_none()
                    && port
                        .account_rejection
                        .as_ref()
                        .is_none_or(|it| self.now >= it.latest + pause)
            };
            let via = Components::from_fn(|component| is_tried(component).then_some(via));
            if via != Components::default() {
                self.start(Subject::Account, via, false);
            }
        }
    }

    fn check_exchanger(&mut self) {
        let Some(interval) = self.options.exchanger_interval else { return };
        if self.exchanger_due <= self.now
            && self.running.iter().all(|it| it.task.subject != Subject::Exchanger)
            && let Some(reader) = self.rotate(Component::Reading, self.serial as usize)
        {
            self.exchanger_due = self.now + interval;
            self.start(Subject::Exchanger, Components([None, Some(reader), None, None]), false);
        }
    }

    pub(super) fn probe_all(&mut self) {
        for database in self.databases.values_mut() {
            database.due = database.due.min(self.now);
        }
    }

    /// Failures through a port were not repeated while it was closed.
    pub(super) fn probe_after_opening(&mut self, via: usize, component: Component) {
        self.probe_all();
        let paths = self.databases.values_mut().map(|database| &mut database.paths[via]);
        for path in paths.filter(|path| path.tracks[component].streak.is_some()) {
            path.request(self.now, 0);
        }
    }

    pub(super) fn probe_everywhere(&mut self, id: u64) {
        let spacing = self.slow();
        for path in self.databases.get_mut(&id).into_iter().flat_map(|it| &mut it.paths) {
            path.request(self.now, spacing);
        }
    }

    /// Repeats a failed probe: soon, unless the failure is confirmed and users can still send and read.
    pub(super) fn probe_again(&mut self, id: u64, via: usize, component: Component, started: u64) {
        let Some(database) = self.databases.get_mut(&id) else { return };
        let is_urgent = database.paths[via].tracks[component].confirmed().is_none()
            || (component != Component::Emergency && !database.views[component].is_good());
        let pause = if is_urgent { self.options.retry } else { self.options.interval };
        database.paths[via].request(started + pause, 0);
    }

    /// The other entrances, and the other databases of the same node, show where a new fault lies.
    pub(super) fn probe_after_failure(
        &mut self,
        id: u64,
        via: usize,
        component: Component,
        started: u64,
    ) {
        self.probe_everywhere(id);
        let spacing = self.slow();
        let now = self.now;
        for database in self.on_the_node_of(id) {
            database.views[component].doubt(started);
            let path = &mut database.paths[via];
            if path.started.is_none_or(|it| it < started) {
                path.request(now, spacing);
            }
        }
    }

    /// Whatever failed together probably recovers together.
    pub(super) fn probe_after_recovery(&mut self, id: u64, via: usize, component: Component) {
        let spacing = self.slow();
        let now = self.now;
        for database in self.on_the_node_of(id) {
            if database.paths[via].tracks[component].streak.is_some() {
                database.paths[via].request(now, spacing);
            }
        }
        self.probe_everywhere(id);
    }

    fn on_the_node_of(&mut self, id: u64) -> impl Iterator<Item = &mut Database> {
        let node = self.databases.get(&id).and_then(|it| it.node.clone());
        self.databases.values_mut().filter(move |it| it.node == node)
    }
}
