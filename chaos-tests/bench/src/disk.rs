//! The disk space that files take, the space that is free, and the page cache.

use std::collections::HashSet;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fs, io};

use cluster::damage::files_below;

/// The bytes allocated to the files below a directory, leaving out directories with the names in
/// `except`. A file with several names counts once.
pub fn allocated(folder: &Path, except: &[&str]) -> io::Result<u64> {
    let (mut open, mut seen, mut sum) = (vec![fs::read_dir(folder)?], HashSet::new(), 0);
    while let Some(entries) = open.pop() {
        for entry in entries {
            let entry = entry?;
            let Some(facts) = unless_gone(entry.metadata())? else { continue };
            if !facts.is_dir() {
                sum += if seen.insert(facts.ino()) { facts.blocks() * 512 } else { 0 };
            } else if !except.iter().any(|name| entry.file_name() == *name) {
                open.extend(unless_gone(fs::read_dir(entry.path()))?);
            }
        }
    }
    Ok(sum)
}

/// The sum of the lengths of the files below a directory.
pub fn length(folder: &Path) -> anyhow::Result<u64> {
    Ok(files_below(folder)?.iter().flat_map(fs::metadata).map(|facts| facts.len()).sum())
}

/// A running node may delete a file after it was listed.
fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The free bytes on a directory's file system.
pub fn free(folder: &Path) -> io::Result<u64> {
    let facts = rustix::fs::statvfs(folder)?;
    Ok(facts.f_bavail * facts.f_frsize)
}

/// Writes out the file system's dirty pages, so that the next measurement does not pay for them.
pub fn settle(folder: &Path) -> io::Result<()> {
    Ok(rustix::fs::syncfs(fs::File::open(folder)?)?)
}

/// Removes the files below a directory from the page cache, except pages that a process has mapped.
pub fn evict(folder: &Path) -> anyhow::Result<()> {
    // Dirty pages would stay.
    settle(folder)?;
    for path in files_below(folder)? {
        if path.is_file()
            && let Some(file) = unless_gone(fs::File::open(path))?
        {
            rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_linked_file_counts_once_and_an_excepted_directory_not_at_all() {
        let folder = tempfile::tempdir().expect("a directory");
        let (log, state) = (folder.path().join("log"), folder.path().join("state"));
        for directory in [&log, &state] {
            fs::create_dir(directory).expect("a directory");
        }
        fs::write(log.join("bodies"), local_cluster::mail::mixed(1)).expect("a file");
        let bodies = allocated(folder.path(), &[]).expect("a size");
        fs::hard_link(log.join("bodies"), state.join("bodies")).expect("a link");
        assert!(bodies > 0);
        assert_eq!(allocated(folder.path(), &[]).expect("a size"), bodies);
        fs::write(log.join("segment"), local_cluster::mail::mixed(2)).expect("a file");
        assert!(allocated(folder.path(), &[]).expect("a size") > bodies);
        assert_eq!(allocated(folder.path(), &["log"]).expect("a size"), bodies);
    }
}
