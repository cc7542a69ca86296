//! Finds missing and corrupt objects, and decides which mailboxes have to be verified because of them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use backup::{Kind, MailboxEntry, MailboxRef, Needs, ObjectName, Problem};
use backup_rules::Slot;

use super::anchor;
use crate::context::Context;
use crate::lock;

/// Each pass reads about this much of the repository, and at least one object.
const SAMPLE_BYTES: u64 = 16 << 20;
const SAMPLE_OBJECTS: usize = 32;
/// The problems that are logged one by one.
const LOGGED: usize = 20;

/// What is known to be wrong with the retained objects.
#[derive(Default)]
pub struct Damage {
    /// The mailboxes that may be affected, and have not been verified since.
    pub suspects: BTreeSet<Slot>,
    /// The mailboxes that failed their verification, and have no new base yet.
    pub broken: BTreeSet<Slot>,
    known: BTreeSet<Identity>,
    /// The oldest needed segment, and what is needed if that could be determined. Gaps before it are from expiry.
    retained: Option<(u64, Option<Needs>)>,
}

impl Damage {
    pub fn set_retained(&mut self, oldest: u64, needs: Option<Needs>) {
        self.retained = Some((needs.as_ref().map_or(oldest, Needs::first_segment), needs));
    }

    /// Whether the last review found this object missing or corrupt.
    pub fn has(&self, object: ObjectName) -> bool {
        self.known.contains(&Identity::Damaged(object))
    }

    pub fn first_segment(&self) -> Option<u64> {
        self.retained.as_ref().map(|(first, _)| *first)
    }
}

/// Lists all objects again, and reads those that have disappeared and a sample of the others. The repository remembers
/// what is wrong with them.
pub async fn inspect(context: &Context) -> anyhow::Result<()> {
    let repository = &context.repository;
    // A file system that is not mounted would look like the loss of everything.
    repository.refresh().await?;
    let mut names = Vec::new();
    repository.objects(|name| {
        names.push(*name);
        false
    });
    {
        let _alone = context.listing.write().await;
        repository.reload().await?;
    }
    let mut wanted: BTreeSet<ObjectName> =
        names.iter().copied().filter(|name| repository.object(*name).is_none()).collect();
    let mut bytes = 0;
    for at in sample(context.now_ms(), names.len()).take(SAMPLE_OBJECTS) {
        if bytes < SAMPLE_BYTES && wanted.insert(names[at]) {
            bytes += repository.object(names[at]).map_or(0, |object| object.size);
        }
    }
    for name in wanted {
        match repository.verify(name).await {
            Err(error) if !error.is_damage() => return Err(error.into()),
            _ => {}
        }
    }
    Ok(())
}

/// The positions below `count`, each once, spread evenly from a start that depends on the seed.
pub fn sample(seed: u64, count: usize) -> impl Iterator<Item = usize> {
    /// A prime that is larger than any count, so that its multiples reach every position.
    const STRIDE: u128 = 0x9e37_79b9_7f4a_7c55;
    let hash = blake3::hash(&seed.to_le_bytes());
    let start = u64::from_le_bytes(*hash.as_bytes().first_chunk().expect("a hash has 32 bytes"));
    (0..count as u128).map(move |at| ((u128::from(start) + at * STRIDE) % count as u128) as usize)
}

/// Reports what listing and reading have found since the last call, and notes the mailboxes that it may affect. The
/// repository must not be in the middle of a new listing.
pub fn review(context: &Context) {
    let (repository, mut damage) = (&context.repository, lock(&context.damage));
    let Some(((first, needs), point)) = damage.retained.as_ref().zip(context.latest()) else {
        return;
    };
    let mut problems = repository.problems(*first);
    let forks = Reach::of(&Vec::from_iter(&problems)).forks;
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
    if !new.is_empty() {
        let reach = Reach::of(&new);
        let affected = point.saved.entries.iter().filter(|(_, it)| reach.includes(context, it));
        damage.suspects.extend(affected.map(|(slot, _)| *slot));
    }
    damage.suspects.retain(|slot| point.saved.has_rows(*slot));
    damage.broken.retain(|slot| point.saved.has_rows(*slot));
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
            Problem::MissingMarks { last, .. } => Self::MarksUntil(*last),
            Problem::Config(_) | Problem::Unsigned { .. } => Self::Other,
        }
    }
}

/// The mailboxes that some problems may affect.
#[derive(Default)]
struct Reach {
    /// Those whose restore starts at this point or before.
    until: u64,
    /// Those whose base is of one of these points, where another agent may have written it.
    forks: BTreeSet<u64>,
    mailboxes: BTreeSet<MailboxRef>,
}

impl Reach {
    fn of(problems: &[&Problem]) -> Self {
        let mut reach = Self::default();
        for problem in problems {
            match problem {
                Problem::Gap { last, .. } => reach.until = reach.until.max(*last),
                Problem::Fork { abandoned } => reach.forks.extend(abandoned.kind.point()),
                Problem::Damaged { object, .. } => match object.kind {
                    Kind::Segment { number, .. } => reach.until = reach.until.max(number),
                    // Any later segment may refer to it.
                    Kind::Bodies { .. } => reach.until = u64::MAX,
                    Kind::Base { mailbox, .. } => reach.mailboxes.extend([mailbox]),
                    Kind::Rollup { .. } | Kind::Dag { .. } | Kind::Mark { .. } => {}
                },
                _ => {}
            }
        }
        reach
    }

    fn includes(&self, context: &Context, entry: &MailboxEntry) -> bool {
        let is_reached = |point: u64| point <= self.until || self.forks.contains(&point);
        self.mailboxes.contains(&entry.mailbox)
            || anchor(&context.repository, entry).is_some_and(|anchor| is_reached(anchor.point))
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
