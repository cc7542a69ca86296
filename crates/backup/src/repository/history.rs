//! Follows a mailbox, or the whole repository, forward from point to point.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;
use dag_types::Write;
use futures::FutureExt as _;
use futures::stream::{self, BoxStream, StreamExt as _};
use jiff::Timestamp;
use mailbox::backup::RowSum;

use super::fetch::Source;
use super::listing::{Link, Overlap};
use super::rows::lost;
use super::walk::{MEMBERS_AHEAD, Piece};
use super::{Repository, SavedBodies, SavedMailbox};
use crate::text::timestamp;
use crate::{Error, MailboxEntry, MailboxRef, ObjectName, PointHeader, wire};

/// A point at which a mailbox changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Step {
    /// The point's number.
    pub number: u64,
    /// The point's time.
    pub time: Timestamp,
    /// The mailbox at that point; `None` if it was removed.
    pub entry: Option<MailboxEntry>,
    /// The messages that left a folder since the previous point, including those that moved to another.
    pub removed_messages: u64,
    /// The mailbox did not change after this point and before `number`.
    follows: u64,
}

/// The changes of one mailbox over a range of points.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct History {
    /// Oldest first. Rollups do not merge them.
    pub steps: Vec<Step>,
    /// The segments that are missing or damaged. Their steps, if they had any, are absent.
    pub unreadable: Vec<Error>,
}

/// A row that differs between two points. `None` means that there is no such row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RowChange {
    pub key: Bytes,
    pub before: Option<Bytes>,
    pub after: Option<Bytes>,
}

/// What one segment changes, so that a mirror can follow it.
pub struct Changes {
    /// The segment.
    pub segment: ObjectName,
    /// Its header.
    pub header: PointHeader,
    /// Whether it discards all earlier mailboxes and directory rows.
    pub is_fresh: bool,
    /// The changed entries; `None` for a mailbox that was removed. One that enters at this point starts without rows.
    pub mailboxes: BTreeMap<MailboxRef, Option<MailboxEntry>>,
    /// The changed rows of the directory.
    pub directory: Vec<Write>,
    /// The changed rows of mailboxes, a block at a time, in the order in which they apply.
    pub rows: BoxStream<'static, Result<Vec<(MailboxRef, Vec<Write>)>, Error>>,
}

impl Repository {
    /// The points after `after` and up to `until` at which a mailbox changed.
    pub async fn history(
        &self,
        mailbox: impl Into<MailboxRef>,
        after: u64,
        until: u64,
    ) -> Result<History, Error> {
        let mailbox = mailbox.into();
        let known =
            self.latest().map_or(0, |latest| latest.number).max(self.listing().last_mentioned);
        self.with_fallback(|| self.read_history(mailbox, after, until.min(known)).boxed()).await
    }

    async fn read_history(
        &self,
        mailbox: MailboxRef,
        after: u64,
        until: u64,
    ) -> Result<History, Error> {
        let links = self.listing().cover(after.saturating_add(1)..=until, Overlap::Allowed);
        let mut found = Vec::new();
        let mut note = |_, piece: Piece| found.extend(piece.steps);
        let unreadable = self.walk(mailbox, links, &mut note).await?;
        let unreadable = unreadable.into_iter().map(|it| self.listing().explain(it)).collect();
        found.retain(|step| after < step.number && step.number <= until);
        found.sort_by_key(|step| step.number);
        let mut follows = after;
        let step = |wire::Step { number, time_ms, entry, removed_messages }| Step {
            number,
            time: timestamp(time_ms),
            entry: entry.and_then(|entry| entry.read().ok()),
            removed_messages,
            follows: std::mem::replace(&mut follows, number),
        };
        Ok(History { steps: found.into_iter().map(step).collect(), unreadable })
    }

    /// A step to the state that a mailbox has at the first of these points that can be read. It stands for the steps of
    /// the segments before them, if those have expired or are lost.
    pub async fn first_step(
        &self,
        mailbox: impl Into<MailboxRef>,
        points: RangeInclusive<u64>,
    ) -> Result<Option<Step>, Error> {
        let mailbox = mailbox.into();
        let dags = self
            .listing()
            .dags(points.clone())
            .filter_map(|it| it.kind.point())
            .collect::<Vec<_>>();
        for number in points.take(1).chain(dags) {
            match self.point(number).await {
                Ok(point) => {
                    let (time, entry) = (point.time(), point.entry(mailbox).ok().copied());
                    return Ok(Some(Step {
                        number,
                        time,
                        entry,
                        removed_messages: 0,
                        follows: number,
                    }));
                }
                Err(error) if error.is_damage() => {}
                Err(error) => return Err(error),
            }
        }
        Ok(None)
    }

    /// Brings a mailbox to a later step of its history, and returns the rows that changed, ordered by key. Steps may
    /// be left out. The bodies of every state that it has been in can still be read. A step that removes the mailbox
    /// removes all rows. After an error, the mailbox is unchanged.
    pub async fn advance(
        &self,
        saved: &mut SavedMailbox,
        step: &Step,
    ) -> Result<Vec<RowChange>, Error> {
        let mailbox = saved.entry.mailbox;
        if step.number <= saved.point {
            return Ok(Vec::new());
        }
        let gone =
            || saved.rows().keys().map(|key| (key.clone(), None)).collect::<BTreeMap<_, _>>();
        let (entry, writes, bodies) = match step.entry {
            None => {
                let entry =
                    MailboxEntry { digest: [0; 16], messages: 0, size_bytes: 0, ..saved.entry };
                (entry, gone(), SavedBodies::new(mailbox))
            }
            Some(entry) if entry.entered > saved.point => {
                let (mut writes, later) = (gone(), self.mailbox_of(step.number, &entry).await?);
                writes.extend(later.rows().iter().map(|(key, it)| (key.clone(), Some(it.clone()))));
                (entry, writes, later.bodies)
            }
            Some(entry) => {
                let before = &*saved;
                let read = self.with_fallback(|| self.read_step(before, step, entry).boxed()).await;
                let (writes, bodies) = read.map_err(|cause| lost(mailbox, step.number, cause))?;
                (entry, writes, bodies)
            }
        };
        let changes = differences(saved, writes);
        let write =
            |it: &RowChange| wire::Row { key: it.key.clone(), value: it.after.clone() }.into();
        saved.view.write(changes.iter().map(write).collect());
        saved.bodies.merge(bodies);
        (saved.point, saved.entry) = (step.number, entry);
        Ok(changes)
    }

    /// The last write of each row between a state and a step, if they lead to the step's digest.
    async fn read_step(
        &self,
        saved: &SavedMailbox,
        step: &Step,
        entry: MailboxEntry,
    ) -> Result<(BTreeMap<Bytes, Option<Bytes>>, SavedBodies), Error> {
        let links = match saved.point >= step.follows {
            true => self.listing().cover(step.number..=step.number, Overlap::Forbidden),
            false => self.listing().cover(saved.point + 1..=step.number, Overlap::Allowed),
        };
        let (mut writes, mut bodies) = (BTreeMap::new(), SavedBodies::new(entry.mailbox));
        let mut note = |_, piece: Piece| {
            for row in piece.rows.into_iter().rev() {
                writes.entry(row.key).or_insert(row.value);
            }
            bodies.extend(piece.bodies);
        };
        let skipped = self.walk(entry.mailbox, links, &mut note).await?;
        let mut sum = RowSum::from_digest(saved.entry.digest);
        for (key, after) in &writes {
            saved.rows().get(key).into_iter().for_each(|before| sum.subtract(key, before));
            after.iter().for_each(|after| sum.add(key, after));
        }
        if sum.digest() == entry.digest {
            return Ok((writes, bodies));
        }
        Err(skipped.into_iter().next_back().unwrap_or(Error::WrongDigest))
    }

    /// Reads the changes of one segment.
    pub async fn changes(&self, number: u64) -> Result<Changes, Error> {
        let (segment, header) = (self.segment_name(number)?, self.header(number).await?);
        let source = self.linked(Link::Object(segment)).await?;
        let catalog = self.catalog(&source).await?;
        let (repository, blocks) = (self.clone(), source.index.blocks.len() as u32);
        let read = move |block| repository.clone().changed_rows(source.clone(), block);
        let directory = catalog.directory.into_iter().map(|(key, value)| wire::Row { key, value });
        Ok(Changes {
            segment,
            header,
            is_fresh: catalog.is_fresh,
            mailboxes: catalog.entries,
            directory: directory.map(Write::from).collect(),
            rows: stream::iter(0..blocks).map(read).buffered(MEMBERS_AHEAD).boxed(),
        })
    }

    async fn changed_rows(
        self,
        source: Arc<Source>,
        block: u32,
    ) -> Result<Vec<(MailboxRef, Vec<Write>)>, Error> {
        let mut changed = Vec::new();
        for section in self.read_block(&source, block).await? {
            let mailbox = section.0;
            let rows = self.piece(&source, &[section], mailbox)?.rows;
            changed.push((mailbox, rows.into_iter().map(Write::from).collect()));
        }
        Ok(changed)
    }
}

fn differences(saved: &SavedMailbox, writes: BTreeMap<Bytes, Option<Bytes>>) -> Vec<RowChange> {
    let change =
        |(key, after)| RowChange { before: saved.rows().get::<Bytes>(&key).cloned(), key, after };
    writes.into_iter().map(change).filter(|change| change.before != change.after).collect()
}
