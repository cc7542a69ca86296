//! The options that select a backup repository and a restore point, and how a command opens them.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use backup::{Key, Point, Repository, Settings};
use backup_restore::PATIENCE;
use backup_restore::repository::cannot_use;
use backup_target::{Patient, Wait};
use dag_admin::text;
use jiff::Timestamp;

use crate::failure::{Failure, Result};
use crate::invocation::Invocation;
use crate::moment::moment;
use crate::output::{Form, span};

/// Where a package keeps the settings that the agent and `dagctl` share.
const INSTALLED: &str = "/etc/holdfast/backup.toml";

/// How often a read that finds other losses each time is made.
const READS_MAX: usize = 4;

/// How long this process waits for a repository, and in which form it reports that.
static WAITING: OnceLock<(Duration, Form)> = OnceLock::new();

/// Makes the command wait through throttling and outages. The status reports them instead.
pub fn set_patience(timeout: Option<Duration>, form: Form) {
    if !Invocation::current().is_among(&["backup status"]) {
        WAITING.get_or_init(|| (timeout.unwrap_or(PATIENCE), form));
    }
}

/// Opens a repository whose calls wait as [`set_patience`] says.
pub async fn open(settings: Settings, trust_until: Option<Timestamp>) -> Result<Repository> {
    let opened = async {
        let mut target = settings.repository.open()?;
        if let Some(&(limit, form)) = WAITING.get() {
            let location = target.location().to_owned();
            let report = move |wait: Wait<'_>| form.say(text::line(&describe(wait, &location)));
            target = Arc::new(Patient::new(target, limit, report));
        }
        let repository = settings.open_at(target, Key::read(&settings.key)?, trust_until).await?;
        repository.recall_retention().await.map(|()| repository)
    };
    opened.await.map_err(cannot_use("open the backup"))
}

/// Repeats a read until it finds no losses, or the same ones twice. An object that the agent expires between a reader's
/// listing and its read looks lost until the next listing. `read` is told whether it repeats an earlier one.
pub async fn until_steady<T>(
    mut read: impl AsyncFnMut(bool) -> Result<T>,
    losses_of: fn(&T) -> &[String],
) -> Result<T> {
    let (mut earlier, mut reads) = (Vec::new(), 0);
    loop {
        let result = read(reads > 0).await;
        reads += 1;
        let losses = match &result {
            Ok(value) => losses_of(value),
            Err(Failure { reason: Some("OBJECT_MISSING" | "SEGMENTS_MISSING"), why, .. }) => why,
            Err(_) => &[],
        };
        if losses.is_empty() || *losses == earlier || reads == READS_MAX {
            return result;
        }
        earlier = losses.to_vec();
    }
}

/// A command to print, with the `--backup-settings` that was typed. Without it, it would read another repository.
pub fn in_same_repository(command: &str) -> String {
    const OPTION: &str = "--backup-settings";
    let mut typed = std::env::args().skip_while(|word| word.split('=').next() != Some(OPTION));
    let file = typed.next().and_then(|word| Some(word.split_once('=')?.1.to_owned()));
    match file.or_else(|| typed.next()) {
        Some(file) => format!("{command} {OPTION} {}", crate::suggestion::quoted(&file)),
        None => command.to_owned(),
    }
}

fn describe(wait: Wait<'_>, location: &str) -> String {
    let time = |time: Duration| span(time.as_millis() as u64);
    match wait {
        Wait::Retry(error, left) => format!(
            "waiting for the repository, for up to {} more (Ctrl-C cancels): {}",
            time(left),
            error.summary()
        ),
        Wait::Response(spent) => {
            format!("waiting for the repository: a request to {location} has taken {}", time(spent))
        }
    }
}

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
        let mut typed = Invocation::current().target.iter();
        let root = typed.find(|it| it.0 == "cluster").map(|it| it.1.clone().into());
        let root = root.or_else(|| std::env::var_os("HOLDFAST_CLUSTER"));
        let enrolled = root.map(|it| Path::new(&it).join(INSTALLED.trim_start_matches('/')));
        // The directory of a local cluster stands for no machine.
        let enrolled = enrolled.filter(|it| it.parent().is_some_and(Path::exists));
        self.backup_settings.clone().or(enrolled).unwrap_or_else(|| INSTALLED.into())
    }

    /// Reads the configuration file.
    pub fn read(&self) -> Result<Settings> {
        Settings::read(&self.path()).map_err(|error| {
            let failure = cannot_use("open the backup")(error);
            match self.path().exists() {
                true => failure,
                false => failure
                    .why("if there is a backup, run this on its agent's machine, which has the key")
                    .next("dagctl backup init --help    (or: --backup-settings FILE)"),
            }
        })
    }

    /// Opens the repository.
    pub async fn open(&self, trust_until: Option<Timestamp>) -> Result<Repository> {
        open(self.read()?, trust_until).await
    }

    /// Whether it is the file of the packaged service.
    pub fn is_installed(&self) -> bool {
        self.path() == Path::new(INSTALLED)
    }
}

impl RepositoryArgs {
    /// Opens the repository.
    pub async fn open(&self) -> Result<Repository> {
        self.file.open(self.trust_until).await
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
