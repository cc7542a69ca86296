//! The table `[status_page]`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, ensure};
use axum::http::Uri;
use rustix::fs::{Access, access};
use serde::Deserialize;
use service_health::incident::{Periods, TITLE_MAX};
use units::duration::Span;

const PERIOD_MIN: Duration = Duration::from_secs(1);
const PERIOD_MAX: Duration = Duration::from_secs(7 * 86_400);

/// Makes a console publish the status page.
#[derive(Debug, Clone, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The service's public name.
    pub name: String,
    /// Where the public finds the page. It ends with a slash.
    pub url: String,
    #[serde(default = "default_directory")]
    pub directory: PathBuf,
    /// A page that explains emergency access to users.
    pub emergency_url: Option<String>,
    /// A program that copies the directory to a web host.
    pub export: Option<PathBuf>,
    #[serde(default = "default_export_timeout")]
    pub export_timeout: Span,
    open_after: Option<Span>,
    resolve_after: Option<Span>,
    first_note_within: Option<Span>,
    next_update: Option<Span>,
}

fn default_directory() -> PathBuf {
    "/var/lib/holdfast-status".into()
}

fn default_export_timeout() -> Span {
    Span(Duration::from_secs(30))
}

impl Settings {
    /// Validates the values, and lets relative paths start at `base`. `private` is the console's own directory.
    pub fn resolve(&mut self, base: &Path, private: Option<&Path>) -> anyhow::Result<()> {
        self.name = self.name.trim().to_owned();
        ensure!(
            (1..=TITLE_MAX).contains(&self.name.chars().count())
                && dag_admin::text::line(&self.name) == self.name,
            "status_page.name: expected one line of 1 to {TITLE_MAX} characters"
        );
        self.url = web_address(&self.url).context("status_page.url")?;
        ensure!(!self.url.contains(['?', '#']), "status_page.url: remove the query or fragment");
        self.url = format!("{}/", self.url.trim_end_matches("index.html").trim_end_matches('/'));
        if let Some(url) = &mut self.emergency_url {
            *url = web_address(url).context("status_page.emergency_url")?;
        }
        self.directory = base.join(&self.directory);
        self.export = self.export.as_ref().map(|program| Path::new(".").join(base).join(program));
        let public = real_path(&self.directory);
        for secret in private.into_iter().chain([base]) {
            ensure!(
                !real_path(secret).starts_with(&public),
                "status_page.directory: everything in {} becomes public, so it must not contain \
                 the console's directory or its configuration",
                public.display()
            );
        }
        for (key, period) in [
            ("export_timeout", Some(self.export_timeout)),
            ("open_after", self.open_after),
            ("resolve_after", self.resolve_after),
            ("first_note_within", self.first_note_within),
            ("next_update", self.next_update),
        ] {
            let is_valid = period.is_none_or(|Span(it)| (PERIOD_MIN..=PERIOD_MAX).contains(&it));
            ensure!(is_valid, "status_page.{key}: expected a duration from 1s to 7d");
        }
        Ok(())
    }

    /// Checks that this user can write the directory and run the hook.
    pub fn check(&self) -> anyhow::Result<()> {
        super::check_directory("status_page.directory", &self.directory)?;
        if let Some(program) = &self.export {
            let shown = program.display();
            ensure!(program.is_file(), "status_page.export: {shown} is not a file");
            access(program, Access::EXEC_OK)
                .with_context(|| format!("status_page.export: cannot execute {shown}"))?;
        }
        Ok(())
    }

    pub fn periods(&self) -> Periods {
        let usual = Periods::default();
        let or = |span: Option<Span>, usual| span.map_or(usual, |Span(it)| it.as_millis() as u64);
        Periods {
            open_ms: or(self.open_after, usual.open_ms),
            resolve_ms: or(self.resolve_after, usual.resolve_ms),
            first_note_ms: or(self.first_note_within, usual.first_note_ms),
            next_update_ms: or(self.next_update, usual.next_update_ms),
        }
    }
}

/// Follows links and `..` in a path that exists.
fn real_path(path: &Path) -> PathBuf {
    let path = Path::new(".").join(path);
    path.canonicalize().or_else(|_| std::path::absolute(&path)).unwrap_or(path)
}

fn web_address(text: &str) -> anyhow::Result<String> {
    let is_web = |uri: Uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri.authority().is_some_and(|it| !it.host().is_empty() && !it.as_str().contains('@'))
    };
    ensure!(
        text.trim().parse().is_ok_and(is_web),
        "expected an address such as https://status.example.org/, but found {text:?}"
    );
    Ok(text.trim().to_owned())
}

#[cfg(test)]
pub mod tests {
    use super::*;

    pub fn parse(more: &str) -> anyhow::Result<Settings> {
        let mut table: toml::Table =
            toml::from_str("name = ' example.org mail'\nurl = 'https://status.example.org'")?;
        table.extend(toml::from_str::<toml::Table>(more)?);
        let mut settings: Settings = table.try_into()?;
        settings.resolve(Path::new("/srv/etc"), Some(Path::new("/srv/lib/console")))?;
        Ok(settings)
    }

    #[test]
    fn values_are_completed_or_rejected_by_name() {
        let settings = parse("directory = 'public'\nopen_after = '5s'").unwrap();
        assert_eq!(settings.url, "https://status.example.org/");
        assert_eq!(settings.directory, Path::new("/srv/etc/public"));
        assert_eq!(settings.periods(), Periods { open_ms: 5_000, ..Periods::default() });
        for line in [
            "name = ' '",
            "url = 'status.example.org'",
            "emergency_url = 'javascript:alert(1)'",
            "directory = '/srv/lib'",
            "directory = '.'",
            "next_update = '0'",
        ] {
            let error = format!("{:#}", parse(line).unwrap_err());
            assert!(error.contains(line.split(' ').next().unwrap()), "{error}");
        }
    }
}
