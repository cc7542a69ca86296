//! Reads one mailbox at every restore point at which it changed.

use std::collections::BTreeSet;

use backup::{Error, MailboxEntry, Point, Repository, RowChange, SavedMailbox, Step};
use dag_admin::failure::Result;
use dag_types::MailboxId;
use jiff::Timestamp;
use mailbox::Fault;

use super::rows::Rows;
use super::{Saved, inconsistent, is_of_mailbox};
use crate::repository::cannot_use;

/// The mailbox at one restore point.
pub struct Visit<'a> {
    /// The point's number.
    pub number: u64,
    /// The last point that is known to have the state of the previous visit.
    pub previous: u64,
    /// The point's time.
    pub time: Timestamp,
    /// There are none after a purge.
    pub rows: Rows<'a>,
    /// The rows that differ from the previous visit; nothing at the first one.
    pub changes: Option<&'a [RowChange]>,
}

/// The result of a replay.
pub struct Replayed<'a> {
    /// It can read the messages of every visit. Nothing if there was no visit.
    pub saved: Option<Saved<'a>>,
    /// Why points were skipped. Messages that only they had were not seen.
    pub gaps: Vec<Error>,
}

/// Visits a mailbox at `start`, if it existed then, and at each change up to the point `until`. After damage it
/// continues with the mailbox's next base.
pub async fn replay<'a>(
    repository: &'a Repository,
    id: MailboxId,
    start: &Point,
    until: u64,
    mut visit: impl FnMut(Visit<'_>) -> Result<(), Fault>,
) -> Result<Replayed<'a>> {
    let unreadable = || cannot_use(format!("read the history of mailbox {id}"));
    let history = repository.history(id, start.number, until).await.map_err(unreadable())?;
    let (mut steps, mut gaps) = (history.steps, history.unreadable);
    bridge(repository, id, (start, until), &gaps, &mut steps).await.map_err(unreadable())?;
    // The last point at which each state holds. A base may have been written at any point up to it.
    let ends = steps.iter().map(|step| step.number - 1).chain([until]);
    let (mut saved, mut is_behind) = (None::<SavedMailbox>, false);
    let mut previous = start.number - 1;
    for (step, end) in [None].into_iter().chain(steps.iter().map(Some)).zip(ends) {
        let (number, time, entry) = match step {
            Some(step) => (step.number, step.time, step.entry),
            None => (start.number, start.time(), start.entry(id).ok().copied()),
        };
        // The mailbox may have changed at points that have expired.
        let expiry = gaps.iter().filter_map(|gap| match gap {
            Error::Expired { first, .. } if *first > number => Some(first - 1),
            _ => None,
        });
        let last = expiry.fold(end, u64::min);
        let read = match (&mut saved, step, entry) {
            (Some(saved), Some(step), _) => {
                let mut read = advance(repository, saved, step, last, is_behind).await;
                if read.is_err() && last < end {
                    read = advance(repository, saved, step, end, is_behind).await;
                }
                read.map(Some)
            }
            (None, _, Some(entry)) => {
                first(repository, &entry, [number, last, end]).await.map(|first| {
                    saved = Some(first);
                    None
                })
            }
            _ => continue,
        };
        let was_behind = std::mem::replace(&mut is_behind, read.is_err());
        match (read, &saved) {
            (Ok(changes), Some(saved)) => {
                let (rows, changes) = (Rows { view: &saved.view, id }, changes.as_deref());
                visit(Visit { number, previous, time, rows, changes }).map_err(inconsistent(id))?;
                let listed = (number..=end).take_while(|it| repository.point_info(*it).is_some());
                previous = listed.last().unwrap_or(number);
            }
            (Err(error), _) if !is_of_mailbox(&error) => return Err(unreadable()(error)),
            // Segments outlast the bases from which their points were read. The repository knows what a hold has lost.
            (Err(_), _) if repository.is_old(last) => {
                gaps.extend((!was_behind).then_some(Error::Expired { first: number, last }));
            }
            (Err(error), _) if !was_behind || !gaps.last().is_some_and(is_loss) => gaps.push(error),
            _ => {}
        }
    }
    Ok(Replayed { saved: saved.map(|mailbox| Saved { repository, mailbox }), gaps })
}

/// Adds a step after each gap in which the mailbox has changed, because no segment has one for that change.
async fn bridge(
    repository: &Repository,
    id: MailboxId,
    (start, until): (&Point, u64),
    gaps: &[Error],
    steps: &mut Vec<Step>,
) -> Result<(), Error> {
    let ends = gaps.iter().filter_map(|gap| match gap {
        Error::Gap { last, .. } | Error::Expired { last, .. } => Some(*last),
        damage => damage.object()?.kind.point(),
    });
    for end in ends.filter(|end| *end > start.number).collect::<BTreeSet<_>>() {
        let next = steps.partition_point(|step| step.number <= end);
        let before = steps[..next].last().map_or(start.entry(id).ok().copied(), |step| step.entry);
        let last = steps.get(next).map_or(until, |step| step.number - 1);
        let state = |entry: Option<MailboxEntry>| entry.map(|it| (it.entered, it.digest));
        if let Some(step) = repository.first_step(id, end + 1..=last).await?
            && state(step.entry) != state(before)
        {
            steps.insert(next, step);
        }
    }
    Ok(())
}

fn is_loss(gap: &Error) -> bool {
    !matches!(gap, Error::Expired { .. })
}

/// Reads a state at the first of these points at which that is possible.
async fn first(
    repository: &Repository,
    entry: &MailboxEntry,
    [number, later @ ..]: [u64; 3],
) -> Result<SavedMailbox, Error> {
    let mut read = repository.mailbox_of(number, entry).await;
    for point in later.into_iter().filter(|point| *point > number) {
        if read.as_ref().is_err_and(is_of_mailbox) {
            read = repository.mailbox_of(point, entry).await.or(read);
        }
    }
    read
}

/// Applies a step, or else reads its state from a later base.
async fn advance(
    repository: &Repository,
    saved: &mut SavedMailbox,
    step: &Step,
    end: u64,
    is_behind: bool,
) -> Result<Vec<RowChange>, Error> {
    let mut cause = None;
    if !is_behind {
        match repository.advance(saved, step).await {
            Err(error) if is_of_mailbox(&error) => cause = Some(error),
            read => return read,
        }
    }
    // A mailbox that entered after the present state is read whole, without the segments in between.
    let mut detour = *step;
    detour.number = end;
    if let Some(entry) = detour.entry.as_mut().filter(|entry| entry.entered <= saved.point) {
        (entry.entered, entry.needs_base) = (saved.point + 1, true);
    }
    let read = repository.advance(saved, &detour).await;
    read.map_err(|error| cause.filter(|_| is_of_mailbox(&error)).unwrap_or(error))
}
