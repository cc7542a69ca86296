//! The gRPC services: decode, check, ask the group, encode. Nothing is decided here.
//!
//! | file | what it does |
//! | --- | --- |
//! | [`mailbox`] | `holdfast.mailbox.v1`, for front ends |
//! | [`front_end`] | `holdfast.mailbox.v1`: the inventories of gateways |
//! | [`snapshots`] | `holdfast.admin.v1`: snapshots of this node's copies |
//! | [`identity`] | `holdfast.access.v1`: who a caller is |
//! | [`health`] | `grpc.health.v1`: where a database is mounted |
//! | [`queue`], [`pools`] | when a request starts, and on which threads it works |
//! | [`upload`] | messages that arrive in frames |

mod cancellation;
pub mod front_end;
#[cfg(test)]
#[path = "service/fuzz_test.rs"]
mod fuzz;
pub mod health;
pub mod identity;
pub mod mailbox;
mod names;
pub mod pools;
pub mod queue;
pub mod snapshots;
pub mod upload;
