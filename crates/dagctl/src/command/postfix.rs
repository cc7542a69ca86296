//! `dagctl postfix`: connects this machine's Postfix to its gateway. No node is contacted.

mod setup;

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::Serialize;

use self::setup::{Setup, shell};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, warn};

const FRONT_TOML: &str = "/etc/holdfast/front.toml";
/// Is appended to the names of the copies of `main.cf` and `master.cf`.
const BACKUP_SUFFIX: &str = ".before-holdfast";
/// For each program that is run.
const TIME_LIMIT: &str = "120s";
const NOT_CONFIGURED: &str = "Cannot configure Postfix.";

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
    /// Runs the commands that `dagctl postfix show` prints. Run it as root. The first run keeps
    /// copies of main.cf and master.cf whose names end in .before-holdfast.
    Apply {
        /// The gateway's configuration file
        #[arg(long, value_name = "FILE", default_value = FRONT_TOML)]
        from: PathBuf,
        /// Also replace existing lookup tables, restrictions and submission services
        #[arg(long)]
        replace: bool,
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
}

/// Executes the command.
pub fn run(command: Postfix, form: Form) -> Result {
    match command {
        Postfix::Show { from } => {
            let from = from.or_else(|| Some(PathBuf::from(FRONT_TOML)).filter(|it| it.exists()));
            let setup = from.map_or_else(|| Ok(Setup::packaged()), |file| Setup::read(&file))?;
            form.print(&Shown { commands: lines(&setup) }, |it| it.commands.join("\n"))
        }
        Postfix::Apply { from, replace } => {
            form.print(&apply(&Setup::read(&from)?, replace)?, Applied::describe)
        }
    }
}

/// The commands for a gateway that `dagctl init` or `dagctl join` has configured, for a root shell.
pub fn commands() -> String {
    lines(&Setup::packaged()).join("\n")
}

/// Does what `dagctl postfix apply` does, and reports on standard error.
pub fn apply_packaged() -> Result {
    warn(&apply(&Setup::read(Path::new(FRONT_TOML))?, false)?.describe());
    Ok(())
}

fn lines(setup: &Setup) -> Vec<String> {
    setup.commands().iter().chain(&setup::restarts()).map(|words| shell(words)).collect()
}

fn apply(setup: &Setup, replace: bool) -> Result<Applied> {
    let directory = PathBuf::from(execute(&["postconf", "-h", "config_directory"])?.trim());
    let master = execute(&["postconf", "-M"])?;
    let changes = setup.changes(&execute(&["postconf", "-n"])?, &master);
    if !replace && changes.iter().any(|it| it.is_conflict) {
        let what = "Postfix already has settings that would be replaced. Nothing was changed.";
        let conflicts = changes.iter().filter(|it| it.is_conflict);
        let failure = conflicts.fold(Failure::new(Exit::Refused, what), |all, it| all.why(&it.old));
        let failure =
            failure.why("To merge them yourself, use the output of `dagctl postfix show`.");
        let check = Some("postfix-settings".into());
        return Err(Failure { check, ..failure.next("dagctl postfix apply --replace") });
    }
    for name in ["main.cf", "master.cf"] {
        keep_copy(&directory, name)?;
    }
    for command in setup.commands().into_iter().chain(setup::rivals(&master)) {
        execute(&command)?;
    }
    let restarted = Path::new("/run/systemd/system").exists();
    for command in setup::restarts().iter().filter(|_| restarted) {
        execute(command)?;
    }
    Ok(Applied { replaced: changes.into_iter().map(|it| it.old).collect(), restarted })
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
        replaced + result
    }
}
