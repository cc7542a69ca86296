//! Files that are not public.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use anyhow::Context as _;
use files::Access;

/// The public server reads these as a member of the directory's group.
pub(super) const SHARED: u32 = 0o640;
pub(super) const PRIVATE: u32 = 0o600;

/// Replaces a file atomically and durably, with this mode whatever the umask.
pub(super) fn replace(
    directory: &Path,
    name: &str,
    mode: u32,
    content: &[u8],
) -> anyhow::Result<()> {
    let path = directory.join(name);
    let write = || {
        DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
        files::replace(&path, content, Access::mode(mode))
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// None if the file does not exist.
pub(super) fn read(directory: &Path, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
    let path = directory.join(name);
    files::if_exists(fs::read(&path)).with_context(|| format!("cannot read {}", path.display()))
}
