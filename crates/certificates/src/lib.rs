//! A server's certificate and key, loaded from PEM files and reloaded while connections stay open.
//!
//! [`ServerCertificate`] is for listeners that ask clients for no certificate. It may come from any CA, so only its
//! form and its key are checked. An expired certificate still loads: that must not stop a server from starting.
//! Listeners that authenticate their clients build their own configuration from the parts in [`pem`].
//!
//! [`authority`] creates CAs and issues their certificates, and [`client`] configures the other end of a connection.

#![forbid(unsafe_code)]

pub mod authority;
pub mod client;
pub mod details;
pub mod pem;

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::server::{ClientHello, ResolvesServerCert};
use tokio_rustls::rustls::sign::CertifiedKey;
use tokio_rustls::rustls::{Error, ServerConfig};

use crate::details::Details;

/// Log filters that were written for the earlier name of this crate still match its events.
const LOG_TARGET: &str = "server_tls";

/// The cryptography of every TLS connection.
#[expect(deprecated, reason = "ring lacks post-quantum algorithms, but tonic and rcgen use it too")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(ring::default_provider())
}

/// Where a certificate comes from, and how it is offered.
#[derive(Debug, Clone)]
pub struct Source {
    /// The table of the configuration that has the keys `certificate` and `key`. Errors name them.
    pub section: &'static str,
    /// The certificate, followed by its intermediate certificates.
    pub certificate: PathBuf,
    /// The private key.
    pub key: PathBuf,
    /// The application protocols to offer by ALPN.
    pub protocols: &'static [&'static str],
}

/// The certificate that a listener presents to new connections.
#[derive(Debug)]
pub struct ServerCertificate {
    source: Source,
    /// Has further certificates, which are chosen by SNI.
    directory: Option<PathBuf>,
    state: Mutex<State>,
}

/// Usable certificates, the default one first.
#[derive(Debug)]
struct Choice(Vec<(Details, Arc<CertifiedKey>)>);

impl Choice {
    fn chains(&self) -> impl Iterator<Item = &[CertificateDer<'static>]> {
        self.0.iter().map(|(_, key)| &key.cert[..])
    }
}

impl ResolvesServerCert for Choice {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let name = hello.server_name().unwrap_or_default().to_ascii_lowercase();
        let covering = self.0.iter().filter(|(details, _)| details.covers(&name));
        let chosen = covering.max_by_key(|(details, _)| details.expiry).or(self.0.first());
        chosen.map(|(_, key)| key.clone())
    }
}

#[derive(Debug)]
struct State {
    choice: Arc<Choice>,
    config: Arc<ServerConfig>,
    reload_failure: Option<String>,
}

impl ServerCertificate {
    /// Loads the files. The error lists everything that is wrong with them.
    pub fn open(source: Source) -> Result<Self, Vec<String>> {
        Ok(Self { state: Mutex::new(source.offer(vec![source.load()?])), directory: None, source })
    }

    /// Also offers the certificates in a directory, which need not exist. Each file `*.pem` has a key and its chain.
    #[must_use]
    pub fn with_directory(self, directory: Option<PathBuf>) -> Self {
        let certificate = Self { directory, ..self };
        certificate.reload();
        certificate
    }

    /// The files that it is loaded from.
    pub fn source(&self) -> &Source {
        &self.source
    }

    /// The configuration for the next connection.
    pub fn config(&self) -> Arc<ServerConfig> {
        self.state().config.clone()
    }

    /// When the certificate expires, as the time since 1970.
    pub fn expiry(&self) -> Duration {
        self.state().choice.0[0].0.expiry
    }

    /// The certificate in use, without its intermediate certificates.
    pub fn leaf(&self) -> CertificateDer<'static> {
        self.state().choice.0[0].1.cert[0].clone()
    }

    /// Why the last reload failed, if it did.
    pub fn reload_failure(&self) -> Option<String> {
        self.state().reload_failure.clone()
    }

    /// Loads the files again. If they are unusable, the previous certificate stays in use and the cause is logged once.
    pub fn reload(&self) {
        let section = self.source.section;
        let entries = self.directory.iter().filter_map(|it| it.read_dir().ok()).flatten().flatten();
        let files = entries.map(|it| it.path()).filter(|it| it.extension() == Some("pem".as_ref()));
        let named =
            |file: PathBuf| Source { certificate: file.clone(), key: file, ..self.source.clone() };
        let others: Vec<_> =
            files.collect::<BTreeSet<_>>().into_iter().map(|it| named(it).load()).collect();
        let default = self.source.load();
        let problems = others.iter().chain([&default]).filter_map(|it| it.as_ref().err());
        let failure = Some(problems.flatten().cloned().collect::<Vec<_>>().join("; "))
            .filter(|it| !it.is_empty());
        let mut state = self.state();
        if let Some(error) = failure.as_ref().filter(|_| state.reload_failure != failure) {
            tracing::error!(target: LOG_TARGET, %error, "cannot reload {section}.certificate; the previous one stays in use");
        }
        let default = default.unwrap_or_else(|_| state.choice.0[0].clone());
        let loaded =
            self.source.offer([default].into_iter().chain(others.into_iter().flatten()).collect());
        if !loaded.choice.chains().eq(state.choice.chains()) {
            *state = loaded;
            tracing::info!(target: LOG_TARGET, "reloaded {section}.certificate; new connections use it");
        }
        state.reload_failure = failure;
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Every change is a single assignment, so a panic cannot leave half of one.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Source {
    fn load(&self) -> Result<(Details, Arc<CertifiedKey>), Vec<String>> {
        let section = self.section;
        let chain = pem::load(&format!("{section}.certificate"), &self.certificate, |text| {
            let chain = pem::chain(text)?;
            pem::expiry(&chain[0])?;
            Ok((Details::of(&chain[0]).ok_or("holds no certificate that can be read")?, chain))
        });
        let key = pem::load(&format!("{section}.key"), &self.key, pem::key);
        let (details, chain, key) = match (chain, key) {
            (Ok((_, (details, chain))), Ok((_, key))) => (details, chain, key),
            (chain, key) => return Err(chain.err().into_iter().chain(key.err()).collect()),
        };
        let key = CertifiedKey::from_der(chain, key, &provider()).map_err(|error| {
            let problem = match error {
                Error::InconsistentKeys(_) => format!("is not the key of {section}.certificate"),
                error => format!("cannot be used: {error}"),
            };
            vec![format!("{section}.key: {} {problem}", self.key.display())]
        })?;
        Ok((details, Arc::new(key)))
    }

    fn offer(&self, certificates: Vec<(Details, Arc<CertifiedKey>)>) -> State {
        let choice = Arc::new(Choice(certificates));
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("the provider supports the default versions");
        let mut config = builder.with_no_client_auth().with_cert_resolver(choice.clone());
        config.alpn_protocols = self.protocols.iter().map(|name| name.as_bytes().into()).collect();
        State { choice, config: Arc::new(config), reload_failure: None }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    /// Seconds from 1970 to the first days of 2040 and 2041.
    const EXPIRIES: [u64; 2] = [2_208_988_800, 2_240_611_200];

    /// Returns a certificate that expires on the first day of `year`, and its key.
    fn issue(year: i32) -> (String, String) {
        let key = rcgen::KeyPair::generate().unwrap();
        let mut parameters = rcgen::CertificateParams::new(["localhost".to_owned()]).unwrap();
        parameters.not_after = rcgen::date_time_ymd(year, 1, 1);
        (parameters.self_signed(&key).unwrap().pem(), key.serialize_pem())
    }

    fn write(directory: &Path, (certificate, key): (String, String)) -> Source {
        let source = Source {
            section: "web",
            certificate: directory.join("web.pem"),
            key: directory.join("web.key"),
            protocols: &["h2"],
        };
        fs::write(&source.certificate, certificate).unwrap();
        fs::write(&source.key, key).unwrap();
        source
    }

    #[test]
    fn a_half_finished_renewal_keeps_the_previous_certificate() {
        let directory = tempfile::tempdir().unwrap();
        let source = write(directory.path(), issue(2040));
        let served = ServerCertificate::open(source.clone()).unwrap();
        assert_eq!(served.config().alpn_protocols, [b"h2"]);

        let (certificate, key) = issue(2041);
        fs::write(&source.certificate, certificate).unwrap();
        served.reload();
        assert_eq!(served.expiry().as_secs(), EXPIRIES[0]);
        assert!(served.reload_failure().unwrap().ends_with("is not the key of web.certificate"));

        fs::write(&source.key, key).unwrap();
        served.reload();
        assert_eq!((served.expiry().as_secs(), served.reload_failure()), (EXPIRIES[1], None));
    }

    #[test]
    fn both_unusable_files_are_named() {
        let directory = tempfile::tempdir().unwrap();
        let (certificate, key) = issue(2040);
        let swapped = write(directory.path(), (key, certificate));
        let problems = ServerCertificate::open(swapped).unwrap_err();
        let keys: Vec<_> = problems.iter().map(|text| text.split(':').next().unwrap()).collect();
        assert_eq!(keys, ["web.certificate", "web.key"]);
    }

    #[test]
    fn files_saved_on_windows_and_combined_files_load() {
        let directory = tempfile::tempdir().unwrap();
        let (certificate, key) = issue(2040);
        let windows = |text: &str| format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let combined = format!("{key}{certificate}");
        for files in [(windows(&certificate), windows(&key)), (combined.clone(), combined)] {
            let served = ServerCertificate::open(write(directory.path(), files)).unwrap();
            assert_eq!(served.expiry().as_secs(), EXPIRIES[0]);
        }
    }
}
