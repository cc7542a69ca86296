//! Lists directories without keeping the names of their files.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

/// A directory's device and inode: the same under every name that leads to it.
pub(crate) type Identity = (u64, u64);

pub(crate) fn identity(facts: &Metadata) -> Identity {
    (facts.dev(), facts.ino())
}

/// An entry of a directory.
#[derive(Debug)]
pub(crate) struct Entry {
    pub name: String,
    pub path: PathBuf,
    pub is_link: bool,
    /// It is a directory or a link to one.
    pub is_directory: bool,
}

/// Hands over each entry of a directory, in no order. An error means that the list is incomplete.
pub(crate) fn scan(path: &Path, mut take: impl FnMut(Entry) -> io::Result<()>) -> io::Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        let (path, kind) = (entry.path(), entry.file_type()?);
        let is_link = kind.is_symlink();
        let is_directory = kind.is_dir() || (is_link && path.is_dir());
        take(Entry { name: name_of(&path), path, is_link, is_directory })?;
    }
    Ok(())
}

/// The directories in a directory, by name.
pub(crate) fn directories(path: &Path) -> io::Result<Vec<Entry>> {
    let mut found = Vec::new();
    scan(path, |entry| {
        found.extend(entry.is_directory.then_some(entry));
        Ok(())
    })?;
    found.sort_by(|one, next| one.name.cmp(&next.name));
    Ok(found)
}

/// Counts the files at any depth that `counts` accepts. Links are not followed.
pub(crate) fn count(path: &Path, counts: &dyn Fn(&Entry) -> bool) -> io::Result<u64> {
    let mut files = 0;
    scan(path, |entry| {
        files += match entry.is_directory && !entry.is_link {
            true => count(&entry.path, counts)?,
            false => u64::from(counts(&entry)),
        };
        Ok(())
    })?;
    Ok(files)
}

/// The number of files in or at a path, as far as it can be listed.
pub(crate) fn files_at(path: &Path) -> u64 {
    match path.symlink_metadata() {
        Ok(facts) if facts.is_dir() => count(path, &|_| true).unwrap_or(0),
        _ => 1,
    }
}

/// The last name of a path.
pub(crate) fn name_of(path: &Path) -> String {
    path.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The number that a name starts with, so that 10 comes after 9.
pub(crate) fn number(name: &str) -> u64 {
    let digits = name.bytes().take_while(u8::is_ascii_digit).count();
    name[..digits].parse().unwrap_or(u64::MAX)
}

/// The cause of an error with what helps.
pub(crate) fn why(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::PermissionDenied => {
            "permission denied; run the import as a user who can read it".to_owned()
        }
        io::ErrorKind::NotFound => "no such file or directory".to_owned(),
        io::ErrorKind::UnexpectedEof => "the compressed file is truncated".to_owned(),
        _ => error.to_string(),
    }
}
