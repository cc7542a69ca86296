//! A cluster that lives as long as a test: in a temporary folder, killed and removed at its end.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::sync::Arc;

use anyhow::{Context as _, bail, ensure};
use dag_admin::dag_file::Timeouts;
use local_cluster::cluster::{LocalCluster, UpOptions, find_program};
use local_cluster::process::Lifetime;
use local_cluster::shape::{Setting, Shape};
use tempfile::TempDir;

/// The variable that names the folder of the programs under test.
pub const BINS: &str = "HOLDFAST_BIN";
/// Set to anything, a test's cluster folder stays where it is.
pub const KEEP: &str = "HOLDFAST_KEEP";
/// The variable that gives nodes this many `worker_threads`, unless their test sets a number.
pub const WORKER_THREADS: &str = "HOLDFAST_WORKER_THREADS";

/// The folder of the programs under test. There is no guess: testing an old build unnoticed would
/// be worse than a failure.
pub fn bins() -> anyhow::Result<PathBuf> {
    let Some(folder) = std::env::var_os(BINS).map(PathBuf::from) else {
        bail!(
            "{BINS} is not set: it specifies the directory of holdfastd and dagctl (`make test` \
             sets it)"
        );
    };
    for program in ["holdfastd", "dagctl"] {
        find_program(&folder, program).with_context(|| format!("{BINS}={}", folder.display()))?;
    }
    Ok(folder)
}

/// What nodes under test have beside their shape's settings: the journal, whole, that checkers read.
pub const JOURNAL: [&str; 2] = ["journal=journal.jsonl", "journal_limit=1TiB"];

/// The folder of the shapes in this source tree.
pub fn shapes() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../cluster-configs")
}

/// What a test's cluster is made from.
#[derive(Debug, Clone)]
pub struct Scratch {
    shape: String,
    settings: Vec<Setting>,
    timeouts: Option<Timeouts>,
    tls: bool,
    daemons: Option<PathBuf>,
    /// The command that the nodes are started through.
    pub through: Vec<std::ffi::OsString>,
}

impl Scratch {
    /// A cluster of this shape below `cluster-configs/`.
    pub fn shape(shape: &str) -> Self {
        let scratch = Self {
            shape: shape.to_owned(),
            settings: Vec::new(),
            timeouts: None,
            through: Vec::new(),
            tls: false,
            daemons: None,
        };
        let threads = std::env::var(WORKER_THREADS).map(|count| format!("worker_threads={count}"));
        JOURNAL.into_iter().chain(threads.as_deref()).fold(scratch, Self::set)
    }

    /// Changes a setting on every node: `budget.requests=64`.
    pub fn set(mut self, setting: &str) -> Self {
        self.settings.push(setting.parse().expect("a test writes its settings rightly"));
        self
    }

    /// The nodes run the `holdfastd` of this folder, such as an earlier release.
    pub fn daemons(mut self, folder: &Path) -> Self {
        self.daemons = Some(folder.to_path_buf());
        self
    }

    /// The nodes speak TLS.
    pub fn tls(mut self) -> Self {
        self.tls = true;
        self
    }

    /// Other timeouts than the shape's.
    pub fn timeouts(mut self, timeouts: Timeouts) -> Self {
        self.timeouts = Some(timeouts);
        self
    }

    /// Starts the nodes; every one answers, and none belongs to a DAG.
    pub async fn up(self) -> anyhow::Result<ScratchCluster> {
        let folder = folder("holdfast-")?;
        let bins = bins()?;
        let mut cluster = LocalCluster::make(&UpOptions {
            shape: Shape::read(&shapes().join(&self.shape))?,
            folder: folder.path().to_path_buf(),
            bins: self.daemons.unwrap_or_else(|| bins.clone()),
            lifetime: Lifetime::WithParent,
            settings: self.settings,
            timeouts: self.timeouts,
            tls: self.tls,
        })?;
        let names = cluster.names();
        names.iter().for_each(|name| cluster.start_through(name, self.through.clone()));
        cluster.start_all(&names, Lifetime::WithParent).await?;
        Ok(ScratchCluster { cluster, bins, directory: Arc::new(folder) })
    }

    /// Lets the nodes move and purge mailboxes while the sites are apart, which only a DAG below version 5 does. The
    /// merge must still cope with such a history.
    pub fn with_changes_while_apart(mut self) -> Self {
        self.through = ["env", "HOLDFAST_PLANT=ChangesWhileApart"].map(Into::into).into();
        self
    }

    /// Starts the nodes and makes the DAG.
    pub async fn formed(self) -> anyhow::Result<ScratchCluster> {
        let cluster = self.up().await?;
        let file = cluster.dag_file();
        cluster.dagctl(["dag".as_ref(), "create".as_ref(), "--from".as_ref(), file.as_os_str()])?;
        Ok(cluster)
    }
}

/// A test's cluster; dropping it ends the nodes and removes the folder.
#[derive(Debug)]
pub struct ScratchCluster {
    cluster: LocalCluster,
    bins: PathBuf,
    directory: Arc<TempDir>,
}

impl ScratchCluster {
    /// A cluster that is there already, somewhere in this folder.
    pub fn over(cluster: LocalCluster, folder: TempDir) -> anyhow::Result<Self> {
        Ok(Self { cluster, bins: bins()?, directory: Arc::new(folder) })
    }

    /// The temporary directory, which is removed when its last holder is dropped.
    pub fn directory(&self) -> Arc<TempDir> {
        self.directory.clone()
    }

    /// Runs `dagctl` against this cluster and gives what it wrote to standard output; an error
    /// when it fails, with what it wrote to standard error.
    pub fn dagctl<S: AsRef<std::ffi::OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = S>,
    ) -> anyhow::Result<String> {
        let output = self.try_dagctl(arguments)?;
        ensure!(
            output.status.success(),
            "`dagctl` exited with {}: {}",
            output.status,
            String::from_utf8_lossy(&output.stderr)
        );
        Ok(String::from_utf8(output.stdout)?)
    }

    /// Runs `dagctl` against this cluster, whatever comes of it.
    pub fn try_dagctl<S: AsRef<std::ffi::OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = S>,
    ) -> anyhow::Result<Output> {
        self.command(arguments).output().context("run dagctl")
    }

    /// A `dagctl` command for this cluster, still to be started.
    pub fn command<S: AsRef<std::ffi::OsStr>>(
        &self,
        arguments: impl IntoIterator<Item = S>,
    ) -> Command {
        let mut command = Command::new(self.bins.join("dagctl"));
        command.args(arguments).env("HOLDFAST_CLUSTER", self.cluster.folder());
        command.env_remove("HOLDFAST_NODES");
        command
    }

    /// Starts nodes again that were killed, and waits until they answer.
    pub async fn restart(&mut self, names: &[String]) -> anyhow::Result<()> {
        self.cluster.start_all(names, Lifetime::WithParent).await
    }

    /// Takes `dagctl`, and whatever else is started beside the nodes, from this folder from now on.
    pub fn use_programs(&mut self, folder: &Path) {
        self.bins = folder.to_path_buf();
    }

    /// The folder of the programs under test.
    pub fn bins(&self) -> &Path {
        &self.bins
    }
}

impl Deref for ScratchCluster {
    type Target = LocalCluster;
    fn deref(&self) -> &LocalCluster {
        &self.cluster
    }
}

impl DerefMut for ScratchCluster {
    fn deref_mut(&mut self) -> &mut LocalCluster {
        &mut self.cluster
    }
}

/// A failed test shows the ends of its nodes' logs. One that fails with an error instead of a panic
/// cannot be told from one that passed, so the variable alone decides whether its folder stays.
impl Drop for ScratchCluster {
    fn drop(&mut self) {
        if std::thread::panicking() || std::env::var_os(KEEP).is_some() {
            for name in self.cluster.names() {
                let tail = self.cluster.log_tail(&name).unwrap_or_default();
                eprintln!("--- the last lines of node {name}:\n{tail}");
            }
        }
    }
}

/// A temporary directory, which stays after the test if [`KEEP`] is set.
pub fn folder(prefix: &str) -> std::io::Result<TempDir> {
    let keep = std::env::var_os(KEEP).is_some();
    let folder = tempfile::Builder::new().prefix(prefix).disable_cleanup(keep).tempdir()?;
    if keep {
        eprintln!("--- this directory is kept: {}", folder.path().display());
    }
    Ok(folder)
}
