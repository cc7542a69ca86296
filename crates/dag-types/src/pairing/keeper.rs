//! When an active copy gives up waiting for the other site, and when it waits again.

use super::{Acknowledger, Mode, Order, Policy, Record, Response, Spread, State};
use crate::Millis;

/// The other site has stalled if it lacks an entry for this long, or lacks one and has been silent for this long.
const STALL: Millis = Millis(5_000);
/// It is nearly level if it gets an entry within this time.
const LEVEL: Millis = Millis(1_000);
/// The time between two observations counts up to this, so that a pause of the machine is no stall.
const STEP_MAX: Millis = Millis(1_000);

/// What an active copy sees of its group.
#[derive(Debug, Clone, Copy)]
pub struct Observation {
    pub now: Millis,
    /// The end of its log.
    pub last: u64,
    pub spread: Spread,
    /// For how long no other site has responded.
    pub silence: Millis,
    /// The members are committed, and the policy counts each of them.
    pub is_settled: bool,
}

/// The [`Acknowledger`] of one term, with its timing.
#[derive(Debug, Clone, Copy)]
pub struct Keeper {
    acknowledger: Acknowledger,
    /// The other site has lacked this entry for `lag`.
    target: u64,
    lag: Millis,
    observed: Option<Millis>,
}

impl Keeper {
    pub fn new(term: u64) -> Self {
        Self { acknowledger: Acknowledger::new(term), target: 0, lag: Millis(0), observed: None }
    }

    pub fn term(&self) -> u64 {
        self.acknowledger.epoch.term
    }

    pub fn may_respond(&self, response: Response, spread: Spread) -> bool {
        match spread {
            Spread::OneSite => true,
            Spread::Confirmed(confirmed) => self.acknowledger.may_respond(response, confirmed),
        }
    }

    /// Learns what the control log has recorded.
    pub fn hear(&mut self, record: Record) {
        if record.state == State::Alone {
            self.acknowledger.hear_in_force(Order::Alone(record.epoch));
        }
    }

    /// Returns the order that the control log lacks. It is returned again until the policy shows it.
    pub fn observe(&mut self, policy: &Policy, seen: Observation) -> Option<Order> {
        let record = policy.record;
        let passed = self.observed.replace(seen.now).map(|it| seen.now.saturating_sub(it));
        self.lag = self.lag + passed.unwrap_or_default().min(STEP_MAX);
        let Spread::Confirmed(confirmed) = seen.spread else {
            self.acknowledger.run_in_one_site();
            return None;
        };
        let is_level = confirmed >= self.target && self.lag <= LEVEL;
        if confirmed >= self.target {
            self.target = seen.last;
            self.lag = Millis(0);
        }
        // A new leader does not repeat the whole pause of its predecessor.
        let patience = if record.state == State::Alone { LEVEL } else { STALL };
        let has_stalled = confirmed < seen.last && (self.lag > patience || seen.silence > STALL);
        let wants_alone = policy.is_asynchronous || has_stalled;
        let (lacks_alone, lacks_pairing) = match self.acknowledger.mode {
            Mode::Waiting { removals: None, .. } => (true, record.state != State::Paired),
            Mode::Waiting { removals: Some(checked), .. } => (true, checked != record.removals),
            Mode::AloneProposed => (false, true),
            Mode::Alone => (record.state != State::Alone, true),
        };
        if wants_alone && lacks_alone {
            self.acknowledger.propose_alone();
        } else if !wants_alone && lacks_pairing && is_level && seen.is_settled {
            self.acknowledger.begin_pairing(seen.last, record.removals);
        }
        let order = match self.acknowledger.mode {
            Mode::AloneProposed => Some(Order::Alone(self.acknowledger.epoch)),
            _ => self.acknowledger.paired(confirmed),
        };
        order.filter(|_| record.epoch < self.acknowledger.epoch)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TICK: u64 = 250;

    /// An active copy that writes one entry in each tick.
    struct Scene {
        keeper: Keeper,
        policy: Policy,
        seen: Observation,
        confirmed: u64,
        has_control: bool,
    }

    impl Scene {
        fn paired() -> Self {
            let seen = Observation {
                now: Millis(0),
                last: 1,
                spread: Spread::Confirmed(0),
                silence: Millis(0),
                is_settled: true,
            };
            let policy = Policy::default();
            let mut scene =
                Self { keeper: Keeper::new(1), policy, seen, confirmed: 0, has_control: true };
            assert_eq!(scene.run(1_000, true), (State::Paired, false));
            scene
        }

        /// Returns the recorded state, and whether an entry that the other site lacks may be acknowledged.
        fn run(&mut self, ms: u64, has_link: bool) -> (State, bool) {
            for _ in 0..ms / TICK {
                self.confirmed = if has_link { self.seen.last } else { self.confirmed };
                self.seen.last += 1;
                self.seen.now = self.seen.now + Millis(TICK);
                self.seen.spread = Spread::Confirmed(self.confirmed);
                let order = self.keeper.observe(&self.policy, self.seen);
                if let Some(order) = order.filter(|_| self.has_control) {
                    self.policy.record.apply(order);
                    self.keeper.hear(self.policy.record);
                }
            }
            let newest = Response::Written(self.seen.last);
            (self.policy.record.state, self.keeper.may_respond(newest, self.seen.spread))
        }
    }

    #[test]
    fn a_database_runs_alone_after_five_seconds_and_pairs_again_when_the_link_returns() {
        let mut scene = Scene::paired();
        assert_eq!(scene.run(5_000, false), (State::Paired, false));
        assert_eq!(scene.run(250, false), (State::Alone, true));
        assert_eq!(scene.run(250, true), (State::Alone, true));
        assert_eq!(scene.run(500, true), (State::Paired, false));
    }

    #[test]
    fn a_site_without_the_control_majority_never_acknowledges_alone() {
        let mut scene = Scene { has_control: false, ..Scene::paired() };
        assert_eq!(scene.run(60_000, false), (State::Paired, false));
        scene.has_control = true;
        assert_eq!(scene.run(1_000, true), (State::Paired, false));
    }

    #[test]
    fn neither_a_flapping_link_nor_a_pause_of_the_machine_ends_the_pairing() {
        let mut scene = Scene::paired();
        let epoch = scene.policy.record.epoch;
        for _ in 0..10 {
            scene.run(4_000, false);
            scene.run(500, true);
        }
        scene.seen.now = scene.seen.now + Millis(60_000);
        scene.run(250, false);
        assert_eq!(scene.policy.record.epoch, epoch);
    }

    #[test]
    fn a_site_that_is_known_to_be_silent_causes_no_further_pause() {
        let mut scene = Scene::paired();
        scene.seen.silence = Millis(5_001);
        assert_eq!(scene.run(250, false), (State::Alone, true));
        scene.keeper = Keeper::new(2);
        scene.seen.silence = Millis(0);
        assert_eq!(scene.run(250, false), (State::Alone, false));
        assert_eq!(scene.run(1_250, false), (State::Alone, true));
    }

    #[test]
    fn a_removed_copy_must_have_left_the_group_before_the_pairing_is_proven_again() {
        let mut scene = Scene::paired();
        scene.policy.record.note_removal();
        scene.seen.is_settled = false;
        assert_eq!(scene.run(10_000, true), (State::Unproven, false));
        scene.seen.is_settled = true;
        assert_eq!(scene.run(500, true), (State::Paired, false));
    }

    #[test]
    fn asynchronous_replication_is_recorded_before_it_is_used() {
        let mut scene = Scene { has_control: false, ..Scene::paired() };
        scene.policy.is_asynchronous = true;
        assert_eq!(scene.run(1_000, true), (State::Paired, false));
        scene.has_control = true;
        assert_eq!(scene.run(10_000, true), (State::Alone, true));
        scene.policy.is_asynchronous = false;
        assert_eq!(scene.run(500, true), (State::Paired, false));
    }
}
