//! The gRPC services: decode, check, ask the group, encode. Nothing is decided here.
//!
//! | file | what it does |
//! | --- | --- |
//! | [`front_end`] | `holdfast.mailbox.v1`: the inventories of gateways |
//! | [`relay`] | `holdfast.mailbox.v1`: detours for clients that cannot reach a node |
//! | [`snapshots`] | `holdfast.admin.v1`: snapshots of this node's copies |
//! | [`identity`] | `holdfast.access.v1`: who a caller is |
//! | [`health`] | `grpc.health.v1`: whether the node is ready, and where a database is active |
//!
//! The calls for mail and accounts are in [`mailbox_service`].

pub mod front_end;
pub mod health;
pub mod identity;
pub mod relay;
pub mod snapshots;
