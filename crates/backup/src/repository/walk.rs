//! Goes back through segments, rollups and bases, and around those that are damaged.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, StreamExt as _};
use mailbox::backup::owner_of;
use mailbox::keys::BodyDigest;

use super::Repository;
use super::fetch::Source;
use super::listing::Link;
use crate::wire::{self, Catalog};
use crate::{BodyLocation, Damage, Error, Kind, MailboxRef, ObjectName};

/// The indexes, and the blocks or catalogs, that one walk reads ahead.
const INDEXES_AHEAD: usize = 32;
pub(super) const MEMBERS_AHEAD: usize = 8;

/// What one block has of one mailbox, in the order in which it was written.
#[derive(Debug, Default)]
pub(super) struct Piece {
    pub rows: Vec<wire::Row>,
    pub bodies: Vec<(BodyDigest, BodyLocation)>,
    pub steps: Vec<wire::Step>,
}

impl Repository {
    /// Repeats a read until it no longer fails on a rollup, a base or a `dag/` object that it can do without.
    pub(super) async fn with_fallback<'a, T>(
        &self,
        mut read: impl FnMut() -> BoxFuture<'a, Result<T, Error>>,
    ) -> Result<T, Error> {
        loop {
            let avoided = self.avoided();
            match read().await {
                Err(error) if self.may_fall_back(&error, avoided) => {}
                result => return result,
            }
        }
    }

    /// How many heads have been found unusable.
    pub(super) fn avoided(&self) -> usize {
        self.listing().avoided.len()
    }

    pub(super) fn may_fall_back(&self, error: &Error, avoided_before: usize) -> bool {
        error.is_damage() && self.avoided() > avoided_before
    }

    /// Notes that a head cannot be used if reading through it met damage. A segment has no substitute.
    pub(super) fn blame<T>(&self, head: ObjectName, result: Result<T, Error>) -> Result<T, Error> {
        if let Err(error) = &result
            && error.is_damage()
            && !matches!(head.kind, Kind::Segment { .. })
        {
            self.listing_mut().avoided.entry(head).or_insert_with(|| error.clone());
        }
        result
    }

    /// The index of a link, if that belongs to the chain.
    pub(super) async fn linked(&self, link: Link) -> Result<Arc<Source>, Error> {
        let name = match link {
            Link::Object(name) => name,
            Link::Gap { first, last } => return Err(Error::Gap { first, last }),
        };
        let source = self.source(name).await;
        self.blame(name, source.and_then(|it| self.check_chain(name, &it.index).map(|()| it)))
    }

    /// The indexes of links, in their order.
    pub(super) fn sources(
        &self,
        links: Vec<Link>,
    ) -> BoxStream<'_, (Link, Result<Arc<Source>, Error>)> {
        let read = move |link| async move { (link, self.linked(link).await) };
        stream::iter(links).map(read).buffered(INDEXES_AHEAD).boxed()
    }

    /// The catalogs of links, in their order.
    pub(super) fn catalogs(
        &self,
        links: Vec<Link>,
    ) -> BoxStream<'_, (Link, Result<Catalog, Error>)> {
        let read = move |link| async move {
            let catalog = match self.linked(link).await {
                Ok(source) => self.blame(source.name, self.catalog(&source).await),
                Err(error) => Err(error),
            };
            (link, catalog)
        };
        stream::iter(links).map(read).buffered(INDEXES_AHEAD).boxed()
    }

    /// Passes the pieces of a mailbox to `take`, newest first, and returns the damage that it skipped. Every read of
    /// a mailbox comes through here, so none misses an erasure.
    pub(super) async fn walk(
        &self,
        mailbox: MailboxRef,
        links: Vec<Link>,
        take: &mut (dyn FnMut(ObjectName, Piece) + Send),
    ) -> Result<Vec<Error>, Error> {
        if self.is_erased(mailbox.id) {
            return Err(Error::Erased(mailbox.id));
        }
        let (mut skipped, mut blocks) = (Vec::new(), Vec::new());
        let mut sources = self.sources(links);
        while let Some((link, source)) = sources.next().await {
            if let Some(source) = tolerate(link, source, &mut skipped)? {
                blocks.extend(source.blocks_of(mailbox).rev().map(|at| (source.clone(), at)));
            }
        }
        let read = move |(source, at): (Arc<Source>, u32)| async move {
            let piece =
                self.block(&source, at).await.and_then(|it| self.piece(&source, &it, mailbox));
            (source.name, self.blame(source.name, piece))
        };
        let reads: Vec<_> = blocks.into_iter().map(read).collect();
        let mut pieces = stream::iter(reads).buffered(MEMBERS_AHEAD).boxed();
        while let Some((name, piece)) = pieces.next().await {
            if let Some(piece) = tolerate(Link::Object(name), piece, &mut skipped)? {
                take(name, piece);
            }
        }
        Ok(skipped)
    }

    /// Decodes what a block has of a mailbox.
    pub(super) fn piece(
        &self,
        source: &Source,
        block: &[(MailboxRef, Bytes)],
        mailbox: MailboxRef,
    ) -> Result<Piece, Error> {
        let parts = block.iter().filter(|(other, _)| *other == mailbox).map(|(_, part)| &part[..]);
        // A copy, so that the rows do not keep the other mailboxes' sections in memory.
        let bytes = Bytes::from(parts.collect::<Vec<_>>().concat());
        decode(source, bytes, mailbox).map_err(|damage| self.found(source.name, damage))
    }
}

fn decode(source: &Source, bytes: Bytes, mailbox: MailboxRef) -> Result<Piece, Damage> {
    let wire::Piece { rows, bodies, steps } = wire::decode(bytes)?;
    if rows.iter().any(|row| owner_of(&row.key) != Some(mailbox.id)) {
        return Err(Damage::corrupt("a row does not belong to its mailbox"));
    }
    for entry in steps.iter().filter_map(|step| step.entry.as_ref()) {
        if entry.read()?.mailbox != mailbox {
            return Err(Damage::corrupt("an entry does not belong to its mailbox"));
        }
    }
    let locate = |wire::Body { hash, object, offset, length, size }| {
        let hash = hash.as_ref().try_into().map_err(|_| Damage::corrupt("a hash is invalid"))?;
        Ok((hash, BodyLocation { object: source.carrier(object)?, offset, length, size }))
    };
    Ok(Piece {
        rows,
        bodies: bodies.into_iter().map(locate).collect::<Result<_, Damage>>()?,
        steps,
    })
}

/// Skips a gap or a damaged segment, and notes it. Other damage is an error, after which a reader can fall back.
pub(super) fn tolerate<T>(
    link: Link,
    result: Result<T, Error>,
    skipped: &mut Vec<Error>,
) -> Result<Option<T>, Error> {
    let has_substitute =
        matches!(link, Link::Object(name) if !matches!(name.kind, Kind::Segment { .. }));
    match result {
        Err(error) if error.is_damage() && !has_substitute => {
            if skipped.last() != Some(&error) {
                skipped.push(error);
            }
            Ok(None)
        }
        result => result.map(Some),
    }
}
