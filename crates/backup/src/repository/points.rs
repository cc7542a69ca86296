//! Restore points: which there are, which one a time means, and what one contains.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dag_types::MailboxId;
use directory::MailboxRecord;
use futures::{FutureExt as _, StreamExt as _};
use jiff::Timestamp;
use mailbox::backup::Counters;

use super::Repository;
use super::listing::{Link, Listing, Overlap};
use super::walk::tolerate;
use crate::text::timestamp;
use crate::wire::{self, Catalog};
use crate::{Damage, Error, Kind, MailboxEntry, MailboxRef, ObjectName, PointHeader};

/// The table of the directory that has a [`MailboxRecord`] for each mailbox.
const DIRECTORY_MAILBOXES: u8 = 0x11;

/// A restore point, as its segment's name describes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PointInfo {
    /// Points are numbered from 1, without gaps.
    pub number: u64,
    /// See [`PointHeader::time`].
    pub time: Timestamp,
    /// Its segment.
    pub segment: ObjectName,
}

impl PointInfo {
    /// The point of a segment; `None` for any other object.
    pub fn of(segment: ObjectName) -> Option<Self> {
        let Kind::Segment { number, time_ms } = segment.kind else { return None };
        Some(Self { number, time: timestamp(time_ms), segment })
    }
}

/// The state of the DAG at a restore point, without the mailboxes' rows and bodies.
#[derive(Debug, Clone, PartialEq)]
pub struct Point {
    /// Its number.
    pub number: u64,
    /// Its segment.
    pub segment: ObjectName,
    /// Its time, the DAG and the databases.
    pub header: PointHeader,
    /// Every saved mailbox, including deleted, holding and erased ones, and those that the directory does not list.
    pub mailboxes: BTreeMap<MailboxRef, MailboxEntry>,
    /// The directory's records, including reserved and deleted ones.
    pub directory: BTreeMap<MailboxId, MailboxRecord>,
    /// The directory as it was saved.
    pub directory_rows: BTreeMap<Bytes, Bytes>,
    /// By address in lower case.
    addresses: BTreeMap<String, MailboxId>,
    /// The earliest point whose objects were needed to read this one.
    pub(super) start: u64,
}

impl Point {
    /// See [`PointHeader::time`].
    pub fn time(&self) -> Timestamp {
        self.header.time
    }

    /// Rejects a point that is newer than this program, because a restore or an export would drop what it does not know.
    pub fn understood(self) -> Result<Self, Error> {
        match self.header.dag_version {
            version if version > dag_types::ReadableVersions::OURS.newest.0 => {
                Err(Error::NewerPoint(version))
            }
            _ => Ok(self),
        }
    }

    /// The entry of a mailbox.
    pub fn entry(&self, mailbox: impl Into<MailboxRef>) -> Result<&MailboxEntry, Error> {
        let mailbox = mailbox.into();
        self.mailboxes.get(&mailbox).ok_or(Error::UnknownMailbox { mailbox, point: self.number })
    }

    /// The directory's record for an address or an alias, in any case. A live mailbox comes before a deleted one.
    pub fn find(&self, address: &str) -> Option<&MailboxRecord> {
        self.directory.get(self.addresses.get(&address.to_ascii_lowercase())?)
    }

    /// The mailbox has every change that was acknowledged before this time. `None` if that is unknown.
    pub fn complete_until(&self, entry: &MailboxEntry) -> Option<Timestamp> {
        entry.complete_until.or_else(|| self.header.database(entry.database)?.complete_until)
    }

    /// The oldest such time of the directory, the databases and the mailboxes. `None` if one of them is unknown.
    pub fn all_complete_until(&self) -> Option<Timestamp> {
        let databases = self.header.databases.iter().map(|database| database.complete_until);
        let mailboxes = self.mailboxes.values().map(|entry| self.complete_until(entry));
        databases.chain(mailboxes).fold(Some(self.header.directory_complete_until), Ord::min)
    }
}

/// The highest counters that any segment records.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Highest {
    /// By mailbox. One that has not changed since the oldest segment is absent: its own rows have its highest values.
    pub counters: BTreeMap<MailboxRef, Counters>,
    /// The segments that are missing or damaged, and so were not counted.
    pub unreadable: Vec<Error>,
}

impl Highest {
    /// The highest counters of a mailbox.
    pub fn of(&self, mailbox: impl Into<MailboxRef>) -> Counters {
        self.counters.get(&mailbox.into()).cloned().unwrap_or_default()
    }
}

impl Listing {
    /// Calls a gap expired if it is older than `keep` and is not held. Any other error stays as it is.
    pub(super) fn explain(&self, error: Error) -> Error {
        match error {
            Error::Gap { first, last } if self.is_old(last) && !self.is_held(first, last) => {
                Error::Expired { first, last }
            }
            error => error,
        }
    }

    fn is_old(&self, number: u64) -> bool {
        let times = || self.chain(number..=u64::MAX).filter_map(PointInfo::of).map(|it| it.time);
        let end =
            times().next().zip(self.keep).and_then(|(next, keep)| next.checked_add(keep).ok());
        number < self.expiry.point || (end.is_some() && end <= times().next_back())
    }
}

impl Repository {
    /// Sets how long points are retained, so that errors do not call the expired ones missing.
    pub fn set_keep(&self, keep: Duration) {
        self.listing_mut().keep = Some(keep);
    }

    /// Whether this point, or the next listed one, is older than `keep`, or was before `keep` was raised.
    pub fn is_old(&self, number: u64) -> bool {
        self.listing().is_old(number)
    }

    /// Every point whose segment is listed, oldest first. Those older than `keep` may no longer be restorable.
    pub fn points(&self) -> Vec<PointInfo> {
        self.listing().chain(0..=u64::MAX).filter_map(PointInfo::of).collect()
    }

    /// The newest point whose segment is listed. Unlike [`Self::resolve`], it ignores that later ones are lost.
    pub fn latest(&self) -> Option<PointInfo> {
        self.listing().chain(0..=u64::MAX).next_back().and_then(PointInfo::of)
    }

    /// The oldest point whose directory is still there. A mailbox may have no base that old.
    pub fn oldest(&self) -> Option<PointInfo> {
        let listing = self.listing();
        let starts = listing.dags(0..=u64::MAX).filter_map(|name| name.kind.point());
        [1].into_iter().chain(starts).find_map(|it| listing.segment(it)).and_then(PointInfo::of)
    }

    /// The oldest point that expiry has left whole, if it has deleted anything. A longer `keep` brings back no earlier one.
    pub fn oldest_whole(&self) -> Option<PointInfo> {
        let number = self.listing().expiry.point;
        self.point_info(number)
    }

    /// The point with this number, if its segment is listed.
    pub fn point_info(&self, number: u64) -> Option<PointInfo> {
        self.listing().segment(number).and_then(PointInfo::of)
    }

    /// The last point at or before a time, or the latest. It fails if the right point may be one that is lost, or one
    /// that a wrong clock has dated. The exact time of a point always selects it.
    pub fn resolve(&self, at: Option<Timestamp>) -> Result<PointInfo, Error> {
        // In a directory, a clock that was behind makes later objects look trusted.
        let limit = self.trust_until().filter(|_| !self.target().can_lock());
        let at = at.into_iter().chain(limit).min();
        let oldest = self.oldest().map(|point| point.time);
        let listing = self.listing();
        let points = |first: u64| listing.chain(first..=u64::MAX).filter_map(PointInfo::of);
        if let Some(exact) = at.and_then(|at| points(0).rfind(|point| point.time == at)) {
            return Ok(exact);
        }
        let point = points(0).rfind(|point| at.is_none_or(|at| point.time <= at));
        let point = point.ok_or(Error::NoPoint { at, oldest })?;
        let first = point.number + 1;
        let mut later = points(first);
        if let Some(next) = later.next()
            && let Some(corrected) = later.find(|it| it.time < next.time)
        {
            return Err(Error::Misdated { earlier: point.time, later: corrected.time });
        }
        let next = listing.chain(first..=u64::MAX).next().and_then(|name| name.kind.point());
        let last = next.map_or(listing.last_mentioned, |next| next - 1);
        if first <= last {
            let cause = Box::new(listing.explain(Error::Gap { first, last }));
            return Err(Error::PointLost { cause, earlier: Some(point.time) });
        }
        Ok(point)
    }

    /// Reads the point that [`Self::resolve`] selects.
    pub async fn point_at(&self, at: Option<Timestamp>) -> Result<Point, Error> {
        self.point(self.resolve(at)?.number).await
    }

    /// Reads only the header of a point.
    pub async fn header(&self, number: u64) -> Result<PointHeader, Error> {
        let name = self.segment_name(number)?;
        let header = self.linked(Link::Object(name)).await?.index.point.clone();
        header.ok_or_else(|| self.found(name, Damage::corrupt("it describes no restore point")))
    }

    pub(super) fn segment_name(&self, number: u64) -> Result<ObjectName, Error> {
        self.listing().segment(number).ok_or(Error::Gap { first: number, last: number })
    }

    /// Reads a point: the last `dag/` object at or before it, and the changes since.
    pub async fn point(&self, number: u64) -> Result<Point, Error> {
        self.with_fallback(|| self.read_point(number).boxed()).await.map_err(|cause| {
            let lost = match &cause {
                Error::Gap { first, .. } => Some(*first),
                _ if cause.is_damage() => cause.object().and_then(|name| name.kind.point()),
                _ => return cause,
            };
            let before = lost.unwrap_or(number).saturating_sub(1);
            let earlier = self.listing().chain(0..=before).next_back().and_then(PointInfo::of);
            Error::PointLost { cause: Box::new(cause), earlier: earlier.map(|point| point.time) }
        })
    }

    async fn read_point(&self, number: u64) -> Result<Point, Error> {
        let (segment, header) = (self.segment_name(number)?, self.header(number).await?);
        let links = {
            let listing = self.listing();
            let dag = listing.dags(0..=number).rfind(|name| listing.is_usable(name));
            let after = dag.and_then(|name| name.kind.point()).unwrap_or(0);
            let mut links = listing.cover(after + 1..=number, Overlap::Forbidden);
            links.extend(dag.map(Link::Object));
            links
        };
        let (mut catalog, mut start) = (Catalog::default(), number);
        let mut catalogs = self.catalogs(links);
        while !catalog.is_fresh
            && let Some((link, earlier)) = catalogs.next().await
        {
            catalog.prepend(Catalog { highest: BTreeMap::new(), ..earlier? });
            if let Link::Object(name) = link {
                start = match name.kind {
                    Kind::Rollup { first, .. } => first,
                    kind => kind.point().unwrap_or(start),
                };
            }
        }
        let mailboxes = catalog.entries.into_iter().filter_map(|(key, it)| Some((key, it?)));
        let rows = catalog.directory.into_iter().filter_map(|(key, it)| Some((key, it?)));
        let (mailboxes, directory_rows) = (mailboxes.collect(), rows.collect());
        let directory = decode_directory(&directory_rows).map_err(|it| self.found(segment, it))?;
        let addresses = by_address(&directory);
        Ok(Point {
            number,
            segment,
            header,
            mailboxes,
            directory,
            directory_rows,
            addresses,
            start,
        })
    }

    /// The encoded `DescribeDagResponse` of a point: the definition, settings, grants and audit log. It comes from the
    /// last `dag/` object of the same DAG, so it may be `dag_interval` older than the point, or else from the next.
    /// `None` if the agent has not written one.
    pub async fn description(&self, point: &Point) -> Result<Option<Bytes>, Error> {
        self.with_fallback(|| self.read_description(point).boxed()).await
    }

    async fn read_description(&self, point: &Point) -> Result<Option<Bytes>, Error> {
        let (candidates, damaged) = {
            let listing = self.listing();
            let before = listing.dags(0..=point.number).rfind(|it| listing.is_usable(it));
            let after = listing.dags(point.number + 1..=u64::MAX).find(|it| listing.is_usable(it));
            let last = listing.dags(0..=point.number).next_back();
            ([before, after], last.and_then(|name| listing.avoided.get(&name).cloned()))
        };
        for name in candidates.into_iter().flatten() {
            let source = self.linked(Link::Object(name)).await?;
            // Only its segment says which DAG it describes. If that is lost, an earlier object is taken to fit.
            let number = name.kind.point().unwrap_or(0);
            let fits = match self.header(number).await {
                Ok(header) => header.dag == point.header.dag,
                Err(error) if error.is_damage() => number <= point.number,
                Err(error) => return Err(error),
            };
            if let Some(member) = source.index.description.as_ref().filter(|_| fits) {
                return self.blame(name, self.member(&source, member).await).map(Some);
            }
        }
        damaged.map_or(Ok(None), Err)
    }

    /// Reads the highest counters of all mailboxes in one pass over the repository.
    pub async fn highest_counters(&self) -> Result<Highest, Error> {
        self.with_fallback(|| self.read_highest().boxed()).await
    }

    async fn read_highest(&self) -> Result<Highest, Error> {
        let links = {
            let listing = self.listing();
            let mut numbers = listing.chain(0..=u64::MAX).filter_map(|name| name.kind.point());
            let first = numbers.next().unwrap_or(1);
            let last = numbers.next_back().unwrap_or(first).max(listing.last_mentioned);
            listing.cover(first..=last, Overlap::Allowed)
        };
        let (mut all, mut unreadable) =
            (Catalog { is_fresh: true, ..Catalog::default() }, Vec::new());
        let mut catalogs = self.catalogs(links);
        while let Some((link, catalog)) = catalogs.next().await {
            all.prepend(tolerate(link, catalog, &mut unreadable)?.unwrap_or_default());
        }
        Ok(Highest { counters: all.highest, unreadable })
    }
}

fn decode_directory(
    rows: &BTreeMap<Bytes, Bytes>,
) -> Result<BTreeMap<MailboxId, MailboxRecord>, Damage> {
    let records = rows.iter().filter(|(key, _)| key.first() == Some(&DIRECTORY_MAILBOXES));
    let decode =
        |value: &Bytes| wire::decode::<MailboxRecord>(value.clone()).map(|it| (it.id(), it));
    records.map(|(_, value)| decode(value)).collect()
}

fn by_address(directory: &BTreeMap<MailboxId, MailboxRecord>) -> BTreeMap<String, MailboxId> {
    let mut records: Vec<&MailboxRecord> = directory.values().collect();
    records.sort_by_key(|record| (record.is_live(), record.confirmed, record.deleted_until_ms));
    let mut addresses = BTreeMap::new();
    for record in records {
        addresses.extend(record.texts().map(|text| (text.to_ascii_lowercase(), record.id())));
    }
    addresses
}
