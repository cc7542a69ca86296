//! Preparing the directory or the bucket of a new repository, and testing its lock.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use backup::{Config, Settings};
use backup_restore::repository::cannot_use;
use backup_target::s3::Verdict;
use backup_target::{Error, ErrorKind, Location, S3, Target};
use serde::Serialize;

use super::super::days;
use super::refusal;
use crate::change::typed_command;
use crate::exit::Exit;
use crate::failure::{Failure, Result};

/// Stands for the agent's user in the printed policy.
pub const PRINCIPAL: &str = "AGENT-ARN";

const DAY: u64 = 86_400;
/// A server sets an object's time and its lock from two readings of its clock.
const TOLERANCE: Duration = Duration::from_secs(60);

/// The result of the lock test.
#[derive(Debug, Default, Serialize)]
pub struct Lock {
    pub locked: bool,
    /// How long a new object is locked.
    pub lock_seconds: u64,
    pub not_locked_because: Option<String>,
    /// The bucket policy, as text.
    pub policy: Option<String>,
}

impl Lock {
    fn absent(why: impl ToString) -> Self {
        Self { not_locked_because: Some(why.to_string()), ..Self::default() }
    }

    /// The result at the time when the repository was created.
    pub fn recorded(config: &Config) -> Self {
        match config.locked {
            true => Self { locked: true, lock_seconds: config.lock_seconds, ..Self::default() },
            false => Self::absent("the target did not pass the lock test when it was created"),
        }
    }
}

/// Whether this error of a first listing is one that [`prepare`] may cure.
pub fn can_create(settings: &Settings, may_set_up: bool, error: &Error) -> bool {
    match settings.repository.location {
        Location::Directory(_) => error.kind == ErrorKind::NoRepository,
        Location::S3 { .. } => may_set_up && error.kind == ErrorKind::NoRepository,
    }
}

/// The failure for an error of the first listing.
pub fn explain(settings: &Settings, error: Error) -> Failure {
    let is_missing = error.kind == ErrorKind::NoRepository;
    let failure = cannot_use(format!("use {}", settings.repository.location))(error);
    if !is_missing {
        return failure;
    }
    let lock = days(settings.lock_period());
    let why = format!(
        "the bucket does not exist; create it with Object Lock and a default retention of {lock} \
         in compliance mode, or let this command do that"
    );
    Failure { why: vec![why], ..failure }
        .next(format!("{} --setup-credentials FILE", typed_command()))
}

/// Fails if a directory has any files, or a bucket the segments of another backup.
pub async fn check_empty(settings: &Settings, target: &dyn Target) -> Result {
    let location = &settings.repository.location;
    let found = match location {
        Location::Directory(path) => {
            let entries = fs::read_dir(path).into_iter().flatten().flatten();
            let mut names = entries.map(|it| it.file_name().to_string_lossy().into_owned());
            names.find(|name| !name.starts_with('.') && name != "lost+found")
        }
        Location::S3 { .. } => match target.list("segments/", None).await {
            Err(error) if error.kind == ErrorKind::NoRepository => None,
            listed => listed.map_err(|it| explain(settings, it))?.pop().map(|it| it.name),
        },
    };
    found.map_or(Ok(()), |name| Err(refusal(format!("{location} is not empty: it has {name}"))))
}

/// Makes the target ready for a new repository.
pub async fn prepare(
    settings: &Settings,
    setup: Option<&Path>,
    warnings: &mut Vec<String>,
) -> Result<Lock> {
    if let Location::Directory(path) = &settings.repository.location {
        create_directory(path).map_err(|error| refusal(format!("{}: {error}", path.display())))?;
        return Ok(Lock::absent("whoever can write to a directory can delete the backup"));
    }
    let failed = |error: Error| cannot_use(format!("use {}", settings.repository.location))(error);
    let needed = settings.lock_period();
    if let Some(file) = setup {
        let credentials = Some(file.to_owned());
        let owner = backup_target::Settings { credentials, ..settings.repository.clone() };
        let owner = S3::open(&owner).map_err(failed)?;
        owner.create_bucket().await.map_err(failed)?;
        match owner.raise_default_retention(needed.as_secs().div_ceil(DAY)).await {
            // The test below reports it.
            Err(error) if error.kind == ErrorKind::Unsupported => {}
            raised => raised.map_err(failed)?,
        }
    }

    let bucket = S3::open(&settings.repository).map_err(failed)?;
    let id = uuid::Uuid::new_v4().simple().to_string();
    let period = match bucket.test_lock(&id).await.map_err(failed)? {
        Verdict::NotLocked(flaw) => return Ok(Lock::absent(flaw)),
        Verdict::Locked(period) => period,
    };
    if period + TOLERANCE < needed {
        let why = format!(
            "lock-period: found {}; needed {} (keep + cycle + 5 days); raise the bucket's default \
             retention, or lower --keep and --cycle",
            days(period),
            days(needed)
        );
        return Err(Failure { exit: Exit::Refused, ..refusal(why) });
    }
    if period > needed + Duration::from_secs(DAY) {
        let (period, needed) = (days(period), days(needed));
        warnings.push(format!(
            "The bucket locks objects for {period}, but {needed} are enough. Erased mail is \
             stored that much longer."
        ));
    }
    if bucket.may_change_retention().await.unwrap_or(true) {
        warnings.push(
            "The agent's credentials may be able to turn off the lock for new objects, or to add \
             a lifecycle rule. Apply the bucket policy."
                .into(),
        );
    }
    let policy = Some(bucket.policy(PRINCIPAL).await.map_err(failed)?);
    let lock_seconds = (period + TOLERANCE / 2).as_secs() / 60 * 60;
    Ok(Lock { locked: true, lock_seconds, not_locked_because: None, policy })
}

/// Its parent must exist, because a missing parent is the sign of an unmounted file system.
fn create_directory(path: &Path) -> io::Result<()> {
    match fs::create_dir(path) {
        Err(_) if path.is_dir() => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            Err(io::Error::other("its parent does not exist; is the file system mounted?"))
        }
        created => created.and_then(|()| files::sync_parent(path)),
    }
}
