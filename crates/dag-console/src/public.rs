//! `holdfast-console --public`: serves the status page to anybody. It runs as a user of its own, has none of the
//! DAG's keys, connects to nothing and writes nothing.
//!
//! ```text
//!  listener: connections, TLS ──► site: methods, headers ──► files: the status directory
//!                                                       └──► form: "Is my account affected?"
//! ```

mod client;
mod files;
mod form;
mod listener;
mod settings;
mod site;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use certificates::{ServerCertificate, Source};
use daemon::{Misconfigured, Signals};

use crate::credentials::expired;
use settings::Settings;
use site::Site;

pub const CONFIG: &str = "/etc/holdfast/public.toml";
pub const USER: &str = "holdfast-public";
/// How often the certificate's files are read again.
const RENEWAL: Duration = Duration::from_secs(5);

/// Validates the configuration, the certificate and the directories.
pub fn check(file: &Path) -> anyhow::Result<()> {
    let (settings, certificate) = configuration(file)?;
    if let Some(why) = certificate.and_then(|it| expired("https", it.expiry())) {
        bail!(why);
    }
    settings.check()
}

fn configuration(file: &Path) -> anyhow::Result<(Settings, Option<ServerCertificate>)> {
    let settings = Settings::load(file).with_context(|| file.display().to_string())?;
    daemon::log::install(&settings.log_level)?;
    daemon::warn_about_exposed_keys(settings.https.iter().map(|it| &it.key));
    let source = settings.https.clone().map(|https| Source {
        section: "https",
        certificate: https.certificate,
        key: https.key,
        protocols: &["http/1.1"],
    });
    let certificate = source.map(ServerCertificate::open).transpose();
    Ok((settings, certificate.map_err(|problems| anyhow!(problems.join("; ")))?))
}

pub async fn serve(file: &Path) -> anyhow::Result<()> {
    let (settings, certificate) = configuration(file).context(Misconfigured)?;
    // The console may yet create the directories.
    if let Err(error) = settings.check() {
        tracing::warn!(error = format!("{error:#}"), "the status page is not complete yet");
    }
    daemon::raise_file_limit();
    let signals = Signals::listen()?;
    let bound = crate::serve::listener::bind(settings.listen)?;
    tracing::info!(listen = %settings.listen, tls = certificate.is_some(), "serving the status page");
    let certificate = certificate.map(Arc::new);
    tokio::spawn(listener::serve(bound, certificate.clone(), Arc::new(Site::new(settings))));
    let reload = async |_| {
        if let Some(certificate) = certificate.clone() {
            let _ = tokio::task::spawn_blocking(move || certificate.reload()).await;
        }
    };
    signals.serve(RENEWAL, reload).await;
    Ok(())
}
