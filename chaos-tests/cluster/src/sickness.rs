//! Faults that leave a node running and its heartbeats flowing: a slow disk, a bad sector and a wrong MTU.

use std::ffi::OsString;
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use testkit::scratch::ScratchCluster;

/// Restarts every node with a library that can delay each of its syncs by two seconds.
pub async fn prepare_slow_disks(cluster: &mut ScratchCluster) -> anyhow::Result<()> {
    prepare_sync_delay(cluster, Duration::from_secs(2)).await
}

/// The same with another delay.
pub async fn prepare_sync_delay(
    cluster: &mut ScratchCluster,
    delay: Duration,
) -> anyhow::Result<()> {
    let (delay, code) = (delay.as_micros(), include_str!("slow_sync.c"));
    let preload = preload(cluster, &format!("#define MICROSECONDS {delay}\n{code}"))?;
    let names = cluster.names();
    cluster.kill_all(&names)?;
    for name in &names {
        let flag = format!("SLOW_SYNC_FLAG={}", flag(cluster, name).display());
        cluster.start_through(name, ["env", &preload, &flag].map(OsString::from).into());
    }
    cluster.restart(&names).await
}

/// From its next start, a node cannot read the middle of the file that the returned path is a link to.
pub fn prepare_bad_sector(cluster: &mut ScratchCluster, node: &str) -> anyhow::Result<PathBuf> {
    let preload = preload(cluster, include_str!("bad_sector.c"))?;
    let link = cluster.folder().join("bad-sector");
    let file = format!("BAD_SECTOR_FILE={}", link.display());
    cluster.start_through(node, ["env", &preload, &file].map(OsString::from).into());
    Ok(link)
}

/// Compiles a library, and returns the assignment that preloads it.
fn preload(cluster: &ScratchCluster, code: &str) -> anyhow::Result<String> {
    let source = cluster.folder().join("preloaded.c");
    let library = source.with_extension("so");
    fs::write(&source, code)?;
    run(Command::new("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source))?;
    Ok(format!("LD_PRELOAD={}", library.display()))
}

/// Delays each sync of a node, or ends that. Needs [`prepare_slow_disks`].
pub fn slow_disk(cluster: &ScratchCluster, node: &str, is_slow: bool) -> anyhow::Result<()> {
    let flag = flag(cluster, node);
    Ok(if is_slow { fs::write(flag, "") } else { fs::remove_file(flag) }?)
}

/// The same, but no sync ends meanwhile.
pub fn stall_disk(cluster: &ScratchCluster, node: &str, is_stalled: bool) -> anyhow::Result<()> {
    let flag = flag(cluster, node);
    Ok(if is_stalled { fs::write(flag, "stalled") } else { fs::remove_file(flag) }?)
}

fn flag(cluster: &ScratchCluster, node: &str) -> PathBuf {
    cluster.folder().join(format!("{node}.slow"))
}

/// From now on, exactly these nodes cannot exchange packets above 1,000 bytes with their peers. The cluster must be a
/// [`separable_cluster`](crate::cuts::separable_cluster).
pub fn drop_large_packets(cluster: &ScratchCluster, nodes: &[&str]) -> anyhow::Result<()> {
    let mut rules = String::new();
    for sick in nodes {
        let sick = cluster.node(sick)?;
        for other in cluster.nodes().iter().filter(|other| other.id != sick.id) {
            for (from, to) in [(sick, other), (other, sick)] {
                let (user, address) = (crate::cuts::user(from.id), to.peers.ip());
                let ports = format!("{{ {}, {} }}", to.peers.port(), to.admin.port());
                // A closed socket has no owner any more, and still sends what it holds.
                let owner =
                    if to.id == sick.id { String::new() } else { format!("meta skuid {user}") };
                rules += &format!(
                    "{owner} ip daddr {address} tcp dport {ports} meta length > 1000 drop; "
                );
            }
        }
    }
    let hook = "type filter hook output priority 0;";
    run(Command::new("nft")
        .arg(format!("flush ruleset; table ip mtu {{ chain out {{ {hook} {rules} }}; }}")))
}

fn run(command: &mut Command) -> anyhow::Result<()> {
    let output = command.output().with_context(|| format!("run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
