//! What a mail front end uses to reach its mailboxes, wherever they are active.
//!
//! A [`Client`] is given some nodes' endpoints and finds the rest by itself: which mailbox an
//! address belongs to, which database that is in, which node serves the database at the moment. It
//! keeps what it learned and follows the hints of nodes that know better.
//!
//! Each operation is a series of short *attempts* within one total *patience*, all with the same
//! request id or delivery id, so that it is carried out once however many of them reach a node:
//!
//! ```text
//! locate -> attempt -> counted answer           done
//!    ^         |-----> refusal with a hint      the node named, at once
//!    |         |-----> refusal, broken, silent  pause with jitter, next node, same id
//!    +---------+-----> mailbox moved            locate again, same id
//!              +-----> rejection                an error for the caller
//! ```
//!
//! An answer counts only if it arrived before its attempt's end and does not belong to an older
//! lineage than the newest one seen (a site that was cut off may still talk). When the patience is
//! over, [`Error::TimedOut`] says whether the operation may have been carried out.
//!
//! | file | idea |
//! | --- | --- |
//! | `client.rs` | the calls of a front end |
//! | `requests.rs` | the rest of the API: requests as they are, with place and id filled in |
//! | `forward.rs` | any request of another program, for a proxy |
//! | `lifecycle.rs` | mailboxes deleted, brought back, moved, readdressed |
//! | `accounts.rs` | accounts, domains and forwards |
//! | `watch.rs` | what changes, over failovers |
//! | `notifications.rs` | which of many mailboxes changed, on one stream per database |
//! | `shadows.rs` | the shadows of queued mail, and the leases of the outbox |
//! | `spool.rs` | a large message on its way in, kept out of memory |
//! | `deliver.rs` | one message to many recipients, grouped by database |
//! | `session.rs`, `stream.rs` | many deliveries in flight on one stream per database |
//! | `ask.rs`, `ask/upload.rs` | the series of attempts; those that carry a large message |
//! | `queue.rs` | requests that wait for their turn |
//! | `tls.rs` | certificates, and why they were not taken |
//! | `lineage.rs` | which answers come too late by a whole site |

// Front ends outside of this repository use this crate.
#![warn(missing_docs)]

mod accounts;
mod ask;
mod chunks;
mod client;
mod deliver;
mod detour;
mod doubt;
mod error;
mod forward;
mod lifecycle;
mod lineage;
mod message;
mod nodes;
mod notifications;
mod options;
mod person;
mod places;
mod queue;
mod requests;
mod scope;
mod session;
mod shadows;
mod spool;
mod stream;
pub mod tls;
mod trial;
mod watch;

pub use accounts::ITEMS_MAX;
pub use client::{Client, InvalidEndpoint, NewMailbox};
pub use dag_api::mailbox::v1;
pub use dag_api::{ADDRESS_NOT_RESTORED, Problem, Reason};
pub use deliver::{Delivery, DeliveryReport, RecipientReport, Stored};
pub use error::{Error, Outcome};
pub use forward::Route;
pub use message::{Append, AppendSeveral, Expunge, Fetched, FlagChange, Page, SystemFlags};
pub use notifications::{Notifications, Subscription};
pub use options::{Jitter, Options};
pub use person::PersonChannel;
pub use places::{MailboxName, Place};
pub use prost_types::{FieldMask, Timestamp};
pub use queue::Queue;
pub use session::Session;
pub use spool::Spool;
pub use tls::Tls;
pub use watch::{Watch, WatchEvent};
