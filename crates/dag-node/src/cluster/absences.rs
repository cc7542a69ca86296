//! When this node did not run, so that a console can tell an outage from its own isolation afterwards.
//!
//! The modification time of an empty file is the node's last sign of life. No decision of the DAG depends on it.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dag_api::admin::v1::Absence;
use storage::disk::Disk;
use tokio::task::spawn_blocking;
use tokio::time::Instant;

use crate::cluster::ClusterNode;

const FILE: &str = "alive";
const INTERVAL: Duration = Duration::from_secs(10);
const KEPT: usize = 8;

/// The latest periods, the oldest first.
#[derive(Debug, Default)]
pub struct Absences(Mutex<Vec<Absence>>);

impl Absences {
    /// For the status.
    pub fn all(&self) -> Vec<Absence> {
        self.0.lock().expect("no panic while it is held").clone()
    }

    fn add(&self, from_ms: u64, until_ms: u64) {
        let mut all = self.0.lock().expect("no panic while it is held");
        all.extend((from_ms < until_ms).then_some(Absence { from_ms, until_ms }));
        if all.len() > KEPT {
            all.remove(0);
        }
    }
}

/// Runs until the node is stopped. An unguarded disk, such as the simulation's, gets no file.
pub async fn run(node: Arc<ClusterNode>) {
    if node.store.disk.guard().is_none() {
        return;
    }
    let file = node.store.root.folder().join(FILE);
    let last = std::fs::metadata(&file).and_then(|it| it.modified());
    if let Some(last) = last.ok().and_then(|it| it.duration_since(UNIX_EPOCH).ok()) {
        node.absences.add(last.as_millis() as u64, node.started_at.0);
    }
    loop {
        if node.store.root.fault().is_none() {
            let (disk, file) = (node.store.disk.clone(), file.clone());
            if let Ok(Err(error)) = spawn_blocking(move || touch(&*disk, &file)).await {
                tracing::debug!(%error, "cannot record that the node runs");
            }
        }
        let (steady, wall) = (Instant::now(), node.own_wall_clock());
        if !node.pause(INTERVAL).await {
            return;
        }
        if steady.elapsed() > 2 * INTERVAL {
            node.absences.add(wall.0, wall.0 + steady.elapsed().as_millis() as u64);
        }
    }
}

/// The node may not have noticed yet that its data directory is lost, so this asks the guard itself.
fn touch(disk: &dyn Disk, file: &Path) -> io::Result<()> {
    disk.guard().map_or(Ok(()), |guard| guard.check(file)).map_err(io::Error::other)?;
    let file = File::create(file)?;
    file.set_modified(SystemTime::now())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use storage::disk::{GuardedDisk, RealDisk};

    use super::*;

    #[test]
    fn no_file_is_created_in_a_data_directory_that_was_emptied() {
        let root = tempfile::tempdir().unwrap();
        let (lock, file) = (root.path().join("LOCK"), root.path().join(FILE));
        let disk = GuardedDisk::new(Arc::new(RealDisk::default()));
        let _locked = disk.lock(&lock, "a test").unwrap();
        touch(&disk, &file).unwrap();
        std::fs::remove_file(&file).unwrap();
        std::fs::remove_file(&lock).unwrap();
        assert!(touch(&disk, &file).is_err());
        assert!(!file.exists());
    }
}
