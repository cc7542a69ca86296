//! What `dagctl init`, `invite` and `join` do to machines and clusters. The crate [`enrolment`] decides.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`inviter`] | listens for newcomers, and stores the ledger |
//! | [`signer`] | certifies their keys |
//! | [`cluster`] | creates the cluster, grants roles and adds nodes |
//! | [`newcomer`] | presents a token, and resumes an interrupted attempt |
//! | [`inspection`] | examines a machine before its token is used |
//! | [`installation`] | writes certificates, keys and the profile |
//! | `attendant` | the same for a backup agent or a console |
//! | [`settings`] | changes single keys of a configuration file |
//! | [`profile`] | the nodes and the certificate that `init` or `join` has saved |
//! | [`configuration`] | the texts of `holdfast.toml` and `front.toml` |
//! | [`services`] | starts the daemons, with or without systemd |
//! | `pid_file` | finds a daemon that runs without systemd |
//! | [`place`] | paths, locks and durable files |
//! | [`wire`] | TLS with a pinned CA, and frames |

mod attendant;
pub mod cluster;
pub mod configuration;
pub mod inspection;
pub mod installation;
pub mod inviter;
pub mod newcomer;
mod pid_file;
pub mod place;
pub mod profile;
pub mod services;
pub mod settings;
pub mod signer;
pub mod wire;

use std::net::IpAddr;
use std::time::SystemTime;

use enrolment::layout::Machine;
use enrolment::refusal::Refusal;

use crate::exit::Exit;
use crate::failure::Failure;

/// A failure with the code of a refusal, which people see too.
pub fn refused(refusal: Refusal, what: impl AsRef<str>) -> Failure {
    let exit = match refusal {
        Refusal::TokenInvalid => Exit::Usage,
        Refusal::InviterUnavailable => Exit::Unreachable,
        _ => Exit::Failed,
    };
    let failure = Failure::new(exit, format!("{} ({})", what.as_ref(), refusal.code()));
    Failure { reason: Some(refusal.code()), ..failure }
}

/// Parses an IP address from the command line.
pub fn address(text: &str) -> Result<IpAddr, String> {
    let parsed = text.trim().trim_matches(['[', ']']).parse::<IpAddr>();
    parsed.map(|it| it.to_canonical()).map_err(|_| {
        format!("{text:.80?} is not an IP address; host names and ports are not accepted here")
    })
}

/// Seconds since 1970.
fn now() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs())
}

fn date(seconds: u64) -> String {
    crate::time::time(seconds.saturating_mul(1000)).unwrap_or_default()
}

fn random() -> [u8; 32] {
    let mut bytes = [0; 32];
    certificates::provider()
        .secure_random
        .fill(&mut bytes)
        .expect("the kernel provides random bytes");
    bytes
}

/// Parses `NAME=IP[@SITE]`.
pub fn node(text: &str) -> Result<Machine, String> {
    let (name, rest) = text.split_once('=').ok_or("use NAME=IP, for example n1=192.0.2.1")?;
    let (ip, site) = rest.split_once('@').unwrap_or((rest, ""));
    let address = address(ip)?.to_string();
    Ok(Machine {
        name: name.trim().into(),
        address,
        site: site.trim().into(),
        ..Machine::default()
    })
}

/// Parses a domain name.
pub fn host_name(text: &str) -> Result<String, String> {
    let name = idna::domain_to_ascii_strict(text.trim().trim_end_matches('.')).ok();
    let is_domain = |name: &String| name.contains('.') && name.parse::<IpAddr>().is_err();
    name.filter(is_domain).ok_or_else(|| "specify a domain name, such as example.org".into())
}
