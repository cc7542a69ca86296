use alloc::vec;

use proptest::prelude::*;

use super::*;

const HOUR: i64 = 60 * 60 * 1_000;
const DAY: i64 = 24 * HOUR;
const EPOCH: u64 = 1_767_225_600_000;

/// Nodes that compare their clocks after every step of real time.
struct Cluster {
    real: u64,
    nodes: Vec<Machine>,
}

#[derive(Clone, Default)]
struct Machine {
    clock: DagClock,
    offset: i64,
    started: u64,
    is_stopped: bool,
    saved: Option<SteadyTime>,
}

impl Cluster {
    fn new(nodes: usize) -> Self {
        let machine = Machine { started: EPOCH, ..Machine::default() };
        let mut cluster = Self { real: EPOCH, nodes: vec![machine; nodes] };
        cluster.pass(1_000);
        cluster
    }

    fn local(&self, node: usize) -> LocalClocks {
        let Machine { offset, started, .. } = self.nodes[node];
        let wall = Millis(self.real.saturating_add_signed(offset));
        LocalClocks { wall, monotonic: Millis(self.real - started) }
    }

    fn running(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| !self.nodes[*node].is_stopped).collect()
    }

    fn pass(&mut self, ms: i64) {
        self.compare_all();
        self.real += ms as u64;
        // Real nodes update every second, so none reports a steady time that is a whole step old.
        for node in self.running() {
            let (local, voters) = (self.local(node), self.nodes.len());
            self.nodes[node].clock.update(local, voters);
        }
        self.compare_all();
    }

    fn compare_all(&mut self) {
        self.running().into_iter().for_each(|node| self.compare(node));
    }

    fn compare(&mut self, node: usize) {
        let (local, voters) = (self.local(node), self.nodes.len());
        for other in self.running().into_iter().filter(|other| *other != node) {
            let LocalClocks { wall, monotonic } = self.local(other);
            let steady = self.nodes[other].clock.steady(monotonic);
            let (asked, heard) = (local.monotonic, local.monotonic);
            let reading = ClockReading { wall, steady, asked, heard };
            self.nodes[node].clock.hear(NodeId(other as u64), reading);
        }
        self.nodes[node].clock.update(local, voters);
    }

    fn stop(&mut self, node: usize) {
        if !self.nodes[node].is_stopped {
            self.nodes[node].saved = self.nodes[node].clock.steady(self.local(node).monotonic);
            self.nodes[node].is_stopped = true;
        }
    }

    fn restart(&mut self, node: usize) {
        self.stop(node);
        let machine = &mut self.nodes[node];
        machine.clock = DagClock::start(machine.saved, Millis(0));
        (machine.started, machine.is_stopped) = (self.real, false);
    }

    fn set_all(&mut self, offset: i64) {
        self.nodes.iter_mut().for_each(|machine| machine.offset = offset);
    }

    /// How far one of a node's times is ahead of real time.
    fn error(&self, node: usize, time: fn(&DagClock, LocalClocks) -> Millis) -> i64 {
        time(&self.nodes[node].clock, self.local(node)).0 as i64 - self.real as i64
    }
}

#[test]
fn one_wrong_clock_is_outvoted_and_named_by_every_node() {
    for jump in [400 * DAY, 3 * DAY, 90_000, -HOUR, -400 * DAY] {
        let mut cluster = Cluster::new(3);
        cluster.nodes[0].offset = jump;
        assert_eq!(cluster.error(0, DagClock::stamp), 0, "before it has compared anything");
        cluster.pass(1_000);
        for node in 0..3 {
            for time in [DagClock::now, DagClock::stamp, DagClock::horizon] {
                assert_eq!(cluster.error(node, time), 0);
            }
            let (clock, local) = (&cluster.nodes[node].clock, cluster.local(node));
            let skew = |of: usize| match of == node {
                true => clock.own_skew(local).0,
                false => clock.skew_of(NodeId(of as u64), local).0,
            };
            assert_eq!([skew(0), skew(1), skew(2)], [jump.unsigned_abs(), 0, 0]);
        }
    }
}

#[test]
fn of_two_clocks_the_one_that_did_not_jump_counts_also_after_a_restart() {
    for (nodes, jump) in [(2, 400 * DAY), (2, -400 * DAY), (3, 3 * DAY), (3, -3 * DAY)] {
        let mut cluster = Cluster::new(nodes);
        (2..nodes).for_each(|node| cluster.stop(node));
        cluster.nodes[0].offset = jump;
        cluster.pass(HOUR);
        assert_eq!([0, 1].map(|node| cluster.error(node, DagClock::now)), [0, 0]);
        cluster.stop(0);
        cluster.pass(30 * DAY);
        cluster.restart(0);
        assert_eq!(cluster.nodes[0].clock.horizon(cluster.local(0)), Millis(0));
        assert_eq!(cluster.error(0, DagClock::stamp), -30 * DAY);
        cluster.pass(1_000);
        assert_eq!([0, 1].map(|node| cluster.error(node, DagClock::now)), [0, 0]);
    }
}

#[test]
fn a_node_that_was_stopped_or_is_new_takes_the_steady_time_of_the_others() {
    let mut cluster = Cluster::new(3);
    cluster.stop(0);
    cluster.pass(30 * DAY);
    cluster.restart(0);
    cluster.pass(1_000);
    assert_eq!(cluster.error(0, DagClock::horizon), 0);
    cluster.set_all(400 * DAY);
    cluster.nodes[1].clock = DagClock::default();
    cluster.pass(1_000);
    assert!(cluster.error(1, DagClock::horizon) <= 250);
}

#[test]
fn expiry_catches_up_after_an_outage_or_when_an_operator_accepts_the_time() {
    for accepts in [false, true] {
        let mut cluster = Cluster::new(3);
        (0..3).for_each(|node| cluster.stop(node));
        cluster.pass(2 * DAY);
        (0..3).for_each(|node| cluster.restart(node));
        assert!(!cluster.nodes[0].clock.accept(), "it has heard no majority");
        cluster.pass(0);
        assert_eq!(cluster.error(0, DagClock::now), 0);
        assert_eq!(cluster.error(0, DagClock::horizon), -2 * DAY);
        if accepts {
            assert!(cluster.nodes[2].clock.accept());
            assert!(cluster.nodes[2].clock.uninformed_node().is_some());
            (0..2).for_each(|_| cluster.pass(1_000));
            assert_eq!(cluster.nodes[2].clock.uninformed_node(), None);
        } else {
            (0..8 * 24).for_each(|_| cluster.pass(HOUR));
        }
        assert_eq!([0, 1, 2].map(|node| cluster.error(node, DagClock::horizon)), [0; 3]);
    }
}

#[test]
fn clocks_that_go_back_are_believed_only_after_a_day() {
    for nodes in [1, 3] {
        let mut cluster = Cluster::new(nodes);
        cluster.set_all(-400 * DAY);
        cluster.pass(60_000);
        assert_eq!(cluster.error(0, DagClock::now), -400 * DAY);
        assert_eq!(cluster.error(0, DagClock::stamp), -15_000);
        cluster.set_all(0);
        (0..60).for_each(|_| cluster.pass(1_000));
        assert_eq!(cluster.error(0, DagClock::horizon), 0);

        cluster.set_all(-400 * DAY);
        (0..26).for_each(|_| cluster.pass(HOUR));
        (0..nodes).for_each(|node| assert_eq!(cluster.error(node, DagClock::stamp), -400 * DAY));
    }
}

#[test]
fn a_slow_response_is_not_taken_for_a_wrong_clock() {
    let local = LocalClocks { wall: Millis(1_700), monotonic: Millis(700) };
    for (said, skew) in [(995, 5), (1_000, 0), (1_600, 0), (1_700, 0), (1_750, 50)] {
        let (wall, asked, heard) = (Millis(said), Millis(0), Millis(700));
        let mut clock = DagClock::default();
        clock.hear(NodeId(2), ClockReading { wall, steady: None, asked, heard });
        assert_eq!(clock.skew_of(NodeId(2), local), Millis(skew), "{said}");
    }
}

#[derive(Debug, Clone)]
enum Event {
    Pass(i64),
    Jump(usize, i64),
    JumpAll(i64),
    Stop(usize),
    Restart(usize),
}

fn events() -> impl Strategy<Value = Vec<Event>> {
    let offset = || prop_oneof![Just(0), -5 * DAY..5 * DAY, -20_000 * DAY..20_000 * DAY];
    let event = prop_oneof![
        4 => prop_oneof![0..5_000_i64, 0..2 * DAY].prop_map(Event::Pass),
        2 => (0..5_usize, offset()).prop_map(|(node, by)| Event::Jump(node, by)),
        1 => offset().prop_map(Event::JumpAll),
        1 => (0..5_usize).prop_map(Event::Stop),
        2 => (0..5_usize).prop_map(Event::Restart),
    ];
    prop::collection::vec(event, 0..80)
}

fn play(cluster: &mut Cluster, event: &Event) {
    let nodes = cluster.nodes.len();
    match *event {
        Event::Pass(ms) => cluster.pass(ms),
        Event::Jump(node, offset) => cluster.nodes[node % nodes].offset = offset,
        Event::JumpAll(offset) => cluster.set_all(offset),
        Event::Stop(node) => cluster.stop(node % nodes),
        Event::Restart(node) => cluster.restart(node % nodes),
    }
}

proptest! {
    #[test]
    fn no_clocks_move_the_horizon_faster_than_time_elapses(nodes in 1..=5_usize, events in events()) {
        let mut cluster = Cluster::new(nodes);
        for event in &events {
            play(&mut cluster, event);
            let most = ((cluster.real - EPOCH) / SLEW_DIVISOR) as i64;
            for node in cluster.running() {
                prop_assert!(cluster.error(node, DagClock::horizon) <= most);
                let start = cluster.error(node, DagClock::retention_start);
                prop_assert!(cluster.error(node, DagClock::horizon) <= start + TOLERANCE.0 as i64);
            }
        }
    }

    #[test]
    fn a_minority_of_clocks_never_moves_a_stamp_or_the_horizon_ahead(
        nodes in 3..=5_usize,
        events in events(),
    ) {
        let mut cluster = Cluster::new(nodes);
        let minority = (nodes - 1) / 2;
        for event in &events {
            match *event {
                Event::JumpAll(_) => {}
                Event::Jump(node, offset) => cluster.nodes[node % minority].offset = offset,
                // Stopping more could leave a tie that nothing decides.
                Event::Stop(node) => cluster.stop(node % minority),
                Event::Restart(node) => cluster.restart(node % minority),
                Event::Pass(ms) => cluster.pass(ms),
            }
            for node in cluster.running() {
                for time in [DagClock::stamp, DagClock::horizon] {
                    prop_assert!(cluster.error(node, time) <= 2 * TOLERANCE.0 as i64);
                }
            }
        }
    }
}
