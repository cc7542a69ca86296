//! Receives the reports of backup agents and drills on any node, and records them as the control leader.
//!
//! A drill, and the first report about a repository, are in the control log before they are answered. Later reports
//! stay in the memory of the node that received them, from where the others learn them within a second.

use std::sync::Arc;
use std::time::Duration;

use active_manager::control::backup::{
    self, BackupRecord, Drill, Findings, ForgetBackup, NoteBackup, Progress,
};
use active_manager::control::{ControlState, Order, Rejection};
use dag_api::admin::v1 as api;
use dag_api::admin::v1::backup_service_client::BackupServiceClient;
use dag_api::{BadMessage, Problem, Reason};
use dag_node::cluster::access::caller::one_line;
use dag_node::cluster::backups::shown;
use dag_node::cluster::version;
use dag_node::host::Connection;
use dag_node::request::status;
use dag_types::{MailboxId, NodeId};
use tokio::time::Instant;

use super::orders::{from_peer, timed};
use super::{CONTROL, Caller, Leader, Look};

const ID_BYTES_MAX: usize = 64;
const LOCATION_BYTES_MAX: usize = 200;
const OBJECT_BYTES_MAX: usize = 200;
const FAILURE_BYTES_MAX: usize = 500;
/// How long the control leader may take for another node.
const FORWARD: Duration = Duration::from_secs(6);

impl Leader {
    /// Takes an agent's report.
    pub async fn report_backup(
        &self,
        request: api::ReportBackupRequest,
    ) -> Result<api::ReportBackupResponse, Problem> {
        let id = &request.repository_id;
        let state = self.check_report(&request.dag_id, id)?;
        let said = request.progress.clone();
        let said = said.ok_or(BadMessage { field: "progress", wanted: "the agent's progress" })?;
        let known = state.backups.iter().find(|known| known.repository == *id);
        if known.is_none()
            && let Some((leader, mut client)) = self.other_leader(request.forwarded)?
        {
            let request = timed(api::ReportBackupRequest { forwarded: true, ..request }, FORWARD);
            return from_peer(leader, client.report_backup(request).await);
        }
        let (heard, now_ms) = (self.node.heard_backups(), self.node.wall().0);
        let before = backup::newest(id, heard.iter().chain(known));
        let newest_dag_version = said.newest_dag_version;
        version::check_client("backup agent", newest_dag_version)?;
        let until_ms = |id: u64| Some((id, *said.databases_until_ms.get(&id)?));
        let databases_until_ms =
            state.databases.iter().filter_map(|it| until_ms(it.database)).collect();
        let progress = Some(progress(said).received(before, now_ms));
        let record = BackupRecord { repository: id.clone(), progress, ..Default::default() };
        if known.is_none() {
            self.note_backup(record.clone()).await?;
        }
        let kept = BackupRecord { newest_dag_version, databases_until_ms, ..record.clone() };
        self.node.backups.keep(kept, &state);
        let record = known.unwrap_or(&record).with_progress(record.progress.clone());
        let findings = record.findings.clone().map(for_agent);
        Ok(api::ReportBackupResponse { backup: Some(shown(record, now_ms)), findings })
    }

    /// Records the result of a drill or a verification.
    pub async fn report_drill(
        &self,
        request: api::ReportDrillRequest,
    ) -> Result<api::ReportDrillResponse, Problem> {
        let id = &request.repository_id;
        let state = self.check_report(&request.dag_id, id)?;
        let findings = request.findings.as_ref().map(findings).transpose()?;
        if request.drill.is_none() {
            findings.as_ref().ok_or(BadMessage { field: "drill", wanted: "the drill's result" })?;
        }
        if let Some((leader, mut client)) = self.other_leader(request.forwarded)? {
            let request = timed(api::ReportDrillRequest { forwarded: true, ..request }, FORWARD);
            return from_peer(leader, client.report_drill(request).await);
        }
        let (heard, now_ms) = (self.node.heard_backups(), self.node.wall().0);
        let drill = request.drill.clone().map(|said| {
            let api::BackupDrill { passed, mailboxes, messages, point_ms, failure } = said;
            let failure = bounded(&failure, FAILURE_BYTES_MAX);
            Drill { reported_ms: now_ms, passed, mailboxes, messages, point_ms, failure }
        });
        let known = backup::current(&state.backups, &heard);
        let record = BackupRecord {
            repository: id.clone(),
            progress: backup::newest(id, &known).cloned(),
            drill,
            findings: findings.map(|it| Findings { serial: now_ms, ..it }),
            ..BackupRecord::default()
        };
        self.note_backup(record.clone()).await?;
        let mut status = shown(record, now_ms);
        status.awaits_repair |= known.iter().any(|it| it.repository == *id && it.awaits_repair());
        Ok(api::ReportDrillResponse { backup: Some(status) })
    }

    /// Removes a repository from the status.
    pub async fn forget_backup(
        &self,
        request: api::ForgetBackupRequest,
        caller: Caller,
        deadline: Instant,
    ) -> Result<api::ForgetBackupResponse, Problem> {
        let (state, repository) = (self.confirm(deadline).await?.state, request.repository_id);
        let mut known = self.node.backup_status(&state).into_iter();
        let backup = known.find(|known| known.repository_id == repository);
        if backup.is_some() && !request.plan_only {
            self.change(Order::ForgetBackup(ForgetBackup { repository }), &caller).await?;
        }
        Ok(api::ForgetBackupResponse { backup })
    }

    /// What would be refused is not proposed, because every refusal takes a row of the audit.
    fn check_report(&self, dag_id: &[u8], repository: &str) -> Result<Arc<ControlState>, Problem> {
        let is_visible = repository.bytes().all(|byte| byte.is_ascii_graphic());
        if !is_visible || !(1..=ID_BYTES_MAX).contains(&repository.len()) {
            let wanted = "1 to 64 visible ASCII characters";
            return Err(BadMessage { field: "repository_id", wanted }.into());
        }
        self.node.check_own_dag(dag_id)?;
        let state = self.node.control_state()?;
        match backup::no_room(&state.backups, repository) {
            Some(failed) => Err(status::control(&Rejection::Check(failed))),
            None => Ok(state),
        }
    }

    /// The node to pass a report to. A report is passed on at most once.
    fn other_leader(
        &self,
        was_forwarded: bool,
    ) -> Result<Option<(NodeId, BackupServiceClient<Connection>)>, Problem> {
        let leader = self.node.control_leader().ok().flatten().filter(|_| !was_forwarded);
        let Some((leader, url)) =
            leader.and_then(|it| Some((it, self.node.endpoint(it, CONTROL)?)))
        else {
            return Ok(None);
        };
        let connection = self.node.host.connect(&url);
        let connection = connection.map_err(|why| Problem::new(Reason::Internal, why))?;
        Ok(Some((leader, BackupServiceClient::new(connection))))
    }

    async fn note_backup(&self, record: BackupRecord) -> Result<(), Problem> {
        let order = Order::NoteBackup(NoteBackup { record, only_if_known: false });
        self.order(order, &Caller::node(&self.node, "")).await.map(drop)
    }
}

/// Records the newest reports now and then, so that they survive a restart of the nodes.
pub(super) fn look(look: &Look<'_>) {
    for order in backup::due(&look.state.backups, &look.reports.backups, look.reports.at_ms) {
        let about = format!("backup {}", order.record.repository);
        look.order(about, Order::NoteBackup(order), String::new());
    }
}

fn progress(said: api::BackupProgress) -> Progress {
    Progress {
        location: bounded(&said.location, LOCATION_BYTES_MAX),
        complete_until_ms: said.complete_until_ms,
        interval_ms: said.interval_ms,
        mailboxes: said.mailboxes,
        unprotected_mailboxes: said.unprotected_mailboxes,
        locked: said.locked,
        damaged_objects: said.damaged_objects,
        failure: bounded(&said.failure, FAILURE_BYTES_MAX),
        repaired_serial: said.repaired_serial,
        verified_ms: said.verified_ms,
        ..Progress::default()
    }
}

/// A caller's findings, within the bounds of a record.
fn findings(said: &api::BackupFindings) -> Result<Findings, BadMessage> {
    let is_name = |name: &String| {
        name.len() <= OBJECT_BYTES_MAX && name.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if !said.objects.iter().all(is_name) {
        let wanted = "names of at most 200 visible ASCII characters";
        return Err(BadMessage { field: "findings.objects", wanted });
    }
    if !said.mailbox_ids.iter().all(|id| MailboxId::from_slice(id).is_some()) {
        return Err(BadMessage { field: "findings.mailbox_ids", wanted: "IDs of 16 bytes" });
    }
    let mut bounded = Findings::default();
    bounded.add(&Findings {
        serial: 0,
        objects: said.objects.clone(),
        mailboxes: said.mailbox_ids.iter().map(|id| id.to_vec()).collect(),
        base_from: said.base_from,
        all_bases_from: said.all_bases_from,
        verified_ms: said.verified_ms,
    });
    Ok(bounded)
}

fn for_agent(findings: Findings) -> api::BackupFindings {
    let Findings { serial, objects, mailboxes, base_from, all_bases_from, verified_ms } = findings;
    let mailbox_ids = mailboxes.into_iter().map(Into::into).collect();
    api::BackupFindings { serial, objects, mailbox_ids, base_from, all_bases_from, verified_ms }
}

/// A caller's text as one printable line.
fn bounded(text: &str, bytes_max: usize) -> String {
    let mut line = one_line(text);
    while line.len() > bytes_max {
        line.pop();
    }
    line
}
