//! What is read again while the node runs: the files of certificates, the level of the log, and the
//! operator that the settings name.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use dag_node::node::Node;

use crate::host::Machine;
use crate::settings::Settings;
use crate::tls::door::Door;
use crate::tls::web::WebTls;
use crate::{logging, web};

/// How often certificates are looked at: whoever renews them does not always tell.
pub const LOOK: Duration = Duration::from_secs(30);

/// Reads certificates again. If SIGHUP `asked` for it, reads the settings' `log_level` and `tls.operator` too.
pub async fn run(node: Arc<Node>, machine: Arc<Machine>, settings: Arc<Settings>, asked: bool) {
    // Files are read on a thread that may wait for a disk.
    let read = tokio::task::spawn_blocking(move || {
        if let Some(tls) = &machine.tls {
            tls.refresh();
        }
        if let Some(web) = machine.web.get() {
            web.refresh();
        }
        if asked && let Err(error) = read_again(&node, &machine, &settings) {
            let error = format!("{error:#}");
            tracing::error!(%error, "cannot reload the configuration; keeping the previous one");
        }
    });
    if let Err(error) = read.await {
        tracing::error!(%error, "failed to reload files");
    }
}

/// Reads the settings again and takes the log's level, the operator and a new HTTPS listener from them. All else waits
/// for the next start.
fn read_again(node: &Arc<Node>, machine: &Machine, running: &Settings) -> anyhow::Result<()> {
    let settings = Settings::load(&running.file)?;
    node.access.set_settings_operator(settings.operator());
    match logging::change(&settings.log_level) {
        Ok(true) => {
            tracing::warn!(log_level = settings.log_level.as_str(), "changed the log level")
        }
        Ok(false) => {}
        Err(error) => tracing::error!(%error, "keeping the previous log level"),
    }
    if let Some(address) = settings.listen.web
        && running.listen.web.is_none()
        && machine.web.get().is_none()
        && let opened = WebTls::open(settings.web.as_ref(), &settings.root)
        && let Some(tls) = opened.map_err(|problems| anyhow::anyhow!(problems.join("; ")))?
    {
        let listener = std::net::TcpListener::bind(address).context("listen.web")?;
        listener.set_nonblocking(true)?;
        let door = Door::for_web(Some(machine.web.get_or_init(|| tls).clone()));
        tokio::spawn(web::serve(node.clone(), listener.try_into()?, door));
    }
    Ok(())
}
