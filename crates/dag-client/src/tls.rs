//! TLS of a client: whom it trusts, what it shows, and what to make of it when that fails.
//!
//! A node's certificate names the address that it is reached by, so a node is checked under the
//! host of its endpoint. What TLS libraries say when something does not fit helps nobody, and parts
//! of it come from the other side; [`Trouble`] says it in words.

use std::error::Error;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use tonic::transport::{Certificate, ClientTlsConfig, Endpoint, Identity};

/// The limit of a handshake, which an endpoint's `connect_timeout` does not cover. Without it, a channel would wait
/// for ever for a node that accepted the connection and then lost power.
const HANDSHAKE: Duration = Duration::from_secs(5);

/// Certificates for connections to a DAG that has TLS.
#[derive(Clone)]
pub struct Tls {
    config: ClientTlsConfig,
    /// Where it was read from, and what stood there.
    files: Option<Arc<Files>>,
    user_agent: Option<&'static str>,
    person: Option<Arc<str>>,
}

struct Files {
    authority: PathBuf,
    identity: Option<(PathBuf, PathBuf)>,
    digest: blake3::Hash,
}

/// A file that cannot be used.
#[derive(Debug, thiserror::Error)]
#[error("cannot read {path}: {cause}")]
pub struct Unreadable {
    path: String,
    cause: std::io::Error,
}

impl Tls {
    /// Trusts nodes of this authority; PEM, one certificate or several.
    pub fn new(authority: impl AsRef<[u8]>) -> Self {
        let config = ClientTlsConfig::new()
            .ca_certificate(Certificate::from_pem(without_mark(authority.as_ref())))
            .timeout(HANDSHAKE);
        Self { config, files: None, user_agent: None, person: None }
    }

    /// Shows this certificate to nodes that ask for one; both PEM.
    pub fn identity(self, certificate: impl AsRef<[u8]>, key: impl AsRef<[u8]>) -> Self {
        let (certificate, key) = (without_mark(certificate.as_ref()), without_mark(key.as_ref()));
        let config = self.config.identity(Identity::from_pem(certificate, key));
        Self { config, files: None, ..self }
    }

    /// From files: the authority's, and a certificate with its key. A client reads them again when a node fails, so
    /// they can be renewed while it runs.
    pub fn read(authority: &Path, identity: Option<(&Path, &Path)>) -> Result<Self, Unreadable> {
        let read = |path: &Path| {
            let path_text = path.display().to_string();
            std::fs::read(path).map_err(|cause| Unreadable { path: path_text, cause })
        };
        let mut texts = read(authority)?;
        let mut tls = Self::new(&texts);
        if let Some((certificate, key)) = identity {
            let (certificate, key) = (read(certificate)?, read(key)?);
            tls = tls.identity(&certificate, &key);
            texts.extend(certificate.into_iter().chain(key));
        }
        let identity = identity.map(|(certificate, key)| (certificate.into(), key.into()));
        let files = Files { authority: authority.into(), identity, digest: blake3::hash(&texts) };
        Ok(Self { files: Some(Arc::new(files)), ..tls })
    }

    /// Names the program to the nodes.
    pub fn user_agent(self, name: &'static str) -> Self {
        Self { user_agent: Some(name), ..self }
    }

    /// The file of the CA certificate, if it was read from files.
    pub fn authority_file(&self) -> Option<&Path> {
        Some(&self.files.as_ref()?.authority)
    }

    /// The files of the client's certificate and key, if it was read from files and has any.
    pub fn identity_files(&self) -> Option<(&Path, &Path)> {
        let (certificate, key) = self.files.as_ref()?.identity.as_ref()?;
        Some((certificate, key))
    }

    /// Makes every call for this person. Nodes accept that only from a certificate with the role `delegate`.
    pub fn on_behalf_of(self, person: &str) -> Self {
        Self { person: Some(person.into()), ..self }
    }

    pub(crate) fn person(&self) -> Option<&str> {
        self.person.as_deref()
    }

    /// What its files hold now, if that is something else.
    pub(crate) fn renewed(&self) -> Option<Self> {
        let old = self.files.as_ref()?;
        let identity = old.identity.as_ref().map(|(certificate, key)| (&**certificate, &**key));
        let new = Self::read(&old.authority, identity).ok()?;
        (new.files.as_ref()?.digest != old.digest).then_some(Self {
            user_agent: self.user_agent,
            person: self.person.clone(),
            ..new
        })
    }

    /// Adds it to an `https` endpoint. The error is in words.
    pub fn secure(&self, endpoint: Endpoint) -> Result<Endpoint, String> {
        let named = match self.user_agent {
            Some(name) => endpoint.user_agent(name),
            None => Ok(endpoint),
        };
        let secured = named.and_then(|endpoint| endpoint.tls_config(self.config.clone()));
        let files = self.identity_files().map_or_else(String::new, |(certificate, key)| {
            format!(" ({} with the key {})", certificate.display(), key.display())
        });
        secured.map_err(|error| format!("cannot use the certificates{files}: {}", chain(&error)))
    }
}

/// The PEM parser would skip the first section if a byte order mark stood before it.
fn without_mark(pem: &[u8]) -> &[u8] {
    pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(pem)
}

/// Keys are in it.
impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls")
    }
}

/// What is wrong between a client and a node, as far as it is about TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trouble {
    /// The node has TLS and the client was not told to use it.
    NodeSpeaksTls,
    /// The client uses TLS and the node has none.
    NodeSpeaksPlainly,
    /// The node takes only those who show a certificate.
    CertificateWanted,
    /// The node does not take the certificate that was shown.
    CertificateRefused,
    /// The client does not trust whoever signed the node's certificate.
    NodeOfAnotherAuthority,
    /// The node's certificate does not name the address.
    NodeOfAnotherName,
    /// The node's certificate is over, or not valid yet.
    NodeExpired,
}

/// What stands in the words of an error, and what it means. Causes get lost on their way through
/// HTTP/2, so that their words are all that is left.
const SIGNS: [(&str, Trouble); 13] = [
    ("this listener of Holdfast speaks TLS", Trouble::NodeSpeaksTls),
    ("InvalidContentType", Trouble::NodeSpeaksPlainly),
    ("alert: CertificateRequired", Trouble::CertificateWanted),
    ("alert: UnknownCA", Trouble::CertificateRefused),
    ("alert: DecryptError", Trouble::CertificateRefused),
    ("alert: BadCertificate", Trouble::CertificateRefused),
    ("alert: CertificateExpired", Trouble::CertificateRefused),
    ("alert: CertificateUnknown", Trouble::CertificateRefused),
    ("alert: UnsupportedCertificate", Trouble::CertificateRefused),
    ("invalid peer certificate: UnknownIssuer", Trouble::NodeOfAnotherAuthority),
    ("invalid peer certificate: BadSignature", Trouble::NodeOfAnotherAuthority),
    ("invalid peer certificate: certificate not valid for name", Trouble::NodeOfAnotherName),
    ("invalid peer certificate: certificate expired", Trouble::NodeExpired),
];

impl Trouble {
    /// What an error has to do with TLS; `None` where nothing.
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        let words = chain(error);
        SIGNS.iter().find(|(sign, _)| words.contains(sign)).map(|(_, trouble)| *trouble)
    }
}

impl Trouble {
    /// Whether it ended the connection before any call was read.
    pub(crate) fn came_first(self) -> bool {
        self != Self::NodeSpeaksPlainly
    }
}

impl fmt::Display for Trouble {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NodeSpeaksTls => "the node requires TLS, but the client connected without TLS",
            Self::NodeSpeaksPlainly => {
                "the node does not use TLS, but the client connected with TLS"
            }
            Self::CertificateWanted => {
                "the node requires a client certificate from its CA, but none was presented"
            }
            Self::CertificateRefused => {
                "the node rejected the client certificate: it is from another CA, has expired, or \
                 is not valid for client authentication"
            }
            Self::NodeOfAnotherAuthority => {
                "the node's certificate was not issued by the trusted CA"
            }
            Self::NodeOfAnotherName => "the node's certificate is not valid for this address",
            Self::NodeExpired => "the node's certificate has expired",
        })
    }
}

/// An error with its causes.
fn chain(error: &(dyn Error + 'static)) -> String {
    let mut words = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        words = format!("{words}: {error}");
        cause = error.source();
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trouble_is_found_in_the_words_of_any_cause() {
        #[derive(Debug, thiserror::Error)]
        #[error("transport error")]
        struct Outer(#[source] std::io::Error);
        let cause = "received fatal alert: CertificateRequired";
        let error = Outer(std::io::Error::other(cause));
        assert_eq!(Trouble::of(&error), Some(Trouble::CertificateWanted));
        let refused = std::io::Error::from(std::io::ErrorKind::ConnectionRefused);
        assert_eq!(Trouble::of(&Outer(refused)), None);
    }

    #[test]
    fn keys_are_not_printed() {
        let tls = Tls::new("authority").identity("certificate", "secret");
        assert_eq!(format!("{tls:?}"), "Tls");
    }
}
