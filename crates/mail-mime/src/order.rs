//! The order of SORT and the trees of THREAD (RFC 5256, RFC 5957).
//!
//! A node computes them from stored keys, and a gateway from headers if the node cannot. Headers are in UTF-8.

mod collation;
mod forest;
mod references;
mod sorter;
mod threader;

pub use collation::{Subject, address_key, field_of, sent_date, subject};
pub use references::{TooComplex, linking_ids};
pub use sorter::Sorter;
pub use threader::{ThreadKeys, Threader, Threads};
