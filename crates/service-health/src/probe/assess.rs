//! The state that users see, and where a fault lies.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use super::backlog::Backlog;
use super::monitor::{Database, Monitor, Port};
use super::track::{CONTACT_MARGIN, Streak};
use super::{Component, Components, DatabaseReport, EntranceReport, Fault, Place, Report, State};
use crate::availability::Condition;

/// A condition that has held from a time of the steady clock until now. A new stretch may start in the past, and
/// then corrects the one before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Stretch {
    /// The condition.
    pub condition: Condition,
    /// Its start.
    pub since: u64,
}

/// One component of one database, as users see it.
#[derive(Debug, Clone, Copy)]
pub(super) struct View {
    stretch: Stretch,
    /// The latest evidence for the stretch.
    shown_at: u64,
    /// The first sign of trouble since the latest success.
    doubted: Option<u64>,
}

impl View {
    pub fn unmeasured(since: u64) -> Self {
        let stretch = Stretch { condition: Condition::Unmeasured, since };
        Self { stretch, shown_at: since, doubted: None }
    }

    pub fn is_good(&self) -> bool {
        self.stretch.condition == Condition::Good
    }

    pub fn is_failing(&self) -> bool {
        self.stretch.condition == Condition::Failing
    }

    pub fn is_doubted(&self) -> bool {
        self.doubted.is_some()
    }

    pub fn doubt(&mut self, since: u64) {
        if !self.is_good() || since >= self.shown_at {
            self.doubted.get_or_insert(since);
        }
    }

    pub fn succeed(&mut self, at: u64) {
        self.doubted.take_if(|since| *since <= at);
        if self.is_good() {
            self.shown_at = self.shown_at.max(at);
        } else if at > self.stretch.since {
            self.stretch = Stretch { condition: Condition::Good, since: at };
            self.shown_at = at;
        }
    }

    fn fail(&mut self, since: u64, now: u64) {
        if !self.is_failing() {
            let since = since.min(self.doubted.unwrap_or(since)).max(self.stretch.since);
            self.stretch = Stretch { condition: Condition::Failing, since };
        }
        self.shown_at = now;
    }

    /// Its next probe is overdue. If that fails, the interruption still counts from the first sign of trouble.
    fn expire(&mut self) {
        let doubted = self.doubted;
        self.lapse(self.shown_at);
        self.doubted = doubted;
    }

    /// Nothing is known from `since` on, or from an earlier sign of trouble that no probe has dispelled.
    pub fn lapse(&mut self, since: u64) {
        let doubted = self.doubted.take().filter(|_| self.is_good());
        if self.stretch.condition != Condition::Unmeasured {
            *self = Self::unmeasured(since.min(doubted.unwrap_or(since)).max(self.stretch.since));
        }
    }
}

/// Collects failures by their place.
struct Faults<F> {
    found: BTreeMap<Place, Fault>,
    unix: F,
}

impl<F: Fn(u64) -> u64> Faults<F> {
    fn add(&mut self, place: Place, component: Component, since: u64, cause: &str) -> &mut Fault {
        let since = (self.unix)(since);
        let fault = self.found.entry(place).or_insert_with_key(|place| Fault {
            place: place.clone(),
            components: Vec::new(),
            databases: Vec::new(),
            since,
            cause: cause.into(),
        });
        fault.since = fault.since.min(since);
        if let Err(at) = fault.components.binary_search(&component) {
            fault.components.insert(at, component);
        }
        fault
    }

    fn add_of(&mut self, database: &Database, place: Place, component: Component, streak: &Streak) {
        let databases = &mut self.add(place, component, streak.since, &streak.cause).databases;
        if let Err(at) = databases.binary_search(&database.name) {
            databases.insert(at, database.name.clone());
        }
    }
}

impl Monitor {
    /// Draws the conclusions from the results so far. `unix` turns a time of the steady clock into Unix seconds.
    pub fn report(&mut self, unix: impl Fn(u64) -> u64) -> Report {
        self.follow_vantage();
        Component::ALL.into_iter().for_each(|component| self.update_views(component));
        let state = |view: &View| match view.stretch.condition {
            Condition::Good => State::Good,
            Condition::Failing => State::Failing { since: unix(view.stretch.since) },
            Condition::Unmeasured => State::Unmeasured,
        };
        let database = |(id, it): (&u64, &Database)| DatabaseReport {
            id: *id,
            name: it.name.clone(),
            mailboxes: it.mailboxes,
            node: it.node.clone(),
            states: Components::from_fn(|component| state(&it.views[component])),
            success_age_ms: it.proven[Component::Receiving]
                .min(it.proven[Component::Reading])
                .map(|started| self.now.saturating_sub(started)),
        };
        let mut databases: Vec<_> =
            self.databases.iter().filter(|it| !it.1.is_canary).map(database).collect();
        databases.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let entrance = |via: usize| EntranceReport {
            entrance: self.options.entrances[via].clone(),
            states: Components::from_fn(|component| self.entrance_state(via, component, &unix)),
        };
        Report {
            at: unix(self.now),
            is_cut_off: self.is_cut_off || self.vantage.blind_since.is_some(),
            offered: Components::from_fn(|component| self.offering(component).next().is_some()),
            databases,
            canaries: self.databases.iter().filter(|it| it.1.is_canary).map(database).collect(),
            entrances: (0..self.gates.len()).map(entrance).collect(),
            faults: self.faults(&unix),
        }
    }

    /// The stretch of each database and component at the time of the latest report.
    pub fn stretches(&self) -> impl Iterator<Item = (&str, Component, Stretch)> {
        self.serving_users().flat_map(|database| {
            let name = database.name.as_str();
            database.views.iter().map(move |(component, view)| (name, component, view.stretch))
        })
    }

    pub(super) fn serving_users(&self) -> impl Iterator<Item = &Database> {
        self.databases.values().filter(|it| !it.is_canary)
    }

    /// Evidence that is older than this shows nothing about the present.
    fn is_stale(&self, at: u64) -> bool {
        self.now.saturating_sub(at) > 2 * self.options.interval + self.options.timeout
    }

    fn update_views(&mut self, component: Component) {
        // The ports that are down for every database, those through which databases are probed, and the rest.
        let mut closed = Vec::new();
        let mut open = Vec::new();
        let mut has_unknown = false;
        for via in self.offering(component).filter(|via| self.is_for_users(*via, component)) {
            let port = &self.gates[via].ports[component];
            match port.sessions.confirmed().or_else(|| self.account_outage(via, component)) {
                Some(streak) => closed.push(streak.since),
                None if port.is_open() => open.push(via),
                None => has_unknown = true,
            }
        }
        let closed_since = closed.into_iter().max();
        let backlog = Backlog::of(self, component);
        let judge = |database| {
            let since = if open.is_empty() {
                closed_since.filter(|_| !has_unknown)
            } else {
                let last = self.failure_through(database, component, &open);
                let last = last.or_else(|| backlog.presumed(database));
                last.map(|streak| streak.since.max(closed_since.unwrap_or(0)))
            };
            (since, self.is_stale(database.views[component].shown_at))
        };
        let judged: Vec<_> = self.databases.values().map(judge).collect();
        for (database, (failing_since, is_stale)) in self.databases.values_mut().zip(judged) {
            let view = &mut database.views[component];
            match (failing_since, self.vantage.blind_since) {
                (Some(since), None) => view.fail(since, self.now),
                (Some(_), Some(since)) => view.lapse(since),
                (None, Some(since)) if view.is_failing() => view.lapse(since),
                _ if open.is_empty() => view.lapse(view.shown_at),
                _ if is_stale => view.expire(),
                _ => {}
            }
        }
    }

    /// If a database has failed through all these entrances since it last worked through one of them, and at least
    /// twice in all: the streak that started last.
    pub(super) fn failure_through<'a>(
        &self,
        database: &'a Database,
        component: Component,
        entrances: &[usize],
    ) -> Option<&'a Streak> {
        let tracks = entrances.iter().map(|via| &database.paths[*via].tracks[component]);
        let good_at = tracks.clone().filter_map(|track| track.good_at).max();
        let streaks = tracks.map(|it| it.streak.as_deref().filter(|it| Some(it.latest) >= good_at));
        let streaks: Vec<&Streak> = streaks.collect::<Option<_>>()?;
        // Failures from before the latest success confirm nothing.
        let fresh = |it: &&Streak| if Some(it.since) >= good_at { it.count.min(2) } else { 1 };
        let count: u32 = streaks.iter().map(fresh).sum();
        let last = streaks.into_iter().max_by_key(|streak| streak.since)?;
        (count >= 2 && self.heard > last.since + CONTACT_MARGIN).then_some(last)
    }

    /// The failures of the ordinary account, if every database has worked since they started. Its own database is
    /// then not the cause, so the directory or the authentication is down for all users of this entrance.
    pub(super) fn account_outage(&self, via: usize, component: Component) -> Option<&Streak> {
        let streak = self.gates[via].ports[component].account.confirmed()?;
        let has_worked = |database: &Database| {
            database.paths.iter().any(|path| path.tracks[component].good_at > Some(streak.since))
        };
        self.serving_users().all(has_worked).then_some(streak)
    }

    fn entrance_state(&self, via: usize, component: Component, unix: impl Fn(u64) -> u64) -> State {
        let port = &self.gates[via].ports[component];
        let paths = self.serving_users().map(|it| &it.paths[via].tracks[component]);
        let tracks = paths.filter(|_| port.is_open()).chain([&port.sessions, &port.account]);
        let works = port.is_open() && port.worked_at.is_some_and(|at| !self.is_stale(at));
        match tracks.filter_map(|track| Some(track.confirmed()?.since)).min() {
            Some(since) => State::Failing { since: unix(since) },
            None if works => State::Good,
            None => State::Unmeasured,
        }
    }

    fn faults(&self, unix: impl Fn(u64) -> u64) -> Vec<Fault> {
        let mut faults = Faults { found: BTreeMap::new(), unix };
        for (entrance, gate) in self.options.entrances.iter().zip(&self.gates) {
            let name = || entrance.name.clone();
            for (component, port) in gate.ports.iter() {
                let Port { sessions, account, account_rejection, .. } = port;
                if let Some(streak) = sessions.confirmed() {
                    faults.add(Place::Entrance(name()), component, streak.since, &streak.cause);
                    continue;
                }
                // A database that fails may be the account's own, or may share its fault with the directory.
                let is_explained = || self.serving_users().any(|it| it.has_failed(component));
                if let Some(streak) = account.confirmed().filter(|_| !is_explained()) {
                    faults.add(Place::Account(name()), component, streak.since, &streak.cause);
                }
                for it in port.confirmed_rejection().into_iter().chain(account_rejection) {
                    faults.add(Place::Configuration(name()), component, it.since, &it.cause);
                }
            }
        }
        if let Some(streak) = self.exchanger.confirmed() {
            faults.add(Place::Exchanger, Component::Receiving, streak.since, &streak.cause);
        }
        self.locate_databases(&mut faults);
        faults.found.into_values().collect()
    }

    fn locate_databases(&self, faults: &mut Faults<impl Fn(u64) -> u64>) {
        let open = Components::from_fn(|component| self.open_entrances(component));
        let backlogs = Components::from_fn(|component| Backlog::of(self, component));
        let failure = |database, component: Component| {
            let own = self.failure_through(database, component, &open[component]);
            own.or_else(|| backlogs[component].presumed(database))
        };
        let is_down =
            |database| Component::ESSENTIAL.into_iter().any(|it| failure(database, it).is_some());
        let mounted = self.serving_users().filter(|it| it.is_mounted);
        let serving: BTreeSet<_> = mounted.filter(|it| !is_down(*it)).map(|it| &it.node).collect();
        for database in self.serving_users() {
            let node = database.node.as_ref();
            let lost_node =
                node.filter(|_| database.is_mounted && !serving.contains(&database.node));
            for (component, open) in open.iter() {
                if let Some(streak) = failure(database, component) {
                    let place = match lost_node {
                        Some(node) => Place::Node(node.clone()),
                        None => Place::Database(database.name.clone()),
                    };
                    faults.add_of(database, place, component, streak);
                    continue;
                }
                for via in open {
                    if let Some(streak) = database.paths[*via].tracks[component].confirmed() {
                        let entrance = self.options.entrances[*via].name.clone();
                        let place = Place::Path { entrance, node: node.cloned() };
                        faults.add_of(database, place, component, streak);
                    }
                }
            }
        }
    }
}
