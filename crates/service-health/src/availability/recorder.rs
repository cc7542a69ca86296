//! From the stretches of a steady clock to spans of a wall clock that may jump.

use core::ops::Range;

use super::{Record, Span};
use crate::probe::{Component, Stretch};

/// The two clocks may drift apart by this many milliseconds before it counts as a jump.
const JUMP: u64 = 2_000;

/// Writes the present into a [`Record`].
///
/// Time that the wall clock skips stays unmeasured. Time that it repeats keeps its first measurements.
#[derive(Debug, Clone)]
pub struct Recorder {
    /// The same moment on the steady clock and on the wall clock, in milliseconds.
    steady: u64,
    wall: u64,
    /// The seconds that may be written: those up to the next that was already in the record.
    free: Range<u64>,
}

impl Recorder {
    /// Starts at a moment of both clocks, in milliseconds.
    pub fn new(steady: u64, wall: u64) -> Self {
        Self { steady, wall, free: 0..0 }
    }

    /// Compares the clocks, and follows a jump of the wall clock.
    pub fn set_clocks(&mut self, steady: u64, wall: u64) {
        if self.wall_ms(steady).abs_diff(wall) > JUMP {
            *self = Self::new(steady, wall);
        }
    }

    /// A time of the steady clock in Unix seconds.
    pub fn unix(&self, steady: u64) -> u64 {
        self.wall_ms(steady) / 1_000
    }

    fn wall_ms(&self, steady: u64) -> u64 {
        (self.wall + steady).saturating_sub(self.steady)
    }

    /// Records the stretches up to `now` of the steady clock. Returns false while the wall clock repeats
    /// recorded time.
    pub fn write<'a>(
        &mut self,
        record: &mut Record,
        now: u64,
        stretches: impl IntoIterator<Item = (&'a str, Component, Stretch)>,
    ) -> bool {
        let to = self.unix(now);
        if !self.free.contains(&to) {
            self.free = to..record.next_measured(to).unwrap_or(u64::MAX);
        }
        let floor = self.free.start;
        for (database, component, Stretch { condition, since }) in stretches {
            record.set(
                database,
                component,
                Span { from: self.unix(since).max(floor), to, condition },
            );
        }
        !self.free.is_empty()
    }
}
