use alloc::vec::Vec;

use super::*;

/// Takes `samples` samples of a copy that gets one entry for each, and whose stages take the given numbers of samples.
fn observe(vitals: &mut Vitals, leads: bool, samples: u64, [sync, commit, apply]: [u64; 3]) {
    for last in 1..=samples {
        let committed = last.saturating_sub(commit);
        vitals.note(Sample {
            leads,
            last,
            durable: last.saturating_sub(sync),
            committed,
            applied: committed.saturating_sub(apply),
            ..Sample::default()
        });
    }
}

fn after(leads: bool, samples: u64, delays: [u64; 3]) -> Vitals {
    let mut vitals = Vitals::default();
    observe(&mut vitals, leads, samples, delays);
    vitals
}

fn idle(vitals: &mut Vitals, samples: u32) {
    (0..samples).for_each(|_| vitals.note(Sample::default()));
}

#[test]
fn the_slow_stage_names_the_ailment() {
    for (delays, ailment) in [
        ([0, 0, 0], None),
        ([1, 2, 1], None),
        ([8, 8, 0], Some(Ailment::SlowDisk)),
        ([5, 5, 0], Some(Ailment::SlowDisk)),
        ([0, 0, 8], Some(Ailment::SlowApply)),
        ([0, 99, 0], Some(Ailment::Unreplicated)),
    ] {
        assert_eq!(after(true, 12, delays).ailment(), ailment, "{delays:?}");
    }
    assert_eq!(after(false, 12, [0, 99, 0]).ailment(), None, "a follower commits nothing");
}

#[test]
fn a_busy_copy_that_makes_progress_is_never_sick() {
    let mut vitals = Vitals::default();
    for last in 3..10_000 {
        let (durable, applied) = (last - 2, last - 3);
        vitals.note(Sample {
            leads: true,
            last,
            durable,
            committed: durable,
            applied,
            ..Sample::default()
        });
        assert_eq!((vitals.ailment(), vitals.is_fit()), (None, true));
    }
}

#[test]
fn a_short_pause_is_no_ailment() {
    let mut vitals = after(true, 7, [99, 99, 0]);
    assert_eq!(vitals.ailment(), None);
    idle(&mut vitals, 1);
    observe(&mut vitals, true, 7, [99, 99, 0]);
    assert_eq!(vitals.ailment(), None);
}

#[test]
fn a_follower_is_unfit_before_a_leader_with_the_same_disk_is_sick() {
    for delay in 0..40 {
        for samples in 1..100 {
            let is_sick = after(true, samples, [delay, delay, 0]).ailment().is_some();
            // The follower may be one sample behind.
            let follower = after(false, samples - 1, [delay, delay, 0]);
            assert!(!(is_sick && follower.is_fit()), "{delay} after {samples}");
        }
    }
}

#[test]
fn a_disk_that_is_about_to_be_low_is_neither_sick_nor_fit() {
    for (free, ailment, fit) in
        [(999, Some(Ailment::LowDisk), false), (1249, None, false), (1250, None, true)]
    {
        let mut vitals = Vitals::default();
        let disk = DiskCondition { space: Space::of(free, 1000), ..DiskCondition::default() };
        vitals.note(Sample { disk, ..Sample::default() });
        assert_eq!((vitals.ailment(), vitals.is_fit(), vitals.is_prompt()), (ailment, fit, true));
    }
    assert_eq!(Space::of(0, 0), Space::Ample);
}

#[test]
fn a_flusher_that_keeps_rejecting_writes_is_a_slow_disk() {
    let mut vitals = Vitals::default();
    let disk = DiskCondition { flushing: Flushing::Overwhelmed, ..DiskCondition::default() };
    for samples in 1..=SICK {
        vitals.note(Sample { disk, ..Sample::default() });
        assert_eq!(vitals.ailment(), (samples == SICK).then_some(Ailment::SlowDisk));
        assert!(!vitals.is_fit());
    }
}

#[test]
fn probation_doubles_each_time_and_is_forgiven() {
    let mut vitals = Vitals::default();
    let probation = |vitals: &mut Vitals, ailment| {
        vitals.gave_way(ailment);
        let mut samples = 0;
        while !vitals.is_fit() {
            idle(vitals, 1);
            samples += 1;
        }
        samples
    };
    let lengths: Vec<u32> = (0..8).map(|_| probation(&mut vitals, Ailment::Unreplicated)).collect();
    assert_eq!(lengths, [32, 64, 128, 256, 512, 1024, 1200, 1200]);
    assert_eq!(probation(&mut vitals, Ailment::LowDisk), 0);
    idle(&mut vitals, FORGIVEN);
    assert_eq!(probation(&mut vitals, Ailment::SlowDisk), 32);
}

fn ids(ids: &[u64]) -> BTreeSet<ReplicaId> {
    ids.iter().copied().map(ReplicaId).collect()
}

fn healthy(replica: u64) -> VoterReport {
    let reaches = ids(&[1, 2, 3]);
    VoterReport { replica: ReplicaId(replica), fit: true, prompt: true, level: true, reaches }
}

/// Copy 1 leads, 2 is the other server and 3 the witness. Gives whether 1 transfers to 2, and whether it steps down.
fn decide(ailment: Ailment, change: fn(&mut [VoterReport; 3])) -> Option<(bool, bool)> {
    let mut voters = [healthy(1), healthy(2), VoterReport { fit: false, ..healthy(3) }];
    voters[0].prompt = ailment != Ailment::SlowDisk;
    change(&mut voters);
    let succession = successor(ailment, &voters[0], &voters[1..], &[ids(&[1, 2, 3])])?;
    assert_eq!(succession.to, ReplicaId(2));
    Some((succession.transfer, succession.step_down))
}

#[test]
fn a_sick_leader_gives_way_to_a_copy_that_can_commit() {
    assert_eq!(decide(Ailment::LowDisk, |_| {}), Some((true, false)));
    assert_eq!(decide(Ailment::SlowDisk, |_| {}), Some((true, true)));
    assert_eq!(decide(Ailment::SlowDisk, |it| it[1].level = false), Some((false, true)));
    let drops_large_packets = |it: &mut [VoterReport; 3]| {
        (it[0].reaches, it[1].reaches) = (ids(&[]), ids(&[3]));
    };
    assert_eq!(decide(Ailment::Unreplicated, drops_large_packets), Some((false, true)));
    let without_witness = |it: &mut [VoterReport; 3]| it[1].reaches = ids(&[1]);
    assert_eq!(decide(Ailment::LowDisk, without_witness), Some((true, false)));
    assert_eq!(decide(Ailment::SlowApply, without_witness), Some((true, false)));
    assert_eq!(decide(Ailment::SlowDisk, without_witness), None, "2 would wait for the same disk");
}

#[test]
fn leadership_stays_when_no_copy_would_do_better() {
    for ailment in [Ailment::LowDisk, Ailment::SlowDisk, Ailment::SlowApply, Ailment::Unreplicated]
    {
        assert_eq!(decide(ailment, |it| it[1].fit = false), None);
        assert_eq!(decide(ailment, |it| it.iter_mut().for_each(|it| it.reaches.clear())), None);
    }
    assert_eq!(decide(Ailment::Unreplicated, |_| {}), None, "the leader passes the test itself");
    assert_eq!(decide(Ailment::LowDisk, |it| it[1].level = false), None);
    assert_eq!(decide(Ailment::SlowDisk, |it| it[2].prompt = false), None);
}

#[test]
fn a_successor_needs_a_majority_of_both_sets_of_voters() {
    let leader = VoterReport { prompt: false, ..healthy(1) };
    let others = [healthy(2), healthy(3)];
    let chosen = |new: &[u64]| {
        successor(Ailment::SlowDisk, &leader, &others, &[ids(&[1, 2, 3]), ids(new)]).map(|it| it.to)
    };
    assert_eq!(chosen(&[2, 3, 4]), Some(ReplicaId(2)));
    assert_eq!(chosen(&[3, 4, 5]), None);
}
