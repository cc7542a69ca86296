//! The nodes that a service has learned of, kept across its restarts.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

/// A file with the configured nodes in its first line, and one learned node in each further line.
#[derive(Debug)]
pub struct Members {
    file: Option<PathBuf>,
    configured: Vec<String>,
    learned: Vec<String>,
}

impl Members {
    /// Reads what was saved in a directory. Once the configuration lists other nodes, which may be those of another
    /// DAG, that no longer counts.
    pub fn open(
        directory: Option<&Path>,
        configured: impl IntoIterator<Item = impl ToString>,
    ) -> Self {
        let configured: Vec<String> = configured.into_iter().map(|it| it.to_string()).collect();
        let file = directory.map(|it| it.join("members"));
        let text = file.as_ref().and_then(|it| files::read_text(it).ok()).unwrap_or_default();
        let mut lines = text.lines();
        let is_current = lines.next() == Some(&configured.join(" "));
        let valid = lines.filter(|it| is_current && it.parse::<units::HostPort>().is_ok());
        Self { file, configured, learned: valid.map(String::from).collect() }
    }

    /// The configured nodes, and then the others.
    pub fn all(&self) -> Vec<String> {
        self.configured
            .iter()
            .chain(self.learned.iter().filter(|it| !self.is_configured(it)))
            .cloned()
            .collect()
    }

    /// The same without the configured addresses whose nodes have left. That is known only if the configuration names
    /// the nodes as the DAG does.
    pub fn present(&self) -> Vec<String> {
        let is_comparable = self.learned.iter().any(|it| self.is_configured(it));
        let has_left = |it: &String| it.parse::<SocketAddr>().is_ok() && !self.learned.contains(it);
        self.all().into_iter().filter(|it| !(is_comparable && has_left(it))).collect()
    }

    /// How many nodes there are, as far as that is known.
    pub fn count(&self) -> usize {
        if self.learned.is_empty() { self.configured.len() } else { self.learned.len() }
    }

    /// Whether the configuration lists a node, which is given without a scheme.
    pub fn is_configured(&self, node: &str) -> bool {
        self.configured.iter().any(|it| it.rsplit("://").next() == Some(node))
    }

    /// Takes the present nodes, and saves them if they have changed.
    pub fn learn(&mut self, nodes: Vec<String>) {
        if nodes.is_empty() || nodes == self.learned {
            return;
        }
        self.learned = nodes;
        let text = format!("{}\n{}\n", self.configured.join(" "), self.learned.join("\n"));
        let saved = self
            .file
            .as_ref()
            .map(|it| files::replace(it, text.as_bytes(), files::Access::mode(0o600)));
        if let Some(Err(error)) = saved {
            tracing::warn!(%error, "cannot save the list of nodes; after a restart, only the configured ones are known");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn learned_nodes_count_until_the_configuration_changes() {
        let directory = tempfile::tempdir().unwrap();
        let open = |node: &str| Members::open(Some(directory.path()), [node]);
        open("https://a:1").learn(vec!["a:1".into(), "b:1".into()]);
        assert_eq!(open("https://a:1").all(), ["https://a:1", "b:1"]);
        assert_eq!(open("c:1").all(), ["c:1"]);
    }

    #[test]
    fn a_configured_address_is_dropped_once_its_node_has_left() {
        let configured = ["192.0.2.1:1", "192.0.2.2:1", "name:1"];
        let mut members = Members::open(None, configured);
        members.learn(vec!["198.51.100.1:1".into()]);
        assert_eq!(members.present(), members.all());
        members.learn(vec!["192.0.2.1:1".into()]);
        assert_eq!(members.present(), ["192.0.2.1:1", "name:1"]);
    }
}
