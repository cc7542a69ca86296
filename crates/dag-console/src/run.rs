//! Starting and stopping, in either mode.

use std::fs::{self, File, TryLockError};
use std::net::SocketAddr;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail};
use daemon::{AlreadyRunning, Misconfigured, Signals};
use tokio::net::TcpListener;

use crate::console::{Console, Mode};
use crate::credentials::{Credentials, Source, expired};
use crate::serve::listener;
use crate::settings::{Settings, check_directory};
use crate::state::sessions::random_token;
use crate::{PersonalOptions, history, metrics, routes, sign_in, web};

/// How often the files of the certificates are compared with those in use.
const RENEWAL: Duration = Duration::from_secs(5);

/// Validates a service's configuration, without contacting anything.
pub fn check(file: &Path) -> anyhow::Result<()> {
    let (settings, credentials) = configuration(file)?;
    let https = || credentials.service().and_then(|tls| expired("https", tls.server_expiry));
    if let Some(why) = credentials.expired().or_else(https) {
        bail!(why);
    }
    settings.status_page.as_ref().map_or(Ok(()), |it| it.check())?;
    settings.lookup.check()?;
    settings.directory.iter().try_for_each(|it| check_directory("directory", it))
}

fn configuration(file: &Path) -> anyhow::Result<(Settings, Credentials)> {
    let settings = Settings::load(file).with_context(|| file.display().to_string())?;
    daemon::log::install(&settings.log_level)?;
    daemon::warn_about_exposed_keys(settings.https.iter().map(|it| &it.key));
    let credentials = Credentials::open(Source::Service(Box::new(settings.clone())))?;
    crate::probes::check(&settings)?;
    Ok((settings, credentials))
}

pub async fn service(file: &Path) -> anyhow::Result<()> {
    let (settings, credentials) = configuration(file).context(Misconfigured)?;
    let _lock = settings.directory.as_deref().map(claim).transpose().context(Misconfigured)?;
    let listener = listener::bind(settings.listen)?;
    let console = Console::open(Mode::Service, settings, credentials)?;
    if let Some(address) = console.settings.metrics {
        let bound = TcpListener::bind(address).await;
        let bound = bound.with_context(|| format!("metrics: cannot listen at {address}"))?;
        tokio::spawn(metrics::serve(console.clone(), bound));
    }
    serve(console, listener).await
}

pub async fn personal(options: &PersonalOptions) -> anyhow::Result<()> {
    let listen = options.listen.unwrap_or(SocketAddr::from(([127, 0, 0, 1], 0)));
    if !listen.ip().is_loopback() {
        return Err(anyhow!(
            "a personal console has no TLS, so it listens only on loopback, not at {listen}. Reach \
             it through an SSH tunnel, or run the console as a service"
        )
        .context(Misconfigured));
    }
    let identity = options.tls_certificate.clone().zip(options.tls_key.clone());
    let source = options.tls_authority.clone().map(|it| Source::Personal(it, identity));
    let credentials = Credentials::open(source.unwrap_or(Source::Plain)).context(Misconfigured)?;
    let listener = listener::bind(listen)?;
    let mut settings = Settings::personal(listener.local_addr()?, options.nodes.clone());
    settings.gateways.clone_from(&options.gateway);
    settings.probes =
        options.probe_local.as_deref().map(crate::settings::probes::Settings::local).transpose()?;
    daemon::log::install(&settings.log_level)?;
    // All ports of a host share their cookies, so the cookie is limited to a path that others cannot guess.
    web::set_root(format!("/{}", &random_token()[..16]));
    let mode = Mode::Personal { prints_json: options.json };
    serve(Console::open(mode, settings, credentials)?, listener).await
}

async fn serve(console: Arc<Console>, listener: TcpListener) -> anyhow::Result<()> {
    daemon::raise_file_limit();
    let mut signals = Signals::listen()?;
    // A personal console ends with its terminal.
    signals.stops_on_hangup = console.is_personal();
    let admitted = console.spawn(sign_in::follow_grants).await?;
    admitted.map_err(|why| anyhow!(why)).context(Misconfigured)?;
    history::start(console.clone());
    crate::probes::start(&console);
    crate::operations::start(&console);
    crate::lookup::start(&console);
    crate::status_page::start(&console);
    crate::signals::start(&console);
    crate::baselines::start(&console);
    let serving = tokio::spawn(listener::serve(console.clone(), listener, routes::table()));
    if console.is_personal() {
        sign_in::print_link(&console).context("cannot print the link")?;
    } else {
        let (url, listen) = (&console.settings.url, console.settings.listen);
        tracing::info!(name = console.name, %url, %listen, "serving");
    }
    let mut was_expired = false;
    let mut report_expiry = || {
        let expiry = console.credentials.expired();
        if let Some(why) = expiry.as_ref().filter(|_| !was_expired) {
            tracing::error!("{why}");
        }
        was_expired = expiry.is_some();
    };
    report_expiry();
    let reload = async |_| {
        let credentials = console.credentials.clone();
        let _ = tokio::task::spawn_blocking(move || credentials.reload()).await;
        report_expiry();
    };
    signals.serve(RENEWAL, reload).await;
    console.stopping.cancel();
    let _ = tokio::time::timeout(RENEWAL, crate::baselines::save(&console)).await;
    crate::probes::stop(&console).await;
    Ok(serving.await?)
}

/// Creates the directory, and keeps other consoles out of it while the returned file is open.
fn claim(directory: &Path) -> anyhow::Result<File> {
    let shown = directory.display();
    let file = (fs::DirBuilder::new().recursive(true).mode(0o700).create(directory))
        .and_then(|()| File::open(directory))
        .with_context(|| format!("directory: cannot open {shown}"))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => {
            bail!(AlreadyRunning(format!("directory: another console is using {shown}")))
        }
        Err(TryLockError::Error(error)) => bail!("directory: cannot lock {shown}: {error}"),
    }
}
