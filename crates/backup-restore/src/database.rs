//! The mailboxes of a lost database are restored into another one.

use backup::Scope;
use dag_admin::admin::Admin;
use dag_admin::check::CheckLine;
use dag_admin::failure::Result;
use dag_admin::names::{self, Names, is_reachable};
use dag_admin::{recoveries, words};
use dag_api::admin::v1::{CreateDatabaseRequest, Database, GetStatusResponse};

use crate::forwards::SavedForwards;
use crate::holding;
use crate::job::{Event, Task};
use crate::record::Record;
use crate::report::{Note, Report};
use crate::request::Request;
use crate::running::RunningDag;
use crate::source::{Saved, Source};

/// The mailboxes of a database, now and at the restore point.
#[derive(Default)]
struct Selection {
    /// Those that are restored.
    pending: Vec<Saved>,
    /// How many of them the directory lists in the lost database.
    stranded: u64,
    skipped: Vec<Note>,
}

/// Restores the mailboxes of `database` into `to`. Returns the name of the lost database if it is left to remove.
pub async fn restore(
    request: &Request<'_>,
    database: &str,
    to: &str,
    admin: &Admin,
    report: &mut Report,
) -> Result<Option<String>> {
    let started = std::time::Instant::now();
    let repository = request.open(request.trust_until).await?;
    let dag = RunningDag::read(admin).await?;
    let to = names::database(&dag.status, to)?;
    let scope = Scope::Database(database.to_ascii_lowercase());
    let record = Record::open(request, repository, dag.id, scope).await?;
    let source = &record.source;
    let is_saved = source.databases.iter().any(|it| it.eq_ignore_ascii_case(database));
    let present = match names::database(&dag.status, database) {
        Err(unknown) if !is_saved && record.earlier.is_none() => return Err(unknown),
        present => present.ok(),
    };
    // A database without mailboxes may be mounted, or be the target: it was created again, or was emptied.
    let lost = present.filter(|it| it.active_node == 0 && it.database_id != to.database_id);
    let lost_id = lost.map_or(0, |lost| lost.database_id);
    let held = holding::find(&dag.status, record.scope()).map(|it| it.database_id);
    let Selection { pending, stranded, skipped } = select(database, &dag, source, lost_id, held);

    let placed = pending.iter().map(|mailbox| (mailbox, to.name.as_str()));
    *report = Report::new(format!("database {database}"), &record, placed);
    report.skipped = skipped;
    report.warnings.extend((held.is_some() && !record.is_resumed()).then(|| {
        "an earlier restore of this database is unfinished, and no mark records its point; if it \
         had --marks, give that directory again"
            .to_owned()
    }));
    report.checks.extend(dag.checks(source, [to].into_iter()));
    // The directory has the accounts of the other mailboxes, and they are newer than the backup's.
    let (purged, listed): (Vec<&Saved>, Vec<&Saved>) =
        pending.iter().partition(|mailbox| !dag.directory.contains_key(&mailbox.id));
    report.accounts = source.accounts.count(purged.iter().copied());
    // An earlier run may have entered purged mailboxes in the directory, and stopped before their forwards.
    let own = source.restorable().filter(|it| it.database.eq_ignore_ascii_case(database));
    let forwarded: Vec<&Saved> = if record.is_resumed() { own.collect() } else { purged.clone() };
    let forwards = SavedForwards::of(&record, &forwarded).await?;
    forwards.plan(&dag.service, &purged, report).await?;
    match lost {
        Some(lost) if stranded > 0 => {
            report
                .checks
                .extend([no_copy_left(&dag.status, lost), same_dag(&dag, source, &pending)]);
            report.warnings.extend(abandoned(&dag.status, lost));
            // The restore fences the database, which rules the other sources out.
            if !request.apply {
                report.warnings.extend(recoveries::better_than_backup(&dag.status, &lost.name));
            }
        }
        None if pending.is_empty() && record.earlier.is_none() => {
            report.checks.push(nothing_lost(database));
        }
        _ => {}
    }
    // The nodes fence the database that a call names, and one without mailboxes was not checked.
    let lost_id = if stranded > 0 { lost_id } else { 0 };
    if !request.start(&record, !pending.is_empty(), report).await? {
        return Ok(None);
    }
    let service = &dag.service;
    let mut holding = held;
    if pending.iter().any(|mailbox| !mailbox.is_deleted) {
        let id = holding::provide(service, record.scope(), beside(to, &dag.status)).await?;
        holding::hold(service, &record.repository, id, lost_id, pending.iter()).await?;
        let after = started.elapsed().as_millis() as u64;
        report.receiving_after_ms = Some(after);
        (request.progress)(Event::Receiving(after));
        holding = Some(id);
    }
    let live = purged.iter().copied().filter(|mailbox| !mailbox.is_deleted);
    report.warnings.extend(source.accounts.restore(live, admin).await?);
    if record.is_resumed() {
        report.warnings.extend(source.accounts.absent(listed.iter().copied(), admin).await?);
    }
    let task = |mailbox| Task { mailbox, to: to.database_id, holding, lost: lost_id };
    let tasks: Vec<Task> = pending.iter().map(task).collect();
    request.transfer(&record, service, &tasks, report).await?;
    let deleted = purged.iter().copied().filter(|it| it.is_deleted && !report.has_failed(it));
    let warnings = source.accounts.restore(deleted, admin).await?;
    report.warnings.extend(warnings);
    forwards.restore(service, report).await?;
    if report.failed.is_empty() {
        holding::remove(service, record.scope()).await?;
        record.finish().await?;
    }
    Ok(lost.map(|lost| lost.name.clone()))
}

/// Selects what the directory lists in the lost or the holding database, and what the database had at the point
/// and the directory has forgotten since.
fn select(
    database: &str,
    dag: &RunningDag,
    source: &Source,
    lost: u64,
    held: Option<u64>,
) -> Selection {
    let mut selection = Selection::default();
    for (id, entry) in &dag.directory {
        if entry.database_id == lost || Some(entry.database_id) == held {
            selection.stranded += u64::from(entry.database_id == lost);
            selection.pending.push(source.as_listed(*id, entry));
        }
    }
    let own = |mailbox: &&Saved| mailbox.database.eq_ignore_ascii_case(database);
    let forgotten = source.mailboxes.values().filter(own);
    for mailbox in forgotten.filter(|mailbox| !dag.directory.contains_key(&mailbox.id)) {
        match mailbox.exclusion().or_else(|| dag.displacement(mailbox)) {
            Some(why) => selection.skipped.push(Note::new(mailbox, why)),
            None => selection.pending.push(mailbox.clone()),
        }
    }
    selection.pending.sort_by(|one, other| one.addresses.cmp(&other.addresses));
    selection
}

/// The holding database goes where the target runs, because other nodes may have been lost.
fn beside(target: &Database, status: &GetStatusResponse) -> CreateDatabaseRequest {
    let reachable = target.copy_nodes.iter().copied().filter(|node| is_reachable(status, *node));
    CreateDatabaseRequest {
        copy_nodes: reachable.collect(),
        survive: target.survive,
        ..Default::default()
    }
}

/// A database that is only between two active copies, or has lost its majority, has newer mail than the backup.
fn no_copy_left(status: &GetStatusResponse, lost: &Database) -> CheckLine {
    let has_failed = |node: u64| lost.failed_copy_nodes.contains(&node);
    let nodes = lost.copy_nodes.iter().copied();
    let left: Vec<u64> =
        nodes.filter(|node| is_reachable(status, *node) && !has_failed(*node)).collect();
    let value = match left.is_empty() {
        true => "none is left".to_owned(),
        false => format!("not failed: the copy of {}", Names::of(status).list(&left).join(", ")),
    };
    CheckLine {
        advice: format!(
            "a copy has more mail than the backup; run `dagctl db reform {} --plan`",
            lost.name
        ),
        ..CheckLine::new(
            "no-copy-left",
            value,
            "every reachable copy has failed or is blank",
            left.is_empty(),
        )
    }
}

fn abandoned(status: &GetStatusResponse, lost: &Database) -> Option<String> {
    let nodes = lost.copy_nodes.iter().copied().filter(|node| !is_reachable(status, *node));
    let names = Names::of(status).list(&nodes.collect::<Vec<_>>()).join(", ");
    let name = &lost.name;
    (!names.is_empty()).then(|| {
        format!(
            "the copies of {name} on {names} are unreachable and may have newer mail; the restore \
             fences {name} for good, and if such a node returns, `dagctl status` shows how to \
             recover that mail"
        )
    })
}

/// Another DAG's repository would turn every mailbox into an empty one.
fn same_dag(dag: &RunningDag, source: &Source, pending: &[Saved]) -> CheckLine {
    let listed = pending.iter().filter(|mailbox| dag.directory.contains_key(&mailbox.id));
    let saved = listed.filter(|mailbox| mailbox.state.is_some()).count() as u64;
    let value = format!("a point of DAG {} with {}", source.dag(), words::mailboxes(saved));
    let limit = "a point of this DAG, or one with mailboxes of this database";
    CheckLine {
        advice: "check --backup-settings and --at".to_owned(),
        ..CheckLine::new("same-dag", value, limit, source.dag() == dag.id || saved > 0)
    }
}

fn nothing_lost(database: &str) -> CheckLine {
    let value = format!("that no mailbox of {database} is lost");
    CheckLine {
        advice: "a restore never replaces a mailbox. To restore messages, use `dagctl mail \
                 restore`; for purged mailboxes, choose an earlier time with --at"
            .to_owned(),
        ..CheckLine::new(
            "database-lost",
            value,
            "an unmounted database, or purged mailboxes",
            false,
        )
    }
}
