//! Lists, sorts and threads whole folders from their rows and summaries.

mod facts;
pub mod flag_search;
mod order;
mod rows;
mod scan;
mod selection;
