//! Restores whole mailboxes from a backup, with their UIDs. `dag restore`, `db restore`, `mailbox restore` and
//! `backup drill` differ only in which mailboxes they select and in what they prepare.
//!
//! Nothing is kept on this machine. A rerun learns the restore point and the jump from the repository's marks, and
//! learns from the directory which mailboxes are done.
//!
//! | Module | Responsibility |
//! | --- | --- |
//! | [`record`] | the marks of a restore, and the distance of its jump |
//! | [`source`] | what a restore point has of each mailbox |
//! | [`service`] | calls to the node that can handle them |
//! | [`running`] | a DAG that is in service during the restore |
//! | [`configuration`] | databases, settings and grants |
//! | [`accounts`] | accounts, domains and forwards |
//! | [`holding`] | the database that receives mail in the meantime |
//! | [`job`] | many mailboxes in parallel, in the order of [`queue`] |
//! | [`transfer`] | one mailbox, in the requests that [`batches`] forms |
//! | [`report`] | the plan and the result |
//! | [`comparison`] | whether a restored mailbox equals the saved one |

pub mod accounts;
mod batches;
pub mod comparison;
pub mod configuration;
pub mod holding;
pub mod job;
pub mod outcome;
pub mod progress;
mod queue;
pub mod record;
pub mod report;
pub mod running;
pub mod service;
pub mod source;
mod transfer;

use crate::change::typed_command;
use crate::restore::job::Options;

/// The options of every restore of whole mailboxes.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct JobArgs {
    /// Restore these mailboxes from the backup before all others, as comma-separated addresses. Can
    /// be repeated
    #[arg(long, value_name = "ADDRESS", value_delimiter = ',')]
    pub first: Vec<String>,
    /// Number of mailboxes to restore from the backup concurrently [default: 16]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u16).range(1..=256))]
    pub parallel: Option<u16>,
    /// Create a mailbox empty if its backup is corrupt or incomplete, instead of leaving it
    /// unavailable. `dagctl mail restore` can then add the messages that are still readable
    #[arg(long)]
    pub empty_if_damaged: bool,
}

impl JobArgs {
    /// The same choices for a job.
    pub fn options(&self) -> Options {
        let Self { first, parallel, empty_if_damaged } = self.clone();
        Options { first, parallel, empty_if_damaged }
    }
}

/// The typed command in the form that performs or resumes the restore.
pub fn applying_command() -> String {
    match std::env::args_os().any(|word| word == "--apply") {
        true => typed_command(),
        false => format!("{} --apply", typed_command()),
    }
}
