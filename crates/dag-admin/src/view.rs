//! What the overviews show, as values. Their field names are the JSON of `dagctl`, and never change.

pub mod backups;
pub mod certificates;
pub mod copies;
pub mod databases;
pub mod events;
pub mod gates;
pub mod indexes;
pub mod queues;
pub mod rehearsals;
pub mod site_loss;
pub mod sites;
pub mod status;
pub mod unmerged;
pub mod verification;
pub mod witness_logs;
