//! Disks of copies that can be filled, and can fail.
//!
//! Each node's `copies` folder becomes a small file system: ext4 on a loop device for root, which can
//! lose its power too, and a tmpfs for others. The mounts stand in a mount namespace of their own, which
//! a sleeping process holds and nodes enter as they start; with it they are gone, and nothing outside
//! ever sees them. Where user namespaces are forbidden too, the kernel's limit on the size of files
//! takes the place of the disk's size: no file of the node may grow any more.

use std::ffi::OsString;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, ensure};
use local_cluster::process::{Lifetime, start};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;
use rustix::process::{Pid, Resource, Rlimit, prlimit};
use testkit::scratch::ScratchCluster;

/// Mounts an ext4 on every folder that is named, says so, and stays.
const HOLD_DISKS: &str = r#"set -e
for folder; do
    truncate -s 2G "$folder.image"
    mkfs.ext4 -q -F -m 0 "$folder.image"
    mount -o loop "$folder.image" "$folder"
    rmdir "$folder/lost+found"
done
echo mounted
exec sleep infinity"#;
/// The same with a tmpfs.
const HOLD_MEMORY: &str = r#"set -e
for folder; do mount -t tmpfs -o size=512m,mode=700 holdfast "$folder"; done
echo mounted
exec sleep infinity"#;
/// Mounts the ext4 of a folder anew: what never reached its disk is gone.
const REPLACE: &str = r#"set -e
umount "$1"
mount -o loop "$1.image" "$1""#;
/// The file that takes the room.
const FILLER: &str = "filler";
/// A file that would get too large is an error for the node to handle, not its end.
const LIMITED: &str = r#"trap "" XFSZ; exec "$@""#;

/// The disks of a cluster's copies.
#[derive(Debug)]
pub enum Volumes {
    /// An ext4 each, in the namespace of this process.
    Disks(Child),
    /// A tmpfs each, in the namespace of this process.
    Memory(Child),
    /// The size of files is limited.
    Limited,
}

impl Volumes {
    /// Gives every node of a cluster without copies a disk for them, and starts it again.
    pub async fn give(cluster: &mut ScratchCluster) -> anyhow::Result<Self> {
        Self::give_through(cluster, |_| Vec::new()).await
    }

    /// The same with nodes that are started through a further command, by their numbers.
    pub async fn give_through(
        cluster: &mut ScratchCluster,
        command: impl Fn(u64) -> Vec<OsString>,
    ) -> anyhow::Result<Self> {
        let names = cluster.names();
        cluster.kill_all(&names)?;
        let mut folders = Vec::new();
        for name in &names {
            folders.push(cluster.node(name)?.folder.join("copies"));
            fs::create_dir_all(&folders[folders.len() - 1])?;
        }
        let disks = hold(HOLD_DISKS, &folders).map(Self::Disks);
        let volumes = disks.or_else(|_| hold(HOLD_MEMORY, &folders).map(Self::Memory));
        let volumes = volumes.unwrap_or_else(|why| {
            eprintln!("no file system may be mounted ({why:#}): the size of files is limited");
            Self::Limited
        });
        for name in &names {
            let mut words = volumes.enter();
            words.extend(command(cluster.node(name)?.id));
            cluster.start_through(name, words);
        }
        cluster.restart(&names).await?;
        Ok(volumes)
    }

    /// Leaves a node's copies no room at all.
    pub fn fill(&self, cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
        match self {
            Self::Limited => limit(cluster, node, Some(0)),
            Self::Disks(holder) | Self::Memory(holder) => {
                fill(&copies(holder, cluster, node)?.join(FILLER))
            }
        }
    }

    /// Leaves a node's copies this many free bytes.
    pub fn leave(&self, cluster: &ScratchCluster, node: &str, bytes: u64) -> anyhow::Result<()> {
        ensure!(!matches!(self, Self::Limited), "this needs a file system for each node");
        let filler = File::create(self.copies(cluster, node)?.join(FILLER))?;
        let volume = rustix::fs::fstatvfs(&filler)?;
        let free = volume.f_bavail * volume.f_frsize;
        Ok(fallocate(&filler, FallocateFlags::empty(), 0, free - bytes)?)
    }

    /// Gives a node's copies their room back.
    pub fn free(&self, cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
        match self {
            Self::Limited => limit(cluster, node, None),
            Self::Disks(holder) | Self::Memory(holder) => {
                Ok(fs::remove_file(copies(holder, cluster, node)?.join(FILLER))?)
            }
        }
    }

    /// The folder of a node's copies, seen from outside of the namespace.
    pub fn copies(&self, cluster: &ScratchCluster, node: &str) -> anyhow::Result<PathBuf> {
        match self {
            Self::Limited => Ok(cluster.node(node)?.folder.join("copies")),
            Self::Disks(holder) | Self::Memory(holder) => copies(holder, cluster, node),
        }
    }

    /// Whether disks can fail here, and not only be full.
    pub fn can_fail(&self) -> bool {
        matches!(self, Self::Disks(_))
    }

    /// A node's disk fails: every later call gets an error, and what was not synced is lost.
    pub fn fail(&self, cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
        ensure!(self.can_fail(), "only an ext4 can fail");
        testkit::power::cut(&self.copies(cluster, node)?).context("cut the power of an ext4")
    }

    /// A failed disk works again, with all that had reached it. The node must be down.
    pub fn replace(&self, cluster: &ScratchCluster, node: &str) -> anyhow::Result<()> {
        let enter = self.enter();
        let mut command = Command::new(&enter[0]);
        command.args(&enter[1..]).args(["sh", "-c", REPLACE, "sh"]);
        let output = command.arg(cluster.node(node)?.folder.join("copies")).output()?;
        let why = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "mount a disk again: {}", why.trim());
        Ok(())
    }

    /// The command that a node is started through.
    fn enter(&self) -> Vec<OsString> {
        let words: Vec<String> = match self {
            Self::Limited => ["sh", "-c", LIMITED, "sh"].map(str::to_owned).into(),
            Self::Disks(holder) | Self::Memory(holder) => {
                let namespaces = format!("/proc/{}/ns", holder.id());
                let mut words = vec!["nsenter".to_owned(), format!("--mount={namespaces}/mnt")];
                if !is_root() {
                    words.push(format!("--user={namespaces}/user"));
                    words.push("--preserve-credentials".to_owned());
                }
                words.push("--".to_owned());
                words
            }
        };
        words.into_iter().map(OsString::from).collect()
    }
}

impl Drop for Volumes {
    fn drop(&mut self) {
        if let Self::Disks(holder) | Self::Memory(holder) = self {
            let _ = holder.kill();
            let _ = holder.wait();
        }
    }
}

fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

fn hold(script: &str, folders: &[PathBuf]) -> anyhow::Result<Child> {
    let mut command = Command::new("unshare");
    command.arg("--mount");
    if !is_root() {
        command.args(["--user", "--map-root-user"]);
    }
    command.args(["sh", "-c", script, "sh"]).args(folders);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut holder = start(command, Lifetime::WithParent).context("run unshare")?;
    let mut line = String::new();
    let said = holder.stdout.take().context("its output is a pipe")?;
    BufReader::new(said).read_line(&mut line)?;
    if line.trim() != "mounted" {
        let output = holder.wait_with_output()?;
        anyhow::bail!("{}", String::from_utf8_lossy(&output.stderr).trim().to_owned());
    }
    Ok(holder)
}

fn copies(holder: &Child, cluster: &ScratchCluster, node: &str) -> anyhow::Result<PathBuf> {
    let folder = cluster.node(node)?.folder.join("copies");
    let inside = folder.strip_prefix("/").context("a cluster's folder is absolute")?;
    Ok(PathBuf::from(format!("/proc/{}/root", holder.id())).join(inside))
}

fn fill(path: &Path) -> anyhow::Result<()> {
    let file = File::create(path).with_context(|| format!("create {}", path.display()))?;
    let mut taken = 0;
    for piece in [64 << 20, 1 << 20, 4 << 10] {
        loop {
            match fallocate(&file, FallocateFlags::empty(), taken, piece) {
                Ok(()) => taken += piece,
                Err(Errno::NOSPC) => break,
                Err(Errno::INTR) => {}
                Err(error) => return Err(error).context("fill a disk"),
            }
        }
    }
    ensure!(taken > 0, "the disk was full before");
    Ok(())
}

fn limit(cluster: &ScratchCluster, node: &str, bytes: Option<u64>) -> anyhow::Result<()> {
    let process = cluster.node(node)?.process.as_ref().context("it was never started")?;
    let pid = Pid::from_raw(process.pid).context("a process has a number")?;
    prlimit(Some(pid), Resource::Fsize, Rlimit { current: bytes, maximum: None })?;
    Ok(())
}
