//! The table `[lookup]`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use serde::Deserialize;
use units::Span;

#[derive(Debug, Clone, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Shared with the public server. Without it, the files stay in the console's own directory.
    pub directory: Option<PathBuf>,
    /// How often the domains and the mailboxes of links are located again.
    pub refresh: Span,
}

impl Default for Settings {
    fn default() -> Self {
        Self { directory: None, refresh: Span(Duration::from_secs(300)) }
    }
}

impl Settings {
    /// Validates the values, and lets a relative path start at `base`. `public` is the status page's directory.
    pub fn resolve(&mut self, base: &Path, public: Option<&Path>) -> anyhow::Result<()> {
        let is_valid = (1..=86_400).contains(&self.refresh.0.as_secs());
        ensure!(is_valid, "lookup.refresh: expected a duration from 1s to 1d");
        let Some(directory) = &mut self.directory else { return Ok(()) };
        *directory = base.join(&*directory);
        let public = public.context("lookup.directory: it needs [status_page]")?;
        ensure!(
            !is_within(directory, public),
            "lookup.directory: it shows who your customers are, so it must be outside \
             status_page.directory"
        );
        Ok(())
    }

    /// Checks that this user can write the directory.
    pub fn check(&self) -> anyhow::Result<()> {
        self.directory.iter().try_for_each(|it| super::check_directory("lookup.directory", it))
    }
}

/// Whether `inner` is `outer` or below it. Neither needs to exist yet.
pub fn is_within(inner: &Path, outer: &Path) -> bool {
    let real = |path: &Path| {
        let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let resolved = |it: &Path| Some(it.canonicalize().ok()?.join(path.strip_prefix(it).ok()?));
        path.ancestors().find_map(resolved).unwrap_or_else(|| path.clone())
    };
    real(inner).starts_with(real(outer))
}
