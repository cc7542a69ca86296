//! The shape of a cluster: what one folder below `cluster-configs/` describes.
//!
//! `dag.toml` defines the DAG (sites, nodes, timeouts); beside it stands one settings file per
//! node, `NODE.toml`. The runner of local clusters changes only what belongs to the machine: every
//! text that is an address of a node gets the claimed range, and `root` the cluster's own folder.

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail, ensure};
use dag_admin::dag_file::{DagFile, NodeEntry};
use toml::{Table, Value};
use units::HostPort;

use crate::subnet::Subnet;

/// A folder of settings: one DAG and a file per node.
#[derive(Debug, Clone)]
pub struct Shape {
    /// Its folder's name.
    pub name: String,
    /// The DAG as the folder defines it.
    pub dag: DagFile,
    /// The settings of each member, in the order of [`DagFile::members`].
    pub settings: Vec<Table>,
}

/// A value that replaces one of a shape's settings: `limits.bytes_in_flight=1MiB`.
#[derive(Debug, Clone, PartialEq)]
pub struct Setting {
    /// The names on the way to the value.
    pub path: Vec<String>,
    /// The new value.
    pub value: Value,
}

impl std::str::FromStr for Setting {
    type Err = anyhow::Error;

    /// The value is read as TOML, and as plain text where it is no TOML.
    fn from_str(text: &str) -> anyhow::Result<Self> {
        let Some((path, value)) = text.split_once('=') else {
            bail!("invalid setting `{text}`: use NAME=VALUE, for example log_level=debug");
        };
        let path: Vec<String> = path.split('.').map(|name| name.trim().to_owned()).collect();
        ensure!(path.iter().all(|name| !name.is_empty()), "`{text}` has an empty name");
        let value = value.trim();
        let parsed = files::parse_toml::<Table>(&format!("value = {value}"));
        let value = parsed
            .ok()
            .and_then(|mut table| table.remove("value"))
            .unwrap_or_else(|| Value::String(value.to_owned()));
        Ok(Self { path, value })
    }
}

/// As it is written: `limits.bytes_in_flight=1MiB`.
impl std::fmt::Display for Setting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.path.join(".");
        match &self.value {
            Value::String(text) => write!(f, "{name}={text}"),
            value => write!(f, "{name}={value}"),
        }
    }
}

impl Setting {
    pub(crate) fn apply(&self, settings: &mut Table) -> anyhow::Result<()> {
        let (last, tables) = self.path.split_last().expect("a setting has a name");
        let mut table = settings;
        for name in tables {
            let next = table.entry(name.clone()).or_insert_with(|| Value::Table(Table::new()));
            let Some(next) = next.as_table_mut() else {
                bail!("setting {}: `{name}` is not a table", self.path.join("."));
            };
            table = next;
        }
        table.insert(last.clone(), self.value.clone());
        Ok(())
    }
}

impl Shape {
    /// Reads a shape from its folder.
    pub fn read(folder: &Path) -> anyhow::Result<Self> {
        let dag = DagFile::read(&folder.join("dag.toml"))?;
        let settings = dag.members().map(|(node, _)| read_table(folder, &node.name));
        let settings = settings.collect::<anyhow::Result<_>>()?;
        let name = folder.file_name().map(|name| name.to_string_lossy().into_owned());
        Ok(Self { name: name.unwrap_or_default(), dag, settings })
    }

    /// The ports on which its nodes listen.
    pub fn ports(&self) -> Vec<u16> {
        let addresses = self.dag.members().flat_map(|(node, _)| node.addresses());
        addresses.map(|address| address.port()).collect::<BTreeSet<_>>().into_iter().collect()
    }

    /// Moves every node to its address in this range: the n-th member gets the n-th address.
    pub fn move_to(&mut self, subnet: Subnet) -> anyhow::Result<()> {
        let host = |(node, _): (&NodeEntry, bool)| {
            let address = node.admin.socket();
            address.map(|address| address.ip()).with_context(|| {
                format!("{}: a local cluster requires IP addresses, not host names", node.admin)
            })
        };
        let hosts: Vec<IpAddr> = self.dag.members().map(host).collect::<anyhow::Result<_>>()?;
        ensure!(hosts.len() < 255, "a local cluster has at most 254 nodes");
        let moves: Vec<(IpAddr, IpAddr)> = hosts
            .into_iter()
            .zip(1_u8..)
            .map(|(old, place)| (old, IpAddr::V4(subnet.address(place))))
            .collect();
        for table in &mut self.settings {
            table.iter_mut().for_each(|(_, value)| move_addresses(value, &moves));
        }
        let moved = |address: &mut HostPort| {
            let Some(mut number) = address.socket() else { return };
            if let Some((_, new)) = moves.iter().find(|(old, _)| *old == number.ip()) {
                number.set_ip(*new);
                *address = number.into();
            }
        };
        for node in self.dag.nodes.iter_mut().chain(&mut self.dag.witness) {
            moved(&mut node.peers);
            moved(&mut node.clients);
            moved(&mut node.admin);
        }
        Ok(())
    }

    /// Gives every node a folder below this one as its root.
    pub fn root_at(&mut self, folder: &Path) {
        for ((node, _), table) in self.dag.members().zip(&mut self.settings) {
            let root = folder.join(&node.name).to_string_lossy().into_owned();
            table.insert("root".to_owned(), Value::String(root));
        }
    }

    /// Changes a setting on every node.
    pub fn set(&mut self, setting: &Setting) -> anyhow::Result<()> {
        self.settings.iter_mut().try_for_each(|table| setting.apply(table))
    }

    /// Writes the shape as a folder again.
    pub fn write(&self, folder: &Path) -> anyhow::Result<()> {
        write_text(&folder.join("dag.toml"), &toml::to_string(&self.dag)?)?;
        for ((node, _), table) in self.dag.members().zip(&self.settings) {
            write_text(&settings_file(folder, &node.name), &toml::to_string(table)?)?;
        }
        Ok(())
    }
}

/// Where a shape's folder holds the settings of a node.
pub fn settings_file(folder: &Path, node: &str) -> PathBuf {
    folder.join(format!("{node}.toml"))
}

fn read_table(folder: &Path, node: &str) -> anyhow::Result<Table> {
    let file = settings_file(folder, node);
    files::read_toml(&file).with_context(|| format!("read {}", file.display()))
}

fn write_text(file: &Path, text: &str) -> anyhow::Result<()> {
    fs::write(file, text).with_context(|| format!("write {}", file.display()))
}

pub(crate) fn move_addresses(value: &mut Value, moves: &[(IpAddr, IpAddr)]) {
    match value {
        Value::String(text) => {
            if let Ok(mut address) = text.parse::<SocketAddr>()
                && let Some((_, new)) = moves.iter().find(|(old, _)| *old == address.ip())
            {
                address.set_ip(*new);
                *text = address.to_string();
            }
        }
        Value::Array(values) => values.iter_mut().for_each(|value| move_addresses(value, moves)),
        Value::Table(table) => table.iter_mut().for_each(|(_, value)| move_addresses(value, moves)),
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAG: &str = r#"
        name = "small"
        sites = [{ name = "alpha" }]
        nodes = [
            { id = 1, name = "a1", site = "alpha", peers = "127.20.0.1:7401", clients = "127.20.0.1:7402", admin = "127.20.0.1:7403" },
            { id = 2, name = "a2", site = "alpha", peers = "127.20.0.2:7401", clients = "127.20.0.2:7402", admin = "127.20.0.2:7403" },
        ]
    "#;

    fn shape() -> Shape {
        let settings = ["127.20.0.1:7402", "127.20.0.2:7402"];
        let settings = settings
            .map(|address| format!("[listen]\nclients = \"{address}\"\n[limits]\nrequests = 5\n"));
        Shape {
            name: "small".into(),
            dag: toml::from_str(DAG).expect("a definition"),
            settings: settings.map(|text| toml::from_str(&text).expect("settings")).into(),
        }
    }

    #[test]
    fn a_moved_shape_has_every_address_in_its_range() {
        let mut shape = shape();
        shape.move_to(Subnet(77, 8)).expect("moved");
        assert_eq!(shape.dag.nodes[1].peers.to_string(), "127.77.8.2:7401");
        assert_eq!(shape.settings[1]["listen"]["clients"].as_str(), Some("127.77.8.2:7402"));
        assert_eq!(shape.dag.problems(), Vec::<String>::new());
    }

    #[test]
    fn a_setting_is_changed_on_every_node_and_read_as_toml() {
        let mut shape = shape();
        shape.set(&"limits.requests=7".parse().expect("a setting")).expect("set");
        shape.set(&"log.level=debug".parse().expect("a setting")).expect("set");
        for table in &shape.settings {
            assert_eq!(table["limits"]["requests"].as_integer(), Some(7));
            assert_eq!(table["log"]["level"].as_str(), Some("debug"));
        }
    }

    #[test]
    fn a_setting_is_told_as_it_was_written() {
        for text in ["log.level=debug", "limits.requests=7", "budget.memory=1GiB"] {
            assert_eq!(text.parse::<Setting>().expect("a setting").to_string(), text);
        }
    }

    #[test]
    fn every_shape_of_this_tree_agrees_with_itself() {
        let folders: Vec<PathBuf> =
            fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../cluster-configs"))
                .expect("the shapes")
                .map(|entry| entry.expect("an entry").path())
                .filter(|path| path.is_dir())
                .collect();
        assert!(folders.len() >= 5, "{folders:?}");
        for folder in folders {
            let shape = Shape::read(&folder).expect("a shape");
            assert_eq!(shape.dag.name, shape.name);
            for ((node, _), settings) in shape.dag.members().zip(&shape.settings) {
                let listen = |name: &str| settings["listen"][name].as_str().map(str::to_owned);
                assert_eq!(settings["node_id"].as_integer(), Some(node.id as i64), "{}", node.name);
                assert_eq!(settings["name"].as_str(), Some(node.name.as_str()));
                assert_eq!(listen("peers"), Some(node.peers.to_string()), "{}", node.name);
                assert_eq!(listen("clients"), Some(node.clients.to_string()), "{}", node.name);
                assert_eq!(listen("admin"), Some(node.admin.to_string()), "{}", node.name);
            }
        }
    }
}
