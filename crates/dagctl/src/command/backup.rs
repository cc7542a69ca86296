//! `dagctl backup`: the off-site repository that `holdfast-backup` fills.

mod abandon;
mod connect;
mod drill;
mod erase;
mod forget;
mod history;
mod hold;
mod init;
mod lock;
mod policy;
mod report;
mod status;
mod subject;
mod test_lock;
mod verify;

use std::time::Duration;

use crate::admin::Admin;
use crate::failure::Result;
use crate::output::{Form, span};
use crate::target::TargetArgs;

/// What can be done with a repository.
#[derive(Debug, clap::Subcommand)]
pub enum BackupCommand {
    /// Create a repository, its key and the agent's configuration file
    ///
    /// For S3, the command tests whether the bucket's Object Lock prevents deletion. It reports a
    /// bucket that fails the test, and any directory, as `not locked`.
    Init(Box<init::InitArgs>),
    /// Print the permissions that the agent needs in a bucket, as a policy. Contacts no server
    Policy(policy::PolicyArgs),
    /// Test the bucket's lock and the agent's permissions again, and record the result. Needs no DAG
    ///
    /// Run it with the agent's credentials after you have changed the bucket's default retention or
    /// the policy, or have copied the repository to a bucket. If the lock is new or longer, the
    /// command also locks the existing objects, for at most keep + cycle + 5 days from their
    /// upload. It exits with code 3 if the lock is too short, or if the credentials can weaken it.
    TestLock(test_lock::TestLockArgs),
    /// Show the restore points, the lock and any problems of the repository. Needs no DAG
    Status(status::StatusArgs),
    /// Show when messages were added to a mailbox, moved, removed or lost. Needs no DAG
    ///
    /// Each time in the output selects its restore point when it is passed to --at or
    /// --deleted-since.
    History(history::HistoryArgs),
    /// Prove the backup: restore mailboxes into a temporary DAG and compare every message
    ///
    /// The drill runs a node on this machine, only reads the repository, and reports its result to
    /// the DAG for `dagctl status`. It exits with code 3 if it finds a problem.
    Drill(drill::DrillArgs),
    /// Read and check every object of the repository, so that the agent repairs any damage
    ///
    /// The command only reads the repository, needs no room for mail, and resumes after an
    /// interruption. It reports its result to the DAG, from which the agent learns it. It exits with
    /// code 3 if an object is missing or damaged.
    Verify(verify::VerifyArgs),
    /// Keep a mailbox's present restore points until a date, for a litigation hold. Needs no DAG
    ///
    /// A hold cannot be shortened or removed. It also keeps other mailboxes' data in the objects
    /// that they share with this mailbox. Without --apply, the command only shows its plan.
    Hold(hold::HoldArgs),
    /// Exclude a purged mailbox from all restores and exports. Needs no DAG
    ///
    /// Its data stays in the repository until it expires; the command shows when. Without --apply,
    /// the command only shows its plan.
    Erase(erase::EraseArgs),
    /// Remove a repository that is no longer used from `dagctl status` and its warnings
    ///
    /// The repository itself is not changed. Stop its agent first, or it returns with the next
    /// report.
    Forget(forget::ForgetArgs),
    /// Give up a restore that will never finish, such as an interrupted rehearsal. Needs no DAG
    ///
    /// An unfinished restore keeps its restore point from expiring, and blocks every erasure. Without
    /// --apply, the command only shows its plan.
    Abandon(abandon::AbandonArgs),
    /// Let a repository continue with a DAG that was restored from another one, or with --marks
    ///
    /// The agent saves a new DAG only if its repository records the restore. Without --apply, the
    /// command only shows its plan.
    Connect(connect::ConnectArgs),
}

/// Executes a command. `admin` is an error if no cluster is known, which most commands do not need.
pub async fn run(
    command: BackupCommand,
    admin: &Result<Admin>,
    target: &TargetArgs,
    form: Form,
) -> Result {
    match command {
        BackupCommand::Init(args) => init::run(&args, admin, target, form).await,
        BackupCommand::Policy(args) => policy::run(&args, form),
        BackupCommand::TestLock(args) => test_lock::run(&args, form).await,
        BackupCommand::Status(args) => status::run(&args, admin, form).await,
        BackupCommand::Drill(args) => drill::run(&args, admin, form).await,
        BackupCommand::Verify(args) => verify::run(&args, admin, form).await,
        BackupCommand::History(args) => history::run(&args, form).await,
        BackupCommand::Hold(args) => hold::run(&args, form).await,
        BackupCommand::Erase(args) => erase::run(&args, form).await,
        BackupCommand::Abandon(args) => abandon::run(&args, form).await,
        BackupCommand::Connect(args) => {
            connect::run(&args, admin.as_ref().map_err(Clone::clone)?, form).await
        }
        BackupCommand::Forget(args) => {
            forget::run(args, admin.as_ref().map_err(Clone::clone)?, form).await
        }
    }
}

/// A period of retention, in days if it is that long.
fn days(period: Duration) -> String {
    match (period.as_secs() + 43_200) / 86_400 {
        0 | 1 => span(period.as_millis() as u64),
        days => format!("{days} days"),
    }
}
