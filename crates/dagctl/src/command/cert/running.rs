//! The commands of `dagctl cert` that change the certificates of a running cluster.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::time::Duration;

use certificates::pem;
use dag_admin::view::certificates::{CertificateLine, line};
use serde::Serialize;

use crate::admin::Admin;
use crate::enrol::place::Place;
use crate::enrol::signer::read_mail_certificate;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, table};
use crate::target::TargetArgs;
use crate::upkeep::renewer::Renewer;
use crate::upkeep::shared::{self, CERTIFICATE, Store};
use crate::upkeep::{Round, Upkeep};

const PATIENCE: Duration = Duration::from_secs(60);

/// What can be done.
#[derive(Debug, clap::Subcommand)]
pub enum Running {
    /// List the certificates of all machines, and when they expire
    List,
    /// Renew the certificates that are due, with the CA keys of this machine
    ///
    /// This happens automatically while a server has the CA keys. On a machine without them, the
    /// command waits until a server has renewed this machine's own certificate.
    Renew {
        /// Directory that contains the CA files [default: the saved profile's directory `ca`]
        #[arg(long, value_name = "DIR")]
        dir: Option<PathBuf>,
    },
    /// Install a certificate for mail clients on every server
    ///
    /// The gateways and Postfix select it by SNI. It replaces an installed one with the same first
    /// host name. As certbot's deploy hook, the command needs no arguments.
    Install {
        /// The certificate chain (PEM) [default: fullchain.pem in $RENEWED_LINEAGE]
        #[arg(requires = "key")]
        chain: Option<PathBuf>,
        /// Its private key (PEM)
        key: Option<PathBuf>,
        /// Refuse a certificate that is not valid for this host name
        #[arg(long, value_name = "NAME")]
        host: Option<String>,
    },
    /// Remove a certificate for mail clients from every server
    Uninstall {
        /// Its first host name
        host: String,
    },
}

#[derive(Serialize)]
struct Changed {
    certificates: Vec<String>,
    servers: Vec<String>,
}

/// Executes a command.
pub async fn run(command: Running, target: &TargetArgs, admin: &Admin, form: Form) -> Result {
    let place = || target.profile()?.map_or_else(|| Place::choose(None, false), |it| Ok(it.place));
    let (name, content) = match command {
        Running::List => return list(admin, form).await,
        Running::Renew { dir } => return renew(place()?, dir, admin, form).await,
        Running::Install { chain, key, host } => read(chain.zip(key), host)?,
        Running::Uninstall { host } => (host.trim().to_ascii_lowercase(), Vec::new()),
    };
    let (place, file) = (place()?, format!("{CERTIFICATE}{}", name.replace(['*', ':'], "_")));
    shared::fetch(&place, admin).await?;
    let (store, verb) =
        (Store::of(&place), if content.is_empty() { "removed from" } else { "installed on" });
    if content.is_empty() && !store.all()?.iter().any(|it| it.name == file) {
        let failure =
            Failure::new(Exit::Failed, format!("No certificate for {name:.80?} was installed."));
        return Err(failure.next("dagctl cert list"));
    }
    if content.is_empty() && store.is_default_certificate(&file)? {
        let what = format!("Cannot remove the certificate for {name}; nothing was changed.");
        let why = "it is the default certificate, which clients get if no other one fits";
        return Err(Failure::new(Exit::Refused, what)
            .why(why)
            .next("dagctl cert install CHAIN KEY"));
    }
    store.put(&file, true, content).await?;
    let servers = shared::spread(&place, admin).await?;
    let changed = Changed { certificates: vec![name.clone()], servers };
    form.print(&changed, |it| {
        format!("The certificate for {name} is {verb} {}.", it.servers.join(", "))
    })
}

/// The first host name of a certificate, and its key and chain in the order that Postfix needs.
fn read(files: Option<(PathBuf, PathBuf)>, host: Option<String>) -> Result<(String, Vec<u8>)> {
    let invalid = Failure::new(
        Exit::Usage,
        "Cannot use the certificate for mail clients; nothing was changed.",
    );
    let lineage = std::env::var_os("RENEWED_LINEAGE").map(PathBuf::from);
    let files = files.or(lineage.map(|it| (it.join("fullchain.pem"), it.join("privkey.pem"))));
    let (chain, key) = files.ok_or_else(|| {
        invalid.clone().why("no files were given").next("dagctl cert install CHAIN KEY")
    })?;
    let issued = read_mail_certificate(&chain, &key)
        .map_err(|it| Failure { why: it.why, ..invalid.clone() })?;
    let details = shared::leaf(issued.certificate.as_bytes()).filter(|it| !it.hosts.is_empty());
    let details = details.ok_or_else(|| {
        invalid.clone().why("it has no host name among its subject alternative names")
    })?;
    if let Some(host) = host.filter(|it| !details.covers(&it.trim().to_ascii_lowercase())) {
        return Err(
            invalid.why(format!("it is valid for {}, not for {host}", details.hosts.join(", ")))
        );
    }
    let content = pem::combine(issued.key.as_bytes(), issued.certificate.as_bytes())
        .map_err(|why| invalid.why(why))?;
    Ok((details.hosts[0].clone(), content.into()))
}

async fn list(admin: &Admin, form: Form) -> Result {
    let lines: Vec<_> = admin.get_status().await?.certificates.iter().map(line).collect();
    if lines.is_empty() {
        let failure = Failure::new(Exit::Failed, "No machine has reported its certificates.");
        return Err(failure.next("systemctl status holdfast-upkeep    (on each machine)"));
    }
    form.print(&lines, |lines| show(lines))
}

/// Certificates as a table.
pub fn show(lines: &[CertificateLine]) -> String {
    let row = |it: &CertificateLine| {
        let text = |it: &Option<String>| it.clone().unwrap_or_else(|| "-".into());
        let renewal = if it.renews { "automatic" } else { "by you" };
        [it.name.clone(), it.purpose.clone(), text(&it.machine), text(&it.expires), renewal.into()]
    };
    table(["CERTIFICATE", "PURPOSE", "MACHINE", "EXPIRES", "RENEWAL"], lines.iter().map(row))
}

async fn renew(place: Place, dir: Option<PathBuf>, admin: &Admin, form: Form) -> Result {
    let directory =
        dir.or(Some(place.authorities()).filter(|it| it.join("authority.key").exists()));
    let mut upkeep = Upkeep::new(place, true);
    upkeep.renewer = directory.as_deref().map(Renewer::open).transpose()?;
    let mut seen = BTreeSet::new();
    let waiting = |round: &Round| {
        let renewed = round.judgements.iter().filter(|it| it.outcome.is_ok());
        let mut names: Vec<String> =
            renewed.map(|it| format!("{} on {}", it.name, it.machine)).collect();
        if directory.is_none() {
            names.extend(overdue(round));
        }
        seen.extend(names.clone());
        BTreeSet::from_iter(names).into_iter().map(|name| format!("{name} is still due")).collect()
    };
    let (round, mut why) = upkeep.until(admin, PATIENCE, waiting).await?;
    let refused = round.judgements.iter().filter_map(|it| Some((it, it.outcome.err()?)));
    why.extend(refused.map(|(it, obstacle)| format!("{} on {}: {obstacle}", it.name, it.machine)));
    let silent = round
        .members
        .iter()
        .filter(|node| directory.is_some() && round.reports().all(|it| it.name != node.name));
    why.extend(
        silent.map(|node| format!("{} is not reporting; start holdfast-upkeep there", node.name)),
    );
    if !why.is_empty() {
        let next = if directory.is_some() {
            "see docs/upkeep.md"
        } else {
            "run this on the machine that has the CA keys"
        };
        return Err(Failure {
            why,
            ..Failure::new(Exit::Failed, "Not every certificate was renewed.").next(next)
        });
    }
    let changed = Changed { certificates: seen.into_iter().collect(), servers: Vec::new() };
    form.print(&changed, |it| match it.certificates.is_empty() {
        true => "No certificate is due.".into(),
        false => format!("Renewed {}.", it.certificates.join(", ")),
    })
}

/// The certificates in the last third of their life that a CA of the cluster could renew.
fn overdue(round: &Round) -> Vec<String> {
    let now_ms = jiff::Timestamp::now().as_millisecond().unsigned_abs();
    let reports = round
        .machines
        .iter()
        .filter(|it| it.age_ms < crate::upkeep::STALE_MS)
        .filter_map(|it| it.report.as_ref());
    let held = reports.flat_map(|report| report.certificates.iter().map(move |it| (report, it)));
    let is_due = |it: certificates::details::Details| {
        it.expiry.saturating_sub(it.lifetime / 3).as_millis() <= now_ms.into()
    };
    let due =
        held.filter(|(_, it)| certificates::details::Details::of(&it.der).is_some_and(is_due));
    due.map(|(report, it)| format!("{} on {}", it.name, report.name)).collect()
}
