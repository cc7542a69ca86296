//! The service as users see it: probes through the real gateways, and the availability that they measure.
//!
//! `service_health::probe` decides what is due and what the results mean.
//!
//! | module | what it does |
//! | --- | --- |
//! | [`run`] | starts the probes that are due, and publishes the conclusions |
//! | [`isolation`] | what the nodes reveal about hosts that the console cannot reach |
//! | [`evidence`] | outages that are confirmed afterwards |
//! | [`trip`], [`lmtp`], [`imap`], [`wire`] | one probe; its two protocols; its connections |
//! | [`findings`], [`metrics`], [`page`] | for the nodes; for Prometheus; for people |

mod evidence;
mod findings;
#[cfg(test)]
#[path = "probes/fuzz_test.rs"]
mod fuzz;
mod imap;
mod isolation;
mod lmtp;
mod metrics;
pub mod page;
mod run;
mod trip;
mod wire;

use std::sync::Arc;
use std::time::Duration;

use crate::console::Console;
use crate::state::probes::secrets::Secrets;

/// How long a stopping console waits for the record to be saved.
const LAST_SAVE: Duration = Duration::from_secs(5);

/// Validates the files that `[probes]` refers to.
pub fn check(settings: &crate::settings::Settings) -> anyhow::Result<()> {
    Secrets::load(settings).map(drop)
}

/// Starts to probe, if the settings ask for it.
pub fn start(console: &Arc<Console>) {
    if let Some(settings) = console.settings.probes.clone() {
        drop(console.spawn(move |console| run::run(console, settings)));
    }
}

/// Saves what was measured since the last time.
pub async fn stop(console: &Arc<Console>) {
    let console = console.clone();
    let saved = tokio::task::spawn_blocking(move || console.probes.save());
    if tokio::time::timeout(LAST_SAVE, saved).await.is_err() {
        tracing::warn!("the last seconds of the availability were not saved in time");
    }
}
