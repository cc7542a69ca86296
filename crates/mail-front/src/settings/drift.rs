//! The `[drift]` section: how the gateway describes itself to the nodes.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::ensure;
use serde::Deserialize;
use units::Span;

const NAME_BYTES_MAX: usize = 128;

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Drift {
    pub name: Option<String>,
    pub group: Option<String>,
    pub interval: Span,
    pub packages: Vec<String>,
    pub system_root: PathBuf,
}

impl Default for Drift {
    fn default() -> Self {
        Self {
            name: None,
            group: None,
            interval: Span(Duration::from_secs(30)),
            packages: Vec::new(),
            system_root: "/".into(),
        }
    }
}

impl Drift {
    /// Whether the nodes accept a character in `name` and `group`.
    pub fn is_name_character(letter: char) -> bool {
        letter.is_ascii_alphanumeric() || "._-:/".contains(letter)
    }

    pub fn check(&self) -> anyhow::Result<()> {
        let is_name = |it: &str| {
            (1..=NAME_BYTES_MAX).contains(&it.len()) && it.chars().all(Self::is_name_character)
        };
        for (key, value) in [("name", &self.name), ("group", &self.group)] {
            ensure!(
                value.as_deref().is_none_or(is_name),
                "drift.{key} must consist of 1 to {NAME_BYTES_MAX} letters, digits or . _ - : /"
            );
        }
        let problems =
            daemon::inventory::problems(self.interval.0, &self.packages, &self.system_root);
        ensure!(problems.is_empty(), problems.join("\n"));
        Ok(())
    }
}
