//! Long operations, as `dagctl ops` shows them.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde_json::Value;
use testkit::scratch::ScratchCluster;

use crate::{ask, wait};

/// Runs a command that begins an operation, and returns its number.
pub fn begin(cluster: &ScratchCluster, command: &str) -> anyhow::Result<u64> {
    let begun = ask::json(cluster, command)?;
    begun["operation"].as_u64().with_context(|| format!("{command}: no operation: {begun}"))
}

/// Runs a command that follows its operation, which must end as `Done`.
pub fn follow(cluster: &ScratchCluster, command: &str) -> anyhow::Result<Value> {
    let done = ask::json(cluster, command)?;
    ensure!(done["state"] == "Done", "{command}: {done}");
    Ok(done)
}

/// One operation.
pub fn show(cluster: &ScratchCluster, number: u64) -> anyhow::Result<Value> {
    ask::json(cluster, &format!("ops show {number}"))
}

/// The operations of one kind, the newest last.
pub fn of_kind(cluster: &ScratchCluster, kind: &str) -> anyhow::Result<Vec<Value>> {
    let all = ask::json(cluster, "ops list")?;
    Ok(all.as_array().context("a list")?.iter().filter(|it| it["kind"] == kind).cloned().collect())
}

/// How many steps an operation has begun.
pub fn steps(operation: &Value) -> usize {
    ask::items(&operation["steps"]).count()
}

/// Waits until an operation has ended. Calls may fail meanwhile.
pub fn wait_ended(
    cluster: &ScratchCluster,
    number: u64,
    within: Duration,
) -> anyhow::Result<Value> {
    wait::until(within, || match show(cluster, number) {
        Ok(shown) if shown["ended"].is_string() => Ok(shown),
        shown => wait::not_yet(format!("operation {number} runs on: {shown:#?}")),
    })
}

/// The same for an operation that must end as `Done`.
pub fn wait_done(cluster: &ScratchCluster, number: u64, within: Duration) -> anyhow::Result<Value> {
    let done = wait_ended(cluster, number, within)?;
    ensure!(done["state"] == "Done", "{done:#}");
    Ok(done)
}

/// Waits, with hardly a pause, until the newest operation of a kind is as wanted. Calls may fail meanwhile.
pub fn wait_for_newest(
    cluster: &ScratchCluster,
    kind: &str,
    what: &str,
    wanted: impl Fn(&Value) -> bool,
) -> anyhow::Result<Value> {
    wait::closely(Duration::from_secs(120), || {
        match of_kind(cluster, kind).unwrap_or_default().pop() {
            Some(newest) if wanted(&newest) => Ok(newest),
            newest => wait::not_yet(format!("{what}: never so: {newest:#?}")),
        }
    })
}
