//! `dagctl join`: sets this machine up with a token.

use std::io::{BufRead as _, IsTerminal as _, Read as _};
use std::path::PathBuf;

use enrolment::layout::{Kind, Port, Purpose, Terms};
use enrolment::refusal::Refusal;
use enrolment::token::{TEXT_MAX, Token, TokenError};
use serde::Serialize;

use crate::command::postfix::apply_packaged;
use crate::enrol::place::Place;
use crate::enrol::services::Service;
use crate::enrol::{newcomer, refused};
use crate::failure::Result;
use crate::output::{Form, warn};
use crate::upkeep::{filters, shared};

/// The arguments of `dagctl join`.
#[derive(Debug, clap::Args)]
pub struct JoinArgs {
    /// The token that `dagctl init` or `dagctl invite` printed for this machine. With `-`, it is
    /// read from standard input, which keeps it out of the shell's history and the process list
    #[arg(required = true, value_name = "TOKEN")]
    token: Vec<String>,
    /// Put all files below this directory, and start the daemons without systemd
    #[arg(long, value_name = "DIR")]
    root: Option<PathBuf>,
}

#[derive(Serialize)]
struct Joined {
    name: String,
    kind: &'static str,
    /// Null on a witness, and for an agent or a console.
    profile: Option<PathBuf>,
    has_ca_keys: bool,
}

/// Executes the command.
pub async fn run(args: &JoinArgs, form: Form) -> Result {
    let text = if args.token == ["-"] { read_input()? } else { args.token.concat() };
    let token: Token = text.parse().map_err(|error: TokenError| {
        refused(Refusal::TokenInvalid, "This is not a valid token.")
            .why(error)
            .next("copy the whole token again; it has not been used up")
    })?;
    let place = Place::choose(args.root.as_deref(), token.kind != Kind::Operator)?;
    let arrival = newcomer::join(&place, &token, shared::accept, apply_packaged).await?;
    let joined = Joined {
        name: token.name.clone(),
        kind: kind_name(token.kind),
        profile: matches!(token.kind, Kind::Server | Kind::Operator).then(|| place.profile()),
        has_ca_keys: arrival.terms.with_ca,
    };
    form.print(&joined, |_| describe(&arrival.terms, &place))?;
    if token.with_postfix && arrival.postfix.is_ok() {
        filters::report(&place).await?;
    }
    arrival.postfix.map_err(|it| it.why(format!("{} has joined nevertheless", token.name)))
}

/// The word for a kind of machine in output.
pub fn kind_name(kind: Kind) -> &'static str {
    match kind {
        Kind::Server => "server",
        Kind::Witness => "witness",
        Kind::Operator => "operator",
        Kind::Backup => "backup",
        Kind::Console => "console",
    }
}

/// Reads until the text is a token, or has ended. At a terminal, an empty line ends it.
fn read_input() -> Result<String> {
    let is_terminal = std::io::stdin().is_terminal();
    if is_terminal {
        warn("Paste the token and press Enter. An empty line ends the input.");
    }
    let mut text = String::new();
    for line in std::io::stdin().lock().take(TEXT_MAX as u64 + 1).split(b'\n') {
        let line = line?;
        text.push_str(&String::from_utf8_lossy(&line));
        if text.parse::<Token>().is_ok() || (is_terminal && line.is_empty()) {
            break;
        }
    }
    Ok(text)
}

/// What a machine has become, and what comes next there.
pub fn describe(terms: &Terms, place: &Place) -> String {
    let name = &terms.machine.name;
    let kind = terms.machine.kind();
    if terms.purpose() == Purpose::Renewal {
        return format!("{name} has new certificates.");
    }
    if kind == Kind::Operator {
        let profile = place.profile();
        let next = place.command("status");
        return format!("The profile of {name} is saved in {}.\nNext: {next}", profile.display());
    }
    if kind == Kind::Backup && Service::Backup.settings(place).exists() {
        return format!(
            "The agent {name} runs with its new certificate.\nNext: {}",
            place.command("backup status")
        );
    }
    if kind == Kind::Backup {
        let next = place.command("backup init DIRECTORY-OR-BUCKET --spare-key FILE");
        return format!("The agent {name} has its certificate.\nNext: {next}");
    }
    if kind == Kind::Console {
        let own = |port| terms.layout.address(&terms.machine, port);
        let (console, page) = (own(Port::Console), own(Port::StatusPage));
        return format!(
            "The console {name} is probing every server, and the status page is at http://{page}/.\n\
             To sign in, run this as an operator: dagctl console --at https://{console}"
        );
    }
    let inviter = if terms.purpose() == Purpose::Founding {
        "`dagctl init`"
    } else {
        "The command that printed the token"
    };
    let mut text = format!(
        "{name} is set up as a {}. {inviter} completes the cluster and reports the result.",
        kind_name(kind)
    );
    if kind == Kind::Server && !terms.with_postfix() && !place.has_root() {
        text.push_str("\nTo connect this machine's Postfix: dagctl postfix apply");
    }
    text
}
