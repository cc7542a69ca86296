//! Which objects a range of restore points needs.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use dag_types::MailboxId;
use futures::{FutureExt as _, StreamExt as _};

use super::Repository;
use super::listing::{Listing, Overlap};
use super::walk::tolerate;
use crate::{Damage, Error, Kind, MailboxEntry, MailboxRef, ObjectName};

/// The objects from which a range of points is read. In doubt, an object is included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Needs {
    first: u64,
    last: u64,
    only: Option<MailboxId>,
    first_segment: u64,
    first_dag: u64,
    /// For the mailboxes of the first point. Any other needs only its later bases.
    first_bases: BTreeMap<MailboxRef, u64>,
    /// Uploaded ahead of a needed segment, under an earlier number.
    early_bodies: BTreeSet<ObjectName>,
}

impl Needs {
    /// Whether the object is needed. This includes every mark, the rollups that speed up reading, and the parts of
    /// uploads that may still finish. `config` is always needed too.
    pub fn contains(&self, name: &ObjectName) -> bool {
        let from = |first: u64, number: u64| (first..=self.last).contains(&number);
        match name.kind {
            Kind::Segment { number, .. } | Kind::Rollup { last: number, .. } => {
                from(self.first_segment, number)
            }
            Kind::Bodies { number } => {
                from(self.first_segment, number) || self.early_bodies.contains(name)
            }
            Kind::Base { mailbox, number, .. } => {
                let first = self.first_bases.get(&mailbox).copied().unwrap_or(self.first);
                self.only.is_none_or(|id| id == mailbox.id) && from(first, number)
            }
            Kind::Dag { number, .. } => from(self.first_dag, number),
            Kind::Mark { .. } => true,
        }
    }

    /// Where expiry stops if these are the retained points.
    pub fn bounds(&self) -> crate::ExpiryBounds {
        crate::ExpiryBounds { point: self.first, segment: self.first_segment }
    }

    /// The number of the oldest needed segment.
    pub fn first_segment(&self) -> u64 {
        self.first_segment
    }
}

impl Listing {
    /// The number from which a mailbox needs bases, and the one from which it needs segments, at a point.
    fn start(&self, point: u64, entry: &MailboxEntry) -> (u64, u64) {
        let bases = || self.bases(entry.mailbox, entry.entered..=point);
        // A base at a fork may belong to the abandoned branch.
        let mut sound =
            bases().filter(|name| self.is_sound(*name)).filter_map(|it| it.kind.point());
        match sound.rfind(|number| !self.forks.contains(number)) {
            Some(number) => (number, number + 1),
            // The segments after a lost base record it, and are needed if it is put back.
            None if entry.needs_base && bases().next().is_none() => {
                let lost = self.missing_base(entry.mailbox, entry.entered..=point);
                lost.map_or((entry.entered, point), |number| (number, number + 1))
            }
            None => (entry.entered, entry.entered),
        }
    }
}

impl Repository {
    /// The objects that these points need, for all mailboxes or for one. The range may end at `u64::MAX`. Segments
    /// and `dag/` objects are shared, so one mailbox needs all of them from its base on.
    pub async fn needs(
        &self,
        points: RangeInclusive<u64>,
        only: Option<MailboxId>,
    ) -> Result<Needs, Error> {
        let (first, last) = points.into_inner();
        let point = self.point(first).await?;
        let mut needs = Needs {
            first,
            last,
            only,
            first_segment: point.start,
            first_dag: point.start,
            first_bases: BTreeMap::new(),
            early_bodies: BTreeSet::new(),
        };
        for entry in point.mailboxes.values().filter(|it| only.is_none_or(|id| id == it.mailbox.id))
        {
            let (base, segment) = self.listing().start(first, entry);
            needs.first_bases.insert(entry.mailbox, base);
            needs.first_segment = needs.first_segment.min(segment);
        }
        let segments = needs.first_segment..=last.min(self.latest().map_or(0, |it| it.number));
        needs.early_bodies =
            self.with_fallback(|| self.early_bodies(segments.clone()).boxed()).await?;
        Ok(needs)
    }

    async fn early_bodies(
        &self,
        segments: RangeInclusive<u64>,
    ) -> Result<BTreeSet<ObjectName>, Error> {
        let first = *segments.start();
        let is_early =
            |name: &ObjectName| matches!(name.kind, Kind::Bodies { number } if number < first);
        let links = self.listing().cover(segments, Overlap::Allowed);
        let (mut early, mut skipped, mut sources) =
            (BTreeSet::new(), Vec::new(), self.sources(links));
        while let Some((link, source)) = sources.next().await {
            // Nothing can be read through a lost segment, so it needs nothing.
            if let Some(source) = tolerate(link, source, &mut skipped)? {
                early.extend(source.index.objects.iter().filter_map(|it| it.0).filter(is_early));
            }
        }
        // An unreadable one may become readable again, and may refer to any of them.
        let may_return =
            |it: &Error| matches!(it, Error::Damaged { damage: Damage::Unreadable(_), .. });
        if skipped.iter().any(may_return) {
            early.extend(self.listing().names().filter(is_early));
        }
        Ok(early)
    }
}
