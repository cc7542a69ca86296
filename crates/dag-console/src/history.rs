//! What happened: measurements, events and notes, and the pages that show them.
//!
//! Each console collects for itself and needs no majority, so it keeps the last minutes of a site that is lost.
//! Pages read only memory.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`collect`], [`reading`] | asks nodes and gateways for their counters, and turns them into samples |
//! | [`follow`] | archives the nodes' audit log and the changes of the verdict |
//! | [`exchange`] | fetches the notes of other consoles, and serves this one's |
//! | [`graphs`], [`chart`] | the page Graphs and the overview's graph |
//! | [`timeline`] | the page Timeline and the overview's list |

mod chart;
mod collect;
pub mod exchange;
mod follow;
#[cfg(test)]
#[path = "history/fuzz_test.rs"]
mod fuzz;
pub mod graphs;
mod reading;
pub mod timeline;

use std::sync::Arc;

use crate::console::Console;
use crate::lock;
use crate::state::history::History;
use crate::web::Markup;

/// Starts the tasks that fill the console's history.
pub fn start(console: Arc<Console>) {
    let (help, failures) = ("Failed writes of history files", &console.history.write_failures);
    lock(&console.registry).register("history_write_failures", help, failures.clone());
    console.spawn(collect::run);
    console.spawn(follow::best_node);
    console.spawn(follow::other_nodes);
    console.spawn(follow::verdicts);
    for peer in console.settings.peers.clone() {
        console.spawn(move |console| exchange::pull(console, peer));
    }
}

/// The overview's graph of deliveries, for those who may call `GetCounters`.
pub fn deliveries_card(history: &History) -> askama::Result<Markup> {
    history.card(|derived| &mut derived.deliveries, graphs::card)
}

/// The overview's list of recent events, for those who may call `ListEvents`.
pub fn events_card(history: &History) -> askama::Result<Markup> {
    history.card(|derived| &mut derived.events, timeline::card)
}
