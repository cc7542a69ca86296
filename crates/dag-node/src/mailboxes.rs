//! Mailboxes across databases: where each one is, and how it moves.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`directory`], `register`, `reconcile`, `follow` | keeps the directory of addresses in step with the databases |
//! | [`relocation`] | moves a mailbox to another database |
//! | [`merge`] | brings back the mail of a site that was lost |
//! | `join` | adds the mail of one mailbox to another |
//! | `holds` | records litigation holds in the directory, and puts them back after a restore |
//! | [`restore`] | receives mailboxes from a backup, and holds their mail meanwhile |
//! | [`search`] | finds the messages of a folder that match a query |
//! | [`outgoing`] | hands out the outboxes |
//! | `shares` | keeps the index of shares in step with the rights |
//! | `sweep` | removes what has expired |
//! | `default_retention` | gives older mailboxes their retention period |
//! | `autoexpunge` | empties Junk and Trash by age |
//! | `accounts` | stamps changes of the directory, and removes the accounts of expired mailboxes |
//! | `future_time` | corrects a database whose time is in the future |
//! | [`anywhere`] | reaches a database on whichever node has its active copy |
//! | [`dry_run`] | evaluates the commands of a plan without proposing them |

pub(crate) mod accounts;
pub mod anywhere;
pub(crate) mod autoexpunge;
pub(crate) mod default_retention;
pub mod directory;
pub mod dry_run;
mod follow;
pub(crate) mod future_time;
pub(crate) mod holds;
mod join;
pub mod merge;
pub mod outgoing;
pub(crate) mod reconcile;
pub(crate) mod register;
pub mod relocation;
pub mod restore;
pub mod search;
mod shares;
pub mod sweep;

use std::ops::Deref;
use std::sync::Arc;

use crate::copies::CopyNode;

/// A node with the state of its mailbox workflows.
pub struct MailboxNode {
    copies: Arc<CopyNode>,
    pub outboxes: outgoing::Outboxes,
    pub merges: merge::Merges,
    /// The mailboxes of a holding database that clients are waiting for.
    pub awaited: restore::Awaited,
}

impl MailboxNode {
    pub(crate) fn new(copies: CopyNode) -> Self {
        Self {
            copies: Arc::new(copies),
            outboxes: Default::default(),
            merges: Default::default(),
            awaited: Default::default(),
        }
    }
}

impl Deref for MailboxNode {
    type Target = Arc<CopyNode>;

    fn deref(&self) -> &Self::Target {
        &self.copies
    }
}
