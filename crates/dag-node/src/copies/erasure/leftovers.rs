//! What a database's directories hold beside the open copy: the trash, snapshots, seeds and old copies.

use std::path::{Path, PathBuf};

use dag_types::{DatabaseId, Millis};
use seeding::snapshot::Shelf;
use seeding::{SeedFault, disk_fault, relocate, trash};

use super::Subject;
use crate::copies::{CopyNode, seeds};
use crate::store::strays::{self, Folder};

pub(super) const SEED: &str = "a seed of this database is in progress; wait for it to end";

/// The IDs of the snapshots, and the number of copies in the trash. Blocks.
pub fn list(node: &CopyNode, subject: Subject) -> Result<(Vec<String>, u32), SeedFault> {
    let (mut snapshots, mut discarded) = (Vec::new(), 0);
    for (_, folder) in folders(node, subject)? {
        let kept = Shelf::of(node.store.disk.clone(), &folder).list()?;
        snapshots.extend(kept.iter().map(|snapshot| snapshot.id.to_string()));
        discarded += trash::list(&*node.store.disk, &folder, node.retention_start())?.len() as u32;
    }
    Ok((snapshots, discarded))
}

/// Empties the trash and removes unused checkpoints. Fails if anything else remains that can hold mail, apart from
/// the open copy and the snapshots. Blocks.
pub(super) fn remove(node: &CopyNode, subject: Subject) -> Result<(), String> {
    let mut remaining = None;
    for (database, folder) in folders(node, subject).map_err(|fault| fault.to_string())? {
        let found = clear(node, database, &folder).map_err(|fault| fault.to_string())?;
        remaining = remaining.or(found);
    }
    remaining.map_or(Ok(()), Err)
}

/// Removes the checkpoints that no seed can need, which would otherwise stay for their lease. Blocks.
pub(super) fn remove_checkpoints(node: &CopyNode, database: DatabaseId) -> Result<(), SeedFault> {
    if is_seeded(node, database) {
        return Ok(());
    }
    let folders = folders(node, Subject::Database(database))?;
    folders.iter().try_for_each(|(_, folder)| seeds::discard_unused(node, database, folder))
}

/// Whether a seed of the database is in progress, or that is unknown.
pub(super) fn is_seeded(node: &CopyNode, database: DatabaseId) -> bool {
    node.control().is_none_or(|state| state.seeds.iter().any(|seed| seed.database() == database))
}

/// Returns what remains, if anything does.
fn clear(
    node: &CopyNode,
    database: DatabaseId,
    folder: &Path,
) -> Result<Option<String>, SeedFault> {
    if is_seeded(node, database) {
        return Ok(Some(SEED.into()));
    }
    seeds::discard_unused(node, database, folder)?;
    let open = node.member().ok().and_then(|member| member.registry.get(database));
    let open = open.map(|group| group.replica());
    for name in node.store.disk.list(folder).map_err(disk_fault("list a directory", folder))? {
        match strays::parse(&name) {
            Some(Folder::Copy(_, replica)) if Some(replica) != open => {
                let path = folder.join(name);
                return Ok(Some(format!(
                    "the old copy {} is kept until its mail has been merged and its replacement \
                     admitted; check `dagctl status` and `dagctl site status`",
                    path.display()
                )));
            }
            Some(Folder::Seed(_)) => return Ok(Some(SEED.into())),
            None if name.as_os_str() == relocate::SOURCE => return Ok(Some(SEED.into())),
            _ => {}
        }
    }
    for name in trash::empty(&*node.store.disk, folder, node.retention_start(), Millis(0), 0)? {
        tracing::info!(db = %database, name = %name.display(), "erased from the trash");
    }
    Ok(None)
}

fn folders(node: &CopyNode, subject: Subject) -> Result<Vec<(DatabaseId, PathBuf)>, SeedFault> {
    let root = node.store.root.folder();
    let mut folders = node.store.folders().map_err(disk_fault("list a directory", root))?;
    let state = node.control();
    folders.retain(|(id, _)| match subject {
        Subject::Database(database) => *id == database,
        Subject::RemovedDatabases => {
            *id != DatabaseId::CONTROL
                && state.as_ref().is_some_and(|it| it.database(*id).is_none())
        }
    });
    Ok(folders)
}
