//! A DAG in service, into which some mailboxes are restored.

use std::collections::{BTreeSet, HashSet};

use dag_admin::admin::Admin;
use dag_admin::check::CheckLine;
use dag_admin::exit::Exit;
use dag_admin::failure::{Failure, Result};
use dag_api::admin::v1::{Database, GetStatusResponse};
use dag_types::{DagId, DatabaseId};

use super::service::{Directory, PATIENCE, Service};
use super::source::{DISPLACED, Saved, Source};

/// The state of the DAG before the restore.
pub struct RunningDag {
    /// The DAG's id.
    pub id: DagId,
    /// Its status.
    pub status: GetStatusResponse,
    /// The mailboxes that it lists.
    pub directory: Directory,
    /// The connections to its nodes.
    pub service: Service,
    /// The addresses of the directory, in lower case.
    addresses: HashSet<String>,
}

impl RunningDag {
    /// Reads the status and the directory.
    pub async fn read(admin: &Admin) -> Result<Self> {
        let status = admin.get_status().await?;
        let failure = Failure::new(Exit::Refused, "Cannot restore mailboxes into this DAG.");
        let Some(id) = DagId::from_slice(&status.dag_id) else {
            return Err(failure.why("a node's DAG id is not 16 bytes"));
        };
        let service = Service::new(admin, &status)?;
        let directory = service.directory().await?;
        admin.deadline().raise_default(PATIENCE);
        let addresses = directory.values().flat_map(|entry| &entry.addresses);
        let addresses = addresses.map(|address| address.to_ascii_lowercase()).collect();
        Ok(Self { id, status, directory, service, addresses })
    }

    /// The database with this id.
    pub fn database(&self, id: u64) -> Option<&Database> {
        self.status.databases.iter().find(|database| database.database_id == id)
    }

    /// Why a mailbox that the directory does not list cannot be entered in it.
    pub fn displacement(&self, mailbox: &Saved) -> Option<&'static str> {
        let is_taken = |address: &String| self.addresses.contains(&address.to_ascii_lowercase());
        mailbox.addresses.iter().all(is_taken).then_some(DISPLACED)
    }

    /// The checks of a restore into these databases.
    pub fn checks<'a>(
        &self,
        source: &Source,
        targets: impl Iterator<Item = &'a Database>,
    ) -> Vec<CheckLine> {
        let is_fit = |it: &Database| {
            it.active_node != 0
                && !it.holding
                && !it.spool
                && DatabaseId(it.database_id) >= DatabaseId::FIRST_MAILBOX_DATABASE
        };
        let targets: BTreeSet<_> = targets.map(|it| (it.name.as_str(), is_fit(it))).collect();
        let mounted = targets.into_iter().map(|(name, is_fit)| CheckLine {
            advice: "choose another database with --to, or create one".to_owned(),
            ..CheckLine::new("target-mounted", name, "a mounted mailbox database", is_fit)
        });
        mounted.chain([source.version_check(self.status.dag_version)]).collect()
    }
}
