//! What the console keeps in memory and on disk. Nothing here knows the console, a request or a page.
//!
//! The tasks that fill this state, and the pages that show it, are in the modules of the same names at the top of
//! the crate.

pub mod baselines;
pub mod calendar;
pub mod history;
pub mod journal;
pub mod probes;
pub mod searches;
pub mod sessions;
pub mod shown;
pub mod status_page;
