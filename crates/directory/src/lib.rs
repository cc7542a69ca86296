//! The directory's machine: address to mailbox to database.
//!
//! A mailbox is made in three steps, each of which may be repeated: **reserve** its address here,
//! make it in its database, **confirm** it here. Whoever stops in between leaves a reservation; the
//! same request finishes it, and another one may take it over once it has lain for
//! [`RESERVED_MS`]. So an address is never lost to a caller that died, and two callers never make
//! two mailboxes of one address.
//!
//! What changes about a mailbox later is one order each; see `alter` and [`moves`]. Mailboxes from a backup are
//! entered by [`placing`]. Accounts, domains and forwards are in [`accounts`]. What a lost site has changed
//! returns by [`merge`], which needs the [`stamps`] and writes the [`report`]. [`holds`] outlast the restore of a database.
//! A move that the directory has forgotten leaves [`strays`].
//!
//! What the directory says may be out of date where it is read from a passive copy. It may then
//! send a caller to the wrong place, which refuses; a message is never delivered by the directory's
//! word alone.
//!
//! [`table`] declares the rows. The content digest (0x1f) and the remembered requests (0xc0 and 0xc1) are those of
//! `dag_types`.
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
pub mod holds;
pub mod merge;
pub mod moves;
pub mod placing;
pub mod query;
pub mod record;
pub mod report;
pub mod response;
pub mod shares;
pub mod stamps;
pub mod strays;
pub mod table;

pub use apply::{RESERVED_MS, apply, digest};
pub use command::{
    ChangeAddresses, Claim, Command, Confirm, EndMove, Forget, Move, Order, Place, PlacedMailbox,
    Relocate, Reserve, Retire,
};
pub use domains::DomainCounts;
pub use record::{MailboxCount, MailboxKey, MailboxRecord, MoveRecord};
pub use response::{Altered, Outcome, Rejection, Reservation, Response};
