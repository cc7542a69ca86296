//! What tests do to the process and the files of a node.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, ensure};
use testkit::scratch::ScratchCluster;

use crate::{ask, work};

/// Kills all nodes at the same moment, and starts them again.
pub async fn crash_all(cluster: &mut ScratchCluster) -> anyhow::Result<()> {
    let names = cluster.names();
    cluster.kill_all(&names)?;
    cluster.restart(&names).await
}

/// Starts an empty node with the configuration of `like`, and returns its admin address.
pub async fn start_new(
    cluster: &mut ScratchCluster,
    like: &str,
    name: &str,
    id: u64,
) -> anyhow::Result<SocketAddr> {
    cluster.add(like, name, id)?;
    cluster.restart(&[name.to_owned()]).await?;
    Ok(cluster.node(name)?.admin)
}

/// Empties the data directory of a node that is down.
pub fn wipe(cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
    let folder = &cluster.node(node)?.folder;
    fs::remove_dir_all(folder)?;
    Ok(fs::create_dir(folder)?)
}

/// The directory in which a node keeps its copies of a database, unless they were moved.
pub fn copies_of(cluster: &ScratchCluster, node: &str, database: &str) -> anyhow::Result<PathBuf> {
    let database = work::database_id(&ask::status(cluster)?, database)?;
    Ok(cluster.node(node)?.folder.join("copies").join(database.to_string()))
}

/// Copies the data directory of a running node, as the snapshot of a virtual machine would.
pub fn copy_disk(cluster: &ScratchCluster, node: &str, to: &Path) -> anyhow::Result<()> {
    cluster.pause(node)?;
    let copied = Command::new("cp").arg("-a").arg(&cluster.node(node)?.folder).arg(to).status();
    cluster.resume(node)?;
    ensure!(copied?.success(), "cannot copy {node} to {}", to.display());
    Ok(())
}

/// The most memory that the process of a node has used, in KiB.
pub fn peak_memory(cluster: &ScratchCluster, node: &str) -> anyhow::Result<u64> {
    peak_kib(cluster.node(node)?.process.as_ref().context("the node was started")?.pid as u32)
}

/// The same for any process.
pub fn peak_kib(pid: u32) -> anyhow::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let peak = status.split_whitespace().skip_while(|word| *word != "VmHWM:").nth(1);
    Ok(peak.context("the kernel reports the peak")?.parse()?)
}
