//! The rules by which a machine joins a cluster with a token.
//!
//! The *inviter* is a running `dagctl init` or `dagctl invite`. The *newcomer* is `dagctl join`. They exchange two
//! requests over TLS, which the newcomer verifies against the CA that its token pins:
//!
//! ```text
//! newcomer                                     inviter
//!   stores new private keys
//!   Claim(secret, nonce, public keys)   ──►    Open ─► Claimed, stored before the response
//!                                       ◄──    Welcome(terms, certificates)
//!   stores the welcome, installs it
//!   Confirm(secret, nonce)              ──►    Claimed ─► Confirmed
//! ```
//!
//! Each side stores its state before it acts on it, so either may be killed at any point and run again.
//!
//! | module | what it decides |
//! | --- | --- |
//! | [`layout`] | which machines form a valid cluster, and what each of them is told |
//! | [`token`] | the text that a person carries to the newcomer |
//! | [`message`] | the requests and responses |
//! | [`ledger`] | the inviter's response to a request |
//! | [`admission`] | whether a token may be used on this machine |
//! | [`renewal`] | which certificates are renewed without an operator |
//! | [`refusal`] | the reasons for a refusal, with their stable codes |
//!
//! Time and random bytes are arguments. Times are seconds since 1970.

#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod admission;
#[cfg(test)]
#[path = "fuzz_test.rs"]
mod fuzz;
pub mod layout;
pub mod ledger;
pub mod message;
pub mod refusal;
pub mod renewal;
#[cfg(test)]
mod samples;
pub mod token;
