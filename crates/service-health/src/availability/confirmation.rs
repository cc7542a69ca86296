//! Evidence that unmeasured time was an outage.

use alloc::vec::Vec;
use core::ops::Range;

use super::{Condition, Record, Span};
use crate::probe::Component;

/// The periods in which at least `needed` nodes did not run. Each list has the disjoint absences of one node.
pub fn overlap<'a>(
    absences: impl Iterator<Item = &'a [Range<u64>]>,
    needed: usize,
) -> Vec<Range<u64>> {
    let all = absences.flatten().filter(|it| !it.is_empty());
    let mut changes: Vec<(u64, bool)> =
        all.flat_map(|it| [(it.start, true), (it.end, false)]).collect();
    changes.sort_unstable();
    let (mut periods, mut absent, mut since) = (Vec::new(), 0, 0);
    for (time, starts) in changes {
        absent += usize::from(starts);
        match starts {
            true if absent == needed => since = time,
            false if absent == needed => periods.push(since..time),
            _ => {}
        }
        absent -= usize::from(!starts);
    }
    periods
}

impl Record {
    /// Turns the unmeasured time of `period` into an interruption, and returns whether there was any. What was measured
    /// stays, and so does the time before a database's first measurement and after its removal.
    pub fn confirm(&mut self, database: &str, component: Component, period: Range<u64>) -> bool {
        let Some(first) = self.measured(database, component, 0..u64::MAX).next() else {
            return false;
        };
        let period = period.start.max(first.from)..period.end.min(self.life(database).end);
        let mut gaps = self.spans(database, component, period);
        gaps.retain(|it| it.condition == Condition::Unmeasured);
        for gap in &gaps {
            self.set(database, component, Span { condition: Condition::Failing, ..*gap });
        }
        !gaps.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_simultaneous_absences_turn_only_unmeasured_time_into_an_interruption() {
        let rolling: [&[Range<u64>]; 2] = [&[10..20, 100..400], &[20..30, 150..420]];
        let periods = overlap(rolling.into_iter(), 2);
        assert_eq!(periods, [Range { start: 150, end: 400 }]);
        assert!(overlap(rolling.into_iter(), 3).is_empty());

        let mut record = Record::default();
        for (from, to) in [(50, 160), (390, 500)] {
            record.set("DB1", Component::Reading, Span { from, to, condition: Condition::Good });
        }
        assert!(record.confirm("DB1", Component::Reading, periods[0].clone()));
        assert!(!record.confirm("DB1", Component::Reading, 0..400));
        assert!(!record.confirm("DB1", Component::Sending, 0..400));
        assert_eq!(record.availability(["DB1"], Component::Reading, 0..500).failing, 230);
    }
}
