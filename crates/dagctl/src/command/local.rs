//! `dagctl local`: real nodes on this machine, from a shape.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use certificates::authority::FOLDER as TLS_FOLDER;
use dag_admin::dag_file::Timeouts;
use dag_admin::words::node_state;
use local_cluster::cluster::STOPPED;
use local_cluster::record::FILE;
use local_cluster::shape::{Setting, Shape};
use local_cluster::{Lifetime, LocalCluster, UpOptions, shipped};
use serde::Serialize;

use crate::admin::get_node;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::{Form, table};
use crate::target::TargetArgs;

const CONSOLE: &str = "To watch the cluster in a browser, run `dagctl console`.";

/// What can be done with a local cluster.
#[derive(Debug, clap::Subcommand)]
pub enum Local {
    /// Start a local cluster, or restart the one that was stopped
    Up(UpArgs),
    /// Stop all nodes and release their addresses
    Down {
        /// Also delete the nodes' data, configuration and logs
        #[arg(long)]
        wipe: bool,
    },
    /// Show which nodes are running and the state that each reports
    Status,
    /// Kill nodes with SIGKILL to simulate a crash
    Kill(Nodes),
    /// Restart nodes, stopping them gracefully first if they are running
    Restart(Nodes),
    /// Freeze nodes with SIGSTOP to simulate a hang
    Pause(Nodes),
    /// Resume paused nodes with SIGCONT
    Resume(Nodes),
}

/// How a local cluster is started.
#[derive(Debug, clap::Args)]
pub struct UpArgs {
    /// Topology: single-node, two-servers, three-node, two-site, two-site-witness, many-databases,
    /// or a directory with dag.toml and one configuration file per node [default: the cluster that
    /// `dagctl local down` stopped]
    shape: Option<String>,
    /// Directory that contains the Holdfast binaries [default: the directory of dagctl]
    #[arg(long, value_name = "DIR")]
    bins: Option<PathBuf>,
    /// Override a configuration key on every node, for example budget.requests=64. Can be repeated
    #[arg(long = "set", value_name = "NAME=VALUE")]
    settings: Vec<Setting>,
    /// Raft timeout profile: fast, default or wan [default: the topology's profile]
    #[arg(long, value_name = "PROFILE", value_parser = parse_timeouts)]
    timeouts: Option<Timeouts>,
    /// Create certificates for the nodes and enable TLS
    #[arg(long)]
    tls: bool,
}

/// Nodes by name.
#[derive(Debug, clap::Args)]
pub struct Nodes {
    /// Node names, as shown by `dagctl local status`
    #[arg(required_unless_present = "all")]
    names: Vec<String>,
    /// Act on all nodes at the same time
    #[arg(long, conflicts_with = "names")]
    all: bool,
}

impl Nodes {
    fn of(&self, cluster: &LocalCluster) -> Result<Vec<String>> {
        if self.all {
            return Ok(cluster.names());
        }
        for name in &self.names {
            cluster.node(name)?;
        }
        Ok(self.names.clone())
    }
}

/// Reads the name of a set of timeouts.
pub fn parse_timeouts(text: &str) -> Result<Timeouts, String> {
    let all = [Timeouts::Fast, Timeouts::Default, Timeouts::Wan];
    let found = all.into_iter().find(|timeouts| timeouts.name() == text);
    found.ok_or_else(|| "valid values are fast, default and wan".to_owned())
}

/// A node's line in `local status`.
#[derive(Debug, Serialize)]
struct Line {
    node_id: u64,
    name: String,
    site: String,
    witness: bool,
    process: &'static str,
    pid: Option<i32>,
    clients: String,
    admin: String,
    state: Option<&'static str>,
    message: Option<String>,
}

/// The whole of `local status`.
#[derive(Debug, Serialize)]
struct Shown {
    folder: PathBuf,
    shape: String,
    nodes: Vec<Line>,
}

/// Carries a command out.
pub async fn run(
    local: Local,
    target: &TargetArgs,
    timeout: Option<Duration>,
    form: Form,
) -> Result {
    let folder = target.folder();
    match local {
        Local::Up(args) => up(args, &folder, timeout, form).await,
        Local::Down { wipe } => down(&folder, wipe, form),
        Local::Status => status(&open(&folder)?, form).await,
        Local::Kill(nodes) => {
            let mut cluster = open(&folder)?;
            let names = nodes.of(&cluster)?;
            cluster.kill_all(&names)?;
            done(form, "killed", &names)
        }
        Local::Restart(nodes) => restart(open(&folder)?.ready_within(timeout), &nodes, form).await,
        Local::Pause(nodes) => each(&folder, &nodes, form, "paused", LocalCluster::pause),
        Local::Resume(nodes) => each(&folder, &nodes, form, "resumed", LocalCluster::resume),
    }
}

/// Starts a cluster again that was ended here, with all its mail.
async fn start_again(
    args: &UpArgs,
    shape: &str,
    folder: &Path,
    timeout: Option<Duration>,
    form: Form,
) -> Result {
    let same = args.shape.as_ref().is_none_or(|wanted| wanted == shape);
    if !same || !args.settings.is_empty() || args.timeouts.is_some() || args.tls {
        let here = folder.display();
        let what = "A stopped cluster already exists here.";
        return Err(Failure::new(Exit::Failed, what)
            .why(format!(
                "{here} contains a cluster of the shape {shape}, with its configuration and mail"
            ))
            .next(format!(
                "dagctl local up --cluster {here}    (or for a new cluster: --cluster \
                 ANOTHER-DIRECTORY)"
            )));
    }
    let cluster = LocalCluster::start_again(folder, timeout).await?;
    status(&cluster, form).await?;
    form.say(format!("\n{CONSOLE}\nNext: dagctl status --wait-healthy"));
    Ok(())
}

async fn up(args: UpArgs, folder: &Path, timeout: Option<Duration>, form: Form) -> Result {
    if let Some(shape) = LocalCluster::stopped(folder)? {
        return start_again(&args, &shape, folder, timeout, form).await;
    }
    let Some(shape) = &args.shape else {
        return Err(Failure::new(Exit::Usage, "Cannot start a cluster without a shape.")
            .why(format!("{} contains no stopped cluster to restart", folder.display()))
            .next("dagctl local up two-site-witness"));
    };
    if folder.join("nodes").exists() && !folder.join(FILE).exists() {
        let what = "Cannot start a cluster over the files of another cluster.";
        return Err(Failure::new(Exit::Failed, what)
            .why(format!("{} contains files left by an earlier cluster", folder.display()))
            .next(format!("dagctl local down --wipe --cluster {}", folder.display())));
    }
    let cluster = LocalCluster::make(&UpOptions {
        shape: find_shape(shape)?,
        folder: folder.to_path_buf(),
        bins: args.bins.map_or_else(own_folder, Ok)?,
        lifetime: Lifetime::Detached,
        settings: args.settings,
        timeouts: args.timeouts,
        tls: args.tls,
    })?;
    let cluster = cluster.ready_within(timeout).started(Lifetime::Detached).await?;
    status(&cluster, form).await?;
    form.say(format!("\n{CONSOLE}\nNext: {}", create_command(&cluster)));
    Ok(())
}

/// The command that makes a DAG of a cluster's nodes.
pub fn create_command(cluster: &LocalCluster) -> String {
    let file = cluster.dag_file();
    let here = std::env::current_dir().ok();
    let near = here.as_ref().and_then(|here| file.strip_prefix(here).ok()).unwrap_or(&file);
    format!("dagctl dag create --from {}", near.display())
}

fn down(folder: &Path, wipe: bool, form: Form) -> Result {
    let running = folder.join(FILE).exists();
    if running {
        open(folder)?.down()?;
    } else if !(wipe && folder.join("nodes").exists()) {
        return Err(no_cluster(folder));
    }
    if wipe {
        remove(folder)?;
    }
    let text = match (running, wipe) {
        (true, false) => format!(
            "stopped; its data is kept in {}, and `dagctl local up` starts it again",
            folder.display()
        ),
        (true, true) => "stopped, and its data was removed".to_owned(),
        (false, _) => "the cluster's data was removed".to_owned(),
    };
    form.print(&serde_json::json!({ "folder": folder, "wiped": wipe }), |_| text)
}

/// Removes what a cluster's folder is known to hold, and nothing else.
fn remove(folder: &Path) -> Result {
    std::fs::remove_dir_all(folder.join("nodes"))?;
    if folder.join(TLS_FOLDER).is_dir() {
        std::fs::remove_dir_all(folder.join(TLS_FOLDER))?;
    }
    for entry in std::fs::read_dir(folder)? {
        let path = entry?.path();
        let ours = path.extension().is_some_and(|kind| kind == "toml" || kind == "log")
            || path.file_name().is_some_and(|name| name == STOPPED || name == "probe-password");
        if ours && path.is_file() {
            std::fs::remove_file(path)?;
        }
    }
    // It stays where somebody put something else into it.
    let _ = std::fs::remove_dir(folder);
    Ok(())
}

async fn restart(mut cluster: LocalCluster, nodes: &Nodes, form: Form) -> Result {
    let names = nodes.of(&cluster)?;
    for name in &names {
        if cluster.is_running(name)? {
            cluster.stop(name)?;
        }
    }
    cluster.start_all(&names, Lifetime::Detached).await?;
    done(form, "restarted", &names)
}

fn each(
    folder: &Path,
    nodes: &Nodes,
    form: Form,
    verb: &str,
    act: impl Fn(&LocalCluster, &str) -> anyhow::Result<()>,
) -> Result {
    let cluster = open(folder)?;
    let names = nodes.of(&cluster)?;
    for name in &names {
        act(&cluster, name)?;
    }
    done(form, verb, &names)
}

fn done(form: Form, verb: &str, names: &[String]) -> Result {
    form.print(&serde_json::json!({ "nodes": names, "done": verb }), |_| {
        format!("{verb}: {}", names.join(", "))
    })
}

async fn status(cluster: &LocalCluster, form: Form) -> Result {
    let way = cluster.way()?;
    let mut nodes = Vec::new();
    for node in cluster.nodes() {
        let process = match &node.process {
            Some(process) if process.is_paused() => "paused",
            Some(process) if process.is_alive() => "running",
            Some(_) if node.wanted => "died",
            Some(_) => "killed",
            None => "never started",
        };
        let answer = match process {
            "running" => get_node(&way, &node.admin.into()).await.ok(),
            _ => None,
        };
        nodes.push(Line {
            node_id: node.id,
            name: node.name.clone(),
            site: node.site.clone(),
            witness: node.witness,
            process,
            pid: node
                .process
                .as_ref()
                .filter(|_| process == "running" || process == "paused")
                .map(|p| p.pid),
            clients: node.clients.to_string(),
            admin: node.admin.to_string(),
            state: answer.as_ref().map(|answer| node_state(answer.state())),
            message: answer.map(|answer| answer.message),
        });
    }
    let shape = cluster.record().shape.clone();
    form.print(&Shown { folder: cluster.folder().to_path_buf(), shape, nodes }, show)
}

fn show(shown: &Shown) -> String {
    let rows = shown.nodes.iter().map(|line| {
        [
            line.name.clone(),
            line.node_id.to_string(),
            line.site.clone(),
            line.process.to_owned(),
            line.pid.map_or("-".to_owned(), |pid| pid.to_string()),
            line.admin.clone(),
            line.clients.clone(),
            line.state.unwrap_or("-").to_owned(),
        ]
    });
    let heads = ["NODE", "ID", "SITE", "PROCESS", "PID", "OPERATORS", "FRONT ENDS", "STATE"];
    format!("{} in {}\n{}", shown.shape, shown.folder.display(), table(heads, rows))
}

fn open(folder: &Path) -> Result<LocalCluster> {
    if folder.join(FILE).exists() {
        Ok(LocalCluster::open(folder)?)
    } else {
        Err(no_cluster(folder))
    }
}

fn no_cluster(folder: &Path) -> Failure {
    Failure::new(Exit::Unreachable, format!("No local cluster is running in {}.", folder.display()))
        .next("dagctl local up three-node")
}

/// The folder in which this program lies.
pub fn own_folder() -> Result<PathBuf> {
    let program = std::env::current_exe()?;
    Ok(program.parent().expect("a program lies in a folder").to_path_buf())
}

/// A folder as it is; a name below `cluster-configs`, here or in the tree that dagctl was built in; or
/// one of those that are part of this program.
pub fn find_shape(shape: &str) -> Result<Shape> {
    let program = own_folder()?;
    let places = std::iter::once(Path::new(".")).chain(program.ancestors());
    let configs = places.map(|place| place.join("cluster-configs")).find(|it| it.is_dir());
    let named = configs.iter().map(|configs| configs.join(shape));
    let mut folders = std::iter::once(PathBuf::from(shape)).chain(named);
    if let Some(folder) = folders.find(|folder| folder.join("dag.toml").exists()) {
        return Ok(Shape::read(&folder.canonicalize()?)?);
    }
    if let Some(shipped) = shipped::shape(shape)? {
        return Ok(shipped);
    }
    let mut known: BTreeSet<String> = shipped::names().map(str::to_owned).collect();
    for entry in configs.iter().flat_map(std::fs::read_dir).flatten().flatten() {
        if entry.path().join("dag.toml").exists() {
            known.insert(entry.file_name().to_string_lossy().into_owned());
        }
    }
    let known: Vec<String> = known.into_iter().collect();
    Err(Failure::new(Exit::Usage, format!("There is no shape `{shape}`."))
        .why(format!("known shapes: {}", known.join(", ")))
        .next("dagctl local up DIRECTORY    (with dag.toml and one configuration file per node)"))
}
