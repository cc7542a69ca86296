//! The copy whose place another one takes, for reading: what it has need not be sent. Of a database that was
//! formed anew that is the copy of the generation before, which nobody has open any more.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use active_manager::control::SeedRecord;
use dag_types::ReplicaId;
use seeding::install;
use seeding::trash::TRASH;
use storage::copy_directory::STATE;
use storage::state::{StateError, StateRead};
use tokio::time::Instant;

use crate::copies::CopyNode;
use crate::store::closed::passes;

/// Where a checkpoint of a copy that goes on meanwhile lies, below the seed's folder.
const OLD: &str = "old";
/// How long a copy may take to be open, or known to be Failed, after a start.
const PATIENCE: Duration = Duration::from_secs(10);
const LOOK: Duration = Duration::from_millis(100);

/// Opens the old copy. Nothing where there is none, or where it does not open: then everything is
/// sent.
pub(super) async fn open(
    node: &CopyNode,
    seed: &SeedRecord,
    staged: &Path,
) -> Option<Arc<dyn StateRead>> {
    if seed.replaces == 0 {
        return None;
    }
    let state = closed_state(node, seed)?;
    if !node.store.disk.exists(&state).unwrap_or(false) {
        return earlier(node, seed, &staged.join(OLD)).await;
    }
    let opened = match checkpoint(node, seed, &staged.join(OLD)).await {
        Some(taken) => taken.and_then(|taken| node.store.engine().open_read_only(&taken)),
        None => node.store.engine().open_read_only(&state),
    };
    match opened {
        Ok(old) => Some(old),
        Err(fault) => {
            let database = seed.database();
            tracing::warn!(db = %database, %fault, "the old copy cannot be reused for the new one");
            None
        }
    }
}

/// The newest copy that the node has, also where it lies in the trash by now. A node that has just come back may
/// still be closing it, or move it to the trash meanwhile.
async fn earlier(node: &CopyNode, seed: &SeedRecord, folder: &Path) -> Option<Arc<dyn StateRead>> {
    let (state, store, database) = (node.control()?, &node.store, seed.database());
    let old = state.database(database)?.replica_on(node.id())?;
    let copies = store.place(database, &old.path).folder;
    // The trash is listed last, so that a copy on its way there is seen at least once.
    let places = [copies.clone(), copies.join(TRASH)];
    let newest =
        || places.iter().flat_map(|it| store.copies_in(database, it).unwrap_or_default()).max();
    let mut looks_left = PATIENCE.div_duration_f32(LOOK) as u32;
    loop {
        let copy = newest()?;
        let fault = match store.read_closed(&copy, folder).await {
            Ok(opened) => return Some(opened),
            Err(fault) => fault,
        };
        if looks_left == 0 || !(passes(&fault) || newest() != Some(copy)) {
            tracing::warn!(db = %database, %fault, "the copy of an earlier generation cannot be \
                reused");
            return None;
        }
        // Counted, not timed: waiting behind other copies that are read uses up no patience.
        looks_left -= 1;
        tokio::time::sleep(LOOK).await;
    }
}

/// Where its state lies, as the control log has it.
fn closed_state(node: &CopyNode, seed: &SeedRecord) -> Option<PathBuf> {
    let (state, replica) = (node.control()?, ReplicaId(seed.replaces));
    let old = state.database(seed.database())?.replica_on(node.id())?;
    if old.id() != replica || old.store() != node.store_id() {
        return None;
    }
    let place = node.store.place(seed.database(), &old.path);
    let identity = node.store.root.copy_identity(seed.database(), seed.generation(), replica);
    Some(install::copy_folder(&place, &identity).join(STATE))
}

/// Of a copy that goes on meanwhile, second names for its files as they are now; nothing where it
/// is not open.
async fn checkpoint(
    node: &CopyNode,
    seed: &SeedRecord,
    folder: &Path,
) -> Option<Result<PathBuf, StateError>> {
    let (database, old) = (seed.database(), ReplicaId(seed.replaces));
    let end = Instant::now() + PATIENCE;
    let copy = loop {
        if node.failed.of_copy(database, old).is_some() {
            return None;
        }
        let open = node.member().ok().and_then(|member| member.registry.get(database));
        let runs = open.is_some_and(|group| group.replica() == old);
        match node.store.copy(database).filter(|_| runs) {
            Some(copy) => break copy,
            None if Instant::now() >= end => return None,
            None => tokio::time::sleep(LOOK).await,
        }
    };
    if let Err(fault) = node.store.disk.remove_dir_all(folder) {
        tracing::warn!(db = %database, %fault, "failed to remove an older checkpoint of the old \
            copy");
        return None;
    }
    Some(copy.state().checkpoint(folder).map(|()| folder.to_path_buf()))
}
