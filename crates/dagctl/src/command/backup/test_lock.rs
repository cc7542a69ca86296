//! `dagctl backup test-lock`: repeats the lock test of `backup init`, and records its result in the repository.
//!
//! The result is recorded last, so a repository is never called locked while its objects are not.

use std::time::Duration;

use backup_restore::repository::cannot_use;
use serde::Serialize;

use super::days;
use super::lock::Lock;
use crate::change::typed_command;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::repository::SettingsArgs;

/// Which repository is tested.
#[derive(Debug, clap::Args)]
pub struct TestLockArgs {
    #[command(flatten)]
    file: SettingsArgs,
}

#[derive(Debug, Serialize)]
struct Outcome {
    location: String,
    #[serde(flatten)]
    lock: Lock,
    warnings: Vec<String>,
}

/// Executes the command. Exits with code 3 if the lock has gone, is too short or can be weakened.
pub async fn run(args: &TestLockArgs, form: Form) -> Result {
    let settings = args.file.read()?;
    let failed = |error: backup::Error| cannot_use("test the lock")(error);
    let repository = settings.open(None).await.map_err(failed)?;
    // A repository without `config` opens, but only for reading.
    repository.current_config().await.map_err(failed)?;
    let before = Lock::recorded(&repository).await;
    let lock = Lock::test(&settings, form).await.map_err(|error| failed(error.into()))?;
    let mut warnings = lock.warnings(&settings);

    // A longer lock would delay the erasure of mail that is already stored.
    let period = lock.period().min(settings.lock_period());
    if period > before.period() {
        form.say(format!("Locking up to {} existing objects.", repository.totals().0));
        // If this is a copy, its record says `locked`, and would let a rerun skip the objects.
        repository.record_lock(before.lock_seconds).await.map_err(failed)?;
        let locked = repository.lock_existing(period).await;
        locked.map_err(|error| failed(error).next(typed_command()))?;
    }
    if lock.locked && !before.locked && !repository.marks().await.map_err(failed)?.holds.is_empty()
    {
        warnings.push("Repeat each `dagctl backup hold`, so that the lock enforces it.".into());
    }
    if lock.period() + Duration::from_secs(3_600) < before.period() {
        warnings.push(format!(
            "The bucket used to lock objects for {}. Find out who changed that.",
            days(before.period())
        ));
    }
    repository.record_lock(lock.lock_seconds).await.map_err(failed)?;

    let mut problems = Vec::from_iter(lock.shortfall(&settings));
    if before.locked && !lock.locked {
        problems.push("the bucket had a lock, and has none now".to_owned());
    }
    if !lock.writable_settings.is_empty() {
        let writable = lock.writable_settings.join(", ");
        problems.push(format!("the agent's credentials can change the bucket's {writable}"));
    }
    let outcome = Outcome { location: repository.location().to_owned(), lock, warnings };
    form.print(&outcome, Outcome::page)?;
    Failure::new(Exit::Unhealthy, "The lock is weak.").if_any(problems)
}

impl Outcome {
    fn page(&self) -> String {
        let Lock { locked, writable_settings, unproven_settings, .. } = &self.lock;
        let mut lines = vec![format!("Tested the lock of {}.", self.location), self.lock.line()];
        if *locked && writable_settings.is_empty() && unproven_settings.is_empty() {
            lines.push("Permissions:    the agent cannot change the bucket's settings".into());
        }
        lines.extend(self.warnings.iter().map(|warning| format!("Warning: {warning}")));
        lines.join("\n")
    }
}
