//! `dagctl mailbox restore`: whole mailboxes that the DAG no longer has are restored from the backup.

use backup_restore::mailboxes::restore;
use backup_restore::report::Report;

use crate::admin::Admin;
use crate::failure::Result;
use crate::output::Form;
use crate::repository::PointArgs;
use crate::restore::outcome::conclude;
use crate::restore::{JobArgs, progress};

/// Which mailboxes are restored, from where and to where.
#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    /// Addresses or IDs that the mailboxes had at the restore point
    #[arg(required = true)]
    mailboxes: Vec<String>,
    /// Read from the backup repository, which is the only source of this command
    #[arg(long)]
    from_backup: bool,
    #[command(flatten)]
    point: PointArgs,
    /// Database that receives the mailboxes [default: the one that each was in]
    #[arg(long, value_name = "DATABASE")]
    to: Option<String>,
    #[command(flatten)]
    job: JobArgs,
    /// Perform the restore
    #[arg(long, conflicts_with = "plan")]
    apply: bool,
    /// Show what would be done without changing anything
    #[arg(long)]
    plan: bool,
}

/// Shows what would be restored, or restores it.
pub async fn run(args: &RestoreArgs, admin: &Admin, form: Form) -> Result {
    let (mut report, progress) = (Report::default(), progress::shown(form));
    let request = args.job.request(&args.point, args.apply, &progress)?;
    let outcome = restore(&request, &args.mailboxes, args.to.as_deref(), admin, &mut report).await;
    drop(progress);
    conclude(&report, outcome, form)
}
