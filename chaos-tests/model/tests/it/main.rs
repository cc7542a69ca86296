//! A small bound of every model, and every mutant found.
//!
//! A mutant is planted in the whole process, so everything runs in one test.

use std::time::Duration;

use model::explore::{Bound, explore, hunt, hunted};
use model::lease::{Change, Lease};
use model::marks::Marks;
use model::mounting::Mounting;
use model::pairing::Pairing;
use model::sites::Sites;
use model::steps::Steps;

/// A model that is not through by then on a busy machine has explored enough for every day.
const SHORT: Duration = Duration::from_secs(5);
/// Ends only a hunt that would never end: how long one takes depends on the load of the machine.
const LONG_ENOUGH: Duration = Duration::from_secs(1_800);

#[test]
fn nothing_breaks_up_to_a_small_bound_and_every_mutant_is_found() {
    let clean = [
        explore("steps", Steps, Bound::steps(SHORT, 8)),
        explore("mounting", Mounting, Bound::steps(SHORT, 8)),
        explore("marks", Marks::default(), Bound::steps(SHORT, 8)),
        explore("pairing", Pairing::default(), Bound::steps(SHORT, 12)),
        explore("lease", Lease { ticks: 6, ..Lease::default() }, Bound::steps(SHORT, 8)),
        explore("longer lease", Lease::changing(Change::Longer), Bound::steps(SHORT, 8)),
        explore("shorter lease", Lease::changing(Change::Shorter), Bound::steps(SHORT, 8)),
        explore("sites", Sites::default(), Bound::steps(SHORT, 4)),
        explore("takeover", Sites::takeover(true), Bound::steps(SHORT, 6)),
        explore("takeover without a witness", Sites::takeover(false), Bound::steps(SHORT, 6)),
    ];
    for explored in &clean {
        println!("{}", explored.words());
        assert!(explored.broken.is_none(), "{}", explored.words());
        assert!(explored.states > 100, "{} explored too little", explored.model);
    }
    for mutant in hunted() {
        let explored = hunt(mutant, LONG_ENOUGH);
        println!("{mutant:?}: {}", explored.words());
        assert!(explored.broken.is_some(), "{mutant:?} was not found");
    }
}
