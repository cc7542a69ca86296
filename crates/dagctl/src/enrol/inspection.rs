//! Examines a machine before its token is sent, so that a refusal leaves both unchanged.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use enrolment::admission::{Findings, Receipt, admit};
use enrolment::layout::{Kind, Layout, Port, Purpose};
use enrolment::refusal::Refusal;
use enrolment::token::Token;

use super::configuration::{gateway_listeners, node_listeners};
use super::place::{self, Place};
use super::refused;
use super::services::Service;
use crate::enrol::profile;
use crate::failure::{Failure, Result};

/// Whether this machine can listen on an address.
pub fn is_local(address: IpAddr) -> bool {
    TcpListener::bind((address, 0)).is_ok()
}

/// Checks that the daemons can be installed and started.
pub fn check_system(place: &Place, kind: Kind, with_postfix: bool) -> Result {
    let services: &[Service] = match kind {
        Kind::Operator => return Ok(()),
        Kind::Witness => &[Service::Node],
        Kind::Server => &[Service::Node, Service::Gateway],
        Kind::Backup => &[Service::Backup],
        Kind::Console => &[Service::Console],
    };
    let fail = |why: &str, next: &str| Err(not_ready().why(why).next(next));
    if place.has_root() {
        if let Some(missing) = services.iter().find(|service| service.program().is_none()) {
            let why = format!("{} is neither next to dagctl nor in PATH", missing.name());
            return fail(&why, "install it, as described in docs/install.md");
        }
        if with_postfix {
            return fail("--postfix cannot be combined with --root", "omit one of them");
        }
        return Ok(());
    }
    if !rustix::process::geteuid().is_root() {
        return fail("setting up a service needs root", "run the command with sudo");
    }
    if !Path::new("/run/systemd/system").exists() {
        return fail("systemd is not running", "add --root DIR to run the daemons without it");
    }
    if services.iter().any(|service| service.account().and(service.program()).is_none()) {
        let next = "install it; without the package, add --root DIR";
        return fail("the package holdfast is not installed", next);
    }
    if with_postfix && !Path::new("/usr/sbin/postconf").exists() {
        return fail(
            "the cluster uses --postfix, but Postfix is not installed",
            "apt-get install postfix",
        );
    }
    Ok(())
}

fn not_ready() -> Failure {
    refused(Refusal::MachineNotReady, "This machine is not ready; nothing was changed.")
}

/// Checks that the token may be used here. Returns whether the machine has data, which is then its own.
pub fn check_token(
    place: &Place,
    token: &Token,
    joined: Option<Receipt>,
    interrupted: Option<Receipt>,
) -> Result<bool> {
    let data = find_data(place, token.kind)?;
    let has_address = is_local(token.address);
    let found = Findings { has_address, has_data: data.is_some(), joined, interrupted };
    admit(token, &found).map_err(|refusal| explain(refusal, place, token, &found, data))?;
    // The daemons of an earlier attempt may hold the ports.
    let is_known = found.joined.iter().chain(&found.interrupted).any(|it| it.is_for(token));
    if !is_known && token.purpose != Purpose::Renewal {
        check_ports(place, token)?;
    }
    Ok(found.has_data)
}

/// The data directory that is not empty, or the profile that an operator's token would replace.
fn find_data(place: &Place, kind: Kind) -> Result<Option<PathBuf>> {
    if kind == Kind::Operator {
        return Ok(place::read(&place.profile().join(profile::FILE))?.map(|_| place.profile()));
    }
    // An agent or a console keeps its data, which is of use in a restored cluster too.
    if !kind.is_node() {
        return Ok(None);
    }
    for directory in [place.data()].into_iter().chain(configured_data(place)?) {
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == ErrorKind::NotFound => continue,
            listed => listed.with_context(|| format!("Cannot read {}.", directory.display()))?,
        };
        if entries.into_iter().any(|it| !it.is_ok_and(|entry| entry.file_name() == "lost+found")) {
            return Ok(Some(directory));
        }
    }
    Ok(None)
}

/// The data directory in the present configuration, which may be elsewhere.
fn configured_data(place: &Place) -> Result<Option<PathBuf>> {
    let file = Service::Node.settings(place);
    let Some(text) = place::read(&file)? else { return Ok(None) };
    let settings: toml::Table =
        files::parse_toml(&String::from_utf8_lossy(&text)).map_err(|error| {
            not_ready()
                .why(format!("{} is invalid, so its data directory is unknown", file.display()))
                .why(error)
                .next("correct the file, or move it away")
        })?;
    Ok(settings.get("root").and_then(toml::Value::as_str).map(PathBuf::from))
}

fn check_ports(place: &Place, token: &Token) -> Result {
    let mut listeners = Vec::new();
    if token.kind == Kind::Console && !Service::Console.settings(place).exists() {
        let ports = [
            ("listen", Port::Console),
            ("metrics", Port::ConsoleMetrics),
            ("status page", Port::StatusPage),
        ];
        listeners.extend(ports.map(|(key, port)| (key, port.on(token.address, token.port_offset))));
    }
    if token.kind.is_node() {
        listeners.extend(node_listeners(token.address, token.port_offset));
    }
    if token.kind == Kind::Server {
        // A token does not say which protocols the cluster offers.
        let layout = Layout {
            port_offset: token.port_offset.into(),
            with_managesieve: true,
            with_pop3: true,
            ..Default::default()
        };
        listeners.extend(gateway_listeners(place, token.address, &layout));
    }
    let problem = |(key, address)| {
        let error = TcpListener::bind(address).err()?;
        Some(format!("cannot listen on {address} ({key}): {error}"))
    };
    let why: Vec<String> = listeners.into_iter().filter_map(problem).collect();
    if why.is_empty() {
        return Ok(());
    }
    let next = "stop the program that has the port, which `ss -ltnp` shows; a user other than root \
                needs `dagctl init --port-offset`";
    Err(Failure { why, ..not_ready().next(next) })
}

fn explain(
    refusal: Refusal,
    place: &Place,
    token: &Token,
    found: &Findings,
    data: Option<PathBuf>,
) -> Failure {
    let name = &token.name;
    let data = data.unwrap_or_default();
    match refusal {
        Refusal::WrongMachine => refused(refusal, format!("This token is for {name}."))
            .why(format!("this machine does not have the address {}", token.address))
            .next(format!("use the token on {name}; it is still valid")),
        Refusal::TokenUsed => {
            let what = format!("This machine has already used this token to join as {name}.");
            refused(refusal, what).why("nothing was changed").next(place.command("status"))
        }
        Refusal::MachineNotEnrolled => {
            let what = format!("This machine has not joined this cluster as {name}.");
            refused(refusal, what).why("the token only renews certificates").next(format!(
                "for an empty machine, use `dagctl invite {name} --replace`; for one that was set \
                 up by hand, use `dagctl cert`"
            ))
        }
        _ if token.kind == Kind::Operator => {
            refused(refusal, "Another profile is saved here; nothing was changed.")
                .why(format!("it is in {}", data.display()))
                .next("to keep both, add --root DIR, and later use --cluster DIR")
        }
        _ => {
            let earlier =
                found.joined.as_ref().map(|it| format!("it has joined a cluster as {}", it.name));
            let failure = refused(refusal, "This machine has data; nothing was changed.")
                .why(format!("{} is not empty", data.display()));
            earlier.into_iter().fold(failure, Failure::why).next(
                "if this is the right machine and its mail is no longer needed, stop holdfastd and \
                 holdfast-front, move the content of that directory away, and try again",
            )
        }
    }
}
