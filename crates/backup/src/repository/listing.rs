//! What is known from the names of the objects, and which objects a reader chooses. No IO.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use backup_rules::Losses;
use backup_target::{Version, VersionId};
use dag_types::MailboxId;
use jiff::Timestamp;

use super::Object;
use super::copy::OriginalTimes;
use crate::{Damage, Error, HEAD, Key, Kind, MailboxRef, MarkKind, ObjectName};

/// The names without a valid MAC that are remembered.
const UNSIGNED_NAMES: usize = 1_000;
/// A base that arrives later than this after a segment is not recorded by the next one, but by the one after it.
const RECORDED_DELAY: Duration = Duration::from_secs(3_600);

#[derive(Debug)]
struct Stored {
    version: Box<str>,
    size: u64,
    received: Timestamp,
    /// A survey has read its index, or this handle has written it.
    is_surveyed: bool,
}

/// A part of the way from one point back to an earlier one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Link {
    /// A segment, or the head of a rollup, a base or a `dag/` object.
    Object(ObjectName),
    Gap {
        first: u64,
        last: u64,
    },
}

/// Something that mailboxes share, and that is missing or bad.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Loss {
    Segments { first: u64, last: u64 },
    Bodies(ObjectName),
}

/// What a loss affects.
#[derive(Debug, Default)]
pub(super) struct Reach {
    /// The last point that needs it, or 0 if none does.
    pub point: u64,
    pub losses: Losses,
    /// It has changes of the directory or of the list of mailboxes.
    pub has_catalog: bool,
}

/// Whether a rollup that starts before the wanted range may stand in for segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Overlap {
    /// A rollup has the last value of each row, so it is right for any state within its range.
    Allowed,
    Forbidden,
}

#[derive(Debug, Default)]
pub(super) struct Listing {
    pub trust_until: Option<Timestamp>,
    /// In a copy, they count instead of the times at which the target received the objects.
    pub original_times: OriginalTimes,
    /// The trusted objects, and all restore marks.
    objects: BTreeMap<ObjectName, Stored>,
    pub untrusted: BTreeSet<ObjectName>,
    pub unsigned: BTreeSet<String>,
    /// Objects with a delete marker, or with a later version of another size.
    pub covered: BTreeSet<ObjectName>,
    /// The numbers that several segments have, and those of these segments that are not part of the chain.
    pub forks: BTreeSet<u64>,
    pub abandoned: BTreeSet<ObjectName>,
    /// The last point that an object other than a segment refers to.
    pub last_mentioned: u64,
    pub last_mark: u64,
    pub written_off_marks: u64,
    pub keep: Option<Duration>,
    /// The holds that have not ended, as far as the caller has read them.
    pub holds: Vec<crate::Hold>,
    /// The last point of every hold, also of those that have ended.
    pub hold_ends: Vec<u64>,
    pub expiry: crate::ExpiryBounds,
    pub erased: BTreeSet<MailboxId>,
    /// What reading has found.
    pub damage: BTreeMap<ObjectName, Damage>,
    /// The heads that cannot be used, and why.
    pub avoided: BTreeMap<ObjectName, Error>,
    /// The objects that the next survey asks for: an index refers to them, or they have vanished or changed.
    pub doubtful: BTreeSet<ObjectName>,
    /// What surveys have found of each loss, and the losses that need no other look until the next full listing.
    pub reach: BTreeMap<Loss, Reach>,
    pub traced: BTreeSet<Loss>,
    /// See [`crate::Findings`].
    pub failed: Losses,
    pub verified: Option<Timestamp>,
    /// The mailboxes that lack the content of a message at the latest point, and whether any other may too.
    pub incomplete: (BTreeSet<MailboxRef>, bool),
    /// The surveyed bases with gaps, each with the first point that counts them.
    pub gaps_counted_from: BTreeMap<ObjectName, u64>,
    /// Why `config` was not used.
    pub config_error: Option<Error>,
}

impl Listing {
    pub fn new(trust_until: Option<Timestamp>, original_times: OriginalTimes) -> Self {
        Self { trust_until, original_times, ..Self::default() }
    }

    /// Adds what the target listed: all versions of some names, ordered by name and then by age.
    pub fn add(&mut self, key: &Key, versions: &[Version]) {
        for versions in versions.chunk_by(|one, other| one.name == other.name) {
            let text = &versions[0].name;
            let Some(name) = text.parse().ok().filter(|it: &ObjectName| it.is_signed(key)) else {
                if self.unsigned.len() < UNSIGNED_NAMES {
                    self.unsigned.insert(text.clone());
                }
                continue;
            };
            let Some(oldest) = versions.iter().find(|it| !it.is_delete_marker) else { continue };
            if versions.iter().any(|it| it.is_delete_marker || it.size != oldest.size) {
                self.covered.insert(name);
            }
            self.insert(name, oldest);
        }
    }

    fn insert(&mut self, name: ObjectName, version: &Version) {
        if let Kind::Mark { number, .. } = name.kind {
            self.last_mark = self.last_mark.max(number);
        }
        let received = self.original_times.get(name).unwrap_or(version.received);
        if self.trust_until.is_some_and(|limit| received > limit) {
            self.untrusted.insert(name);
            if !matches!(name.kind, Kind::Mark { kind: MarkKind::Restore, .. }) {
                return;
            }
        }
        let (version, size) = (version.id.0.as_str().into(), version.size);
        let stored = Stored { version, size, received, is_surveyed: false };
        if let Some(earlier) = self.objects.insert(name, stored) {
            self.carry_over(name, &earlier);
        }
        match name.kind {
            Kind::Segment { number, .. } if self.segments(number..=number).count() > 1 => {
                self.forks.insert(number);
            }
            Kind::Rollup { last: number, .. }
            | Kind::Base { number, .. }
            | Kind::Dag { number, .. } => {
                self.last_mentioned = self.last_mentioned.max(number);
            }
            Kind::Mark { kind: MarkKind::Erasure(mailbox), .. } => {
                self.erased.insert(mailbox);
            }
            _ => {}
        }
    }

    pub fn remove(&mut self, name: ObjectName) {
        self.objects.remove(&name);
        self.covered.remove(&name);
        self.abandoned.remove(&name);
        self.damage.remove(&name);
        self.avoided.remove(&name);
        self.doubtful.remove(&name);
        if let Kind::Segment { number, .. } = name.kind
            && self.segments(number..=number).next().is_none()
        {
            self.forks.remove(&number);
        }
    }

    /// Notes that a listing no longer shows an object.
    pub fn lose(&mut self, name: ObjectName) {
        if self.objects.contains_key(&name) {
            self.remove(name);
            self.doubtful.insert(name);
        }
    }

    /// Notes that this handle has stored an object.
    pub fn note_upload(&mut self, name: ObjectName) {
        self.doubtful.remove(&name);
        if self.damage.get(&name) == Some(&Damage::Missing) {
            self.acquit(name);
        }
        // A rollup refers to objects that no survey may have seen.
        if !matches!(name.kind, Kind::Rollup { part: HEAD, .. }) {
            self.mark_surveyed(name);
        }
    }

    /// Notes that an object is intact.
    pub fn acquit(&mut self, name: ObjectName) {
        if self.damage.remove(&name).is_some() {
            self.avoided.retain(|_, cause| cause.object() != Some(name));
            self.objects.entry(name).and_modify(|stored| stored.is_surveyed = false);
            self.traced.clear();
        }
    }

    pub fn is_surveyed(&self, name: &ObjectName) -> bool {
        self.objects.get(name).is_some_and(|stored| stored.is_surveyed)
    }

    pub fn mark_surveyed(&mut self, name: ObjectName) {
        self.objects.entry(name).and_modify(|stored| stored.is_surveyed = true);
    }

    /// Forgets the reach of all other losses.
    pub fn retain_reach(&mut self, losses: &[Loss]) {
        let losses: BTreeSet<&Loss> = losses.iter().collect();
        self.reach.retain(|loss, _| losses.contains(loss));
        self.traced.retain(|loss| losses.contains(loss));
    }

    /// No damage is known in any part of a base, a rollup or a `dag/` object.
    pub fn is_sound(&self, head: ObjectName) -> bool {
        self.is_usable(&head) && self.damage_of(head).is_none()
    }

    fn damage_of(&self, head: ObjectName) -> Option<Error> {
        let parts = ObjectName::first(head.kind)..=ObjectName::last(head.kind.ahead(u32::MAX));
        self.damage.range(parts).next().map(|(part, damage)| damage.clone().of(*part))
    }

    /// A reader that meets their damage uses smaller rollups or segments instead.
    pub fn avoid_unsound_rollups(&mut self) {
        let heads = self.rollups(0..=u64::MAX).map(|(_, head)| head);
        let unsound: Vec<_> =
            heads.filter_map(|head| Some((head, self.damage_of(head)?))).collect();
        self.avoided.extend(unsound);
    }

    /// An object that was listed before stays surveyed, unless it has vanished or changed its length.
    fn carry_over(&mut self, name: ObjectName, earlier: &Stored) {
        match self.objects.get_mut(&name).filter(|stored| stored.size == earlier.size) {
            Some(stored) => stored.is_surveyed = earlier.is_surveyed,
            None => self.doubtful.extend([name]),
        }
    }

    /// Takes over what reading has found, as far as it still applies. The segments after the last one stay, because
    /// they may have been uploaded during the listing; the caller lists them again.
    pub fn inherit(&mut self, earlier: Self) {
        let last = self.segments(0..=u64::MAX).next_back();
        self.doubtful = earlier.doubtful;
        self.last_mark = self.last_mark.max(earlier.last_mark);
        (self.written_off_marks, self.keep) = (earlier.written_off_marks, earlier.keep);
        (self.holds, self.hold_ends, self.expiry) =
            (earlier.holds, earlier.hold_ends, earlier.expiry);
        for (name, stored) in earlier.objects {
            match matches!(name.kind, Kind::Segment { .. }) && Some(name) > last {
                true => self.objects.extend([(name, stored)]),
                false => self.carry_over(name, &stored),
            }
        }
        (self.reach, self.failed, self.verified) =
            (earlier.reach, earlier.failed, earlier.verified);
        (self.incomplete, self.gaps_counted_from) = (earlier.incomplete, earlier.gaps_counted_from);
        self.gaps_counted_from.retain(|head, _| self.objects.contains_key(head));
        // A missing object has returned if it is listed, and a damaged one has gone if it is not.
        let mut damage = earlier.damage;
        damage.retain(|name, damage| {
            let applies = self.objects.contains_key(name) != (*damage == Damage::Missing);
            self.doubtful.extend((!applies).then_some(*name));
            applies
        });
        self.avoided = earlier.avoided;
        self.avoided.retain(|head, cause| {
            self.objects.contains_key(head)
                && cause.object().is_some_and(|it| damage.contains_key(&it))
        });
        self.damage = damage;
        self.config_error = earlier.config_error;
    }

    pub fn object(&self, name: ObjectName) -> Option<Object> {
        let Stored { version, size, received, .. } = self.objects.get(&name)?;
        Some(Object {
            name,
            version: VersionId(version.to_string()),
            size: *size,
            received: *received,
        })
    }

    pub fn names(&self) -> impl DoubleEndedIterator<Item = ObjectName> {
        self.objects.keys().copied()
    }

    pub fn totals(&self) -> (u64, u64) {
        (self.objects.len() as u64, self.objects.values().map(|it| it.size).sum())
    }

    pub fn is_usable(&self, head: &ObjectName) -> bool {
        !self.avoided.contains_key(head)
    }

    fn between(&self, low: Kind, high: Kind) -> impl DoubleEndedIterator<Item = ObjectName> {
        let range = (low <= high).then(|| ObjectName::first(low)..=ObjectName::last(high));
        range.into_iter().flat_map(|range| self.objects.range(range)).map(|(name, _)| *name)
    }

    /// All segments with these numbers, including abandoned ones.
    pub fn segments(
        &self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = ObjectName> {
        let low = Kind::Segment { number: *numbers.start(), time_ms: 0 };
        self.between(low, Kind::Segment { number: *numbers.end(), time_ms: u64::MAX })
    }

    /// The segments of the chain.
    pub fn chain(
        &self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = ObjectName> {
        self.segments(numbers).filter(|name| !self.abandoned.contains(name))
    }

    pub fn segment(&self, number: u64) -> Option<ObjectName> {
        self.chain(number..=number).next()
    }

    /// The heads of a mailbox's bases.
    pub fn bases(
        &self,
        mailbox: MailboxRef,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = ObjectName> {
        let head = |number| Kind::Base { mailbox, number, part: HEAD };
        self.between(head(*numbers.start()), head(*numbers.end()))
            .filter(|name| matches!(name.kind, Kind::Base { part: HEAD, .. }))
    }

    /// The heads of the bases that the segment after this one has to record. One that arrived while this one was
    /// written is among them, and one that a wrong clock has dated is not.
    pub fn bases_around(&self, segment: ObjectName) -> Option<Vec<ObjectName>> {
        let own = self.objects.get(&segment)?.received;
        let before = self.chain(0..=segment.kind.point()?.saturating_sub(1)).next_back();
        let from = before.map_or(own, |name| self.objects[&name].received);
        let times = from..=own.checked_add(RECORDED_DELAY).ok()?;
        let is_new = |(name, stored): &(&ObjectName, &Stored)| {
            matches!(name.kind, Kind::Base { part: HEAD, .. }) && times.contains(&stored.received)
        };
        Some(self.objects.iter().filter(is_new).map(|(name, _)| *name).collect())
    }

    /// Whether a recorded base is not listed, and neither an earlier one nor the one that expiry kept replaces it.
    pub fn lacks_base(&self, head: &ObjectName) -> bool {
        let Kind::Base { mailbox, number, .. } = head.kind else { return false };
        self.bases(mailbox, 0..=number.max(self.expiry.point)).next().is_none()
    }

    /// The number of a mailbox's last base that is known to be missing.
    pub fn missing_base(&self, mailbox: MailboxRef, numbers: RangeInclusive<u64>) -> Option<u64> {
        let head = |number| Kind::Base { mailbox, number, part: HEAD };
        let names =
            ObjectName::first(head(*numbers.start()))..=ObjectName::last(head(*numbers.end()));
        self.damage.range(names).next_back()?.0.kind.point()
    }

    /// The heads of `dag/` objects.
    pub fn dags(
        &self,
        numbers: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = ObjectName> {
        let head = |number| Kind::Dag { number, part: HEAD };
        self.between(head(*numbers.start()), head(*numbers.end()))
            .filter(|name| matches!(name.kind, Kind::Dag { part: HEAD, .. }))
    }

    /// The heads of the rollups that end at these numbers, each with its first number. The longer ones come first.
    pub fn rollups(
        &self,
        ends: RangeInclusive<u64>,
    ) -> impl DoubleEndedIterator<Item = (u64, ObjectName)> {
        let low = Kind::Rollup { last: *ends.start(), first: 0, part: HEAD };
        let high = Kind::Rollup { last: *ends.end(), first: u64::MAX, part: HEAD };
        self.between(low, high).filter_map(|name| match name.kind {
            Kind::Rollup { first, part: HEAD, .. } => Some((first, name)),
            _ => None,
        })
    }

    pub fn is_written_off(&self, name: &ObjectName) -> bool {
        matches!(name.kind, Kind::Mark { number, .. } if number <= self.written_off_marks)
    }

    pub fn marks(&self) -> impl DoubleEndedIterator<Item = ObjectName> {
        let mark = |number| Kind::Mark { number, kind: MarkKind::Restore };
        self.between(mark(0), mark(u64::MAX))
    }

    /// The fewest objects that have the changes of these points, newest first.
    pub fn cover(&self, numbers: RangeInclusive<u64>, overlap: Overlap) -> Vec<Link> {
        let (from, mut at) = ((*numbers.start()).max(1), *numbers.end());
        let mut links = Vec::new();
        while at >= from {
            let (first, link) = match self.step_back(from, at, overlap) {
                Some((first, name)) => (first, Link::Object(name)),
                None => {
                    let segment = self.chain(from..=at - 1).next_back();
                    let rollup = self.rollups(from..=at - 1).next_back().map(|(_, name)| name);
                    let known = segment.into_iter().chain(rollup).filter_map(|it| it.kind.point());
                    let first = known.max().map_or(from, |number| number + 1);
                    (first, Link::Gap { first, last: at })
                }
            };
            links.push(link);
            at = first.saturating_sub(1);
        }
        links
    }

    /// The best object that ends at the point `at`, and the first point that it covers.
    fn step_back(&self, from: u64, at: u64, overlap: Overlap) -> Option<(u64, ObjectName)> {
        let rollups = self.rollups(at..=at).filter(|(_, name)| self.is_usable(name));
        let allowed = rollups.filter(|(first, _)| overlap == Overlap::Allowed || *first >= from);
        let candidates = allowed.chain(self.segment(at).map(|name| (at, name)));
        // The one that reaches furthest, and of those that reach `from`, the shortest.
        candidates.min_by_key(|(first, _)| ((*first).max(from), at - first))
    }
}
