//! The modes of a service's private keys.

use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

/// Logs a warning for each key that all users can read. Its group may read it, because that is how a service gets a
/// key that belongs to root.
pub fn warn_about_exposed_keys(keys: impl IntoIterator<Item: AsRef<Path>>) {
    for key in keys {
        let key = key.as_ref();
        let mode = key.metadata().map_or(0, |found| found.permissions().mode() & 0o777);
        if mode & 0o004 != 0 {
            let key = key.display();
            tracing::warn!(
                "all users can read the private key {key} (mode {mode:03o}); run: chmod o= {key}"
            );
        }
    }
}
