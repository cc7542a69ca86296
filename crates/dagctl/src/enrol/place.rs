//! Where the files of an enrolled machine are, and how they are written.

use std::fs::{self, File, Permissions, TryLockError};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use enrolment::layout::Kind;
use enrolment::refusal::Refusal;
use files::{Access, if_exists, sync_parent};

use super::refused;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::invocation::Invocation;
use crate::suggestion::quoted;

const ADMIN: &str = "admin";

/// A machine, a directory that stands for one, or a user's configuration directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Place {
    /// The value of `--root`.
    root: Option<PathBuf>,
    /// Such as `/etc/holdfast`.
    base: PathBuf,
    /// The directory of the profile, below `base`.
    profile: &'static str,
}

impl Place {
    /// This machine, as the package sets it up.
    pub fn system() -> Self {
        Self { root: None, base: "/etc/holdfast".into(), profile: ADMIN }
    }

    /// The same paths below a directory.
    pub fn below(root: &Path) -> Result<Self> {
        let root = std::path::absolute(root).context("Cannot use an empty path as a directory.")?;
        Ok(Self { base: root.join("etc/holdfast"), root: Some(root), profile: ADMIN })
    }

    /// The user's own configuration directory.
    pub fn personal() -> Option<Self> {
        let variable =
            |name| std::env::var_os(name).map(PathBuf::from).filter(|it| it.is_absolute());
        let home = || variable("HOME").map(|home| home.join(".config"));
        Some(Self {
            root: None,
            base: variable("XDG_CONFIG_HOME").or_else(home)?.join("holdfast"),
            profile: ADMIN,
        })
    }

    /// Where a machine with or without a node is set up.
    pub fn choose(root: Option<&Path>, is_node: bool) -> Result<Self> {
        // Whoever types --cluster for --root must not set up the real machine.
        if let Some((option, _)) = Invocation::current().target.first() {
            return Err(Failure::new(Exit::Usage, format!("--{option} does not apply here."))
                .next("omit it; to put the files below a directory, use --root DIR"));
        }
        match root {
            Some(root) => Self::below(root),
            None if is_node => Ok(Self::system()),
            None => Self::personal().ok_or_else(|| {
                Failure::new(Exit::Failed, "Cannot save a profile, because HOME is not set.")
                    .next("set HOME, or add --root DIR")
            }),
        }
    }

    /// Whether a directory stands for the machine.
    pub fn has_root(&self) -> bool {
        self.root.is_some()
    }

    /// A path of the machine, given without its first slash.
    pub fn path(&self, relative: &str) -> PathBuf {
        self.root.as_deref().unwrap_or(Path::new("/")).join(relative)
    }

    /// A path in the configuration directory.
    pub fn config(&self, relative: &str) -> PathBuf {
        self.base.join(relative)
    }

    /// The node's data directory.
    pub fn data(&self) -> PathBuf {
        self.path("var/lib/holdfast")
    }

    /// The directory of the saved profile.
    pub fn profile(&self) -> PathBuf {
        self.config(self.profile)
    }

    /// The same place, with the profile of its backup agent.
    pub fn of_agent(&self) -> Self {
        Self { profile: "backup", ..self.clone() }
    }

    /// The record of the last join of this kind that finished. An agent and a console have their own.
    pub fn receipt(&self, kind: Kind) -> PathBuf {
        self.state(match kind {
            Kind::Backup => "joined-backup.state",
            Kind::Console => "joined-console.state",
            _ => "joined.state",
        })
    }

    /// The directory of the CAs' keys.
    pub fn authorities(&self) -> PathBuf {
        self.config("admin/ca")
    }

    /// A file that records the progress of an enrolment.
    pub fn state(&self, name: &str) -> PathBuf {
        self.config("enrolment").join(name)
    }

    /// Exists from the join of a new server until it filters mail like the others.
    pub fn awaited_filters(&self) -> PathBuf {
        self.state("awaited-filters")
    }

    /// A command line that uses the profile in this place.
    pub fn command(&self, words: &str) -> String {
        let option = |root: &PathBuf| format!(" --cluster {}", quoted(&root.to_string_lossy()));
        format!("dagctl {words}{}", self.root.as_ref().map(option).unwrap_or_default())
    }

    /// Waits for the right to reconfigure this machine's services, which lasts until the file is closed. A service that
    /// another process is starting would miss the reload.
    pub async fn lock_services(&self) -> Result<File> {
        let end = Instant::now() + Duration::from_secs(150);
        loop {
            match self.lock("services", "`dagctl join` or round of `dagctl upkeep`") {
                Err(failure)
                    if failure.reason == Some(Refusal::Busy.code()) && Instant::now() < end =>
                {
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                result => return result,
            }
        }
    }

    /// Excludes other processes in the same role until the file is closed.
    pub fn lock(&self, role: &str, commands: &str) -> Result<File> {
        if !self.base.exists() {
            create_directory(&self.base, Access::mode(0o755))?;
        }
        create_directory(&self.config("enrolment"), Access::mode(0o700))?;
        let path = self.state(&format!("{role}.lock"));
        let file =
            File::create(&path).with_context(|| format!("Cannot open {}.", path.display()))?;
        match file.try_lock() {
            Ok(()) => Ok(file),
            Err(TryLockError::Error(error)) => Err(error.into()),
            Err(TryLockError::WouldBlock) => Err(refused(
                Refusal::Busy,
                format!("Another {commands} is running on this machine."),
            )
            .next("wait until it has finished, or stop it")),
        }
    }
}

/// Creates a directory with its parents, or corrects its access.
pub fn create_directory(path: &Path, access: Access) -> Result {
    let create = || {
        fs::create_dir_all(path)?;
        chown(path, access.user, access.group)?;
        fs::set_permissions(path, Permissions::from_mode(access.mode))?;
        sync_parent(path)
    };
    Ok(create().with_context(|| format!("Cannot create {}.", path.display()))?)
}

/// Replaces a file atomically and durably. Others can read it only once it has its owner.
pub fn write(path: &Path, content: &[u8], access: Access) -> Result {
    Ok(files::replace(path, content, access)
        .with_context(|| format!("Cannot write {}.", path.display()))?)
}

/// Replaces the content of a file, which keeps its owner and its mode.
pub fn rewrite(path: &Path, content: &[u8]) -> Result {
    let found = fs::canonicalize(path).and_then(|path| Ok((path.metadata()?, path)));
    let (old, path) = found.with_context(|| format!("Cannot read {}.", path.display()))?;
    write(
        &path,
        content,
        Access { mode: old.mode() & 0o777, user: Some(old.uid()), group: Some(old.gid()) },
    )
}

/// The content of a file, if it exists.
pub fn read(path: &Path) -> Result<Option<Vec<u8>>> {
    Ok(if_exists(fs::read(path)).with_context(|| format!("Cannot read {}.", path.display()))?)
}

/// Stores a state, followed by its checksum, for its owner alone.
pub fn store(path: &Path, state: &impl prost::Message) -> Result {
    let mut bytes = state.encode_to_vec();
    bytes.extend(*blake3::hash(&bytes).as_bytes());
    write(path, &bytes, Access::mode(0o600))
}

/// Reads what [`store`] has written, if the file exists.
pub fn load<T: prost::Message + Default>(path: &Path) -> Result<Option<T>> {
    let Some(bytes) = read(path)? else { return Ok(None) };
    let intact = bytes.split_last_chunk::<32>().filter(|(body, sum)| blake3::hash(body) == **sum);
    intact.and_then(|(body, _)| T::decode(body).ok()).map(Some).ok_or_else(|| {
        Failure::new(Exit::Failed, format!("{} is corrupt.", path.display()))
            .next("restore the file from a backup, or move it away and use a new token")
    })
}

/// Removes a state, if it exists.
pub fn forget(path: &Path) -> Result {
    let removed = if_exists(fs::remove_file(path).and_then(|()| sync_parent(path)));
    Ok(removed.map(drop).with_context(|| format!("Cannot remove {}.", path.display()))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_truncated_state_is_never_taken_for_an_empty_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("state");
        assert_eq!(load::<String>(&path), Ok(None));
        store(&path, &"n1".to_owned()).unwrap();
        assert_eq!(load(&path), Ok(Some("n1".to_owned())));
        let whole = fs::read(&path).unwrap();
        for length in 0..whole.len() {
            fs::write(&path, &whole[..length]).unwrap();
            assert!(load::<String>(&path).is_err(), "{length}");
        }
    }
}
