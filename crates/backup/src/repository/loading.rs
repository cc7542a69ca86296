//! Reads `config` and the listing from the target, and keeps them current.

use std::collections::BTreeSet;
use std::mem;
use std::sync::Arc;

use backup_target::{CONFIG, ErrorKind, Target};
use futures::stream::{self, StreamExt as _};
use jiff::tz::Offset;

use super::listing::{Link, Listing, Overlap};
use super::{Object, PointInfo, Repository, Shared};
use crate::config::CONFIG_BYTES;
use crate::{Config, Error, Key, Kind, ObjectName};

/// The versions of `config` that are tried.
const CONFIG_VERSIONS: usize = 8;
/// From this many segments on, their days are listed concurrently. One request lists 1,000.
const MANY_SEGMENTS: u64 = 20_000;
const LISTINGS: usize = 8;
/// A gap this close to the end may come from an upload during the listing.
const RECENT_SEGMENTS: u64 = 1_000;
/// The segments before the latest that each refresh lists again. A server that crashes loses its last writes.
const RELISTED_SEGMENTS: u64 = 30;

/// The oldest version of `config` that the key accepts.
pub(super) async fn read_config(target: &dyn Target, key: &Key) -> Result<Config, Error> {
    let location = target.location();
    let absent = |detail: &str| Error::NoRepository {
        location: location.to_owned(),
        detail: detail.trim_end_matches('.').to_owned(),
    };
    let mut versions = target.list(CONFIG, None).await.map_err(|error| match error.kind {
        ErrorKind::NoRepository => absent(&error.detail),
        _ => error.into(),
    })?;
    let listed = versions.clone();
    versions.retain(|version| version.name == CONFIG && !version.is_delete_marker);
    versions.truncate(CONFIG_VERSIONS);
    let mut first_error = None;
    for version in versions {
        let bytes = target.get(CONFIG, &version.id, Some(0..CONFIG_BYTES)).await?;
        match Config::decode(&bytes, key, location) {
            Ok(config) => {
                return Ok(config
                    .retested(key, &listed, target.can_lock())
                    .with_receipts(key, &listed));
            }
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.unwrap_or_else(|| absent("it has no object `config`")))
}

impl Repository {
    /// The lock on `config` ends like any other, so its loss must not make the retained points unreadable. The
    /// repository's id is then taken from the newest segment that can be read.
    pub(super) async fn open_without_config(
        shared: Arc<Shared>,
        key: Key,
        cause: Error,
    ) -> Result<Self, Error> {
        let unknown = Config { id: String::new(), ..Config::new(jiff::Timestamp::UNIX_EPOCH) };
        let reader = Self::of(shared.clone(), key.clone(), unknown.clone());
        match reader.list().await {
            Ok(listing) => *reader.listing_mut() = listing,
            Err(_) => return Err(cause),
        }
        let newest: Vec<_> = reader.listing().segments(0..=u64::MAX).rev().take(LISTINGS).collect();
        for name in newest {
            match reader.read_index(name).await {
                Ok(index) => {
                    let repository =
                        Self::of(shared, key, Config { id: index.repository, ..unknown });
                    repository.listing_mut().config_error = Some(cause);
                    return repository.settle_forks().await.map(|()| repository);
                }
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        Err(cause)
    }

    /// Lists all objects again, which reveals those that have disappeared, and empties the caches. An object that
    /// this handle uploads meanwhile may be absent from the listing until the next call.
    pub async fn reload(&self) -> Result<(), Error> {
        let listing = self.list().await?;
        let end = listing.segments(0..=u64::MAX).next_back().and_then(|it| it.kind.point());
        let end = end.unwrap_or(0);
        {
            let mut current = self.listing_mut();
            let earlier = mem::replace(&mut *current, listing);
            current.inherit(earlier);
        }
        self.clear_caches();
        let recent = end.saturating_sub(RECENT_SEGMENTS)..=end;
        let links = self.listing().cover(recent, Overlap::Forbidden);
        let gap = links.iter().find_map(|link| match link {
            Link::Gap { first, .. } => Some(*first),
            Link::Object(_) => None,
        });
        self.list_from(gap.unwrap_or(end).min(end)).await
    }

    /// Checks that `config` is still there and is the same, and lists the marks and the last segments, which reveals
    /// the loss of those. It takes four requests.
    pub async fn refresh(&self) -> Result<(), Error> {
        let (target, key) = (&self.shared.target, &self.sealer.key);
        let config = match read_config(&**target, key).await {
            Ok(config) if config.id == self.config.id => Ok(config),
            Ok(_) => Err("another repository has taken its place"),
            // The key has opened this repository, so it is not the key that is wrong.
            Err(Error::WrongKey { .. }) => {
                Err("its object `config` is corrupt, or another repository has taken its place")
            }
            Err(error) => return Err(error),
        };
        let config = config.map_err(|detail| Error::NoRepository {
            location: self.location().to_owned(),
            detail: detail.to_owned(),
        })?;
        self.list_marks().await?;
        self.expect_marks(config.last_receipt);
        let latest = self.latest().map_or(0, |latest| latest.number);
        self.list_from(latest.saturating_sub(RELISTED_SEGMENTS)).await
    }

    /// Lists the segments from this number on, and from earlier ones while all of those are lost. The successors of a
    /// segment have later times, and so later names, unless one has corrected a wrong clock.
    async fn list_from(&self, mut number: u64) -> Result<(), Error> {
        loop {
            let before = self.listing().chain(0..=number.saturating_sub(1)).next_back();
            // One that is uploaded during the request is not expected.
            let expected: Vec<ObjectName> = self.listing().segments(number..=u64::MAX).collect();
            let time = |name: ObjectName| PointInfo::of(name).map(|point| point.time);
            let corrected = expected.iter().filter(|name| time(**name) < before.and_then(time));
            let days = corrected.filter_map(|it| Some(it.to_string().rsplit_once('/')?.0.into()));
            let after = days.min().or(before.map(|name| name.to_string()));
            let segments = self.shared.target.list("segments/", after.as_deref()).await?;
            let stored = segments.iter().filter(|version| !version.is_delete_marker);
            let shown: BTreeSet<&str> = stored.map(|version| version.name.as_str()).collect();
            {
                let mut listing = self.listing_mut();
                listing.add(&self.sealer.key, &segments);
                for name in expected {
                    let text = name.to_string();
                    if !shown.contains(text.as_str()) && Some(text) > after {
                        listing.lose(name);
                    }
                }
            }
            match before.filter(|_| shown.is_empty()).and_then(|name| name.kind.point()) {
                Some(earlier) => number = earlier.saturating_sub(RECENT_SEGMENTS),
                None => return self.settle_forks().await,
            }
        }
    }

    /// Lists what refers to a segment before the segments, so that an upload in between does not look like a loss.
    async fn list(&self) -> Result<Listing, Error> {
        let mut listing = Listing::new(self.trust_until(), self.listing().original_times.clone());
        let families = ["dag/", "rollups/", "bases/", "marks/"];
        self.list_into(&mut listing, families.map(String::from).into()).await?;
        let mut prefixes = vec!["bodies/".to_owned()];
        let mut days = BTreeSet::new();
        if listing.last_mentioned >= MANY_SEGMENTS {
            let hourly = listing.dags(0..=u64::MAX).filter_map(|name| listing.object(name));
            days.extend(hourly.map(|it| Offset::UTC.to_datetime(it.received).date().to_string()));
        }
        partition(String::new(), &days, &mut prefixes);
        self.list_into(&mut listing, prefixes).await?;
        Ok(listing)
    }

    async fn list_into(&self, listing: &mut Listing, prefixes: Vec<String>) -> Result<(), Error> {
        let target = self.shared.target.clone();
        let list = move |prefix: String| {
            let target = target.clone();
            async move { target.list(&prefix, None).await }
        };
        let mut pages = stream::iter(prefixes).map(list).buffer_unordered(LISTINGS).boxed();
        while let Some(versions) = pages.next().await {
            listing.add(&self.sealer.key, &versions?);
        }
        Ok(())
    }

    /// Asks the target for one object, and adds it to the listing.
    pub(super) async fn look_up(&self, name: ObjectName) -> Result<Option<Object>, Error> {
        let text = name.to_string();
        let mut versions = self.shared.target.list(&text, None).await?;
        versions.retain(|version| version.name == text);
        let mut listing = self.listing_mut();
        listing.add(&self.sealer.key, &versions);
        Ok(listing.object(name).filter(|_| versions.iter().any(|it| !it.is_delete_marker)))
    }

    /// Chooses one segment for each number: the one that the next segment continues, or else the first to arrive.
    pub(super) async fn settle_forks(&self) -> Result<(), Error> {
        let forks: Vec<u64> = self.listing().forks.iter().rev().copied().collect();
        for number in forks {
            let next = self.listing().segment(number + 1);
            let continued = match next {
                None => None,
                Some(next) => match self.source(next).await {
                    Ok(source) => source.index.previous,
                    Err(error) if error.is_damage() => None,
                    Err(error) => return Err(error),
                },
            };
            let mut listing = self.listing_mut();
            let rivals: Vec<_> = listing.segments(number..=number).collect();
            let rank = |name: &ObjectName| {
                (Some(*name) != continued, listing.object(*name).map(|it| it.received), *name)
            };
            let chosen = rivals.iter().copied().min_by_key(rank);
            listing.abandoned.retain(
                |name| !matches!(name.kind, Kind::Segment { number: at, .. } if at == number),
            );
            listing.abandoned.extend(rivals.into_iter().filter(|name| Some(*name) != chosen));
        }
        Ok(())
    }
}

/// Adds prefixes that together match every date that starts with `start`, with one of its own for each of `days`.
fn partition(start: String, days: &BTreeSet<String>, prefixes: &mut Vec<String>) {
    if days.contains(&start) || !days.iter().any(|day| day.starts_with(&start)) {
        return prefixes.push(format!("segments/{start}"));
    }
    let next = if matches!(start.len(), 4 | 7) { "-" } else { "0123456789" };
    for character in next.chars() {
        partition(format!("{start}{character}"), days, prefixes);
    }
}
