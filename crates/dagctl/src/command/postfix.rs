//! `dagctl postfix`: connects this machine's Postfix to its gateway.

mod setup;

use std::collections::BTreeSet;
use std::fs;
use std::io::{ErrorKind, Read as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use serde::Serialize;

use self::setup::{Plan, Setup, shell};
use crate::enrol::place::Place;
use crate::enrol::services::Service;
use crate::enrol::settings::SettingsFile;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, warn};
use crate::upkeep::{alerts, filters, holdings, spool};

const FRONT_TOML: &str = "/etc/holdfast/front.toml";
/// Is appended to the names of the copies of `main.cf` and `master.cf`.
const BACKUP_SUFFIX: &str = ".before-holdfast";
/// For each program that is run.
const TIME_LIMIT: &str = "120s";
/// For a program that systemd has restarted.
const START: Duration = Duration::from_secs(20);
const SUBMISSION: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 587);
const NOT_CONFIGURED: &str = "Cannot configure Postfix.";
const NO_UPKEEP: &str = "Queued mail is on one disk, and From is not checked, until the service holdfast-upkeep runs and reaches the nodes. See docs/mail-queue.md.";
const NO_FILTERS: &str =
    "This server is new, so it defers mail until it has the other servers' filters.";
const SPOOL_SILENT: &str = "The gateway has not reached the directory and the spool yet, so Postfix defers mail. See `dagctl status`.";

/// What can be done.
#[derive(Debug, clap::Subcommand)]
pub enum Postfix {
    /// Print the commands that connect Postfix to the gateway
    Show {
        /// The gateway's configuration file [default: /etc/holdfast/front.toml, or the paths of
        /// `dagctl init` if there is no such file]
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
    },
    /// Connect this machine's Postfix to its gateway, and restart both
    ///
    /// Checks the gateway's configuration, adds the settings that `dagctl postfix show` prints to
    /// Postfix's own, and verifies that both run. Run it as root. The first run keeps copies of
    /// main.cf and master.cf whose names end in .before-holdfast.
    Apply {
        /// The gateway's configuration file
        #[arg(long, value_name = "FILE", default_value = FRONT_TOML)]
        from: PathBuf,
        /// Also replace existing lookup tables, restrictions, certificates and submission services
        #[arg(long)]
        replace: bool,
        /// Let mail to the domain of this outside address, and to local users such as root, leave
        /// while the cluster is down. The other servers follow automatically. Can be repeated
        #[arg(long, value_name = "ADDRESS")]
        alerts_to: Vec<String>,
        /// Let a new server accept mail with the filters that it has now, instead of waiting for
        /// those of the other servers
        #[arg(long)]
        own_filters: bool,
    },
}

#[derive(Debug, Serialize)]
struct Shown {
    commands: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Applied {
    /// The earlier values, as `NAME = VALUE`.
    replaced: Vec<String>,
    /// False without systemd.
    restarted: bool,
    /// Postfix accepts a message only after the spool has it.
    uses_spool: bool,
    /// Settings that stay, and that may keep ours from having their effect.
    warnings: Vec<&'static str>,
}

/// Executes the command.
pub async fn run(command: Postfix, form: Form) -> Result {
    match command {
        Postfix::Show { from } => {
            let from = from.or_else(|| Some(PathBuf::from(FRONT_TOML)).filter(|it| it.exists()));
            let setup = from.map_or_else(|| Ok(Setup::packaged()), |file| Setup::read(&file))?;
            form.print(&Shown { commands: lines(&setup) }, |it| it.commands.join("\n"))
        }
        Postfix::Apply { from, replace, alerts_to, own_filters } => {
            let place = Place::system();
            // The upkeep service must not restart the gateway or edit Postfix meanwhile.
            let services = match place.state("upkeep.lock").exists() {
                true => Some(place.lock_services().await?),
                false => None,
            };
            let mut applied = apply(&from, replace, &alerts_to).await?;
            if own_filters {
                filters::release(&place).await?;
                applied.warnings.retain(|it| *it != NO_FILTERS);
            }
            drop(services);
            if applied.uses_spool && !awaits_spool(&Setup::read(&from)?).await {
                applied.warnings.push(SPOOL_SILENT);
            }
            form.print(&applied, Applied::describe)?;
            filters::report(&place).await
        }
    }
}

/// The commands for a gateway that `dagctl init` or `dagctl join` has configured, for a root shell.
pub fn commands() -> String {
    lines(&Setup::packaged()).join("\n")
}

/// Does what `dagctl postfix apply` does, and reports on standard error.
pub async fn apply_packaged() -> Result {
    warn(&apply(Path::new(FRONT_TOML), false, &[]).await?.describe());
    Ok(())
}

fn lines(setup: &Setup) -> Vec<String> {
    setup.plan("", "").commands.iter().chain(&setup::restarts()).map(|words| shell(words)).collect()
}

async fn apply(front_toml: &Path, replace: bool, alerts_to: &[String]) -> Result<Applied> {
    let setup = Setup::read(front_toml)?;
    let directory = PathBuf::from(execute(&["postconf", "-h", "config_directory"])?.trim());
    check_gateway(front_toml)?;
    let Plan { commands, changes } =
        setup.plan(&execute(&["postconf", "-n"])?, &execute(&["postconf", "-M"])?);
    if !replace && changes.iter().any(|it| it.is_conflict) {
        let what = "Postfix already has settings that would be replaced. Nothing was changed.";
        let conflicts = changes.iter().filter(|it| it.is_conflict);
        let failure = conflicts.fold(Failure::new(Exit::Refused, what), |all, it| all.why(&it.old));
        let failure =
            failure.why("To merge them yourself, use the output of `dagctl postfix show`.");
        let check = Some("postfix-settings".into());
        return Err(Failure { check, ..failure.next("dagctl postfix apply --replace") });
    }
    if !alerts_to.is_empty() {
        exempt(front_toml, &setup, alerts_to).await?;
    }
    for name in ["main.cf", "master.cf"] {
        keep_copy(&directory, name)?;
    }
    filters::hold(&Place::system()).await?;
    for command in commands {
        execute(&command)?;
    }
    let restarted = Path::new("/run/systemd/system").exists();
    let uses_spool = restarted && protect().await?;
    if restarted {
        setup::restarts().iter().try_for_each(|command| execute(command).map(drop))?;
        verify(&setup)?;
    }
    let mut warnings =
        setup::warnings(&execute(&["postconf", "-n"])?, &execute(&["postconf", "-M"])?);
    warnings.extend((!uses_spool).then_some(NO_UPKEEP));
    warnings.extend(Place::system().awaited_filters().exists().then_some(NO_FILTERS));
    let replaced = changes.into_iter().map(|it| it.old).collect();
    Ok(Applied { replaced, restarted, uses_spool, warnings })
}

/// Does before Postfix's restart what the upkeep service would do a moment later. Without that service, nothing would
/// ever remove a shadow.
async fn protect() -> Result<bool> {
    let place = Place::system();
    let has_upkeep = holdings::identity(&place)?.is_some()
        && execute(&["systemctl", "is-active", "holdfast-upkeep"]).is_ok();
    match spool::Postfix::find(&place).await?.filter(|_| has_upkeep) {
        Some(postfix) => postfix.protect().await.map(|_| true),
        None => Ok(false),
    }
}

/// The gateway knows no outside domain until it has reached the spool.
async fn awaits_spool(setup: &Setup) -> bool {
    let end = Instant::now() + START;
    while alerts::is_hosted(&setup.lookup_socket(), "outside.invalid").await.is_err() {
        if Instant::now() >= end {
            return false;
        }
        tokio::time::sleep(Duration::from_millis(250)).await;
    }
    true
}

/// Adds the domains of these addresses to `postfix.alert_domains`. The upkeep service passes them to the other servers.
async fn exempt(front_toml: &Path, setup: &Setup, addresses: &[String]) -> Result {
    let refused = Failure::new(Exit::Refused, "Cannot exempt the alerts. Nothing was changed.");
    let mut settings = SettingsFile::read(front_toml)?.ok_or_else(|| refused.clone())?;
    let mut domains = BTreeSet::new();
    for address in addresses {
        let domain = crate::enrol::host_name(address.rsplit('@').next().unwrap_or_default())
            .map_err(|why| refused.clone().why(why))?;
        if alerts::is_hosted(&setup.lookup_socket(), &domain).await? {
            return Err(refused.why(format!(
                "{domain} is hosted here, so nobody could read an alert during an outage"
            )));
        }
        domains.insert(domain);
    }
    alerts::add(&mut settings, &setup.lookup_socket(), domains).await?;
    settings.save()
}

/// A gateway that runs would not survive its restart with a configuration that it cannot load.
fn check_gateway(front_toml: &Path) -> Result {
    let program = Service::Gateway.program().unwrap_or_else(|| Service::Gateway.name().into());
    let (program, file) = (program.to_string_lossy(), front_toml.to_string_lossy());
    execute(&[&*program, "--check", "--only-start", "--config", &*file]).map(drop).map_err(
        |failure| {
            let what =
                "The gateway would not start with its configuration. Nothing was changed.".into();
            Failure { what, ..failure.next("correct the cause, and run the same command again") }
        },
    )
}

/// The restart of the unit `postfix` succeeds even if Postfix itself fails.
fn verify(setup: &Setup) -> Result {
    let socket = setup.lmtp_socket();
    let mut code = [0; 3];
    let greeted = UnixStream::connect(&socket).and_then(|mut stream| {
        stream.set_read_timeout(Some(START))?;
        stream.read_exact(&mut code)
    });
    if greeted.is_err() || code != *b"220" {
        let failure =
            Failure::new(Exit::Failed, "Postfix is configured, but cannot reach the gateway.");
        let cause =
            greeted.map_or_else(|error| error.to_string(), |()| "it sent no greeting".into());
        return Err(failure
            .why(format!("{}: {cause}", socket.display()))
            .next("journalctl -u holdfast-front"));
    }
    let end = Instant::now() + START;
    while execute(&["postfix", "status"]).is_err() {
        if Instant::now() >= end {
            let failure = Failure::new(Exit::Failed, "Postfix is configured, but has not started.");
            return Err(failure.next("postfix check; journalctl -u 'postfix*'"));
        }
        std::thread::sleep(Duration::from_millis(500));
    }
    // It listens even if `smtpd` fails at every start. `inet_interfaces` may leave the loopback address out.
    let Ok(mut smtp) = TcpStream::connect_timeout(&SUBMISSION, START) else { return Ok(()) };
    smtp.set_read_timeout(Some(START)).and_then(|()| smtp.read_exact(&mut code)).map_err(|_| {
        Failure::new(Exit::Failed, "Postfix is configured, but does not respond on port 587.")
            .next("look for `fatal` in its log")
    })
}

fn keep_copy(directory: &Path, name: &str) -> Result {
    let copy = directory.join(format!("{name}{BACKUP_SUFFIX}"));
    if copy.exists() {
        return Ok(());
    }
    fs::copy(directory.join(name), &copy).map(drop).map_err(|error| {
        let failure = Failure::new(Exit::Failed, NOT_CONFIGURED)
            .why(format_args!("Cannot write {}: {error}", copy.display()));
        if error.kind() == ErrorKind::PermissionDenied {
            failure.next("sudo dagctl postfix apply")
        } else {
            failure
        }
    })
}

/// Returns the program's standard output.
fn execute(words: &[impl AsRef<str>]) -> Result<String> {
    /// The exit code of `timeout` if there is no such program.
    const MISSING: i32 = 127;
    let words: Vec<&str> = words.iter().map(AsRef::as_ref).collect();
    let failure = Failure::new(Exit::Failed, NOT_CONFIGURED);
    // `su` without a login shell leaves /usr/sbin out of the path.
    let path = std::env::var("PATH").unwrap_or_else(|_| "/usr/bin".into()) + ":/usr/sbin";
    let mut command = Command::new("timeout");
    command.arg(TIME_LIMIT).args(&words).env("PATH", path).stdin(Stdio::null());
    let output = command.output().map_err(|error| failure.clone().why(error))?;
    match output.status.code() {
        Some(0) => Ok(String::from_utf8_lossy(&output.stdout).into_owned()),
        Some(MISSING) if words[0] == "postconf" => {
            Err(failure.why("Postfix is not installed.").next("apt install postfix"))
        }
        _ => Err(failure
            .why(format_args!("`{}` failed with {}.", words[0], output.status))
            .why(String::from_utf8_lossy(&output.stderr).trim())
            .next("dagctl postfix apply")),
    }
}

impl Applied {
    fn describe(&self) -> String {
        let replaced: String = self.replaced.iter().map(|it| format!("Replaced {it}\n")).collect();
        let result = if self.restarted {
            "Postfix now receives mail for the gateway, and accepts submissions on ports 587 and 465."
        } else {
            "Postfix is configured. systemd is not running, so restart the gateway and Postfix yourself."
        };
        self.warnings.iter().fold(replaced + result, |text, it| format!("{text}\nWarning: {it}"))
    }
}
