//! The console's certificates. They are read again while it runs, and new connections use the renewed ones.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use active_manager::access::{Name, Nameless, Signer, host_of};
use anyhow::{Context as _, anyhow, ensure};
use certificates::{client, pem, provider};
use dag_admin::way::Way;
use tokio_rustls::rustls::client::verify_server_name;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio_rustls::rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use tokio_rustls::rustls::{ClientConfig, ServerConfig};

use crate::lock;
use crate::settings::Settings;

/// Where the certificates come from.
pub enum Source {
    /// A personal console for a DAG without TLS.
    Plain,
    /// A personal console: the CA, and the person's certificate and key.
    Personal(PathBuf, Option<(PathBuf, PathBuf)>),
    Service(Box<Settings>),
}

pub struct Credentials {
    source: Source,
    loaded: Mutex<Loaded>,
    /// Why the last reload failed.
    failure: Mutex<Option<String>>,
}

#[derive(Default)]
struct Loaded {
    /// Of all files, taken before they were parsed.
    digest: [u8; 32],
    way: Way,
    service: Option<Arc<ServiceTls>>,
}

/// What only a service has.
pub struct ServiceTls {
    name: Name,
    /// For browsers. It accepts a client certificate of the DAG's CA, or none.
    pub server: Arc<ServerConfig>,
    /// For other consoles.
    pub client: Arc<ClientConfig>,
    /// When the certificate for browsers expires, as the time since 1970.
    pub server_expiry: Duration,
    /// The same for the certificate for nodes.
    pub client_expiry: Duration,
}

impl Credentials {
    pub fn open(source: Source) -> anyhow::Result<Self> {
        Ok(Self { loaded: Mutex::new(source.load()?), source, failure: Mutex::default() })
    }

    pub fn way(&self) -> Way {
        lock(&self.loaded).way.clone()
    }

    pub fn service(&self) -> Option<Arc<ServiceTls>> {
        lock(&self.loaded).service.clone()
    }

    /// The name under which nodes know a service.
    pub fn name(&self) -> String {
        self.service().map(|tls| tls.name.to_string()).unwrap_or_default()
    }

    /// Says what to do if a service's certificate for nodes has expired. Nodes then refuse its new connections.
    pub fn expired(&self) -> Option<String> {
        expired("tls", self.service()?.client_expiry)
    }

    /// Whether the files have changed into something unusable.
    pub fn is_failing(&self) -> bool {
        lock(&self.failure).is_some()
    }

    /// Loads the files if they have changed. If they are unusable, the previous certificates stay in use.
    pub fn reload(&self) {
        let digest = self.source.digest();
        if digest == lock(&self.loaded).digest {
            *lock(&self.failure) = None;
            return;
        }
        let is_renamed = |tls: &Arc<ServiceTls>| tls.name.as_str() != self.name();
        let failure = match self.source.load() {
            // Roles are looked up under the name that the console started with.
            Ok(loaded) if loaded.service.as_ref().is_some_and(is_renamed) => {
                Some("tls.certificate has another name, which needs a restart".to_owned())
            }
            Ok(loaded) => {
                *lock(&self.loaded) = loaded;
                tracing::info!("reloaded the certificates; new connections use them");
                None
            }
            Err(error) => Some(format!("{error:#}")),
        };
        let mut last = lock(&self.failure);
        if let Some(error) = failure.as_ref().filter(|_| failure != *last) {
            tracing::error!(%error, "cannot reload the certificates; the previous ones stay in use");
        }
        *last = failure;
    }
}

impl Source {
    fn digest(&self) -> [u8; 32] {
        let mut files: Vec<&PathBuf> = Vec::new();
        match self {
            Self::Plain => {}
            Self::Personal(authority, identity) => {
                files.push(authority);
                files.extend(identity.iter().flat_map(|(certificate, key)| [certificate, key]));
            }
            Self::Service(settings) => {
                let (tls, https) = (settings.tls.iter(), settings.https.iter());
                files.extend(tls.flat_map(|it| [&it.authority, &it.certificate, &it.key]));
                files.extend(https.flat_map(|it| [&it.certificate, &it.key]));
            }
        }
        let mut hasher = blake3::Hasher::new();
        for file in files {
            hasher.update(&std::fs::read(file).unwrap_or_default());
        }
        hasher.finalize().into()
    }

    fn load(&self) -> anyhow::Result<Loaded> {
        let digest = self.digest();
        let (way, service) = match self {
            Self::Plain => (Way::default(), None),
            Self::Personal(authority, identity) => {
                let identity = identity.as_ref().map(|(certificate, key)| (&**certificate, &**key));
                (Way::with_tls(authority, identity)?, None)
            }
            Self::Service(settings) => {
                let tls = settings.tls.as_ref().context("[tls] is missing")?;
                let service = Arc::new(ServiceTls::load(settings, tls)?);
                (Way::with_tls(&tls.authority, Some((&tls.certificate, &tls.key)))?, Some(service))
            }
        };
        // This key can act for any person, so a warning would not be enough.
        way.check_key()?;
        Ok(Loaded { digest, way, service })
    }
}

impl ServiceTls {
    fn load(settings: &Settings, tls: &crate::settings::Tls) -> anyhow::Result<Self> {
        let mut roots = read("tls.authority", &tls.authority, pem::roots)?;
        let verifier =
            WebPkiClientVerifier::builder_with_provider(Arc::new(roots.clone()), provider());
        let own = Pair::read("tls", &tls.certificate, &tls.key)?;
        let https = settings.https.as_ref().context("[https] is missing")?;
        let shown = Pair::read("https", &https.certificate, &https.key)?;
        for node in settings.nodes.iter().map(ToString::to_string) {
            ensure!(
                !is_valid_for(&own.chain[0], &host_of(&node)),
                "tls.certificate is a node's certificate: it is valid for {node}. Issue the \
                 console's own with `dagctl cert console`"
            );
        }
        // Behind a proxy, browsers see the proxy's certificate.
        let host = settings.url.bare_host();
        ensure!(
            settings.proxy.is_some() || is_valid_for(&shown.chain[0], host),
            "https.certificate is not valid for {host}, the host of `url`. Correct `url`, or issue \
             a certificate with `dagctl cert console NAME --address {host}`"
        );
        let name = name_in(&own.chain[0]).context("tls.certificate has no usable name")?;
        let (server_expiry, client_expiry) = (shown.expiry, own.expiry);
        let mismatch =
            |section| format!("{section}.key is not a usable key of {section}.certificate");
        let mut server = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()?
            .with_client_cert_verifier(verifier.allow_unauthenticated().build()?)
            .with_single_cert(shown.chain, shown.key)
            .with_context(|| mismatch(shown.section))?;
        server.alpn_protocols = vec![b"http/1.1".to_vec()];
        if !settings.peers.is_empty() {
            // Another console may present a public certificate to browsers.
            roots.extend(client::system_roots().roots);
        }
        let client = client::trusting(roots)
            .with_client_auth_cert(own.chain, own.key)
            .with_context(|| mismatch(own.section))?;
        Ok(Self {
            name,
            server: server.into(),
            client: client.into(),
            server_expiry,
            client_expiry,
        })
    }
}

/// A certificate with its key.
struct Pair {
    section: &'static str,
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    expiry: Duration,
}

impl Pair {
    fn read(section: &'static str, certificate: &Path, key: &Path) -> anyhow::Result<Self> {
        let (expiry, chain) = read(&format!("{section}.certificate"), certificate, |text| {
            let chain = pem::chain(text)?;
            Ok((pem::expiry(&chain[0])?, chain))
        })?;
        let key = read(&format!("{section}.key"), key, pem::key)?;
        Ok(Self { section, chain, key, expiry })
    }
}

/// Says what to do if the certificate of this section of the configuration has expired.
pub fn expired(section: &str, expiry: Duration) -> Option<String> {
    let end = jiff::Timestamp::from_second(expiry.as_secs().try_into().ok()?).ok()?;
    (end < jiff::Timestamp::now()).then(|| {
        format!(
            "The console's {section}.certificate expired at {end}. Issue a new one with `dagctl \
             cert console` and replace the files; no restart is needed."
        )
    })
}

fn is_valid_for(certificate: &CertificateDer<'_>, host: &str) -> bool {
    match (ParsedCertificate::try_from(certificate), ServerName::try_from(host)) {
        (Ok(certificate), Ok(name)) => verify_server_name(&certificate, &name).is_ok(),
        _ => false,
    }
}

fn read<T>(
    name: &str,
    path: &Path,
    parse: impl FnOnce(&[u8]) -> Result<T, String>,
) -> anyhow::Result<T> {
    pem::load(name, path, parse).map(|(_, parsed)| parsed).map_err(|problem| anyhow!(problem))
}

/// The name in a certificate of the DAG's CA, as nodes read it.
pub fn name_in(certificate: &CertificateDer<'_>) -> Result<Name, Nameless> {
    let names = pem::common_names(certificate).ok_or(Nameless::Unprintable);
    Name::of_subject(Signer::Dag, &names?)
}

/// When a certificate expires. One that cannot be read has expired.
pub fn end_of(certificate: &CertificateDer<'_>) -> SystemTime {
    SystemTime::UNIX_EPOCH + pem::expiry(certificate).unwrap_or_default()
}
