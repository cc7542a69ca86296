//! Builds an export in `INTO.partial` and renames it when it is finished, so that an interrupted export never looks
//! complete and can be resumed.

use std::fs::{self, File, OpenOptions};
use std::io::{Read as _, Write as _};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::mail::export::index_of;

/// Its first line has the request and the restore point, and each further line a part that is finished.
const PROGRESS: &str = "holdfast-export-progress";
const CONTENT: &str = "export";

/// An export in progress, whose parts are described by `T`.
#[derive(Debug)]
pub struct Staging<T> {
    /// The restore point that the finished parts are from.
    pub point: u64,
    /// The parts that an earlier run has finished.
    pub finished: Vec<T>,
    into: PathBuf,
    folder: PathBuf,
    /// Locked for as long as this run lasts.
    progress: File,
}

impl<T: Serialize + DeserializeOwned> Staging<T> {
    /// Continues an interrupted export of the same `request`, or else starts one from `point`.
    pub fn open(into: &Path, request: &str, point: u64) -> Result<Self> {
        let mut folder = into.as_os_str().to_owned();
        folder.push(".partial");
        let folder = PathBuf::from(folder);
        let refuse = |why: String| {
            let what = format!("Cannot export into {}.", into.display());
            Failure::new(Exit::Failed, what).why(format!("{}: {why}", folder.display()))
        };
        fs::create_dir_all(&folder).map_err(|error| refuse(error.to_string()))?;
        if !folder.join(PROGRESS).exists() && fs::read_dir(&folder)?.next().is_some() {
            return Err(refuse("it exists, and is not an interrupted export".into()));
        }
        let mut options = OpenOptions::new();
        let mut progress =
            options.read(true).append(true).create(true).open(folder.join(PROGRESS))?;
        if matches!(progress.try_lock(), Err(fs::TryLockError::WouldBlock)) {
            return Err(refuse("another export is writing to it".into()));
        }
        // The files are not synced, so what was written before a reboot may be incomplete.
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let request = format!("{request} {}", boot.trim());
        let mut written = Vec::new();
        progress.read_to_end(&mut written)?;
        let mut lines = written.split(|byte| *byte == b'\n');
        let head = lines.next().and_then(|line| serde_json::from_slice::<(String, u64)>(line).ok());
        let finished: Vec<T> = lines.filter_map(|line| serde_json::from_slice(line).ok()).collect();
        let into = into.to_owned();
        if let Some((_, point)) = head.filter(|(it, _)| *it == request && !finished.is_empty())
            && folder.join(CONTENT).exists()
        {
            return Ok(Self { point, finished, into, folder, progress });
        }
        progress.set_len(0)?;
        for entry in fs::read_dir(&folder)? {
            let entry = entry?;
            match entry.file_type()?.is_dir() {
                true => fs::remove_dir_all(entry.path())?,
                false if entry.file_name() != PROGRESS => fs::remove_file(entry.path())?,
                false => {}
            }
        }
        progress.write_all(serde_json::json!([request, point]).to_string().as_bytes())?;
        Ok(Self { point, finished: Vec::new(), into, folder, progress })
    }

    /// The file or directory to write, which becomes `INTO`.
    pub fn path(&self) -> PathBuf {
        self.folder.join(CONTENT)
    }

    /// Records that a part is finished.
    pub fn finish(&self, part: &T) -> Result {
        // The line end comes first, so that a line that a kill has torn spoils no other.
        let line = serde_json::to_string(part).map_err(anyhow::Error::from)?;
        Ok((&self.progress).write_all(format!("\n{line}").as_bytes())?)
    }

    /// Gives the export its name.
    pub fn publish(&self) -> Result {
        let path = self.path();
        if index_of(&path).exists() {
            fs::rename(index_of(&path), index_of(&self.into))?;
        }
        if path.exists() {
            super::check_is_free(&self.into)?;
            fs::rename(path, &self.into)?;
        }
        self.discard()
    }

    /// Removes everything that has not been published.
    pub fn discard(&self) -> Result {
        Ok(fs::remove_dir_all(&self.folder)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An export of point 7 that has finished the part `a`, and was killed while it recorded `b`.
    fn interrupted(into: &Path) {
        let staging = Staging::<String>::open(into, "request", 7).unwrap();
        fs::create_dir_all(staging.path().join("a")).unwrap();
        staging.finish(&"a".to_owned()).unwrap();
        (&staging.progress).write_all(b"\n\"b").unwrap();
    }

    #[test]
    fn the_same_request_continues_at_its_point_and_only_the_end_gives_the_name() {
        let top = tempfile::tempdir().unwrap();
        let into = top.path().join("out");
        interrupted(&into);
        Staging::open(&into, "request", 8).unwrap().finish(&"c".to_owned()).unwrap();
        let staging = Staging::<String>::open(&into, "request", 9).unwrap();
        assert_eq!((staging.point, staging.finished.join(" ")), (7, "a c".to_owned()));
        assert!(!into.exists());
        staging.publish().unwrap();
        assert!(into.join("a").is_dir());
        assert_eq!(fs::read_dir(top.path()).unwrap().count(), 1);
    }

    #[test]
    fn another_request_starts_from_nothing() {
        let top = tempfile::tempdir().unwrap();
        let into = top.path().join("out");
        interrupted(&into);
        let staging = Staging::<String>::open(&into, "another", 9).unwrap();
        assert_eq!((staging.point, staging.finished.len()), (9, 0));
        assert!(!staging.path().exists());
    }

    #[test]
    fn a_foreign_directory_and_a_running_export_are_left_alone() {
        let top = tempfile::tempdir().unwrap();
        let open = |name: &str| Staging::<String>::open(&top.path().join(name), "request", 1);
        fs::create_dir_all(top.path().join("mine.partial/notes")).unwrap();
        assert!(open("mine").unwrap_err().to_string().contains("not an interrupted export"));
        assert!(top.path().join("mine.partial/notes").exists());
        let _running = open("out").unwrap();
        assert!(open("out").unwrap_err().to_string().contains("another export"));
    }
}
