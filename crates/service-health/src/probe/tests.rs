//! The monitor with its default timing, in a simulated world.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use alloc::{format, vec};
use core::cell::Cell;
use core::ops::Range;

use super::*;
use crate::availability::{Availability, Condition, Record, Recorder};

const TICK: u64 = 500;
const TIMEOUT: u64 = 10_000;
/// Stands for a relay where a fault asks for the entrance.
const RELAY: usize = 9;
const WALL: u64 = 1_800_000_000;

/// What an entrance does with a probe. A fault takes the given time to show.
type Fault = Option<(Outcome, u64)>;

struct World {
    monitor: Monitor,
    targets: Vec<Target>,
    now: u64,
    nodes_respond: bool,
    running: Vec<(u64, Task, Components<Option<Attempt>>)>,
    started: usize,
    record: Record,
    recorder: Recorder,
    report: Report,
}

fn hangs() -> Fault {
    Some((Outcome::Failed("timeout".into()), TIMEOUT))
}

fn healthy(_: Subject, _: usize, _: Component) -> Fault {
    None
}

/// The odd databases are on the node n1.
fn is_on_n1(subject: Subject) -> bool {
    matches!(subject, Subject::Database(id) if id % 2 == 1)
}

impl World {
    /// Two gateways, and optionally a public address for reading, after two healthy minutes and `phase`.
    fn new(databases: u64, has_public: bool, phase: u64) -> Self {
        let entrance = |name: &str, is_public: bool| Entrance {
            name: name.into(),
            site: None,
            is_public,
            offers: Components([!is_public, true, false, !is_public]),
        };
        let mut entrances = vec![entrance("g0", false), entrance("g1", false)];
        entrances.extend(has_public.then(|| entrance("public", true)));
        let relay = |component| Relay { name: "mail".into(), component, is_public: true };
        let options = Options {
            entrances,
            relays: [Component::Receiving, Component::Sending].map(relay).into(),
            interval: 30_000,
            retry: 5_000,
            timeout: TIMEOUT,
            concurrency: 40,
            has_account: true,
            exchanger_interval: None,
        };
        let target = |id| Target {
            id,
            name: format!("DB{id}"),
            node: Some(format!("n{}", id % 2)),
            mailboxes: 1,
            is_canary: false,
        };
        let mut world = Self {
            monitor: Monitor::new(options, 0),
            targets: (1..=databases).map(target).collect(),
            now: 0,
            nodes_respond: true,
            running: Vec::new(),
            started: 0,
            record: Record::default(),
            recorder: Recorder::new(0, WALL * 1_000),
            report: Report::default(),
        };
        world.monitor.set_targets(world.targets.clone());
        world.run(120 + phase, healthy);
        assert!(world.is_good());
        world
    }

    fn tick(&mut self, fault: &impl Fn(Subject, usize, Component) -> Fault) {
        self.now += TICK;
        if self.nodes_respond {
            self.monitor.hear(self.now);
        }
        self.monitor.advance(self.now);
        for (_, task, attempts) in self.running.extract_if(.., |it| it.0 <= self.now) {
            self.monitor.finish(&task, attempts);
        }
        for task in self.monitor.due() {
            let attempts = Components::from_fn(|component| {
                let via = match task.subject {
                    Subject::Relay(at) => {
                        (self.monitor.options.relays[at].component == component).then_some(RELAY)?
                    }
                    _ => task.via[component]?,
                };
                let (outcome, took) =
                    fault(task.subject, via, component).unwrap_or((Outcome::Good, 100));
                if !matches!(outcome, Outcome::Silent(_) | Outcome::Unreachable(_)) {
                    self.monitor.hear(self.now);
                }
                Some(Attempt { outcome, finished: self.now + took })
            });
            let end = attempts.0.iter().flatten().map(|it| it.finished).max().unwrap();
            self.running.push((end, task, attempts));
            self.started +=
                usize::from(!matches!(self.running.last().unwrap().1.subject, Subject::Relay(_)));
        }
        assert!(self.running.iter().filter(|it| it.1.sampled.is_none()).count() <= 40 + 3 * 5 + 4);
        if self.now.is_multiple_of(1_000) {
            self.report = self.monitor.report(|time| self.recorder.unix(time));
            self.recorder.write(&mut self.record, self.now, self.monitor.stretches());
        }
    }

    /// Returns the seconds until the first fault was reported.
    fn run(
        &mut self,
        seconds: u64,
        fault: impl Fn(Subject, usize, Component) -> Fault,
    ) -> Option<u64> {
        let start = self.now;
        let mut named = None;
        while self.now < start + seconds * 1_000 {
            self.tick(&fault);
            named =
                named.or((!self.report.faults.is_empty()).then_some((self.now - start) / 1_000));
        }
        named
    }

    fn set_node(&mut self, is_mounted: bool) {
        for target in self.targets.iter_mut().filter(|it| it.id % 2 == 1) {
            target.node = is_mounted.then(|| "n1".into());
        }
        self.monitor.set_targets(self.targets.clone());
    }

    fn is_good(&self) -> bool {
        let mut states = self.report.databases.iter().flat_map(|it| it.states.0);
        self.report.faults.is_empty() && states.all(|it| it == State::Good)
    }

    /// The databases that are failing for users and that a fault names, in ascending order.
    fn named(&self) -> Vec<u64> {
        let faults = self.report.faults.iter();
        let names: BTreeSet<_> = faults.flat_map(|it| &it.databases).collect();
        let databases = self.report.databases.iter().filter(|it| names.contains(&it.name));
        let failing = databases.filter(|it| it.states[Component::Reading].is_failing());
        BTreeSet::from_iter(failing.map(|it| it.id)).into_iter().collect()
    }

    fn places(&self) -> Vec<Place> {
        self.report.faults.iter().map(|it| it.place.clone()).collect()
    }

    fn time(&self, database: u64, component: Component) -> Availability {
        self.record.availability(
            [format!("DB{database}")],
            component,
            WALL + 60..WALL + self.now / 1_000,
        )
    }

    #[track_caller]
    fn expect_failing(&self, database: u64, component: Component, seconds: Range<u64>) {
        let time = self.time(database, component);
        assert!(seconds.contains(&time.failing), "DB{database}, {component:?}: {time:?}");
    }
}

const PHASES: [u64; 4] = [0, 7, 16, 29];

#[test]
fn a_healthy_service_is_probed_evenly_and_is_all_good_time() {
    let mut world = World::new(100, true, 0);
    for _ in 0..12 {
        let before = world.started;
        assert_eq!(world.run(5, healthy), None);
        assert!((10..35).contains(&(world.started - before)), "{}", world.started - before);
    }
    assert_eq!(
        world.time(1, Component::Reading),
        Availability { good: 120, failing: 0, unmeasured: 0 }
    );
}

#[test]
fn a_dead_or_frozen_gateway_is_named_within_20_s_and_is_no_outage() {
    for (databases, took) in [(1, 0), (1, TIMEOUT), (100, TIMEOUT)] {
        for phase in PHASES {
            let mut world = World::new(databases, false, phase);
            let fault = |_, via, _| (via == 0).then(|| (Outcome::Unreachable("dead".into()), took));
            assert!(world.run(120, fault).unwrap() <= 20);
            assert_eq!(world.places(), [Place::Entrance("g0".into())]);
            world.run(20, healthy);
            assert!(world.is_good());
            let time = world.time(1, Component::Receiving);
            assert_eq!(time.good, time.total());
        }
    }
}

#[test]
fn an_outage_that_the_nodes_report_is_measured_from_its_start_even_if_probes_queue() {
    for (databases, phase) in [2, 100].into_iter().flat_map(|count| PHASES.map(|it| (count, it))) {
        let mut world = World::new(databases, true, phase);
        world.set_node(false);
        assert!(
            world.run(300, |subject, _, _| hangs().filter(|_| is_on_n1(subject))).unwrap() <= 25
        );
        assert!(world.places().contains(&Place::Database("DB1".into())), "{:?}", world.places());
        world.set_node(true);
        world.run(60, healthy);
        assert!(world.is_good(), "{:?}", world.places());
        // In this world a hanging probe keeps its place until it times out. A real one ends with the outage.
        let late = if databases == 2 { 10 } else { 20 };
        for database in 1..=databases {
            let seconds = if database % 2 == 1 { 295..300 + late } else { 0..1 };
            world.expect_failing(database, Component::Reading, seconds);
        }
    }
}

#[test]
fn one_database_of_many_that_hangs_unnoticed_by_the_nodes_is_named_within_45_s() {
    for phase in PHASES {
        let mut world = World::new(100, false, phase);
        let fault = |subject, _, component| {
            hangs()
                .filter(|_| subject == Subject::Database(51) && component == Component::Receiving)
        };
        assert!(world.run(300, fault).unwrap() <= 45);
        assert_eq!(world.places(), [Place::Database("DB51".into())]);
        world.run(60, healthy);
        world.expect_failing(51, Component::Receiving, 270..311);
        world.expect_failing(51, Component::Reading, 0..1);
    }
}

#[test]
fn hundreds_of_hanging_databases_are_all_named_within_45_s_and_the_others_stay_measured() {
    // The nodes report the loss of n1; only the gateways have lost n1; all nodes are frozen.
    for (is_reported, step) in [(true, 2), (false, 2), (false, 1)] {
        for (has_public, phase) in [(false, 0), (true, 7)] {
            let case = format!("{is_reported}, {step}, {has_public}, {phase}");
            let mut world = World::new(500, has_public, phase);
            world.set_node(!is_reported);
            let fault = |it, _, component| {
                hangs().filter(|_| (step == 1 || is_on_n1(it)) && component != Component::Emergency)
            };
            let hanging: Vec<u64> = (1..=500).step_by(step).collect();
            for seconds in [45, 135] {
                world.run(seconds, fault);
                assert_eq!(world.named(), hanging, "{case}");
            }
            world.set_node(true);
            world.run(60, healthy);
            assert!(world.is_good(), "{case}");
            for database in 1..=500 {
                let time = world.time(database, Component::Reading);
                // Here a probe takes a whole tick, and one that hangs outlasts the outage, so its end is seen late.
                let failing = if hanging.contains(&database) { 150..240 } else { 0..1 };
                assert!(failing.contains(&time.failing), "{case}: DB{database}: {time:?}");
                assert_eq!(time.unmeasured, 0, "{case}: DB{database}");
            }
        }
    }
}

#[test]
fn a_success_that_is_reported_late_does_not_hide_the_outage_after_it() {
    let mut world = World::new(1, true, 0);
    let reads = Cell::new(0);
    // Only the second read through the public address works. Its probe ends after later ones have failed.
    world.run(200, |subject, via, component| match (subject, component) {
        (Subject::Database(_), Component::Receiving) if reads.get() == 1 => {
            Some((Outcome::Good, 3 * TIMEOUT))
        }
        (Subject::Database(_), Component::Reading) if via == 2 => {
            hangs().filter(|_| reads.replace(reads.get() + 1) != 1)
        }
        _ => None,
    });
    assert_eq!(world.named(), [1]);
    world.expect_failing(1, Component::Reading, 180..201);
}

#[test]
fn a_database_that_works_is_not_blamed_for_its_neighbours() {
    for phase in PHASES {
        let mut world = World::new(300, false, phase);
        let is_hit = |it| matches!(it, Subject::Database(id) if id <= 150);
        world.run(240, |it, _, _| hangs().filter(|_| is_hit(it)));
        assert_eq!(world.named(), Vec::from_iter(1..=150));
        (151..=300).for_each(|database| world.expect_failing(database, Component::Reading, 0..1));
    }
}

#[test]
fn a_node_that_gateways_cannot_reach_is_located() {
    let mut world = World::new(10, false, 0);
    world.run(90, |subject, via, _| hangs().filter(|_| is_on_n1(subject) && via == 1));
    assert_eq!(world.places(), [Place::Path { entrance: "g1".into(), node: Some("n1".into()) }]);
    world.expect_failing(1, Component::Reading, 0..1);
    world.run(60, |subject, _, _| hangs().filter(|_| is_on_n1(subject)));
    assert_eq!(world.places(), [Place::Node("n1".into())]);
    world.expect_failing(1, Component::Reading, 45..61);
    world.expect_failing(2, Component::Reading, 0..1);
}

#[test]
fn a_dead_public_address_is_an_outage_of_what_it_offers() {
    for phase in PHASES {
        let mut world = World::new(100, true, phase);
        world.run(300, |_, via, _| (via == 2).then(|| (Outcome::Unreachable("refused".into()), 0)));
        assert_eq!(world.places(), [Place::Entrance("public".into())]);
        world.run(30, healthy);
        for database in [1, 50, 100] {
            world.expect_failing(database, Component::Reading, 290..311);
            world.expect_failing(database, Component::Receiving, 0..1);
        }
    }
}

#[test]
fn broken_authentication_is_an_outage_although_probe_mailboxes_work() {
    let mut world = World::new(10, false, 0);
    world.run(300, |subject, _, component| {
        let is_login = subject == Subject::Account && component == Component::Reading;
        is_login.then(|| (Outcome::Failed("unavailable".into()), 0))
    });
    assert_eq!(world.places(), [Place::Account("g0".into()), Place::Account("g1".into())]);
    world.run(30, healthy);
    assert!(world.is_good());
    world.expect_failing(3, Component::Reading, 285..315);

    // The account's own database is no sign of trouble for the others.
    for phase in PHASES {
        let mut world = World::new(10, false, phase);
        world.run(300, |subject, _, _| {
            let fails = matches!(subject, Subject::Account | Subject::Database(1));
            fails.then(|| (Outcome::Failed("unavailable".into()), 0))
        });
        assert_eq!(world.places(), [Place::Database("DB1".into())]);
        // Nor is it when that database recovers before the account is tried again.
        world.run(30, healthy);
        world.expect_failing(3, Component::Reading, 0..1);
    }
}

#[test]
fn a_wrong_password_is_unmeasured_time_even_if_further_logins_time_out() {
    let mut world = World::new(10, false, 0);
    let logins = |fault: Fault| {
        move |subject, _, component| {
            fault.clone().filter(|_| {
                matches!(subject, Subject::Database(_)) && component != Component::Receiving
            })
        }
    };
    world.run(60, logins(Some((Outcome::Rejected("password".into()), 1_000))));
    world.run(120, logins(hangs()));
    assert_eq!(
        world.places(),
        [Place::Configuration("g0".into()), Place::Configuration("g1".into())]
    );
    let time = world.time(1, Component::Reading);
    assert!(time.failing == 0 && time.unmeasured >= 180, "{time:?}");
    assert_eq!(world.time(1, Component::Receiving).unmeasured, 0);
    world.run(50, healthy);
    assert!(world.is_good());
}

#[test]
fn a_console_that_is_cut_off_or_frozen_measures_nothing() {
    for (seconds, took) in [(3, 0), (6, 0), (12, TIMEOUT), (120, 0), (120, TIMEOUT)] {
        for phase in PHASES {
            let mut world = World::new(10, true, phase);
            world.nodes_respond = false;
            assert_eq!(
                world.run(seconds, |_, _, _| Some((Outcome::Unreachable("cut".into()), took))),
                None
            );
            assert_eq!(world.report.is_cut_off, seconds > 8);
            world.nodes_respond = true;
            assert_eq!(world.run(30, healthy), None, "{seconds} s");
            let time = world.time(1, Component::Reading);
            assert!(world.is_good() && time.failing == 0, "{time:?}");
            assert!(seconds <= 8 || time.unmeasured >= seconds, "{time:?}");
        }
    }
    // Every probe that was running has timed out when the console wakes.
    let mut world = World::new(100, false, 0);
    world.run(4, |_, _, _| hangs());
    world.now += 100_000;
    assert_eq!(world.run(30, healthy), None);
    let time = world.time(1, Component::Reading);
    assert!(time.failing == 0 && time.unmeasured >= 100, "{time:?}");
}

#[test]
fn a_console_that_is_cut_off_with_the_passive_site_records_no_outage() {
    for (has_public, took) in [(false, 0), (false, TIMEOUT), (true, 0), (true, TIMEOUT)] {
        for phase in PHASES {
            let mut world = World::new(10, has_public, phase);
            let fault = |_, via, _| {
                if via == 1 { hangs() } else { Some((Outcome::Silent("cut".into()), took)) }
            };
            world.run(4, fault);
            world.monitor.set_isolated(true);
            world.set_node(false);
            world.run(300, fault);
            let mut states = world.report.databases.iter().flat_map(|it| it.states.0);
            assert!(world.report.is_cut_off && states.all(|it| it == State::Unmeasured));
            // The nodes respond again before the next probe does.
            world.monitor.set_isolated(false);
            world.set_node(true);
            world.run(40, healthy);
            assert!(world.is_good() && !world.report.is_cut_off);
            for component in Component::ESSENTIAL {
                let time = world.time(1, component);
                assert!(time.failing == 0 && time.unmeasured >= 300, "{time:?}");
            }
        }
    }
}

#[test]
fn gateways_that_the_console_cannot_reach_are_an_outage_only_once_the_nodes_miss_them_too() {
    for are_down in [false, true] {
        for (has_public, phase) in [(false, 0), (true, 7), (false, 16), (true, 29)] {
            let mut world = World::new(10, has_public, phase);
            let fault = |_, _, _| Some((Outcome::Silent("timeout".into()), TIMEOUT));
            world.monitor.set_gateway_report(Some(world.now));
            assert!(world.run(80, fault).unwrap() <= 20);
            assert!(world.report.is_cut_off);
            world.expect_failing(1, Component::Reading, 0..1);
            world.monitor.set_gateway_report((!are_down).then_some(world.now));
            world.run(218, fault);
            // The nodes hear of their return first.
            world.monitor.set_gateway_report(Some(world.now));
            world.run(2, fault);
            world.run(40, healthy);
            assert!(world.is_good());
            world.expect_failing(1, Component::Reading, if are_down { 290..320 } else { 0..1 });
        }
    }
}

#[test]
fn a_lost_site_is_an_outage_if_the_nodes_or_its_own_hosts_show_it() {
    let silent = Outcome::Silent("timeout".into());
    for (is_isolated, outcome) in [(false, silent), (true, Outcome::Unreachable("refused".into()))]
    {
        let mut world = World::new(10, false, 0);
        world.monitor.set_isolated(is_isolated);
        world.run(120, |_, via, _| if via == 1 { hangs() } else { Some((outcome.clone(), 0)) });
        world.expect_failing(1, Component::Reading, 110..121);
    }
}

#[test]
fn gateways_that_respond_while_all_nodes_are_off_show_an_outage() {
    let mut world = World::new(10, false, 0);
    world.nodes_respond = false;
    assert!(world.run(120, |_, _, _| hangs()).unwrap() <= 20);
    assert!(!world.report.is_cut_off);
    world.expect_failing(4, Component::Reading, 110..121);
}

#[test]
fn a_database_that_is_removed_while_it_is_probed_is_no_wrong_setting() {
    for phase in PHASES {
        let mut world = World::new(2, false, phase);
        let is_gone = |subject| subject == Subject::Database(1);
        world.set_node(false);
        world.run(1, |it, _, _| is_gone(it).then(|| (Outcome::Rejected("550".into()), 0)));
        world.monitor.set_targets(world.targets[1..].to_vec());
        assert_eq!(world.run(60, healthy), None);
        assert_eq!(world.time(2, Component::Receiving).unmeasured, 0);
    }
}

#[test]
fn rejections_for_a_database_that_was_replaced_hide_no_outage_of_its_successor() {
    let mut world = World::new(1, false, 0);
    world.run(20, |_, _, _| Some((Outcome::Rejected("550".into()), 0)));
    world.monitor.set_targets(vec![Target { id: 2, ..world.targets[0].clone() }]);
    world.run(45, |_, _, _| hangs());
    assert!(world.report.databases[0].states[Component::Receiving].is_failing());
}

impl World {
    /// The seconds of interruption that the average database has on record.
    fn downtime(&self, component: Component) -> u64 {
        let time =
            self.record.availability(self.record.databases(), component, 0..u64::MAX / 1_000_000);
        time.failing / self.targets.len() as u64
    }
}

#[test]
fn a_dead_mail_server_interrupts_every_database() {
    for component in [Component::Receiving, Component::Sending] {
        let mut world = World::new(3, true, 3);
        let refused = || (Outcome::Unreachable("refused".into()), 0);
        world.run(300, |_, via, it| (via == RELAY && it == component).then(refused));
        assert!(world.report.databases.iter().all(|it| it.is_down(component)));
        assert_eq!(world.report.faults[0].place, Place::Relay("mail".into()));
        world.run(90, healthy);
        assert!(world.is_good());
        for it in Component::ALL {
            let expected = if it == component { 300 } else { 0 };
            assert!(world.downtime(it).abs_diff(expected) <= expected / 20, "{it:?}");
        }
    }
}

#[test]
fn intermittent_failures_are_one_lasting_fault_and_count_by_their_share() {
    let closed = || (Outcome::Unreachable("closed".into()), 0);
    let deferred = || (Outcome::Failed("451".into()), 100);
    let kinds: [(usize, Component, &dyn Fn() -> _); 4] = [
        (2, Component::Reading, &closed),
        (2, Component::Reading, &deferred),
        (2, Component::Reading, &|| hangs().unwrap()),
        (RELAY, Component::Sending, &closed),
    ];
    for (seed, (port, component, failure)) in (1_u64..).zip(kinds.into_iter().cycle().take(16)) {
        let mut world = World::new(if seed > 8 { 40 } else { 2 }, true, seed);
        let state = core::cell::Cell::new(seed);
        let fault = |_, via, it| {
            state.set(state.get().wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1));
            (via == port && it == component && state.get() >> 63 == 1).then(failure)
        };
        world.run(60, fault);
        let first = world.report.databases[0].states[component];
        for _ in 0..48 {
            world.run(5, fault);
            assert!(
                first.is_failing() && world.report.databases[0].states[component] == first,
                "{seed}"
            );
            let places: Vec<_> = world.report.faults.iter().map(|it| &it.place).collect();
            assert!(matches!(places[..], [Place::Intermittent(_)]), "{seed}: {places:?}");
        }
        world.run(90, healthy);
        assert!(world.is_good(), "{seed}");
        let downtime = world.downtime(component);
        assert!(downtime.abs_diff(150) <= 30, "{seed}: {downtime}");
    }
}

/// Every second connection to the public address is closed, for three seconds at a time.
fn half(world: &mut World, seconds: u64) {
    for _ in 0..seconds / 6 {
        world.run(3, closed_to_users);
        world.run(3, healthy);
    }
}

fn closed_to_users(_: Subject, via: usize, _: Component) -> Fault {
    (via == 2).then(|| (Outcome::Unreachable("closed".into()), 0))
}

#[test]
fn an_episode_does_not_reach_back_to_an_earlier_outage() {
    let mut world = World::new(2, true, 0);
    world.run(60, closed_to_users);
    world.run(45, healthy);
    let start = WALL + world.now / 1_000;
    half(&mut world, 60);
    let state = world.report.databases[0].states[Component::Reading];
    assert!(matches!(state, State::Failing { since } if since >= start), "{state:?}, {start}");
    world.run(90, healthy);
    let time = world.record.availability(["DB1"], Component::Reading, start..start + 150);
    assert!(time.failing.abs_diff(30) <= 3, "{time:?}");
}

#[test]
fn a_long_run_of_failures_is_no_longer_called_intermittent() {
    let mut world = World::new(2, true, 0);
    half(&mut world, 120);
    assert_eq!(world.places(), [Place::Intermittent("public".into())]);
    world.run(25, closed_to_users);
    assert_eq!(world.places(), [Place::Entrance("public".into())]);
    assert_eq!(world.report.databases[0].intermittent[Component::Reading], None);
}

/// Like [`half`], for the gateway g0. All other probes of the database `down` fail.
fn half_of_g0(world: &mut World, seconds: u64, down: Option<u64>) {
    let of_database = |subject: Subject| {
        let is_down = down.is_some_and(|id| subject == Subject::Database(id));
        is_down.then(|| (Outcome::Failed("451".into()), 0))
    };
    for _ in 0..seconds / 6 {
        world.run(3, |subject, via, _| match via {
            0 => Some((Outcome::Unreachable("closed".into()), 0)),
            _ => of_database(subject),
        });
        world.run(3, |subject, _, _| of_database(subject));
    }
}

#[test]
fn an_outage_that_follows_intermittent_failures_is_recorded_with_its_own_length() {
    for has_public in [true, false] {
        let mut world = World::new(2, has_public, 0);
        match has_public {
            true => half(&mut world, 120),
            false => half_of_g0(&mut world, 120, None),
        }
        let start = WALL + world.now / 1_000;
        world.run(40, |_, via, _| {
            (via != RELAY).then(|| (Outcome::Unreachable("closed".into()), 0))
        });
        world.run(90, healthy);
        let spans = world.record.spans("DB1", Component::Reading, WALL + 60..start + 90);
        let outages = spans.iter().filter(|it| it.condition == Condition::Failing);
        let longest = outages.map(|it| it.seconds()).max().unwrap_or(0);
        assert!((30..=50).contains(&longest), "{spans:?}");
        // The other gateway has served the users until the outage.
        let before = world.record.availability(["DB1"], Component::Reading, WALL + 60..start);
        assert_eq!(before.failing > 0, has_public, "{spans:?}");
    }
}

#[test]
fn a_database_that_is_down_beside_an_intermittent_gateway_is_an_outage() {
    // Only one of the two provides the samples.
    for id in [1, 2] {
        let mut world = World::new(2, false, 0);
        half_of_g0(&mut world, 120, None);
        half_of_g0(&mut world, 42, Some(id));
        let name = format!("DB{id}");
        assert!(world.report.database(&name).unwrap().is_down(Component::Reading), "{name}");
        let places = world.places();
        assert!(places.contains(&Place::Node(format!("n{}", id % 2))), "{places:?}");
    }
}

#[test]
fn slow_flapping_stays_one_failure_and_one_good_gateway_hides_it() {
    for (has_public, expected) in [(true, 160), (false, 0)] {
        let mut world = World::new(2, has_public, 0);
        let port = if has_public { 2 } else { 1 };
        for _ in 0..4 {
            world.run(40, |_, via, _| {
                (via == port).then(|| (Outcome::Unreachable("closed".into()), 0))
            });
            world.run(40, healthy);
        }
        assert_eq!(world.report.databases[0].state().is_failing(), has_public);
        world.run(90, healthy);
        assert!(world.downtime(Component::Reading).abs_diff(expected) <= expected / 10);
    }
}
