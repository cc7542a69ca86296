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
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

use crate::credentials::expired;
use crate::run::{Misconfigured, start_log};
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
    EnvFilter::try_new(&settings.log_level).context("log_level")?;
    settings.check()
}

fn configuration(file: &Path) -> anyhow::Result<(Settings, Option<ServerCertificate>)> {
    let read = || {
        let settings = Settings::load(file)?;
        let source = settings.https.clone().map(|https| Source {
            section: "https",
            certificate: https.certificate,
            key: https.key,
            protocols: &["http/1.1"],
        });
        let certificate = source.map(ServerCertificate::open).transpose();
        anyhow::Ok((settings, certificate.map_err(|problems| anyhow!(problems.join("; ")))?))
    };
    read().with_context(|| file.display().to_string())
}

pub async fn serve(file: &Path) -> anyhow::Result<()> {
    let (settings, certificate) = configuration(file).context(Misconfigured)?;
    start_log(&settings.log_level).context(Misconfigured)?;
    // The console may yet create the directories.
    if let Err(error) = settings.check() {
        tracing::warn!(error = format!("{error:#}"), "the status page is not complete yet");
    }
    let files = getrlimit(Resource::Nofile);
    // The limit on connections follows whichever limit on files results.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files });
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let bound = crate::serve::listener::bind(settings.listen)?;
    tracing::info!(listen = %settings.listen, tls = certificate.is_some(), "serving the status page");
    let certificate = certificate.map(Arc::new);
    tokio::spawn(listener::serve(bound, certificate.clone(), Arc::new(Site::new(settings))));
    daemon::ready();
    tokio::spawn(daemon::feed_watchdog());
    loop {
        tokio::select! {
            _ = terminate.recv() => break,
            _ = interrupt.recv() => break,
            _ = hangup.recv() => {}
            () = tokio::time::sleep(RENEWAL) => {}
        }
        if let Some(certificate) = certificate.clone() {
            tokio::task::spawn_blocking(move || certificate.reload());
        }
    }
    daemon::stopping();
    Ok(())
}
