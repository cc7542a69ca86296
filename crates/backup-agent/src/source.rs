//! The DAG as the agent reads it. [`nodes`] speaks to real nodes; tests put a DAG in memory in its place.

pub mod bodies;
pub mod nodes;
pub mod pages;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use anyhow::{anyhow, ensure};
use backup_rules::{DagTime, Kind};
use bytes::Bytes;
use dag_api::admin::v1::{
    BackupToken, DescribeDagResponse, ListDigestsResponse, ReadBodiesResponse, ReadChangesResponse,
    ReadRowsResponse, ReportBackupRequest, ReportBackupResponse,
};
use dag_types::{DagId, DatabaseId, NodeId};
use futures::future::BoxFuture;

/// The result of a call to the DAG. Every call has a deadline.
pub type Reply<'a, T> = BoxFuture<'a, anyhow::Result<T>>;

/// What a node knows about the DAG. It may be slightly out of date.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overview {
    pub dag: DagId,
    pub version: u32,
    pub is_restoring: bool,
    /// The mailbox databases, with their names.
    pub databases: BTreeMap<DatabaseId, (String, Kind)>,
    /// The IDs and locations of the repositories that are up to date and protect every mailbox.
    pub complete_backups: BTreeSet<(String, String)>,
}

/// The calls of `BackupService` that need no view.
pub trait Source: Send + Sync {
    fn overview(&self) -> Reply<'_, Overview>;
    /// A position that includes everything acknowledged before the call.
    fn token(&self, database: DatabaseId) -> Reply<'_, BackupToken>;
    /// The nodes with a copy by the last overview, healthy passive copies first.
    fn copies(&self, database: DatabaseId) -> Vec<NodeId>;
    fn open(&self, node: NodeId, token: BackupToken) -> Reply<'_, Arc<dyn View>>;
    fn time(&self) -> Reply<'_, DagTime>;
    fn describe(&self) -> Reply<'_, DescribeDagResponse>;
    fn report(&self, report: ReportBackupRequest) -> Reply<'_, ReportBackupResponse>;
}

/// One copy at one position. It is closed when it is dropped.
pub trait View: Send + Sync {
    /// Its position, encoded.
    fn cursor(&self) -> Bytes;
    fn changes(&self, since: Bytes, page: Bytes) -> Reply<'_, ReadChangesResponse>;
    fn digests(&self, mailboxes: Vec<Bytes>, page: Bytes) -> Reply<'_, ListDigestsResponse>;
    fn rows(&self, mailboxes: Vec<Bytes>, page: Bytes) -> Reply<'_, ReadRowsResponse>;
    fn bodies(&self, hashes: Vec<Bytes>, offset: u64) -> Reply<'_, ReadBodiesResponse>;
}

/// Which copy to try first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Preference {
    /// A passive copy, to spare the active one.
    Usual,
    /// Any but that one, for a second opinion.
    Other,
}

/// A view that includes everything acknowledged before it was requested.
pub struct Opened {
    pub view: Arc<dyn View>,
    /// The first page of its changes, if its copy accepted the cursor.
    pub changes: Option<ReadChangesResponse>,
}

/// Opens a view, preferably of a copy that accepts the cursor `since`. This is the only way to a view, so none is read
/// without a linearizable token.
pub async fn open(
    source: &dyn Source,
    dag: DagId,
    database: DatabaseId,
    since: Option<&Bytes>,
    preference: Preference,
) -> anyhow::Result<Opened> {
    let token = source.token(database).await?;
    ensure!(token.dag_id == dag.0[..], "its active copy belongs to another DAG than {dag}");
    let mut copies = source.copies(database);
    if preference == Preference::Other && !copies.is_empty() {
        copies.rotate_left(1);
    }
    let (mut without_journal, mut failures) = (None, Vec::new());
    for node in copies {
        let attempt = async {
            let view = source.open(node, token.clone()).await?;
            let changes = match since {
                Some(since) => Some(view.changes(since.clone(), Bytes::new()).await?),
                None => None,
            };
            anyhow::Ok(Opened { view, changes: changes.filter(|page| page.accepted) })
        };
        match attempt.await {
            Ok(opened) if opened.changes.is_some() || since.is_none() => return Ok(opened),
            Ok(opened) => without_journal = without_journal.or(Some(opened)),
            Err(error) => failures.push(format!("{error:#}")),
        }
    }
    without_journal.ok_or_else(|| anyhow!("no copy can be read: {}", failures.join("; ")))
}
