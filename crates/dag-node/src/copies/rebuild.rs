//! Replaces a failed copy of the control group, and leaves the node's other copies as they are.
//!
//! ```text
//!  the copy fails ──► the node borrows a peer's control state, opens its other copies and reports them
//!    with a control majority:  the leader assigns a new replica id ──► an empty copy catches up as a learner
//!                              ──► the gate may open ──► the failed copy's vote passes to it in one step
//!    without:                  `dagctl dag recover` gives every node a new copy
//! ```
//! A borrowed state is like a control log that is behind. It opens no gate; see [`CopyNode::has_own_control`].

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use active_manager::control::ControlState;
use bytes::Bytes;
use dag_api::Problem;
use dag_api::admin::v1 as api;
use dag_types::{DatabaseId, StateView};
use futures::future::join_all;
use replication::peer::PeerRegistry as _;
use seeding::{SeedFault, install, trash};
use storage::state::{Row, StateError, StateRead};

use crate::cluster::Member;
use crate::cluster::control_rebuild::RebuiltCopy;
use crate::cluster::reports::STALE;
use crate::copies::CopyNode;
use crate::request::status;
use crate::store::machine::View;

const CONTROL: DatabaseId = DatabaseId::CONTROL;
const LOOK: Duration = Duration::from_millis(500);

/// Watches the node's copy of the control group until the node is stopped.
pub async fn run(node: Arc<CopyNode>) {
    let mut tidied_for = None;
    while node.pause(node.paced(LOOK)).await {
        let Ok(member) = node.member() else { continue };
        if !node.has_own_control() {
            node.stopping.run_until_cancelled(borrow(&node, member)).await;
        }
        let (known, tidying) = (node.control_rebuild.copy(), node.clone());
        if let Some(copy) = assigned(&node, member).filter(|it| is_newer(*it, known)) {
            adopt(&node, copy).await;
        } else if let Some(copy) = known.filter(|_| known != tidied_for && node.has_own_control()) {
            tidied_for = known;
            if let Some(Err(fault)) = node.blocking(move || retire_failed(&tidying, copy)).await {
                tracing::warn!(%fault, "failed to remove a failed copy of the control group");
            }
        }
    }
}

/// The copy that the control log has given this store in the place of a failed one.
fn assigned(node: &CopyNode, member: &Member) -> Option<RebuiltCopy> {
    let state = node.control()?;
    let record = state.database(CONTROL)?;
    let own =
        record.replica_on(node.id()).filter(|it| it.rebuilt && it.store() == node.store_id())?;
    let copy = RebuiltCopy { generation: record.generation, replica: own.replica };
    member.peers.chain().allows_control(record.generation()).then_some(copy)
}

fn is_newer(copy: RebuiltCopy, known: Option<RebuiltCopy>) -> bool {
    known.is_none_or(|known| known.generation != copy.generation || known.replica < copy.replica)
}

async fn adopt(node: &Arc<CopyNode>, copy: RebuiltCopy) {
    if node.store.root.fault().is_some() {
        return;
    }
    let adopting = node.clone();
    match node.blocking(move || adopting.adopt_control_copy(copy)).await {
        Some(Ok(())) => {
            tracing::warn!(
                replica = copy.replica,
                "rebuilding this node's copy of the control group"
            );
            node.wake.notify_one();
        }
        Some(Err(error)) => {
            tracing::error!(%error, "failed to record a new copy of the control group")
        }
        None => {}
    }
}

/// Moves the predecessors of a copy to the trash, and removes what earlier rebuilds have left there.
fn retire_failed(node: &CopyNode, copy: RebuiltCopy) -> Result<(), SeedFault> {
    let place = node.store.place(CONTROL, "");
    let (now, keep) = node.retention(node.trash_period());
    trash::empty(&*node.store.disk, &place.folder, now, keep, 0)?;
    for old in node.store.copies_in(CONTROL, &place.folder).unwrap_or_default() {
        if old.generation.0 == copy.generation && old.replica.0 < copy.replica {
            let old = node.store.root.copy_identity(CONTROL, old.generation, old.replica);
            install::retire(&place, &old, node.retention_start())?;
        }
    }
    Ok(())
}

/// Offers the driver the newest state that any other node has.
async fn borrow(node: &CopyNode, member: &Member) {
    let generation = member.peers.chain().control_generation();
    let request = api::GetControlRowsRequest {
        dag_id: member.formation.dag().0.to_vec().into(),
        generation: generation.0,
        known_index: node.control_rebuild.published_index(generation),
    };
    // Without a control state, the members are those of the day on which this node joined.
    let heard_of = node.store.addresses.all().into_iter().map(|it| (it.node_id, it.admin_address));
    let members = member.peers.members().into_iter().map(|(id, it)| (id.0, it.admin_address));
    let mut others: BTreeMap<u64, String> = heard_of.chain(members).collect();
    others.retain(|id, _| *id != node.id().0 && node.duplicate_message().is_none());
    let asking = others.values().map(|address| async {
        let mut client = node.admin_client_at(address).ok()?;
        let call = client.get_control_rows(request.clone());
        Some(tokio::time::timeout(STALE / 2, call).await.ok()?.ok()?.into_inner())
    });
    let newest = join_all(asking).await.into_iter().flatten().max_by_key(|it| it.applied_index);
    let Some(api::GetControlRowsResponse { applied_index, keys, values }) = newest else { return };
    let rows: BTreeMap<Bytes, Bytes> = keys.into_iter().zip(values).collect();
    if let Ok(Some(state)) = ControlState::read(&View(&rows)) {
        node.control_rebuild.offer(state, applied_index);
        node.wake.notify_one();
    }
}

/// Keeps every row that is read through it.
struct Recorder<'s> {
    view: &'s dyn StateRead,
    rows: Mutex<Vec<Row>>,
}

impl Recorder<'_> {
    fn keep(&self, rows: impl IntoIterator<Item = Row>) {
        self.rows.lock().expect("no holder of this lock panics").extend(rows);
    }
}

impl StateView for Recorder<'_> {
    type Error = StateError;

    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StateError> {
        let value = self.view.get(key)?;
        self.keep(value.clone().map(|value| (Bytes::copy_from_slice(key), value)));
        Ok(value)
    }

    fn scan(&self, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Row>, StateError> {
        let rows = self.view.scan(from, to, limit)?;
        self.keep(rows.iter().cloned());
        Ok(rows)
    }
}

impl CopyNode {
    /// The rows of this node's control state, or none if they would tell the caller nothing new.
    pub async fn control_rows(
        &self,
        request: api::GetControlRowsRequest,
    ) -> Result<api::GetControlRowsResponse, Problem> {
        let group = self.group(CONTROL)?;
        let applied_index = group.status().applied.map_or(0, |at| at.index);
        if !self.has_own_control()
            || group.spec().generation.0 != request.generation
            || applied_index <= request.known_index
        {
            return Ok(api::GetControlRowsResponse::default());
        }
        let view = group.view();
        let reading = self.blocking(move || {
            let recorder = Recorder { view: &*view, rows: Mutex::default() };
            ControlState::read(&recorder).ok()?;
            recorder.rows.into_inner().ok()
        });
        let rows = reading.await.ok_or_else(status::shutting_down)?;
        let Some(rows) = rows else { return Ok(api::GetControlRowsResponse::default()) };
        let (keys, values) = rows.into_iter().unzip();
        Ok(api::GetControlRowsResponse { applied_index, keys, values })
    }
}
