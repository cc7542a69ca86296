//! What is read again while the node runs: the files of certificates, the level of the log, and the
//! operator that the settings name.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use dag_node::node::Node;

use crate::host::Machine;
use crate::logging;
use crate::settings::Settings;

/// How often certificates are looked at: whoever renews them does not always tell.
pub const LOOK: Duration = Duration::from_secs(30);

/// Reads certificates again. If SIGHUP `asked` for it, reads the settings' `log_level` and `tls.operator` too.
pub async fn run(node: Arc<Node>, machine: Arc<Machine>, settings: Arc<Settings>, asked: bool) {
    // Files are read on a thread that may wait for a disk.
    let read = tokio::task::spawn_blocking(move || {
        if let Some(tls) = &machine.tls {
            tls.refresh();
        }
        if let Some(web) = &machine.web {
            web.refresh();
        }
        if asked && let Err(error) = read_again(&node, &settings.file) {
            let error = format!("{error:#}");
            tracing::error!(%error, "cannot reload the configuration; keeping the previous one");
        }
    });
    if let Err(error) = read.await {
        tracing::error!(%error, "failed to reload files");
    }
}

/// Reads the settings again and takes the log's level and the operator from them. All else waits for the next start.
fn read_again(node: &Node, file: &Path) -> anyhow::Result<()> {
    let settings = Settings::load(file)?;
    node.access.set_settings_operator(settings.operator());
    match logging::change(&settings.log_level) {
        Ok(true) => {
            tracing::warn!(log_level = settings.log_level.as_str(), "changed the log level")
        }
        Ok(false) => {}
        Err(error) => tracing::error!(%error, "keeping the previous log level"),
    }
    Ok(())
}
