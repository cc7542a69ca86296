//! Compares what indexes refer to with the listing, and traces each loss to its mailboxes. It reads no rows or bodies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use backup_rules::Losses;
use futures::FutureExt as _;
use futures::stream::{self, StreamExt as _};

use super::Repository;
use super::fetch::Source;
use super::listing::{Link, Listing, Loss, Overlap, Reach};
use super::walk::tolerate;
use crate::{Error, HEAD, Kind, MailboxEntry, MailboxRef, ObjectName};

/// The objects that are read concurrently.
const PROBES: usize = 32;

/// One read of a survey.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Compare(ObjectName),
    Settle(ObjectName),
}

impl Listing {
    /// The heads of the bases and `dag/` objects, and the segments and rollups that a reader of this point would use
    /// from these starts.
    fn entry_points(&self, starts: [u64; 2], point: u64) -> BTreeSet<ObjectName> {
        let is_head = |name: &ObjectName| match name.kind {
            Kind::Base { number, part, .. } | Kind::Dag { number, part } => {
                part == HEAD && number <= point
            }
            _ => false,
        };
        let mut names: BTreeSet<ObjectName> = self.names().filter(is_head).collect();
        // A lost base may have been the reason why the oldest segments are kept.
        let others = [self.directory_start(point) + 1, self.expiry.segment];
        for first in starts.into_iter().chain(others) {
            for link in self.cover(first..=point, Overlap::Forbidden) {
                if let Link::Object(name) = link {
                    // A mailbox whose base is just before the end of a rollup uses that segment instead.
                    names.extend(name.kind.point().and_then(|last| self.segment(last)));
                    names.insert(name);
                }
            }
        }
        names
    }
}

impl Repository {
    /// Finds the objects that are missing, or have a wrong index or length, and which of these mailboxes of a point
    /// they affect. It covers the segments that the mailboxes need, and those from `retained_from` on. A handle reads
    /// no index twice, and none that it has written, so the call is cheap to repeat.
    pub async fn survey(
        &self,
        point: u64,
        mailboxes: &[MailboxEntry],
        retained_from: Option<u64>,
    ) -> Result<(), Error> {
        let _alone = self.shared.surveys.lock().await;
        let needed_from = {
            let listing = self.listing();
            let starts = mailboxes.iter().map(|entry| listing.start_of(point, entry));
            starts.filter_map(|start| start.first_segment()).min().unwrap_or(point)
        };
        let starts = [needed_from, retained_from.unwrap_or(needed_from)];
        // Damage changes the objects that a reader uses, so this repeats until all of them have been seen.
        let (mut seen, mut traced) = (BTreeSet::new(), BTreeSet::new());
        loop {
            let (heads, doubtful) = {
                let mut listing = self.listing_mut();
                listing.avoid_unsound_rollups();
                let mut heads = listing.entry_points(starts, point);
                heads.retain(|name| !listing.is_surveyed(name));
                (heads, listing.doubtful.clone())
            };
            let steps = heads.into_iter().map(Step::Compare);
            let mut steps: Vec<Step> =
                steps.chain(doubtful.into_iter().map(Step::Settle)).collect();
            steps.retain(|step| seen.insert(*step));
            if !steps.is_empty() {
                self.run(steps).await?;
                continue;
            }
            let mut losses = self.listing().losses(point);
            self.listing_mut().retain_reach(&losses);
            losses.retain(|loss| {
                !matches!(loss, Loss::Segments { last, .. } if *last < needed_from)
                    && !self.listing().traced.contains(loss)
                    && traced.insert(*loss)
            });
            if losses.is_empty() {
                return Ok(());
            }
            for loss in losses {
                self.trace(loss, point).await?;
            }
        }
    }

    async fn run(&self, steps: Vec<Step>) -> Result<(), Error> {
        let read = move |step| match step {
            Step::Compare(name) => self.compare(name).boxed(),
            Step::Settle(name) => self.settle(name).boxed(),
        };
        let mut results = stream::iter(steps).map(read).buffer_unordered(PROBES).boxed();
        while let Some(result) = results.next().await {
            result?;
        }
        Ok(())
    }

    /// Checks a head or a segment, and notes the objects that it refers to.
    async fn compare(&self, name: ObjectName) -> Result<(), Error> {
        let read = async {
            let source = self.linked(Link::Object(name)).await?;
            let expected = self.opened(name).await?.layout.expected_size(source.index.length);
            Ok((source, expected))
        };
        let Some((source, expected)) = unless_damaged(read.await)? else {
            self.listing_mut().mark_surveyed(name);
            return Ok(());
        };
        if self.object(name).is_some_and(|object| object.size != expected) {
            unless_damaged(self.probe(name).await)?;
        }
        let mut listing = self.listing_mut();
        for other in source.index.objects.iter().filter_map(|carrier| carrier.0) {
            // A missing segment is a gap.
            if !matches!(other.kind, Kind::Segment { .. }) && !listing.is_surveyed(&other) {
                listing.doubtful.insert(other);
            }
        }
        let lost: Vec<_> = source.index.bases.iter().filter(|it| listing.lacks_base(it)).collect();
        listing.doubtful.extend(lost);
        // The bodies are still in the segments, and this shows without a read which of those were cut.
        if let Kind::Rollup { first, last, .. } = name.kind {
            for (number, length) in (first..=last).zip(&source.index.segment_lengths) {
                let segment = listing.segment(number).and_then(|it| listing.object(it));
                let altered = segment.filter(|it| *length != 0 && it.size != *length);
                listing.doubtful.extend(altered.map(|it| it.name));
            }
        }
        listing.gaps_counted_from.extend(source.index.gaps_counted_from.map(|from| (name, from)));
        listing.mark_surveyed(name);
        Ok(())
    }

    /// Asks the target for an object in doubt.
    async fn settle(&self, name: ObjectName) -> Result<(), Error> {
        unless_damaged(self.probe(name).await)?;
        let mut listing = self.listing_mut();
        listing.doubtful.remove(&name);
        if name.kind.is_ahead() {
            listing.mark_surveyed(name);
        }
        Ok(())
    }

    async fn trace(&self, loss: Loss, point: u64) -> Result<(), Error> {
        let (reach, is_final) = match loss {
            Loss::Segments { first, last } => match self.changed_in(first, last, point).await? {
                Some(losses) => (Reach { point: last, losses, has_catalog: true }, true),
                None => return Ok(()),
            },
            Loss::Bodies(object) => {
                self.with_fallback(|| self.reach_of_bodies(object, point).boxed()).await?
            }
        };
        let mut listing = self.listing_mut();
        listing.reach.insert(loss, reach);
        listing.traced.extend(is_final.then_some(loss));
        Ok(())
    }

    /// The mailboxes that may have changed in lost segments. Unless their indexes can be read, these are the ones that
    /// differ between the points on either side. It is unknown until a later point can be read.
    async fn changed_in(&self, first: u64, last: u64, point: u64) -> Result<Option<Losses>, Error> {
        let mut losses = Losses::default();
        for number in first..=last {
            let Ok(name) = self.segment_name(number) else { break };
            let Some(source) = unless_damaged(self.source(name).await)? else { break };
            add_mailboxes(&mut losses, &source, number);
            if number == last {
                return Ok(Some(losses));
            }
        }
        let dags: Vec<u64> =
            self.listing().dags(last + 2..=point).filter_map(|name| name.kind.point()).collect();
        for number in [last + 1].into_iter().chain(dags).filter(|number| *number <= point) {
            let Some(after) = self.entries_at(number).await? else { continue };
            let Some(before) = self.entries_at(first - 1).await? else {
                return Ok(Some(Losses { of_all: last, ..Losses::default() }));
            };
            let state = |entry: &MailboxEntry| (entry.entered, entry.digest);
            let changed =
                after.values().filter(|it| before.get(&it.mailbox).map(state) != Some(state(it)));
            losses.add(changed.map(|entry| entry.mailbox.id), last);
            return Ok(Some(losses));
        }
        Ok(None)
    }

    async fn entries_at(
        &self,
        number: u64,
    ) -> Result<Option<BTreeMap<MailboxRef, MailboxEntry>>, Error> {
        Ok(unless_damaged(self.point(number).await)?.map(|point| point.mailboxes))
    }

    /// One segment refers to an object of bodies, and it affects that segment's mailboxes. The result is not final
    /// while that segment may still come.
    async fn reach_of_bodies(
        &self,
        object: ObjectName,
        point: u64,
    ) -> Result<(Reach, bool), Error> {
        let first = object.kind.point().unwrap_or(0);
        let links = {
            let listing = self.listing();
            // No rollup refers to an object that has only rows, and that has the number of its segment.
            let mut links = listing.cover(first + 1..=point, Overlap::Allowed);
            links.extend(listing.segment(first).map(Link::Object));
            links.into_iter().rev().collect()
        };
        let mut referrer = self.first_referrer(object, links).await?;
        let is_final = referrer.is_some();
        if let Some(Kind::Rollup { last, .. }) = referrer.as_ref().map(|source| source.name.kind) {
            let segments = self.listing().chain(first..=last).map(Link::Object).collect();
            referrer = self.first_referrer(object, segments).await?;
        }
        // A referrer that cannot be read is a loss of its own.
        let mut reach = Reach::default();
        if let Some(source) = referrer {
            reach.point = source.name.kind.point().unwrap_or(point);
            let mut catalog = source.index.catalog.iter();
            reach.has_catalog = catalog.any(|member| source.carrier(member.object) == Ok(object));
            add_mailboxes(&mut reach.losses, &source, reach.point);
        }
        Ok((reach, is_final))
    }

    async fn first_referrer(
        &self,
        object: ObjectName,
        links: Vec<Link>,
    ) -> Result<Option<Arc<Source>>, Error> {
        let (mut sources, mut skipped) = (self.sources(links), Vec::new());
        while let Some((link, source)) = sources.next().await {
            if let Some(source) = tolerate(link, source, &mut skipped)?
                && source.index.objects.iter().any(|carrier| carrier.0 == Some(object))
            {
                return Ok(Some(source));
            }
        }
        Ok(None)
    }
}

fn add_mailboxes(losses: &mut Losses, segment: &Source, number: u64) {
    losses.add(segment.sections.iter().map(|(mailbox, _)| mailbox.id), number);
}

/// The listing remembers damage, so a survey goes on.
fn unless_damaged<T>(result: Result<T, Error>) -> Result<Option<T>, Error> {
    match result {
        Err(error) if error.is_damage() => Ok(None),
        result => result.map(Some),
    }
}
