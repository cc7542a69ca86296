//! Passes what one reader has found to the next.

use std::sync::Arc;

use super::Repository;
use super::fetch::Source;
use super::listing::{Link, Loss};
use crate::{Damage, Error, ExpiryBounds, FailedMailbox, Findings, Kind, Needs, ObjectName};

/// The objects, and the mailboxes, that are named one by one. Every segment repeats them.
const NAMED: usize = 256;
/// The segments that are tried for the latest findings.
const RECALLED_SEGMENTS: usize = 360;

impl Repository {
    /// Sums up what this handle knows. Of too many objects, the oldest make all mailboxes that start before them
    /// unprotected, for this handle too.
    pub fn sum_up_findings(&self) -> Findings {
        let latest = self.latest().map_or(0, |point| point.number);
        let listing = &mut *self.listing_mut();
        let is_hidden = |(name, damage): &(&ObjectName, &Damage)| {
            !matches!(damage, Damage::Missing | Damage::Foreign) && listing.object(**name).is_some()
        };
        let mut objects: Vec<ObjectName> =
            listing.damage.iter().filter(is_hidden).map(|(name, _)| *name).collect();
        objects.sort_by_key(|name| name.kind.point());
        for name in objects.drain(..objects.len().saturating_sub(NAMED)) {
            let base_from = match name.kind {
                Kind::Base { number, .. } => number + 1,
                Kind::Segment { number, .. } => number,
                Kind::Bodies { .. } => {
                    listing.reach.get(&Loss::Bodies(name)).map_or(latest + 1, |reach| reach.point)
                }
                Kind::Rollup { .. } | Kind::Dag { .. } | Kind::Mark { .. } => 0,
            };
            listing.failed.of_all = listing.failed.of_all.max(base_from);
        }
        listing.failed.shorten(NAMED);
        let failed = listing.failed.of_mailbox.iter();
        Findings {
            objects,
            mailboxes: failed
                .map(|(&mailbox, &base_from)| FailedMailbox { mailbox, base_from })
                .collect(),
            all_bases_from: listing.failed.of_all,
            last_mark: listing.last_mark,
            expiry: listing.expiry,
            verified: listing.verified,
        }
    }

    /// Prepares [`Self::sum_up_findings`] in a handle that does not survey anyway. If there are too many objects to name,
    /// the sum would otherwise distrust the newest bases too, and each verification would cause a full backup.
    pub async fn trace_findings(&self) -> Result<(), Error> {
        let is_long = self.listing().damage.len() > NAMED;
        match self.latest().filter(|_| is_long) {
            Some(latest) => self.survey(latest.number, &[], None).await,
            None => Ok(()),
        }
    }

    /// Adds what another check has found. Objects that are not listed are passed over.
    pub fn adopt_findings(&self, findings: &Findings) {
        let mut listing = self.listing_mut();
        for name in &findings.objects {
            if listing.object(*name).is_some() {
                let damage = Damage::Reported;
                listing.damage.entry(*name).or_insert(damage);
            }
        }
        findings.mailboxes.iter().for_each(|it| listing.failed.add([it.mailbox], it.base_from));
        listing.failed.of_all = listing.failed.of_all.max(findings.all_bases_from);
        listing.last_mark = listing.last_mark.max(findings.last_mark);
        listing.verified = listing.verified.max(findings.verified);
    }

    /// Adopts the findings of the newest segment that can be read, and its list of incomplete mailboxes.
    pub async fn recall_findings(&self) -> Result<(), Error> {
        self.recall_last_mark().await?;
        let Some(segment) = self.newest_readable().await? else { return Ok(()) };
        self.adopt_findings(&segment.index.findings);
        if let Some(header) = &segment.index.point {
            let named = &header.incomplete_mailboxes;
            let has_unnamed = header.missing_bodies > 0 && named.is_empty();
            self.listing_mut().incomplete = (named.iter().copied().collect(), has_unnamed);
        }
        Ok(())
    }

    /// Adopts only the highest number of a mark, which shows whether the newest marks are missing, and how far
    /// expiry has gone.
    pub async fn recall_last_mark(&self) -> Result<(), Error> {
        let Some(segment) = self.newest_readable().await? else { return Ok(()) };
        let Findings { last_mark, expiry, .. } = segment.index.findings;
        self.note_expiry(expiry);
        // The mark may have been written between the listings of the marks and of the segments.
        if last_mark > self.listing().last_mark {
            self.list_marks().await?;
        }
        self.expect_marks(last_mark);
        Ok(())
    }

    /// Notes that objects below these bounds have been deleted on purpose.
    pub fn note_expiry(&self, bounds: ExpiryBounds) {
        let mut listing = self.listing_mut();
        listing.expiry = listing.expiry.max(bounds);
    }

    pub(super) async fn recorded_last_mark(&self) -> Result<u64, Error> {
        Ok(self.newest_readable().await?.map_or(0, |segment| segment.index.findings.last_mark))
    }

    async fn newest_readable(&self) -> Result<Option<Arc<Source>>, Error> {
        let newest: Vec<ObjectName> =
            self.listing().chain(0..=u64::MAX).rev().take(RECALLED_SEGMENTS).collect();
        for name in newest {
            match self.linked(Link::Object(name)).await {
                Ok(source) => return Ok(Some(source)),
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Forgets the failures of mailboxes that concern no needed object any more.
    pub fn forget_expired_failures(&self, needs: &Needs) {
        let failed = &mut self.listing_mut().failed;
        failed.of_mailbox.retain(|_, base_from| *base_from >= needs.first_segment());
        if failed.of_all < needs.first_segment() {
            failed.of_all = 0;
        }
    }

    /// Reads a whole object, and notes whether it is damaged. One that was, and is intact now, counts again. It fails
    /// only if that cannot be decided.
    pub async fn recheck(&self, name: ObjectName) -> Result<(), Error> {
        match self.verify(name).await {
            Err(error) if !error.is_damage() => return Err(error),
            Err(error) if error.object() == Some(name) => {}
            _ => self.listing_mut().acquit(name),
        }
        Ok(())
    }
}
