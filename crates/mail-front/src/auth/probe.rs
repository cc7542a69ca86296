//! The password that opens the probe mailboxes, and no other.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use tokio::task::block_in_place;

use crate::log_limit::LogLimit;

/// Failed probe logins have no growing penalty, so the password must be too long to guess.
const CHARACTERS_MIN: usize = 16;

pub struct ProbePassword {
    file: Option<PathBuf>,
    warnings: LogLimit,
}

impl ProbePassword {
    pub fn open(file: Option<&Path>) -> anyhow::Result<Self> {
        file.map(read).transpose()?;
        Ok(Self { file: file.map(Path::to_owned), warnings: LogLimit::new() })
    }

    pub fn is_set(&self) -> bool {
        self.file.is_some()
    }

    /// Reads the file each time, so that a new password applies immediately.
    pub fn accepts(&self, password: &[u8]) -> bool {
        let Err(error) = self.check(password) else { return true };
        if self.warnings.allows() {
            let error = format!("{error:#}");
            tracing::warn!(error, "rejected a probe; further ones are not logged for a minute");
        }
        false
    }

    fn check(&self, password: &[u8]) -> anyhow::Result<()> {
        let file = self.file.as_ref().context("auth.probe_password_file is not set")?;
        let stored = block_in_place(|| read(file))?;
        // Digests are compared in constant time, whatever the lengths are.
        let is_right = blake3::hash(stored.as_bytes()) == blake3::hash(password);
        ensure!(is_right, "its password differs from the one in auth.probe_password_file");
        Ok(())
    }
}

fn read(file: &Path) -> anyhow::Result<String> {
    let password = files::read_text(file).map_err(Into::into).and_then(|text| parse(&text));
    password.with_context(|| format!("auth.probe_password_file: {}", files::secret_file_name(file)))
}

fn parse(text: &str) -> anyhow::Result<String> {
    let password = text.trim();
    ensure!(
        !password.contains(char::is_control),
        "the file has several lines or a control character; it must contain only the password"
    );
    ensure!(
        password.chars().count() >= CHARACTERS_MIN,
        "the password is shorter than {CHARACTERS_MIN} characters; generate one with `openssl rand \
         -hex 16`"
    );
    Ok(password.to_owned())
}
