//! Accounts, hosted domains and forwards. All of this needs DAG version 3.
//!
//! An order is a batch of items, each of which describes a desired state and succeeds or fails on its own. An item
//! that is already in that state writes nothing, so every order can be repeated.
//!
//! | module | what it does |
//! | --- | --- |
//! | `record` | the rows |
//! | `order` | the orders and their results |
//! | `change` | creates, changes and removes accounts |
//! | `reservation` | finds or reserves the mailbox of an account |
//! | `names` | changes domains and forwards |
//! | [`routing`] | follows forwards, to resolve an address or to find a loop |
//! | [`release`] | keeps the next owner of an address from inheriting anything |
//! | [`baseline`] | what the source of a sync last said about an account |
//! | [`feed`] | tells gateways which accounts have changed |
//! | [`history`] | tells a merge which values this site has superseded |
//! | [`merge`] | takes over the later changes of a site that was lost |

pub mod baseline;
mod change;
pub mod feed;
pub mod history;
pub mod merge;
mod names;
mod order;
mod record;
pub mod release;
mod reservation;
pub mod routing;
pub mod scripts;
pub mod sending;

pub use change::expired;
pub(super) use change::{forget, retire, set_accounts};
pub(super) use names::{set_domains, set_forwards};
pub use order::{
    APP_PASSWORDS_MAX, AccountChange, DomainChange, Effect, Expectation, ForwardChange, ItemResult,
    ItemResults, MergeAccounts, Merged, NewAppPassword, Refusal, SetAccounts, SetDomains,
    SetForwards, TextList,
};
pub use record::{
    ACCOUNTS, AccountRecord, AppPassword, DOMAINS, DomainRecord, FORWARDS, ForwardRecord, Stamp,
    Target, account, forward, is_hosted, page,
};
pub(super) use record::{Field, name_id};

#[cfg(test)]
mod merge_test;
#[cfg(test)]
mod release_test;
#[cfg(test)]
pub(crate) mod scene;
#[cfg(test)]
mod tests;
