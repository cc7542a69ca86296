//! Finds missing and corrupt objects, and reports them. The repository remembers them, and decides which mailboxes
//! they affect.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use backup::{Findings, Kind, MailboxEntry, Needs, ObjectName, Problem, Repository};

use crate::context::Context;
use crate::health::Job;
use crate::lock;

/// Each pass reads about this much of the repository, and at least one object.
const SAMPLE_BYTES: u64 = 16 << 20;
const SAMPLE_OBJECTS: usize = 32;
/// The problems that are logged one by one.
const LOGGED: usize = 20;

/// What is known to be wrong with the retained objects.
#[derive(Default)]
pub struct Damage {
    /// The serial of the DAG's findings that the repository has adopted.
    pub adopted: u64,
    /// What the last segment was given to record.
    pub recorded: Findings,
    /// The serial that it includes, and the first point that does.
    recorded_serial: (u64, u64),
    known: BTreeSet<Identity>,
    /// The oldest needed segment, and what is needed if that could be determined. Gaps before it are from expiry.
    retained: Option<(u64, Option<Needs>)>,
}

impl Damage {
    pub fn set_retained(&mut self, oldest: u64, needs: Option<Needs>) {
        self.retained = Some((needs.as_ref().map_or(oldest, Needs::first_segment), needs));
    }

    /// The findings for the segment with this number.
    pub fn record(&mut self, repository: &Repository, number: u64) -> Findings {
        if self.recorded_serial.0 != self.adopted {
            self.recorded_serial = (self.adopted, number);
        }
        self.recorded = repository.sum_up_findings();
        self.recorded.clone()
    }

    /// Whether the last segment has all that is known.
    pub fn is_recorded(&self, repository: &Repository) -> bool {
        self.recorded_serial.0 == self.adopted && self.recorded == repository.sum_up_findings()
    }

    /// The serial of the DAG's findings that this point is known to record, or 0.
    pub fn serial_at(&self, point: u64) -> u64 {
        let (serial, since) = self.recorded_serial;
        if point >= since { serial } else { 0 }
    }

    pub fn first_segment(&self) -> Option<u64> {
        self.retained.as_ref().map(|(first, _)| *first)
    }
}

/// Lists all objects again, surveys them, and reads a sample. Another sample is of those that are known to be bad,
/// because an operator may have put them right.
pub async fn inspect(context: &Context) -> anyhow::Result<()> {
    let repository = &context.repository;
    // A file system that is not mounted would look like the loss of everything.
    repository.refresh().await?;
    {
        let _alone = context.listing.write().await;
        repository.reload().await?;
    }
    let mut all = Vec::new();
    repository.objects(|name| {
        all.push(*name);
        false
    });
    let bad = lock(&context.damage).recorded.objects.clone();
    let sampled = read_sample(context, &bad).await.and(read_sample(context, &all).await);
    survey(context).await;
    Ok(sampled?)
}

/// Looks for missing objects at once, because another check has found damage. The next round replaces a lost `dag/`
/// object.
pub async fn look_again(context: &Context) -> anyhow::Result<()> {
    inspect(context).await?;
    review(context);
    context.needs_description.store(true, Ordering::SeqCst);
    Ok(())
}

async fn read_sample(context: &Context, names: &[ObjectName]) -> Result<(), backup::Error> {
    let (repository, mut bytes) = (&context.repository, 0);
    for at in sample(context.now_ms(), names.len()).take(SAMPLE_OBJECTS) {
        if let Some(object) = repository.object(names[at]).filter(|_| bytes < SAMPLE_BYTES) {
            bytes += object.size;
            repository.recheck(object.name).await?;
        }
    }
    Ok(())
}

/// Surveys the latest point. This reads nothing unless the agent has just started, or something is wrong.
pub async fn survey(context: &Context) {
    let (repository, Some(point)) = (&context.repository, context.latest()) else { return };
    let entries = point.saved.entries.values().filter(|it| !repository.is_erased(it.mailbox.id));
    let entries: Vec<MailboxEntry> = entries.copied().collect();
    let retained_from = lock(&context.damage).first_segment();
    let surveyed = repository.survey(point.saved.number(), &entries, retained_from).await;
    context.health.note(Job::Verification, "for missing objects", &surveyed.map_err(Into::into));
}

/// The positions below `count`, each once, spread evenly from a start that depends on the seed.
pub fn sample(seed: u64, count: usize) -> impl Iterator<Item = usize> {
    /// A prime that is larger than any count, so that its multiples reach every position.
    const STRIDE: u128 = 0x9e37_79b9_7f4a_7c55;
    let hash = blake3::hash(&seed.to_le_bytes());
    let start = u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"));
    (0..count as u128).map(move |at| ((u128::from(start) + at * STRIDE) % count as u128) as usize)
}

/// Reports what listing and reading have found since the last call.
pub fn review(context: &Context) {
    let (repository, mut damage) = (&context.repository, lock(&context.damage));
    let Some((first, needs)) = damage.retained.as_ref() else { return };
    needs.iter().for_each(|needs| repository.forget_expired_failures(needs));
    let mut problems = repository.problems(*first);
    let fork = |problem: &Problem| match problem {
        Problem::Fork { abandoned } => abandoned.kind.point(),
        _ => None,
    };
    let forks: BTreeSet<u64> = problems.iter().filter_map(fork).collect();
    problems.retain(|problem| match problem {
        // A second agent wrote it for its abandoned segment, so nothing is lost.
        Problem::Damaged { object, damage: backup::Damage::Foreign }
            if object.kind.point().is_some_and(|number| forks.contains(&number)) =>
        {
            false
        }
        Problem::Damaged { object, .. } => needs.as_ref().is_none_or(|it| it.contains(object)),
        _ => true,
    });
    let new: Vec<&Problem> =
        problems.iter().filter(|problem| !damage.known.contains(&Identity::of(problem))).collect();
    log(&new);
    context.needs_description.fetch_or(new.iter().any(|it| it.is_loss()), Ordering::SeqCst);
    damage.known = problems.iter().map(Identity::of).collect();
    context.health.gauges().damaged = Some(lost_objects(&problems));
}

fn log(problems: &[&Problem]) {
    for problem in problems.iter().take(LOGGED) {
        match problem.is_loss() {
            true => tracing::error!("{problem} The mailboxes that it affects will get new bases."),
            false => tracing::warn!("{problem}"),
        }
    }
    if problems.len() > LOGGED {
        let count = problems.len() - LOGGED;
        tracing::error!("the repository has {count} more problems; see `dagctl backup status`");
    }
}

/// What stays the same about a problem while the objects before it expire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    Damaged(ObjectName),
    Harmless(ObjectName),
    GapUntil(u64),
    HeldBase(dag_types::MailboxId, u64),
    MarksUntil(u64),
    Other,
}

impl Identity {
    fn of(problem: &Problem) -> Self {
        match problem {
            Problem::Damaged { object, .. } => Self::Damaged(*object),
            Problem::Fork { abandoned: object } | Problem::Covered { object } => {
                Self::Harmless(*object)
            }
            Problem::Gap { last, .. } => Self::GapUntil(*last),
            Problem::HeldBase { mailbox, number } => Self::HeldBase(*mailbox, *number),
            Problem::MissingMarks { last, .. } => Self::MarksUntil(*last),
            Problem::Config(_) | Problem::Unsigned { .. } => Self::Other,
        }
    }
}

/// A segment that has disappeared is both damaged and part of a gap, and counts once.
fn lost_objects(problems: &[Problem]) -> u64 {
    let (mut gaps, mut count) = (BTreeMap::new(), 0);
    for problem in problems {
        if let Problem::Gap { first, last, .. } = problem {
            gaps.insert(*last, *first);
        }
    }
    let is_in_gap = |number| gaps.range(number..).next().is_some_and(|(_, first)| *first <= number);
    for problem in problems {
        count += match problem {
            Problem::Gap { first, last, .. } | Problem::MissingMarks { first, last } => {
                last - first + 1
            }
            Problem::Damaged { object, .. } => {
                u64::from(!matches!(object.kind, Kind::Segment { number, .. } if is_in_gap(number)))
            }
            Problem::HeldBase { .. } => 1,
            _ => 0,
        };
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_has_every_position_once() {
        for count in [0, 1, 2, 30, 64, 1_000] {
            let mut positions: Vec<usize> = sample(7, count).collect();
            positions.sort_unstable();
            assert_eq!(positions, Vec::from_iter(0..count));
        }
    }
}
