//! Dovecot's passwd file: `user:{SCHEME}password:uid:gid:gecos:home:shell:extra fields`. A change counts from the
//! next login on.

use std::collections::HashMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::SystemTime;

use anyhow::{Context as _, ensure};
use tokio::sync::Semaphore;

use super::password::Password;
use crate::settings::{Networks, read_text};

/// Argon2 takes 64 MiB for each.
static HASHING: Semaphore = Semaphore::const_new(4);
/// SHA-crypt takes the square of a password's length.
const PASSWORD_BYTES_MAX: usize = 1_024;

pub struct PasswdFile {
    path: PathBuf,
    content: Mutex<Content>,
}

#[derive(Default)]
struct Content {
    version: Option<(SystemTime, u64)>,
    users: HashMap<String, Entry>,
    allows_scram: bool,
    problems: Vec<String>,
}

#[derive(Clone)]
pub struct Entry {
    pub password: Password,
    pub delivers: bool,
    networks: Option<Networks>,
}

impl PasswdFile {
    pub fn open(path: &Path) -> anyhow::Result<Arc<Self>> {
        let content = read(path).with_context(|| path.display().to_string())?;
        ensure!(
            content.problems.is_empty() || !content.users.is_empty(),
            "{}: {}",
            path.display(),
            content.problems[0]
        );
        Ok(Arc::new(Self { path: path.into(), content: content.into() }))
    }

    /// Reads it again where it has changed.
    pub fn refresh(&self) {
        if version(&self.path) != self.lock().version {
            match read(&self.path) {
                Ok(content) => *self.lock() = content,
                Err(error) => {
                    tracing::error!(
                        file = %self.path.display(),
                        %error,
                        "cannot reload the password file; keeping the previous users"
                    )
                }
            }
        }
    }

    pub fn allows_scram(&self) -> bool {
        self.lock().allows_scram
    }

    /// A user who may log in from there. May wait for the disk.
    pub fn entry(&self, user: &str, peer: IpAddr) -> Option<Entry> {
        self.refresh();
        self.lock()
            .users
            .get(&user.to_lowercase())
            .filter(|it| it.networks.as_ref().is_none_or(|it| it.contains(peer)))
            .cloned()
    }

    pub async fn verify(
        self: &Arc<Self>,
        user: &str,
        password: &[u8],
        peer: IpAddr,
    ) -> Option<Entry> {
        let (file, user, password) = (self.clone(), user.to_owned(), password.to_vec());
        let _turn = HASHING.acquire().await;
        let check = move || {
            file.entry(&user, peer)
                .filter(|it| password.len() <= PASSWORD_BYTES_MAX && it.password.matches(&password))
        };
        tokio::task::spawn_blocking(check).await.ok()?
    }

    fn lock(&self) -> MutexGuard<'_, Content> {
        self.content.lock().expect("no panic while held")
    }
}

fn version(path: &Path) -> Option<(SystemTime, u64)> {
    let facts = path.metadata().ok()?;
    Some((facts.modified().ok()?, facts.len()))
}

fn read(path: &Path) -> anyhow::Result<Content> {
    let mut content = Content { version: version(path), ..Content::default() };
    for (line, number) in read_text(path)?
        .lines()
        .map(str::trim)
        .zip(1..)
        .filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
    {
        match parse(line) {
            Ok((user, entry)) => drop(content.users.entry(user).or_insert(entry)),
            Err(problem) => {
                tracing::warn!(file = %path.display(), line = number, problem, "a user cannot log in");
                content.problems.push(format!("line {number}: {problem}"));
            }
        }
    }
    content.allows_scram = content
        .users
        .values()
        .all(|it| matches!(it.password, Password::Plain(_) | Password::Scram(_)));
    Ok(content)
}

fn parse(line: &str) -> Result<(String, Entry), String> {
    let fields: Vec<&str> = line.splitn(8, ':').collect();
    let password = fields.get(1).and_then(|it| Password::parse(it));
    let password = password.ok_or(
        "the password hash has no supported scheme; create one with `openssl passwd -6` or \
         `doveadm pw`",
    )?;
    let mut entry = Entry { password, delivers: false, networks: None };
    for extra in fields.get(7).into_iter().flat_map(|it| it.split_whitespace()) {
        match extra.split_once('=').unwrap_or((extra, "")) {
            ("delivers", "") => entry.delivers = true,
            ("nologin" | "fail", _) => entry.networks = Some(Networks::default()),
            ("allow_nets", list) if entry.networks.is_none() => {
                entry.networks =
                    Some(list.split(',').map(str::to_owned).collect::<Vec<_>>().try_into()?)
            }
            _ => {}
        }
    }
    Ok((fields[0].to_lowercase(), entry))
}
