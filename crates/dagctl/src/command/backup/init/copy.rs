//! `dagctl backup init --copy-of`: fills a repository with the objects of another.

use std::time::{Duration, Instant};

use backup::{Repository, Settings};
use backup_restore::repository::cannot_use;

use super::refusal;
use crate::change::typed_command;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;
use crate::repository;

const REPORT_EVERY: Duration = Duration::from_secs(10);
/// The unreadable objects that are named.
const LISTED: usize = 20;

/// Opens the original with the copy's key, which proves that both have the same.
pub async fn open_original(original: Settings, copy: &Settings) -> Result<Repository> {
    if original.repository == copy.repository {
        return Err(refusal("the copy needs another location than the original"));
    }
    let original = repository::open(Settings { key: copy.key.clone(), ..original }, None).await?;
    original.current_config().await.map_err(cannot_use("copy the repository"))?;
    Ok(original)
}

/// Copies the objects that the repository of these settings lacks. Returns warnings.
pub async fn fill(original: &Repository, settings: &Settings, form: Form) -> Result<Vec<String>> {
    let failed = |error: backup::Error| cannot_use("copy the repository")(error);
    let copy = repository::open(settings.clone(), None).await?;
    let mut reported = Instant::now();
    let progress = |done: usize, all: usize| {
        if done == all || reported.elapsed() >= REPORT_EVERY {
            form.say(format!("Copied {done} of {all} objects."));
            reported = Instant::now();
        }
    };
    let unreadable = original.copy_to(&copy, progress).await.map_err(failed)?;
    if !unreadable.is_empty() {
        let what = format!("The copy lacks {} of the original's objects.", unreadable.len());
        let why = unreadable.iter().take(LISTED).map(ToString::to_string).collect();
        let failure = Failure { why, ..Failure::new(Exit::Failed, what) };
        return Err(failure
            .why("everything else is copied; to use the copy as it is, leave out --copy-of")
            .next(typed_command()));
    }
    let mut warnings = Vec::new();
    if copy.config().locked {
        warnings.push(
            "The locks of the copied objects start today, which delays the erasure of their mail."
                .to_owned(),
        );
        if !copy.marks().await.map_err(failed)?.holds.is_empty() {
            warnings.push("Repeat each `dagctl backup hold`, so that the lock enforces it.".into());
        }
    }
    Ok(warnings)
}
