//! Planted faults of rules that only a whole cluster can break: each scene finds its fault when it is
//! planted. The program `schedules` runs the same scenes and seeds without a fault.
//!
//! One test, because a fault is planted for the whole process.

use dag_types::Mutant;
use sim::witness::{Loss, of_losses};
use sim::{flip, interrupted, leases, panics, sick, stale, stray, turned_back, upgrade};

fn lose(seed: u64, loss: Loss) -> Vec<String> {
    sim::run::run(&of_losses(seed, vec![loss]), false).words()
}

#[test]
fn every_planted_fault_breaks_its_scene() {
    panics::keep();
    type Scene = fn(u64) -> Vec<String>;
    let scenes: [(Mutant, Scene, &str); 17] = [
        (Mutant::SickLeaderStays, sick::leader, "L1"),
        (Mutant::LeaseRead, stale::run, "R1"),
        (Mutant::HeartbeatIgnoresVote, stale::run, "R1"),
        (Mutant::UnknownEntrySkipped, upgrade::run, "U1"),
        (Mutant::WrongGenerationAccepted, stray::run, "G1"),
        (Mutant::ShorterLeaseAwaited, sim::growth::timeouts, "C3"),
        (Mutant::NoDriftMargin, leases::drift, "C2"),
        (Mutant::ColdStartUnconfirmed, leases::silent_site, "C1"),
        (Mutant::ConfirmationNeverLapses, leases::silent_site, "C1"),
        (Mutant::SeedUnchecked, flip::run, "F1"),
        (Mutant::TurnedBackDiskVotes, turned_back::run, "A1"),
        (Mutant::ExpiryByOneClock, sim::clock_jumps::run, "T1"),
        (Mutant::RepairNotVerified, sim::bad_bodies::run, "B1"),
        (Mutant::TailNotScanned, |seed| sim::indexing::run(seed).findings, "X1"),
        (Mutant::ChoiceForgotten, interrupted::reform, "J1"),
        (Mutant::PathMovePlannedAgain, interrupted::path_move, "J2"),
        (Mutant::OneDiskAcknowledges, sim::holders::last_disk, "A9"),
    ];
    for (mutant, scene, rule) in scenes {
        for seed in 1..=3 {
            Mutant::plant(Some(mutant));
            let found = scene(seed);
            Mutant::plant(None);
            // Panics are kept for the simulation, so their words are printed here.
            println!("{mutant:?}, seed {seed}: {found:?}");
            assert!(found.iter().any(|what| what.starts_with(rule)));
        }
    }

    // The merge must cope with the purges that a DAG below version 5 permits in one site.
    Mutant::plant(Some(Mutant::ChangesWhileApart));
    let played = [1, 2, 3, 72].map(sim::parted_sites::run);
    Mutant::plant(None);
    println!("ChangesWhileApart: {played:#?}");
    assert!(played.iter().all(|run| run.findings.is_empty()));
    assert!(played.iter().any(|run| run.has_lost("Purge")));

    // Only odd seeds choose the site that did not jump when it was activated.
    Mutant::plant(Some(Mutant::ChosenBranchStaysBelow));
    let found = sim::lost_site::fork(1);
    Mutant::plant(None);
    println!("ChosenBranchStaysBelow, seed 1: {found:?}");
    assert!(found.iter().any(|what| what.starts_with("A6")));

    // Whether the witness gets to lead depends on timing, so not every seed finds these.
    for (mutant, loss, rule) in [
        (Mutant::BodyReleasedEarly, Loss::InTurn(1), "W1"),
        (Mutant::WitnessServes, Loss::InTurn(1), "W2"),
        (Mutant::HandOverToShorter, Loss::SitesInTurn, "W3"),
        (Mutant::EmptyStateSent, Loss::SitesInTurn, "M9"),
        (Mutant::VoteBeforeLevel, Loss::VotersChangeAtOnce, "W1"),
    ] {
        Mutant::plant(Some(mutant));
        let seed = (1..=8)
            .find(|seed| lose(*seed, loss.clone()).iter().any(|what| what.starts_with(rule)));
        Mutant::plant(None);
        println!("{mutant:?}: found by seed {seed:?}");
        assert!(seed.is_some_and(|seed| lose(seed, loss).is_empty()));
    }
}
