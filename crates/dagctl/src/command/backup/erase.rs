//! `dagctl backup erase`: excludes a purged mailbox from every restore and export, until its data has expired.

use std::time::Duration;

use backup::{Erasure, Error, Mark, Marks, Point, Repository, Settings};
use backup_restore::repository::cannot_use;
use backup_restore::source::is_on_hold;
use dag_types::MailboxId;
use jiff::Timestamp;
use serde::Serialize;

use super::subject::{Life, SubjectArgs};
use crate::checks::CheckLine;
use crate::failure::Result;
use crate::output::Form;

/// A rollup repeats the rows of a day's segments, so it is written and locked up to this much later.
const LAST_ROLLUP: Duration = Duration::from_secs(86_400);

/// What is erased.
#[derive(Debug, clap::Args)]
pub struct EraseArgs {
    #[command(flatten)]
    subject: SubjectArgs,
    /// Proceed even if this check fails. `purged` can be skipped only in a retired repository
    #[arg(long, value_name = "CHECK", value_parser = ["litigation-hold", "purged"])]
    skip: Vec<String>,
}

#[derive(Debug, Serialize)]
struct Outcome {
    mailbox: String,
    mailbox_id: String,
    /// The agent will have deleted the mailbox's data by then.
    expires_by: String,
    /// Whether another mailbox's hold is the reason for that time.
    delayed_by_hold: bool,
    erased: bool,
    checks: Vec<CheckLine>,
}

/// Shows the plan, or writes the mark.
pub async fn run(args: &EraseArgs, form: Form) -> Result {
    let subject = &args.subject;
    let what = format!("erase {} from the backup", subject.mailbox);
    let failed = |error: Error| cannot_use(&what)(error);
    let settings = subject.file.read()?;
    let repository = settings.open(None).await.map_err(failed)?;
    let now = repository.target().now().await.map_err(cannot_use(&what))?;
    let latest = repository.point_at(None).await.map_err(failed)?;
    let mailbox = subject.find(&repository, &latest).await?;
    repository.recall_last_mark().await.map_err(failed)?;
    let marks = repository.marks().await.map_err(failed)?;

    let was_erased = repository.is_erased(mailbox);
    let (points, checks) = if was_erased {
        // Its history cannot be read any more, but it ended before the mark was written.
        let mark = marks.erasures.iter().find(|it| it.mailbox == mailbox);
        let before = mark.and_then(|mark| repository.resolve(Some(mark.time)).ok());
        (0..=before.map_or(latest.number, |point| point.number), Vec::new())
    } else {
        let life = subject.life(&repository, mailbox, &latest).await?;
        let mut checks = checks(&repository, mailbox, &latest, &marks, now);
        let skips = |name: &str| args.skip.iter().any(|it| it == name);
        if let Some(purged) = checks.first_mut().filter(|_| settings.retired) {
            (purged.skippable, purged.skipped) = (true, purged.fails() && skips("purged"));
            purged.advice = "this repository is retired, and learns of no purge; if the mailbox \
                             has been purged in the DAG, add --skip purged"
                .to_owned();
        }
        if !checks.iter().any(CheckLine::fails) {
            let check = litigation_hold(&repository, &life).await.map_err(failed)?;
            checks.push(CheckLine { skipped: check.fails() && skips("litigation-hold"), ..check });
        }
        (life.points, checks)
    };
    let usual = expiry(&repository, &settings, *points.end(), &latest);
    let mut expires = usual;
    for hold in marks.holds.iter().filter(|it| it.until > usual && it.last >= *points.start()) {
        let needs = repository.needs(hold.first..=hold.last, Some(hold.mailbox)).await;
        if needs.map_or(0, |it| it.first_segment()) <= *points.end() {
            expires = expires.max(hold.until);
        }
    }

    let mut outcome = Outcome {
        mailbox: subject.mailbox.clone(),
        mailbox_id: mailbox.to_string(),
        expires_by: format!("{expires:.0}"),
        delayed_by_hold: expires > usual,
        erased: was_erased,
        checks,
    };
    let verb = "be excluded from all restores and exports, permanently";
    if let Err(plan) = subject.decide(&outcome.checks, verb, &[outcome.deadline()]) {
        if form == Form::Json {
            form.print(&outcome, |_| String::new())?;
        }
        return Err(plan);
    }
    if was_erased {
        // An earlier run may have been interrupted after its mark.
        repository.write_receipt(repository.last_mark()).await.map_err(failed)?;
    } else {
        let mark = Mark::Erasure(Erasure { time: now, mailbox });
        repository.write_mark(mark).await.map_err(failed)?;
    }
    outcome.erased = true;
    form.print(&outcome, |it| {
        format!("{} is excluded from all restores and exports.\n  {}", it.mailbox, it.deadline())
    })
}

fn checks(
    repository: &Repository,
    mailbox: MailboxId,
    latest: &Point,
    marks: &Marks,
    now: Timestamp,
) -> Vec<CheckLine> {
    let check = |name, found: Option<String>, limit: &str, advice: &str| CheckLine {
        advice: advice.to_owned(),
        ..CheckLine::new(name, found.as_deref().unwrap_or(limit), limit, found.is_none())
    };
    let exists = latest.directory.contains_key(&mailbox)
        || latest.mailboxes.keys().any(|saved| saved.id == mailbox);
    let holds = marks.holds.iter().filter(|hold| hold.mailbox == mailbox && hold.until > now);
    vec![
        check(
            "purged",
            exists.then(|| format!("the mailbox in the restore point of {:.0}", latest.time())),
            "a purged mailbox",
            "purge it with `dagctl mailbox purge`, and wait until the agent has saved that; for \
             an earlier owner of the address, use --at",
        ),
        check(
            "marks-readable",
            repository.doubt_about(marks),
            "readable marks",
            "one of them may be a hold",
        ),
        check(
            "backup-hold",
            holds.map(|hold| hold.until).max().map(|until| format!("a hold until {until:.0}")),
            "no hold",
            "erase it when the hold has ended",
        ),
        check(
            "no-restore",
            marks.unfinished_restores().first().map(|it| format!("a restore since {:.0}", it.time)),
            "no unfinished restore",
            "the mailbox may be missing only because it is not restored yet; finish the restore, or \
             end it with `dagctl backup abandon`",
        ),
    ]
}

/// A mailbox on hold cannot be purged, but it can vanish with its database.
async fn litigation_hold(repository: &Repository, life: &Life) -> Result<CheckLine, Error> {
    let on_hold = match &life.last {
        Some((point, entry)) => match is_on_hold(repository, *point, entry).await {
            Ok(on_hold) => Ok(on_hold),
            Err(error @ Error::Target(_)) => return Err(error),
            Err(error) => Err(error.to_string()),
        },
        None => Err("its history is unreadable".to_owned()),
    };
    let value = match &on_hold {
        Ok(false) => "no hold".to_owned(),
        Ok(true) => "a litigation hold in its last saved state".to_owned(),
        Err(why) => format!("an unknown state ({why})"),
    };
    Ok(CheckLine {
        skippable: true,
        advice: "if it was not on hold when it was purged, add --skip litigation-hold".to_owned(),
        ..CheckLine::new("litigation-hold", value, "no hold", on_hold == Ok(false))
    })
}

/// When the last object that was written up to this point is neither needed nor locked.
fn expiry(repository: &Repository, settings: &Settings, point: u64, latest: &Point) -> Timestamp {
    let removed = repository.point_info(point).map_or(latest.time(), |point| point.time);
    let lock = Duration::from_secs(repository.config().lock_seconds);
    let end = removed.checked_add(lock.max(settings.lock_period()) + LAST_ROLLUP);
    end.unwrap_or(Timestamp::MAX).max(repository.config().earlier_locks_end.unwrap_or(removed))
}

impl Outcome {
    fn deadline(&self) -> String {
        let reason = if self.delayed_by_hold { ", when another mailbox's hold ends" } else { "" };
        format!("the agent deletes its data by {}{reason}", self.expires_by)
    }
}
