//! The certificate of `listen.web`: browsers, load balancers and Prometheus check it, and show none.
//!
//! It may be of any authority, so nothing but its own dates and its key can be checked here. One that is
//! over keeps no node from serving mail: whoever asks sees it, and every status warns of it.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use certificates::{ServerCertificate, Source};
use dag_types::Millis;
use serde::Deserialize;
use tokio_rustls::rustls::ServerConfig;

use super::files::{self, Warning};

/// The settings `[web]`. A relative path starts at the node's `root`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct WebSettings {
    /// The certificate, and what stands between it and its authority; PEM.
    pub certificate: PathBuf,
    /// The certificate's private key; PEM.
    pub key: PathBuf,
}

/// What `listen.web` shows, as of now.
pub struct WebTls(ServerCertificate);

impl WebTls {
    /// Reads the files that the settings name; `None` where they name none.
    pub fn open(
        wanted: Option<&WebSettings>,
        root: &Path,
    ) -> Result<Option<Arc<Self>>, Vec<String>> {
        let Some(wanted) = wanted else { return Ok(None) };
        let certificate = ServerCertificate::open(Source {
            section: "web",
            certificate: root.join(&wanted.certificate),
            key: root.join(&wanted.key),
            protocols: &["h2", "http/1.1"],
        })?;
        Ok(Some(Arc::new(Self(certificate))))
    }

    /// What the next connection is shown.
    pub fn server(&self) -> Arc<ServerConfig> {
        self.0.config()
    }

    /// When the certificate ends; since 1970.
    pub fn ends(&self) -> Millis {
        Millis(self.0.expiry().as_millis() as u64)
    }

    /// Reads the files again. What cannot be used is said, and what is in use stays.
    pub fn refresh(&self) {
        self.0.reload();
    }

    /// What an operator should do something about.
    pub fn warnings(&self) -> Vec<Warning> {
        let source = self.0.source();
        let mut warnings: Vec<Warning> =
            files::ends_soon(&source.certificate, self.ends()).into_iter().collect();
        warnings.extend(files::exposed(&source.key));
        if let Some(trouble) = self.0.reload_failure() {
            let text =
                format!("the TLS files of listen.web have changed and cannot be used: {trouble}");
            warnings.push(Warning { code: "TLS_FILES_UNUSABLE", text });
        }
        warnings
    }
}
