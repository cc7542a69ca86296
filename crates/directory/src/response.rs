//! What became of a command. Rejections are part of the replicated result.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use thiserror::Error;

use super::accounts::{ItemResults, Merged};
use super::merge::MergedMailboxes;
use super::record::MoveRecord;
use super::report::ReportUpdate;

/// The answer to a [`super::Command`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Response {
    /// What became of it.
    #[prost(oneof = "Outcome", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 15")]
    pub outcome: Option<Outcome>,
}

/// What became of a command.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Outcome {
    /// The address is held for this request.
    #[prost(message, tag = "1")]
    Reserved(Reservation),
    /// The mailbox can be found.
    #[prost(message, tag = "2")]
    Confirmed(Reservation),
    /// So it is.
    #[prost(message, tag = "3")]
    Altered(Altered),
    /// A move as it stands; where it goes nowhere, the mailbox is there.
    #[prost(message, tag = "4")]
    Moving(MoveRecord),
    /// Where the mailboxes of a [`super::Place`] are listed now.
    #[prost(message, tag = "5")]
    Placed(Placed),
    /// What became of each account, domain or forward.
    #[prost(message, tag = "6")]
    Items(ItemResults),
    /// What was taken from an old copy.
    #[prost(message, tag = "7")]
    Merged(Merged),
    /// What became of an old copy's mailboxes.
    #[prost(message, tag = "8")]
    MergedMailboxes(MergedMailboxes),
    /// The report of merges has changed.
    #[prost(message, tag = "9")]
    Reported(ReportUpdate),
    /// Nothing was changed.
    #[prost(message, tag = "15")]
    Rejected(Rejected),
}

/// A mailbox as it stands in the directory.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reservation {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// Where it is, or shall be.
    #[prost(uint64, tag = "2")]
    pub database: u64,
    /// The same request came before.
    #[prost(bool, tag = "3")]
    pub replayed: bool,
    /// It was confirmed already.
    #[prost(bool, tag = "4")]
    pub confirmed: bool,
}

/// A mailbox after it was changed; empty where there is none any more.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Altered {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// Where it is.
    #[prost(uint64, tag = "2")]
    pub database: u64,
    /// What it receives for, the first one first.
    #[prost(string, repeated, tag = "3")]
    pub addresses: Vec<String>,
    /// See [`MailboxRecord::deleted_until_ms`](super::MailboxRecord::deleted_until_ms). A node of an earlier release
    /// leaves it 0.
    #[prost(uint64, tag = "4")]
    pub deleted_until_ms: u64,
}

/// See [`Outcome::Placed`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Placed {
    /// One for each mailbox, in the same order. Its database is 0 if it is not listed.
    #[prost(message, repeated, tag = "1")]
    pub mailboxes: Vec<Altered>,
}

/// See [`Outcome::Rejected`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Rejected {
    /// Why.
    #[prost(oneof = "Rejection", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11")]
    pub reason: Option<Rejection>,
}

/// Why a command was refused.
#[derive(Clone, PartialEq, prost::Oneof, Error)]
pub enum Rejection {
    /// The text is no address.
    #[error("{}", .0.problem)]
    #[prost(message, tag = "1")]
    InvalidAddress(InvalidAddress),
    /// The address has a mailbox.
    #[error("the address has a mailbox already")]
    #[prost(message, tag = "2")]
    AddressTaken(AddressTaken),
    /// Another request is making a mailbox of this address.
    #[error(
        "another request is making a mailbox of this address; it may be taken over in {} ms",
        .0.retry_after_ms
    )]
    #[prost(message, tag = "3")]
    BeingMade(BeingMade),
    /// There is no such database, or none at all.
    #[error("there is no such database; `dagctl db list` shows those there are")]
    #[prost(message, tag = "4")]
    NoDatabase(NoDatabase),
    /// The request id came before with another content, or is none.
    #[error("the request id was used for another request, or is none")]
    #[prost(message, tag = "5")]
    RequestIdReused(RequestIdReused),
    /// There is no such mailbox.
    #[error("there is no such mailbox")]
    #[prost(message, tag = "6")]
    NoMailbox(NoMailbox),
    /// Another request took the reservation over.
    #[error("another request took this reservation over")]
    #[prost(message, tag = "7")]
    TakenOver(TakenOver),
    /// A mailbox has one to 256 addresses.
    #[error("a mailbox needs 1 to 256 addresses, and this one would have {}", .0.addresses)]
    #[prost(message, tag = "8")]
    LastAddress(LastAddress),
    /// The address belongs to a mailbox that was deleted and can be brought back.
    #[error("the address belongs to a deleted mailbox that can still be brought back")]
    #[prost(message, tag = "9")]
    Deleted(AddressTaken),
    /// The mailbox moves to another database.
    #[error("the mailbox moves to another database; wait for the end, or cancel it")]
    #[prost(message, tag = "10")]
    Moving(MovingAway),
    /// There is no such move, or another attempt carries it on.
    #[error("the mailbox does not move, or another node carries its move on")]
    #[prost(message, tag = "11")]
    NotMoving(NotMoving),
}

/// See [`Rejection::Moving`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct MovingAway {
    /// Where it is.
    #[prost(uint64, tag = "1")]
    pub from: u64,
    /// Where it goes.
    #[prost(uint64, tag = "2")]
    pub to: u64,
}

impl From<&MoveRecord> for MovingAway {
    fn from(moving: &MoveRecord) -> Self {
        Self { from: moving.from, to: moving.to }
    }
}

/// See [`Rejection::NotMoving`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct NotMoving {}

/// See [`Rejection::LastAddress`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct LastAddress {
    /// How many it would have.
    #[prost(uint64, tag = "1")]
    pub addresses: u64,
}

/// See [`Rejection::InvalidAddress`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct InvalidAddress {
    /// For people.
    #[prost(string, tag = "1")]
    pub problem: String,
}

/// See [`Rejection::AddressTaken`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct AddressTaken {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// Where it is.
    #[prost(uint64, tag = "2")]
    pub database: u64,
}

/// See [`Rejection::BeingMade`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct BeingMade {
    /// From now.
    #[prost(uint64, tag = "1")]
    pub retry_after_ms: u64,
}

/// See [`Rejection::NoDatabase`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct NoDatabase {}

/// See [`Rejection::RequestIdReused`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct RequestIdReused {}

/// See [`Rejection::NoMailbox`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct NoMailbox {}

/// See [`Rejection::TakenOver`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct TakenOver {}

impl From<Rejection> for Response {
    fn from(rejection: Rejection) -> Self {
        let rejected = Rejected { reason: Some(rejection) };
        Self { outcome: Some(Outcome::Rejected(rejected)) }
    }
}

impl From<Outcome> for Response {
    fn from(outcome: Outcome) -> Self {
        Self { outcome: Some(outcome) }
    }
}
