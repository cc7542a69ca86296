//! A second set of a snapshot's files, for a copy that begins with them.

use std::path::Path;

use dag_types::Millis;
use storage::disk::{copy_file, link_or_copy};
use storage::state::{Position, StateEngine};

use super::verify::is_body_file;
use super::{NOT_THERE, Pace, Shelf, SnapshotId};
use crate::fault::{SeedFault, disk as disk_fault};
use crate::target::immutable;

impl Shelf {
    /// Reads a snapshot through, and gives its files a second name in a new folder; what a state writes again
    /// is copied. Synced on return, but for the folder's own name. Gives where the state ends.
    pub fn duplicate(
        &self,
        id: SnapshotId,
        into: &Path,
        engine: &dyn StateEngine,
        now: Millis,
        pace: Pace<'_>,
    ) -> Result<Position, SeedFault> {
        let (verdict, _) = self.verify(id, engine, now, pace)?;
        if !verdict.is_good() {
            return Err(SeedFault::SnapshotDamaged { snapshot: id, findings: verdict.findings });
        }
        let kept = self.find(id)?.ok_or(NOT_THERE)?;
        let manifest = kept.manifest.expect("it was verified");
        let io = disk_fault("transfer a snapshot's files", into);
        self.disk.create_dir_all(into).map_err(&io)?;
        let folder = self.files(id);
        for file in &manifest.files {
            let (from, to) = (folder.join(&file.name), into.join(&file.name));
            if is_body_file(&file.name) && !self.disk.exists(&from).map_err(&io)? {
                continue;
            }
            let bring = if immutable(&file.name) { link_or_copy } else { copy_file };
            bring(&*self.disk, &from, &to).map_err(&io)?;
        }
        self.disk.sync_dir(into).map_err(&io)?;
        Ok(manifest.position)
    }
}
