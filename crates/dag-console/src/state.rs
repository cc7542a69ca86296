//! What the console keeps in memory and on disk. Nothing here knows the console, a request or a page.
//!
//! The tasks that fill this state, and the pages that show it, are in the modules above [`crate::console`].

pub mod arrivals;
pub mod baselines;
pub mod calendar;
pub mod errands;
pub mod fragments;
pub mod grants;
pub mod history;
pub mod journal;
pub mod ledger;
pub mod metrics;
pub mod probes;
pub mod searches;
pub mod sessions;
pub mod shown;
pub mod signals;
pub mod status_page;
