//! Merges the changes of consecutive segments, so that a reader needs few objects.
//!
//! A rollup has the last value of each row, and every step and body location. The bodies stay where they are.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::{iter, mem};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::stream::{self, BoxStream, StreamExt as _};

use super::fetch::{Sections, Source, blocking};
use super::listing::{Link, Overlap};
use super::walk::MEMBERS_AHEAD;
use super::{Object, Repository};
use crate::wire::{self, Catalog};
use crate::write::Packer;
use crate::{Error, HEAD, Kind, MailboxRef};

/// The segments in a rollup: an hour and a day at the default interval.
pub const ROLLUP_SPANS: [u64; 2] = [360, 8_640];

/// A mailbox's rows are merged in portions of this size.
const MERGED_BYTES: usize = 16 << 20;

/// The position of a source, and of a block in it.
type BlockId = (usize, u32);

/// Reads each block once, shortly before its first mailbox, and drops it after its last.
struct Blocks<'a> {
    reads: BoxStream<'a, Result<(BlockId, Sections), Error>>,
    open: HashMap<BlockId, Arc<Sections>>,
}

impl Repository {
    /// The rollups that are missing, in the order in which to write them. Each has one of these numbers of segments,
    /// starts after a multiple of it, and ends at or after the point `from`. One over a lost segment is left out.
    pub fn due_rollups(&self, spans: &[u64], from: u64) -> Vec<RangeInclusive<u64>> {
        let listing = self.listing();
        // The first multiple of a span at or after a listed segment, so that a gap of any length takes one step.
        let next_end = |from: u64, span: u64| {
            let listed = listing.chain(from..=u64::MAX).next()?.kind.point()?;
            listed.max(1).checked_next_multiple_of(span)
        };
        let is_sound = |link: &Link| match link {
            Link::Object(name) => !listing.damage.contains_key(name),
            Link::Gap { .. } => false,
        };
        let mut due = Vec::new();
        for span in spans.iter().copied().filter(|span| *span > 1) {
            let next = |last: &u64| next_end(last.checked_add(1)?, span);
            for last in iter::successors(next_end(from, span), next) {
                let first = last - span + 1;
                if listing.segment(last).is_some()
                    && !listing.rollups(last..=last).any(|(start, _)| start == first)
                    && listing.cover(first..=last, Overlap::Forbidden).iter().all(is_sound)
                {
                    due.push(first..=last);
                }
            }
        }
        due.sort_by_key(|range| (*range.end(), range.end() - range.start()));
        due
    }

    /// Reads these segments, or smaller rollups of them, and uploads their rollup. Returns its head. It needs about
    /// 150 MiB, and reads no bodies.
    pub async fn write_rollup(&self, segments: RangeInclusive<u64>) -> Result<Object, Error> {
        let (first, last) = segments.into_inner();
        if first == 0 || first > last {
            return Err(Error::Invalid(format!("there are no segments {first} to {last}")));
        }
        self.with_fallback(|| self.merge(first, last).boxed()).await
    }

    async fn merge(&self, first: u64, last: u64) -> Result<Object, Error> {
        let kind = Kind::Rollup { first, last, part: HEAD };
        let mut packer = Packer::new(self.sealer.clone(), kind);
        packer.index.segment = Some(self.segment_name(last)?);
        let links = self.listing().cover(first..=last, Overlap::Forbidden);
        let (mut catalog, mut sources) = (Catalog::default(), Vec::new());
        let (mut catalogs, mut lengths) = (self.catalogs(links), Vec::new());
        while let Some((link, earlier)) = catalogs.next().await {
            catalog.prepend(earlier?);
            let source = self.linked(link).await?;
            lengths.push(self.segment_lengths(&source).await?);
            sources.push(source);
        }
        packer.index.segment_lengths = lengths.into_iter().rev().flatten().collect();
        sources.reverse();
        let bases: BTreeSet<_> = sources.iter().flat_map(|it| &it.index.bases).copied().collect();
        packer.index.bases = bases.into_iter().collect();
        packer.index.previous = sources.first().and_then(|source| source.index.previous);

        let mut mailboxes = BTreeSet::new();
        for source in &sources {
            mailboxes.extend(source.sections.iter().map(|(mailbox, _)| *mailbox));
        }
        let mut blocks = self.blocks_in_order(&sources);
        for mailbox in mailboxes {
            let entered =
                catalog.entries.get(&mailbox).and_then(|entry| Some(entry.as_ref()?.entered));
            self.merge_mailbox(mailbox, entered, &sources, &mut blocks, &mut packer).await?;
        }
        packer.add_catalog(catalog);
        let mut objects = blocking(move || packer.finish(kind)).await;
        let head = objects.pop().expect("a writer always returns its head");
        self.put_all(&objects).await?;
        self.put(&head).await
    }

    /// The lengths that a segment, or the segments of a rollup, had when they were written.
    async fn segment_lengths(&self, source: &Source) -> Result<Vec<u64>, Error> {
        let Kind::Rollup { first, last, .. } = source.name.kind else {
            let opened = self.opened(source.name).await?;
            return Ok(vec![opened.layout.expected_size(source.index.length)]);
        };
        let known = source.index.segment_lengths.iter().copied().chain(iter::repeat(0));
        Ok(known.take((last - first + 1) as usize).collect())
    }

    fn blocks_in_order<'a>(&'a self, sources: &'a [Arc<Source>]) -> Blocks<'a> {
        let mut order = Vec::new();
        for (position, source) in sources.iter().enumerate() {
            for (at, block) in (0..).zip(&source.index.blocks) {
                order.extend(block.mailboxes.first().map(|lowest| (*lowest, (position, at))));
            }
        }
        order.sort_unstable();
        let read = move |(_, id): (MailboxRef, BlockId)| async move {
            let source = &sources[id.0];
            let block = self.read_block(source, id.1).await;
            self.blame(source.name, block).map(|block| (id, block))
        };
        let reads = stream::iter(order).map(read).buffered(MEMBERS_AHEAD).boxed();
        Blocks { reads, open: HashMap::new() }
    }

    /// `entered` is `None` if the mailbox is gone at the end. Rows from before it entered are left out, so a reader
    /// that starts from an empty mailbox can use the rollup.
    async fn merge_mailbox(
        &self,
        mailbox: MailboxRef,
        entered: Option<u64>,
        sources: &[Arc<Source>],
        blocks: &mut Blocks<'_>,
        packer: &mut Packer,
    ) -> Result<(), Error> {
        let (mut rows, mut bytes) = (BTreeMap::<Bytes, Option<Bytes>>::new(), 0);
        let mut wanted: Vec<BlockId> = Vec::new();
        for (position, source) in sources.iter().enumerate() {
            wanted.extend(source.blocks_of(mailbox).map(|at| (position, at)));
        }
        for id in wanted {
            let source = &sources[id.0];
            let is_last_use = source.index.blocks[id.1 as usize].mailboxes.last() == Some(&mailbox);
            let block = blocks.get(id, is_last_use).await?;
            let piece = self.blame(source.name, self.piece(source, &block, mailbox))?;
            piece.steps.into_iter().for_each(|step| packer.add_step(mailbox, step));
            if entered.is_some() && source.name.kind.point() >= entered {
                piece.bodies.iter().for_each(|(hash, at)| packer.add_location(mailbox, hash, at));
                for wire::Row { key, value } in piece.rows {
                    bytes += 100 + key.len() + value.as_ref().map_or(0, Bytes::len);
                    rows.insert(key, value);
                }
            }
            if bytes >= MERGED_BYTES {
                add_rows(packer, mailbox, mem::take(&mut rows));
                bytes = 0;
            }
            self.put_all(&packer.take_ready()).await?;
        }
        add_rows(packer, mailbox, rows);
        tokio::task::yield_now().await;
        Ok(())
    }
}

fn add_rows(packer: &mut Packer, mailbox: MailboxRef, rows: BTreeMap<Bytes, Option<Bytes>>) {
    rows.into_iter().for_each(|(key, value)| packer.add_row(mailbox, wire::Row { key, value }));
}

impl Blocks<'_> {
    async fn get(&mut self, id: BlockId, is_last_use: bool) -> Result<Arc<Sections>, Error> {
        while !self.open.contains_key(&id) {
            let (next, block) =
                self.reads.next().await.expect("every block with a mailbox is read")?;
            self.open.insert(next, Arc::new(block));
        }
        let block = self.open[&id].clone();
        if is_last_use {
            self.open.remove(&id);
        }
        Ok(block)
    }
}
