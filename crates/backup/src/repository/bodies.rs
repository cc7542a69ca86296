//! Reads message bodies. Neighbours in an object are read with one request, and several requests run at once.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::mem;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::stream::{self, BoxStream, StreamExt as _};
use mailbox::keys::BodyDigest;

use super::Repository;
use super::fetch::{blocking, joined};
use super::listing::{Link, Overlap};
use super::walk::Piece;
use crate::{BodyLocation, Damage, Error, Kind, MailboxRef, ObjectName, archive};

/// Bodies are read in batches of about this size or number, and some batches ahead.
const BATCH_BYTES: u64 = 4 << 20;
const BATCH_BODIES: usize = 2_048;
const BATCHES_AHEAD: usize = 4;
/// The requests of one batch that run at the same time.
const REQUESTS: usize = 16;
/// Bodies share a request if no more than this lies between them, up to a length of the request.
const GAP_BYTES: u64 = 128 << 10;
const REQUEST_BYTES: u64 = 8 << 20;

/// A body that was asked for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Body {
    /// Its hash.
    pub hash: BodyDigest,
    /// Its whole content, which has that hash, or why this body cannot be read.
    pub content: Result<Bytes, Error>,
}

/// Where the bodies of a mailbox are, including those of the earlier states that the reader passed.
#[derive(Debug, Clone)]
pub struct SavedBodies {
    mailbox: MailboxRef,
    /// The objects that have bodies, and the position of each in that list.
    objects: Vec<ObjectName>,
    positions: HashMap<ObjectName, u32>,
    locations: BTreeSet<(BodyDigest, Place)>,
}

/// A [`BodyLocation`] in a quarter of its size, because a mailbox may have millions.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    object: u32,
    offset: u64,
    length: u32,
    size: u32,
}

impl SavedBodies {
    pub(super) fn new(mailbox: MailboxRef) -> Self {
        Self { mailbox, objects: Vec::new(), positions: HashMap::new(), locations: BTreeSet::new() }
    }

    pub(super) fn extend(
        &mut self,
        locations: impl IntoIterator<Item = (BodyDigest, BodyLocation)>,
    ) {
        for (hash, BodyLocation { object, offset, length, size }) in locations {
            let object = *self.positions.entry(object).or_insert_with(|| {
                self.objects.push(object);
                self.objects.len() as u32 - 1
            });
            self.locations.insert((hash, Place { object, offset, length, size }));
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.extend(other.locations.iter().map(|(hash, place)| (*hash, other.locate(*place))));
    }

    fn locate(&self, Place { object, offset, length, size }: Place) -> BodyLocation {
        BodyLocation { object: self.objects[object as usize], offset, length, size }
    }

    /// The newest location comes first, because older objects expire earlier.
    fn all(&self, hash: BodyDigest) -> impl Iterator<Item = BodyLocation> {
        let later = self.locations.range((hash, Place::default())..);
        let own = later.take_while(|(other, _)| *other == hash);
        let mut all: Vec<_> = own.map(|(_, place)| self.locate(*place)).collect();
        all.sort_unstable_by_key(|at| (Reverse(rank(at.object)), *at));
        all.into_iter()
    }

    /// Where a body is read from, if its location is known.
    pub fn location(&self, hash: &BodyDigest) -> Option<BodyLocation> {
        self.all(*hash).next()
    }

    /// These hashes, each once, in the order in which they are fastest to read.
    pub fn in_stored_order(&self, hashes: impl IntoIterator<Item = BodyDigest>) -> Vec<BodyDigest> {
        let sorted: BTreeSet<_> = hashes.into_iter().map(|it| (self.location(&it), it)).collect();
        sorted.into_iter().map(|(_, hash)| hash).collect()
    }
}

/// A base is newer than the segment of its point.
fn rank(object: ObjectName) -> Option<u64> {
    let is_base = matches!(object.kind, Kind::Base { .. });
    object.kind.point().map(|number| 2 * number + u64::from(is_base))
}

/// A hash, and the locations to try in turn.
type Wanted = (BodyDigest, Vec<BodyLocation>);
/// Bodies that are close together in one object, in their order there, each with its position in the batch.
type Run = Vec<(usize, BodyDigest, BodyLocation)>;

impl Repository {
    /// Reads bodies, and returns one item for each hash, in the same order. It holds about 16 MiB. A body in a damaged
    /// object is read from another if the repository has one, and a failure does not end the stream.
    pub fn bodies(
        &self,
        saved: &SavedBodies,
        hashes: impl IntoIterator<Item = BodyDigest>,
    ) -> BoxStream<'static, Body> {
        let (mut batches, mut batch, mut bytes) = (Vec::new(), Vec::<Wanted>::new(), 0);
        for hash in hashes {
            let locations: Vec<_> = saved.all(hash).collect();
            bytes += locations.first().map_or(0, |at| u64::from(at.size));
            batch.push((hash, locations));
            if bytes >= BATCH_BYTES || batch.len() == BATCH_BODIES {
                batches.push(mem::take(&mut batch));
                bytes = 0;
            }
        }
        batches.push(batch);
        let (repository, mailbox) = (self.clone(), saved.mailbox);
        // Tasks, so that reading continues while the caller uses the previous bodies.
        let read = move |batch| joined(tokio::spawn(repository.clone().read_batch(mailbox, batch)));
        stream::iter(batches).map(read).buffered(BATCHES_AHEAD).flat_map(stream::iter).boxed()
    }

    /// Looks for bodies in every retained segment of a mailbox, whatever its restore point. [`Self::bodies`] then
    /// also tries every base. Damaged objects are passed over.
    pub async fn search_bodies(
        &self,
        mailbox: MailboxRef,
        wanted: &BTreeSet<BodyDigest>,
    ) -> Result<SavedBodies, Error> {
        let last = self.latest().map_or(0, |point| point.number);
        let search = || {
            async move {
                let links = self.listing().cover(1..=last, Overlap::Allowed);
                let mut found = SavedBodies::new(mailbox);
                let mut note = |_, mut piece: Piece| {
                    piece.bodies.retain(|(hash, _)| wanted.contains(hash));
                    found.extend(piece.bodies);
                };
                self.walk(mailbox, links, &mut note).await?;
                Ok(found)
            }
            .boxed()
        };
        self.with_fallback(search).await
    }

    /// Reads one body.
    pub async fn body(&self, saved: &SavedBodies, hash: &BodyDigest) -> Result<Bytes, Error> {
        let body = self.bodies(saved, [*hash]).next().await;
        body.expect("there is an item for each hash").content
    }

    async fn read_batch(self, mailbox: MailboxRef, batch: Vec<Wanted>) -> Vec<Body> {
        let unknown =
            |(hash, _): &Wanted| Body { hash: *hash, content: Err(Error::UnknownBody(*hash)) };
        let mut bodies: Vec<Body> = batch.iter().map(unknown).collect();
        self.read_into(&mut bodies, |at| batch[at].1.first().copied()).await;
        for turn in 1..batch.iter().map(|(_, locations)| locations.len()).max().unwrap_or(0) {
            self.read_into(&mut bodies, |at| batch[at].1.get(turn).copied()).await;
        }
        let bases: Vec<_> = match bodies.iter().any(is_lost) {
            true => self.listing().bases(mailbox, 0..=u64::MAX).rev().collect(),
            false => Vec::new(),
        };
        for base in bases {
            let lost: BTreeSet<_> =
                bodies.iter().filter(|it| is_lost(it)).map(|it| it.hash).collect();
            if lost.is_empty() {
                break;
            }
            let mut spare = SavedBodies::new(mailbox);
            let mut note = |_, mut piece: Piece| {
                piece.bodies.retain(|(hash, _)| lost.contains(hash));
                spare.extend(piece.bodies);
            };
            // A damaged base leaves the first error in place. Of an unreachable one, it is unknown what it has.
            if let Err(error @ Error::Target(_)) =
                self.walk(mailbox, vec![Link::Object(base)], &mut note).await
            {
                let unknown =
                    bodies.iter_mut().filter(|it| matches!(it.content, Err(Error::UnknownBody(_))));
                unknown.for_each(|body| body.content = Err(error.clone()));
            }
            let untried =
                |at: usize| spare.location(&batch[at].0).filter(|it| !batch[at].1.contains(it));
            self.read_into(&mut bodies, untried).await;
        }
        bodies
    }

    /// Reads the bodies that are still lost from the locations that `locate` gives for their positions.
    async fn read_into(&self, bodies: &mut [Body], locate: impl Fn(usize) -> Option<BodyLocation>) {
        let lost = bodies.iter().enumerate().filter(|(_, body)| is_lost(body));
        let wanted: Run =
            lost.filter_map(|(at, body)| Some((at, body.hash, locate(at)?))).collect();
        let reads: Vec<_> = runs(wanted).into_iter().map(|run| self.read_run(run)).collect();
        let mut results = stream::iter(reads).buffer_unordered(REQUESTS).boxed();
        while let Some(run) = results.next().await {
            for (at, content) in run {
                let is_first = matches!(bodies[at].content, Err(Error::UnknownBody(_)));
                if is_first || !content.as_ref().is_err_and(Error::is_damage) {
                    bodies[at].content = content;
                }
            }
        }
    }

    /// One damaged chunk fails a whole request, so the halves of a run are tried until only its own bodies are lost.
    async fn read_run(&self, run: Run) -> Vec<(usize, Result<Bytes, Error>)> {
        let fail = |run: Run, error: Error| -> Vec<_> {
            run.into_iter().map(|(at, ..)| (at, Err(error.clone()))).collect()
        };
        let object = run[0].2.object;
        let opened = match self.opened(object).await {
            Ok(opened) => opened,
            Err(error) => return fail(run, error),
        };
        let (mut results, mut runs) = (Vec::new(), vec![run]);
        while let Some(mut run) = runs.pop() {
            let start = run[0].2.offset;
            let length = run.iter().map(|(.., at)| end(at)).max().unwrap_or(start) - start;
            match self.read_range(&opened, opened.layout.after_index(start, length)).await {
                Ok(bytes) => {
                    let expanded = blocking(move || expand(run, start, &bytes)).await;
                    let found = |damage| self.found(object, damage);
                    results.extend(expanded.into_iter().map(|(at, it)| (at, it.map_err(found))));
                }
                Err(error) if is_of_range(&error) && run.len() > 1 => {
                    runs.push(run.split_off(run.len() / 2));
                    runs.push(run);
                }
                Err(error) => results.extend(fail(run, error)),
            }
        }
        results
    }
}

/// Whether other ranges of the object may be intact. A target that refuses one range refuses all.
fn is_of_range(error: &Error) -> bool {
    match error {
        Error::Damaged { damage: Damage::Unreadable(cause), .. } => cause.kind.is_transient(),
        error => error.is_damage(),
    }
}

fn is_lost(body: &Body) -> bool {
    body.content.as_ref().is_err_and(Error::is_damage)
}

fn end(at: &BodyLocation) -> u64 {
    at.offset.saturating_add(at.length.into())
}

fn runs(mut wanted: Run) -> Vec<Run> {
    wanted.sort_unstable_by_key(|(.., at)| *at);
    let mut runs: Vec<Run> = Vec::new();
    for body in wanted {
        let joins = |run: &&mut Run| {
            let (first, last, next) = (&run[0].2, &run[run.len() - 1].2, &body.2);
            first.object == next.object
                && next.offset.saturating_sub(end(last)) <= GAP_BYTES
                && end(next) - first.offset <= REQUEST_BYTES
        };
        match runs.last_mut().filter(joins) {
            Some(run) => run.push(body),
            None => runs.push(vec![body]),
        }
    }
    runs
}

/// Decompresses and verifies the bodies of a run, which starts at this offset.
fn expand(run: Run, start: u64, bytes: &[u8]) -> Vec<(usize, Result<Bytes, Damage>)> {
    let expand = |hash: BodyDigest, at: BodyLocation| {
        let stored = bytes.get((at.offset - start) as usize..(end(&at) - start) as usize);
        let body = archive::expand(stored.ok_or(Damage::Truncated)?, at.size.into())?;
        if blake3::hash(&body) == hash { Ok(body) } else { Err(Damage::Forged) }
    };
    run.into_iter().map(|(position, hash, at)| (position, expand(hash, at))).collect()
}
