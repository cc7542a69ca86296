//! When a leader that cannot serve gives way, and to whom.
//!
//! Raft keeps a leader in office for as long as its heartbeats arrive, even if it commits nothing. So every copy
//! watches its own [`Vitals`], and a leader with an [`Ailment`] looks for a [`successor`]. It gives way only to a
//! copy that passes the test that it fails itself, by a margin. If all copies are equally sick, none passes, and
//! leadership stays where it is.
//!
//! Nothing here affects safety: a leader may step down at any time.

use alloc::collections::BTreeSet;
use core::fmt;

use crate::{Millis, Mutant, ReplicaId};

/// The interval between two [`Sample`]s. Waits are counted in samples rather than by a clock, so a process that
/// was frozen does not blame its disk for the pause.
pub const SAMPLE_INTERVAL: Millis = Millis(250);

/// A successor must not have kept an entry waiting for this many samples.
const SUSPECT: u32 = 3;
/// An entry that waits this long uses up most of a client's attempt.
const SLOW: u32 = 4;
/// A copy is sick after entries have been slow for this long without a break.
const SICK: u32 = 8;
/// How long after its last suspect wait a copy becomes a successor again.
const RECOVERY: u32 = 16;
/// The same after it gave way. This doubles each time, because some ailments appear only on the leader.
const FIRST_PROBATION: u32 = 32;
const PROBATION_MAX: u32 = 1200;
/// The doubling starts over after a quarter of an hour without giving way.
const FORGIVEN: u32 = 3600;

/// Why a copy cannot serve as the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Ailment {
    /// Its volume has less free space than the reserve.
    LowDisk,
    /// Its disk does not make the log or the state durable in time.
    SlowDisk,
    /// It does not apply committed entries in time.
    SlowApply,
    /// It leads and its entries are not committed in time, or full-size packets do not reach a majority.
    Unreplicated,
    /// Its disk keeps losing message bodies.
    FailingDisk,
}

impl fmt::Display for Ailment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::LowDisk => "its volume has less free space than the reserve",
            Self::SlowDisk => "its disk takes more than a second to store a write",
            Self::SlowApply => "it takes more than a second to apply a committed write",
            Self::Unreplicated => "its writes do not reach a majority of the voters in time",
            Self::FailingDisk => "its disk keeps losing message bodies",
        })
    }
}

/// The free space of a copy's volume.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Space {
    /// Comfortably above the reserve.
    #[default]
    Ample,
    /// Less than a quarter above the reserve. Equal disks fill together, so a failover would gain nothing.
    Scarce,
    /// Below the reserve: writes are rejected.
    Exhausted,
}

impl Space {
    /// Classifies `free` bytes on a volume that keeps `reserve` bytes back.
    pub fn of(free: u64, reserve: u64) -> Self {
        match free.checked_sub(reserve) {
            None => Self::Exhausted,
            Some(spare) if spare < reserve / 4 => Self::Scarce,
            Some(_) => Self::Ample,
        }
    }
}

/// How far the flushing of a copy's state is behind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Flushing {
    /// Writes are not affected.
    #[default]
    Current,
    /// Writes are slowed down.
    Behind,
    /// Writes are rejected.
    Overwhelmed,
}

/// What a node knows about the disk of one copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskCondition {
    /// Its free space.
    pub space: Space,
    /// Whether it keeps up with the copy's state.
    pub flushing: Flushing,
    /// Whether it keeps losing what was written to it.
    pub is_failing: bool,
}

/// A copy at one moment. Positions are numbers of entries from the start of the log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Sample {
    /// Whether it leads.
    pub leads: bool,
    /// The end of its log.
    pub last: u64,
    /// How much of that is durable.
    pub durable: u64,
    /// How much it knows to be committed.
    pub committed: u64,
    /// How much it has applied.
    pub applied: u64,
    /// Its disk.
    pub disk: DiskCondition,
    /// So many voters receive only its small packets that the others are no majority.
    pub loses_large_packets: bool,
}

/// How long entries wait in one stage of a write.
#[derive(Debug, Clone, Copy, Default)]
struct Backlog {
    /// The end of the entries that are being timed.
    awaited: Option<u64>,
    /// For how many samples they have waited.
    waited: u32,
    /// The same, including the slow entries directly before them.
    episode: u32,
}

impl Backlog {
    fn note(&mut self, entered: u64, left: u64) {
        if self.awaited.is_some_and(|awaited| left < awaited && awaited <= entered) {
            self.waited = self.waited.saturating_add(1);
            self.episode = self.episode.saturating_add(1);
            return;
        }
        let awaited = (left < entered).then_some(entered);
        let continues = awaited.is_some() && self.waited >= SLOW;
        let episode = if continues { self.episode.saturating_add(1) } else { 0 };
        *self = Self { awaited, waited: 0, episode };
    }

    fn is_sick(&self) -> bool {
        self.episode >= SICK
    }
}

/// What a copy has observed about itself.
#[derive(Debug, Clone, Default)]
pub struct Vitals {
    space: Space,
    is_disk_failing: bool,
    loses_large_packets: bool,
    /// From appending to durable.
    sync: Backlog,
    /// From committed to applied.
    apply: Backlog,
    /// From appending to applied, while it leads.
    write: Backlog,
    /// For how many samples the flusher has been rejecting writes.
    overwhelmed: u32,
    /// Samples until its disk counts as prompt again.
    disk_recovery: u32,
    /// Samples until it may be a successor again for any other reason.
    recovery: u32,
    /// The length of its last probation, and the samples since it began.
    probation: Option<(u32, u32)>,
}

impl Vitals {
    /// Takes the next sample.
    pub fn note(&mut self, sample: Sample) {
        let Sample { leads, last, durable, committed, applied, disk, loses_large_packets } = sample;
        self.loses_large_packets = loses_large_packets;
        (self.space, self.is_disk_failing) = (disk.space, disk.is_failing);
        self.sync.note(last, durable);
        self.apply.note(committed.min(last), applied);
        self.write.note(if leads { last } else { applied }, applied);
        self.overwhelmed = match disk.flushing {
            Flushing::Overwhelmed => self.overwhelmed.saturating_add(1),
            Flushing::Current | Flushing::Behind => 0,
        };
        let renewed = |left: u32, is_suspect: bool| {
            left.saturating_sub(1).max(if is_suspect { RECOVERY } else { 0 })
        };
        self.disk_recovery = renewed(self.disk_recovery, self.sync.waited >= SUSPECT);
        let is_behind = self.apply.waited >= SUSPECT || disk.flushing != Flushing::Current;
        self.recovery = renewed(self.recovery, is_behind);
        let aged = self.probation.map(|(length, age)| (length, age + 1));
        self.probation = aged.filter(|(_, age)| *age < FORGIVEN);
    }

    /// What keeps it from serving, if anything. A cause on this node comes before its effect.
    pub fn ailment(&self) -> Option<Ailment> {
        if self.sync.is_sick() || self.overwhelmed >= SICK {
            Some(Ailment::SlowDisk)
        } else if self.apply.is_sick() {
            Some(Ailment::SlowApply)
        } else if self.write.is_sick() || self.loses_large_packets {
            Some(Ailment::Unreplicated)
        } else if self.space == Space::Exhausted {
            Some(Ailment::LowDisk)
        } else {
            self.is_disk_failing.then_some(Ailment::FailingDisk)
        }
    }

    /// Whether a leader can count on its prompt acknowledgement.
    pub fn is_prompt(&self) -> bool {
        self.disk_recovery == 0
    }

    /// Whether it could take over from a sick leader, as far as this node is concerned.
    pub fn is_fit(&self) -> bool {
        self.space == Space::Ample
            && !self.is_disk_failing
            && !self.loses_large_packets
            && self.is_prompt()
            && self.recovery == 0
    }

    /// It gave up leadership because of `ailment`.
    pub fn gave_way(&mut self, ailment: Ailment) {
        self.write = Backlog::default();
        // Free space is measured the same way on every copy, so it cannot mislead anyone.
        if ailment != Ailment::LowDisk {
            let length = self.probation.map_or(FIRST_PROBATION, |(last, _)| 2 * last);
            let length = length.min(PROBATION_MAX);
            (self.recovery, self.probation) = (length, Some((length, 0)));
        }
    }
}

/// A voter, by its own answer to a sick leader.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VoterReport {
    /// Which.
    pub replica: ReplicaId,
    /// It is allowed to become active, and [`Vitals::is_fit`].
    pub fit: bool,
    /// See [`Vitals::is_prompt`].
    pub prompt: bool,
    /// It has every committed entry.
    pub level: bool,
    /// The voters that received full-size packets from it.
    pub reaches: BTreeSet<ReplicaId>,
}

/// How a sick leader gives way. At least one of the two ways is open.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Succession {
    /// The copy that can serve.
    pub to: ReplicaId,
    /// Leadership can be transferred, which saves the election timeout.
    pub transfer: bool,
    /// Otherwise the leader steps down, and the others elect a new one without it.
    pub step_down: bool,
}

/// Chooses who takes over from `leader`, if anyone. `others` are the voters that answered, the preferred one
/// first. `voter_sets` has two sets while the voters are being changed.
pub fn successor(
    ailment: Ailment,
    leader: &VoterReport,
    others: &[VoterReport],
    voter_sets: &[BTreeSet<ReplicaId>],
) -> Option<Succession> {
    if Mutant::SickLeaderStays.planted() {
        return None;
    }
    // Whether `copy`, as the leader, would be acknowledged promptly by a majority.
    let commits = |copy: &VoterReport, counts_leader: bool| {
        let voters = others.iter().chain(counts_leader.then_some(leader));
        let helpers = voters.filter(|it| it.prompt && copy.reaches.contains(&it.replica));
        let quorum: BTreeSet<ReplicaId> =
            helpers.map(|it| it.replica).chain([copy.replica]).collect();
        voter_sets.iter().all(|set| 2 * set.intersection(&quorum).count() > set.len())
    };
    // Its disk and its links work, so the delay lies elsewhere, and a successor would inherit it.
    if ailment == Ailment::Unreplicated && commits(leader, false) {
        return None;
    }
    others.iter().filter(|copy| copy.fit).find_map(|copy| {
        let transfer = copy.level && leader.reaches.contains(&copy.replica) && commits(copy, true);
        // A leader with a low or failing disk still serves most calls, so it waits until a transfer is possible.
        let can_wait = matches!(ailment, Ailment::LowDisk | Ailment::FailingDisk);
        let step_down = !can_wait && commits(copy, false);
        (transfer || step_down).then_some(Succession { to: copy.replica, transfer, step_down })
    })
}

#[cfg(test)]
#[path = "fitness_test.rs"]
mod tests;
