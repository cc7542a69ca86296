//! Files that are not public.

use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use anyhow::Context as _;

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
    let temporary = directory.join(format!(".{name}.new"));
    let write = || {
        DirBuilder::new().recursive(true).mode(0o750).create(directory)?;
        let mut options = File::options();
        let mut file =
            options.write(true).create(true).truncate(true).mode(mode).open(&temporary)?;
        file.set_permissions(Permissions::from_mode(mode))?;
        file.write_all(content)?;
        file.sync_data()?;
        fs::rename(&temporary, &path)?;
        File::open(directory)?.sync_all()
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// None if the file does not exist.
pub(super) fn read(directory: &Path, name: &str) -> anyhow::Result<Option<Vec<u8>>> {
    let path = directory.join(name);
    match fs::read(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).with_context(|| format!("cannot read {}", path.display())),
    }
}
