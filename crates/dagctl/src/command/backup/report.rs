//! Tells the DAG what a drill or a verification has found. The agent and the status learn it from there.

use std::time::Duration;

use backup::{Findings, Repository};
use dag_admin::deadline::Deadline;
use dag_admin::member::{BackupClient, Member};
use dag_api::admin::v1::{
    BackupDrill, BackupFindings, BackupStatus, GetStatusRequest, ReportDrillRequest,
};
use dag_types::MailboxId;
use futures::future::join_all;
use tokio::time::timeout;

use crate::admin::{Admin, Client, attempt};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::repository::SettingsArgs;
use crate::target::{Known, Target};
use crate::way::Way;

/// How long one node may take to record the result.
const REPORT: Duration = Duration::from_secs(10);

/// How long the nodes may take to return the results. The status must also work without them.
const RECALL: Duration = Duration::from_secs(2);

/// Where results go.
pub struct Reporter<'a> {
    /// An error if the command line names no cluster.
    pub admin: &'a Result<Admin>,
    pub settings: &'a SettingsArgs,
    pub repository: &'a Repository,
    pub is_off: bool,
}

/// What reading has found, with the mailboxes that failed at a point.
pub fn findings(repository: &Repository, failed: &[MailboxId], point: u64) -> BackupFindings {
    let Findings { objects, all_bases_from, verified, .. } = repository.sum_up_findings();
    BackupFindings {
        serial: 0,
        objects: objects.iter().map(ToString::to_string).collect(),
        mailbox_ids: failed.iter().map(|id| id.0.to_vec().into()).collect(),
        base_from: point + 1,
        all_bases_from,
        verified_ms: verified.map_or(0, backup::millis),
    }
}

/// Whether the agent has something to repair.
pub fn has_damage(findings: &BackupFindings) -> bool {
    !findings.objects.is_empty() || !findings.mailbox_ids.is_empty() || findings.all_bases_from > 0
}

/// Adds to a failure that it could not be reported.
pub fn with_report(failure: Failure, reported: Result<bool>) -> Failure {
    match reported {
        Ok(_) => failure,
        Err(unreported) => {
            failure.why(format!("{} {}", unreported.what, unreported.why.join("; ")))
        }
    }
}

impl Reporter<'_> {
    /// Tells the DAG. Returns false if none is known.
    pub async fn send(&self, drill: Option<BackupDrill>, findings: BackupFindings) -> Result<bool> {
        let Some(admin) = self.dag()? else { return Ok(false) };
        let what = if drill.is_some() { "drill" } else { "verification" };
        let mut failure =
            Failure::new(Exit::Failed, format!("Cannot report the {what} to the DAG."));
        let (repository, needs_repair) = (self.repository, has_damage(&findings));
        let dag = repository.dag().await.ok().flatten().or(repository.config().dag);
        let request = ReportDrillRequest {
            dag_id: dag.map(|id| id.0.to_vec()).unwrap_or_default().into(),
            repository_id: repository.config().id.clone(),
            findings: (needs_repair || drill.is_none()).then_some(findings),
            drill,
            forwarded: false,
        };
        for node in admin.nodes() {
            let member = Member::at(admin.way(), &node.admin);
            match member.call(REPORT, &request, BackupClient::report_drill).await {
                Ok(_) => return Ok(true),
                Err(status) => failure = failure.why(format!("{node}: {}", status.message())),
            }
        }
        Err(failure.why("specify the DAG with --nodes, or add --no-report"))
    }

    /// What each node has recorded about this repository. `None` if a DAG is known and no node has responded.
    pub async fn recall(&self) -> Option<Vec<BackupStatus>> {
        let Some(admin) = self.dag().ok()? else { return Some(Vec::new()) };
        let (way, request) = (admin.way(), GetStatusRequest {});
        let calls = admin.nodes().iter().map(|node| {
            timeout(RECALL, attempt(way, &node.admin, RECALL, &request, Client::get_status))
        });
        let responses = Vec::from_iter(join_all(calls).await.into_iter().flatten().flatten());
        let has_response = !responses.is_empty();
        let backups = responses.into_iter().flat_map(|status| status.backups);
        let id = &self.repository.config().id;
        has_response.then(|| backups.filter(|it| it.repository_id == *id).collect())
    }

    /// The cluster of the command line, or else the agent's nodes.
    fn dag(&self) -> Result<Option<Admin>> {
        match self.admin {
            _ if self.is_off => Ok(None),
            Ok(admin) => Ok(Some(admin.clone())),
            Err(_) => self.agents_nodes(),
        }
    }

    fn agents_nodes(&self) -> Result<Option<Admin>> {
        let settings = self.settings.read()?;
        let nodes = settings.nodes.iter().filter_map(|node| node.parse().ok());
        let nodes: Vec<Known> = nodes.map(|address| Known::at(&address)).collect();
        if nodes.is_empty() {
            return Ok(None);
        }
        let way = match &settings.tls {
            Some(tls) => Way::with_tls(&tls.authority, Some((&tls.certificate, &tls.key)))?,
            None => Way::default(),
        };
        Ok(Some(Admin::within(Target { nodes, folder: None, way }, Deadline::default())))
    }
}
