//! The mailbox that a hold or an erasure is about, and the restore points that contain it.

use std::ops::RangeInclusive;

use backup::{Error, HEAD, Kind, MailboxEntry, MailboxRef, Point, Repository};
use backup_restore::repository::cannot_use;
use backup_restore::saved::selection::Whose;
use dag_types::MailboxId;
use jiff::Timestamp;

use crate::change::{plan_result, typed_command};
use crate::checks::CheckLine;
use crate::exit::Exit;
use crate::failure::{Failure, Result};
use crate::moment::moment;
use crate::repository::SettingsArgs;

/// Which mailbox is meant, and whether the command only plans.
#[derive(Debug, clap::Args)]
pub struct SubjectArgs {
    /// Address or ID of the mailbox
    pub mailbox: String,
    /// Use the mailbox that had the address at this time [default: the last one that had it]
    #[arg(long, value_name = "TIME", value_parser = moment)]
    at: Option<Timestamp>,
    /// Make the change. It cannot be undone
    #[arg(long, conflicts_with = "plan")]
    pub apply: bool,
    /// Show what would be done without changing anything
    #[arg(long)]
    plan: bool,
    #[command(flatten)]
    pub file: SettingsArgs,
}

/// What the repository has of a mailbox.
pub struct Life {
    /// The points that may contain it.
    pub points: RangeInclusive<u64>,
    /// Its last saved state, and the point of that state.
    pub last: Option<(u64, MailboxEntry)>,
}

/// The points that can be read without earlier segments, oldest first.
fn starts(repository: &Repository) -> Vec<u64> {
    let heads = repository.objects(|name| matches!(name.kind, Kind::Dag { part: HEAD, .. }));
    let numbers = [1].into_iter().chain(heads.iter().filter_map(|it| it.name.kind.point()));
    let mut starts: Vec<u64> = numbers.filter(|it| repository.point_info(*it).is_some()).collect();
    starts.dedup();
    starts
}

/// The first of these points that can be read and passes `wanted`.
async fn first_point(
    repository: &Repository,
    numbers: impl Iterator<Item = u64>,
    wanted: impl Fn(&Point) -> bool,
) -> Result<Option<Point>, Error> {
    for number in numbers {
        match repository.point(number).await {
            Ok(point) if wanted(&point) => return Ok(Some(point)),
            Err(error) if !error.is_damage() => return Err(error),
            _ => {}
        }
    }
    Ok(None)
}

impl SubjectArgs {
    /// Finds the mailbox's id. It may have been purged long ago.
    pub async fn find(&self, repository: &Repository, latest: &Point) -> Result<MailboxId> {
        let text = self.mailbox.trim();
        if let Ok(id) = text.parse() {
            return Ok(id);
        }
        let failed = || cannot_use(format!("find {text} in the backup"));
        let owner = |point: &Point| Some(point.find(text)?.id());
        if self.at.is_some() {
            let point = repository.point_at(self.at).await.map_err(failed())?;
            return owner(&point).ok_or_else(|| self.unknown());
        }
        if let Some(id) = owner(latest) {
            return Ok(id);
        }
        let newest_first = starts(repository).into_iter().rev();
        let known = first_point(repository, newest_first, |point| owner(point).is_some()).await;
        let start = match known.map_err(failed())? {
            None => first_point(repository, starts(repository).into_iter(), |_| true).await,
            known => Ok(known),
        };
        let start = start.map_err(failed())?.ok_or_else(|| self.unknown())?;
        // A later owner of the address may have come and gone between two of those points.
        let later = Whose::Address(text.to_owned()).transient(repository, &start, latest).await?;
        later.last().map(|it| it.id).or(owner(&start)).ok_or_else(|| self.unknown())
    }

    fn unknown(&self) -> Failure {
        Failure::new(Exit::Failed, format!("Mailbox {} was not found in the backup.", self.mailbox))
            .why("if it existed only briefly and had no mail, give a time at which it did with --at, or its ID")
    }

    /// Follows the mailbox through all retained points. Where a segment is unreadable, the range is made wider.
    pub async fn life(
        &self,
        repository: &Repository,
        id: MailboxId,
        latest: &Point,
    ) -> Result<Life> {
        let failed = || cannot_use(format!("read the history of {}", self.mailbox));
        let oldest = first_point(repository, starts(repository).into_iter(), |_| true).await;
        let oldest = oldest.map_err(failed())?;
        let oldest = oldest.as_ref().unwrap_or(latest);
        let history =
            repository.history(id, oldest.number, latest.number).await.map_err(failed())?;
        let at_start = oldest.mailboxes.get(&MailboxRef::real(id)).map(|it| (oldest.number, *it));
        let later = history.steps.iter().filter_map(|step| Some((step.number, step.entry?)));
        let states: Vec<_> = at_start.into_iter().chain(later).collect();

        let is_listed = latest.directory.contains_key(&id);
        let first = match states.first() {
            Some((number, _)) if history.unreadable.is_empty() => *number,
            None if history.unreadable.is_empty() && !is_listed => return Err(self.unknown()),
            _ => oldest.number,
        };
        let removal = history.steps.last().filter(|step| step.entry.is_none() && !is_listed);
        let last = removal.filter(|_| history.unreadable.is_empty());
        let last = last.map_or(latest.number, |step| step.number);
        Ok(Life { points: first..=last, last: states.last().copied() })
    }

    /// Passes only if the change is to be made and no check fails. `verb` says what would happen to the mailbox.
    pub fn decide(&self, checks: &[CheckLine], verb: &str, notes: &[String]) -> Result {
        let apply = format!("{} --apply", typed_command());
        let mut plan = plan_result(checks, &self.mailbox, verb, &apply);
        match plan.exit {
            Exit::WouldChange if self.apply => return Ok(()),
            Exit::WouldChange => plan.why.extend_from_slice(notes),
            _ => {}
        }
        Err(plan)
    }
}
