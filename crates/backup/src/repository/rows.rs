//! The rows of one mailbox at one point: a base, or an empty mailbox, and the changes since.

use std::collections::{BTreeMap, HashSet};

use bytes::Bytes;
use dag_types::Write;
use mailbox::backup::RowSum;
use mailbox::map_view::MapView;
use mailbox::view::Row;

use super::listing::{Link, Listing, Overlap};
use super::walk::Piece;
use super::{Point, Repository, SavedBodies};
use crate::{Error, Kind, MailboxEntry, MailboxRef, ObjectName};

/// A mailbox at a point, with rows that match their digest.
#[derive(Debug, Clone)]
pub struct SavedMailbox {
    /// The number of the point.
    pub point: u64,
    /// The mailbox's entry at that point.
    pub entry: MailboxEntry,
    /// Its rows. The functions of [`mailbox::query`] can read them.
    pub view: MapView,
    /// Where its bodies are, for [`Repository::bodies`].
    pub bodies: SavedBodies,
}

impl SavedMailbox {
    /// Its rows, by key.
    pub fn rows(&self) -> &BTreeMap<Bytes, Bytes> {
        self.view.rows()
    }
}

/// What [`Repository::scan_mailbox`] passes on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Scanned {
    /// Some rows. Each row comes once, in no particular order.
    Rows(Vec<Row>),
    /// Discard the rows so far: an object was damaged, and the scan starts again without it.
    Restart,
}

impl Listing {
    /// The objects that lead from a point back to a base of the mailbox, or to its creation.
    fn trail(&self, point: u64, entry: &MailboxEntry) -> Result<Vec<Link>, Error> {
        let MailboxEntry { mailbox, entered, .. } = *entry;
        let bases = || self.bases(mailbox, entered..=point);
        if let Some(base) = bases().rfind(|name| self.is_usable(name)) {
            let after = base.kind.point().unwrap_or(entered);
            let mut links = self.cover(after + 1..=point, Overlap::Allowed);
            links.push(Link::Object(base));
            return Ok(links);
        }
        if !entry.needs_base {
            return Ok(self.cover(entered..=point, Overlap::Allowed));
        }
        let damage = bases().next_back().and_then(|name| self.avoided.get(&name).cloned());
        Err(damage.unwrap_or(Error::Unprotected { mailbox, point }))
    }
}

impl Repository {
    /// Reads a mailbox at a point. Damage to a segment is an error only if the mailbox had changes in it.
    pub async fn mailbox(
        &self,
        point: &Point,
        mailbox: impl Into<MailboxRef>,
    ) -> Result<SavedMailbox, Error> {
        self.mailbox_of(point.number, point.entry(mailbox)?).await
    }

    /// The same, for an entry that is known to be the mailbox's at this point.
    pub async fn mailbox_of(
        &self,
        point: u64,
        entry: &MailboxEntry,
    ) -> Result<SavedMailbox, Error> {
        let mut view = MapView::default();
        let collect = |scanned| match scanned {
            Scanned::Rows(rows) => {
                view.write(
                    rows.into_iter().map(|(key, value)| Write::Put { key, value }).collect(),
                );
            }
            Scanned::Restart => view = MapView::default(),
        };
        let bodies = self.scan_mailbox(point, entry, collect).await?;
        Ok(SavedMailbox { point, entry: *entry, view, bodies })
    }

    /// Passes the rows of a mailbox to `take` without keeping them in memory. They are verified only when this
    /// returns `Ok`.
    pub async fn scan_mailbox(
        &self,
        point: u64,
        entry: &MailboxEntry,
        mut take: impl FnMut(Scanned) + Send,
    ) -> Result<SavedBodies, Error> {
        loop {
            let avoided = self.avoided();
            match self.scan_once(point, entry, &mut take).await {
                Err(error) if self.may_fall_back(&error, avoided) => take(Scanned::Restart),
                result => return result.map_err(|cause| lost(entry.mailbox, point, cause)),
            }
        }
    }

    async fn scan_once(
        &self,
        point: u64,
        entry: &MailboxEntry,
        take: &mut (dyn FnMut(Scanned) + Send),
    ) -> Result<SavedBodies, Error> {
        let links = self.listing().trail(point, entry)?;
        let (mut sum, mut bodies) = (RowSum::default(), SavedBodies::new(entry.mailbox));
        // The newest write of a key counts. A base comes last and has each key once, so its keys are not kept.
        let mut seen: HashSet<[u8; 12]> = HashSet::new();
        let mut visit = |source: ObjectName, piece: Piece| {
            let is_base = matches!(source.kind, Kind::Base { .. });
            let mut rows = Vec::with_capacity(piece.rows.len());
            for row in piece.rows.into_iter().rev() {
                let is_newest = match is_base {
                    true => seen.is_empty() || !seen.contains(&fingerprint(&row.key)),
                    false => seen.insert(fingerprint(&row.key)),
                };
                if let Some(value) = row.value.filter(|_| is_newest) {
                    sum.add(&row.key, &value);
                    rows.push((row.key, value));
                }
            }
            bodies.extend(piece.bodies);
            take(Scanned::Rows(rows));
        };
        let skipped = self.walk(entry.mailbox, links, &mut visit).await?;
        if sum.digest() == entry.digest {
            return Ok(bodies);
        }
        // A damaged base explains more than the gaps that were met in the attempt to do without it.
        let listing = self.listing();
        let base = listing.bases(entry.mailbox, entry.entered..=point).next_back();
        let damage = base.and_then(|name| listing.avoided.get(&name).cloned());
        Err(damage.or(skipped.into_iter().next_back()).unwrap_or(Error::WrongDigest))
    }
}

/// Stands for a key in a fraction of its memory. If two keys had the same, the rows would not match their digest.
fn fingerprint(key: &[u8]) -> [u8; 12] {
    *blake3::hash(key).as_bytes().first_chunk().expect("a hash is longer")
}

/// Says which mailbox some damage affects.
pub(super) fn lost(mailbox: MailboxRef, point: u64, cause: Error) -> Error {
    match cause {
        Error::MailboxLost { .. } => cause,
        _ if cause.is_damage() => Error::MailboxLost { mailbox, point, cause: Box::new(cause) },
        _ => cause,
    }
}
