//! `dagctl backup forget`: removes a repository that is no longer used from the DAG's status.

use std::time::Duration;

use dag_admin::view::backups::{self, BackupLine};
use dag_api::admin::v1::{BackupStatus, ForgetBackupRequest};
use serde::Serialize;

use crate::admin::{Admin, Client};
use crate::change::{ChangeArgs, Plan, show_plan};
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::output::Form;

const ATTEMPT: Duration = Duration::from_secs(10);

/// Which repository is forgotten.
#[derive(Debug, clap::Args)]
pub struct ForgetArgs {
    /// The repository's id or location, as `dagctl status` shows it
    repository: String,
    #[command(flatten)]
    how: ChangeArgs,
}

#[derive(Debug, Serialize)]
struct Forgotten {
    forgotten: BackupLine,
}

/// Forgets a repository, or plans to.
pub async fn run(args: ForgetArgs, admin: &Admin, form: Form) -> Result {
    let status = admin.get_status().await?;
    let backup = find(&status.backups, args.repository.trim())?;
    let id = &backup.repository_id;
    let request = ForgetBackupRequest {
        repository_id: id.clone(),
        plan_only: args.how.plan,
        reason: args.how.reason,
    };
    let what = format!("Repository {id} was not forgotten.");
    let answer = admin.change(&what, ATTEMPT, &request, Client::forget_backup).await;
    if args.how.plan {
        let plan = Plan::new(format!("Repository {id}"), "be forgotten");
        return show_plan(&plan.judged(answer.map(|it| it.backup.is_none()))?, form);
    }
    answer?;
    form.print(&Forgotten { forgotten: backups::line(backup) }, |_| {
        format!(
            "Repository {id} is forgotten. Its contents are unchanged, and it returns to the \
             status if its agent is still running."
        )
    })
}

fn find<'a>(backups: &'a [BackupStatus], typed: &str) -> Result<&'a BackupStatus> {
    let is_at = |backup: &&BackupStatus| {
        let location = backup.progress.as_ref().map(|it| it.location.trim_end_matches('/'));
        location == Some(typed.trim_end_matches('/'))
    };
    let mut found: Vec<_> = backups.iter().filter(|it| it.repository_id == typed).collect();
    if found.is_empty() {
        found.extend(backups.iter().filter(is_at));
    }
    let what = match found[..] {
        [only] => return Ok(only),
        [] => format!("The DAG knows no backup repository `{typed}`."),
        _ => format!("Several repositories were at `{typed}`; name one by its id."),
    };
    let ids: Vec<&str> = backups.iter().map(|it| it.repository_id.as_str()).collect();
    let known = if ids.is_empty() { "none".to_owned() } else { ids.join(", ") };
    Err(Failure::new(Exit::Failed, what)
        .why(format!("Repositories: {known}."))
        .next("dagctl status"))
}

#[cfg(test)]
mod tests {
    use dag_api::admin::v1::BackupProgress;

    use super::*;

    #[test]
    fn a_location_names_a_repository_only_if_no_other_was_there() {
        let backups = [("a", "/one"), ("b", "/two"), ("c", "/two")].map(|(id, at)| BackupStatus {
            repository_id: id.into(),
            progress: Some(BackupProgress { location: at.into(), ..BackupProgress::default() }),
            ..BackupStatus::default()
        });
        let found = |typed| find(&backups, typed).ok().map(|it| it.repository_id.as_str());
        assert_eq!(["/one/", "c", "/two", "d"].map(found), [Some("a"), Some("c"), None, None]);
    }
}
