//! Writing a file so that a reader sees all of it or nothing, also after a power failure.

use std::ffi::OsString;
use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{PermissionsExt as _, fchown};
use std::path::Path;

use tempfile::{Builder, NamedTempFile};

/// The mode and the owner of a file. The umask has no effect on them.
#[derive(Debug, Clone, Copy)]
pub struct Access {
    /// The permission bits.
    pub mode: u32,
    /// The owner, unless that is the user of the process.
    pub user: Option<u32>,
    /// The group, unless that is the default one.
    pub group: Option<u32>,
}

impl Access {
    /// This mode, for the user of the process.
    pub const fn mode(mode: u32) -> Self {
        Self { mode, user: None, group: None }
    }
}

/// Creates or replaces a file atomically and durably. A file must have only one writer at a time.
pub fn replace(path: &Path, content: &[u8], access: Access) -> io::Result<()> {
    replace_with(path, access, |mut file| file.write_all(content))
}

/// Like [`replace`], for content that is written in pieces.
pub fn replace_with(
    path: &Path,
    access: Access,
    write: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<()> {
    // The draft has a fixed name, so that crashes cannot accumulate drafts. An old one is removed instead of opened,
    // because it may have become a link.
    let mut name = OsString::from(".");
    name.extend([path.file_name().unwrap_or_default(), ".new".as_ref()]);
    let _ = fs::remove_file(parent(path).join(&name));
    let draft = Builder::new().prefix(&name).rand_bytes(0).tempfile_in(parent(path))?;
    write(draft.as_file())?;
    finish(draft.as_file(), access)?;
    draft.persist(path)?;
    sync_parent(path)
}

/// Creates a file atomically and durably, and fails if it exists.
pub fn create(path: &Path, content: &[u8], access: Access) -> io::Result<()> {
    let mut draft = NamedTempFile::new_in(parent(path))?;
    draft.write_all(content)?;
    finish(draft.as_file(), access)?;
    draft.persist_noclobber(path)?;
    sync_parent(path)
}

/// Makes the creation or removal of a file or directory durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    File::open(parent(path))?.sync_all()
}

/// A draft is private until this point, so others can read it only once it has its owner.
fn finish(draft: &File, Access { mode, user, group }: Access) -> io::Result<()> {
    // The systemd units forbid this system call, even if it changes nothing.
    if user.or(group).is_some() {
        fchown(draft, user, group)?;
    }
    match draft.set_permissions(Permissions::from_mode(mode)) {
        // The file system of a removable drive may have no modes.
        Err(error)
            if matches!(error.kind(), ErrorKind::PermissionDenied | ErrorKind::Unsupported) => {}
        result => result?,
    }
    draft.sync_all()
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_write_changes_the_file_and_no_draft_remains() {
        let directory = tempfile::tempdir().unwrap();
        let (path, access) = (directory.path().join("a"), Access::mode(0o664));
        std::os::unix::fs::symlink("elsewhere", directory.path().join(".a.new")).unwrap();
        create(&path, b"old", access).unwrap();
        replace(&path, b"new", access).unwrap();
        assert!(create(&path, b"other", access).is_err());
        assert!(replace_with(&path, access, |_| Err(ErrorKind::StorageFull.into())).is_err());
        assert_eq!(fs::read(&path).unwrap(), b"new");
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o664);
        assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    }

    /// The test runs itself under strace, with the file's path in a variable.
    #[test]
    #[ignore = "needs strace"]
    fn the_content_is_synced_before_the_rename_and_the_directory_after_it() {
        if let Some(path) = std::env::var_os("TRACED_FILE") {
            return replace(path.as_ref(), b"new", Access::mode(0o600)).unwrap();
        }
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path().canonicalize().unwrap().display().to_string();
        let output = std::process::Command::new("strace")
            .args(["-f", "-y", "-e", "trace=write,fsync,/^rename"])
            .arg(std::env::current_exe().unwrap())
            .args(["--ignored", "the_content_is_synced"])
            .env("TRACED_FILE", format!("{directory}/a"))
            .output();
        let trace = String::from_utf8(output.unwrap().stderr).unwrap().replace(&directory, "DIR");
        let calls: Vec<&str> = trace.lines().filter(|line| line.contains("DIR")).collect();
        let draft = "<DIR/.a.new>";
        let expected =
            [["write(", draft], ["fsync(", draft], ["rename", "\"DIR/a\""], ["fsync(", "<DIR>"]];
        assert_eq!(calls.len(), expected.len(), "{trace}");
        for (call, parts) in calls.iter().zip(expected) {
            assert!(parts.iter().all(|part| call.contains(part)), "{parts:?} in {trace}");
        }
    }
}
