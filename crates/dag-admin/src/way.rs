//! How a node is reached: plainly, or with TLS.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use dag_api::{Problem, Reason};
use dag_client::tls::{Tls, Trouble};
use host_port::HostPort;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// The way to nodes.
#[derive(Debug, Clone, Default)]
pub struct Way {
    tls: Option<Tls>,
    /// The file of the key that is shown.
    key: Option<PathBuf>,
    /// Why the command is given, for the audit.
    pub reason: String,
}

impl Way {
    /// Uses TLS with this CA certificate, and with this client certificate and key if there are any.
    pub fn with_tls(authority: &Path, identity: Option<(&Path, &Path)>) -> Result<Self> {
        let tls = Tls::read(authority, identity)
            .map_err(|error| Failure::new(Exit::Usage, "Cannot read the TLS files.").why(error))?;
        let key = identity.map(|(_, key)| key.to_owned());
        Ok(Self { tls: Some(tls.user_agent("dagctl")), key, ..Self::default() })
    }

    /// Refuses where everybody may read the key that is shown.
    pub fn check_key(&self) -> Result {
        self.key.as_deref().map_or(Ok(()), check_private)
    }

    /// Certificates for a mail client.
    pub fn tls(&self) -> Option<Tls> {
        self.tls.clone()
    }

    /// An address as a URL.
    pub fn url(&self, address: impl std::fmt::Display) -> String {
        let scheme = if self.tls.is_some() { "https" } else { "http" };
        format!("{scheme}://{address}")
    }

    /// Connects. The error says what people can do about it.
    pub async fn connect(
        &self,
        address: &HostPort,
        limit: std::time::Duration,
        shape: impl FnOnce(Endpoint) -> Endpoint,
    ) -> Result<Channel, Status> {
        let endpoint = Endpoint::from_shared(self.url(address))
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        let endpoint = match &self.tls {
            None => endpoint,
            Some(tls) => tls.secure(endpoint).map_err(Status::invalid_argument)?,
        };
        // tonic's own timeout ends before the TLS handshake, which a frozen node never answers.
        let connected = tokio::time::timeout(limit, shape(endpoint).connect()).await;
        let connected = connected.map_err(|_| Status::unavailable("is not responding"))?;
        connected.map_err(|error| {
            Status::unavailable(match Trouble::of(&error) {
                Some(trouble) => advice(trouble),
                None => "is not responding".to_owned(),
            })
        })
    }
}

/// Refuses a key file that everybody may read.
pub fn check_private(key: &Path) -> Result {
    let mode = std::fs::metadata(key).map_or(0, |found| found.permissions().mode() & 0o777);
    if mode & 0o004 == 0 {
        return Ok(());
    }
    let key = key.display();
    let text = format!(
        "every user on this machine can read {key} (mode {mode:03o}) and act under its name; if \
         the key may have been copied, block that name (`dagctl access whoami` shows it)"
    );
    let problem = Problem::new(Reason::KeyExposed, text).next(format!("chmod 600 {key}"));
    Err(Failure::of_problem("The key is not private.", &problem))
}

/// What a call's failure says about the way to the node, in words. What the node itself says stays
/// as it is.
pub fn lost(status: Status) -> Status {
    if Problem::from_status(&status).is_some() {
        return status;
    }
    match (Trouble::of(&status), status.code()) {
        (Some(trouble), _) => Status::unavailable(advice(trouble)),
        (None, Code::Unavailable) => Status::unavailable("is not responding"),
        (None, _) => status,
    }
}

/// What is wrong, and which option helps.
fn advice(trouble: Trouble) -> String {
    let option = match trouble {
        Trouble::NodeSpeaksTls => "specify the CA certificate with --tls-authority",
        Trouble::NodeSpeaksPlainly => {
            "omit --tls-authority and unset HOLDFAST_TLS_AUTHORITY, or check the port"
        }
        Trouble::CertificateWanted | Trouble::CertificateRefused => {
            "specify a certificate from the DAG's CA with --tls-certificate and --tls-key"
        }
        Trouble::NodeOfAnotherAuthority => {
            "check --tls-authority, and that this node belongs to the intended DAG"
        }
        Trouble::NodeOfAnotherName => "use an address listed in the certificate, or reissue it",
        Trouble::NodeExpired => "reissue it (docs/tls.md)",
    };
    format!("{trouble}; {option}")
}
