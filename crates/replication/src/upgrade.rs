//! What only a cluster that is mixed with release 0.4 needs. Delete this module with the next release.
//!
//! Below DAG version 3, a leader of release 0.4 sends a lagging follower all rows of its state:
//!
//! ```text
//! leader                                      follower
//!   Begin {group, vote, position, members} ─►  creates an empty state
//!   Rows {rows, crc} ... ───────────────────►  writes them
//!   End {rows, bytes, digest} ──────────────►  compares, flushes and installs the state
//!   ◄─────────────────────────────── Done {vote}
//! ```

use std::sync::Arc;

use dag_api::peer::v1 as pb;
use dag_types::Write;
use openraft::AsyncRuntime;
use storage::state::{StateError, StateStore};

use crate::group::RaftGroup;
use crate::peer::Refusal;
use crate::snapshot::{Arriving, state_refusal};

/// A received state is flushed whenever it holds this many unflushed bytes.
const FLUSH_BYTES: u64 = 64 << 20;

/// Writes the arriving rows into a new state, verifies them, and flushes the state.
pub(crate) async fn receive_all_rows<R: AsyncRuntime>(
    arriving: &mut Arriving<'_>,
    group: &RaftGroup<R>,
) -> Result<Arc<dyn StateStore>, Refusal> {
    let store = group.store();
    let offload = group.offload();
    let state = offload.run(move || store.fresh()).await.map_err(state_refusal)?;
    // The digest covers every row in order, so the checksum of each frame adds nothing to it.
    let mut hasher = blake3::Hasher::new();
    loop {
        let target = state.clone();
        match arriving.next().await? {
            pb::frame::Frame::SnapshotRows(pb::SnapshotRows { rows, .. }) => {
                for part in rows.iter().flat_map(|row| [&row.key, &row.value]) {
                    hasher.update(&(part.len() as u32).to_le_bytes());
                    hasher.update(part);
                }
                offload.run(move || write_rows(&*target, rows)).await.map_err(state_refusal)?;
            }
            pb::frame::Frame::SnapshotEnd(end)
                if end.digest == hasher.finalize().as_bytes()[..16] =>
            {
                offload.run(move || target.flush()).await.map_err(state_refusal)?;
                return Ok(state);
            }
            _ => {
                let detail = "the received rows are incomplete or corrupt".to_owned();
                return Err(Refusal::BadFrame { detail });
            }
        }
    }
}

fn write_rows(state: &dyn StateStore, rows: Vec<pb::Row>) -> Result<(), StateError> {
    let writes = rows.into_iter().map(|pb::Row { key, value }| Write::Put { key, value });
    state.write(writes.collect())?;
    if state.unflushed_bytes() > FLUSH_BYTES { state.flush() } else { Ok(()) }
}
