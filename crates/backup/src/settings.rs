//! The configuration file that the agent and `dagctl` share.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use backup_target::Target;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};

use crate::{Error, Key, Repository};

const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
const SHORTEST: Duration = Duration::from_millis(100);
const LONGEST: Duration = Duration::from_secs(36_500 * DAY);

/// How much longer than `cycle + keep` an object is locked. It covers a base that is written late.
pub const LOCK_MARGIN: Duration = Duration::from_secs(5 * DAY);

/// The content of `backup.toml`. After [`Settings::read`], no path is relative to the file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Settings {
    /// The file with the secret key.
    pub key: PathBuf,
    /// The `listen.admin` addresses of some nodes. Only the agent needs them.
    #[serde(default)]
    pub nodes: Vec<String>,
    /// The time from one round to the next.
    #[serde(default = "seconds::<10>", with = "span")]
    pub interval: Duration,
    /// The time from one base of a mailbox to the next.
    #[serde(default = "seconds::<{ 30 * DAY }>", with = "span")]
    pub cycle: Duration,
    /// How long every restore point is retained.
    #[serde(default = "seconds::<{ 30 * DAY }>", with = "span")]
    pub keep: Duration,
    /// How often the mirror is compared with another copy.
    #[serde(default = "seconds::<{ 7 * DAY }>", with = "span")]
    pub compare: Duration,
    /// How often a `dag/` object is written.
    #[serde(default = "seconds::<HOUR>", with = "span")]
    pub dag_interval: Duration,
    /// Another repository has taken over. The agent saves nothing, and only deletes what expires.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub retired: bool,
    /// The marks up to this number may be missing or unreadable, because an operator has made up for them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost_marks: Option<u64>,
    /// The agent's own directory.
    #[serde(default = "default_mirror")]
    pub mirror: PathBuf,
    /// Where the agent serves `/metrics`, `/livez` and `/readyz`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metrics: Option<SocketAddr>,
    /// The agent's log level or filter.
    #[serde(default = "default_log_level")]
    pub log_level: String,
    /// Where the repository is, with its credentials.
    pub repository: backup_target::Settings,
    /// The agent's certificate, if the nodes use TLS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
}

/// The files with which the agent connects to the nodes (PEM).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Tls {
    /// The CA certificate that verifies the nodes.
    pub authority: PathBuf,
    /// The agent's certificate.
    pub certificate: PathBuf,
    /// The certificate's private key.
    pub key: PathBuf,
}

fn seconds<const SECONDS: u64>() -> Duration {
    Duration::from_secs(SECONDS)
}

fn default_mirror() -> PathBuf {
    "/var/lib/holdfast-backup".into()
}

fn default_log_level() -> String {
    "info".into()
}

impl Settings {
    /// The default settings for a repository and a key file.
    pub fn new(repository: backup_target::Settings, key: PathBuf) -> Self {
        Self {
            key,
            nodes: Vec::new(),
            interval: seconds::<10>(),
            cycle: seconds::<{ 30 * DAY }>(),
            keep: seconds::<{ 30 * DAY }>(),
            compare: seconds::<{ 7 * DAY }>(),
            dag_interval: seconds::<HOUR>(),
            retired: false,
            lost_marks: None,
            mirror: default_mirror(),
            metrics: None,
            log_level: default_log_level(),
            repository,
            tls: None,
        }
    }

    /// Reads and checks a file. It does not read the files that the settings refer to.
    pub fn read(path: &Path) -> Result<Self, Error> {
        let text = files::read_text(path).map_err(|error| invalid(path, error.to_string()))?;
        Self::parse(&text, path)
    }

    /// Parses and checks the text of the file at `path`.
    pub fn parse(text: &str, path: &Path) -> Result<Self, Error> {
        let mut settings: Self =
            files::parse_toml(text).map_err(|error| invalid(path, error.to_string()))?;
        settings.check().map_err(|detail| invalid(path, detail))?;
        let base = path.parent().unwrap_or(Path::new(""));
        settings.repository.resolve(base);
        let tls = settings.tls.iter_mut();
        let tls = tls.flat_map(|it| [&mut it.authority, &mut it.certificate, &mut it.key]);
        for path in [&mut settings.key, &mut settings.mirror].into_iter().chain(tls) {
            *path = base.join(&*path);
        }
        Ok(settings)
    }

    /// Checks the values. The error is a clause that names the setting.
    pub fn check(&self) -> Result<(), String> {
        let durations = [
            ("interval", self.interval),
            ("cycle", self.cycle),
            ("keep", self.keep),
            ("compare", self.compare),
            ("dag_interval", self.dag_interval),
        ];
        if let Some((name, _)) = durations.iter().find(|it| !(SHORTEST..=LONGEST).contains(&it.1)) {
            return Err(format!("`{name}` must be between 100ms and 36500d"));
        }
        let paths = [("key", &self.key), ("mirror", &self.mirror)];
        match paths.iter().find(|(_, path)| path.as_os_str().is_empty()) {
            Some((name, _)) => Err(format!("`{name}` must not be empty")),
            None => Ok(()),
        }
    }

    /// The text of a file with these settings. It fails only if a path is not UTF-8.
    pub fn to_toml(&self) -> Result<String, Error> {
        toml::to_string(self).map_err(|error| Error::Invalid(error.to_string()))
    }

    /// How long an object is needed at most, and therefore how long the bucket should lock it.
    pub fn lock_period(&self) -> Duration {
        self.cycle.saturating_add(self.keep).saturating_add(LOCK_MARGIN)
    }

    /// Reads the key and the credentials, and opens the repository. See [`Repository::open`].
    pub async fn open(&self, trust_until: Option<Timestamp>) -> Result<Repository, Error> {
        self.open_at(self.repository.open()?, Key::read(&self.key)?, trust_until).await
    }

    /// The same with a target and a key that the caller has prepared.
    pub async fn open_at(
        &self,
        target: Arc<dyn Target>,
        key: Key,
        trust_until: Option<Timestamp>,
    ) -> Result<Repository, Error> {
        let repository = Repository::open(target, key, trust_until).await?;
        repository.write_off_marks(self.lost_marks.unwrap_or(0));
        repository.set_keep(self.keep);
        Ok(repository)
    }
}

fn invalid(path: &Path, detail: String) -> Error {
    Error::Settings { path: path.display().to_string(), detail }
}

/// A duration as text with a unit.
mod span {
    use std::time::Duration;

    use serde::{Deserialize as _, Deserializer, Serializer};

    pub fn serialize<S: Serializer>(duration: &Duration, to: S) -> Result<S::Ok, S::Error> {
        let millis = duration.as_millis();
        let units = [("d", 86_400_000), ("h", 3_600_000), ("m", 60_000), ("s", 1_000)];
        let whole = units.into_iter().find(|(_, length)| millis.is_multiple_of(*length));
        let (unit, length) = whole.unwrap_or(("ms", 1));
        to.collect_str(&format_args!("{}{unit}", millis / length))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(from: D) -> Result<Duration, D::Error> {
        units::Span::deserialize(from).map(|span| span.0)
    }
}
