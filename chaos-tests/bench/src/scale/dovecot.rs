//! A private Dovecot 2.3 that stores mail in mdbox with zstd, without syncing it.

use std::fs::{self, File};
use std::net::{IpAddr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;
use testkit::Lifetime;

use crate::compare::on_path;
use crate::disk;
use crate::front_client::{PASSWORD, free_addresses, wait_listening};

/// Dovecot does not store mail as root.
const UNPRIVILEGED: &str = "nobody";

/// The settings that the README of fts-xapian recommends. Searches never fall back to a scan.
const XAPIAN: &str = "mail_plugins = zlib fts fts_xapian
plugin {
  fts = xapian
  fts_xapian = partial=3 full=20
  fts_enforced = yes
}
";

/// The server. It ends with this value.
pub struct Dovecot {
    process: Child,
    /// Its LMTP address.
    pub lmtp: SocketAddr,
    /// Its IMAP address.
    pub imap: SocketAddr,
    folder: TempDir,
}

/// The server program, if it is installed.
pub fn find() -> Option<PathBuf> {
    on_path("dovecot").or_else(|| Path::new("/usr/sbin/dovecot").canonicalize().ok())
}

impl Dovecot {
    /// Starts it on a loopback address that belongs to the caller. It accepts any user.
    pub async fn start(program: &Path, parent: &Path, host: IpAddr) -> anyhow::Result<Self> {
        Self::with_logins(program, parent, host, |_| Ok(any_user())).await
    }

    /// The same with the mail in `store`, which outlives the server, and optionally with fts-xapian.
    pub async fn on_store(
        program: &Path,
        parent: &Path,
        host: IpAddr,
        store: &Path,
        xapian: bool,
    ) -> anyhow::Result<Self> {
        fs::create_dir_all(store)?;
        std::os::unix::fs::chown(store, Some(id("-u")?.parse()?), Some(id("-g")?.parse()?))?;
        let (store, search) = (store.display(), if xapian { XAPIAN } else { "" });
        let more =
            format!("mail_location = mdbox:{store}/%n/mdbox\ndefault_vsz_limit = 0\n{search}");
        Self::with_logins(program, parent, host, |_| Ok(any_user() + &more)).await
    }

    /// The same with other settings for logins. `logins` returns them, and may create files in the server's directory.
    pub async fn with_logins(
        program: &Path,
        parent: &Path,
        host: IpAddr,
        logins: impl FnOnce(&Path) -> anyhow::Result<String>,
    ) -> anyhow::Result<Self> {
        let folder = tempfile::Builder::new().prefix("dovecot-").tempdir_in(parent)?;
        let [lmtp, imap] = free_addresses(host)?;
        let file = folder.path().join("conf");
        fs::write(&file, settings(folder.path(), lmtp, imap)? + &logins(folder.path())?)?;
        let (uid, gid) = (id("-u")?.parse()?, id("-g")?.parse()?);
        std::os::unix::fs::chown(folder.path(), Some(uid), Some(gid))?;
        let log = File::options().create(true).append(true).open(folder.path().join("log"))?;
        std::os::unix::fs::fchown(&log, Some(uid), Some(gid))?;
        let mut command = Command::new(program);
        command.args(["-F", "-c"]).arg(file).current_dir("/").uid(uid).gid(gid);
        command.stdout(log.try_clone()?).stderr(log);
        let process = testkit::process::start(command, Lifetime::WithParent)?;
        let dovecot = Self { process, lmtp, imap, folder };
        wait_listening(lmtp).await.with_context(|| dovecot.log())?;
        Ok(dovecot)
    }

    /// The disk space of its mail and indexes.
    pub fn stored_bytes(&self) -> anyhow::Result<u64> {
        disk::settle(self.folder.path())?;
        Ok(disk::allocated(&self.folder.path().join("home"), &[])?)
    }

    /// Adds to the full-text index whatever it lacks of a user's INBOX.
    pub fn index(&self, user: &str) -> anyhow::Result<()> {
        self.doveadm(&["index", "-u", user, "INBOX"]).map(drop)
    }

    fn doveadm(&self, words: &[&str]) -> anyhow::Result<String> {
        let mut command = Command::new("doveadm");
        command.arg("-c").arg(self.folder.path().join("conf")).args(words);
        let output = command.output().context("doveadm")?;
        ensure!(output.status.success(), "doveadm: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Empties its auth cache, and returns the number of entries that it had.
    pub fn flush_auth_cache(&self) -> anyhow::Result<usize> {
        let text = self.doveadm(&["auth", "cache", "flush"])?;
        let count = text.split(' ').next().and_then(|count| count.parse().ok());
        count.with_context(|| format!("doveadm: {text}"))
    }

    /// Its warnings and errors, to explain a failure.
    pub fn log(&self) -> String {
        let log = fs::read_to_string(self.folder.path().join("log")).unwrap_or_default();
        format!(
            "Dovecot failed (under root it runs as `{UNPRIVILEGED}`, who must be able to reach --folder): {log}"
        )
    }
}

impl Drop for Dovecot {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
    }
}

fn any_user() -> String {
    format!("passdb {{\n  driver = static\n  args = password={PASSWORD}\n}}\n")
}

/// Asks `id` about the user that Dovecot runs as.
fn id(option: &str) -> anyhow::Result<String> {
    let user = rustix::process::geteuid().is_root().then_some(UNPRIVILEGED);
    let output = Command::new("id").arg(option).args(user).output()?;
    ensure!(output.status.success(), "id: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

fn settings(folder: &Path, lmtp: SocketAddr, imap: SocketAddr) -> anyhow::Result<String> {
    let (user, group, folder) = (id("-un")?, id("-gn")?, folder.display());
    let (host, lmtp, imap) = (lmtp.ip(), lmtp.port(), imap.port());
    Ok(format!(
        "base_dir = {folder}/run
state_dir = {folder}/state
log_path = {folder}/log
info_log_path = /dev/null
protocols = imap lmtp
listen = {host}
ssl = no
disable_plaintext_auth = no
mail_location = mdbox:~/mdbox
mail_fsync = never
mail_plugins = zlib
plugin {{
  zlib_save = zstd
}}
userdb {{
  driver = static
  args = uid={user} gid={group} home={folder}/home/%n allow_all_users=yes
}}
first_valid_uid = 1
default_internal_user = {user}
default_internal_group = {group}
default_login_user = {user}
service anvil {{
  chroot =
}}
service lmtp {{
  inet_listener lmtp {{
    port = {lmtp}
  }}
}}
service imap-login {{
  chroot =
  inet_listener imap {{
    port = {imap}
  }}
  inet_listener imaps {{
    port = 0
  }}
}}
"
    ))
}
