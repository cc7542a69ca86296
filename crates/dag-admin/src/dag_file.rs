//! `dag.toml`: the definition from which a DAG is created.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, ensure};
use serde::{Deserialize, Serialize};
use units::HostPort;

/// The definition of a DAG, from which `dagctl dag create` makes it. Used once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DagFile {
    /// What people call the DAG.
    pub name: String,
    /// The timeouts of its Raft groups.
    #[serde(default)]
    pub timeouts: Timeouts,
    /// Its sites, in the order of preference.
    pub sites: Vec<SiteEntry>,
    /// Its nodes with mailbox data.
    pub nodes: Vec<NodeEntry>,
    /// A voter without mailbox data, in a third place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<NodeEntry>,
}

/// How fast the groups notice a lost leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Timeouts {
    /// Nodes in one rack: heartbeat 20 ms, election 80 to 160 ms.
    Fast,
    /// Nodes in one site: heartbeat 150 ms, election 600 to 1200 ms.
    #[default]
    Default,
    /// Voters in several sites: heartbeat 300 ms, election 1000 to 2000 ms.
    Wan,
}

impl Timeouts {
    /// As it is written in `dag.toml`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fast => "fast",
            Self::Default => "default",
            Self::Wan => "wan",
        }
    }
}

/// A place whose nodes are lost together.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SiteEntry {
    /// What people call it.
    pub name: String,
}

/// A node of the DAG.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeEntry {
    /// Its number, the same as in its own settings; 1 and above.
    pub id: u64,
    /// What people call it.
    pub name: String,
    /// The site it stands in. A witness may name a place that is no site.
    pub site: String,
    /// Where the other nodes reach it.
    pub peers: HostPort,
    /// Where mail front ends reach it.
    pub clients: HostPort,
    /// Where operators reach it.
    pub admin: HostPort,
}

impl NodeEntry {
    /// Its three addresses.
    pub fn addresses(&self) -> [&HostPort; 3] {
        [&self.peers, &self.clients, &self.admin]
    }
}

impl DagFile {
    /// Reads a definition and checks it.
    pub fn read(file: &Path) -> anyhow::Result<Self> {
        let dag: Self =
            files::read_toml(file).with_context(|| format!("read {}", file.display()))?;
        let problems = dag.problems();
        ensure!(problems.is_empty(), "{}: {}", file.display(), problems.join("; "));
        Ok(dag)
    }

    /// The nodes with data, and then the witness.
    pub fn members(&self) -> impl Iterator<Item = (&NodeEntry, bool)> {
        self.nodes.iter().map(|node| (node, false)).chain(self.witness.iter().map(|w| (w, true)))
    }

    /// Everything that is wrong with the definition, not only the first.
    pub fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if self.nodes.is_empty() {
            problems.push("a DAG needs at least one node".to_owned());
        }
        let sites: BTreeSet<_> = self.sites.iter().map(|site| &site.name).collect();
        if sites.len() != self.sites.len() {
            problems.push("two sites have the same name".to_owned());
        }
        for node in self.nodes.iter().filter(|node| !sites.contains(&node.site)) {
            problems.push(format!(
                "node {} is in `{}`, which is not a defined site",
                node.name, node.site
            ));
        }
        for site in sites.iter().filter(|site| !self.nodes.iter().any(|n| &&n.site == *site)) {
            problems.push(format!("site {site} has no node"));
        }
        let members: Vec<_> = self.members().map(|(node, _)| node).collect();
        for (place, node) in members.iter().enumerate() {
            if node.id == 0 {
                problems.push(format!("node {} has the number 0; numbers start at 1", node.name));
            }
            for other in &members[..place] {
                problems.extend(clash(node, other));
            }
        }
        problems
    }
}

fn clash(node: &NodeEntry, other: &NodeEntry) -> Vec<String> {
    let mut problems = Vec::new();
    if node.name == other.name {
        problems.push(format!("two nodes have the name {}", node.name));
    }
    if node.id == other.id {
        problems
            .push(format!("nodes {} and {} have the number {}", other.name, node.name, node.id));
    }
    if node.addresses().iter().any(|address| other.addresses().contains(address)) {
        problems.push(format!("nodes {} and {} have the same address", other.name, node.name));
    }
    problems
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

    #[test]
    fn a_definition_names_all_its_problems_at_once() {
        let mut dag: DagFile = toml::from_str(DAG).expect("a definition");
        dag.nodes[1].id = 1;
        dag.nodes[1].name = "a1".into();
        dag.nodes[1].site = "beta".into();
        let problems = dag.problems().join("; ");
        for expected in ["number 1", "the name a1", "`beta`, which is not a defined site"] {
            assert!(problems.contains(expected), "{problems}");
        }
    }

    #[test]
    fn an_unknown_key_in_a_definition_is_refused() {
        let text = format!("colour = \"red\"\n{DAG}");
        let error = toml::from_str::<DagFile>(&text).expect_err("unknown key").to_string();
        assert!(error.contains("colour"), "{error}");
    }
}
