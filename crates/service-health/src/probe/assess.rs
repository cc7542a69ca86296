//! The state that users see, and where a fault lies.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use super::backlog::Backlog;
use super::intermittence::Episode;
use super::monitor::{Database, Monitor, Port};
use super::track::{CONTACT_MARGIN, Streak};
use super::{
    Component, Components, DatabaseReport, EntranceReport, Fault, Place, Relay, Report, State,
};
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
    pub shown_at: u64,
    /// It precedes the stretch.
    episode: Option<Episode>,
    /// When a port last had an episode that made no difference to users. No episode reaches back beyond that.
    unaffected_at: u64,
    /// The first sign of trouble since the latest success.
    doubted: Option<u64>,
}

impl View {
    pub fn unmeasured(since: u64) -> Self {
        let stretch = Stretch { condition: Condition::Unmeasured, since };
        Self { stretch, shown_at: since, episode: None, unaffected_at: 0, doubted: None }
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

    pub fn fail(&mut self, since: u64, now: u64) {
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

    /// Returns whether the port's failures are intermittent. They are then one fault, however they show at the moment.
    fn add_intermittent(
        &mut self,
        name: String,
        component: Component,
        port: &Port,
        now: u64,
    ) -> bool {
        let found = port.episode(now).filter(|it| it.is_current).zip(port.sampler.as_ref());
        let place = Place::Intermittent(name);
        found
            .map(|(episode, sampler)| self.add(place, component, episode.since, &sampler.cause))
            .is_some()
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
        for component in Component::ALL {
            match component {
                Component::Sending => self.update_sending(),
                _ => self.update_views(component),
            }
            self.update_episodes(component);
        }
        let current = |view: &View| view.episode.filter(|it| it.is_current);
        let state = |view: &View| match (current(view), view.stretch.condition) {
            (Some(episode), _) => State::Failing { since: unix(episode.since) },
            (None, Condition::Good) => State::Good,
            (None, Condition::Unmeasured) => State::Unmeasured,
            (None, _) => State::Failing { since: unix(view.stretch.since) },
        };
        let database = |(id, it): (&u64, &Database)| DatabaseReport {
            id: *id,
            name: it.name.clone(),
            mailboxes: it.mailboxes,
            node: it.node.clone(),
            states: Components::from_fn(|component| state(&it.views[component])),
            intermittent: Components::from_fn(|component| {
                Some(current(&it.views[component])?.percent)
            }),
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
            sessions: self.sessions_state(via, &unix),
        };
        Report {
            at: unix(self.now),
            is_cut_off: self.is_cut_off || self.vantage.blind_since.is_some(),
            offered: Components::from_fn(|component| {
                self.offering(component).next().is_some()
                    || self.relays_for_users(component).next().is_some()
            }),
            databases,
            canaries: self.databases.iter().filter(|it| it.1.is_canary).map(database).collect(),
            entrances: (0..self.gates.len()).map(entrance).collect(),
            faults: self.faults(&unix),
        }
    }

    /// The stretches of each database and component at the time of the latest report, the earlier one first.
    pub fn stretches(&self) -> impl Iterator<Item = (&str, Component, Stretch)> {
        self.serving_users().flat_map(|database| {
            let name = database.name.as_str();
            database.views.iter().flat_map(move |(component, view)| {
                let episode = view.episode.map(|Episode { since, percent, .. }| Stretch {
                    condition: Condition::Intermittent(percent),
                    since,
                });
                episode.into_iter().chain([view.stretch]).map(move |it| (name, component, it))
            })
        })
    }

    pub(super) fn serving_users(&self) -> impl Iterator<Item = &Database> {
        self.databases.values().filter(|it| !it.is_canary)
    }

    /// Evidence that is older than this shows nothing about the present.
    pub(super) fn is_stale(&self, at: u64) -> bool {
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
        let relay_outage = self.relay_outage(component);
        let judge = |database| {
            let since = if open.is_empty() {
                closed_since.filter(|_| !has_unknown)
            } else {
                let last = self.failure_through(database, component, &open);
                let last = last.or_else(|| backlog.presumed(database));
                last.map(|streak| streak.since.max(closed_since.unwrap_or(0)))
            };
            let since = since.into_iter().chain(relay_outage).min();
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

    /// An episode makes no difference to users while another port works, or while their database is down anyway. It
    /// counts again once an attempt through its port succeeds.
    fn update_episodes(&mut self, component: Component) {
        let judge = |database: &Database| {
            let view = &database.views[component];
            let episode = self.episode_of(database, component).filter(|it| {
                it.until > view.unaffected_at && !self.has_outage(database, component)
            });
            (episode, episode.is_none() && self.has_episode(database, component))
        };
        let judged: Vec<_> = self.databases.values().map(judge).collect();
        for (database, (episode, is_unaffected)) in self.databases.values_mut().zip(judged) {
            let view = &mut database.views[component];
            if is_unaffected {
                view.unaffected_at = self.now;
            }
            // An interruption that is older than an episode is not made milder by it.
            let is_older = |it: &Episode| view.is_failing() && view.stretch.since < it.since;
            let episode = episode.filter(|it| !is_older(it) && self.vantage.blind_since.is_none());
            view.episode =
                episode.map(|it| Episode { since: it.since.max(view.unaffected_at), ..it });
            view.stretch.since = view.stretch.since.max(episode.map_or(0, |it| it.until));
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
        let has_worked = |it: &Database| it.has_worked_since(component, streak.since);
        self.serving_users().all(has_worked).then_some(streak)
    }

    fn sessions_state(&self, via: usize, unix: impl Fn(u64) -> u64) -> State {
        let offered =
            Component::ESSENTIAL.into_iter().filter(|it| self.options.entrances[via].offers[*it]);
        let mut ports = offered.map(|it| &self.gates[via].ports[it]);
        let down = |port: &Port| {
            Some(port.sessions.confirmed().filter(|_| port.episode(self.now).is_none())?.since)
        };
        match ports.clone().map(down).min().flatten() {
            Some(since) if self.vantage.blind_since.is_none() => {
                State::Failing { since: unix(since) }
            }
            None if ports.any(|it| it.sessions.good_at.is_some()) => State::Good,
            _ => State::Unmeasured,
        }
    }

    fn entrance_state(&self, via: usize, component: Component, unix: impl Fn(u64) -> u64) -> State {
        let name = &self.options.entrances[via].name;
        let relay =
            self.options.relays.iter().position(|it| it.name == *name && it.component == component);
        let port = match relay {
            Some(at) if component == Component::Sending => &self.relays[at].0,
            _ => &self.gates[via].ports[component],
        };
        if let Some(episode) = port.episode(self.now).filter(|it| it.is_current) {
            return State::Failing { since: unix(episode.since) };
        }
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
                if faults.add_intermittent(name(), component, port, self.now) {
                    continue;
                }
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
        for (Relay { name, component, .. }, (port, _)) in
            self.options.relays.iter().zip(&self.relays)
        {
            if faults.add_intermittent(name.clone(), *component, port, self.now) {
                continue;
            }
            if let Some(streak) = port.sessions.confirmed() {
                let place =
                    if name.is_empty() { Place::Exchanger } else { Place::Relay(name.clone()) };
                faults.add(place, *component, streak.since, &streak.cause);
            } else if let Some(it) = port.confirmed_rejection() {
                faults.add(Place::Configuration(name.clone()), *component, it.since, &it.cause);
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
                let comes_and_goes = |via: &usize| {
                    self.episode_through(database, *via, component).is_some_and(|it| it.is_current)
                };
                if let Some(streak) = failure(database, component)
                    && (!open.iter().any(comes_and_goes) || self.has_outage(database, component))
                {
                    let place = match lost_node {
                        Some(node) => Place::Node(node.clone()),
                        None => Place::Database(database.name.clone()),
                    };
                    faults.add_of(database, place, component, streak);
                    continue;
                }
                for via in open.iter().filter(|via| !comes_and_goes(via)) {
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
