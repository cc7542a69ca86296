//! A cluster of real nodes on this machine.
//!
//! The cluster's folder holds everything of it:
//! ```text
//! cluster.json         what runs, see `record`
//! dag.toml             the DAG as `dagctl dag create` is to make it
//! NODE.toml            the settings in use
//! NODE.log             what the node wrote to its standard output and error
//! nodes/NODE/          the node's data
//! tls/                 certificates, where the nodes speak TLS: see `authority`
//! ```
//! A node is ready when it answers `GetNode`; nothing here waits for a fixed time.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs::{self, File, OpenOptions};
use std::io::{Read as _, Seek as _, SeekFrom};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail, ensure};
use certificates::authority::{self, TlsFiles};
use dag_admin::admin::get_node;
use dag_admin::way::Way;
use rustix::process::Signal;
use units::HostPort;

use crate::figures::Figures;
use crate::process::{Lifetime, ProcessName, start};
use crate::record::{FILE, NodeRecord, Record};
use crate::shape::{Setting, Shape, move_addresses, settings_file};
use crate::subnet;

/// How long a node may take to answer after its start.
const READY_WITHIN: Duration = Duration::from_secs(60);
/// How long a node may take to end after SIGTERM before it is killed.
const STOP_WITHIN: Duration = Duration::from_secs(10);

/// How a cluster is made.
#[derive(Debug, Clone)]
pub struct UpOptions {
    /// The DAG and the settings of its nodes.
    pub shape: Shape,
    /// The cluster's own folder; made when it is not there, refused when it holds a cluster.
    pub folder: PathBuf,
    /// The folder of the programs, `holdfastd` among them.
    pub bins: PathBuf,
    /// Whether the nodes outlive the process that starts them.
    pub lifetime: Lifetime,
    /// Settings that differ from the shape's, the same on every node.
    pub settings: Vec<Setting>,
    /// Whether the DAG gets other timeouts than the shape's.
    pub timeouts: Option<dag_admin::dag_file::Timeouts>,
    /// Whether the nodes speak TLS, with certificates made for them.
    pub tls: bool,
}

/// A cluster on this machine, running or not.
#[derive(Debug)]
pub struct LocalCluster {
    folder: PathBuf,
    record: Record,
    /// Children of this process, to be waited for; those of others are known by name only.
    children: Vec<Child>,
    /// The commands that nodes are started through; see [`LocalCluster::start_through`].
    through: BTreeMap<String, Vec<OsString>>,
    /// How long nodes may take to answer after their start.
    ready_within: Duration,
}

impl LocalCluster {
    /// Makes the cluster and starts its nodes; ready when every node answers.
    pub async fn up(options: UpOptions) -> anyhow::Result<Self> {
        Self::make(&options)?.started(options.lifetime).await
    }

    /// Starts all nodes; ends them where one does not answer.
    pub async fn started(mut self, lifetime: Lifetime) -> anyhow::Result<Self> {
        let names = self.names();
        if let Err(error) = self.start_all(&names, lifetime).await {
            self.down()?;
            return Err(error);
        }
        Ok(self)
    }

    /// From now on nodes have this time to answer after their start; none: as before.
    pub fn ready_within(mut self, patience: Option<Duration>) -> Self {
        self.ready_within = patience.unwrap_or(self.ready_within);
        self
    }

    /// Makes the cluster's folder and claims its addresses; starts nothing.
    pub fn make(options: &UpOptions) -> anyhow::Result<Self> {
        let holdfastd = find_program(&options.bins, "holdfastd")?;
        let mut shape = options.shape.clone();
        fs::create_dir_all(&options.folder)
            .with_context(|| format!("create {}", options.folder.display()))?;
        let folder = options.folder.canonicalize()?;
        ensure!(
            !folder.join(FILE).exists(),
            "a cluster already exists in {}; remove it with: dagctl --cluster {} local down",
            folder.display(),
            folder.display()
        );
        let owner = match options.lifetime {
            Lifetime::WithParent => Some(ProcessName::own()?),
            Lifetime::Detached => None,
        };
        let range = subnet::claim(&folder, owner.as_ref(), &shape.ports())?;
        let fill = || {
            shape.move_to(range)?;
            shape.root_at(&folder.join("nodes"));
            if options.tls {
                secure(&mut shape, &folder)?;
            }
            options.settings.iter().try_for_each(|setting| shape.set(setting))?;
            shape.dag.timeouts = options.timeouts.unwrap_or(shape.dag.timeouts);
            shape.write(&folder)?;
            let mut record = Record::new(shape.name.clone(), range, holdfastd, owner);
            record.tls = options.tls;
            record.nodes = nodes_of(&shape, &folder)?;
            record.write(&folder)?;
            Ok(Self {
                folder: folder.clone(),
                record,
                children: Vec::new(),
                through: BTreeMap::new(),
                ready_within: READY_WITHIN,
            })
        };
        fill().inspect_err(|_: &anyhow::Error| subnet::release(range, &folder))
    }

    /// Adds a machine: settings like those of another node, with a number, a name and an address of its
    /// own, and an empty root. It is started and ended like the others, and belongs to no DAG.
    pub fn add(&mut self, like: &str, name: &str, id: u64) -> anyhow::Result<()> {
        ensure!(self.node(name).is_err(), "node {name} already exists");
        let model = self.node(like)?.clone();
        let place = u8::try_from(self.record.nodes.len() + 1).context("at most 254 nodes")?;
        let host = IpAddr::V4(self.record.subnet.address(place));
        let mut settings = toml::Value::Table(files::read_toml(&model.settings)?);
        move_addresses(&mut settings, &[(model.admin.ip(), host)]);
        let folder = self.folder.join("nodes").join(name);
        let table = settings.as_table_mut().context("settings are a table")?;
        table.insert("node_id".into(), toml::Value::Integer(id.try_into()?));
        table.insert("name".into(), toml::Value::String(name.to_owned()));
        let root = folder.to_string_lossy().into_owned();
        table.insert("root".into(), toml::Value::String(root));
        if self.record.tls {
            secure_node(&self.folder, name, &[host], table)?;
        }
        let file = settings_file(&self.folder, name);
        fs::write(&file, toml::to_string(table)?)
            .with_context(|| format!("write {}", file.display()))?;
        let moved = |address: SocketAddr| SocketAddr::new(host, address.port());
        self.record.nodes.push(NodeRecord {
            id,
            name: name.to_owned(),
            peers: moved(model.peers),
            clients: moved(model.clients),
            admin: moved(model.admin),
            settings: file,
            folder,
            log: self.folder.join(format!("{name}.log")),
            process: None,
            wanted: false,
            ..model
        });
        self.record.write(&self.folder)
    }

    /// Gives a node that does not run another address, in its settings and for whoever looks for it here.
    pub fn renumber(&mut self, name: &str) -> anyhow::Result<()> {
        const FURTHER: u8 = 100;
        ensure!(!self.is_running(name)?, "{name} is running; stop it first");
        let place = self.record.nodes.iter().position(|node| node.name == name);
        let node = &mut self.record.nodes[place.context("it was found above")?];
        let IpAddr::V4(old) = node.admin.ip() else { bail!("{name} has no IPv4 address") };
        let [a, b, c, host] = old.octets();
        let new = IpAddr::from([a, b, c, host.checked_add(FURTHER).context("no address is left")?]);
        let mut settings = toml::Value::Table(files::read_toml(&node.settings)?);
        move_addresses(&mut settings, &[(node.admin.ip(), new)]);
        fs::write(&node.settings, toml::to_string(&settings)?)?;
        for address in [&mut node.peers, &mut node.clients, &mut node.admin] {
            address.set_ip(new);
        }
        if self.record.tls {
            authority::certify(&self.folder, name, &[new])?;
        }
        self.record.write(&self.folder)
    }

    /// Changes a setting of every node. It takes effect at each node's next start.
    pub fn set(&self, setting: &Setting) -> anyhow::Result<()> {
        for node in self.nodes() {
            let mut settings = files::read_toml(&node.settings)?;
            setting.apply(&mut settings)?;
            fs::write(&node.settings, toml::to_string(&settings)?)?;
        }
        Ok(())
    }

    /// Opens the cluster in this folder, which another process may have started.
    pub fn open(folder: &Path) -> anyhow::Result<Self> {
        ensure!(
            folder.join(FILE).exists(),
            "there is no cluster in {}; start one with: dagctl --cluster {} local up three-node",
            folder.display(),
            folder.display()
        );
        let folder = folder.canonicalize()?;
        let mut record = Record::read(&folder)?;
        // A later version may be built into another folder: the daemon beside this program takes its place.
        if !record.holdfastd.exists()
            && let Ok(beside) = std::env::current_exe()?.with_file_name("holdfastd").canonicalize()
        {
            record.holdfastd = beside;
        }
        let (children, through) = (Vec::new(), BTreeMap::new());
        Ok(Self { record, folder, children, through, ready_within: READY_WITHIN })
    }

    /// Nodes that are started from now on run the `holdfastd` of this folder.
    pub fn use_daemons(&mut self, folder: &Path) -> anyhow::Result<()> {
        self.record.holdfastd = find_program(folder, "holdfastd")?;
        self.record.write(&self.folder)
    }

    /// Its folder.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// What its operator shows and trusts; none where its nodes speak without TLS.
    pub fn operator(&self) -> Option<TlsFiles> {
        self.record.tls.then(|| TlsFiles::of(&self.folder, authority::OPERATOR))
    }

    /// The way to its nodes, as its operator.
    pub fn way(&self) -> dag_admin::failure::Result<Way> {
        let Some(files) = self.operator() else { return Ok(Way::default()) };
        Way::with_tls(&files.authority, Some((&files.certificate, &files.key)))
    }

    /// The definition for `dagctl dag create`.
    pub fn dag_file(&self) -> PathBuf {
        self.folder.join("dag.toml")
    }

    /// What is on record of it.
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Its nodes, in the order of the shape.
    pub fn nodes(&self) -> &[NodeRecord] {
        &self.record.nodes
    }

    /// The names of its nodes.
    pub fn names(&self) -> Vec<String> {
        self.nodes().iter().map(|node| node.name.clone()).collect()
    }

    /// The node of this name, or an error that says which there are.
    pub fn node(&self, name: &str) -> anyhow::Result<&NodeRecord> {
        let found = self.nodes().iter().find(|node| node.name == name);
        found
            .with_context(|| format!("no node `{name}`; the nodes are {}", self.names().join(", ")))
    }

    /// Whether the node's process runs (paused counts).
    pub fn is_running(&self, name: &str) -> anyhow::Result<bool> {
        Ok(self.node(name)?.process.as_ref().is_some_and(ProcessName::is_alive))
    }

    /// Starts the nodes of these names that do not run, and waits until they answer.
    pub async fn start_all(&mut self, names: &[String], lifetime: Lifetime) -> anyhow::Result<()> {
        self.launch(names, lifetime)?;
        self.wait_ready(names).await
    }

    /// Starts a node and waits until it answers.
    pub async fn start(&mut self, name: &str, lifetime: Lifetime) -> anyhow::Result<()> {
        self.start_all(&[name.to_owned()], lifetime).await
    }

    /// Starts the nodes of these names that do not run, without waiting for an answer.
    pub fn launch(&mut self, names: &[String], lifetime: Lifetime) -> anyhow::Result<()> {
        for name in names {
            if self.is_running(name)? {
                continue;
            }
            let node = self.node(name)?;
            let through = self.through.get(name).map_or(&[][..], Vec::as_slice);
            let mut child = launch(&self.record.holdfastd, node, through)
                .and_then(|command| Ok(start(command, lifetime)?))
                .with_context(|| format!("start node {name}"))?;
            let process = ProcessName::of(child.id(), &self.record.holdfastd)?;
            // Until the command has executed the program, it is another process by its name.
            while !process.is_alive() && child.try_wait()?.is_none() {
                std::thread::sleep(Duration::from_millis(1));
            }
            self.children.push(child);
            let node = self.node_mut(name);
            (node.process, node.wanted) = (Some(process), true);
            self.record.write(&self.folder)?;
        }
        Ok(())
    }

    /// From now on this node's program is handed to a command, which executes it in its own place:
    /// `nsenter`, or a shell that sets a limit first.
    pub fn start_through(&mut self, name: &str, command: Vec<OsString>) {
        self.through.insert(name.to_owned(), command);
    }

    /// Waits until each of these nodes answers; names the one that ended instead, and shows the
    /// end of its log.
    pub async fn wait_ready(&self, names: &[String]) -> anyhow::Result<()> {
        let end = Instant::now() + self.ready_within;
        let way = self.way()?;
        for name in names {
            let node = self.node(name)?;
            while get_node(&way, &node.admin.into()).await.is_err() {
                if !self.is_running(name)? {
                    bail!(
                        "node {name} exited during startup; its output:\n{}",
                        self.log_tail(name)?
                    );
                }
                if Instant::now() > end {
                    bail!("node {name} is not responding; its output:\n{}", self.log_tail(name)?);
                }
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        }
        Ok(())
    }

    /// Kills a node with SIGKILL and waits until it is gone.
    pub fn kill(&mut self, name: &str) -> anyhow::Result<()> {
        self.kill_all(&[name.to_owned()])
    }

    /// Kills these nodes with SIGKILL at the same moment, and waits until they are gone.
    pub fn kill_all(&mut self, names: &[String]) -> anyhow::Result<()> {
        for name in names {
            self.signal(name, Signal::KILL)?;
        }
        for name in names {
            self.await_end(name, Duration::from_secs(30))?;
            self.node_mut(name).wanted = false;
        }
        self.record.write(&self.folder)
    }

    /// Asks a node to stop with SIGTERM; kills it when it takes too long. Says whether it stopped
    /// by itself.
    pub fn stop(&mut self, name: &str) -> anyhow::Result<bool> {
        // A paused process would not see the request.
        self.signal(name, Signal::CONT)?;
        self.signal(name, Signal::TERM)?;
        let by_itself = self.await_end(name, STOP_WITHIN).is_ok();
        if !by_itself {
            self.signal(name, Signal::KILL)?;
            self.await_end(name, Duration::from_secs(30))?;
        }
        self.node_mut(name).wanted = false;
        self.record.write(&self.folder)?;
        Ok(by_itself)
    }

    /// Has a node read its certificates and the level of its log again.
    pub fn hang_up(&self, name: &str) -> anyhow::Result<()> {
        ensure!(self.signal(name, Signal::HUP)?, "node {name} is not running");
        Ok(())
    }

    /// Stops a node's process where it stands (SIGSTOP).
    pub fn pause(&self, name: &str) -> anyhow::Result<()> {
        ensure!(self.signal(name, Signal::STOP)?, "node {name} is not running");
        Ok(())
    }

    /// Lets a paused node go on (SIGCONT).
    pub fn resume(&self, name: &str) -> anyhow::Result<()> {
        ensure!(self.signal(name, Signal::CONT)?, "node {name} is not running");
        Ok(())
    }

    /// The shape of a cluster that was ended with its data and can be started again; none: there is none.
    pub fn stopped(folder: &Path) -> anyhow::Result<Option<String>> {
        if folder.join(FILE).exists() || !folder.join(STOPPED).exists() {
            return Ok(None);
        }
        Ok(Some(Record::read_file(&folder.join(STOPPED))?.shape))
    }

    /// Starts a cluster again that [`Self::down`] ended, with all that it had.
    pub async fn start_again(folder: &Path, patience: Option<Duration>) -> anyhow::Result<Self> {
        let folder = folder.canonicalize()?;
        let record = Record::read_file(&folder.join(STOPPED))?;
        let all = record.nodes.iter().flat_map(|node| [node.peers, node.clients, node.admin]);
        let ports: BTreeSet<u16> = all.map(|address| address.port()).collect();
        let ports: Vec<u16> = ports.into_iter().collect();
        ensure!(
            subnet::reclaim(record.subnet, &folder, &ports)?,
            "another cluster is now using the addresses of the cluster in {}; shut down the other \
             cluster first",
            folder.display()
        );
        record.write(&folder)?;
        let mut cluster = Self::open(&folder)?.ready_within(patience);
        let names = cluster.names();
        cluster.start_all(&names, Lifetime::Detached).await?;
        fs::remove_file(folder.join(STOPPED))?;
        Ok(cluster)
    }

    /// Ends all nodes and gives the addresses back. Data, settings and logs stay in the folder, and
    /// [`Self::start_again`] goes on with them.
    pub fn down(&mut self) -> anyhow::Result<()> {
        let names = self.names();
        // All are asked before any is waited for.
        for name in &names {
            self.signal(name, Signal::CONT)?;
            self.signal(name, Signal::TERM)?;
        }
        for name in &names {
            self.stop(name)?;
        }
        fs::copy(self.folder.join(FILE), self.folder.join(STOPPED))?;
        self.forget()
    }

    /// Kills all nodes at once and forgets the cluster.
    pub fn destroy(&mut self) -> anyhow::Result<()> {
        let names = self.names();
        self.kill_all(&names)?;
        self.forget()
    }

    fn forget(&self) -> anyhow::Result<()> {
        let file = self.folder.join(FILE);
        fs::remove_file(&file).with_context(|| format!("remove {}", file.display()))?;
        subnet::release(self.record.subnet, &self.folder);
        Ok(())
    }

    /// What the running nodes use, together.
    pub fn figures(&self) -> Figures {
        let processes = self.nodes().iter().filter_map(|node| node.process.as_ref());
        processes.filter_map(|process| Figures::of(process.pid).ok()).sum()
    }

    /// The last lines that a node wrote.
    pub fn log_tail(&self, name: &str) -> anyhow::Result<String> {
        const BYTES: i64 = 4_096;
        let mut file = File::open(&self.node(name)?.log)?;
        if file.metadata()?.len() > BYTES as u64 {
            file.seek(SeekFrom::End(-BYTES))?;
        }
        let mut tail = Vec::new();
        file.read_to_end(&mut tail)?;
        Ok(String::from_utf8_lossy(&tail).into_owned())
    }

    fn signal(&self, name: &str, signal: Signal) -> anyhow::Result<bool> {
        match &self.node(name)?.process {
            Some(process) => process.signal(signal).with_context(|| format!("signal node {name}")),
            None => Ok(false),
        }
    }

    fn await_end(&mut self, name: &str, at_most: Duration) -> anyhow::Result<()> {
        let Some(process) = self.node(name)?.process.clone() else { return Ok(()) };
        ensure!(process.wait_gone(at_most), "node {name} (process {}) did not exit", process.pid);
        self.children.retain_mut(|child| child.id() != process.pid as u32 || child.wait().is_err());
        Ok(())
    }

    fn node_mut(&mut self, name: &str) -> &mut NodeRecord {
        let found = self.record.nodes.iter_mut().find(|node| node.name == name);
        found.expect("the name was looked up before")
    }
}

/// What a process owns ends with it: nothing of a test's cluster stays behind. Others may open the
/// cluster meanwhile, and close it without harm.
impl Drop for LocalCluster {
    fn drop(&mut self) {
        let owned = self.record.owner.is_some() && self.record.owner == ProcessName::own().ok();
        if owned && self.folder.join(FILE).exists() {
            let _ = self.destroy();
        }
    }
}

/// The record of a cluster that was ended and can be started again.
pub const STOPPED: &str = "cluster.stopped.json";

/// Finds a program, or says how it is made.
pub fn find_program(bins: &Path, name: &str) -> anyhow::Result<PathBuf> {
    let file = bins.join(name);
    file.canonicalize().with_context(|| {
        format!(
            "the binary {} does not exist; install it there, or build it with: make build",
            file.display()
        )
    })
}

/// Makes certificates for the nodes, and settings that use them.
fn secure(shape: &mut Shape, folder: &Path) -> anyhow::Result<()> {
    let nodes: Vec<_> = shape.dag.members().map(|(node, _)| node.clone()).collect();
    authority::provide(folder)?;
    for (node, settings) in nodes.iter().zip(&mut shape.settings) {
        let numbers = node.addresses().into_iter().filter_map(HostPort::socket);
        let mut addresses: Vec<IpAddr> = numbers.map(|address| address.ip()).collect();
        addresses.dedup();
        secure_node(folder, &node.name, &addresses, settings)?;
    }
    Ok(())
}

/// Makes a node's certificate, and lets its settings use it.
fn secure_node(
    folder: &Path,
    name: &str,
    addresses: &[IpAddr],
    settings: &mut toml::Table,
) -> anyhow::Result<()> {
    authority::certify(folder, name, addresses)?;
    let (files, clients) =
        (TlsFiles::of(folder, name), TlsFiles::of(folder, authority::CLIENTS_AUTHORITY));
    let text = |path: PathBuf| toml::Value::String(path.to_string_lossy().into_owned());
    let table = settings.entry("tls").or_insert_with(|| toml::Table::new().into());
    let table = table.as_table_mut().context("the setting `tls` is not a table")?;
    table.insert("authority".into(), text(files.authority));
    table.insert("clients_authority".into(), text(clients.certificate));
    table.insert("certificate".into(), text(files.certificate));
    table.insert("key".into(), text(files.key));
    Ok(())
}

fn nodes_of(shape: &Shape, folder: &Path) -> anyhow::Result<Vec<NodeRecord>> {
    let number = |address: &HostPort| {
        address.socket().with_context(|| {
            format!("{address} is a host name; a local cluster requires IP addresses")
        })
    };
    let members = shape.dag.members();
    members
        .map(|(node, witness)| {
            Ok(NodeRecord {
                id: node.id,
                name: node.name.clone(),
                site: node.site.clone(),
                witness,
                peers: number(&node.peers)?,
                clients: number(&node.clients)?,
                admin: number(&node.admin)?,
                settings: settings_file(folder, &node.name),
                folder: folder.join("nodes").join(&node.name),
                log: folder.join(format!("{}.log", node.name)),
                process: None,
                wanted: false,
            })
        })
        .collect()
}

fn launch(holdfastd: &Path, node: &NodeRecord, through: &[OsString]) -> anyhow::Result<Command> {
    fs::create_dir_all(&node.folder)?;
    let log = OpenOptions::new().create(true).append(true).open(&node.log)?;
    let mut words = through.iter().map(OsString::as_os_str).chain([holdfastd.as_os_str()]);
    let mut command = Command::new(words.next().expect("the program itself is one of them"));
    command.args(words).arg("--settings").arg(&node.settings).stdin(Stdio::null());
    command.stdout(log.try_clone()?).stderr(log);
    Ok(command)
}
