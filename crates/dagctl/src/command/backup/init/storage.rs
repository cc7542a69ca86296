//! Preparing the directory or the bucket of a new repository, and testing its lock.

use std::path::Path;
use std::{fs, io};

use backup::Settings;
use backup_restore::repository::cannot_use;
use backup_target::{Error, ErrorKind, Location, S3, Target};

use super::super::days;
use super::super::lock::{DAY, Lock};
use super::refusal;
use crate::change::typed_command;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;

/// Whether this error of a first listing is one that [`prepare`] may cure.
pub fn can_create(settings: &Settings, may_set_up: bool, error: &Error) -> bool {
    match settings.repository.location {
        Location::Directory(_) => error.kind == ErrorKind::NoRepository,
        Location::S3 { .. } => may_set_up && error.kind == ErrorKind::NoRepository,
    }
}

/// The failure for an error of a call with the agent's credentials.
pub fn explain(settings: &Settings, error: Error) -> Failure {
    let (kind, location) = (error.kind, &settings.repository.location);
    let failure = cannot_use(format!("use {location}"))(error);
    match (kind, location) {
        (ErrorKind::NoRepository, _) => {}
        (ErrorKind::Denied, Location::S3 { .. }) => {
            return failure
                .why("a new user has no permissions; apply its policy, and run this command again")
                .next(format!("dagctl backup policy {location} --provider KIND"));
        }
        _ => return failure,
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
            // An interrupted copy leaves its list of times.
            let is_ignored = |it: &str| it.starts_with('.') || it.starts_with(backup::TIMES_PREFIX);
            names.find(|name| !is_ignored(name) && name != "lost+found")
        }
        Location::S3 { .. } => match target.list("segments/", None).await {
            Err(error) if error.kind == ErrorKind::NoRepository => None,
            listed => listed.map_err(|it| explain(settings, it))?.pop().map(|it| it.name),
        },
    };
    found.map_or(Ok(()), |name| Err(refusal(format!("{location} is not empty: it has {name}"))))
}

/// Creates the bucket and sets its default retention, with an administrator's credentials.
pub async fn set_up(settings: &Settings, credentials: &Path) -> Result {
    let failed = |error: Error| cannot_use(format!("use {}", settings.repository.location))(error);
    let credentials = Some(credentials.to_owned());
    let owner = backup_target::Settings { credentials, ..settings.repository.clone() };
    let owner = S3::open(&owner).map_err(failed)?;
    owner.create_bucket().await.map_err(failed)?;
    match owner.raise_default_retention(settings.lock_period().as_secs().div_ceil(DAY)).await {
        // The lock test reports it.
        Err(error) if error.kind == ErrorKind::Unsupported => Ok(()),
        raised => raised.map_err(failed),
    }
}

/// Makes the target ready for a new repository.
pub async fn prepare(settings: &Settings, setup: Option<&Path>, form: Form) -> Result<Lock> {
    if let Location::Directory(path) = &settings.repository.location {
        create_directory(path).map_err(|error| refusal(format!("{}: {error}", path.display())))?;
    } else if let Some(credentials) = setup {
        set_up(settings, credentials).await?;
    }
    let lock = Lock::test(settings, form).await.map_err(|error| explain(settings, error))?;
    match lock.shortfall(settings) {
        Some(why) => Err(Failure { exit: Exit::Refused, ..refusal(why) }),
        None => Ok(lock),
    }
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
