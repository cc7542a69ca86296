//! The pages that only show.

mod backups;
mod dag;
pub mod databases;
mod grid;
pub mod mailboxes;
pub mod manual;
pub mod nodes;
pub mod overview;
pub mod readiness;
mod rehearsals;
mod site_map;
