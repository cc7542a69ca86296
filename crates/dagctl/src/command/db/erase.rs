//! `dagctl db erase`: erases removed mail from the files of every node now.
//!
//! The active copy of each database first removes what has expired, and names the point in its log up to which the
//! copies have to be erased. Then all nodes work through the databases concurrently.

mod node;
mod queue;
mod report;

use std::cell::RefCell;
use std::time::Duration;

use dag_admin::snapshots;
use dag_api::admin::v1::erase_copy_request::Target;
use dag_api::admin::v1::{PrepareErasureRequest, PrepareErasureResponse};
use futures::future::join_all;
use futures::{StreamExt as _, stream};

use self::node::ErasingNode;
use self::queue::Outcome;
use self::report::Report;
use super::bulk::{self, OutageGuard};
use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, typed_command};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::progress_line::ProgressLine;

/// The name of the database that maps addresses to mailboxes.
const DIRECTORY: &str = "directory";
/// How many databases are prepared at the same time.
const PREPARED_AT_ONCE: usize = 8;
/// How long the active node may take for one step of the preparation.
const ATTEMPT: Duration = Duration::from_secs(20);

/// What is erased.
#[derive(Debug, clap::Args)]
pub struct EraseArgs {
    /// Databases to erase, or `directory` for the addresses of purged mailboxes [default: all
    /// mailbox databases, the directory, and the trash of removed databases]
    #[arg(value_name = "DATABASE")]
    databases: Vec<String>,
    /// Perform the erasure
    #[arg(long, conflicts_with = "plan")]
    apply: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

/// Shows what an erasure would do, or performs it. A database or a node that fails does not stop the others.
pub async fn run(args: EraseArgs, admin: &Admin, form: Form) -> Result {
    let admin = &admin.clone().changing_nothing(!args.apply);
    let status = admin.get_status().await?;
    let mut names = bulk::chosen(&status, &args.databases, &[DIRECTORY])?;
    // The mail of every database has passed through the spool.
    let spool = status.databases.iter().find(|it| it.spool && !names.contains(&it.name));
    names.extend(spool.filter(|_| names != [DIRECTORY]).map(|it| it.name.clone()));
    let nodes: Vec<_> = status.nodes.iter().map(|node| ErasingNode::new(node, admin)).collect();
    let progress = ProgressLine::new(form);
    let prepared = prepare_all(&names, &args, &progress, admin).await?;
    let points = prepared.iter().flatten().filter_map(|it| it.point).map(Target::Point);
    let mut targets: Vec<Target> = points.collect();
    if targets.is_empty() && !args.apply {
        return Err(unplanned(&names, &prepared));
    }
    let with_removed = args.databases.is_empty();
    targets.extend(with_removed.then_some(Target::RemovedDatabases(true)));
    let outcomes = erase_all(&nodes, &targets, &args, &progress).await;
    drop(progress);
    let outcomes = nodes.into_iter().map(|node| node.member.name).zip(outcomes).collect();
    let prepared = names.into_iter().zip(prepared).collect();
    let mut report = Report::new(args.apply, prepared, with_removed, outcomes);
    // The list only adds details to the snapshots that the nodes have named.
    if report.has_snapshots()
        && let Ok(listed) = snapshots::list(admin, "").await
    {
        listed.snapshots.iter().for_each(|(_, snapshot, _)| report.describe(snapshot));
    }
    if !args.apply {
        report.warn(&status);
    }
    form.print(&report, Report::page)?;
    report.conclude(&typed_command())
}

/// The results are in the order of `names`. Each successful one has a point.
async fn prepare_all(
    names: &[String],
    args: &EraseArgs,
    progress: &ProgressLine,
    admin: &Admin,
) -> Result<Vec<Result<PrepareErasureResponse>>> {
    let guard = OutageGuard::new(admin);
    let calls = stream::iter(names).map(|name| guard.run(name, prepare(name, args, admin)));
    let mut results = calls.buffered(PREPARED_AT_ONCE);
    let mut prepared = Vec::new();
    loop {
        progress.show(&format!("Preparing: {} of {} databases", prepared.len(), names.len()));
        match results.next().await {
            Some(Err(failure)) if bulk::is_general(&failure) => return Err(failure),
            Some(result) => prepared.push(result),
            None => return Ok(prepared),
        }
    }
}

fn cannot(name: &str) -> String {
    format!("Cannot erase database {name}.")
}

async fn prepare(name: &str, args: &EraseArgs, admin: &Admin) -> Result<PrepareErasureResponse> {
    let request = PrepareErasureRequest {
        database_name: name.to_owned(),
        plan_only: !args.apply,
        reason: args.how.reason.clone(),
    };
    loop {
        let response =
            admin.change(&cannot(name), ATTEMPT, &request, Client::prepare_erasure).await?;
        if response.more && args.apply {
            continue;
        }
        return match response.point {
            Some(_) => Ok(response),
            None => Err(Failure::new(Exit::Failed, cannot(name))
                .why("the node's response contains no log position")),
        };
    }
}

/// The error of a plan for which no database has responded.
fn unplanned(names: &[String], prepared: &[Result<PrepareErasureResponse>]) -> Failure {
    let failures =
        names.iter().zip(prepared).filter_map(|(name, it)| Some((name, it.as_ref().err()?)));
    let first = failures.clone().next().map(|(_, failure)| failure.clone());
    let why = bulk::by_cause(failures.map(|(name, failure)| (name.as_str(), bulk::cause(failure))));
    let first = first.unwrap_or_else(|| Failure::new(Exit::Failed, ""));
    Failure { what: "Cannot plan the erasure.".into(), why, ..first }.next("dagctl status")
}

/// For each node, the outcomes in the order of `targets`.
async fn erase_all(
    nodes: &[ErasingNode<'_>],
    targets: &[Target],
    args: &EraseArgs,
    progress: &ProgressLine,
) -> Vec<Vec<Outcome>> {
    let finished = &RefCell::new(vec![0; nodes.len()]);
    let verb = if args.apply { "Erasing" } else { "Planning" };
    let work = nodes.iter().enumerate().map(|(at, node)| {
        node.erase(targets, !args.apply, &args.how.reason, move |count| {
            let mut finished = finished.borrow_mut();
            finished[at] = count;
            let counts = nodes.iter().zip(finished.iter());
            let counts: Vec<_> =
                counts.map(|(node, count)| format!("{} {count}", node.member.name)).collect();
            progress.show(&format!(
                "{verb} {} databases; finished: {}",
                targets.len(),
                counts.join(", ")
            ));
        })
    });
    join_all(work).await
}
