use alloc::vec;
use alloc::vec::Vec;

use super::*;
use crate::probe::{Component, Stretch};

const READING: Component = Component::Reading;
const OBJECTIVE: Objective = Objective { ratio: 0.999, period: 30 * 86_400 };
const NOW: u64 = 1_800_000_000;

fn set(record: &mut Record, database: &str, time: Range<u64>, condition: Condition) {
    record.set(database, READING, Span { from: time.start, to: time.end, condition });
}

#[test]
fn the_record_agrees_with_a_list_of_seconds() {
    let mut state = 7_u64;
    let mut random = |below: u64| {
        state =
            state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) % below
    };
    let mut record = Record::default();
    let mut seconds = [Condition::Unmeasured; 60];
    for _ in 0..5_000 {
        let from = random(60);
        let to = (from + random(12)).min(60);
        let condition =
            [Condition::Good, Condition::Failing, Condition::Unmeasured][random(3) as usize];
        set(&mut record, "DB", from..to, condition);
        seconds[from as usize..to as usize].fill(condition);
        let period = random(30)..30 + random(31);
        let wanted = &seconds[period.start as usize..period.end as usize];
        let spans = record.spans("DB", READING, period.clone());
        assert!(
            spans.windows(2).all(|it| it[0].to == it[1].from && it[0].condition != it[1].condition)
        );
        let found: Vec<_> =
            spans.iter().flat_map(|it| vec![it.condition; it.seconds() as usize]).collect();
        assert_eq!(found, wanted);
        let count = |condition| wanted.iter().filter(|it| **it == condition).count() as u64;
        let Availability { good, failing, unmeasured } =
            record.availability(["DB"], READING, period);
        assert_eq!(
            [good, failing, unmeasured],
            [Condition::Good, Condition::Failing, Condition::Unmeasured].map(count)
        );
    }
}

#[test]
fn databases_count_by_their_mailboxes_and_only_while_they_exist() {
    let mut record = Record::default();
    record.describe("large", 9, 0..u64::MAX);
    record.describe("late", 1, 50..u64::MAX);
    set(&mut record, "large", 0..80, Condition::Good);
    set(&mut record, "late", 50..100, Condition::Failing);
    let time = record.availability(["large", "late"], READING, 0..100);
    assert_eq!(time, Availability { good: 720, failing: 50, unmeasured: 180 });
    assert_eq!(record.availability(["unknown"], READING, 0..100).ratio(), None);
}

#[test]
fn a_full_record_loses_the_oldest_spans_of_what_flaps() {
    let mut record = Record::default();
    set(&mut record, "calm", 0..1_000, Condition::Good);
    (0..100).for_each(|at| set(&mut record, "flaps", at * 10..at * 10 + 5, Condition::Failing));
    record.trim(22);
    assert_eq!(record.availability(["calm"], READING, 0..1_000).good, 1_000);
    let kept: Vec<_> = record.measured("flaps", READING, 0..1_000).collect();
    assert_eq!((kept.len(), kept[0].from), (21, 790));
}

#[test]
fn a_budget_burns_only_while_both_windows_are_over_the_rate() {
    // Whether it is good before, the length of an outage, the time since its end, and the rule that applies.
    for (is_measured, length, ago, rate) in [
        (true, 51, 0, None),
        (true, 53, 0, Some(14.4)),
        (true, 53, 290, Some(14.4)),
        (true, 53, 300, None),
        (true, 300, 600, Some(6.0)),
        (true, 300, 1_800, None),
        (false, 10, 0, None),
        (false, 53, 0, Some(14.4)),
    ] {
        let mut record = Record::default();
        if is_measured {
            set(&mut record, "DB", 0..NOW, Condition::Good);
        }
        set(&mut record, "DB", NOW - ago - length..NOW - ago, Condition::Failing);
        let burn =
            OBJECTIVE.burn(|seconds| record.availability(["DB"], READING, NOW - seconds..NOW));
        assert_eq!(burn.map(|it| it.rule.rate), rate, "{length} s, {ago} s ago");
    }
    assert_eq!(OBJECTIVE.budget_left(Availability { unmeasured: 9, ..Default::default() }), None);
}

#[test]
fn a_clock_that_jumps_invents_no_time_and_overwrites_none() {
    let mut record = Record::default();
    let mut recorder = Recorder::new(0, NOW * 1_000);
    let mut steady = 0;
    let mut run = |wall: Range<u64>, condition| {
        for second in wall {
            recorder.set_clocks(steady, second * 1_000);
            recorder.write(&mut record, steady, [("DB", READING, Stretch { condition, since: 0 })]);
            steady += 1_000;
        }
        record.availability(["DB"], READING, 0..2 * NOW)
    };
    assert_eq!(run(NOW..NOW + 101, Condition::Failing).failing, 100);
    // A year ahead, and then back to before the start.
    let year = NOW + 365 * 86_400;
    assert_eq!(run(year..year + 11, Condition::Good).good, 10);
    let time = run(NOW - 20..NOW + 131, Condition::Good);
    assert_eq!((time.failing, time.good), (100, 10 + 19 + 30));
}
