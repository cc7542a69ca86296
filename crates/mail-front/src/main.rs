//! `holdfast-front`: LMTP and IMAP in front of a DAG. It keeps nothing, so several may run and any may die.
//!
//! | module | job |
//! | --- | --- |
//! | [`settings`], [`run`], [`gateway`] | the file; listeners and signals; what sessions share |
//! | [`connection`] | lines and bytes of one client, with TLS or without |
//! | [`lmtp`], [`imap`] | the protocols |
//! | [`auth`] | who logs in |
//! | [`folders`], [`delivery_id`] | what both protocols need of a mailbox |
//! | [`metrics`], [`web`] | `/metrics`, `/livez`, `/readyz` |
#![forbid(unsafe_code)]

mod auth;
mod connection;
mod delivery_id;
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

/// LMTP and IMAP in front of a Holdfast DAG
#[derive(Parser)]
#[command(name = "holdfast-front", version)]
struct Arguments {
    /// The settings
    #[arg(long, value_name = "FILE", default_value = "/etc/holdfast/front.toml")]
    config: PathBuf,
    /// Only check the settings and the files that they name
    #[arg(long)]
    check: bool,
    /// Serve the cluster of `dagctl local up`, to this machine only, with one password for all
    #[arg(long, value_name = "FOLDER", num_args = 0..=1, default_missing_value = "data/local", conflicts_with = "config")]
    local: Option<PathBuf>,
}

#[tokio::main]
async fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let (result, code) = match open(&arguments) {
        Ok(_) if arguments.check => (Ok(()), 0),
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
            .context("no local cluster; `dagctl local up two-servers` makes one")?,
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
