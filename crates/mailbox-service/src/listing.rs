//! Lists, sorts and threads whole folders from their rows and summaries.

mod facts;
mod order;
mod rows;
mod scan;
mod selection;
