//! `dagctl backup drill`: restores mailboxes into a temporary DAG, and compares every message with the backup.

use std::path::{Path, PathBuf};

use backup_restore::PATIENCE;
use backup_restore::drill::{self, Drilled, choose};
use backup_restore::saved::exact;
use backup_restore::source::Source;
use dag_admin::words;
use dag_api::admin::v1::BackupDrill;
use dag_types::MailboxId;
use local_cluster::{Lifetime, LocalCluster, UpOptions, shipped};
use tokio::signal::unix::{SignalKind, signal};

use super::report::{Reporter, findings, with_report};
use crate::admin::Admin;
use crate::command::{dag, local};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, bytes, span};
use crate::repository::{PointArgs, in_same_repository};
use crate::restore::outcome::lines;
use crate::restore::progress;
use crate::target;

/// Which mailboxes are tried, and where.
#[derive(Debug, clap::Args)]
pub struct DrillArgs {
    /// Addresses of the mailboxes to restore [default: a random sample]
    #[arg(conflicts_with_all = ["sample", "all"])]
    addresses: Vec<String>,
    /// Number of mailboxes to choose at random
    #[arg(long, value_name = "COUNT", default_value_t = 20)]
    #[arg(value_parser = clap::value_parser!(u32).range(1..))]
    sample: u32,
    /// Restore every live mailbox
    #[arg(long, conflicts_with = "sample")]
    all: bool,
    #[command(flatten)]
    point: PointArgs,
    /// Directory for the temporary DAG, which holds the restored mail unencrypted until the drill
    /// ends [default: the system's temporary directory]
    #[arg(long, value_name = "DIR")]
    folder: Option<PathBuf>,
    /// Directory that contains holdfastd [default: the directory of dagctl]
    #[arg(long, value_name = "DIR")]
    bins: Option<PathBuf>,
    /// Do not report the result to the DAG
    #[arg(long)]
    no_report: bool,
}

/// Runs a drill, and reports its result to the DAG. `admin` is an error if the command line names no cluster.
pub async fn run(args: &DrillArgs, admin: &Result<Admin>, form: Form) -> Result {
    let repository = args.point.repository.open().await?;
    let settings = &args.point.repository.file;
    let reporter = Reporter { admin, settings, repository: &repository, is_off: args.no_report };
    let source = match Source::at(&repository, args.point.at).await {
        Ok(source) => source,
        // A mistyped time says nothing about the backup.
        Err(failure) if args.point.at.is_some() => return Err(failure),
        Err(failure) => {
            let drill = BackupDrill { failure: failure.why.join(" "), ..BackupDrill::default() };
            let failure = Failure { exit: Exit::Unhealthy, ..failure };
            let found = findings(&repository, &[], repository.latest().map_or(0, |it| it.number));
            return Err(with_report(failure, reporter.send(Some(drill), found).await));
        }
    };
    let sample = if args.all { usize::MAX } else { args.sample as usize };
    let mailboxes = choose(&source, &args.addresses, sample)?;
    let point_time = exact(source.header.time);
    let size = bytes(mailboxes.iter().map(|mailbox| mailbox.size_bytes()).sum());
    let what = words::mailboxes(mailboxes.len() as u64);
    form.say(format!("Restoring {what} ({size}) from the restore point of {point_time}."));
    let work = async |admin: &Admin| {
        drill::run(&repository, &source, &mailboxes, admin, &progress::shown(form)).await
    };
    let mut drilled = in_temporary_dag(args, work).await?;
    let result = BackupDrill {
        passed: drilled.passed,
        mailboxes: drilled.mailboxes,
        messages: drilled.messages,
        point_ms: backup::millis(source.header.directory_complete_until),
        failure: lines(&drilled.failed).join("; "),
    };
    let mut failed: Vec<MailboxId> =
        drilled.failed.iter().filter_map(|note| note.mailbox_id.parse().ok()).collect();
    failed.sort_unstable();
    failed.dedup();
    let reported = reporter.send(Some(result), findings(&repository, &failed, source.number)).await;
    drilled.reported = reported == Ok(true);
    form.print(&drilled, show)?;
    if drilled.passed {
        return reported.map(drop);
    }
    let what = format!("The drill failed for {}.", words::mailboxes(failed.len() as u64));
    let failure = Failure { why: lines(&drilled.failed), ..Failure::new(Exit::Unhealthy, what) };
    Err(with_report(failure.next(in_same_repository("dagctl backup status")), reported))
}

/// The restored mail is removed however the drill ends, except by SIGKILL.
async fn in_temporary_dag(
    args: &DrillArgs,
    work: impl AsyncFnOnce(&Admin) -> Result<Drilled>,
) -> Result<Drilled> {
    let signals = [SignalKind::interrupt(), SignalKind::terminate(), SignalKind::hangup()];
    let mut signals = signals.map(signal).into_iter().collect::<Result<Vec<_>, _>>()?;
    let interrupted = futures::future::select_all(signals.iter_mut().map(|it| Box::pin(it.recv())));
    let scratch = private_directory(&args.folder.clone().unwrap_or_else(std::env::temp_dir))?;
    let options = UpOptions {
        shape: shipped::shape("single-node")?.expect("this shape is part of the program"),
        folder: scratch.path().to_path_buf(),
        bins: args.bins.clone().map_or_else(local::own_folder, Ok)?,
        lifetime: Lifetime::WithParent,
        settings: Vec::new(),
        timeouts: None,
        // Without it, every user of this machine could read the mail.
        tls: true,
    };
    let work = async {
        let cluster = LocalCluster::up(options).await?;
        let admin = Admin::new(target::of(&cluster)?, None).at_least(PATIENCE);
        dag::create(&cluster.dag_file(), admin.way(), false, PATIENCE, Form::Quiet).await?;
        work(&admin).await
    };
    tokio::select! {
    done = work => done,
    _ = interrupted => Err(Failure::new(Exit::Failed, "The drill was interrupted.")), }
}

fn private_directory(parent: &Path) -> Result<tempfile::TempDir> {
    use std::os::unix::fs::PermissionsExt as _;
    let mut builder = tempfile::Builder::new();
    builder.prefix("holdfast-drill-").permissions(std::fs::Permissions::from_mode(0o700));
    builder.tempdir_in(parent).map_err(|error| {
        Failure::new(Exit::Failed, format!("Cannot create a directory in {}.", parent.display()))
            .why(error)
            .why("choose another one with --folder")
    })
}

fn show(drilled: &Drilled) -> String {
    let verdict = if drilled.passed { "PASSED" } else { "FAILED" };
    let reported = if drilled.reported { "was" } else { "was not" };
    format!(
        "{verdict}: {} with {} messages ({}) matched the restore point of {}.\n\
         The restore took {}. The result {reported} reported to the DAG.",
        words::mailboxes(drilled.mailboxes),
        drilled.messages,
        bytes(drilled.size_bytes),
        drilled.point_time,
        span(drilled.restore_ms),
    )
}
