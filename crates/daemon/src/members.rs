//! The nodes that a service has learned of, kept across its restarts.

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
}
