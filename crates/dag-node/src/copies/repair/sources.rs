//! Where the rows of a body can still be found: asking other nodes, and answering them.
//!
//! A row's key contains the hash of its body, so any state of the database that has the key has the right bytes,
//! whatever its age, generation or health. The node that asks verifies them.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use active_manager::control::ControlState;
use active_manager::damage;
use bytes::Bytes;
use dag_api::admin::v1 as api;
use dag_api::{BadMessage, Problem};
use dag_types::{DatabaseId, NodeId};
use mailbox::keys;
use replication::readable_bodies;
use seeding::snapshot::Shelf;
use seeding::trash::TRASH;
use storage::copy_directory::{LOG, STATE};
use storage::disk::list_or_empty;
use storage::log::remains::LogRemains;
use storage::state::{StateError, StateRead, applied};

use crate::copies::CopyNode;
use crate::request::status;
use crate::store::machine::{ReadFault, machine};
use crate::store::strays::{self, Folder};

/// The time for one response, which has to carry a whole row over a thin link.
const PATIENCE: Duration = Duration::from_secs(30);
/// How often a node that is being waited for is checked for signs of life.
const LOOK: Duration = Duration::from_millis(200);
/// A response takes no further row once it has this many bytes.
const RESPONSE_BYTES: usize = 2 << 20;

/// How far a node searches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Depth {
    OpenCopy,
    /// Its failed, old and discarded copies and its snapshots too, which it has to open first.
    Everything,
}

/// What one node has sent.
#[derive(Default)]
pub(super) struct Answer {
    pub(super) rows: BTreeMap<Bytes, Bytes>,
    /// Whether it is certain that the node lacks the other rows.
    pub(super) is_final: bool,
}

pub(super) fn responds(node: &CopyNode, other: NodeId) -> bool {
    other == node.id() || node.reports.of(other).is_some_and(|report| report.is_fresh())
}

/// Whom to ask, the cheapest first. A node without a copy may have one in its trash.
pub(super) fn in_order(
    node: &CopyNode,
    state: &ControlState,
    database: DatabaseId,
) -> Vec<(NodeId, Depth)> {
    let servers = state.nodes.iter().filter(|it| !it.witness).map(|it| it.id());
    let mut servers: Vec<NodeId> = servers.filter(|it| responds(node, *it)).collect();
    servers.sort_by_key(|it| (*it != node.id(), node.reports.round_trip(*it)));
    let holders = damage::holders(state, database);
    let others = servers.iter().filter(|it| **it != node.id() && holders.contains(it));
    let everywhere = servers.iter().map(|it| (*it, Depth::Everything));
    others.map(|it| (*it, Depth::OpenCopy)).chain(everywhere).collect()
}

/// Never fails. A node that stops responding has not answered.
pub(super) async fn ask(
    node: &Arc<CopyNode>,
    source: NodeId,
    database: DatabaseId,
    keys: Vec<Bytes>,
    depth: Depth,
) -> Answer {
    let mut answer = Answer::default();
    let falls_silent = async {
        while responds(node, source) {
            tokio::time::sleep(LOOK).await;
        }
    };
    let asked = tokio::select! {
        biased;
        asked = ask_for_all(node, (source, database), &keys, depth, &mut answer.rows) => asked,
        () = falls_silent => Err("it does not respond".to_owned()),
    };
    answer.is_final = asked.unwrap_or_else(|error| {
        tracing::warn!(db = %database, peer = %source, error, "cannot ask a node for message bodies");
        false
    });
    answer
}

async fn ask_for_all(
    node: &Arc<CopyNode>,
    (source, database): (NodeId, DatabaseId),
    mut keys: &[Bytes],
    depth: Depth,
    rows: &mut BTreeMap<Bytes, Bytes>,
) -> Result<bool, String> {
    let applied = node.group(database).ok().and_then(|group| group.status().applied);
    let mut is_final = true;
    while !keys.is_empty() {
        let request = api::ReadBodyRowsRequest {
            dag_id: node.member().map_err(|it| it.message)?.formation.dag().0.to_vec().into(),
            database_id: database.0,
            keys: keys.to_vec(),
            everywhere: depth == Depth::Everything,
            applied_index: applied.map_or(0, |at| at.index),
        };
        let response = if source == node.id() {
            node.read_body_rows(request).await.map_err(|it| it.message)?
        } else {
            let mut client = node.admin_client(source).map_err(|it| it.message)?;
            match tokio::time::timeout(PATIENCE, client.read_body_rows(request)).await {
                Ok(Ok(response)) => response.into_inner(),
                Ok(Err(status)) => return Err(status.message().to_owned()),
                Err(elapsed) => return Err(elapsed.to_string()),
            }
        };
        let count = response.values.len();
        let split = keys.split_at_checked(count).filter(|_| count > 0);
        let (answered, rest) = split.ok_or("its response does not match the request")?;
        let sent = answered.iter().cloned().zip(response.values);
        rows.extend(sent.filter(|(_, value)| !value.is_empty()));
        (keys, is_final) = (rest, is_final && !response.is_behind);
    }
    Ok(is_final)
}

impl CopyNode {
    /// Reads rows of bodies for the repair of a copy.
    pub async fn read_body_rows(
        self: &Arc<Self>,
        request: api::ReadBodyRowsRequest,
    ) -> Result<api::ReadBodyRowsResponse, Problem> {
        self.check_own_dag(&request.dag_id)?;
        if !request.keys.iter().all(|key| keys::body_of(key).is_some()) {
            return Err(BadMessage { field: "keys", wanted: "keys of bodies" }.into());
        }
        let (node, database) = (self.clone(), DatabaseId(request.database_id));
        let read = self.blocking(move || search(&node, &request)).await;
        let read = read.ok_or_else(status::shutting_down)?;
        read.map_err(|error| status::fault(&ReadFault::Store(error), database))
    }
}

fn search(
    node: &CopyNode,
    request: &api::ReadBodyRowsRequest,
) -> Result<api::ReadBodyRowsResponse, StateError> {
    let database = DatabaseId(request.database_id);
    let group = node.group(database).ok().map(|group| group.status());
    let applied = group.filter(|it| it.failed.is_none()).map(|it| it.applied.map(|at| at.index));
    let is_behind = applied.is_some_and(|applied| applied < Some(request.applied_index));
    let open = node.store.copy(database).map(|copy| copy.state().snapshot());
    // A copy that is starting or has failed may be open, and still have a body only in its log.
    let running = node.store.path_of(database).filter(|_| applied.is_some() && open.is_some());
    let mut closed = None;
    let (mut response, mut bytes) = (api::ReadBodyRowsResponse::default(), 0);
    for key in &request.keys {
        let own = open.as_ref().map(|view| view.get(key));
        response.is_behind |= is_behind && matches!(own, Some(Ok(None)));
        let mut value = own.map(unless_damaged).transpose()?.flatten();
        if value.is_none() && request.everywhere {
            let Remains { states, logged } = match &mut closed {
                Some(remains) => remains,
                None => closed.insert(Remains::open(node, database, &running, &request.keys)?),
            };
            let mut found = states.iter().filter_map(|it| unless_damaged(it.get(key)).transpose());
            value = found.next().transpose()?.or_else(|| logged.get(key).cloned());
        }
        bytes += value.as_ref().map_or(0, Bytes::len);
        response.values.push(value.unwrap_or_default());
        if bytes >= RESPONSE_BYTES {
            break;
        }
    }
    Ok(response)
}

/// Damage means that a state lacks something. Any other error leaves that unknown.
fn unless_damaged<T>(read: Result<Option<T>, StateError>) -> Result<Option<T>, StateError> {
    use StateError::{BadBody, Corrupt, Damaged};
    match read {
        Err(BadBody { .. } | Corrupt { .. } | Damaged { .. }) => Ok(None),
        read => read,
    }
}

/// What this node's snapshots of a database hold, and its copies apart from the running one.
#[derive(Default)]
struct Remains {
    states: Vec<Arc<dyn StateRead>>,
    /// The wanted bodies of the log entries that those copies' states lack.
    logged: BTreeMap<Bytes, Bytes>,
}

impl Remains {
    fn open(
        node: &CopyNode,
        database: DatabaseId,
        running: &Option<PathBuf>,
        wanted: &[Bytes],
    ) -> Result<Self, StateError> {
        let (store, mut remains) = (&node.store, Self::default());
        let open = |path: &Path| unless_damaged(store.engine().open_read_only(path).map(Some));
        let folders = store.folders().map_err(unsearched)?;
        for (_, folder) in folders.into_iter().filter(|(id, _)| *id == database) {
            let copies = copies_in(node, &folder).map_err(unsearched)?;
            for copy in copies.into_iter().filter(|it| Some(it) != running.as_ref()) {
                let state = open(&copy.join(STATE))?;
                let flushed = state.as_ref().and_then(|state| applied(&**state).ok()?);
                let from = flushed.map_or(0, |(at, _)| at.index + 1);
                let machine = machine(database, &Arc::default());
                let log = LogRemains::read(&*store.disk, &copy.join(LOG), from, &|_| true);
                for logged in log.map_err(unsearched)?.into_entries(&*store.disk) {
                    let bodies = readable_bodies(&*machine, &logged.map_err(unsearched)?.entry);
                    remains.logged.extend(bodies.filter(|(key, _)| wanted.contains(key)));
                }
                remains.states.extend(state);
            }
            let shelf = Shelf::of(store.disk.clone(), &folder);
            for kept in shelf.list().map_err(unsearched)? {
                remains.states.extend(open(&shelf.files(kept.id))?);
            }
        }
        Ok(remains)
    }
}

/// The directories of the copies in a database's folder and in its trash.
fn copies_in(node: &CopyNode, folder: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for within in [folder.to_path_buf(), folder.join(TRASH)] {
        let names = list_or_empty(&*node.store.disk, &within)?;
        let is_copy = |name: &PathBuf| matches!(strays::parse(name), Some(Folder::Copy(..)));
        paths.extend(names.into_iter().filter(is_copy).map(|name| within.join(name)));
    }
    Ok(paths)
}

fn unsearched(error: impl ToString) -> StateError {
    StateError::Engine { operation: "search", detail: error.to_string() }
}
