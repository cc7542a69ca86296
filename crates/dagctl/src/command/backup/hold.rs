//! `dagctl backup hold`: keeps the restore points of one mailbox beyond `keep`.
//!
//! The mark is written first, because it stops the agent from deleting. The locks are extended afterwards.

use backup::{Hold, Kind, Mark, Repository};
use backup_restore::repository::cannot_use;
use backup_target::VersionId;
use futures::{StreamExt as _, stream};
use jiff::Timestamp;
use serde::Serialize;

use super::subject::SubjectArgs;
use crate::change::typed_command;
use crate::checks::CheckLine;
use crate::failure::Result;
use crate::moment::moment;
use crate::output::{Form, bytes};

/// How many locks are extended concurrently.
const CONCURRENT: usize = 32;
/// After how many objects the progress is reported.
const REPORT_EVERY: usize = 5_000;

/// What is held for how long.
#[derive(Debug, clap::Args)]
pub struct HoldArgs {
    #[command(flatten)]
    subject: SubjectArgs,
    /// When the hold ends, for example 2030-12-31. A date means the start of that day in UTC
    #[arg(long, value_name = "DATE", value_parser = moment)]
    until: Timestamp,
}

#[derive(Debug, Serialize)]
struct Outcome {
    mailbox: String,
    mailbox_id: String,
    until: String,
    /// The times of the first and the last held point.
    from: Option<String>,
    to: Option<String>,
    objects: usize,
    size_bytes: u64,
    /// Whether the target enforces the hold.
    locked: bool,
    held: bool,
    checks: Vec<CheckLine>,
}

/// Shows the plan, or places the hold.
pub async fn run(args: &HoldArgs, form: Form) -> Result {
    let HoldArgs { subject, until } = args;
    let what = format!("hold {} in the backup", subject.mailbox);
    let failed = |error: backup::Error| cannot_use(&what)(error);
    let repository = subject.file.read()?.open(None).await.map_err(failed)?;
    let now = repository.target().now().await.map_err(cannot_use(&what))?;
    let latest = repository.point_at(None).await.map_err(failed)?;
    let mailbox = subject.find(&repository, &latest).await?;
    let points = subject.life(&repository, mailbox, &latest).await?.points;
    let needs = repository.needs(points.clone(), Some(mailbox)).await.map_err(failed)?;
    let mut objects = repository.objects(|name| needs.contains(name));
    objects.retain(|it| !matches!(it.name.kind, Kind::Mark { .. }));

    let time = |number: &u64| repository.point_info(*number).map(|it| format!("{:.0}", it.time));
    let mut outcome = Outcome {
        mailbox: subject.mailbox.clone(),
        mailbox_id: mailbox.to_string(),
        until: format!("{until:.0}"),
        from: time(points.start()),
        to: time(points.end()),
        objects: objects.len(),
        size_bytes: objects.iter().map(|it| it.size).sum(),
        locked: repository.config().locked,
        held: false,
        checks: vec![CheckLine::new("until", format!("{until:.0}"), "a future date", *until > now)],
    };
    let verb = format!("be held in the backup until {}", outcome.until);
    if let Err(plan) = subject.decide(&outcome.checks, &verb, &outcome.notes()) {
        if form == Form::Json {
            form.print(&outcome, |_| String::new())?;
        }
        return Err(plan);
    }

    let (first, last) = points.into_inner();
    let contents = Some(repository.hold_contents(&needs));
    let hold = Hold { time: now, mailbox, first, last, until: *until, contents };
    let covers = |it: &Hold| {
        it.mailbox == mailbox && it.first <= first && it.last >= last && it.until >= *until
    };
    if repository.marks().await.map_err(failed)?.holds.iter().any(covers) {
        // An earlier run may have been interrupted after its mark.
        repository.write_receipt(repository.last_mark()).await.map_err(failed)?;
    } else {
        repository.write_mark(Mark::Hold(hold)).await.map_err(failed)?;
    }
    if outcome.locked {
        // All marks now include the new one. A reader needs them, since an erasure must outlast the data.
        objects.extend(repository.objects(|name| matches!(name.kind, Kind::Mark { .. })));
        let versions = objects.into_iter().map(|it| (it.name.to_string(), it.version)).collect();
        extend_locks(&repository, versions, *until, form).await?;
    }
    outcome.held = true;
    form.print(&outcome, |it| {
        let notes = it.notes().join("\n  ");
        format!("{} is held in the backup until {}.\n  {notes}", it.mailbox, it.until)
    })
}

/// Extends every lock that can be extended, so that one lost object does not leave the others unprotected.
async fn extend_locks(
    repository: &Repository,
    versions: Vec<(String, VersionId)>,
    until: Timestamp,
    form: Form,
) -> Result {
    let target = repository.target();
    let extensions = versions.iter().map(|(name, version)| target.retain(name, version, until));
    let mut results = stream::iter(extensions).buffer_unordered(CONCURRENT);
    let (total, mut done, mut failure) = (versions.len(), 0, None);
    while let Some(result) = results.next().await {
        match result {
            Ok(()) => done += 1,
            Err(error) => match failure.insert(error).kind {
                backup_target::ErrorKind::NotFound => continue,
                _ => break,
            },
        }
        if done % REPORT_EVERY == 0 {
            form.say(format!("Extended {done} of {total} locks."));
        }
    }
    let records = repository.lock_records(until).await;
    let Some(error) = failure.map(backup::Error::Target).or(records.err()) else { return Ok(()) };
    let progress = format!("the hold is recorded, and {done} of {total} objects are locked");
    Err(cannot_use("extend all locks")(error).why(progress).next(typed_command()))
}

impl Outcome {
    fn notes(&self) -> Vec<String> {
        let time = |time: &Option<String>| time.clone().unwrap_or_else(|| "unknown".into());
        let (from, to, size) = (time(&self.from), time(&self.to), bytes(self.size_bytes));
        let strength = match self.locked {
            true => "nobody can shorten or remove the hold",
            false => "the repository is not locked, so the hold only stops the agent from deleting",
        };
        vec![
            format!("restore points from {from} to {to}, in {} objects ({size})", self.objects),
            "other mailboxes' data in these objects is kept just as long".to_owned(),
            strength.to_owned(),
            "to keep later messages too, also use `dagctl mailbox set-quota --hold true`"
                .to_owned(),
        ]
    }
}
