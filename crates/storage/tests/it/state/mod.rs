//! The states of copies: what both kinds promise, and what RocksDB alone must be shown to keep.

mod conformance;
mod damage;
mod erasure;
mod history;
mod limits;
mod salvage;
mod sim;
mod subject;
