//! Entries on their way to and from a witness. [`dag_types::witness`] has the rule.
//!
//! ```text
//!  leader ── committed without the witness ──► stub    ─┐ witness ── while it leads ──► a copy unseals,
//!         ── the other servers stall ────────► sealed  ─┘                               and takes no stub
//! ```

mod receiver;
mod seal;
mod sender;

pub(crate) use receiver::admit;
pub(crate) use seal::SealKey;
pub(crate) use sender::{Metrics, WitnessSender, ends_of_servers, released};
