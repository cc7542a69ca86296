//! The `[drift]` section: how a node takes its inventory, and when a difference becomes a finding.

use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;
use units::Span;

const DAY: u64 = 86_400;

/// See `packaging/holdfast.toml`.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct DriftSettings {
    /// Between two inventories, and between two comparisons.
    pub interval: Span,
    /// How long a difference may exist before it is a finding.
    pub grace: Span,
    /// The same for the users of gateways.
    pub users_grace: Span,
    /// How long a standby site may go without a rehearsal.
    pub rehearsal_age: Span,
    /// Packages that all machines of the same kind should have.
    pub packages: Vec<String>,
    /// Where the operating system's files are.
    pub system_root: PathBuf,
}

impl Default for DriftSettings {
    fn default() -> Self {
        let seconds = |seconds| Span(Duration::from_secs(seconds));
        Self {
            interval: seconds(30),
            grace: seconds(DAY),
            users_grace: seconds(600),
            rehearsal_age: seconds(90 * DAY),
            packages: Vec::new(),
            system_root: "/".into(),
        }
    }
}
