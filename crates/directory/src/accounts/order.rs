//! The orders for accounts, domains and forwards, and their results. Tags never change.

use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::record::{AccountRecord, DomainRecord, ForwardRecord, Stamp, Target};
use super::release::Owner;

/// The most app passwords that an account can have.
pub const APP_PASSWORDS_MAX: usize = 16;

/// Creates, changes or removes accounts.
///
/// An item whose address has no mailbox only reserves one, and results in [`Effect::Reserved`]. The proposer creates
/// the mailbox in its database, and sends the item again with `is_mailbox_made`. That entry confirms the mailbox and
/// creates the account, so neither is ever visible without the other.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetAccounts {
    /// When it was proposed.
    #[prost(message, required, tag = "1")]
    pub stamp: Stamp,
    /// Applied in this order.
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<AccountChange>,
    /// A new account's domain is added if it is not hosted.
    #[prost(bool, tag = "3")]
    pub add_domains: bool,
    /// The databases that accept mailboxes.
    #[prost(uint64, repeated, tag = "4")]
    pub candidates: Vec<u64>,
    /// Those of them among which to choose for a new mailbox.
    #[prost(uint64, repeated, tag = "5")]
    pub preferred: Vec<u64>,
    /// While a merge is pending: when the directory went on without the lost changes. An item that denies access
    /// renews older stamps even if it changes no value, because the lost site may have granted that access.
    #[prost(message, required, tag = "6")]
    pub unmerged_before: Stamp,
    /// A domain that is added for an account with a `source_hash` is marked as synced, and a parked mailbox needs no
    /// domain. From DAG version 4.
    #[prost(bool, tag = "30")]
    pub marks_domains: bool,
}

/// One item of [`SetAccounts`]. Absent fields keep their values.
#[derive(Clone, PartialEq, prost::Message)]
pub struct AccountChange {
    /// The address in its stored form. Empty if `mailbox` names an existing mailbox.
    #[prost(string, tag = "1")]
    pub address: String,
    /// Sixteen bytes. With an address, the id that a new mailbox gets.
    #[prost(bytes = "bytes", tag = "2")]
    pub mailbox: Bytes,
    /// The folded domain that must be hosted for a new account.
    #[prost(string, tag = "3")]
    pub domain: String,
    /// Where a new mailbox goes. 0 chooses the database with the fewest.
    #[prost(uint64, tag = "4")]
    pub database: u64,
    /// The reserved mailbox `mailbox` now exists in `database`.
    #[prost(bool, tag = "5")]
    pub is_mailbox_made: bool,
    /// What must be true before.
    #[prost(enumeration = "Expectation", tag = "6")]
    pub expect: i32,
    /// The version that the account must have, or 0.
    #[prost(uint64, tag = "7")]
    pub expected_version: u64,
    /// For a user's own change: the account must have this hash, and be able to log in.
    #[prost(string, optional, tag = "8")]
    pub expected_password_hash: Option<String>,
    /// Removes the account.
    #[prost(bool, tag = "9")]
    pub remove: bool,
    /// See [`AccountRecord`].
    #[prost(string, optional, tag = "10")]
    pub password_hash: Option<String>,
    /// See [`AccountRecord`].
    #[prost(string, optional, tag = "11")]
    pub source_hash: Option<String>,
    /// See [`AccountRecord`].
    #[prost(bool, optional, tag = "12")]
    pub disabled: Option<bool>,
    /// See [`AccountRecord`].
    #[prost(message, optional, tag = "13")]
    pub services: Option<TextList>,
    /// See [`AccountRecord`].
    #[prost(message, optional, tag = "14")]
    pub networks: Option<TextList>,
    /// Each replaces the app password of the same name.
    #[prost(message, repeated, tag = "15")]
    pub add_app_passwords: Vec<NewAppPassword>,
    /// By name.
    #[prost(string, repeated, tag = "16")]
    pub remove_app_passwords: Vec<String>,
    /// Removes the app passwords that are not added.
    #[prost(bool, tag = "17")]
    pub replace_app_passwords: bool,
    /// See [`AccountRecord`].
    #[prost(message, optional, tag = "18")]
    pub groups: Option<TextList>,
}

/// A list that can be absent.
#[derive(Clone, PartialEq, prost::Message)]
pub struct TextList {
    /// May be empty.
    #[prost(string, repeated, tag = "1")]
    pub items: Vec<String>,
}

/// An app password to add.
#[derive(Clone, PartialEq, prost::Message)]
pub struct NewAppPassword {
    /// Unique within the account.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Not empty.
    #[prost(string, tag = "2")]
    pub hash: String,
}

/// What must be true before an item is applied, unless it is in the desired state already.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Expectation {
    /// Nothing.
    Any = 0,
    /// It does not exist.
    New = 1,
    /// It exists.
    Existing = 2,
}

/// Adds or removes hosted domains.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetDomains {
    /// When it was proposed.
    #[prost(message, required, tag = "1")]
    pub stamp: Stamp,
    /// Applied in this order.
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<DomainChange>,
}

/// One item of [`SetDomains`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct DomainChange {
    /// Folded.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Removes the domain. The proposer checks that it is unused, because that takes a scan of all accounts.
    #[prost(bool, tag = "2")]
    pub remove: bool,
    /// See [`DomainRecord::is_synced`]. From DAG version 4.
    #[prost(bool, tag = "3")]
    pub is_synced: bool,
}

/// Sets or removes forwards.
#[derive(Clone, PartialEq, prost::Message)]
pub struct SetForwards {
    /// When it was proposed.
    #[prost(message, required, tag = "1")]
    pub stamp: Stamp,
    /// Applied in this order.
    #[prost(message, repeated, tag = "2")]
    pub changes: Vec<ForwardChange>,
    /// A source's domain is added if it is not hosted.
    #[prost(bool, tag = "3")]
    pub add_domains: bool,
}

/// One item of [`SetForwards`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct ForwardChange {
    /// A folded address, or `@domain`.
    #[prost(string, tag = "1")]
    pub source: String,
    /// Empty removes the forward.
    #[prost(message, repeated, tag = "2")]
    pub targets: Vec<Target>,
    /// What must be true before.
    #[prost(enumeration = "Expectation", tag = "3")]
    pub expect: i32,
}

/// The results of a batch.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ItemResults {
    /// One for each item, in the same order.
    #[prost(message, repeated, tag = "1")]
    pub items: Vec<ItemResult>,
    /// The domains that were added for them.
    #[prost(string, repeated, tag = "2")]
    pub added_domains: Vec<String>,
}

/// The result of one item.
#[derive(Clone, PartialEq, prost::Message)]
pub struct ItemResult {
    /// What was done.
    #[prost(enumeration = "Effect", tag = "1")]
    pub effect: i32,
    /// Why nothing was done, if the effect is [`Effect::Refused`].
    #[prost(enumeration = "Refusal", tag = "2")]
    pub refusal: i32,
    /// The account's mailbox, if it has one.
    #[prost(bytes = "bytes", tag = "3")]
    pub mailbox: Bytes,
    /// Where that mailbox is.
    #[prost(uint64, tag = "4")]
    pub database: u64,
    /// The account's version afterwards.
    #[prost(uint64, tag = "5")]
    pub version: u64,
    /// For a loop: the address that leads back to the source.
    #[prost(string, tag = "6")]
    pub through: String,
}

impl From<Effect> for ItemResult {
    fn from(effect: Effect) -> Self {
        Self { effect: effect.into(), ..Self::default() }
    }
}

impl From<Refusal> for ItemResult {
    fn from(refusal: Refusal) -> Self {
        Self { effect: Effect::Refused.into(), refusal: refusal.into(), ..Self::default() }
    }
}

/// What was done for an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Effect {
    /// Nothing, for a reason.
    Refused = 0,
    /// It was in the desired state.
    Unchanged = 1,
    /// It is new.
    Created = 2,
    /// It has other content.
    Changed = 3,
    /// Only its marker is left.
    Removed = 4,
    /// Its mailbox is reserved, and must be created next.
    Reserved = 5,
}

/// Why nothing was done for an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, prost::Enumeration)]
#[repr(i32)]
pub enum Refusal {
    /// Its address or id is malformed.
    Invalid = 0,
    /// It was expected to be new.
    Exists = 1,
    /// It was expected to exist.
    NotFound = 2,
    /// It has another version or password than expected.
    Version = 3,
    /// Its domain is not hosted.
    DomainNotHosted = 4,
    /// Its address belongs to a deleted mailbox.
    MailboxDeleted = 5,
    /// Another request is creating its mailbox.
    BeingMade = 6,
    /// There is no database for its mailbox.
    NoDatabase = 7,
    /// It would have too many app passwords.
    AppPasswords = 8,
    /// Its targets lead back to it.
    Loop = 9,
    /// Its targets lead to too many addresses.
    TooManyTargets = 10,
    /// The order has used up its share of work. The item can be sent again.
    Postponed = 11,
    /// The operator has as many scripts as there can be.
    TooManyScripts = 12,
}

/// Rows of an old copy of the directory. See [`super::merge`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct MergeAccounts {
    /// Markers included.
    #[prost(message, repeated, tag = "1")]
    pub accounts: Vec<AccountRecord>,
    /// Markers included.
    #[prost(message, repeated, tag = "2")]
    pub domains: Vec<DomainRecord>,
    /// Markers included.
    #[prost(message, repeated, tag = "3")]
    pub forwards: Vec<ForwardRecord>,
    /// The serving copy has every change before this time. It decides only what is reported as a conflict. From
    /// DAG version 4, so does the [history](super::history), unless this is `u64::MAX` because nothing was lost.
    #[prost(uint64, tag = "4")]
    pub parted_ms: u64,
    /// Only times order the changes. After a fork, one site's era says nothing about when the other one served.
    #[prost(bool, tag = "5")]
    pub ignores_eras: bool,
    /// Whose addresses the forwards named in the old copy. From DAG version 4.
    #[prost(message, repeated, tag = "30")]
    pub owners: Vec<Owner>,
    /// Markers included. From DAG version 4.
    #[prost(message, repeated, tag = "31")]
    pub scripts: Vec<super::scripts::ScriptRecord>,
    /// The serving copy has made no change of its own before this time. It is 0 if only `parted_ms` is known. From DAG
    /// version 4.
    #[prost(uint64, tag = "32")]
    pub continued_ms: u64,
    /// Markers included. From DAG version 5.
    #[prost(message, repeated, tag = "33")]
    pub sending: Vec<super::sending::SendingRecord>,
}

/// The result of [`MergeAccounts`].
#[derive(Clone, PartialEq, prost::Message)]
pub struct Merged {
    /// How many rows were changed.
    #[prost(uint64, tag = "1")]
    pub taken: u64,
    /// The mailboxes whose accounts have a change that gave way to a later one.
    #[prost(bytes = "bytes", repeated, tag = "2")]
    pub conflicts: Vec<Bytes>,
    /// The mailboxes that have an account in the old copy, and are not in this directory.
    #[prost(bytes = "bytes", repeated, tag = "3")]
    pub unlisted: Vec<Bytes>,
    /// A domain or a forward has given way, and is in the [report](crate::report).
    #[prost(bool, tag = "4")]
    pub has_reported: bool,
}
