//! A private Dovecot 2.3 on loopback, as a source of mail and as a peer in benchmarks. Debian's package is
//! `dovecot-imapd`.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use local_cluster::Lifetime;
use rustix::process::{Pid, Signal, kill_process};

use crate::wait;

/// The password of every account.
pub const PASSWORD: &str = "secret";
/// May log in for all others.
pub const MASTER: &str = "root";

/// Dovecot does not handle mail as root.
const UNPRIVILEGED: &str = "mail";

/// The server; it ends with this value.
#[derive(Debug)]
pub struct Dovecot {
    folder: PathBuf,
    process: Child,
    /// The port of IMAP without TLS.
    pub port: u16,
}

/// Asks `id` about the user that Dovecot runs as.
fn id(option: &str) -> anyhow::Result<String> {
    let user = rustix::process::geteuid().is_root().then_some(UNPRIVILEGED);
    let output = Command::new("id").arg(option).args(user).output()?;
    ensure!(output.status.success(), "id: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8(output.stdout)?.trim().to_owned())
}

/// The IDs of the user and the group that Dovecot runs as.
pub fn owner() -> anyhow::Result<(u32, u32)> {
    Ok((id("-u")?.parse()?, id("-g")?.parse()?))
}

fn command(program: impl AsRef<Path>, folder: &Path) -> anyhow::Result<Command> {
    let (mut command, (user, group)) = (Command::new(program.as_ref()), owner()?);
    command.arg("-c").arg(folder.join("conf")).current_dir("/").uid(user).gid(group);
    Ok(command)
}

fn common_settings(folder: &Path, imap: SocketAddr) -> anyhow::Result<String> {
    let (user, group, folder) = (id("-un")?, id("-gn")?, folder.display());
    let (host, port) = (imap.ip(), imap.port());
    Ok(format!(
        "base_dir = {folder}/run
state_dir = {folder}/state
log_path = {folder}/log
protocols = imap
listen = {host}
ssl = no
disable_plaintext_auth = no
userdb {{
  driver = static
  args = uid={user} gid={group} home={folder}/home/%u allow_all_users=yes
}}
first_valid_uid = 1
default_internal_user = {user}
default_internal_group = {group}
default_login_user = {user}
service anvil {{
  chroot =
}}
service imap-login {{
  chroot =
  inet_listener imap {{
    port = {port}
  }}
  inet_listener imaps {{
    port = 0
  }}
}}
"
    ))
}

impl Dovecot {
    /// Starts it on 127.0.0.1 with these accounts. Their mail lies in `home/ACCOUNT/Maildir` of the folder.
    pub async fn start(folder: &Path, accounts: &[&str]) -> anyhow::Result<Self> {
        let imap = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let users: Vec<String> = accounts.iter().map(|it| format!("{it}:{PASSWORD}\n")).collect();
        fs::create_dir_all(folder.join("home"))?;
        fs::write(folder.join("users"), users.concat())?;
        fs::write(folder.join("masters"), format!("{MASTER}:{PASSWORD}\n"))?;
        let path = folder.display();
        let settings = format!(
            "mail_location = maildir:~/Maildir
passdb {{
  driver = passwd-file
  master = yes
  args = scheme=PLAIN {path}/masters
}}
passdb {{
  driver = passwd-file
  args = scheme=PLAIN {path}/users
}}
"
        );
        Self::with_settings(Path::new("dovecot"), folder, imap, &settings).await
    }

    /// Starts `program` in a folder, which becomes its own. The settings must name a passdb and the mail location.
    pub async fn with_settings(
        program: &Path,
        folder: &Path,
        imap: SocketAddr,
        settings: &str,
    ) -> anyhow::Result<Self> {
        fs::write(folder.join("conf"), common_settings(folder, imap)? + settings)?;
        let log = File::options().create(true).append(true).open(folder.join("log"))?;
        fs::set_permissions(folder, fs::Permissions::from_mode(0o755))?;
        let (user, group) = owner()?;
        let owned =
            Command::new("chown").args(["-R", &format!("{user}:{group}")]).arg(folder).status()?;
        ensure!(owned.success(), "cannot give {} to Dovecot's user", folder.display());
        let mut command = command(program, folder)?;
        command.arg("-F").stdout(log.try_clone()?).stderr(log);
        let process = local_cluster::process::start(command, Lifetime::WithParent)?;
        let dovecot = Self { folder: folder.to_owned(), process, port: imap.port() };
        let listens = async || wait::expect(TcpStream::connect(imap).is_ok(), || dovecot.log());
        wait::until_async(Duration::from_secs(30), listens).await?;
        Ok(dovecot)
    }

    /// The ID of its master process.
    pub fn pid(&self) -> i32 {
        self.process.id() as i32
    }

    /// Its log, to explain a failure.
    pub fn log(&self) -> String {
        let log = fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        let folder = self.folder.display();
        format!(
            "Dovecot failed (under root it runs as `{UNPRIVILEGED}`, who must be able to reach {folder}): {log}"
        )
    }

    /// Changes an account, or tells of it: `doveadm COMMAND -u ACCOUNT ...`.
    pub fn doveadm(&self, words: &[&str]) -> anyhow::Result<String> {
        let output = command("doveadm", &self.folder)?.args(words).output().context("doveadm")?;
        let errors = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "doveadm {words:?}: {errors}");
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Stores a mail.
    pub fn save(&self, account: &str, folder: &str, mail: &str) -> anyhow::Result<()> {
        let file = self.folder.join("mail");
        fs::write(&file, mail)?;
        let file = file.to_str().context("a path in UTF-8")?;
        self.doveadm(&["save", "-u", account, "-m", folder, file])?;
        Ok(())
    }
}

impl Drop for Dovecot {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.process), Signal::TERM);
        let _ = self.process.wait();
    }
}
