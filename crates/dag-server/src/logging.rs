//! The log: one line per event on standard error, RFC 3339 in UTC, the facts as fields.
//!
//! Fields have the same names everywhere: `node db replica lineage term index op request_id peer`.
//! `node` is who writes: it stands in every line, so that the logs of several nodes can be read as
//! one, and no event names it; another node is a `peer`. Nothing of a message's content and no
//! address is logged at `info` or above: a log is copied to places where mail must not go.

use daemon::log::{self, LogFormat};
use dag_types::NodeId;

/// Directives that stand before the settings' own: openraft tells of each step at `info`, and of
/// each attempt to reach a node that is down at `warn`.
const QUIET: &str = "openraft=error,";

/// The level that has replaced the one of the start.
static CHANGED: std::sync::Mutex<Option<String>> = std::sync::Mutex::new(None);

/// Installs the log of a node. `openraft=info` in `level` shows Raft's own steps.
pub fn install(node: NodeId, level: &str, format: LogFormat) -> anyhow::Result<()> {
    log::install_with(QUIET, level, format, Some(node.0))
}

/// Takes another level; gives whether it is another one.
pub fn change(level: &str) -> anyhow::Result<bool> {
    let changed = log::change(level)?;
    *CHANGED.lock().expect("no panic while it is held") = Some(level.to_owned());
    Ok(changed)
}

/// The level that [`change`] has last been given.
pub fn changed_level() -> Option<String> {
    CHANGED.lock().expect("no panic while it is held").clone()
}
