//! The decisions of a backup that could lose mail. Pure.
//!
//! | Question | Answer |
//! | --- | --- |
//! | What does a round take from a database? | [`Round`], [`Capture`] |
//! | Which mailboxes enter and leave the mirror, and until when is each complete? | [`Ledger`] |
//! | Which bodies must a segment contain? | [`body_to_save`] |
//! | When does a mailbox need a base? | [`entrance`], [`base_due_ms`] |
//! | Is a mailbox protected? | [`Losses::verdict`] |
//! | What may be deleted? | [`oldest_retained`], [`may_delete`] |
//! | Which time dates a point, and which expires one? | [`DagTime`] |
//! | May the agent write at all? | [`accepts_dag`], [`is_clock_right`], [`is_sole_writer`] |
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;

mod bases;
mod bodies;
mod directory;
mod expiry;
mod guards;
mod ledger;
mod protection;
mod round;
mod time;

pub use crate::bases::{Entrance, base_due_ms, entrance};
pub use crate::bodies::body_to_save;
pub use crate::directory::{Directory, Kind, Listing, Presence, Slot};
pub use crate::expiry::{may_delete, oldest_retained};
pub use crate::guards::{
    CLOCK_TOLERANCE_MS, accepts_dag, clock_offset_ms, is_clock_right, is_sole_writer,
};
pub use crate::ledger::{Effects, Entry, Ledger, Progress, is_awaited};
pub use crate::protection::{Losses, Start, Verdict};
pub use crate::round::{Capture, Method, Round, Step};
pub use crate::time::{DAG_TOLERANCE_MS, DagTime, is_in_future};
