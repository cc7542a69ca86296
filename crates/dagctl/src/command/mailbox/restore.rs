//! `dagctl mailbox restore`: whole mailboxes that the DAG no longer has are restored from the backup.

use std::collections::BTreeSet;

use backup::Scope;
use backup_restore::job::{Job, Task};
use backup_restore::record::Record;
use backup_restore::report::Report;
use backup_restore::running::RunningDag;
use backup_restore::source::{Saved, Source};
use dag_api::admin::v1::Database;
use dag_types::MailboxId;

use crate::admin::Admin;
use crate::checks::CheckLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::names;
use crate::output::Form;
use crate::repository::PointArgs;
use crate::restore::outcome::{approve, conclude};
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
    let repository = args.point.repository.open().await?;
    let dag = RunningDag::read(admin).await?;
    let requested = Source::at(&repository, args.point.at).await?;
    let ids = args.mailboxes.iter().map(|name| Ok(requested.find(name)?.id));
    let ids: BTreeSet<MailboxId> = ids.collect::<Result<_>>()?;
    drop(requested);
    let scope = Scope::Mailboxes(ids.iter().copied().collect());
    let record = args.point.record(repository, dag.id, scope).await?;
    let Record { repository, source, .. } = &record;
    source.expect_all(&args.job.first)?;

    let (mut pending, mut checks) = (Vec::new(), Vec::new());
    let is_repeated = record.earlier.as_ref().is_some_and(|mark| mark.point == source.number);
    for id in &ids {
        let mailbox = source.find(&id.to_string())?;
        let home = dag.directory.get(id).and_then(|entry| dag.database(entry.database_id));
        match home {
            Some(home) if home.holding => {
                pending.push((mailbox, target(args, mailbox, &dag)?, Some(home.database_id)));
            }
            Some(_) if is_repeated => {}
            Some(home) => checks.push(present(mailbox, home)),
            None if dag.displacement(mailbox).is_some() => checks.push(displaced(mailbox)),
            None => pending.push((mailbox, target(args, mailbox, &dag)?, None)),
        }
    }
    let object = format!("mailbox {}", args.mailboxes.join(", "));
    let placed = pending.iter().map(|(mailbox, to, _)| (*mailbox, to.name.as_str()));
    let mut report = Report::new(object, &record, placed);
    report.resumed = record.is_resumed();
    report.checks.extend(checks);
    let purged = pending.iter().filter(|(.., held)| held.is_none());
    report.accounts = source.accounts.count(purged.map(|(mailbox, ..)| *mailbox));
    report.checks.extend(dag.checks(source, pending.iter().map(|(_, to, _)| *to)));
    let deleted = pending.iter().filter(|(mailbox, _, held)| mailbox.is_deleted && held.is_none());
    report.warnings.extend(deleted.map(|(mailbox, ..)| {
        format!("{0} was deleted at this point; `dagctl mailbox undelete {0}` opens it after the restore", mailbox.name())
    }));
    approve(&mut report, args.apply, form)?;
    if pending.is_empty() && !record.is_resumed() {
        return conclude(&report, Ok(()), form);
    }
    record.start().await?;

    let tasks = pending.iter().map(|(mailbox, to, holding)| Task {
        mailbox,
        to: to.database_id,
        holding: *holding,
        lost: 0,
    });
    let tasks: Vec<Task> = tasks.collect();
    let (service, jump) = (&dag.service, record.jump());
    let job = Job { service, repository, source, jump, options: args.job.options() };
    let mut outcome = job.run(&tasks, &mut report, &progress::shown(form)).await;
    if outcome.is_ok() {
        // A mailbox in a holding database has kept its account. An interrupted run may have restored the others.
        let is_held = |id| tasks.iter().any(|task| task.mailbox.id == id && task.holding.is_some());
        let mailboxes = ids.iter().filter_map(|id| source.mailboxes.get(id));
        let purged = mailboxes.filter(|it| !is_held(it.id) && !report.has_failed(it));
        let restored = source.accounts.restore(purged, admin).await;
        outcome = restored.map(|warnings| report.warnings.extend(warnings));
    }
    // After damage, the next attempt uses another point, and this one must be free to expire.
    if outcome.is_ok() && !report.was_rejected {
        outcome = record.finish().await;
    }
    conclude(&report, outcome, form)
}

fn target<'a>(args: &RestoreArgs, mailbox: &Saved, dag: &'a RunningDag) -> Result<&'a Database> {
    match &args.to {
        Some(name) => names::database(&dag.status, name),
        None => names::database(&dag.status, &mailbox.database).map_err(|_| {
            Failure::new(Exit::Refused, format!("Cannot choose a database for {}.", mailbox.name()))
                .why(format!("it was in {}, which this DAG does not have", mailbox.database))
                .why("specify a database with --to")
                .next("dagctl db list")
        }),
    }
}

fn present(mailbox: &Saved, home: &Database) -> CheckLine {
    let (name, database) = (mailbox.name(), &home.name);
    let advice = match home.active_node {
        0 => format!("if {database} is lost, run `dagctl db restore {database} --from-backup`"),
        _ => format!(
            "a restore never replaces a mailbox. `dagctl mail restore {name} --from-backup` adds its \
             messages, and `dagctl mailbox undelete {name}` brings back one that is only deleted"
        ),
    };
    let (value, limit) = (format!("{name} in {database}"), "a mailbox that the DAG no longer has");
    CheckLine { advice, ..CheckLine::new("mailbox-absent", value, limit, false) }
}

fn displaced(mailbox: &Saved) -> CheckLine {
    let value = format!("that {} belongs to another mailbox", mailbox.addresses.join(", "));
    CheckLine {
        advice:
            "free the address with `dagctl mailbox remove-address`, or add the messages to that \
                 mailbox with `dagctl mail restore --from-backup`"
                .to_owned(),
        ..CheckLine::new("address-free", value, "an address that is not in use", false)
    }
}
