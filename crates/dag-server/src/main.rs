//! `holdfastd`: one node of a Holdfast DAG.
//!
//! ```text
//!  settings ─► store (root, volume, states) ─► formation ─► services + driver
//!                                                             │        │ decides by the control log
//!  front ends ─► mailbox-service ─┐                           │        ▼
//!  operators  ─► leader          ──┴─► node ─► replication: groups of copies ─► pure machines
//! ```
//! This is the one place where all parts meet; nothing is decided twice. What the log says is
//! decided in `active-manager` and `mailbox`, who leads in `replication`, what is durable in
//! `storage`. Here stand the order of things, the limits, and the words for people.

mod bulk;
mod capacity;
mod clock;
mod guard;
mod hook;
mod host;
mod intake;
mod inventory;
mod journal;
mod logging;
mod memory;
mod metrics;
mod offline;
#[cfg(test)]
mod packaged_settings_test;
mod renewal;
mod run;
mod service;
mod settings;
mod store;
mod tls;
mod web;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::Parser;
use settings::Settings;

/// A delivery is many small allocations that are made by one thread and freed by another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Version and commit; tools/commit.rs finds it out.
const PROGRAM: &str = concat!(env!("CARGO_PKG_VERSION"), " (", env!("HOLDFAST_COMMIT"), ")");

const EXAMPLES: &str = "\
Examples:
  # Validate /etc/holdfast/holdfast.toml
  holdfastd --check

  # Run in the foreground with another configuration file
  holdfastd --config /srv/holdfast/n1.toml";

/// Run one node of a Holdfast database availability group (DAG)
#[derive(Debug, Parser)]
#[command(name = "holdfastd", version = PROGRAM, after_help = EXAMPLES)]
struct Arguments {
    /// The node's configuration file
    #[arg(
        long,
        visible_alias = "config",
        value_name = "FILE",
        default_value = "/etc/holdfast/holdfast.toml"
    )]
    settings: PathBuf,
    /// Validate the configuration and exit
    #[arg(long)]
    check: bool,
    /// With --check as root, read the files as this user [default: holdfast, if it exists]
    #[arg(long, value_name = "NAME", requires = "check")]
    user: Option<String>,
    #[command(flatten)]
    offline: offline::OfflineArgs,
}

/// The settings cannot be used.
const EXIT_SETTINGS: u8 = 2;

/// A check that failed means that something does not hold that everything else stands on. Going on
/// would be guessing, and ending is normal: another copy takes over, and the log brings all back.
fn end_on_panic() {
    let tell = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        tell(panic);
        std::process::abort();
    }));
}

/// Plants the fault that a test names in `HOLDFAST_PLANT`. What is built for release has none to plant.
#[cfg(debug_assertions)]
fn plant_fault() {
    use dag_types::Mutant;
    let named = std::env::var("HOLDFAST_PLANT").unwrap_or_default();
    Mutant::plant(Mutant::ACCESS.into_iter().find(|mutant| format!("{mutant:?}") == named));
}

fn main() -> ExitCode {
    end_on_panic();
    memory::tune();
    #[cfg(debug_assertions)]
    plant_fault();
    let arguments = Arguments::parse();
    if arguments.offline.read_data_dir.is_some() {
        return offline::run(&arguments.offline);
    }
    let prefix = daemon::error_prefix();
    let user = arguments.check.then(|| daemon::become_user(arguments.user.as_deref(), "holdfast"));
    let user = match user.transpose() {
        Ok(user) => user.flatten(),
        Err(error) => {
            eprintln!("holdfastd: {error}");
            return ExitCode::from(EXIT_SETTINGS);
        }
    };
    let settings = match Settings::load(&arguments.settings) {
        Ok(settings) => settings,
        Err(error) => {
            eprintln!("{prefix}holdfastd: {error:#}");
            if let Some(user) = user {
                eprintln!("The files were read as the user {user}.");
            }
            if !arguments.settings.exists() {
                eprintln!("To use another configuration file, run: holdfastd --settings FILE");
            }
            return ExitCode::from(EXIT_SETTINGS);
        }
    };
    if arguments.check {
        println!("{}: the configuration is valid", arguments.settings.display());
        return ExitCode::SUCCESS;
    }
    if let Err(error) = logging::install(settings.node(), &settings.log_level, settings.log_format)
    {
        eprintln!("holdfastd: {}: {error}", arguments.settings.display());
        return ExitCode::from(EXIT_SETTINGS);
    }
    match run::run(settings) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!(%error, "the node cannot run");
            eprintln!("holdfastd: {error}");
            ExitCode::FAILURE
        }
    }
}
