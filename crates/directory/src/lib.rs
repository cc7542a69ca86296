//! The directory's machine: address to mailbox to database.
//!
//! A mailbox is made in three steps, each of which may be repeated: **reserve** its address here,
//! make it in its database, **confirm** it here. Whoever stops in between leaves a reservation; the
//! same request finishes it, and another one may take it over once it has lain for
//! [`RESERVED_MS`]. So an address is never lost to a caller that died, and two callers never make
//! two mailboxes of one address.
//!
//! What changes about a mailbox later is one order each; see `alter` and [`moves`]. Mailboxes from a backup are
//! entered by [`placing`]. Accounts, domains and forwards are in [`accounts`].
//!
//! What the directory says may be out of date where it is read from a passive copy. It may then
//! send a caller to the wrong place, which refuses; a message is never delivered by the directory's
//! word alone.
//!
//! | table | key | record |
//! | --- | --- | --- |
//! | 0x10 | folded address | [`MailboxKey`] |
//! | 0x11 | mailbox | [`MailboxRecord`] |
//! | 0x12 | database | [`MailboxCount`] |
//! | 0x13 | mailbox | [`MoveRecord`] |
//! | 0x14 | mailbox | [`accounts::AccountRecord`] |
//! | 0x15 | hash of the name | [`accounts::DomainRecord`] |
//! | 0x16 | hash of the source | [`accounts::ForwardRecord`] |
//! | 0x17 | (one), and a slot | [`accounts::feed`] |
//! | 0x1f | (one) | the content digest |
//! | 0xc0, 0xc1 | request id; time and request id | remembered requests |
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

pub mod accounts;
pub mod address;
mod alter;
mod apply;
pub mod command;
mod domains;
#[cfg(test)]
#[path = "fuzz_test.rs"]
mod fuzz;
pub mod moves;
pub mod placing;
pub mod query;
pub mod record;
pub mod response;

pub use apply::{RESERVED_MS, apply, digest};
pub use command::{
    ChangeAddresses, Claim, Command, Confirm, EndMove, Forget, Move, Order, Place, PlacedMailbox,
    Relocate, Reserve, Retire,
};
pub use domains::DomainCounts;
pub use record::{MailboxCount, MailboxKey, MailboxRecord, MoveRecord};
pub use response::{Altered, Outcome, Rejection, Reservation, Response};
