//! The options that select a backup repository and a restore point, and how a command opens them.

use std::path::{Path, PathBuf};

use backup::{Point, Repository, Settings};
use backup_restore::repository::cannot_use;
use jiff::Timestamp;

use crate::failure::Result;
use crate::moment::moment;

/// Where a package keeps the settings that the agent and `dagctl` share.
const INSTALLED: &str = "/etc/holdfast/backup.toml";

/// Which repository is meant.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct SettingsArgs {
    /// Configuration file of the backup, which specifies the repository and its key [default:
    /// /etc/holdfast/backup.toml]
    #[arg(long, value_name = "FILE", env = "HOLDFAST_BACKUP_SETTINGS")]
    pub backup_settings: Option<PathBuf>,
}

/// A repository, and how much of it is trusted.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct RepositoryArgs {
    #[command(flatten)]
    pub file: SettingsArgs,
    /// Ignore everything that the repository received after this time. Use it if an intruder may
    /// have had the backup's key
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub trust_until: Option<Timestamp>,
}

/// A restore point, for commands that always read the backup.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct PointArgs {
    #[command(flatten)]
    pub repository: RepositoryArgs,
    /// Use the last restore point at or before this time: an age such as 2h, or a time such as
    /// 2027-02-08T14:00Z [default: the latest]
    #[arg(long, value_name = "TIME", value_parser = moment)]
    pub at: Option<Timestamp>,
}

/// A restore point, for commands that also have other sources.
#[derive(Debug, Clone, Default, clap::Args)]
#[command(group = clap::ArgGroup::new("of_backup")
    .args(["at", "trust_until"]).multiple(true).requires("from_backup"))]
pub struct FromBackupArgs {
    /// Read from the backup repository
    #[arg(long)]
    pub from_backup: bool,
    #[command(flatten)]
    pub point: PointArgs,
}

impl SettingsArgs {
    /// The configuration file.
    pub fn path(&self) -> PathBuf {
        self.backup_settings.clone().unwrap_or_else(|| INSTALLED.into())
    }

    /// Reads the configuration file.
    pub fn read(&self) -> Result<Settings> {
        Settings::read(&self.path()).map_err(|error| {
            let failure = cannot_use("open the backup")(error);
            match self.path().exists() {
                true => failure,
                false => failure.next("dagctl backup init --help    (or: --backup-settings FILE)"),
            }
        })
    }

    /// Whether it is the file of the packaged service.
    pub fn is_installed(&self) -> bool {
        self.path() == Path::new(INSTALLED)
    }
}

impl RepositoryArgs {
    /// Opens the repository.
    pub async fn open(&self) -> Result<Repository> {
        self.file.read()?.open(self.trust_until).await.map_err(cannot_use("open the backup"))
    }
}

impl PointArgs {
    /// Opens the repository and finds the restore point.
    pub async fn open(&self) -> Result<(Repository, Point)> {
        let repository = self.repository.open().await?;
        let point = repository.point_at(self.at).await.and_then(Point::understood);
        Ok((repository, point.map_err(cannot_use("read the restore point"))?))
    }
}
