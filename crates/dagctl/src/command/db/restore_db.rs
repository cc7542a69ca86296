//! `dagctl db restore`: a database that no copy is left of goes on from a snapshot, or its mailboxes come into
//! another one.

use active_manager::sources::Source;
use backup_restore::database::restore;
use backup_restore::report::Report;
use dag_admin::member::Member;
use dag_admin::recoveries::{better, lines};
use dag_admin::snapshots::{Client, find, insist, millis};
use dag_api::admin::v1::{
    GetStatusResponse, ReformDatabaseRequest, RestoreDatabaseRequest, RestoreDatabaseResponse,
    Snapshot, SnapshotState,
};
use serde::Serialize;

use crate::admin::Admin;
use crate::change::{ChangeArgs, plan_result};
use crate::command::db::arrivals::{self, Arrival};
use crate::command::db::reform;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names::Names;
use crate::output::Form;
use crate::repository::FromBackupArgs;
use crate::restore::outcome::conclude;
use crate::restore::{JobArgs, progress};
use crate::time::time;
use crate::waiting::wait_until_over;

/// What comes back, from where, to where.
#[derive(Debug, clap::Args)]
#[command(mut_arg("from_backup", |flag| flag.requires("to")))]
pub struct RestoreArgs {
    /// Database to restore
    database: String,
    /// Snapshot to restore from, as shown by `dagctl snapshot list`
    #[arg(long, value_name = "ID", required_unless_present = "from_backup")]
    #[arg(conflicts_with_all = ["from_backup", "at", "trust_until", "first", "parallel", "empty_if_damaged", "marks"])]
    from_snapshot: Option<String>,
    #[command(flatten)]
    backup: FromBackupArgs,
    /// Restore the mailboxes one by one into this database instead. Required with --from-backup, and
    /// if the snapshot's node no longer has a copy of the lost database
    #[arg(long, value_name = "DATABASE")]
    to: Option<String>,
    #[command(flatten)]
    job: JobArgs,
    /// Perform the restore
    #[arg(long, conflicts_with = "plan")]
    apply: bool,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Serialize)]
struct Restored {
    database: String,
    to: String,
    snapshot_id: String,
    taken: Option<String>,
    waiting_mailboxes: u32,
    applied: bool,
    /// The sources that lose less, for people.
    better_sources: Vec<String>,
    /// The mailboxes that were moved into the database after the snapshot; null: not known.
    emptied_mailboxes: Option<Vec<Arrival>>,
}

/// Shows what would come back, or brings it.
pub async fn run(args: RestoreArgs, admin: &Admin, form: Form) -> Result {
    let admin = &admin.clone().because(args.how.reason.clone());
    let Some(wanted) = &args.from_snapshot else {
        return from_backup(&args, admin, form).await;
    };
    let (holder, snapshot) = find(admin, wanted).await?;
    if !snapshot.database_name.eq_ignore_ascii_case(&args.database) {
        let what =
            format!("Snapshot {} is not a snapshot of {}.", snapshot.snapshot_id, args.database);
        return Err(Failure::new(Exit::Usage, what)
            .why(format!("it is a snapshot of {}", snapshot.database_name))
            .next(format!("dagctl snapshot list {}", args.database)));
    }
    let Some(to) = args.to.clone() else {
        return in_place(&args, (&holder, &snapshot), admin, form).await;
    };
    let id = snapshot.snapshot_id.clone();
    let what = format!("Cannot restore {}.", args.database);
    let ask = async |only_look| {
        let request = RestoreDatabaseRequest {
            snapshot_id: id.clone(),
            to_database_name: to.clone(),
            only_look,
        };
        insist(&holder, &what, &request, Client::restore_database).await
    };
    let status = admin.get_status().await?;
    let better_sources = better_than(&snapshot, &status);
    let emptied_mailboxes = emptied_by(&snapshot, &status, admin).await;
    let state = ask(!args.apply).await?;
    let left = |state: &RestoreDatabaseResponse| {
        let joint = if state.trouble.is_empty() { "" } else { "; " };
        let words =
            format!("{} mailboxes remain to be restored{joint}{}", state.waiting, state.trouble);
        (args.apply && state.waiting > 0).then_some(words)
    };
    let state = wait_until_over(state, left, async || ask(false).await, admin, form).await?;
    let restored = Restored {
        taken: taken(&snapshot),
        database: args.database,
        to,
        snapshot_id: id.clone(),
        waiting_mailboxes: state.waiting,
        applied: args.apply,
        better_sources,
        emptied_mailboxes,
    };
    form.print(&restored, page)?;
    if args.apply {
        return Ok(());
    }
    let Restored { database, to, .. } = restored;
    let command = format!("dagctl db restore {database} --from-snapshot {id} --to {to} --apply");
    Err(plan_result(&[], &database, "be restored", &command))
}

async fn from_backup(args: &RestoreArgs, admin: &Admin, form: Form) -> Result {
    let to = args.to.as_deref().expect("--from-backup requires it");
    let (mut report, progress) = (Report::default(), progress::shown(form));
    let request = args.job.request(&args.backup.point, args.apply, &progress)?;
    let lost = restore(&request, &args.database, to, admin, &mut report).await;
    drop(progress);
    conclude(&report, lost.clone().map(drop), form)?;
    if let Ok(Some(lost)) = lost {
        form.say(format!("\nNext: dagctl db remove {lost}"));
    }
    Ok(())
}

fn better_than(snapshot: &Snapshot, status: &GetStatusResponse) -> Vec<String> {
    let taken = snapshot.take_time.as_ref().map(millis);
    better(status, &snapshot.database_name, Source::Snapshot, taken)
}

async fn emptied_by(
    snapshot: &Snapshot,
    status: &GetStatusResponse,
    admin: &Admin,
) -> Option<Vec<Arrival>> {
    let taken_ms = millis(snapshot.take_time.as_ref()?);
    arrivals::since(taken_ms, &snapshot.database_name, status, admin).await
}

fn taken(snapshot: &Snapshot) -> Option<String> {
    snapshot.take_time.as_ref().and_then(|at| time(millis(at)))
}

/// The database goes on from the snapshot's own files, in a new generation.
async fn in_place(
    args: &RestoreArgs,
    (holder, snapshot): (&Member, &Snapshot),
    admin: &Admin,
    form: Form,
) -> Result {
    let (database, id) = (&args.database, &snapshot.snapshot_id);
    if snapshot.state() == SnapshotState::Bad {
        let what = format!("Snapshot {id} is corrupt and cannot be used for a restore.");
        let next = format!("dagctl snapshot list {database}");
        return Err(Failure::new(Exit::Refused, what).next(next));
    }
    let request = ReformDatabaseRequest {
        database_name: database.clone(),
        plan_only: true,
        reason: args.how.reason.clone(),
        snapshot_id: id.clone(),
        snapshot_node_id: holder.id,
        ..ReformDatabaseRequest::default()
    };
    let plan = reform::ask(request.clone(), admin, form).await?;
    let status = admin.get_status().await?;
    let mut change = reform::change(database, &plan, &Names::of(&status));
    change.object.better_sources = better_than(snapshot, &status);
    change.object.emptied_mailboxes = emptied_by(snapshot, &status, admin).await;
    change.object.taken = Some(taken(snapshot).unwrap_or_else(|| "an unknown time".into()));
    change.apply = format!("dagctl db restore {database} --from-snapshot {id} --apply");
    change.look = format!("dagctl copies {database}");
    if !args.apply || change.checks.iter().any(|check| !check.passed) {
        return change.end(0, "be restored", admin, form).await;
    }
    let request = ReformDatabaseRequest { plan_only: false, token: plan.token, ..request };
    let begun = reform::ask(request, admin, form).await?;
    change.end(begun.operation, "be restored", admin, form).await
}

fn page(restored: &Restored) -> String {
    let taken = restored.taken.as_deref().unwrap_or("an unknown time");
    let Restored { database, to, waiting_mailboxes, .. } = restored;
    let emptied = arrivals::lines(restored.emptied_mailboxes.as_deref());
    match restored.applied {
        true => {
            format!(
                "The mailboxes of {database} were restored to {to}, as they were at {taken}{emptied}"
            )
        }
        false => format!(
            "Nothing was changed. {waiting_mailboxes} mailboxes of {database} would be restored \
             to {to} as they were at {taken}; all later messages and changes would be lost{emptied}\n{}{}",
            dag_admin::plan::RECENT_RIGHTS_RETURN,
            lines(&restored.better_sources)
        ),
    }
}
