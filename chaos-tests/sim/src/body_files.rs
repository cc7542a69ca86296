//! Short schedules that aim at body files: in each a disk tears, loses or misdirects writes to them, among power
//! cuts, a snapshot and a reseed. Few of the usual schedules damage one.

use crate::damage::SPARES_BODY_FILES;
use crate::dice::Dice;
use crate::nemesis::{DiskCall, Fault, Planned};
use crate::operator::{Asked, What};
use crate::schedule::{Schedule, Weather};
use crate::shape::{DATA_NODES, FIRST_DATABASE, LAST_DATABASE, WITNESS};

const BEFORE_MS: u64 = 4_000;
const FAULTS_MS: u64 = 14_000;

/// Draws such a schedule from a seed.
pub fn draw(seed: u64) -> Schedule {
    let mut dice = Dice::new(seed).fork("body files");
    let victim = dice.between(1, DATA_NODES);
    let usual = Schedule::draw(seed).weather;
    let weather = Weather { victim, pair: false, think_ms: 600, ..usual };
    let mut faults = vec![damage(&mut dice, victim), trouble(&mut dice, victim)];
    faults.extend([(); 2].map(|()| power_cut(&mut dice)));
    // A run needs five faults that happen; these do whatever else is broken.
    faults.extend([(); 3].map(|()| Fault::Reset { node: dice.between(1, DATA_NODES) }));
    faults.push(Fault::IsolateLeader { database: dice.between(FIRST_DATABASE, LAST_DATABASE) });
    let plan = |fault| Planned {
        at_ms: dice.below(FAULTS_MS - 3_000),
        for_ms: dice.between(200, 2_500),
        fault,
    };
    let mut faults: Vec<Planned> = faults.into_iter().map(plan).collect();
    faults.sort_by_key(|planned| planned.at_ms);

    let database = dice.between(FIRST_DATABASE, LAST_DATABASE);
    let snapshot = What::Snapshot { database, node: dice.between(1, DATA_NODES) };
    let reseed = What::Reseed { database, node: victim, whole: dice.chance(500), limit: 0 };
    let mut asked =
        [snapshot, reseed].map(|what| Asked { at_ms: dice.below(FAULTS_MS - 3_000), what });
    asked.sort_by_key(|asked| asked.at_ms);
    Schedule {
        seed,
        weather,
        before_ms: BEFORE_MS,
        losses: Vec::new(),
        faults_ms: FAULTS_MS,
        faults,
        asked: asked.into(),
    }
}

/// No faults, and snapshots until the first body files are rewritten.
pub fn snapshots(seed: u64) -> Schedule {
    let mut schedule =
        Schedule { before_ms: 1_000, faults_ms: 7_000, faults: Vec::new(), ..draw(seed) };
    schedule.weather.victim = WITNESS;
    let what = What::Snapshot { database: FIRST_DATABASE, node: 1 };
    schedule.asked =
        (0..7).map(|second| Asked { at_ms: second * 1_000, what: what.clone() }).collect();
    schedule
}

fn damage(dice: &mut Dice, node: u64) -> Fault {
    let draw = dice.bits() >> 16 & !SPARES_BODY_FILES;
    if dice.chance(400) { Fault::Misplaced { node, draw } } else { Fault::LostTail { node, draw } }
}

fn trouble(dice: &mut Dice, node: u64) -> Fault {
    let call = *dice.pick(&[DiskCall::Read, DiskCall::Write, DiskCall::Sync]);
    match dice.below(6) {
        0 => Fault::DiskFull { node },
        1 => Fault::DiskError { node, call, after: dice.below(20) },
        2 | 3 => Fault::DiskSlow { node, extra_ms: 20 },
        _ => damage(dice, node),
    }
}

fn power_cut(dice: &mut Dice) -> Fault {
    let node = dice.between(1, DATA_NODES);
    match dice.below(6) {
        0 => Fault::CrashAll,
        1 => Fault::Kill { node },
        _ => Fault::PowerCut { node, disk_calls: dice.between(1, 100) },
    }
}
