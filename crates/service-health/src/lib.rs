//! The decisions about the service as its users see it. Time and measurements are arguments.
//!
//! | module | decides |
//! | --- | --- |
//! | [`probe`] | which probe is due, and where a fault lies |
//! | [`availability`] | interruptions, availability, and how fast the error budget burns |
//! | [`incident`] | when incidents open and resolve, and what the public is told |
//! | [`lookup`] | whether a domain is affected |
//! | [`baseline`] | what traffic is usual, and when it is not |
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod availability;
pub mod baseline;
pub mod incident;
pub mod lookup;
pub mod probe;
