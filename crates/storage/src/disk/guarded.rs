//! A disk that refuses to change a directory that is no longer the one that this process opened.
//!
//! After an unmount or a deletion, the old paths lead into the volume underneath or into another
//! party's files. Two rules keep a node from creating or removing anything there:
//!
//! - A locked directory can be changed only while its lock file is still the file that was locked.
//! - A pinned directory can be changed or created again only on the file system where it was pinned.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use super::{
    Disk, DiskFile, DiskLock, FileFacts, FileId, FileLoss, Links, LossKind, OpenMode, expect_file,
};

/// Applies the rules of this module to another disk.
pub struct GuardedDisk {
    guard: Arc<DirectoryGuard>,
}

/// The directories that a [`GuardedDisk`] protects.
pub struct DirectoryGuard {
    disk: Arc<dyn Disk>,
    /// Never held during a call to the disk.
    directories: Mutex<Directories>,
}

#[derive(Default)]
struct Directories {
    /// The lock file of each locked directory.
    locked: BTreeMap<PathBuf, (PathBuf, FileId)>,
    /// The file system of each pinned directory.
    pinned: BTreeMap<PathBuf, u64>,
}

/// Ends the protection of a directory together with its lock.
struct GuardedLock {
    guard: Arc<DirectoryGuard>,
    file: (PathBuf, FileId),
    _lock: DiskLock,
}

impl Drop for GuardedLock {
    fn drop(&mut self) {
        self.guard.directories().locked.retain(|_, file| *file != self.file);
    }
}

impl DirectoryGuard {
    /// Checks every locked or pinned directory that contains `path`, from the outermost one inwards.
    pub fn check(&self, path: &Path) -> Result<(), FileLoss> {
        let ancestors: Vec<&Path> = path.ancestors().collect();
        for directory in ancestors.into_iter().rev() {
            let locked = self.directories().locked.get(directory).cloned();
            if let Some((file, id)) = locked {
                expect_file(&*self.disk, &file, Some(id), 0)?;
            }
            if let Some(device) = self.pinned_device(directory)
                && self.device_of(directory)?.is_some_and(|found| found != device)
            {
                let why = "its volume was unmounted or mounted over".to_owned();
                return Err(FileLoss::new(directory, LossKind::Inaccessible(why)));
            }
        }
        Ok(())
    }

    /// Ties a directory to the file system that it is on now.
    pub fn pin(&self, directory: &Path) {
        if let Ok(Some(device)) = self.device_of(directory) {
            self.directories().pinned.entry(directory.to_path_buf()).or_insert(device);
        }
    }

    /// The file system to which a directory is tied. Does not touch the disk.
    pub fn pinned_device(&self, directory: &Path) -> Option<u64> {
        self.directories().pinned.get(directory).copied()
    }

    /// Allows a directory to be used on another file system, because an operator asked for that.
    pub fn unpin(&self, directory: &Path) {
        self.directories().pinned.remove(directory);
    }

    /// The file system on which a directory is stored, or would be created.
    fn device_of(&self, directory: &Path) -> Result<Option<u64>, FileLoss> {
        for part in directory.ancestors() {
            match self.disk.inspect(part) {
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                found => {
                    let facts = FileLoss::classify(part, found)?.flatten();
                    return Ok(facts.map(|facts| facts.id.device));
                }
            }
        }
        Ok(None)
    }

    /// Stops protecting the directories below `path`, which this process is moving or removing itself.
    fn release(&self, path: &Path) {
        let mut directories = self.directories();
        directories.locked.retain(|directory, _| !directory.starts_with(path));
        directories.pinned.retain(|directory, _| !directory.starts_with(path));
    }

    fn directories(&self) -> MutexGuard<'_, Directories> {
        self.directories.lock().expect("no panic while the directories are locked")
    }
}

impl GuardedDisk {
    /// Guards `disk`. No directory is protected until it is locked or pinned.
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self { guard: Arc::new(DirectoryGuard { disk, directories: Mutex::default() }) }
    }

    /// The disk for a call that changes `path`.
    fn changing(&self, path: &Path) -> io::Result<&dyn Disk> {
        self.guard.check(path).map_err(io::Error::other)?;
        Ok(&*self.guard.disk)
    }
}

impl Disk for GuardedDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        match mode {
            OpenMode::Create => self.changing(path)?.open(path, mode),
            OpenMode::Read | OpenMode::Direct | OpenMode::Stream => {
                self.guard.disk.open(path, mode)
            }
        }
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.changing(from)?;
        let disk = self.changing(to)?;
        self.guard.release(from);
        disk.rename(from, to)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        self.guard.disk.list(folder)
    }

    fn create_dir_all(&self, folder: &Path) -> io::Result<()> {
        self.changing(folder)?.create_dir_all(folder)
    }

    fn sync_dir(&self, folder: &Path) -> io::Result<()> {
        self.guard.disk.sync_dir(folder)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.changing(path)?.remove_file(path)
    }

    fn remove_dir_all(&self, folder: &Path) -> io::Result<()> {
        let disk = self.changing(folder)?;
        self.guard.release(folder);
        disk.remove_dir_all(folder)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        self.guard.disk.exists(path)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        self.changing(to)?.link(from, to)
    }

    fn links(&self, path: &Path) -> io::Result<Links> {
        self.guard.disk.links(path)
    }

    fn inspect(&self, path: &Path) -> io::Result<Option<FileFacts>> {
        self.guard.disk.inspect(path)
    }

    fn guard(&self) -> Option<&DirectoryGuard> {
        Some(&self.guard)
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        self.guard.disk.resolve(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        self.guard.disk.free_bytes(path)
    }

    fn lock(&self, path: &Path, owner: &str) -> io::Result<DiskLock> {
        let lock = self.changing(path)?.lock(path, owner)?;
        let (Some(directory), Some(facts)) = (path.parent(), self.inspect(path)?) else {
            return Ok(lock);
        };
        let file = (path.to_path_buf(), facts.id);
        self.guard.directories().locked.insert(directory.to_path_buf(), file.clone());
        Ok(Box::new(GuardedLock { guard: self.guard.clone(), file, _lock: lock }))
    }

    fn take_latency(&self) -> Duration {
        self.guard.disk.take_latency()
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::disk::{RealDisk, replace_whole};

    fn kind(result: io::Result<()>) -> Option<LossKind> {
        FileLoss::behind(&result.err()?).map(|loss| loss.kind.clone())
    }

    #[test]
    fn a_locked_directory_is_not_created_again_and_its_replacement_is_not_changed() {
        let place = tempfile::tempdir().unwrap();
        let (root, disk) = (place.path().join("root"), GuardedDisk::new(Arc::new(RealDisk::new())));
        disk.create_dir_all(&root).unwrap();
        let lock = disk.lock(&root.join("LOCK"), "test").unwrap();
        replace_whole(&disk, &root.join("record"), b"1").unwrap();

        fs::rename(&root, place.path().join("away")).unwrap();
        assert_eq!(kind(disk.create_dir_all(&root.join("copies"))), Some(LossKind::Missing));
        assert!(!root.exists());

        fs::create_dir(&root).unwrap();
        fs::write(root.join("LOCK"), "test").unwrap();
        assert_eq!(
            kind(replace_whole(&disk, &root.join("record"), b"2")),
            Some(LossKind::Replaced)
        );
        assert_eq!(kind(disk.remove_dir_all(&root)), Some(LossKind::Replaced));

        drop(lock);
        disk.remove_dir_all(&root).unwrap();
    }

    #[test]
    fn a_pinned_directory_is_created_again_only_on_its_own_file_system() {
        let place = tempfile::tempdir().unwrap();
        let (folder, disk) = (place.path().join("db"), GuardedDisk::new(Arc::new(RealDisk::new())));
        fs::create_dir(&folder).unwrap();
        disk.guard.pin(&folder);
        fs::remove_dir(&folder).unwrap();
        disk.create_dir_all(&folder).unwrap();

        *disk.guard.directories().pinned.get_mut(&folder).unwrap() += 1;
        let refused = kind(disk.create_dir_all(&folder.join("seed")));
        assert!(matches!(refused, Some(LossKind::Inaccessible(_))), "{refused:?}");
        disk.guard.unpin(&folder);
        disk.create_dir_all(&folder.join("seed")).unwrap();
    }
}
