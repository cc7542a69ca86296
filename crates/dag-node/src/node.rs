//! A whole node: it assembles the rooms, joins a DAG, and reports the status that draws on all of them.
//!
//! | Module | Purpose |
//! | --- | --- |
//! | [`status`], `poll` | The status of the DAG, and whether it has changed |
//! | `counters` | This node's totals, for graphs |
//! | [`sites`], [`rehearsals`] | The sites, their losses and their rehearsals |
//! | `access`, [`certificates`], `duplicates` | Warnings about roles, certificates and clones |

mod access;
pub mod certificates;
mod counters;
mod duplicates;
mod poll;
pub mod rehearsals;
pub mod sites;
pub mod status;

use std::ops::Deref;
use std::sync::Arc;

use crate::base::BaseNode;
use crate::cluster::ClusterNode;
use crate::copies::CopyNode;
use crate::copies::seeds::giver;
use crate::formation::{Own, Refusal, Stage};
use crate::host::Host;
use crate::journal::Journal;
use crate::mailboxes::MailboxNode;
use crate::settings::NodeSettings;
use crate::store::Store;

pub struct Node {
    mailboxes: Arc<MailboxNode>,
}

impl Node {
    /// A node on its open store. It does nothing until [`crate::tasks::start`].
    pub fn new(
        settings: NodeSettings,
        store: Store,
        stage: Stage,
        journal: Arc<dyn Journal>,
        host: Arc<dyn Host>,
    ) -> Self {
        let base = BaseNode::new(settings, store, stage, journal, host);
        let copies = CopyNode::new(ClusterNode::new(base));
        Self { mailboxes: Arc::new(MailboxNode::new(copies)) }
    }

    /// Executes a round of a DAG's creation or of a join, as `next` decides. Returns whether anything has changed.
    pub fn advance(
        &self,
        next: impl FnOnce(&Stage, &Own) -> Result<Stage, Refusal>,
    ) -> Result<bool, Refusal> {
        let has_changed = self.change_stage(next)?;
        if has_changed {
            self.join().map_err(Refusal::Disk)?;
        }
        Ok(has_changed)
    }

    /// Becomes a running member if the stage has reached that. Repeating the call is harmless.
    pub fn join(&self) -> Result<(), String> {
        self.start_membership(|registry| registry.serve_seeds(giver::server(self)))
    }
}

impl Deref for Node {
    type Target = Arc<MailboxNode>;

    fn deref(&self) -> &Self::Target {
        &self.mailboxes
    }
}
