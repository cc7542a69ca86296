//! Cores, memory and volumes.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use super::{Inventory, Reading, Topic};

impl Inventory {
    /// Adds what the process may use, and the size of the volumes that hold these directories.
    pub fn capacity(&mut self, cores: usize, memory_bytes: u64, directories: &[PathBuf]) {
        self.add(Topic::Capacity, "cores", Reading::Known, cores);
        self.add(Topic::Capacity, "memory", Reading::Known, rounded_mib(memory_bytes));
        match volume_bytes(directories) {
            Ok(bytes) => self.add(Topic::Capacity, "disk", Reading::Known, rounded_mib(bytes)),
            Err(error) => self.add(Topic::Capacity, "disk", Reading::Unreadable, error.kind()),
        };
    }
}

/// A directory that is gone belongs to a copy that was just moved or has failed, which the status reports.
fn volume_bytes(directories: &[PathBuf]) -> io::Result<u64> {
    let mut volumes = BTreeMap::new();
    for directory in directories {
        let device = match directory.metadata() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            metadata => metadata?.dev(),
        };
        volumes.entry(device).or_insert(directory);
    }
    let bytes = |directory: &PathBuf| {
        let volume = rustix::fs::statvfs(directory)?;
        Ok(volume.f_blocks.saturating_mul(volume.f_frsize))
    };
    volumes.into_values().map(bytes).sum()
}

/// Keeps seven bits, because these sizes vary slightly with each boot, and on some file systems with use.
fn rounded_mib(bytes: u64) -> u64 {
    let mib = bytes >> 20;
    let step = 1 << (u64::BITS - mib.leading_zeros()).saturating_sub(7);
    (mib + step / 2) / step * step
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_variation_gives_the_same_size() {
        assert_eq!(
            [0, 100, 16_380, 16_400].map(|it| rounded_mib(it << 20)),
            [0, 100, 16_384, 16_384]
        );
    }

    #[test]
    fn a_volume_counts_once() {
        let root = tempfile::tempdir().unwrap();
        let directories = ["", "copy", "gone"].map(|name| root.path().join(name));
        std::fs::create_dir(&directories[1]).unwrap();
        let once = volume_bytes(&directories[..1]).unwrap();
        assert!(once > 0 && volume_bytes(&directories).unwrap() < once / 2 * 3);
    }
}
