//! The gRPC messages and services, generated from `proto/`, and the typed reasons of errors.
//!
//! | module | audience |
//! | --- | --- |
//! | [`mailbox::v1`] | mail front ends |
//! | [`admin::v1`] | operators: `dagctl` |
//! | [`access::v1`] | every caller: its name and roles |
//! | [`peer::v1`] | the nodes of one DAG among themselves; never served to others |
//!
//! An error is a [`Problem`]: a stable [`Reason`] with the facts that belong to it. It travels as
//! the status of a call or as a `Failure` inside a session, and reads back as what it was.
//! Conversions between the messages and the types of `dag-types` stand in [`convert`]; nothing is
//! decided in this crate.

pub mod ailment;
mod codec;
pub mod convert;
mod definition;
mod handlers;
mod keywords;
pub mod limits;
mod method;
pub mod pipe;
mod problem;
mod reason;
pub mod relay;
mod status;
mod uid_set;

pub use convert::{BadMessage, Token};
pub use handlers::Handling;
pub use method::{Method, PERSON_HEADER, REASON_HEADER};
pub use problem::{ERROR_TRAILER, Facts, PUSHBACK_TRAILER, Problem, RETRY_TRAILER};
pub use reason::{DOMAIN, Reason, Retry};

/// The check of a `MAILBOX_RESTORING` for an address that no live mailbox had at the restore point.
pub const ADDRESS_NOT_RESTORED: &str = "address-not-restored";

/// What mail front ends call.
pub mod mailbox {
    #[allow(clippy::all)]
    /// `holdfast.mailbox.v1`, generated.
    pub mod v1 {
        tonic::include_proto!("holdfast.mailbox.v1");
    }
}

/// What operators call.
pub mod admin {
    #[allow(clippy::all)]
    /// `holdfast.admin.v1`, generated.
    pub mod v1 {
        pub use dag_types::CopyStatus;

        tonic::include_proto!("holdfast.admin.v1");
    }
}

/// Names and roles.
pub mod access {
    #[allow(clippy::all)]
    /// `holdfast.access.v1`, generated.
    pub mod v1 {
        tonic::include_proto!("holdfast.access.v1");
    }
}

/// What the nodes of a DAG say to one another.
pub mod peer {
    #[allow(clippy::all)]
    /// `holdfast.peer.v1`, generated.
    pub mod v1 {
        tonic::include_proto!("holdfast.peer.v1");
    }
}

/// The descriptors of all packages, for gRPC reflection.
pub const FILE_DESCRIPTOR_SET: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/holdfast.bin"));
