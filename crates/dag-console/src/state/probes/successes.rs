//! The addresses that have worked with their present settings.
//!
//! A certificate that is not valid, or a mail server that is silent, looks the same as a mistake in the console's
//! settings or firewall. At an address that used to work, it is an outage.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use files::Access;

use crate::lock;

const FILE: &str = "worked";

#[derive(Default)]
pub struct Successes {
    /// None in a personal console.
    path: Option<PathBuf>,
    /// Hashes of the settings, one on each line of the file.
    known: Mutex<BTreeSet<String>>,
}

impl Successes {
    /// A file that cannot be read counts as empty, which turns such outages into unmeasured time.
    pub fn open(directory: &Path) -> Self {
        let path = directory.join(FILE);
        let known = std::fs::read_to_string(&path).unwrap_or_default();
        Self { known: Mutex::new(known.lines().map(str::to_owned).collect()), path: Some(path) }
    }

    pub fn has(&self, settings: &str) -> bool {
        lock(&self.known).contains(&key(settings))
    }

    pub fn add(&self, settings: &str) {
        let mut known = lock(&self.known);
        let is_new = known.insert(key(settings));
        let Some(path) = self.path.as_ref().filter(|_| is_new) else { return };
        let text: String = known.iter().flat_map(|it| [it, "\n"]).collect();
        if let Err(error) = files::replace(path, text.as_bytes(), Access::mode(0o600)) {
            tracing::warn!(%error, "cannot save which addresses have worked");
        }
    }
}

fn key(settings: &str) -> String {
    blake3::hash(settings.as_bytes()).to_hex()[..32].to_owned()
}
