//! What is read again while the node runs: the files of certificates, the level of the log, and the
//! operator that the settings name.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dag_node::node::Node;
use tokio::signal::unix::Signal;

use crate::host::Machine;
use crate::logging;
use crate::settings::Settings;

/// How often certificates are looked at: whoever renews them does not always tell.
const LOOK: Duration = Duration::from_secs(30);

/// Reads certificates again from time to time, and on SIGHUP the settings' `log_level` and `tls.operator` too.
pub async fn run(
    node: Arc<Node>,
    machine: Arc<Machine>,
    settings: Arc<Settings>,
    mut hangup: Signal,
) {
    let mut look = tokio::time::interval(LOOK);
    loop {
        let asked = tokio::select! {
            () = node.stopping.cancelled() => return,
            _ = hangup.recv() => true,
            _ = look.tick() => false,
        };
        let (node, machine, settings) = (node.clone(), machine.clone(), settings.clone());
        // Files are read on a thread that may wait for a disk.
        let read = tokio::task::spawn_blocking(move || {
            if let Some(tls) = &machine.tls {
                tls.refresh();
            }
            if let Some(web) = &machine.web {
                web.refresh();
            }
            if asked {
                read_again(&node, &settings.file);
            }
        });
        if let Err(error) = read.await {
            tracing::error!(%error, "failed to reload files");
        }
    }
}

/// Reads the settings again and takes the log's level and the operator from them. All else waits for the next start.
fn read_again(node: &Node, file: &Path) {
    let read = Settings::load(file).map_err(|error| format!("{error:#}"));
    if let Ok(settings) = &read {
        node.access.set_settings_operator(settings.operator());
    }
    let level = read.as_ref().map(|settings| settings.log_level.as_str());
    match level.map_err(Clone::clone).and_then(logging::change) {
        Ok(true) => {
            tracing::warn!(log_level = level.unwrap_or_default(), "changed the log level")
        }
        Ok(false) => {}
        Err(error) => {
            tracing::error!(%error, "cannot reload the configuration; keeping the previous one");
        }
    }
}
