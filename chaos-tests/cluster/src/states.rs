//! The states in which an operator meets a DAG, on two sites with a witness and TLS.

use std::path::PathBuf;
use std::process::{Command, Output};

use anyhow::Context as _;
use serde_json::Value;
use testkit::scratch::Scratch;

use crate::secured::{CALM, Secured};
use crate::sites::ALPHA;
use crate::{ANN, ask};

/// The node that is frozen in [`State::NodeFrozen`]. `dagctl` knows it as the first of all nodes.
pub const FROZEN: &str = "a1";
/// The only node that is asked in [`State::FirstSecond`] and [`State::EmptyNode`].
pub const ASKED: &str = "b1";
/// The nodes that are killed in [`State::NoMajority`].
pub const KILLED: [&str; 3] = ["a1", "a2", "w"];

/// What is wrong with the DAG.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// Nothing.
    Healthy,
    /// [`FROZEN`] accepts connections and never answers. Every database is served.
    NodeFrozen,
    /// So do both nodes of the active site, alpha. No database is served.
    SiteFrozen,
    /// [`ASKED`] has just been restarted. Enter the state again for each command.
    FirstSecond,
    /// The nodes of [`KILLED`] are dead, so neither the control group nor a database has a majority.
    NoMajority,
    /// [`ASKED`] runs with an empty data directory.
    EmptyNode,
}

impl State {
    /// All of them.
    pub const ALL: [Self; 6] = [
        Self::Healthy,
        Self::NodeFrozen,
        Self::SiteFrozen,
        Self::FirstSecond,
        Self::NoMajority,
        Self::EmptyNode,
    ];
}

/// A DAG with DB1 and DB2 active at alpha, and the mailbox [`ANN`] with one message in DB1.
pub struct Stage {
    /// Its nodes.
    pub cluster: Secured,
    /// The file that the message was imported from.
    pub message: PathBuf,
    state: State,
}

impl Stage {
    /// Starts it in [`State::Healthy`].
    pub async fn up() -> anyhow::Result<Self> {
        let cluster = Secured::up(Scratch::shape("two-site-witness")).await?;
        cluster.dagctl(["db", "create", "DB2"])?;
        let message = cluster.folder().join("message.eml");
        std::fs::write(
            &message,
            "Message-ID: <1@example.org>\r\nSubject: hello\r\n\r\nHello.\r\n",
        )?;
        cluster.dagctl(["mail", "import", &message.to_string_lossy(), "--to", ANN])?;
        ask::wait_healthy(&cluster, CALM)?;
        // Otherwise a frozen site would not remain an outage.
        crate::sites::make_asynchronous(&cluster)?;
        Ok(Self { cluster, message, state: State::Healthy })
    }

    /// Brings a healthy DAG into a state, and waits until the other nodes have noticed.
    pub async fn enter(&mut self, state: State) -> anyhow::Result<()> {
        self.state = state;
        let cluster = &mut self.cluster;
        let (lost, is_served): (&[&str], bool) = match state {
            State::Healthy => return Ok(()),
            State::NodeFrozen => {
                cluster.pause(FROZEN)?;
                (&[FROZEN], true)
            }
            State::SiteFrozen => {
                // A new database is healthy before its copies know how complete they are.
                ask::eventually("the loss of alpha can be estimated", CALM, || {
                    let (_, sites) = ask::outcome(cluster, "site status")?;
                    let alpha = ask::items(&sites).find(|it| it["site"] == ALPHA.name);
                    Ok(alpha.is_some_and(|it| it["if_lost"]["unknown"][0].is_null()))
                })?;
                ALPHA.nodes.iter().try_for_each(|node| cluster.pause(node))?;
                (&ALPHA.nodes, false)
            }
            State::FirstSecond => {
                cluster.kill(ASKED)?;
                return cluster.restart(&[ASKED.to_owned()]).await;
            }
            State::NoMajority => {
                cluster.kill_all(&KILLED.map(str::to_owned))?;
                (&KILLED, false)
            }
            State::EmptyNode => {
                cluster.kill(ASKED)?;
                let root = cluster.node(ASKED)?.folder.clone();
                std::fs::rename(&root, root.with_extension("aside"))?;
                cluster.restart(&[ASKED.to_owned()]).await?;
                (&[ASKED], true)
            }
        };
        let is_noticed = |status: &Value| {
            let mut nodes = status["nodes"].as_array().into_iter().flatten();
            let is_lost = |node: &Value| lost.iter().any(|name| node["name"] == *name);
            let is_active =
                |name| ask::active_in(status, name).is_some_and(|at| !lost.contains(&&*at));
            nodes.all(|node| node["reachable"] != is_lost(node))
                && ["DB1", "DB2"].into_iter().all(|name| is_active(name) == is_served)
        };
        ask::wait_for(cluster, &format!("{state:?} is noticed"), CALM, is_noticed).map(drop)
    }

    /// Ends the fault, and waits until the DAG is healthy with its databases at alpha.
    pub async fn leave(&mut self) -> anyhow::Result<()> {
        let cluster = &mut self.cluster;
        match std::mem::replace(&mut self.state, State::Healthy) {
            State::Healthy | State::FirstSecond | State::NoMajority => {}
            State::NodeFrozen => cluster.resume(FROZEN)?,
            State::SiteFrozen => ALPHA.nodes.iter().try_for_each(|node| cluster.resume(node))?,
            State::EmptyNode => {
                cluster.kill(ASKED)?;
                let root = cluster.node(ASKED)?.folder.clone();
                std::fs::remove_dir_all(&root)?;
                std::fs::rename(root.with_extension("aside"), &root)?;
            }
        }
        let names = cluster.names();
        cluster.restart(&names).await?;
        let status = ask::wait_healthy(cluster, CALM)?;
        for database in ["DB1", "DB2"] {
            let active = ask::active_in(&status, database).context("a healthy DAG serves")?;
            if !ALPHA.nodes.contains(&&*active) {
                cluster.dagctl(["db", "move", database, "--to-site", ALPHA.name])?;
            }
        }
        ask::wait_healthy(cluster, CALM).map(drop)
    }

    /// A command as the operator types it in the present state: for all nodes, or for [`ASKED`] alone.
    pub fn command(&self, line: &str) -> anyhow::Result<Command> {
        let mut command = self.cluster.command_as("operator", line);
        if matches!(self.state, State::FirstSecond | State::EmptyNode) {
            command.arg("--nodes").arg(self.cluster.node(ASKED)?.admin.to_string());
        }
        Ok(command)
    }

    /// Runs [`Self::command`], whatever comes of it.
    pub fn run(&self, line: &str) -> anyhow::Result<Output> {
        self.command(line)?.output().context("run dagctl")
    }
}
