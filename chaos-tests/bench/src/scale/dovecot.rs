//! A private Dovecot 2.3 that stores mail in mdbox with zstd, without syncing it.

use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use tempfile::TempDir;

use crate::compare::on_path;
use crate::disk;
use crate::front_client::{PASSWORD, free_addresses};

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
    server: cluster::dovecot::Dovecot,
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
        let (user, group) = cluster::dovecot::owner()?;
        std::os::unix::fs::chown(store, Some(user), Some(group))?;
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
        let settings = settings(lmtp.port()) + &logins(folder.path())?;
        let server =
            cluster::dovecot::Dovecot::with_settings(program, folder.path(), imap, &settings)
                .await?;
        Ok(Self { server, lmtp, imap, folder })
    }

    /// The disk space of its mail and indexes.
    pub fn stored_bytes(&self) -> anyhow::Result<u64> {
        disk::settle(self.folder.path())?;
        Ok(disk::allocated(&self.folder.path().join("home"), &[])?)
    }

    /// Adds to the full-text index whatever it lacks of a user's INBOX.
    pub fn index(&self, user: &str) -> anyhow::Result<()> {
        self.server.doveadm(&["index", "-u", user, "INBOX"]).map(drop)
    }

    /// Empties its auth cache, and returns the number of entries that it had.
    pub fn flush_auth_cache(&self) -> anyhow::Result<usize> {
        let text = self.server.doveadm(&["auth", "cache", "flush"])?;
        let count = text.split(' ').next().and_then(|count| count.parse().ok());
        count.with_context(|| format!("doveadm: {text}"))
    }

    /// The number of users who have a home directory.
    pub fn users(&self) -> anyhow::Result<usize> {
        Ok(fs::read_dir(self.folder.path().join("home"))?.count())
    }

    /// Runs `doveadm` against it.
    pub fn doveadm(&self, words: &[&str]) -> anyhow::Result<String> {
        self.server.doveadm(words)
    }

    /// The ID of its master process.
    pub fn pid(&self) -> i32 {
        self.server.pid()
    }

    /// Its warnings and errors, to explain a failure.
    pub fn log(&self) -> String {
        self.server.log()
    }
}

/// The settings with which it accepts any user.
pub fn any_user() -> String {
    format!("passdb {{\n  driver = static\n  args = password={PASSWORD}\n}}\n")
}

fn settings(lmtp: u16) -> String {
    format!(
        "info_log_path = /dev/null
protocols = imap lmtp
mail_location = mdbox:~/mdbox
mail_fsync = never
mail_plugins = zlib
plugin {{
  zlib_save = zstd
}}
service lmtp {{
  inet_listener lmtp {{
    port = {lmtp}
  }}
}}
"
    )
}
