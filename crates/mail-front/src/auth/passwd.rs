//! A passwd file on disk. Every use sees its current content.

use std::fs::{self, Metadata};
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, bail};
use credentials::PASSWORD_BYTES_MAX;

use super::hashing;
use super::rules::Rules;
use super::sasl::Denied;
use super::users::{Entry, Users};

/// Two writes within one tick of the file system's clock can leave the same timestamps.
const SETTLING: Duration = Duration::from_secs(1);
const LOGGED_PROBLEMS_MAX: usize = 100;

pub struct PasswdFile {
    path: PathBuf,
    pub rules: Rules,
    loaded: Mutex<Loaded>,
}

#[derive(Default)]
struct Loaded {
    /// `None` if the next use must read the file.
    version: Option<Version>,
    digest: Option<blake3::Hash>,
    users: Arc<Users>,
    has_failed: bool,
}

/// The inode, the size and the time of the last change, which `cp -p` and `rsync` cannot preserve.
type Version = (u64, u64, i64, i64);

impl PasswdFile {
    pub fn open(path: &Path, rules: Rules) -> anyhow::Result<Arc<Self>> {
        let file = Self { path: path.into(), rules, loaded: Mutex::default() };
        let users = file.load(&mut file.lock()).with_context(|| path.display().to_string())?;
        if !users.has_usable_line() && !users.problems.is_empty() {
            bail!(file.problems().join("\n"));
        }
        Ok(Arc::new(file))
    }

    /// The current users; may wait for the disk. While the file cannot be read there are none, because it may have
    /// been changed to lock somebody out.
    pub fn users(&self) -> Result<Arc<Users>, Denied> {
        let mut loaded = self.lock();
        let users = self.load(&mut loaded);
        let had_failed = std::mem::replace(&mut loaded.has_failed, users.is_err());
        users.map_err(|error| {
            let file = self.path.display();
            if !had_failed {
                tracing::error!(%file, %error, "cannot read the password file; its users are locked out");
            }
            Denied::Unavailable(format!("{file}: {error}"))
        })
    }

    fn load(&self, loaded: &mut Loaded) -> anyhow::Result<Arc<Users>> {
        let metadata = self.path.metadata()?;
        let version = (metadata.ino(), metadata.len(), metadata.ctime(), metadata.ctime_nsec());
        if loaded.version != Some(version) {
            let is_settled = is_settled(&metadata);
            let bytes = fs::read(&self.path)?;
            let digest = Some(blake3::hash(&bytes));
            if loaded.digest != digest {
                loaded.users = Users::parse(&bytes, &self.rules)?.into();
                loaded.digest = digest;
                self.report(&loaded.users, &metadata);
            }
            loaded.version = is_settled.then_some(version);
        }
        Ok(loaded.users.clone())
    }

    fn report(&self, users: &Users, metadata: &Metadata) {
        let file = self.path.display();
        for problem in users.problems.iter().take(LOGGED_PROBLEMS_MAX) {
            let (line, problem) = (problem.line, &problem.text);
            tracing::warn!(%file, line, problem, "nobody can log in with this line");
        }
        for (field, line) in users.ignored_fields.iter().take(LOGGED_PROBLEMS_MAX) {
            tracing::warn!(%file, line, field, "this field has no effect, here or in later lines");
        }
        if metadata.mode() & 0o006 != 0 {
            tracing::warn!(%file, "all local users can access the password file; set its mode to 0640");
        }
    }

    /// The unusable and duplicate lines when the file was last read.
    pub fn problems(&self) -> Vec<String> {
        let file = self.path.display();
        let problems = &self.lock().users.problems;
        problems.iter().map(|it| format!("{file}: line {}: {}", it.line, it.text)).collect()
    }

    pub fn allows_scram(&self) -> bool {
        self.lock().users.allows_scram
    }

    /// The entry of a user whose password this is, and who may log in from this address.
    pub async fn verify(
        self: &Arc<Self>,
        user: &str,
        password: &[u8],
        peer: IpAddr,
    ) -> Result<Entry, Denied> {
        let file = self.clone();
        let user = user.to_owned();
        let password = password.to_vec();
        let check = move || {
            let users = file.users()?;
            let entry = users.entry(&file.rules.key(&user), peer);
            let is_right = |it: &&Entry| {
                password.len() <= PASSWORD_BYTES_MAX && it.password.matches(&password)
            };
            entry.filter(is_right).cloned().ok_or(Denied::Wrong(user))
        };
        hashing::run(check).await?
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Loaded> {
        self.loaded.lock().unwrap_or_else(std::sync::PoisonError::into_inner)
    }
}

fn is_settled(metadata: &Metadata) -> bool {
    let changed = Duration::new(metadata.ctime().max(0) as u64, metadata.ctime_nsec() as u32);
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    now.abs_diff(changed) > SETTLING
}
