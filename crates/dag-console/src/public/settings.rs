//! The configuration of the public server.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use rustix::fs::{Access, access};
use serde::Deserialize;

use crate::lookup::{Census, Conditions};
use crate::settings::Https;
use crate::settings::lookup::is_within;

/// `/etc/holdfast/public.toml`. Relative paths start at the file's directory.
#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    pub listen: SocketAddr,
    /// The console's `status_page.directory`.
    pub directory: PathBuf,
    /// Reverse proxies, whose `X-Forwarded-For` is believed.
    pub proxies: Vec<IpAddr>,
    pub log_level: String,
    pub https: Option<Https>,
    /// Adds the form.
    pub lookup: Option<Lookup>,
}

#[derive(Debug, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Lookup {
    /// The console's `lookup.directory`.
    pub directory: PathBuf,
    /// Lookups in a minute from one address.
    pub per_client: NonZeroU32,
    /// Lookups in a minute from all addresses.
    pub total: NonZeroU32,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            listen: ([0, 0, 0, 0], 7409).into(),
            directory: "/var/lib/holdfast-status".into(),
            proxies: Vec::new(),
            log_level: "info".into(),
            https: None,
            lookup: None,
        }
    }
}

impl Default for Lookup {
    fn default() -> Self {
        Self {
            directory: "/var/lib/holdfast-lookup".into(),
            per_client: const { NonZeroU32::new(20).unwrap() },
            total: const { NonZeroU32::new(6_000).unwrap() },
        }
    }
}

impl Settings {
    pub fn load(file: &Path) -> anyhow::Result<Self> {
        let base = file.parent().unwrap_or(Path::new(""));
        let mut settings: Self = files::read_toml(file)?;
        settings.directory = base.join(&settings.directory);
        let mut private = vec![("the configuration", file.to_owned())];
        if let Some(https) = &mut settings.https {
            https.certificate = base.join(&https.certificate);
            https.key = base.join(&https.key);
            private.push(("https.key", https.key.clone()));
        }
        if let Some(lookup) = &mut settings.lookup {
            lookup.directory = base.join(&lookup.directory);
            private.push(("lookup.directory", lookup.directory.clone()));
        }
        for (name, path) in private {
            let is_outside = !is_within(&path, &settings.directory);
            ensure!(
                is_outside,
                "directory: everything in it is public, so it must not contain {name}"
            );
        }
        settings.proxies.iter_mut().for_each(|proxy| *proxy = proxy.to_canonical());
        Ok(settings)
    }

    /// Checks that this user can read the directories.
    pub fn check(&self) -> anyhow::Result<()> {
        let readable = |key: &str, directory: &Path| {
            access(directory.join("."), Access::READ_OK | Access::EXEC_OK)
                .with_context(|| format!("{key}: cannot read {}", directory.display()))
        };
        readable("directory", &self.directory)?;
        if let Some(Lookup { directory, .. }) = &self.lookup {
            readable("lookup.directory", directory)?;
            Census::load(directory)?;
            ensure!(
                Conditions::load(directory)?.is_some(),
                "lookup.directory: no console has written to {}. Set the same `lookup.directory` in \
                 the console's configuration, and restart the console",
                directory.display()
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(text: &str) -> anyhow::Result<Settings> {
        let directory = tempfile::tempdir()?;
        std::fs::write(directory.path().join("public.toml"), text)?;
        Settings::load(&directory.path().join("public.toml"))
    }

    #[test]
    fn the_sample_loads_with_and_without_its_commented_keys() {
        let sample = include_str!("../../../../packaging/public.toml");
        assert!(
            load(&format!("\u{feff}{}", sample.replace('\n', "\r\n"))).unwrap().lookup.is_none()
        );
        let lines = sample.lines().filter(|line| !line.starts_with("# ") && *line != "#");
        let all: Vec<&str> = lines.map(|line| line.trim_start_matches('#')).collect();
        let lookup = load(&all.join("\n")).unwrap().lookup;
        assert_eq!(format!("{lookup:?}"), format!("{:?}", Some(Lookup::default())));
    }

    #[test]
    fn nothing_private_may_be_in_the_served_directory() {
        for (text, named) in [
            ("directory = '.'", "the configuration"),
            ("directory = 'www'\n[lookup]\ndirectory = 'www/data'", "lookup.directory"),
            ("directory = 'www'\n[https]\ncertificate = 'a.pem'\nkey = 'www/a.key'", "https.key"),
            ("[lookup]\nper_client = 0", "nonzero"),
        ] {
            let error = format!("{:#}", load(text).unwrap_err());
            assert!(error.contains(named), "{error}");
        }
    }
}
