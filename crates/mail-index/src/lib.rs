//! The files from which a copy answers searches without reading messages.
//!
//! A *segment* is an immutable file about a range of one mailbox's email ids. This crate builds, merges and
//! reads segments through [`Source`] and [`Sink`], and [`plan`] decides which ones to merge.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod file;
pub mod plan;
pub mod summary;
pub mod words;

pub use file::{Fault, Header, Sink, Source};
