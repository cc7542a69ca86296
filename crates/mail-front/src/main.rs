//! `holdfast-front`: LMTP, IMAP, POP3 and ManageSieve in front of a DAG. It keeps no mail, so several may run and any may die.
//!
//! | module | job |
//! | --- | --- |
//! | [`settings`], [`run`], [`gateway`] | the file; listeners and signals; what sessions share |
//! | [`connection`], [`proxy`] | lines and bytes of one client, with TLS or without; its address behind a load balancer |
//! | [`lmtp`], [`imap`], [`pop3`], [`managesieve`] | the protocols |
//! | [`sign_in`], [`stuffing`] | what several of them share: SASL, and messages that end with a dot |
//! | [`outbox`] | redirects, replies and lessons for the spam filter |
//! | [`sending`], [`dkim`] | the limits on outgoing mail; its signatures |
//! | [`api`], [`socket`] | the gRPC API for front ends; Unix sockets |
//! | [`postfix`] | Postfix's password checks, lookups, quota policy and shadows |
//! | [`auth`], [`account`] | who logs in; their mailbox, for any protocol |
//! | [`delivery`], [`outages`] | recipients, filing and retries, for any protocol; which databases are not waited for |
//! | [`login_result`], [`recent_mailboxes`] | counting, logging and delaying a login; what a repeated one can skip |
//! | [`queues`] | when an IMAP session's call to the nodes starts |
//! | [`quota_warning`] | messages about a mailbox that is nearly full |
//! | [`password`] | changing one's own password from webmail |
//! | [`members`] | the nodes that have joined since `nodes` was written |
//! | [`inventory`] | what the nodes compare with the other gateways |
//! | [`folders`] | a mailbox's folders by their paths |
//! | [`probe`] | what differs for the console's probes |
//! | [`log_limit`] | how often strangers can cause a log line |
//! | [`metrics`], [`web`] | `/metrics`, `/livez`, `/readyz` |
#![forbid(unsafe_code)]

mod account;
mod api;
mod auth;
mod budget;
mod connection;
mod delivery;
mod dkim;
mod folders;
mod gateway;
mod imap;
mod inventory;
mod lmtp;
mod log_limit;
mod login_result;
mod managesieve;
mod managesieve_words;
mod members;
mod metrics;
mod outages;
mod outbox;
mod password;
mod pop3;
mod postfix;
mod probe;
mod proxy;
mod queues;
mod quota_warning;
mod recent_mailboxes;
mod run;
mod sending;
mod settings;
mod sign_in;
mod slots;
mod socket;
mod stuffing;
mod web;

use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, ensure};
use clap::Parser;
use daemon::{Misconfigured, PanicPolicy, Program, SplitAllocator};

use crate::gateway::Gateway;
use crate::settings::Settings;

#[global_allocator]
static ALLOCATOR: SplitAllocator<mimalloc::MiMalloc> = SplitAllocator(mimalloc::MiMalloc);

const EXAMPLES: &str = "\
Examples:
  # Validate /etc/holdfast/front.toml
  holdfast-front --check

  # Try IMAP and LMTP on a local test cluster
  holdfast-front --local";

/// Run the LMTP and IMAP gateway for a Holdfast database availability group (DAG)
#[derive(Parser)]
#[command(name = "holdfast-front", version = daemon::VERSION, after_help = EXAMPLES)]
struct Arguments {
    /// The gateway's configuration file
    #[arg(long, value_name = "FILE", default_value = "/etc/holdfast/front.toml")]
    config: PathBuf,
    /// Validate the configuration, the password files and Dovecot's socket, and exit
    #[arg(long)]
    check: bool,
    /// With --check, ignore what does not keep the gateway from starting
    #[arg(long, requires = "check", hide = true)]
    only_start: bool,
    /// With --check as root, read the files as this user [default: holdfast-front, if it exists]
    #[arg(long, value_name = "NAME", requires = "check")]
    user: Option<String>,
    /// Serve the test cluster that `dagctl local up` started in DIR, on loopback only and with one
    /// password for all users [default: data/local]
    #[arg(long, value_name = "DIR", num_args = 0..=1, default_missing_value = "data/local", conflicts_with = "config")]
    local: Option<PathBuf>,
}

fn main() -> ExitCode {
    let arguments: Arguments = daemon::parse_arguments();
    let program = Program {
        name: "holdfast-front",
        service_user: "holdfast-front",
        panic: PanicPolicy::Unwind,
        config: arguments.local.is_none().then_some(&arguments.config),
        check: arguments.check,
        user: arguments.user.as_deref(),
    };
    let check = async {
        let gateway = open(&arguments)?;
        gateway.settings.listen.api.as_deref().map(api::check).transpose()?;
        let problems = gateway.authenticator.problems().await;
        ensure!(problems.is_empty() || arguments.only_start, problems.join("\n"));
        Ok(())
    };
    let serve = async { run::serve(open(&arguments).context(Misconfigured)?.into()).await };
    program.run(|| daemon::block_on(None, check), || daemon::block_on(None, serve))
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
        println!("POP3 at 127.0.0.1:1110, ManageSieve at 127.0.0.1:14190.");
        println!("Read-only IMAP at 127.0.0.1:2143. Run `dagctl console` to probe this gateway.");
        println!("Log in with a mailbox's address and the password {password}");
    }
    daemon::log::install(&settings.log_level)?;
    daemon::warn_about_exposed_keys(settings.tls.iter().map(|it| &it.key));
    daemon::warn_about_exposed_keys(settings.nodes_tls.iter().map(|it| &it.key));
    Gateway::new(settings)
}
