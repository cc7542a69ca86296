//! The marks of restores from a repository that takes no new objects, as JSON files in a directory.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};

use crate::{Error, Marks, Repository, Restore};

const PREFIX: &str = "restore-";

/// One file.
#[derive(Serialize, Deserialize)]
struct Content {
    /// The id in the repository's `config`, which its copies share.
    repository: String,
    restore: Restore,
}

/// A directory with restore marks. It must exist, so that a mistyped path is not taken for one without marks.
#[derive(Debug, Clone)]
pub struct MarkDirectory(pub PathBuf);

impl MarkDirectory {
    /// The marks of this repository, oldest first.
    pub fn read(&self, repository: &Repository) -> Result<Vec<Restore>, Error> {
        let mut marks = Vec::new();
        for path in self.files().map_err(|error| unusable(&self.0, error))? {
            let text = files::read_text(&path).map_err(|error| unusable(&path, error))?;
            let content: Content = serde_json::from_str(&text).map_err(|it| unusable(&path, it))?;
            marks.extend((content.repository == repository.config().id).then_some(content.restore));
        }
        Ok(marks)
    }

    /// Adds those marks that the repository does not have itself, as if it had received them.
    pub fn add_to(&self, marks: &mut Marks, repository: &Repository) -> Result<(), Error> {
        for mark in self.read(repository)? {
            let is_trusted = repository.trust_until().is_none_or(|limit| mark.time <= limit);
            if !marks.restores.contains(&mark) && !marks.untrusted_restores.contains(&mark) {
                if is_trusted { &mut marks.restores } else { &mut marks.untrusted_restores }
                    .push(mark);
            }
        }
        Ok(())
    }

    /// Stores a mark durably.
    pub fn write(&self, repository: &Repository, restore: Restore) -> Result<(), Error> {
        let write = || {
            // The jump keeps the names of two concurrent restores apart.
            let name = format!("{PREFIX}{:06}-{}.json", self.files()?.len() + 1, restore.jump);
            let content = Content { repository: repository.config().id.clone(), restore };
            let json = serde_json::to_vec_pretty(&content)?;
            files::create(&self.0.join(name), &json, files::Access::mode(0o644))
        };
        write().map_err(|error| unusable(&self.0, error))
    }

    fn files(&self) -> io::Result<Vec<PathBuf>> {
        let mut paths = Vec::new();
        for entry in fs::read_dir(&self.0)? {
            let entry = entry?;
            let is_mark = |name: &str| name.starts_with(PREFIX) && name.ends_with(".json");
            paths.extend(entry.file_name().to_str().is_some_and(is_mark).then(|| entry.path()));
        }
        paths.sort_unstable();
        Ok(paths)
    }
}

fn unusable(path: &Path, detail: impl ToString) -> Error {
    Error::Marks { path: path.display().to_string(), detail: detail.to_string() }
}
