//! A scene: a few things that happen in a fixed order while no fault is drawn, for what schedules make too seldom.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::panics;
use crate::schedule::Schedule;
use crate::world::World;

/// What a scene lacks to prove anything.
pub type Missing = &'static str;

/// A schedule without faults and requests, whose network loses nothing.
pub fn calm(seed: u64) -> Schedule {
    let mut schedule = Schedule::draw(seed);
    schedule.faults.clear();
    schedule.asked.clear();
    schedule.weather.loss_permille = 0;
    schedule.weather.erases = false;
    schedule.weather.gather_ms = None;
    schedule
}

/// Plays a scene; gives what was found. Where a rule is left out, Raft itself may panic.
pub fn play(
    schedule: &Schedule,
    scene: impl FnOnce(&mut World) -> Result<(), Missing>,
) -> Vec<String> {
    let mut world = World::new(schedule, false);
    let ended = catch_unwind(AssertUnwindSafe(|| scene(&mut world)));
    let mut found = std::mem::take(&mut world.findings);
    found.extend(match ended {
        Ok(ended) => ended.err().map(|what| format!("S9: {what}")),
        Err(_) => panics::take().map(|what| format!("P1: a task panicked: {what}")),
    });
    let _ = catch_unwind(AssertUnwindSafe(|| world.end()));
    let _ = catch_unwind(AssertUnwindSafe(|| drop(world)));
    let _ = panics::take();
    found
}
