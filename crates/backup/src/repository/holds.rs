//! Tells what a hold has lost from what has expired around it.

use std::collections::BTreeSet;

use dag_types::MailboxId;
use jiff::Timestamp;

use super::Repository;
use super::listing::Listing;
use crate::{Error, HEAD, Hold, HoldContents, Kind, MarkKind, Marks, Needs, ObjectName, Problem};

impl Listing {
    /// Whether a hold had any of these missing segments.
    pub(super) fn is_held(&self, first: u64, last: u64) -> bool {
        self.holds.iter().any(|hold| {
            let (from, to) = (first.max(hold.first), last.min(hold.last));
            let was_missing = match &hold.contents {
                Some(contents) => contents.gaps.iter().any(|gap| gap.0 <= from && to <= gap.1),
                // Expiry leaves a gap only after an earlier hold.
                None => self.hold_ends.iter().any(|end| end + 1 == first),
            };
            from <= to && !was_missing
        })
    }

    pub(super) fn lost_bases(&self) -> Vec<Problem> {
        if self.holds.is_empty() {
            return Vec::new();
        }
        let is_held = |(id, _): &(MailboxId, u64)| self.holds.iter().any(|it| it.mailbox == *id);
        let listed: BTreeSet<_> = self.names().filter_map(base).filter(is_held).collect();
        let mut lost = BTreeSet::new();
        for &Hold { mailbox, first, ref contents, .. } in &self.holds {
            for &number in contents.iter().flat_map(|it| &it.bases) {
                // A later base up to the first held point replaces it.
                if listed.range((mailbox, number)..=(mailbox, number.max(first))).next().is_none() {
                    lost.insert((mailbox, number));
                }
            }
        }
        lost.into_iter().map(|(mailbox, number)| Problem::HeldBase { mailbox, number }).collect()
    }
}

fn base(name: ObjectName) -> Option<(MailboxId, u64)> {
    match name.kind {
        Kind::Base { mailbox, number, part: HEAD } => Some((mailbox.id, number)),
        _ => None,
    }
}

impl Repository {
    /// Notes which holds are in force, so that [`Self::problems`] includes their losses.
    pub fn set_holds(&self, marks: &Marks, now: Timestamp) {
        let mut listing = self.listing_mut();
        listing.hold_ends = marks.holds.iter().map(|it| it.last).collect();
        listing.holds = marks.holds.iter().filter(|it| it.until > now).cloned().collect();
    }

    /// Reads how far expiry has gone and which holds were in force at the latest point, so that a reader's errors
    /// tell expired points from lost ones.
    pub async fn recall_retention(&self) -> Result<(), Error> {
        self.recall_last_mark().await?;
        let is_hold =
            |name: &ObjectName| matches!(name.kind, Kind::Mark { kind: MarkKind::Hold, .. });
        let marks = self.read_marks(is_hold).await?;
        self.set_holds(&marks, self.latest().map_or(Timestamp::MIN, |point| point.time));
        Ok(())
    }

    /// What a new hold with these needs has to record.
    pub fn hold_contents(&self, needs: &Needs) -> HoldContents {
        let listing = self.listing();
        let bases = listing.names().filter(|name| needs.contains(name)).filter_map(base);
        let (mut gaps, mut next) = (Vec::new(), 1);
        for number in listing.chain(0..=u64::MAX).filter_map(|name| name.kind.point()) {
            gaps.extend((next < number).then(|| (next, number - 1)));
            next = number + 1;
        }
        HoldContents { bases: bases.map(|(_, number)| number).collect(), gaps }
    }

    /// Looks for the missing objects of a hold. Returns what it needs, and whether its last point is restorable.
    pub async fn survey_hold(&self, hold: &Hold) -> Result<(Needs, bool), Error> {
        let needs = self.needs(hold.first..=hold.last, Some(hold.mailbox)).await?;
        // A purged mailbox is not in the last point.
        let entry = self.point(hold.last).await?.entry(hold.mailbox).ok().copied();
        self.survey(hold.last, entry.as_slice(), Some(needs.first_segment())).await?;
        Ok((needs, entry.is_none_or(|it| self.protection(hold.last).has_objects(&it))))
    }
}
