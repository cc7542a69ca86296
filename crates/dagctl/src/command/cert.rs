//! `dagctl cert`: certificates for nodes, operators and front ends. Only [`running`] contacts a node.

pub mod running;

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use active_manager::access::{Name, Signer, host_of};
use certificates::authority::{
    AUTHORITY, Authority, CLIENTS_AUTHORITY, FOLDER, TlsFiles, make_authorities,
};
use dag_admin::dag_file::{DagFile, Timeouts};
use enrolment::layout::Terms;
use serde::Serialize;
use units::HostPort;

use crate::enrol::cluster;
use crate::enrol::installation::TERMS;
use crate::enrol::place::{self, Place};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::moment::validity_days;
use crate::names::suggestion;
use crate::output::{Form, table};
use crate::target::TargetArgs;
use crate::time::time;
use crate::way::check_private;

/// What can be done.
#[derive(Debug, clap::Subcommand)]
pub enum CertCommand {
    #[command(flatten)]
    Running(running::Running),
    #[command(flatten)]
    Files(Cert),
}

/// What can be made.
#[derive(Debug, clap::Subcommand)]
pub enum Cert {
    /// Create two certificate authorities (CAs): one for the DAG and one for its front ends
    ///
    /// Do not copy the CAs' private keys to the nodes.
    Authority {
        /// Directory in which to write the CA certificates and keys
        #[arg(long, value_name = "DIR", default_value = "tls")]
        dir: PathBuf,
        /// Validity period, in days or with a unit such as 52w
        #[arg(long, default_value_t = 3650, value_parser = validity_days)]
        days: u64,
    },
    /// Issue node certificates for the addresses in dag.toml
    Node {
        /// Node names [default: all nodes that have no certificate yet]
        names: Vec<String>,
        /// DAG definition file [default: dag.toml in the current directory, otherwise the nodes of
        /// the saved profile, or dag.toml in the local cluster's directory or /etc/holdfast]
        #[arg(long, value_name = "FILE")]
        from: Option<PathBuf>,
        /// Additional IP address or host name for the certificate. Requires exactly one node name,
        /// which then does not have to be in dag.toml
        #[arg(long, value_name = "HOST", value_parser = host, value_delimiter = ',')]
        address: Vec<String>,
        #[command(flatten)]
        how: IssueArgs,
    },
    /// Issue a certificate for a person, such as an operator, a viewer or support staff
    Operator {
        /// The person's name, as used in grants and the audit log
        name: String,
        #[command(flatten)]
        how: IssueArgs,
    },
    /// Issue a certificate for a front end, such as a mail server or the gateway
    ///
    /// The certificate is signed by the front ends' CA if there is one, and otherwise by the DAG's
    /// CA.
    FrontEnd {
        /// The front end's name. It appears as clients/NAME in grants and the audit log
        name: String,
        #[command(flatten)]
        how: IssueArgs,
    },
    /// Issue a certificate for the backup agent, holdfast-backup
    ///
    /// The certificate is signed by the DAG's CA, because the agent connects to the listener for
    /// operators.
    Backup {
        /// The agent's name, as used in grants
        name: String,
        #[command(flatten)]
        how: IssueArgs,
    },
    /// Issue the certificates for a console service, holdfast-console
    ///
    /// NAME.pem identifies the console to the nodes. NAME-https.pem is shown to browsers and to
    /// other consoles, and cannot be used to call a node.
    Console {
        /// The console's name, as used in grants and the audit log
        name: String,
        /// Host name or IP address under which browsers reach the console. Can be repeated
        /// [default: no certificate for browsers, because another CA issues it]
        #[arg(long, value_name = "HOST", value_parser = host, value_delimiter = ',')]
        address: Vec<String>,
        #[command(flatten)]
        how: IssueArgs,
    },
}

/// Options of every certificate that an authority signs.
#[derive(Debug, clap::Args)]
pub struct IssueArgs {
    /// Directory that contains the CA files and receives the new files [default: tls, or the saved
    /// profile's directory `ca` if only that has a CA]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Validity period, in days or with a unit such as 52w. Limited to the remaining validity of
    /// the CA
    #[arg(long, default_value_t = 365, value_parser = validity_days)]
    days: u64,
    /// Replace an existing certificate of the same name, and generate a new key
    #[arg(long)]
    renew: bool,
}

impl IssueArgs {
    fn folder(&self, enrolled: Option<&Place>) -> PathBuf {
        let own = PathBuf::from(FOLDER);
        let has_ca = |folder: &PathBuf| TlsFiles::in_folder(folder, AUTHORITY).certificate.exists();
        let saved = enrolled.map(Place::authorities).filter(|it| has_ca(it) && !has_ca(&own));
        self.dir.clone().or(saved).unwrap_or(own)
    }
}

/// One pair of files.
#[derive(Debug, Serialize)]
struct Line {
    /// As grants have it.
    name: String,
    certificate: PathBuf,
    key: PathBuf,
    /// False: it was there, and stays.
    made: bool,
    hosts: Vec<String>,
    /// Null where it was not made now.
    ends: Option<String>,
}

/// Carries a command out.
pub fn run(command: Cert, target: &TargetArgs, form: Form) -> Result {
    // Whoever may not read the profile has no use for its CA.
    let profile = target.profile().ok().flatten();
    let enrolled = profile.as_ref().map(|it| &it.place);
    let issue = |signer, name: &str, hosts, how: &IssueArgs| {
        issue_as(signer, name, None, hosts, (how, &how.folder(enrolled)))
    };
    let (lines, next) = match command {
        Cert::Authority { dir, days } => {
            (authorities(&dir, days)?, "dagctl cert node --from dag.toml".to_owned())
        }
        Cert::Node { names, from, address, how } => {
            let here = Some(PathBuf::from("dag.toml")).filter(|file| file.exists());
            let source = match (from.or(here), enrolled) {
                (None, Some(place)) if place.profile().join(TERMS).exists() => {
                    Members::Saved(place.profile().join(TERMS))
                }
                (file, _) => Members::Defined(file.unwrap_or_else(|| target.definition())),
            };
            let nodes = nodes(&names, &source, &address)?;
            let lines =
                nodes.into_iter().map(|(name, hosts)| issue(Signer::Dag, &name, hosts, &how));
            let next = "copy each node's certificate and key, and the CA .pem files, to that \
                        node: docs/tls.md";
            (lines.collect::<Result<_>>()?, next.to_owned())
        }
        Cert::Operator { name, how } => {
            let line = issue(Signer::Dag, &name, Vec::new(), &how)?;
            let next = format!(
                "dagctl access grant {}=operator    (or: viewer, support, provisioner)",
                quoted(&line.name)
            );
            (vec![line], next)
        }
        Cert::Backup { name, how } => {
            let line = issue(Signer::Dag, &name, Vec::new(), &how)?;
            let next = format!("dagctl access grant {}=backup", quoted(&line.name));
            (vec![line], next)
        }
        Cert::Console { name, address, how } => {
            let mut lines = vec![issue(Signer::Dag, &name, Vec::new(), &how)?];
            if !address.is_empty() {
                let file = format!("{}-https", name.trim());
                lines.push(issue_as(
                    Signer::Dag,
                    &name,
                    Some(&file),
                    address,
                    (&how, &how.folder(enrolled)),
                )?);
            }
            let next = format!(
                "dagctl access grant {}=delegate,operator    (or: delegate,support or delegate,viewer)",
                quoted(&lines[0].name)
            );
            (lines, next)
        }
        Cert::FrontEnd { name, how } => {
            let has_own =
                TlsFiles::in_folder(&how.folder(enrolled), CLIENTS_AUTHORITY).certificate.exists();
            let signer = if has_own { Signer::Clients } else { Signer::Dag };
            let line =
                issue(signer, name.strip_prefix("clients/").unwrap_or(&name), Vec::new(), &how)?;
            let next = format!(
                "dagctl access grant {}=mail    (a gateway that creates mailboxes needs mail,creator; \
                 one with `auth.directory` needs mail,login)",
                quoted(&line.name)
            );
            (vec![line], next)
        }
    };
    form.print(&lines, |lines| show(lines))?;
    form.say(format!("\nNext: {next}"));
    Ok(())
}

fn authorities(folder: &Path, days: u64) -> Result<Vec<Line>> {
    let end = after(days);
    let made = make_authorities(folder, end)?;
    let line =
        |name: &str| line(name.to_owned(), folder, name, made.contains(&name).then_some(end));
    Ok(vec![line(AUTHORITY), line(CLIENTS_AUTHORITY)])
}

/// A file that lists the nodes.
enum Members {
    /// A `dag.toml`.
    Defined(PathBuf),
    /// What `init` or `join` has saved. The machine's `dag.toml` is then only the package's sample.
    Saved(PathBuf),
}

/// The nodes meant, each with its hosts.
fn nodes(
    names: &[String],
    source: &Members,
    further: &[String],
) -> Result<Vec<(String, Vec<String>)>> {
    if !further.is_empty() && names.len() != 1 {
        let failure = Failure::new(Exit::Usage, "An address can only be given for a single node.");
        return Err(failure.next("dagctl cert node NAME --address HOST"));
    }
    let (Members::Defined(file) | Members::Saved(file)) = source;
    let dag = match source {
        Members::Defined(_) => {
            (further.is_empty() || file.exists()).then(|| DagFile::read(file)).transpose()?
        }
        Members::Saved(_) => place::load::<Terms>(file)?
            .map(|it| cluster::definition("", &it.layout, Timeouts::Default)),
    };
    let members: Vec<_> = dag.iter().flat_map(DagFile::members).map(|(node, _)| node).collect();
    let known: Vec<&str> = members.iter().map(|node| &*node.name).collect();
    let wanted =
        if names.is_empty() { known.clone() } else { names.iter().map(String::as_str).collect() };
    let node = |name: &str| {
        let member = members.iter().find(|node| node.name.eq_ignore_ascii_case(name));
        let listed =
            member.iter().flat_map(|node| node.addresses()).map(|it| host_of(&it.to_string()));
        let hosts: BTreeSet<String> = listed.chain(further.iter().cloned()).collect();
        match hosts.is_empty() {
            false => Ok((member.map_or(name, |node| &node.name).to_owned(), Vec::from_iter(hosts))),
            true => {
                Err(Failure::new(Exit::Usage, format!("{} has no node {name}.", file.display()))
                    .why(suggestion(name, &known, "nodes"))
                    .next(format!(
                        "dagctl cert node {name} --address HOST    (for a node that joins)"
                    )))
            }
        }
    };
    wanted.into_iter().map(node).collect()
}

/// With `server_file`, the certificate can only serve, and its files get that name.
fn issue_as(
    signer: Signer,
    name: &str,
    server_file: Option<&str>,
    hosts: Vec<String>,
    (how, folder): (&IssueArgs, &Path),
) -> Result<Line> {
    let subject = name.trim();
    let file = server_file.unwrap_or(subject);
    let refused = |why: String| {
        Failure::new(Exit::Usage, format!("{file:.80?} is not a valid name.")).why(why)
    };
    let name = Name::of_subject(signer, &[subject])
        .map_err(|why| refused(format!("that would be {why}")))?;
    if file.contains('/') || [AUTHORITY, CLIENTS_AUTHORITY].contains(&file) {
        return Err(refused(
            "the name is used for its files, so it must not contain `/` or match the name of a CA"
                .into(),
        ));
    }
    let signing = if signer == Signer::Clients { CLIENTS_AUTHORITY } else { AUTHORITY };
    let key = TlsFiles::in_folder(folder, signing).key;
    if !key.exists() {
        let failure =
            Failure::new(Exit::Failed, format!("The CA key {} does not exist.", key.display()));
        return Err(failure
            .next("dagctl cert authority    (or specify the directory of your CA with --dir)"));
    }
    check_private(&key)?;
    if TlsFiles::in_folder(folder, file).certificate.exists() && !how.renew {
        return Ok(line(name.to_string(), folder, file, None));
    }
    let authority = Authority::read(folder, signing)?;
    // OpenSSL and others take no certificate whose authority has ended.
    let end = after(how.days).min(authority.end()?);
    if end <= SystemTime::now() {
        let ended = TlsFiles::in_folder(folder, signing).certificate;
        return Err(Failure::new(Exit::Failed, format!("{} has expired.", ended.display()))
            .why(format!("it was valid until {}", date(end).unwrap_or_default()))
            .next(
                "dagctl cert authority --dir DIRECTORY    (then \"Another authority\" in \
                 docs/tls.md)",
            ));
    }
    let issued = match server_file {
        Some(_) => authority.issue_for_server(subject, hosts.clone(), end)?,
        None => authority.issue_for_hosts(subject, hosts.clone(), end)?,
    };
    issued.write(folder, file)?;
    Ok(Line { hosts, ..line(name.to_string(), folder, file, Some(end)) })
}

fn line(name: String, folder: &Path, file: &str, made_until: Option<SystemTime>) -> Line {
    let TlsFiles { certificate, key, .. } = TlsFiles::in_folder(folder, file);
    let ends = made_until.and_then(date);
    Line { name, certificate, key, made: made_until.is_some(), hosts: Vec::new(), ends }
}

fn date(moment: SystemTime) -> Option<String> {
    time(moment.duration_since(SystemTime::UNIX_EPOCH).ok()?.as_millis() as u64)
}

fn after(days: u64) -> SystemTime {
    SystemTime::now() + Duration::from_secs(days * 86_400)
}

/// An address or a host name, with a port or without.
fn host(typed: &str) -> Result<String, String> {
    if let Ok(address) = typed.trim().trim_matches(['[', ']']).parse::<IpAddr>() {
        return Ok(address.to_canonical().to_string());
    }
    let with_port = typed.parse().or_else(|_| format!("{}:1", typed.trim()).parse::<HostPort>());
    with_port
        .map(|it: HostPort| host_of(&it.to_string()))
        .map_err(|_| "specify an IP address or a host name".into())
}

fn quoted(name: &str) -> String {
    if name.contains(' ') { format!("'{name}'") } else { name.to_owned() }
}

fn show(lines: &[Line]) -> String {
    let rows = lines.iter().map(|line| {
        let ends = line.ends.clone().unwrap_or_else(|| "already exists; kept".to_owned());
        let (certificate, key) =
            (line.certificate.display().to_string(), line.key.display().to_string());
        [line.name.clone(), certificate, key, ends, line.hosts.join(", ")]
    });
    table(["NAME", "CERTIFICATE", "KEY", "EXPIRES", ""], rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A certificate for a year, from an authority that holds until then.
    fn issue_under(end: SystemTime) -> Result<Line> {
        let folder = tempfile::tempdir().unwrap();
        make_authorities(folder.path(), end).unwrap();
        let how = IssueArgs { dir: None, days: 365, renew: false };
        issue_as(Signer::Dag, "ann", None, Vec::new(), (&how, folder.path()))
    }

    #[test]
    fn a_certificate_ends_with_its_authority() {
        let end = after(30);
        assert_eq!(issue_under(end).unwrap().ends, date(end));
        assert!(issue_under(after(3650)).unwrap().ends < date(after(366)));
    }

    #[test]
    fn an_authority_that_has_ended_signs_nothing() {
        let failure = issue_under(SystemTime::now() - Duration::from_secs(60)).unwrap_err();
        assert!(failure.to_string().contains("authority.pem has expired"), "{failure}");
    }
}
