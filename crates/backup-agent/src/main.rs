//! `holdfast-backup`: a read-only client of a DAG that saves its mail in a repository. `backup-rules` has the decisions
//! that could lose mail, and `backup` the format.
//!
//! | module | job |
//! | --- | --- |
//! | [`start`], [`agent`], [`context`] | the configuration and its check; running continuously or once; what tasks share |
//! | [`source`], [`listing`] | calls to the nodes; the directory |
//! | [`rounds`], [`capture`] | restore points; the changes of one database |
//! | [`mirror`], [`resume`] | the local copy of the rows; its repair at the start |
//! | [`upkeep`] | bases, verification, rollups, expiry and locks |
//! | [`calendar`] | the times that date and expire restore points |
//! | [`gaps`] | the bodies that could not be saved |
//! | [`health`], [`status`], [`web`] | metrics and failures; the report to the DAG; HTTP |
#![forbid(unsafe_code)]

mod agent;
mod calendar;
mod capture;
mod context;
mod gaps;
mod health;
mod listing;
mod mirror;
mod resume;
mod rounds;
mod source;
mod start;
mod status;
#[cfg(test)]
mod tests;
mod upkeep;
mod web;

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::Context as _;
use clap::Parser;
use daemon::{Misconfigured, PanicPolicy, Program};

use crate::rounds::SecondAgent;
use crate::start::Configuration;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const EXAMPLES: &str = "\
Examples:
  # Validate /etc/holdfast/backup.toml, the key and the repository
  holdfast-backup --check

  # Take a first backup and exit
  holdfast-backup --config backup.toml --once";

/// Back up a Holdfast database availability group (DAG) continuously to an encrypted repository
#[derive(Parser)]
#[command(name = "holdfast-backup", version = daemon::VERSION, after_help = EXAMPLES)]
struct Arguments {
    /// The configuration file that `dagctl backup init` wrote
    #[arg(long, value_name = "FILE", default_value = "/etc/holdfast/backup.toml")]
    config: PathBuf,
    /// Validate the configuration, the key, the repository and the mirror's directory, and exit
    #[arg(long)]
    check: bool,
    /// With --check as root, read the files as this user [default: holdfast-backup, if it exists]
    #[arg(long, value_name = "NAME", requires = "check")]
    user: Option<String>,
    /// Save all current mail, write the bases that are due, delete what has expired, and exit
    #[arg(long, conflicts_with = "check")]
    once: bool,
}

/// A service manager does not restart the agent after this exit code.
const EXIT_SECOND_AGENT: u8 = 3;

/// Compression and the mirror occupy a thread for a while. With more threads than such tasks, none delays a round.
const THREADS: usize = 8;

fn main() -> ExitCode {
    // Huge pages would stay mostly unused after a large round. An old kernel may not know the request.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let arguments: Arguments = daemon::parse_arguments();
    let program = Program {
        name: "holdfast-backup",
        service_user: "holdfast-backup",
        panic: PanicPolicy::Unwind,
        config: Some(&arguments.config),
        check: arguments.check,
        user: arguments.user.as_deref(),
    };
    let mut is_second_agent = false;
    let check = async { Configuration::read(&arguments.config)?.check().await };
    let run = async {
        let configuration = Configuration::read(&arguments.config).context(Misconfigured)?;
        if configuration.is_retired() {
            return configuration.expire(arguments.once).await;
        }
        let result =
            if arguments.once { configuration.once().await } else { configuration.serve().await };
        result.inspect_err(|error| is_second_agent = error.is::<SecondAgent>())
    };
    let threads = Some(THREADS);
    let code = program.run(|| daemon::block_on(threads, check), || daemon::block_on(threads, run));
    if is_second_agent { EXIT_SECOND_AGENT.into() } else { code }
}

fn system_now_ms() -> u64 {
    backup::millis(jiff::Timestamp::now())
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
