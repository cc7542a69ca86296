//! `dagctl db restore --from-backup`: the mailboxes of a lost database are restored into another one.

use backup::Scope;
use backup_restore::holding;
use backup_restore::job::{Job, Task};
use backup_restore::record::Record;
use backup_restore::report::{Note, Report};
use backup_restore::running::RunningDag;
use backup_restore::source::{Saved, Source};
use dag_admin::words;
use dag_api::admin::v1::{CopyStatus, CreateDatabaseRequest, Database, GetStatusResponse};

use crate::admin::Admin;
use crate::checks::CheckLine;
use crate::failure::Result;
use crate::names::{self, Names};
use crate::output::Form;
use crate::repository::PointArgs;
use crate::restore::outcome::{approve, conclude};
use crate::restore::{JobArgs, progress};

/// Which database is restored, from where and to where.
pub struct Request<'a> {
    pub database: &'a str,
    pub to: &'a str,
    pub point: &'a PointArgs,
    pub job: &'a JobArgs,
    pub apply: bool,
}

/// The mailboxes of a database, now and at the restore point.
#[derive(Default)]
struct Selection {
    /// Those that are restored.
    pending: Vec<Saved>,
    /// How many of them the directory lists in the lost database.
    stranded: u64,
    skipped: Vec<Note>,
}

impl Request<'_> {
    /// Shows what would be restored, or restores it.
    pub async fn run(&self, admin: &Admin, form: Form) -> Result {
        let started = std::time::Instant::now();
        let repository = self.point.repository.open().await?;
        let dag = RunningDag::read(admin).await?;
        let to = names::database(&dag.status, self.to)?;
        let scope = Scope::Database(self.database.to_ascii_lowercase());
        let record = self.point.record(repository, dag.id, scope).await?;
        let Record { repository, source, .. } = &record;
        source.expect_all(&self.job.first)?;
        let is_saved = source.databases.iter().any(|it| it.eq_ignore_ascii_case(self.database));
        let present = match names::database(&dag.status, self.database) {
            Err(unknown) if !is_saved && record.earlier.is_none() => return Err(unknown),
            present => present.ok(),
        };
        // A database without mailboxes may be mounted, or be the target: it was created again, or was emptied.
        let lost = present.filter(|it| it.active_node == 0 && it.database_id != to.database_id);
        let lost_id = lost.map_or(0, |lost| lost.database_id);
        let held = holding::find(&dag.status, record.scope()).map(|it| it.database_id);
        let Selection { pending, stranded, skipped } = self.select(&dag, source, lost_id, held);

        let placed = pending.iter().map(|mailbox| (mailbox, to.name.as_str()));
        let mut report = Report::new(format!("database {}", self.database), &record, placed);
        (report.resumed, report.skipped) = (record.is_resumed(), skipped);
        report.checks.extend(dag.checks(source, [to].into_iter()));
        // The directory has the accounts of the other mailboxes, and they are newer than the backup's.
        let (purged, listed): (Vec<&Saved>, Vec<&Saved>) =
            pending.iter().partition(|mailbox| !dag.directory.contains_key(&mailbox.id));
        report.accounts = source.accounts.count(purged.iter().copied());
        match lost {
            Some(lost) if stranded > 0 => {
                report
                    .checks
                    .extend([no_copy_left(&dag.status, lost), same_dag(&dag, source, &pending)]);
                report.warnings.extend(abandoned(&dag.status, lost));
            }
            None if pending.is_empty() && record.earlier.is_none() => {
                report.checks.push(nothing_lost(self.database));
            }
            _ => {}
        }
        approve(&mut report, self.apply, form)?;
        if pending.is_empty() && !record.is_resumed() {
            return conclude(&report, Ok(()), form);
        }
        record.start().await?;

        let service = &dag.service;
        let work = async {
            let mut holding = held;
            if pending.iter().any(|mailbox| !mailbox.is_deleted) {
                let id = holding::provide(service, record.scope(), beside(to, &dag.status)).await?;
                holding::hold(service, id, lost_id, pending.iter()).await?;
                report.receiving_after_ms = Some(started.elapsed().as_millis() as u64);
                form.say("The mailboxes receive mail now.");
                holding = Some(id);
            }
            let live = purged.iter().copied().filter(|mailbox| !mailbox.is_deleted);
            report.warnings.extend(source.accounts.restore(live, admin).await?);
            if record.is_resumed() {
                report
                    .warnings
                    .extend(source.accounts.absent(listed.iter().copied(), admin).await?);
            }
            let task = |mailbox| Task { mailbox, to: to.database_id, holding, lost: lost_id };
            let tasks: Vec<Task> = pending.iter().map(task).collect();
            let (jump, options) = (record.jump(), self.job.options());
            let job = Job { service, repository, source, jump, options };
            job.run(&tasks, &mut report, &progress::shown(form)).await?;
            let deleted =
                purged.iter().copied().filter(|it| it.is_deleted && !report.has_failed(it));
            let warnings = source.accounts.restore(deleted, admin).await?;
            report.warnings.extend(warnings);
            if !report.failed.is_empty() {
                return Ok(());
            }
            holding::remove(service, record.scope()).await?;
            record.finish().await
        };
        let outcome = work.await;
        conclude(&report, outcome, form)?;
        if let Some(lost) = lost {
            form.say(format!("\nNext: dagctl db remove {}", lost.name));
        }
        Ok(())
    }

    /// Selects what the directory lists in the lost or the holding database, and what the database had at the point
    /// and the directory has forgotten since.
    fn select(&self, dag: &RunningDag, source: &Source, lost: u64, held: Option<u64>) -> Selection {
        let mut selection = Selection::default();
        for (id, entry) in &dag.directory {
            if entry.database_id == lost || Some(entry.database_id) == held {
                selection.stranded += u64::from(entry.database_id == lost);
                selection.pending.push(source.as_listed(*id, entry));
            }
        }
        let own = |mailbox: &&Saved| mailbox.database.eq_ignore_ascii_case(self.database);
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

fn is_reachable(status: &GetStatusResponse, id: u64) -> bool {
    let mut reachable = status.nodes.iter().filter(|node| node.reachable);
    reachable.any(|node| node.node.as_ref().is_some_and(|node| node.node_id == id))
}

/// A database that is only between two active copies, or has lost its majority, has newer mail than the backup.
fn no_copy_left(status: &GetStatusResponse, lost: &Database) -> CheckLine {
    let has_failed = |node: u64| {
        let mut own = status.copies.iter().filter(|copy| copy.database_id == lost.database_id);
        own.any(|copy| {
            copy.node_id == node
                && matches!(copy.status(), CopyStatus::Failed | CopyStatus::FailedAndSuspended)
        })
    };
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
        ..CheckLine::new("no-copy-left", value, "every reachable copy has failed", left.is_empty())
    }
}

fn abandoned(status: &GetStatusResponse, lost: &Database) -> Option<String> {
    let nodes = lost.copy_nodes.iter().copied().filter(|node| !is_reachable(status, *node));
    let names = Names::of(status).list(&nodes.collect::<Vec<_>>()).join(", ");
    (!names.is_empty()).then(|| {
        format!(
            "the copies of {0} on {names} are unreachable and may have newer mail, which is \
             abandoned; run `dagctl db remove {0}` after the restore, before those nodes start again",
            lost.name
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
