//! The three files of TLS: read, and checked as the others will check them.
//!
//! A certificate that does not hold is found at the start of the node that has it, with its reason,
//! and not later on another node. So the node tries its own: as a client (the others' listeners ask
//! for one) and as a server under each address on which it listens.

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use active_manager::access::{Name, Signer};
use certificates::pem::{self, Loaded, chain, key, load, roots};
use certificates::{client, provider};
use dag_types::Millis;
use serde::Deserialize;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::rustls::server::danger::ClientCertVerifier;
use tokio_rustls::rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::version::TLS13;
use tokio_rustls::rustls::{CertificateError, Error, RootCertStore, ServerConfig};

use super::identity::AnyoneVerifier;
use crate::clock;

/// The settings `[tls]`. A relative path starts at the node's `root`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct TlsSettings {
    /// The node's certificate, and what stands between it and the authority; PEM.
    pub certificate: PathBuf,
    /// The certificate's private key; PEM.
    pub key: PathBuf,
    /// Whose certificates are taken from others; PEM, one or several.
    pub authority: PathBuf,
    /// Whose certificates open the front ends' listener too, and no other: what a front end shows
    /// is then of no use among nodes and operators. PEM, one or several.
    pub clients_authority: Option<PathBuf>,
    /// Lets front ends in that show no certificate. Nodes and operators always show one.
    pub clients_anonymous: bool,
    /// A name that is an operator on this node whatever the grants say: for lost keys. Read again on SIGHUP.
    pub operator: Option<String>,
}

impl TlsSettings {
    /// The name in `operator`, or what is wrong with it.
    pub fn operator(&self) -> Result<Option<Name>, String> {
        let read = |typed: &String| match Name::parse(typed) {
            Ok(name) if name.is_of_clients() => Err(format!(
                "tls.operator: {name} is a front-end name; an operator needs a name issued by \
                 tls.authority"
            )),
            name => {
                name.map_err(|why| format!("tls.operator: {typed:?} is not a valid name: {why}"))
            }
        };
        self.operator.as_ref().map(read).transpose()
    }
}

/// A certificate that ends within this time is warned of.
const SOON: Duration = dag_node::node::certificates::EXPIRY_NOTICE;

/// Something to do about the files that does not keep them from being used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Warning {
    /// Its stable name in a status.
    pub code: &'static str,
    /// What, and what to do.
    pub text: String,
}

/// Where the files are, and the addresses that the certificate has to name.
#[derive(Debug, Clone)]
pub struct Places {
    certificate: PathBuf,
    key: PathBuf,
    authority: PathBuf,
    clients: Option<PathBuf>,
    shown: Vec<(&'static str, SocketAddr)>,
}

/// The files as they are on disk.
#[derive(Clone, PartialEq, Eq)]
pub struct Texts {
    /// Of the certificate.
    pub certificate: Vec<u8>,
    /// Of the key.
    pub key: Vec<u8>,
    /// Of the authority.
    pub authority: Vec<u8>,
    /// Of the front ends' authority; empty where there is none.
    pub clients: Vec<u8>,
}

/// A key is among them.
impl fmt::Debug for Texts {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Texts")
    }
}

/// The files, fit for use.
#[derive(Debug)]
pub struct Files {
    /// As they were read.
    pub texts: Texts,
    /// What should be done about them.
    pub warnings: Vec<Warning>,
    /// When the certificate ends; since 1970.
    pub ends: Millis,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
    /// Those of the front ends too.
    client_roots: Arc<RootCertStore>,
}

impl Places {
    /// All three or none: the settings that are missing are named.
    pub fn new(
        settings: &TlsSettings,
        root: &Path,
        shown: &[(&'static str, SocketAddr)],
    ) -> Result<Self, Vec<String>> {
        let all = [
            ("certificate", &settings.certificate),
            ("key", &settings.key),
            ("authority", &settings.authority),
        ];
        let missing = all.iter().filter(|(_, path)| path.as_os_str().is_empty());
        let missing = missing.map(|(name, _)| {
            format!("tls.{name}: not set; certificate, key and authority must be set together")
        });
        let missing: Vec<String> = missing.collect();
        if !missing.is_empty() {
            return Err(missing);
        }
        // Who listens everywhere is reached by addresses that are not known here.
        let shown = shown.iter().filter(|(_, address)| !address.ip().is_unspecified());
        Ok(Self {
            certificate: root.join(&settings.certificate),
            key: root.join(&settings.key),
            authority: root.join(&settings.authority),
            clients: settings.clients_authority.as_ref().map(|path| root.join(path)),
            shown: shown.copied().collect(),
        })
    }

    /// The address from which to connect, because other nodes accept only one that the certificate lists. It is the
    /// one that the route has now if that is listed, and otherwise the first on which this node listens.
    pub fn source(&self, files: &Files, routed: SocketAddr) -> Option<IpAddr> {
        let listening = self.shown.iter().map(|(_, address)| *address);
        let is_usable = |it: &SocketAddr| {
            it.is_ipv4() == routed.is_ipv4()
                && !it.ip().is_loopback()
                && files.check_as_server(*it, UnixTime::now()).is_ok()
        };
        [routed].into_iter().chain(listening).find(is_usable).map(|it| it.ip())
    }

    /// Reads and checks everything; the error has all that is wrong.
    pub fn read(&self) -> Result<Files, Vec<String>> {
        let certificate = load("tls.certificate", &self.certificate, chain);
        let key = load("tls.key", &self.key, key);
        let authority = load("tls.authority", &self.authority, roots);
        let clients = self.clients.as_ref().map(|path| load("tls.clients_authority", path, roots));
        let clients = clients.unwrap_or_else(|| Ok((Vec::new(), RootCertStore::empty())));
        let files = match (certificate, key, authority, clients) {
            (Ok(certificate), Ok(key), Ok(authority), Ok(clients)) => {
                Files::new(certificate, key, authority, clients)
            }
            (certificate, key, authority, clients) => {
                let problems = [certificate.err(), key.err(), authority.err(), clients.err()];
                return Err(problems.into_iter().flatten().collect());
            }
        };
        let mut problems = self.problems(&files);
        let ends = end_of(&files.chain[0]).unwrap_or_else(|problem| {
            problems.push(format!("tls.certificate: {} {problem}", self.certificate.display()));
            Millis(0)
        });
        if !problems.is_empty() {
            return Err(problems);
        }
        let warnings = exposed(&self.key).into_iter().chain(ends_soon(&self.certificate, ends));
        Ok(Files { warnings: warnings.collect(), ends, ..files })
    }

    /// What the others would find wrong, and what TLS itself would.
    fn problems(&self, files: &Files) -> Vec<String> {
        let mut problems = Vec::new();
        if let Err(error) =
            CertifiedKey::from_der(files.chain.clone(), files.key.clone_key(), &provider())
        {
            let why = match error {
                Error::InconsistentKeys(_) => "does not match tls.certificate".to_owned(),
                error => format!("cannot be used: {error}"),
            };
            problems.push(format!("tls.key: {} {why}", self.key.display()));
        }
        let place = format!("tls.certificate: {}", self.certificate.display());
        let now = UnixTime::now();
        if let Err(error) = files.check_as_client(now) {
            problems.push(format!("{place} {}", words(&error, "clientAuth")));
            return problems;
        }
        for (name, address) in &self.shown {
            let Err(error) = files.check_as_server(*address, now) else { continue };
            problems.push(match &error {
                Error::InvalidCertificate(
                    CertificateError::NotValidForName
                    | CertificateError::NotValidForNameContext { .. },
                ) => format!(
                    "{place} is not valid for {ip}, the address of listen.{name}, so clients \
                     would reject it; reissue it with the subject alternative name IP:{ip}",
                    ip = address.ip()
                ),
                error => format!("{place} {}", words(error, "serverAuth")),
            });
        }
        problems
    }
}

/// Who else may read a private key.
pub fn exposed(key: &Path) -> Option<Warning> {
    let mode = std::fs::metadata(key).map_or(0, |found| found.permissions().mode());
    let text = format!(
        "the private key {key} is accessible to users other than its owner (mode {mode:03o}); \
         run: chmod 600 {key}",
        key = key.display(),
        mode = mode & 0o777,
    );
    (mode & 0o077 != 0).then_some(Warning { code: "TLS_KEY_EXPOSED", text })
}

/// A certificate that has to be renewed soon, or should have been.
pub fn ends_soon(certificate: &Path, ends: Millis) -> Option<Warning> {
    let left = ends.saturating_sub(clock::wall());
    let when = match left {
        Millis(0) => "has expired".to_owned(),
        _ => format!("expires within {} days", SOON.as_secs() / 86_400),
    };
    let text = format!(
        "the certificate {} {when}; replace the file, which is reloaded without a restart",
        certificate.display(),
    );
    (u128::from(left.0) < SOON.as_millis())
        .then_some(Warning { code: "TLS_CERTIFICATE_ENDS", text })
}

/// Who may come in through a listener.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Guests {
    /// Who shows a certificate of the authority.
    Members,
    /// Or one of the front ends' authority.
    Clients,
    /// Whoever reaches it.
    Anyone,
}

impl Files {
    fn new(
        (certificate, chain): Loaded<Vec<CertificateDer<'static>>>,
        (key, private): Loaded<PrivateKeyDer<'static>>,
        (authority, roots): Loaded<RootCertStore>,
        (clients, mut client_roots): Loaded<RootCertStore>,
    ) -> Self {
        client_roots.extend(roots.roots.iter().cloned());
        Self {
            texts: Texts { certificate, key, authority, clients },
            warnings: Vec::new(),
            ends: Millis(0),
            chain,
            key: private,
            roots: Arc::new(roots),
            client_roots: Arc::new(client_roots),
        }
    }

    fn verifier(roots: &Arc<RootCertStore>) -> Result<Arc<dyn ClientCertVerifier>, String> {
        WebPkiClientVerifier::builder_with_provider(roots.clone(), provider())
            .build()
            .map_err(|error| error.to_string())
    }

    /// Which authority signed a caller's chain; none where neither did, or it does not hold now.
    pub fn signer(&self, chain: &[CertificateDer<'_>]) -> Option<Signer> {
        let (end, between) = chain.split_first()?;
        let holds = |roots| {
            Self::verifier(roots)
                .is_ok_and(|it| it.verify_client_cert(end, between, UnixTime::now()).is_ok())
        };
        match holds(&self.roots) {
            true => Some(Signer::Dag),
            false => holds(&self.client_roots).then_some(Signer::Clients),
        }
    }

    /// As another node's listener checks who connects.
    fn check_as_client(&self, at: UnixTime) -> Result<(), Error> {
        let verifier = Self::verifier(&self.roots).map_err(Error::General)?;
        verifier.verify_client_cert(&self.chain[0], &self.chain[1..], at).map(|_| ())
    }

    /// As whoever connects checks this node.
    fn check_as_server(&self, address: SocketAddr, at: UnixTime) -> Result<(), Error> {
        let name = ServerName::IpAddress(address.ip().into());
        let (end, between) = (&self.chain[0], &self.chain[1..]);
        client::verify(self.roots.clone(), end, between, &name, at)
    }

    /// What a listener shows, and whom it lets in. All clients are young enough for TLS 1.3, so nothing older is spoken.
    pub fn server(&self, guests: Guests) -> Result<Arc<ServerConfig>, String> {
        let builder = ServerConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&TLS13])
            .map_err(|error| error.to_string())?;
        let builder = match guests {
            Guests::Members => builder.with_client_cert_verifier(Self::verifier(&self.roots)?),
            Guests::Clients => {
                builder.with_client_cert_verifier(Self::verifier(&self.client_roots)?)
            }
            Guests::Anyone => builder.with_client_cert_verifier(Arc::new(AnyoneVerifier(
                Self::verifier(&self.client_roots)?,
            ))),
        };
        let mut server = builder
            .with_single_cert(self.chain.clone(), self.key.clone_key())
            .map_err(|error| error.to_string())?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        // Whoever resumes a session shows no certificate again, though it may have ended meanwhile.
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(Arc::new(server))
    }
}

/// When a certificate ends; since 1970.
pub fn end_of(certificate: &CertificateDer<'_>) -> Result<Millis, String> {
    pem::expiry(certificate).map(|expiry| Millis(expiry.as_millis() as u64))
}

/// Why a certificate does not hold.
fn words(error: &Error, usage: &str) -> String {
    match error {
        Error::InvalidCertificate(reason) => match reason {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => {
                "has expired; check this machine's clock, or issue a new one".into()
            }
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                "is not valid yet; compare its dates with this machine's clock".into()
            }
            CertificateError::UnknownIssuer => {
                "was not issued by tls.authority; all certificates of a DAG must come from the \
                 same CA"
                    .into()
            }
            CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
                format!(
                    "is missing the extended key usage {usage}; a node needs serverAuth and \
                     clientAuth"
                )
            }
            reason => format!("cannot be used: {reason}"),
        },
        error => format!("cannot be used: {error}"),
    }
}

#[cfg(test)]
#[path = "files_test.rs"]
mod tests;
