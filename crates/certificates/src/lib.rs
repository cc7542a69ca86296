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
pub mod pem;

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio_rustls::rustls::crypto::{CryptoProvider, ring};
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::{Error, ServerConfig};

/// Log filters that were written for the earlier name of this crate still match its events.
const LOG_TARGET: &str = "server_tls";

/// The cryptography of every TLS connection.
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
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    chain: Vec<CertificateDer<'static>>,
    config: Arc<ServerConfig>,
    expiry: Duration,
    reload_failure: Option<String>,
}

impl ServerCertificate {
    /// Loads the files. The error lists everything that is wrong with them.
    pub fn open(source: Source) -> Result<Self, Vec<String>> {
        Ok(Self { state: Mutex::new(source.load()?), source })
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
        self.state().expiry
    }

    /// The certificate in use, without its intermediate certificates.
    pub fn leaf(&self) -> CertificateDer<'static> {
        self.state().chain[0].clone()
    }

    /// Why the last reload failed, if it did.
    pub fn reload_failure(&self) -> Option<String> {
        self.state().reload_failure.clone()
    }

    /// Loads the files again. If they are unusable, the previous certificate stays in use and the cause is logged once.
    pub fn reload(&self) {
        let section = self.source.section;
        let loaded = self.source.load();
        let mut state = self.state();
        match loaded {
            Ok(loaded) if loaded.chain == state.chain => state.reload_failure = None,
            Ok(loaded) => {
                *state = loaded;
                tracing::info!(target: LOG_TARGET, "reloaded {section}.certificate; new connections use it");
            }
            Err(problems) => {
                let error = problems.join("; ");
                if state.reload_failure.as_ref() != Some(&error) {
                    tracing::error!(target: LOG_TARGET, %error, "cannot reload {section}.certificate; the previous one stays in use");
                }
                state.reload_failure = Some(error);
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Every change is a single assignment, so a panic cannot leave half of one.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Source {
    fn load(&self) -> Result<State, Vec<String>> {
        let section = self.section;
        let chain = pem::load(&format!("{section}.certificate"), &self.certificate, |text| {
            let chain = pem::chain(text)?;
            Ok((pem::expiry(&chain[0])?, chain))
        });
        let key = pem::load(&format!("{section}.key"), &self.key, pem::key);
        let (expiry, chain, key) = match (chain, key) {
            (Ok((_, (expiry, chain))), Ok((_, key))) => (expiry, chain, key),
            (chain, key) => return Err(chain.err().into_iter().chain(key.err()).collect()),
        };
        let config = ServerConfig::builder_with_provider(provider())
            .with_safe_default_protocol_versions()
            .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain.clone(), key));
        let mut config = config.map_err(|error| {
            let problem = match error {
                Error::InconsistentKeys(_) => format!("is not the key of {section}.certificate"),
                error => format!("cannot be used: {error}"),
            };
            vec![format!("{section}.key: {} {problem}", self.key.display())]
        })?;
        config.alpn_protocols = self.protocols.iter().map(|name| name.as_bytes().into()).collect();
        Ok(State { chain, config: Arc::new(config), expiry, reload_failure: None })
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
