//! Creates a DAG and fills it from the backup.
//!
//! The steps are ordered so that any of them may be the last before a kill:
//!
//! 1. The mark records the point and the new DAG's id.
//! 2. The DAG is formed with the flag `restoring`, so no message bounces.
//! 3. Every live mailbox receives mail in the holding database, and gets its account. Domains, forwards and
//!    settings follow. The DAG records this step, because a repetition would undo an operator's changes.
//! 4. Grants and databases follow, and then the mailboxes.
//! 5. The holding database is removed, the last mark is written, and the flag is cleared. If addresses may be missing,
//!    their deferral is set before that.

use std::collections::HashMap;
use std::time::Instant;

use backup::Scope;
use dag_admin::admin::{Admin, get_node};
use dag_admin::check::CheckLine;
use dag_admin::creation::{Creation, problems, readable_by_all};
use dag_admin::dag_file::DagFile;
use dag_admin::databases::await_mounted;
use dag_admin::definition::definition;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_admin::view::status::knows_databases;
use dag_admin::{names, words};
use dag_api::admin::v1::{
    CreateDatabaseRequest, GetNodeResponse, GetStatusResponse, NodeState, Survive,
};
use dag_types::DagId;
use futures::future::join_all;

use crate::addresses::{LaterChanges, restorable_forwards};
use crate::configuration::{create_database, restore_grants, restore_settings};
use crate::holding;
use crate::job::{Event, Task};
use crate::record::Record;
use crate::report::{Note, Report};
use crate::request::Request;
use crate::service::{Directory, PATIENCE, Phase, Service};
use crate::source::Saved;

/// Restores the point onto the nodes of `dag`, which `admin` calls. `again` is the command that resumes the restore.
pub async fn restore(
    request: &Request<'_>,
    dag: &DagFile,
    with_grants: bool,
    again: &str,
    admin: &Admin,
    report: &mut Report,
) -> Result {
    let started = Instant::now();
    let repository = request.open(request.trust_until).await?;
    let members = dag.members().map(|(node, _)| node).collect();
    let creation = Creation { again, way: admin.way(), members, restoring: true };
    let found = Found::on(&creation, dag, admin).await?;
    admin.deadline().raise_default(PATIENCE);
    let record = Record::open(request, repository, found.id, Scope::Dag).await?;
    let restore = Restore { request, with_grants, admin, record: &record, started };
    if found.is_restored(&record) {
        return restore.end_again(&found, &dag.name, report).await;
    }
    let pending: Vec<&Saved> =
        record.source.restorable().filter(|mailbox| !found.has(mailbox)).collect();
    *report = restore.plan(&dag.name, &found, &pending)?;
    let later = LaterChanges::of(&record).await;
    report.warnings.extend(later.warnings.iter().cloned());
    report.warnings.extend(restorable_forwards(&record.source).1);
    if !request.start(&record, true, report).await? {
        return Ok(());
    }
    if found.status.is_none() {
        creation.found(&definition(dag), &found.id.0, &found.answers).await?;
        creation.await_leader(admin.patience(), true).await?;
    }
    restore.fill(&pending, &later, report).await
}

/// What the nodes of the definition are now.
struct Found {
    /// The id of their DAG, or a new one.
    id: DagId,
    answers: Vec<GetNodeResponse>,
    /// `None` until all of them are members.
    status: Option<GetStatusResponse>,
    directory: Directory,
}

impl Found {
    /// A DAG is created only if every node responds. One that exists needs only its majority.
    async fn on(creation: &Creation<'_>, dag: &DagFile, admin: &Admin) -> Result<Self> {
        let digest = definition(dag).digest();
        let asked = creation.members.iter().map(|node| get_node(creation.way, &node.admin));
        let responses = creation.members.iter().zip(join_all(asked).await);
        let mut responses: Vec<_> =
            responses.filter_map(|(node, it)| Some((node, it.ok()?))).collect();
        responses.retain(|(_, answer)| answer.state() != NodeState::Unprovisioned);
        let exists = responses.first().is_some_and(|(_, first)| {
            responses.iter().all(|(node, answer)| {
                answer.state() == NodeState::Member
                    && answer.dag_id == first.dag_id
                    && problems(node, answer, &digest).is_empty()
            })
        });
        if !exists {
            let answers = creation.look(&digest).await?;
            let id = DagId(creation.dag_id(&answers)?);
            return Ok(Self { id, answers, status: None, directory: Directory::new() });
        }
        let unusable = |failure: Failure| Failure {
            what: "These nodes already belong to a DAG, which is not available.".to_owned(),
            ..failure.why("to replace it, stop all of them and move their data directories away")
        };
        let mut status = admin.get_status().await?;
        // An earlier run may have been killed just after forming the DAG.
        if !knows_databases(&status) || status.dag_version == 0 {
            creation.await_leader(admin.patience(), false).await.map_err(unusable)?;
            status = admin.get_status().await?;
        }
        let id = DagId::from_slice(&status.dag_id)
            .ok_or_else(|| creation.refuse().why("a node's DAG id is not 16 bytes"))?;
        let directory = Service::new(admin, &status)?.directory().await.map_err(unusable)?;
        Ok(Self { id, answers: Vec::new(), status: Some(status), directory })
    }

    fn is_restoring(&self) -> bool {
        self.status.as_ref().is_some_and(|status| status.restoring)
    }

    /// Whether this very restore has written its last mark.
    fn is_restored(&self, record: &Record) -> bool {
        let is_same = |point| point == record.source.number && self.mailboxes() > 0;
        let finished = record.earlier.as_ref().filter(|mark| mark.is_finished);
        finished.is_some_and(|mark| self.is_restoring() || is_same(mark.point))
    }

    /// Whether a mailbox has been handed over.
    fn has(&self, mailbox: &Saved) -> bool {
        let Some(entry) = self.directory.get(&mailbox.id) else { return false };
        let mut databases = self.status.iter().flat_map(|status| &status.databases);
        databases.any(|database| database.database_id == entry.database_id && !database.holding)
    }

    /// A database may have mailboxes that the directory has lost.
    fn mailboxes(&self) -> u64 {
        let databases = self.status.iter().flat_map(|status| &status.databases);
        databases.map(|database| database.mailboxes).sum::<u64>().max(self.directory.len() as u64)
    }

    /// The DAG version that it has, or would be created with.
    fn version(&self) -> u32 {
        match &self.status {
            Some(status) => status.dag_version,
            None => readable_by_all(&self.answers),
        }
    }

    fn checks(&self, record: &Record, request: &Request<'_>) -> Vec<CheckLine> {
        let (mailboxes, limit) = (self.mailboxes(), "a DAG without mailboxes");
        // If the marks are lost, the operator names the point again. It must have every mailbox that the DAG lists.
        let is_taken_over = request.marks.is_some()
            && request.at.is_some()
            && self.directory.keys().all(|id| record.source.mailboxes.contains_key(id));
        let empty = match (self.is_restoring(), record.is_resumed() || is_taken_over) {
            (true, true) => {
                CheckLine::new("dag-empty", "only this restore's mailboxes", limit, true)
            }
            (true, false) => CheckLine {
                advice:
                    "resume it with the --backup-settings, --marks and --trust-until that it was \
                         started with"
                        .to_owned(),
                ..CheckLine::new(
                    "dag-empty",
                    "a restore that this repository does not record",
                    limit,
                    false,
                )
            },
            (false, _) => CheckLine {
                advice:
                    "this command never replaces mail. Restore onto empty nodes, or use `dagctl \
                         db restore`, `dagctl mailbox restore` or `dagctl mail restore`"
                        .to_owned(),
                ..CheckLine::new("dag-empty", words::mailboxes(mailboxes), limit, mailboxes == 0)
            },
        };
        vec![empty, record.source.version_check(self.version())]
    }
}

/// One run of the restore.
struct Restore<'a> {
    request: &'a Request<'a>,
    with_grants: bool,
    admin: &'a Admin,
    record: &'a Record,
    started: Instant,
}

impl Restore<'_> {
    fn plan(&self, name: &str, found: &Found, pending: &[&Saved]) -> Result<Report> {
        let source = &self.record.source;
        let placed = pending.iter().map(|mailbox| (*mailbox, mailbox.database.as_str()));
        let mut report = Report::new(format!("DAG {name}"), self.record, placed);
        report.checks.extend(found.checks(self.record, self.request));
        report.accounts = source.accounts.count(pending.iter().copied());
        let skipped =
            source.mailboxes.values().filter_map(|it| Some(Note::new(it, it.exclusion()?)));
        report.skipped.extend(skipped);
        match &source.description {
            Ok(saved) if saved.grants.is_empty() => {}
            Ok(_) if self.with_grants && found.is_restoring() => report.warnings.push(
                "--with-grants also grants the saved roles that you have revoked since the restore \
                 began; omit it if `dagctl access list` already shows the roles"
                    .to_owned(),
            ),
            Ok(_) if self.with_grants => {}
            Ok(_) => report.warnings.push(
                "the saved roles and blocked names are not restored without --with-grants; until \
                 you grant a role, every certificate of the CA may do everything"
                    .to_owned(),
            ),
            Err(why) if self.with_grants => {
                return Err(Failure::new(Exit::Failed, "Cannot restore the grants.").why(why));
            }
            Err(why) => report.warnings.push(format!("the DAG's settings are not restored: {why}")),
        }
        Ok(report)
    }

    /// Only the flag can be left to clear.
    async fn end_again(&self, found: &Found, name: &str, report: &mut Report) -> Result {
        *report = Report::new(format!("DAG {name}"), self.record, std::iter::empty());
        report.resumed = true;
        if let Some(status) = found.status.as_ref().filter(|status| status.restoring) {
            self.request.start(self.record, false, report).await?;
            if !report.applied {
                return Ok(());
            }
            Service::new(self.admin, status)?.announce(Phase::Finished).await?;
        }
        report.was_complete = true;
        Ok(())
    }

    async fn fill(&self, pending: &[&Saved], later: &LaterChanges, report: &mut Report) -> Result {
        let (admin, source) = (self.admin, &self.record.source);
        let status = admin.get_status().await?;
        let service = Service::new(admin, &status)?;
        if !status.restoring {
            service.announce(Phase::Started).await?;
        }
        let has_mailboxes = pending.len() < source.restorable().count();
        // No mailbox is handed over before the directory is complete.
        let is_configured = status.directory_restored || has_mailboxes;
        let holding = self.receive(&service, pending, is_configured, report).await?;
        if let Some(saved) = source.description.as_ref().ok().filter(|_| self.with_grants) {
            restore_grants(&saved.grants, admin).await.map_err(|failure| {
                failure.why("to continue without the grants, omit --with-grants")
            })?;
        }
        let databases = self.provide_databases(pending, has_mailboxes, report).await?;
        let task = |mailbox| {
            let Saved { database, is_deleted, .. }: &Saved = mailbox;
            let holding = holding.filter(|_| !is_deleted);
            Task { mailbox, to: databases[database.as_str()], holding, lost: 0 }
        };
        let tasks: Vec<Task> = pending.iter().copied().map(task).collect();
        self.request.transfer(self.record, &service, &tasks, report).await?;
        let deleted = source.restorable().filter(|it| it.is_deleted && !report.has_failed(it));
        let warnings = source.accounts.restore(deleted, admin).await?;
        report.warnings.extend(warnings);
        if !report.failed.is_empty() {
            return Ok(());
        }
        holding::remove(&service, &Scope::Dag).await?;
        later.defer(admin).await?;
        self.record.finish().await?;
        service.announce(Phase::Finished).await
    }

    /// Lets every live mailbox receive mail. Returns the holding database, if any mailbox needs one.
    async fn receive(
        &self,
        service: &Service,
        pending: &[&Saved],
        is_configured: bool,
        report: &mut Report,
    ) -> Result<Option<u64>> {
        let Record { repository, source, .. } = self.record;
        // These come first, so that no mail is held without them.
        if !is_configured {
            source.accounts.restore_scripts(self.admin).await?;
        }
        let mut holding = None;
        if pending.iter().any(|mailbox| !mailbox.is_deleted) {
            let survives_site =
                source.databases.iter().any(|it| source.survive(it) == Survive::Site);
            let survive = if survives_site { Survive::Site } else { Survive::Unspecified };
            let placement = CreateDatabaseRequest { survive: survive.into(), ..Default::default() };
            let id = holding::provide(service, &Scope::Dag, placement).await?;
            holding::hold(service, repository, id, 0, pending.iter().copied()).await?;
            holding = Some(id);
        }
        if !is_configured {
            let live = pending.iter().copied().filter(|mailbox| !mailbox.is_deleted);
            let (forwards, _) = restorable_forwards(source);
            source.accounts.restore_former_owners(service).await?;
            report.warnings.extend(source.accounts.restore_all(live, forwards, self.admin).await?);
            if let Some(settings) = source.description.iter().find_map(|it| it.settings.as_ref()) {
                report.warnings.extend(restore_settings(settings, self.admin).await?);
            }
        }
        service.announce(Phase::Receiving).await?;
        let after = self.started.elapsed().as_millis() as u64;
        report.receiving_after_ms = Some(after);
        (self.request.progress)(Event::Receiving(after));
        Ok(holding)
    }

    /// Creates the saved databases that the DAG does not have, and returns their ids by their saved names.
    async fn provide_databases<'s>(
        &'s self,
        pending: &[&Saved],
        has_mailboxes: bool,
        report: &mut Report,
    ) -> Result<HashMap<&'s str, u64>> {
        let (source, status) = (&self.record.source, self.admin.get_status().await?);
        let (mut ids, mut created) = (HashMap::new(), Vec::new());
        let is_needed =
            |name: &&String| !has_mailboxes || pending.iter().any(|it| it.database == **name);
        for name in source.databases.iter().filter(is_needed) {
            if let Ok(database) = names::database(&status, name) {
                ids.insert(name.as_str(), database.database_id);
                continue;
            }
            let survive = source.survive(name);
            let request = CreateDatabaseRequest {
                name: name.clone(),
                survive: survive.into(),
                ..Default::default()
            };
            let database = create_database(request, self.admin).await?;
            if survive == Survive::Site && database.survive() != Survive::Site {
                report.warnings.push(format!(
                    "{name} survived the loss of a site, which the new topology does not allow"
                ));
            }
            ids.insert(name.as_str(), database.database_id);
            created.push(database.name);
        }
        await_mounted(&created, self.admin).await?;
        Ok(ids)
    }
}
