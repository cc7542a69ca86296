//! The public directory. A reader sees each file either as it was or as it is, also after a power failure.

use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use files::{Access, if_exists};

/// Its methods wait for the disk. Paths are relative to it, and each file has one writer.
#[derive(Debug, Clone)]
pub struct Directory {
    root: PathBuf,
}

impl Directory {
    pub fn new(root: PathBuf) -> Self {
        Self { root }
    }

    /// Replaces a file, unless it already has this content. Everybody may read it, whatever the umask.
    pub fn write(&self, relative: &str, content: &[u8]) -> io::Result<()> {
        let path = self.root.join(relative);
        if fs::read(&path).is_ok_and(|present| present == content) {
            return Ok(());
        }
        (path.parent().map_or(Ok(()), create_directory))
            .and_then(|()| files::replace(&path, content, Access::mode(0o644)))
            .map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
    }

    pub fn remove(&self, relative: &str) -> io::Result<()> {
        if_exists(fs::remove_file(self.root.join(relative))).map(drop)
    }

    /// The names in a subdirectory, without temporary files.
    pub fn list(&self, subdirectory: &str) -> io::Result<Vec<String>> {
        let entries = if_exists(fs::read_dir(self.root.join(subdirectory)))?;
        let mut names = Vec::new();
        for entry in entries.into_iter().flatten() {
            names.extend(entry?.file_name().into_string().ok().filter(|it| !it.starts_with('.')));
        }
        Ok(names)
    }
}

fn create_directory(path: &Path) -> io::Result<()> {
    if path.as_os_str().is_empty() || path.is_dir() {
        return Ok(());
    }
    path.parent().map_or(Ok(()), create_directory)?;
    match fs::create_dir(path) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| fs::set_permissions(path, Permissions::from_mode(0o755))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_never_sees_part_of_a_file() {
        let root = tempfile::tempdir().unwrap();
        let directory = Directory::new(root.path().join("public"));
        let versions = [vec![b'a'; 100_000], vec![b'b'; 50_000]];
        directory.write("a/b.html", &versions[0]).unwrap();
        std::thread::scope(|scope| {
            let write = |turn: usize| directory.write("a/b.html", &versions[turn % 2]).unwrap();
            let writer = scope.spawn(move || (1..20).for_each(write));
            while !writer.is_finished() {
                assert!(versions.contains(&fs::read(root.path().join("public/a/b.html")).unwrap()));
            }
        });
        assert_eq!(directory.list("a").unwrap(), ["b.html"]);
        directory.remove("a/b.html").unwrap();
        assert_eq!(fs::read_dir(root.path().join("public/a")).unwrap().count(), 0);
    }
}
