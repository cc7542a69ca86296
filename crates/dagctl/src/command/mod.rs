//! One module for each noun of the command line; a noun's larger commands are in its folder.

pub mod access;
pub mod backup;
pub mod baseline;
pub mod cert;
pub mod completion;
pub mod console;
pub mod copies;
pub mod dag;
pub mod db;
pub mod events;
pub mod gate;
pub mod link;
pub mod lint;
pub mod local;
pub mod mail;
pub mod mailbox;
pub mod manual;
pub mod node;
pub mod notice;
pub mod ops;
pub mod report;
pub mod seed;
mod sheet;
pub mod site;
pub mod snapshot;
pub mod status;
pub mod witness_logs;
