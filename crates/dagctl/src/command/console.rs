//! `dagctl console`: starts a personal web console, or gets a sign-in link from a service.

pub mod call;
mod link;

use std::ffi::OsString;
use std::io::ErrorKind;
use std::net::SocketAddr;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use dag_admin::deadline::Deadline;

use crate::command::local::own_folder;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::target::{Target, TargetArgs};

const PROGRAM: &str = "holdfast-console";

/// Which console is opened.
#[derive(Debug, clap::Args)]
pub struct ConsoleArgs {
    /// Print a one-time sign-in link for the console service at this URL, instead of starting one
    #[arg(long, value_name = "URL", conflicts_with_all = ["listen", "gateways"])]
    at: Option<call::Service>,
    /// Loopback address to listen on, for example 127.0.0.1:7407 [default: a free port]
    #[arg(long, value_name = "IP:PORT")]
    listen: Option<SocketAddr>,
    /// Also graph this gateway, whose `listen.web` is HOST:PORT. Can be repeated
    #[arg(long = "gateway", value_name = "NAME=HOST:PORT")]
    gateways: Vec<String>,
}

/// A personal console replaces this process, so that signals and its exit code need no relay.
pub async fn run(
    args: &ConsoleArgs,
    target: &TargetArgs,
    deadline: &Deadline,
    form: Form,
) -> Result {
    if let Some(service) = &args.at {
        return link::print(&call::Caller::to(service.clone(), target, deadline)?, form).await;
    }
    let arguments = arguments(args, &target.resolve()?, form);
    let program = own_folder()?.join(PROGRAM);
    let error = Command::new(&program).args(arguments).exec();
    let failure = Failure::new(Exit::Failed, "Cannot start the console.")
        .why(format!("{}: {error}", program.display()));
    Err(match error.kind() {
        ErrorKind::NotFound => {
            let package = "the package holdfast has it, and holdfast-client does not";
            failure.next(format!("install {PROGRAM} in the directory of this program; {package}"))
        }
        _ => failure,
    })
}

/// Passes on the nodes and the TLS files that any other command would use.
fn arguments(args: &ConsoleArgs, target: &Target, form: Form) -> Vec<OsString> {
    let mut arguments = vec![OsString::from("--personal")];
    let mut add = |option: &str, value: OsString| arguments.extend([option.into(), value]);
    let nodes: Vec<String> = target.nodes.iter().map(|node| node.admin.to_string()).collect();
    add("--nodes", nodes.join(",").into());
    if let Some(listen) = args.listen {
        add("--listen", listen.to_string().into());
    }
    for gateway in &args.gateways {
        add("--gateway", gateway.into());
    }
    // `holdfast-front --local` creates this file.
    let password_file = target.folder.as_ref().map(|folder| folder.join("probe-password"));
    if let Some(file) = password_file.filter(|file| file.exists()) {
        add("--probe-local", file.into());
    }
    let tls = target.way.tls();
    if let Some(authority) = tls.as_ref().and_then(|tls| tls.authority_file()) {
        add("--tls-authority", authority.into());
    }
    if let Some((certificate, key)) = tls.as_ref().and_then(|tls| tls.identity_files()) {
        add("--tls-certificate", certificate.into());
        add("--tls-key", key.into());
    }
    arguments.extend((form == Form::Json).then(|| "--json".into()));
    arguments
}
