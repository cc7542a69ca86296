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

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context as _, anyhow};
use clap::Parser;
use daemon::{Misconfigured, PanicPolicy, Program};
use settings::Settings;

/// A delivery is many small allocations that are made by one thread and freed by another.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const EXAMPLES: &str = "\
Examples:
  # Validate /etc/holdfast/holdfast.toml
  holdfastd --check

  # Run in the foreground with another configuration file
  holdfastd --config /srv/holdfast/n1.toml";

/// Run one node of a Holdfast database availability group (DAG)
#[derive(Debug, Parser)]
#[command(name = "holdfastd", version = daemon::VERSION, after_help = EXAMPLES)]
struct Arguments {
    /// The node's configuration file
    // Releases call it `--settings`, and so do programs that may start the node of a release.
    #[arg(long, alias = "settings", value_name = "FILE")]
    #[arg(default_value = "/etc/holdfast/holdfast.toml")]
    config: PathBuf,
    /// Validate the configuration and exit
    #[arg(long)]
    check: bool,
    /// With --check as root, read the files as this user [default: holdfast, if it exists]
    #[arg(long, value_name = "NAME", requires = "check")]
    user: Option<String>,
    #[command(flatten)]
    offline: offline::OfflineArgs,
}

/// Plants the fault that a test names in `HOLDFAST_PLANT`. What is built for release has none to plant.
#[cfg(debug_assertions)]
fn plant_fault() {
    use dag_types::Mutant;
    let named = std::env::var("HOLDFAST_PLANT").unwrap_or_default();
    Mutant::plant(
        Mutant::ACCESS
            .into_iter()
            .chain(Mutant::PATHS)
            .chain([Mutant::NoActor, Mutant::ChangesWhileApart])
            .find(|mutant| format!("{mutant:?}") == named),
    );
}

fn main() -> ExitCode {
    memory::tune();
    #[cfg(debug_assertions)]
    plant_fault();
    let arguments: Arguments = daemon::parse_arguments();
    if arguments.offline.read_data_dir.is_some() {
        PanicPolicy::Abort.install();
        return offline::run(&arguments.offline);
    }
    let file = &arguments.config;
    let program = Program {
        name: "holdfastd",
        service_user: "holdfast",
        // Ending is normal: another copy takes over, and the log restores this one.
        panic: PanicPolicy::AbortUnless(mailbox_service::is_contained),
        config: Some(file),
        check: arguments.check,
        user: arguments.user.as_deref(),
    };
    program.run(|| open(file).map(drop), || serve(file))
}

/// Reads the configuration, and starts the log.
fn open(file: &Path) -> anyhow::Result<Settings> {
    let settings = Settings::load(file)?;
    logging::install(settings.node(), &settings.log_level, settings.log_format)?;
    let keys = settings.tls.iter().map(|it| &it.key).chain(settings.web.iter().map(|it| &it.key));
    daemon::warn_about_exposed_keys(keys.map(|key| settings.root.join(key)));
    Ok(settings)
}

fn serve(file: &Path) -> anyhow::Result<()> {
    let settings = open(file).context(Misconfigured)?;
    run::run(settings).map_err(|error| {
        tracing::error!(%error, "the node cannot run");
        // Its text already includes its cause.
        anyhow!("{error}")
    })
}
