//! Machines that lose their power, and with it everything that was not flushed.
//!
//! A node's whole data directory is an ext4 on a loop device, whose image is a file of a second ext4. The page cache
//! of the second stands for the drive's volatile cache, so that shutting it down also loses direct writes. The test
//! runs as root in a mount namespace of its own.

use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use tempfile::TempDir;
use testkit::scratch::{Scratch, ScratchCluster};

use crate::{cuts, node, wait};

const JOURNAL: &str = "journal.jsonl";

/// The disks of a cluster's machines: one with the data directory, and a [`spare`] one.
#[derive(Debug)]
pub struct Machines {
    disks: Vec<(String, Disk)>,
    /// It cannot be removed while the disks are mounted in it.
    _directory: Arc<TempDir>,
}

/// Where the second disk of a node is mounted.
pub fn spare(cluster: &ScratchCluster, node: &str) -> anyhow::Result<PathBuf> {
    Ok(cluster.node(node)?.folder.with_extension("spare"))
}

impl Machines {
    /// Starts a DAG on such machines. Returns `None` if the test has already run in another process.
    pub async fn start(scratch: Scratch) -> anyhow::Result<Option<(ScratchCluster, Self)>> {
        if !cuts::in_own_namespace(&["--mount"])? {
            return Ok(None);
        }
        let mut cluster = scratch.up().await?;
        let (names, mut disks) = (cluster.names(), Vec::new());
        cluster.kill_all(&names)?;
        for name in &names {
            node::wipe(&cluster, name)?;
            let root = cluster.node(name)?.folder.clone();
            for mount in [root.clone(), spare(&cluster, name)?] {
                disks.push((name.clone(), Disk::format(mount)?));
            }
            // The checkers need the journal up to the cut.
            symlink(root.with_extension(JOURNAL), root.join(JOURNAL))?;
            rustix::fs::syncfs(File::open(&root)?)?;
        }
        cluster.restart(&names).await?;
        cluster.dagctl(["dag", "create"])?;
        let machines = Self { disks, _directory: cluster.directory() };
        Ok(Some((cluster, machines)))
    }

    /// These machines lose their power at the same moment. They stay off until their nodes are restarted.
    pub fn cut(&self, cluster: &mut ScratchCluster, nodes: &[String]) -> anyhow::Result<()> {
        for node in nodes {
            if cluster.is_running(node)? {
                cluster.pause(node)?;
            }
        }
        let disks =
            self.disks.iter().filter(|(node, _)| nodes.contains(node)).map(|(_, disk)| disk);
        disks.clone().try_for_each(Disk::cut)?;
        cluster.kill_all(nodes)?;
        disks.into_iter().try_for_each(Disk::remount)
    }
}

#[derive(Debug)]
struct Disk {
    /// The drive, and the file system on it: the image and the mount point of each.
    layers: [(PathBuf, PathBuf); 2],
}

impl Disk {
    fn format(mount: PathBuf) -> anyhow::Result<Self> {
        let drive = mount.with_added_extension("drive");
        let outer = (mount.with_added_extension("image"), drive.clone());
        let disk = Self { layers: [outer, (drive.join("image"), mount)] };
        for ((image, mount), gib) in disk.layers.iter().zip([7, 6]) {
            fs::create_dir_all(mount)?;
            File::create(image)?.set_len(gib << 30)?;
            run("mkfs.ext4 -q -m 0 -E lazy_journal_init", &[image])?;
            attach(image, mount)?;
            fs::remove_dir(mount.join("lost+found"))?;
        }
        for (_, mount) in disk.layers.iter().rev() {
            rustix::fs::syncfs(File::open(mount)?)?;
        }
        Ok(disk)
    }

    fn cut(&self) -> anyhow::Result<()> {
        let (image, drive) = &self.layers[0];
        // Otherwise this would shut down the file system that the test itself runs on.
        ensure!(drive.metadata()?.dev() != image.metadata()?.dev(), "{drive:?} is not mounted");
        Ok(testkit::power::cut(drive)?)
    }

    fn remount(&self) -> anyhow::Result<()> {
        for (_, mount) in self.layers.iter().rev() {
            // A loop device releases its image a moment after it is unmounted.
            wait::for_success(Duration::from_secs(30), || run("umount", &[mount]))?;
        }
        self.layers.iter().try_for_each(|(image, mount)| attach(image, mount))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        for (_, mount) in self.layers.iter().rev() {
            let _ = run("umount --lazy", &[mount]);
        }
    }
}

fn attach(image: &Path, mount: &Path) -> anyhow::Result<()> {
    run("mount -o loop,noinit_itable", &[image, mount])
}

fn run(line: &str, paths: &[&Path]) -> anyhow::Result<()> {
    let mut words = line.split(' ');
    let output =
        Command::new(words.next().context("a program")?).args(words).args(paths).output()?;
    ensure!(output.status.success(), "{line} {paths:?}: {output:?}");
    Ok(())
}
