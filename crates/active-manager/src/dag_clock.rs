//! The time that a node acts on. No single wall clock is trusted, and no jump of clocks expires anything.
//!
//! | time | how it moves | what it is for |
//! | --- | --- | --- |
//! | agreed | It follows the majority of the wall clocks, and the monotonic clock while there is no majority. | dates |
//! | steady | It approaches the agreed time at 75% to 125% of the monotonic clock's speed, and survives restarts. | expiry |
//!
//! A retention period starts at the later of the two ([`DagClock::retention_start`]) and ends by the earlier
//! ([`DagClock::horizon`]). Whatever the wall clocks do, at least four fifths of the period therefore really elapse.
//! Only an operator can move the steady time forward faster ([`DagClock::accept`]).
//!
//! The nodes also report their steady times to each other. A node that was stopped, or whose monotonic clock is
//! faulty, takes the steady time of the majority.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dag_types::{Millis, Mutant, NodeId};

/// Clocks that differ by no more than this agree.
pub const TOLERANCE: Millis = Millis(2_000);
/// A node's reading counts for this long.
const READING_LIFETIME: Millis = Millis(5_000);
/// The steady time gains or loses at most one part in this many.
const SLEW_DIVISOR: u64 = 4;
/// Clocks that have stayed behind the steady time for this long were corrected, and the steady time goes back too.
const SETTLING: Millis = Millis(24 * 60 * 60 * 1_000);
/// The first steady time of a DAG needs a majority of clocks that are this close together.
const FOUNDING_SPREAD: Millis = Millis(60 * 60 * 1_000);

/// This node's own clocks at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LocalClocks {
    /// Since 1970.
    pub wall: Millis,
    /// Since the machine started, including sleep.
    pub monotonic: Millis,
}

/// A steady time as it is stored and reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SteadyTime {
    /// Since 1970.
    pub time: Millis,
    /// How often an operator has accepted the agreed time. A greater count replaces a smaller one.
    pub acceptances: u64,
}

/// What another node reported at some moment between two readings of this node's monotonic clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClockReading {
    /// Its own wall clock.
    pub wall: Millis,
    /// Its steady time, unless it has none yet.
    pub steady: Option<SteadyTime>,
    /// When the request was sent.
    pub asked: Millis,
    /// When the response arrived.
    pub heard: Millis,
}

impl ClockReading {
    fn carried(&self, time: Millis, monotonic: Millis) -> Millis {
        Anchor { time, monotonic: self.heard }.at(monotonic)
    }
}

/// A time that the monotonic clock carries forward.
#[derive(Debug, Clone, Copy)]
struct Anchor {
    time: Millis,
    monotonic: Millis,
}

impl Anchor {
    fn at(self, monotonic: Millis) -> Millis {
        Millis(self.time.0.saturating_add(monotonic.saturating_sub(self.monotonic).0))
    }
}

/// One node's knowledge of the time.
#[derive(Debug, Clone, Default)]
pub struct DagClock {
    readings: BTreeMap<NodeId, ClockReading>,
    /// None until a majority has been heard since this node started.
    agreed: Option<Anchor>,
    /// Whether the last update had readings of a majority.
    has_majority: bool,
    steady: Option<Anchor>,
    acceptances: u64,
    /// Since when the steady time has been ahead of the agreed time, by the monotonic clock.
    ahead_since: Option<Millis>,
}

impl DagClock {
    /// The clock of a node that starts. The time for which it was stopped does not count as elapsed.
    pub fn start(saved: Option<SteadyTime>, monotonic: Millis) -> Self {
        Self {
            steady: saved.map(|saved| Anchor { time: saved.time, monotonic }),
            acceptances: saved.map_or(0, |saved| saved.acceptances),
            ..Self::default()
        }
    }

    /// Keeps another node's reading for the next update.
    pub fn hear(&mut self, node: NodeId, reading: ClockReading) {
        self.readings.insert(node, reading);
    }

    /// Compares the clocks. A majority is more than half of the nodes that respond, and also more than half of
    /// `voters`, the number of voters in the control group.
    pub fn update(&mut self, local: LocalClocks, voters: usize) {
        let monotonic = local.monotonic;
        self.readings.retain(|_, it| monotonic.saturating_sub(it.heard) <= READING_LIFETIME);
        let majority = voters.max(self.readings.len() + 1) / 2 + 1;
        let others = self.readings.values().map(|it| it.carried(it.wall, monotonic));
        let middle = middle(others.chain([local.wall]).collect(), majority);
        self.has_majority = middle.is_some();
        if let Some(middle) = middle {
            let time = prefer_own(local.wall, self.choose(middle, monotonic));
            self.agreed = Some(Anchor { time, monotonic });
        }
        self.slew(monotonic);
        self.follow_steady_times(monotonic, majority);
        if self.steady.is_none()
            && middle.is_some_and(|(low, high)| distance(low, high) <= FOUNDING_SPREAD)
        {
            self.steady = self.agreed;
        }
        self.settle(monotonic);
    }

    /// Where the clocks leave a choice, such as two that disagree, the time that has really elapsed decides.
    fn choose(&self, (low, high): (Millis, Millis), monotonic: Millis) -> Millis {
        if let Some(agreed) = self.agreed {
            return agreed.at(monotonic).clamp(low, high);
        }
        let reported = self.reported_steady_times(monotonic).map(|steady| steady.time);
        match reported.chain(self.steady.map(|steady| steady.at(monotonic))).max() {
            Some(known) if distance(known, high) < distance(known, low) => high,
            _ => low,
        }
    }

    fn slew(&mut self, monotonic: Millis) {
        let Some(steady) = self.steady else { return };
        let carried = steady.at(monotonic);
        let most = monotonic.saturating_sub(steady.monotonic).0 / SLEW_DIVISOR;
        let target = self.agreed.map_or(carried, |agreed| agreed.at(monotonic));
        let time = target.0.clamp(carried.0.saturating_sub(most), carried.0.saturating_add(most));
        self.steady = Some(Anchor { time: Millis(time), monotonic });
    }

    fn reported_steady_times(&self, monotonic: Millis) -> impl Iterator<Item = SteadyTime> + '_ {
        self.readings.values().filter_map(move |reading| {
            let steady = reading.steady?;
            Some(SteadyTime { time: reading.carried(steady.time, monotonic), ..steady })
        })
    }

    fn follow_steady_times(&mut self, monotonic: Millis, majority: usize) {
        let reported: Vec<SteadyTime> = self.reported_steady_times(monotonic).collect();
        let newest = reported.iter().map(|it| it.acceptances).fold(self.acceptances, u64::max);
        let current = reported.iter().filter(|it| it.acceptances == newest);
        let mut times: Vec<Millis> = current.map(|it| it.time).collect();
        let own = self.steady.filter(|_| self.acceptances == newest).map(|it| it.at(monotonic));
        let Some(own) = own.or_else(|| times.iter().min().copied()) else { return };
        times.push(own);
        let followed = middle(times, majority).map_or(own, |(low, high)| own.clamp(low, high));
        self.steady = Some(Anchor { time: prefer_own(own, followed), monotonic });
        self.acceptances = newest;
    }

    /// Going back never expires anything, but it would suspend expiry if the clocks returned, so it waits.
    fn settle(&mut self, monotonic: Millis) {
        let (Some(steady), Some(agreed)) = (self.steady, self.agreed) else { return };
        if steady.at(monotonic).saturating_sub(agreed.at(monotonic)) <= TOLERANCE {
            self.ahead_since = None;
        } else if monotonic.saturating_sub(*self.ahead_since.get_or_insert(monotonic)) >= SETTLING {
            self.steady = Some(agreed);
        }
    }

    /// An operator vouches for the agreed time, which becomes the steady time of every node that hears this one.
    /// Returns false and changes nothing without the readings of a majority.
    #[must_use]
    pub fn accept(&mut self) -> bool {
        if self.has_majority {
            self.steady = self.agreed;
            self.acceptances = self.acceptances.saturating_add(1);
        }
        self.has_majority
    }

    /// A node that responds, and has not heard of the last [acceptance](Self::accept).
    pub fn uninformed_node(&self) -> Option<NodeId> {
        let acceptances = |it: &ClockReading| it.steady.map_or(0, |steady| steady.acceptances);
        self.readings.iter().find(|(_, it)| acceptances(it) < self.acceptances).map(|it| *it.0)
    }

    /// The time of the majority, once a majority has been heard. This node's own clock is used only while it agrees.
    pub fn agreed(&self, local: LocalClocks) -> Option<Millis> {
        if Mutant::ExpiryByOneClock.planted() {
            return Some(local.wall);
        }
        self.agreed.map(|agreed| prefer_own(local.wall, agreed.at(local.monotonic)))
    }

    /// The steady time, to be stored and reported.
    pub fn steady(&self, monotonic: Millis) -> Option<SteadyTime> {
        let time = self.steady?.at(monotonic);
        Some(SteadyTime { time, acceptances: self.acceptances })
    }

    /// The time to show and record: the agreed time, or this node's own until it has heard a majority.
    pub fn now(&self, local: LocalClocks) -> Millis {
        self.agreed(local).unwrap_or(local.wall)
    }

    /// When a retention period starts that starts now. It is never more than [`TOLERANCE`] before the horizon.
    pub fn retention_start(&self, local: LocalClocks) -> Millis {
        let now = self.now(local);
        self.steady.map_or(now, |steady| prefer_own(now, steady.at(local.monotonic).max(now)))
    }

    /// The stamp of a mailbox command, which advances the database's time. A clock that no majority has confirmed
    /// is used only if nothing else is known.
    pub fn stamp(&self, local: LocalClocks) -> Millis {
        match (self.agreed, self.steady) {
            (None, Some(steady)) => steady.at(local.monotonic),
            _ => self.retention_start(local),
        }
    }

    /// What was due before this time may be destroyed. It is 0 while the time is unknown.
    pub fn horizon(&self, local: LocalClocks) -> Millis {
        if Mutant::ExpiryByOneClock.planted() {
            return local.wall;
        }
        let both = self.agreed(local).zip(self.steady);
        both.map_or(Millis(0), |(agreed, steady)| agreed.min(steady.at(local.monotonic)))
    }

    /// How far this node's own wall clock is from the agreed time.
    pub fn own_skew(&self, local: LocalClocks) -> Millis {
        distance(local.wall, self.now(local))
    }

    /// How far another node's wall clock is from the agreed time at least, however long its response took.
    pub fn skew_of(&self, node: NodeId, local: LocalClocks) -> Millis {
        let Some(reading) = self.readings.get(&node) else { return Millis(0) };
        let now = self.now(local);
        let earliest = reading.carried(reading.wall, local.monotonic);
        let latest = Anchor { time: reading.wall, monotonic: reading.asked }.at(local.monotonic);
        earliest.saturating_sub(now).max(now.saturating_sub(latest))
    }
}

/// The latest time that a majority has reached, and the earliest time that a majority has not passed. Both are the
/// median where all of an odd number of nodes report.
fn middle(mut times: Vec<Millis>, majority: usize) -> Option<(Millis, Millis)> {
    times.sort_unstable();
    let low = times[times.len().checked_sub(majority)?];
    Some((low, times[majority - 1]))
}

/// Readings arrive late by a varying amount, so a node's own value is the better one while the two agree.
fn prefer_own(own: Millis, other: Millis) -> Millis {
    if distance(own, other) <= TOLERANCE { own } else { other }
}

fn distance(one: Millis, other: Millis) -> Millis {
    Millis(one.0.abs_diff(other.0))
}

#[cfg(test)]
#[path = "dag_clock_test.rs"]
mod tests;
