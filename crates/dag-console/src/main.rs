//! `holdfast-console`: one web console for all sites. It is a client of the API, so mail never waits for it.
//!
//! | module | job |
//! | --- | --- |
//! | [`settings`], [`credentials`] | the configuration; certificates and their renewal |
//! | [`run`], [`console`], [`metrics`] | starting and stopping; what all requests share; `/metrics` |
//! | [`serve`], [`routes`], [`sign_in`] | the listener and its safeguards; the table of routes; sessions and roles |
//! | [`state`] | what the console keeps in memory and on disk |
//! | [`web`], [`words`] | what a handler returns; numbers, times and sentences |
//! | [`watch`], [`layout`], [`pages`] | the shared view of the DAG; the frame of a page; the pages that only show |
//! | [`changes`], [`operations`] | plan, confirm and apply; follow and cancel |
//! | [`links`], [`reason`] | the paths of those pages; the reason for the audit log |
//! | [`history`] | series, events and notes, with their pages |
//! | [`probes`], [`groups`] | the service as users see it, and its availability; named groups of databases |
//! | [`status_page`] | incidents, public notes, and the directory that customers read |
//! | [`public`], [`lookup`], [`reports`] | the server of that directory; whether a customer is affected; evidence reports |
#![forbid(unsafe_code)]

mod baselines;
mod changes;
mod console;
mod credentials;
mod groups;
mod history;
mod layout;
mod links;
mod lookup;
mod manual;
mod metrics;
mod operations;
mod pages;
mod probes;
mod public;
mod reason;
mod reports;
mod routes;
mod run;
mod serve;
mod settings;
mod sign_in;
mod signals;
mod state;
mod status_page;
mod watch;
mod web;
mod words;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{Mutex, MutexGuard, PoisonError};

use clap::Parser;
use daemon::{PanicPolicy, Program};
use units::HostPort;

use crate::settings::Gateway;

const EXAMPLES: &str = "\
Examples:
  # Validate /etc/holdfast/console.toml and its certificates
  holdfast-console --check

  # Serve the public status page, as /etc/holdfast/public.toml says
  holdfast-console --public

  # Open a personal console; `dagctl console` does this with its own nodes and certificate
  holdfast-console --personal --nodes 127.0.0.1:7403";

/// Serve the web console of a Holdfast database availability group (DAG)
#[derive(Parser)]
#[command(name = "holdfast-console", version = daemon::VERSION, after_help = EXAMPLES)]
struct Arguments {
    /// The service's configuration file. With --public, the default is /etc/holdfast/public.toml
    #[arg(long, value_name = "FILE", default_value = "/etc/holdfast/console.toml")]
    #[arg(default_value_if("public", "true", public::CONFIG))]
    config: PathBuf,
    /// Serve the public status page instead of the console. This needs none of the DAG's keys
    #[arg(long, conflicts_with = "personal")]
    public: bool,
    /// Validate the configuration, the certificates and the directory, and exit
    #[arg(long)]
    check: bool,
    /// With --check as root, read the files as this user [default: the service's user, if it exists]
    #[arg(long, value_name = "NAME", requires = "check")]
    user: Option<String>,
    /// List every route with the API method whose roles it obeys, and exit
    #[arg(long, exclusive = true)]
    routes: bool,
    /// Serve one person on loopback with that person's certificate, and print a sign-in link
    #[arg(long, requires = "nodes", conflicts_with_all = ["config", "check"])]
    personal: bool,
    #[command(flatten)]
    options: PersonalOptions,
}

#[derive(clap::Args)]
#[command(next_help_heading = "Options of --personal")]
#[group(requires = "personal")]
struct PersonalOptions {
    /// Admin addresses (`listen.admin`) of the nodes, as comma-separated HOST:PORT
    #[arg(long, value_delimiter = ',')]
    nodes: Vec<HostPort>,
    /// The loopback address to serve at [default: 127.0.0.1 and a free port]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// A gateway for the graphs, with its `listen.web`; may be repeated
    #[arg(long, value_name = "NAME=HOST:PORT", value_parser = gateway)]
    gateway: Vec<Gateway>,
    /// Probe the gateway of `holdfast-front --local`, with the password in this file
    #[arg(long, value_name = "FILE")]
    probe_local: Option<PathBuf>,
    /// The DAG's CA certificate
    #[arg(long, value_name = "FILE")]
    tls_authority: Option<PathBuf>,
    /// Your certificate
    #[arg(long, value_name = "FILE", requires_all = ["tls_authority", "tls_key"])]
    tls_certificate: Option<PathBuf>,
    /// Your private key
    #[arg(long, value_name = "FILE", requires = "tls_certificate")]
    tls_key: Option<PathBuf>,
    /// Print each link as a line of JSON
    #[arg(long)]
    json: bool,
}

fn gateway(text: &str) -> Result<Gateway, String> {
    let (name, address) = text.split_once('=').ok_or("expected NAME=HOST:PORT")?;
    Ok(Gateway {
        name: name.into(),
        site: None,
        metrics: address.parse()?,
        lmtp: None,
        imap: None,
        imaps: None,
        reading_room: None,
        smtp: None,
        submission: None,
        submissions: None,
    })
}

fn main() -> ExitCode {
    // Memory matters more than speed here, so the console uses the system's allocator, and no huge pages, which
    // would stay mostly unused. An old kernel may not know the request.
    let _ = rustix::thread::disable_transparent_huge_pages(true);
    let arguments: Arguments = daemon::parse_arguments();
    if arguments.routes {
        routes::table().iter().for_each(|route| println!("{route}"));
        return ExitCode::SUCCESS;
    }
    let config = &arguments.config;
    let program = Program {
        name: "holdfast-console",
        service_user: if arguments.public { public::USER } else { "holdfast-console" },
        panic: PanicPolicy::Unwind,
        config: (!arguments.personal).then_some(config),
        check: arguments.check,
        user: arguments.user.as_deref(),
    };
    let check = if arguments.public { public::check } else { run::check };
    let serve = async {
        match arguments.personal {
            true => run::personal(&arguments.options).await,
            false if arguments.public => public::serve(config).await,
            false => run::service(config).await,
        }
    };
    program.run(|| check(config), || daemon::block_on(Some(2), serve))
}

/// A page that panics must not take the other pages with it.
fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
