//! `holdfast-front`: LMTP and IMAP in front of a DAG. It keeps nothing, so several may run and any may die.
//!
//! | module | job |
//! | --- | --- |
//! | [`settings`], [`run`], [`gateway`] | the file; listeners and signals; what sessions share |
//! | [`connection`] | lines and bytes of one client, with TLS or without |
//! | [`lmtp`], [`imap`] | the protocols |
//! | [`auth`], [`account`] | who logs in; their mailbox, for any protocol |
//! | [`folders`], [`delivery`] | what both protocols need of a mailbox |
//! | [`metrics`], [`web`] | `/metrics`, `/livez`, `/readyz` |
#![forbid(unsafe_code)]

mod account;
mod auth;
mod connection;
mod delivery;
mod folders;
mod gateway;
mod imap;
mod lmtp;
mod metrics;
mod run;
mod settings;
mod slots;
mod web;

use std::io::{IsTerminal as _, stderr};
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::Context as _;
use clap::Parser;
use tracing_subscriber::EnvFilter;

use crate::gateway::Gateway;
use crate::settings::Settings;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const EXAMPLES: &str = "\
Examples:
  # Validate /etc/holdfast/front.toml
  holdfast-front --check

  # Try IMAP and LMTP on a local test cluster
  holdfast-front --local";

/// Run the LMTP and IMAP gateway for a Holdfast database availability group (DAG)
#[derive(Parser)]
#[command(name = "holdfast-front", version, after_help = EXAMPLES)]
struct Arguments {
    /// The gateway's configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/holdfast/front.toml")]
    config: PathBuf,
    /// Validate the configuration and the files that it refers to, and exit
    #[arg(long)]
    check: bool,
    /// Serve the test cluster that `dagctl local up` started in DIR, on loopback only and with one
    /// password for all users [default: data/local]
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = "data/local", conflicts_with = "config")]
    local: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (result, code) = match open(&arguments) {
        Ok(_) if arguments.check => {
            println!("{}: the configuration is valid", arguments.config.display());
            (Ok(()), 0)
        }
        Ok(gateway) => (run::serve(gateway.into()).await, 1),
        // A service manager does not start it again after this code.
        Err(error) => (Err(error), 2),
    };
    let Err(error) = result else { return ExitCode::SUCCESS };
    eprintln!("holdfast-front: {error:#}");
    code.into()
}

fn open(arguments: &Arguments) -> anyhow::Result<Gateway> {
    let settings = match &arguments.local {
        Some(folder) => Settings::local(folder)
            .context("no local cluster found; start one with `dagctl local up two-servers`")?,
        None => Settings::load(&arguments.config)
            .with_context(|| arguments.config.display().to_string())?,
    };
    if let Some(password) = &settings.auth.common_password {
        println!("IMAP at 127.0.0.1:1143, LMTP at 127.0.0.1:1024, without TLS.");
        println!("Log in with a mailbox's address and the password {password}");
    }
    let filter = EnvFilter::try_new(&settings.log_level).context("log_level")?;
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(stderr)
        .with_ansi(stderr().is_terminal())
        .init();
    Gateway::new(settings)
}
