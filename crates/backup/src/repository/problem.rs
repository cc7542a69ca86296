//! What is wrong with a repository, whether or not it has made a read fail.

use std::fmt;

use dag_types::MailboxId;
use jiff::Timestamp;

use super::{PointInfo, Repository};
use crate::{Damage, Error, Kind, Needs, ObjectName};

/// Something that an operator should know. Its text is one or two sentences.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Problem {
    /// `config` is missing or wrong, and the repository was opened without it.
    Config(Error),
    /// The segments `first..=last` are missing. They lay between these times; `before` is `None` at the end.
    Gap { first: u64, last: u64, after: Option<Timestamp>, before: Option<Timestamp> },
    /// A base that a hold had is missing.
    HeldBase { mailbox: MailboxId, number: u64 },
    /// Two agents wrote a segment with the same number, and this one is not read.
    Fork { abandoned: ObjectName },
    /// Marks are numbered without gaps, and those in `first..=last` are missing.
    MissingMarks { first: u64, last: u64 },
    /// A read or a verification found damage.
    Damaged { object: ObjectName, damage: Damage },
    /// Somebody overwrote the object or added a delete marker. Its oldest version is still read.
    Covered { object: ObjectName },
    /// Objects whose names were not made with the key, and which are ignored. At most 1,000 are counted.
    Unsigned { count: usize, example: String },
}

impl Problem {
    /// Whether data is lost or unreadable. The other problems show interference that had no effect on reading.
    pub fn is_loss(&self) -> bool {
        matches!(
            self,
            Self::Gap { .. }
                | Self::HeldBase { .. }
                | Self::MissingMarks { .. }
                | Self::Damaged { .. }
        )
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Config(_) => f.write_str(
                "The object `config` is missing, unreadable or corrupt. The repository can be read, \
                 but the agent stops until `dagctl backup init LOCATION --key FILE --spare-key FILE` \
                 has written a new one.",
            ),
            Self::Gap { first, last, after, before } => {
                write!(f, "{}", Error::Gap { first: *first, last: *last })?;
                match (after, before) {
                    (Some(after), Some(before)) => {
                        write!(f, " There is no restore point between {after} and {before}.")
                    }
                    (Some(after), None) => write!(f, " There is no restore point after {after}."),
                    (None, _) => Ok(()),
                }
            }
            Self::HeldBase { mailbox, number } => write!(
                f,
                "The held base {number} of mailbox {mailbox} is missing. See \
                 docs/runbooks/backup-failing.md."
            ),
            Self::Fork { abandoned } => write!(
                f,
                "Two agents wrote to this repository, and {abandoned} is ignored. Give each agent \
                 its own repository."
            ),
            Self::MissingMarks { first, last } => write!(
                f,
                "Marks {first} to {last} are missing, so a hold, an erasure or a restore is no \
                 longer recorded. See docs/runbooks/backup-failing.md."
            ),
            Self::Damaged { object, damage } => write!(f, "{}", damage.clone().of(*object)),
            Self::Covered { object } => write!(
                f,
                "The object {object} was overwritten or marked as deleted; its original is still \
                 read. Check who has the repository's credentials."
            ),
            Self::Unsigned { count, example } => write!(
                f,
                "Objects that were not written with this key are ignored: {count}, such as \
                 {example:?}. Check who has the repository's credentials."
            ),
        }
    }
}

impl Repository {
    /// Whether a problem is only a gap that expiry has left.
    pub fn has_expired(&self, problem: &Problem) -> bool {
        let Problem::Gap { first, last, .. } = *problem else { return false };
        matches!(self.listing().explain(Error::Gap { first, last }), Error::Expired { .. })
    }

    /// Forgets that objects are missing if none of these ranges needs them, because they have expired.
    pub fn excuse_expired(&self, needs: &[Needs]) {
        let damage = &mut self.listing_mut().damage;
        let is_needed = |name: &ObjectName| needs.iter().any(|it| it.contains(name));
        damage.retain(|name, damage| *damage != Damage::Missing || is_needed(name));
    }

    /// What the listing shows, and what reading has found so far. Expiry also leaves gaps, around the objects that a
    /// hold keeps, so those that end before the point `from` and are not held are left out. Use [`crate::Needs::first_segment`], or 0.
    pub fn problems(&self, from: u64) -> Vec<Problem> {
        let listing = self.listing();
        let from = if from > 0 { from.max(listing.expiry.segment) } else { 0 };
        let mut problems: Vec<_> =
            listing.config_error.clone().map(Problem::Config).into_iter().collect();

        // Without a start, the segments before the first listed one are taken to have expired.
        let mut previous: Option<PointInfo> = None;
        let points = listing.chain(0..=u64::MAX).filter_map(PointInfo::of).map(Some);
        for point in points.chain([None]) {
            let start = if from > 0 { Some(from) } else { point.is_none().then_some(1) };
            let last = point.map_or(listing.last_mentioned, |it| it.number.saturating_sub(1));
            let next = previous.map(|it| it.number + 1);
            let is_held = next.unwrap_or(1) <= last && listing.is_held(next.unwrap_or(1), last);
            let first = next.or(is_held.then_some(1)).or(start).unwrap_or(u64::MAX);
            if first <= last && (last >= from || is_held) {
                let first = if is_held { first } else { first.max(from) };
                let (after, before) = (previous.map(|it| it.time), point.map(|it| it.time));
                problems.push(Problem::Gap { first, last, after, before });
            }
            previous = point;
        }
        problems.extend(listing.lost_bases());
        problems.extend(listing.abandoned.iter().map(|name| Problem::Fork { abandoned: *name }));

        let mut marks: Vec<_> = listing.marks().chain(listing.untrusted.iter().copied()).collect();
        marks.sort_unstable();
        let numbers = marks.into_iter().filter_map(|name| match name.kind {
            Kind::Mark { number, .. } => Some(number),
            _ => None,
        });
        let mut first = listing.written_off_marks.saturating_add(1);
        for number in numbers.chain([listing.last_mark.saturating_add(1)]) {
            problems.extend(
                (first < number).then(|| Problem::MissingMarks { first, last: number - 1 }),
            );
            first = first.max(number.saturating_add(1));
        }

        for (object, damage) in listing.damage.iter().filter(|it| !listing.is_written_off(it.0)) {
            problems.push(Problem::Damaged { object: *object, damage: damage.clone() });
        }
        problems.extend(listing.covered.iter().map(|name| Problem::Covered { object: *name }));
        if let Some(example) = listing.unsigned.first() {
            problems.push(Problem::Unsigned {
                count: listing.unsigned.len(),
                example: example.clone(),
            });
        }
        problems
    }
}
