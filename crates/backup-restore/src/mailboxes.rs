//! Whole mailboxes that the DAG no longer has are restored from the backup.

use std::collections::BTreeSet;

use backup::Scope;
use dag_admin::admin::Admin;
use dag_admin::check::CheckLine;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_admin::names;
use dag_api::admin::v1::Database;
use dag_types::MailboxId;

use crate::forwards::SavedForwards;
use crate::job::Task;
use crate::record::Record;
use crate::report::Report;
use crate::request::Request;
use crate::running::RunningDag;
use crate::source::{Saved, Source};

/// Restores the mailboxes with these addresses or IDs into the database `to`, or else into those that they were in.
pub async fn restore(
    request: &Request<'_>,
    mailboxes: &[String],
    to: Option<&str>,
    admin: &Admin,
    report: &mut Report,
) -> Result {
    let repository = request.open(request.trust_until).await?;
    let dag = RunningDag::read(admin).await?;
    let marks = request.read_marks(&repository).await?;
    let point = Source::resolve(&repository, request.at)?;
    let requested = Source::read(&repository, &marks, point).await?;
    let ids = mailboxes.iter().map(|name| Ok(requested.find(name)?.id));
    let ids: BTreeSet<MailboxId> = ids.collect::<Result<_>>()?;
    drop(requested);
    let scope = Scope::Mailboxes(ids.iter().copied().collect());
    let record = Record::open(request, repository, dag.id, scope).await?;
    let source = &record.source;

    let (mut pending, mut checks) = (Vec::new(), Vec::new());
    let is_repeated = record.earlier.as_ref().is_some_and(|mark| mark.point == source.number);
    for id in &ids {
        let mailbox = source.find(&id.to_string())?;
        let home = dag.directory.get(id).and_then(|entry| dag.database(entry.database_id));
        match home {
            Some(home) if home.holding => {
                pending.push((mailbox, target(to, mailbox, &dag)?, Some(home.database_id)));
            }
            Some(_) if is_repeated => {}
            Some(home) => checks.push(present(mailbox, home)),
            None if dag.displacement(mailbox).is_some() => checks.push(displaced(mailbox)),
            None => pending.push((mailbox, target(to, mailbox, &dag)?, None)),
        }
    }
    let object = format!("mailbox {}", mailboxes.join(", "));
    let placed = pending.iter().map(|(mailbox, to, _)| (*mailbox, to.name.as_str()));
    *report = Report::new(object, &record, placed);
    report.checks.extend(checks);
    let purged = pending.iter().filter(|(.., held)| held.is_none());
    let purged: Vec<&Saved> = purged.map(|(mailbox, ..)| *mailbox).collect();
    report.accounts = source.accounts.count(purged.iter().copied());
    let all: Vec<&Saved> = ids.iter().filter_map(|id| source.mailboxes.get(id)).collect();
    let forwards = SavedForwards::of(&record, &all).await?;
    forwards.plan(&dag.service, &purged, report).await?;
    report.checks.extend(dag.checks(source, pending.iter().map(|(_, to, _)| *to)));
    let deleted = pending.iter().filter(|(mailbox, _, held)| mailbox.is_deleted && held.is_none());
    report.warnings.extend(deleted.map(|(mailbox, ..)| {
        format!("{0} was deleted at this point; `dagctl mailbox undelete {0}` opens it after the restore", mailbox.name())
    }));
    if !request.start(&record, !pending.is_empty(), report).await? {
        return Ok(());
    }

    let tasks = pending.iter().map(|(mailbox, to, holding)| Task {
        mailbox,
        to: to.database_id,
        holding: *holding,
        lost: 0,
    });
    let tasks: Vec<Task> = tasks.collect();
    request.transfer(&record, &dag.service, &tasks, report).await?;
    // A mailbox in a holding database has kept its account. An interrupted run may have restored the others.
    let is_held = |id| tasks.iter().any(|task| task.mailbox.id == id && task.holding.is_some());
    let purged = all.into_iter().filter(|it| !is_held(it.id) && !report.has_failed(it));
    let warnings = source.accounts.restore(purged, admin).await?;
    report.warnings.extend(warnings);
    forwards.restore(&dag.service, report).await?;
    // After damage, the next attempt uses another point, and this one must be free to expire.
    if report.was_rejected { Ok(()) } else { record.finish().await }
}

fn target<'a>(to: Option<&str>, mailbox: &Saved, dag: &'a RunningDag) -> Result<&'a Database> {
    match to {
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
        0 => format!("{database} is not mounted; `dagctl status` shows how to recover it"),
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
