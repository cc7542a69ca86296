//! What is asked of the directory. Tags are for ever.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;
use dag_types::Stamp;

use super::accounts::release::{Join, RestoreReleases};
use super::accounts::scripts::SetScript;
use super::accounts::{MergeAccounts, SetAccounts, SetDomains, SetForwards};
use super::holds::{ConfirmHolds, SetHolds};
use super::merge::MergeMailboxes;
use super::report::{DismissReport, ReportChanges};

/// One entry of the directory's log.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Command {
    /// Milliseconds since 1970 where it was proposed; expiry only.
    #[prost(uint64, tag = "1")]
    pub at_ms: u64,
    /// The [stamp](crate::stamps) of whatever it changes of mailboxes. From DAG version 4, every command has one, and
    /// [releases](super::accounts::release) the addresses that leave their mailboxes.
    #[prost(message, optional, tag = "2")]
    pub stamp: Option<Stamp>,
    /// What.
    #[prost(
        oneof = "Order",
        tags = "10, 11, 12, 13, 14, 15, 16, 17, 18, 19, 20, 21, 22, 23, 24, 25, 26, 27, 28, 29, 30, 31, 32, 33"
    )]
    pub order: Option<Order>,
}

/// What is asked.
#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Order {
    /// The first step of making a mailbox.
    #[prost(message, tag = "10")]
    Reserve(Reserve),
    /// The last step.
    #[prost(message, tag = "11")]
    Confirm(Confirm),
    /// A mailbox was deleted, or brought back.
    #[prost(message, tag = "12")]
    Retire(Retire),
    /// A mailbox is gone for good.
    #[prost(message, tag = "13")]
    Forget(Forget),
    /// A mailbox has other addresses.
    #[prost(message, tag = "14")]
    ChangeAddresses(ChangeAddresses),
    /// A moving mailbox lives in the other database.
    #[prost(message, tag = "15")]
    Relocate(Relocate),
    /// A mailbox shall move to another database, or stay.
    #[prost(message, tag = "16")]
    Move(Move),
    /// Somebody carries a move on.
    #[prost(message, tag = "17")]
    Claim(Claim),
    /// Nothing is left to do of a move.
    #[prost(message, tag = "18")]
    EndMove(EndMove),
    /// Mailboxes from a backup are in a database. From DAG version 3.
    #[prost(message, tag = "19")]
    Place(Place),
    /// Accounts change. From DAG version 3, like the orders below.
    #[prost(message, tag = "20")]
    SetAccounts(SetAccounts),
    /// Hosted domains change.
    #[prost(message, tag = "21")]
    SetDomains(SetDomains),
    /// Forwards change.
    #[prost(message, tag = "22")]
    SetForwards(SetForwards),
    /// An old copy's accounts, domains and forwards are merged.
    #[prost(message, tag = "23")]
    MergeAccounts(MergeAccounts),
    /// An old copy's mailboxes are merged. From DAG version 4, like the orders below.
    #[prost(message, tag = "24")]
    MergeMailboxes(MergeMailboxes),
    /// A merge has not applied some changes.
    #[prost(message, tag = "25")]
    ReportChanges(ReportChanges),
    /// An operator has dealt with them.
    #[prost(message, tag = "26")]
    DismissReport(DismissReport),
    /// Mailboxes are on hold, or no longer are.
    #[prost(message, tag = "27")]
    SetHolds(SetHolds),
    /// A database has all recorded holds.
    #[prost(message, tag = "28")]
    ConfirmHolds(ConfirmHolds),
    /// A mailbox takes the place of another in forwards.
    #[prost(message, tag = "29")]
    Join(Join),
    /// Addresses had other owners before a restore of the DAG.
    #[prost(message, tag = "30")]
    RestoreReleases(RestoreReleases),
    /// One of the operator's Sieve scripts changes.
    #[prost(message, tag = "31")]
    SetScript(SetScript),
    /// The index of shares changes.
    #[prost(message, tag = "32")]
    IndexShares(super::shares::IndexShares),
    /// A sending limit or the keys of a domain change. From DAG version 5.
    #[prost(message, tag = "33")]
    SetSending(super::accounts::sending::SetSending),
}

/// Enters mailboxes from a backup, or points their entries at another database. See [`super::placing`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Place {
    /// The database that has them.
    #[prost(uint64, tag = "1")]
    pub database: u64,
    /// Each has its own result.
    #[prost(message, repeated, tag = "2")]
    pub mailboxes: Vec<PlacedMailbox>,
}

/// One mailbox of a [`Place`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct PlacedMailbox {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// The primary address first. A mailbox that is listed already keeps the addresses that it has.
    #[prost(string, repeated, tag = "2")]
    pub addresses: Vec<String>,
    /// The database in which it must be listed now; 0 if it must not be listed.
    #[prost(uint64, tag = "3")]
    pub from: u64,
    /// See [`MailboxRecord::deleted_until_ms`](super::MailboxRecord::deleted_until_ms).
    #[prost(uint64, tag = "4")]
    pub deleted_until_ms: u64,
}

/// A mailbox shall move to another database, or stay.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Move {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// Where to; 0: it stays where it is.
    #[prost(uint64, tag = "2")]
    pub database: u64,
    /// It comes from this snapshot, because no copy of its database is left; empty: from the database.
    #[prost(bytes = "bytes", tag = "3")]
    pub snapshot: Bytes,
    /// The node that has the snapshot.
    #[prost(uint64, tag = "4")]
    pub node: u64,
}

/// Somebody carries a move on, and tells how far it is.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Claim {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// A random number of this attempt. Earlier ones can end nothing any more.
    #[prost(uint64, tag = "2")]
    pub move_id: u64,
    /// Refused where the last attempt is another; 0: whichever it was.
    #[prost(uint64, tag = "3")]
    pub expected: u64,
    /// Messages that the mailbox has.
    #[prost(uint64, tag = "4")]
    pub messages: u64,
    /// Those that the other database has by now.
    #[prost(uint64, tag = "5")]
    pub copied: u64,
    /// What the last attempt failed for, for people.
    #[prost(string, tag = "6")]
    pub trouble: String,
}

/// Nothing is left to do of a move.
#[derive(Clone, PartialEq, prost::Message)]
pub struct EndMove {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// The attempt that says so.
    #[prost(uint64, tag = "2")]
    pub move_id: u64,
}

/// A mailbox was deleted, or brought back.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Retire {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// Until when it can be brought back, milliseconds since 1970; 0: it lives.
    #[prost(uint64, tag = "2")]
    pub kept_until_ms: u64,
    /// It only corrects that time, and does not delete a live mailbox. From DAG version 4.
    #[prost(bool, tag = "3")]
    pub only_if_deleted: bool,
}

/// A mailbox is gone for good: its addresses are free.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Forget {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
}

/// Gives a mailbox addresses and takes some from it. One is always left.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ChangeAddresses {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// As the caller wrote them.
    #[prost(string, repeated, tag = "2")]
    pub add: Vec<String>,
    /// As the caller wrote them.
    #[prost(string, repeated, tag = "3")]
    pub remove: Vec<String>,
}

/// A moving mailbox is whole in the other database, and lives there from now on.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Relocate {
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "1")]
    pub mailbox: Bytes,
    /// The attempt that brought it there.
    #[prost(uint64, tag = "2")]
    pub move_id: u64,
    /// When, in milliseconds since 1970. It is 0 before DAG version 3, which keeps no former homes.
    #[prost(uint64, tag = "3")]
    pub at_ms: u64,
}

/// Holds an address, and decides id and database of its mailbox.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Reserve {
    /// Chosen by the caller; a repetition gets the first answer.
    #[prost(string, tag = "1")]
    pub request_id: String,
    /// As the caller wrote it.
    #[prost(string, tag = "2")]
    pub address: String,
    /// Sixteen random bytes: the mailbox's id, unless this request reserved one before.
    #[prost(bytes = "bytes", tag = "3")]
    pub mailbox: Bytes,
    /// The database that the caller wants; 0: the one of `candidates` with the fewest mailboxes.
    #[prost(uint64, tag = "4")]
    pub database: u64,
    /// The databases that there are.
    #[prost(uint64, repeated, tag = "5")]
    pub candidates: Vec<u64>,
}

/// The mailbox is there.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Confirm {
    /// That of the reservation.
    #[prost(string, tag = "1")]
    pub request_id: String,
    /// Sixteen bytes.
    #[prost(bytes = "bytes", tag = "2")]
    pub mailbox: Bytes,
}
