//! The words that all of Holdfast shares: identities, positions in a log, instants.
//!
//! Values only, with their order, their parsing and their display. No decision is made here, and
//! nothing here can read a clock, a file or a random source: the crate is `no_std`.
//!
//! | value | meaning |
//! | --- | --- |
//! | [`DagId`], [`NodeId`], [`StoreId`], [`Boot`] | who is speaking, from which disk, since which start |
//! | [`DagVersion`], [`ReadableVersions`] | what all nodes can read, what one program can |
//! | [`Lineage`], [`LineageChain`] | the last link of the chain of site activations; the chain, which alone says what is newer |
//! | [`Registry`] | who may hold a gate's lease, as the control log says |
//! | [`DatabaseId`], [`Generation`], [`ReplicaId`] | which Raft group, which incarnation of it, which copy |
//! | [`CopyStatus`], [`Candidacy`] | how a copy stands, and how far it may strive for leadership |
//! | [`CampaignOrder`] | which copy takes over first |
//! | [`fitness`] | when a leader that cannot serve gives way |
//! | [`pairing`] | when a response has waited long enough for the other site |
//! | [`LogId`], [`Chain`] | a position in a database's log, and the hash of all that stands before it |
//! | [`Role`], [`Roles`] | what a caller may do |
//! | [`Stamp`] | which of two changes at parted sites is later |
//! | [`Millis`] | an instant or a span, handed in by the caller |
//!
//! The control group and the directory also share [`change`], which collects the writes of a command, and
//! [`request`], which remembers request ids.
#![no_std]
#![forbid(unsafe_code)]

extern crate alloc;
#[cfg(test)]
extern crate std;

mod campaign_order;
mod candidacy;
pub mod change;
mod copy;
mod dag_version;
pub mod fitness;
pub mod gap;
pub mod heartbeat;
mod ids;
pub mod kinds;
mod lineage;
mod log_id;
pub mod lost_tail;
mod mutant;
pub mod pairing;
pub mod parking;
pub mod probe;
mod registry;
pub mod request;
mod role;
mod series;
mod stamp;
mod time;
mod view;
pub mod witness;
mod write;

pub use campaign_order::{CampaignOrder, Standby};
pub use candidacy::Candidacy;
pub use copy::CopyStatus;
pub use dag_version::{DagVersion, ReadableVersions};
pub use ids::{
    ActivationId, Boot, DagId, DatabaseId, Generation, Lineage, MailboxId, NodeId, ParseIdError,
    ReplicaId, StoreId,
};
pub use lineage::{ChainProblem, Kinship, LineageChain, LineageKind, LineageStep};
pub use log_id::{Chain, LogId};
pub use mutant::Mutant;
pub use registry::{GrantId, RegisteredNode, RegisteredSite, Registry};
pub use role::{Role, Roles};
pub use series::Series;
pub use stamp::Stamp;
pub use time::Millis;
pub use view::StateView;
pub use write::Write;
