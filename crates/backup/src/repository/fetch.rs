//! Reads and verifies the parts of one object: a range, the index, a member, or all of it.

use std::mem;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;

use super::cache::Cache;
use super::{Object, Repository};
use crate::archive::{self, Layout, START_BYTES};
use crate::index::{Index, Member};
use crate::wire::{self, Catalog};
use crate::{Damage, Error, FORMAT, HEAD, Kind, MailboxRef, ObjectName};

/// The default bound of all caches together. A restore of 10,000 mailboxes uses a fraction of it.
const CACHE_BYTES: usize = 1 << 30;
/// [`Repository::verify`] reads this much at a time.
const VERIFIED_BYTES: u64 = 8 << 20;
/// From this length on, bytes are decrypted on a thread that may block.
const LONG_BYTES: u64 = 256 << 10;
/// A block of one mailbox is not cached from this size on. A very large mailbox would fill the cache with them.
const OWN_BLOCK_BYTES: u32 = 512 << 10;

/// An object whose ranges can be read.
#[derive(Debug)]
pub(super) struct Opened {
    object: Object,
    pub layout: Layout,
    /// Its first bytes, if they were kept.
    start: Option<Bytes>,
}

/// An authentic index, arranged for finding mailboxes.
#[derive(Debug)]
pub(super) struct Source {
    pub name: ObjectName,
    /// Its blocks list only their lowest and highest mailbox.
    pub index: Index,
    /// Each mailbox with each block that has some of its data, sorted.
    pub sections: Vec<(MailboxRef, u32)>,
}

/// The sections of a block, each with an encoded piece.
pub(super) type Sections = Vec<(MailboxRef, Bytes)>;

impl Source {
    /// The blocks of a mailbox, in the order in which they apply.
    pub fn blocks_of(&self, mailbox: MailboxRef) -> impl DoubleEndedIterator<Item = u32> {
        let start = self.sections.partition_point(|(other, _)| *other < mailbox);
        let rest = &self.sections[start..];
        rest[..rest.partition_point(|(other, _)| *other == mailbox)].iter().map(|(_, block)| *block)
    }

    /// The object at a position of the index's list.
    pub fn carrier(&self, position: u32) -> Result<ObjectName, Damage> {
        let carrier = self.index.objects.get(position as usize);
        let carrier = carrier.ok_or_else(|| Damage::corrupt("it refers to an unlisted object"))?;
        Ok(carrier.0.unwrap_or(self.name))
    }
}

pub(super) struct Caches {
    opened: Cache<ObjectName, Opened>,
    sources: Cache<ObjectName, Source>,
    blocks: Cache<(ObjectName, u32), Sections>,
}

impl Caches {
    fn set_limit(&self, bytes: usize) {
        self.opened.set_limit(bytes / 8);
        self.sources.set_limit(bytes / 8 * 5);
        self.blocks.set_limit(bytes / 8 * 2);
    }
}

impl Default for Caches {
    fn default() -> Self {
        let caches = Self { opened: Cache::new(0), sources: Cache::new(0), blocks: Cache::new(0) };
        caches.set_limit(CACHE_BYTES);
        caches
    }
}

impl Repository {
    /// Bounds the memory for indexes and rows that were read. The default is 1 GiB.
    pub fn set_cache_bytes(&self, bytes: usize) {
        self.shared.caches.set_limit(bytes);
    }

    /// Makes later calls read from the target again, as a verification must.
    pub fn clear_caches(&self) {
        let Caches { opened, sources, blocks } = &self.shared.caches;
        opened.clear();
        sources.clear();
        blocks.clear();
    }

    /// Reads a whole object from the target and checks every byte of it. It also checks that the object belongs to
    /// the chain, and that the objects that it refers to are listed.
    pub async fn verify(&self, name: ObjectName) -> Result<(), Error> {
        let (opened, index) = self.open_whole(name).await?;
        let mut hasher = blake3::Hasher::new();
        for offset in (0..index.length).step_by(VERIFIED_BYTES as usize) {
            let range =
                opened.layout.after_index(offset, VERIFIED_BYTES.min(index.length - offset));
            hasher.update(&self.read_range(&opened, range).await?);
        }
        if hasher.finalize().to_hex().as_str() != index.blake3 {
            return Err(self.found(name, Damage::Forged));
        }
        if !self.listing().abandoned.contains(&name) {
            self.check_chain(name, &index)?;
        }
        // A rollup may refer to bodies that have expired.
        let is_part = |other: &ObjectName| {
            !matches!(name.kind, Kind::Rollup { .. }) || matches!(other.kind, Kind::Rollup { .. })
        };
        let parts: Vec<_> = index.objects.iter().filter_map(|it| it.0).filter(is_part).collect();
        for part in parts {
            self.find(part).await?;
        }
        let mut listing = self.listing_mut();
        if matches!(listing.damage.get(&name), Some(Damage::Unreadable(_))) {
            listing.damage.remove(&name);
            listing.avoided.retain(|_, cause| cause.object() != Some(name));
        }
        Ok(())
    }

    /// Checks an object's index and length, without reading its members. A base with a damaged part no longer counts.
    pub async fn probe(&self, name: ObjectName) -> Result<(), Error> {
        let probed = self.open_whole(name).await.map(drop);
        let Kind::Base { mailbox, number, .. } = name.kind else { return probed };
        let head = self.listing().bases(mailbox, number..=number).next();
        self.blame(head.unwrap_or(name), probed)
    }

    async fn open_whole(&self, name: ObjectName) -> Result<(Opened, Index), Error> {
        let opened = self.open_object(name).await?;
        let index = self.index_of(&opened).await?;
        self.check_origin(name, &index)?;
        let expected = opened.layout.expected_size(index.length);
        if opened.object.size != expected {
            let is_short = opened.object.size < expected;
            let damage =
                if is_short { Damage::Truncated } else { Damage::corrupt("it is too long") };
            return Err(self.found(name, damage));
        }
        Ok((opened, index))
    }

    /// Records damage for [`Self::problems`].
    pub(super) fn found(&self, name: ObjectName, damage: Damage) -> Error {
        let mut listing = self.listing_mut();
        let known = listing.damage.entry(name).or_insert(Damage::Reported);
        if *known == Damage::Reported {
            *known = damage.clone();
        }
        damage.of(name)
    }

    async fn find(&self, name: ObjectName) -> Result<Object, Error> {
        if let Some(object) = self.object(name) {
            return Ok(object);
        }
        self.look_up(name).await?.ok_or_else(|| self.found(name, Damage::Missing))
    }

    async fn get(&self, object: &Object, range: Range<u64>) -> Result<Bytes, Error> {
        let _permit = self.shared.reads.acquire().await.expect("the semaphore is never closed");
        self.read_stored(object, range).await
    }

    /// The result always has the object's first bytes.
    async fn open_object(&self, name: ObjectName) -> Result<Opened, Error> {
        let object = self.find(name).await?;
        let start = self.get(&object, 0..START_BYTES).await?;
        let layout = Layout::read(&self.sealer.key, &start, object.size);
        let layout = layout.map_err(|damage| self.found(name, damage))?;
        Ok(Opened { object, layout, start: Some(start) })
    }

    pub(super) async fn opened(&self, name: ObjectName) -> Result<Arc<Opened>, Error> {
        let load = async { self.open_object(name).boxed().await.map(for_cache) };
        self.shared.caches.opened.get(name, load).await
    }

    /// Reads a range of the archive. The caller verifies the bytes.
    pub(super) async fn read_range(
        &self,
        opened: &Opened,
        plain: Range<u64>,
    ) -> Result<Bytes, Error> {
        let found = |damage| self.found(opened.object.name, damage);
        let stored = opened.layout.stored_range(&plain).map_err(found)?;
        let (start, window) = match opened.start.as_ref().filter(|it| stored.end <= it.len() as u64)
        {
            Some(start) => (0, start.clone()),
            None => (stored.start, self.get(&opened.object, stored).await?),
        };
        let is_long = plain.end - plain.start >= LONG_BYTES;
        let (layout, sealer) = (opened.layout.clone(), self.sealer.clone());
        let decrypt = move || layout.decrypt(&sealer.key, plain, start, &window);
        (if is_long { blocking(decrypt).await } else { decrypt() }).map_err(found)
    }

    /// An index whose MAC is right. It may belong to another repository.
    pub(super) async fn read_index(&self, name: ObjectName) -> Result<Index, Error> {
        let opened = self.open_object(name).await?;
        let index = self.index_of(&opened).await?;
        // The members that the index lists are usually read next.
        self.shared.caches.opened.get(name, async { Ok(for_cache(opened)) }).await?;
        Ok(index)
    }

    async fn index_of(&self, opened: &Opened) -> Result<Index, Error> {
        let name = opened.object.name;
        let found = |damage| self.found(name, damage);
        let stored = self.read_range(opened, opened.layout.index.clone()).await?;
        if ObjectName::sign(&self.sealer.key, name.kind, &stored) != name {
            return Err(found(Damage::Forged));
        }
        let size = archive::declared_size(&stored).unwrap_or(0);
        let json = archive::expand(&stored, size).map_err(found)?;
        let index = serde_json::from_slice::<Index>(&json);
        // A later format may have changed any other field.
        let format = index.as_ref().map(|index| index.format).ok().or_else(|| {
            serde_json::from_slice::<serde_json::Value>(&json).ok()?.get("format")?.as_u64()
        });
        if let Some(format) = format.filter(|format| *format > FORMAT) {
            return Err(Error::NewerFormat(format));
        }
        index.map_err(|_| found(Damage::corrupt("its index is invalid")))
    }

    fn check_origin(&self, name: ObjectName, index: &Index) -> Result<(), Error> {
        if index.repository == self.config.id && index.name == name.kind.to_string() {
            return Ok(());
        }
        Err(self.found(name, Damage::Foreign))
    }

    /// Checks that the segments that an index names are those of the chain, as far as these are listed.
    pub(super) fn check_chain(&self, name: ObjectName, index: &Index) -> Result<(), Error> {
        let fits = |named: Option<ObjectName>, number: u64| {
            self.listing().segment(number).is_none_or(|listed| Some(listed) == named)
        };
        let follows = |first: u64| fits(index.previous, first.saturating_sub(1));
        let belongs = match name.kind {
            Kind::Segment { number, .. } => follows(number),
            Kind::Rollup { first, last, part: HEAD } => follows(first) && fits(index.segment, last),
            Kind::Base { number, part: HEAD, .. } | Kind::Dag { number, part: HEAD } => {
                fits(index.segment, number)
            }
            _ => true,
        };
        if belongs { Ok(()) } else { Err(self.found(name, Damage::Foreign)) }
    }

    /// The index of an object of this repository.
    pub(super) async fn source(&self, name: ObjectName) -> Result<Arc<Source>, Error> {
        let load = async {
            let mut index = self.read_index(name).boxed().await?;
            self.check_origin(name, &index)?;
            let mut sections = Vec::new();
            for (at, block) in (0..).zip(&mut index.blocks) {
                let all = mem::take(&mut block.mailboxes);
                block.mailboxes =
                    all.iter().min().into_iter().chain(all.iter().max()).copied().collect();
                sections.extend(all.into_iter().map(|mailbox| (mailbox, at)));
            }
            sections.sort_unstable();
            sections.dedup();
            sections.shrink_to_fit();
            let databases = index.point.as_ref().map_or(0, |point| point.databases.len());
            let names = index.objects.len() + index.bases.len();
            let lists = index.blocks.len() + index.catalog.len() + names + databases;
            let bytes = size_of::<Source>() + size_of_val(&sections[..]) + 200 * (lists + 1);
            Ok((Source { name, index, sections }, bytes))
        };
        self.shared.caches.sources.get(name, load).await
    }

    /// The content of a member, checked against the hash in the index.
    pub(super) async fn member(&self, source: &Source, member: &Member) -> Result<Bytes, Error> {
        let carrier = source.carrier(member.object).map_err(|it| self.found(source.name, it))?;
        let opened = self.opened(carrier).await?;
        let range = opened.layout.after_index(member.offset, member.length.into());
        let stored = self.read_range(&opened, range).await?;
        if blake3::hash(&stored).to_hex().as_str() != member.blake3 {
            return Err(self.found(carrier, Damage::Forged));
        }
        archive::expand(&stored, member.size.into()).map_err(|damage| self.found(carrier, damage))
    }

    pub(super) async fn catalog(&self, source: &Source) -> Result<Catalog, Error> {
        let mut catalog = Catalog { is_fresh: source.index.fresh, ..Catalog::default() };
        for member in &source.index.catalog {
            let part = self.member(source, member).await?;
            catalog.read(part).map_err(|damage| self.found(source.name, damage))?;
        }
        Ok(catalog)
    }

    /// A block, for a caller that reads it once.
    pub(super) async fn read_block(&self, source: &Source, block: u32) -> Result<Sections, Error> {
        let bytes = self.member(source, &source.index.blocks[block as usize].member).await?;
        let section = |it: wire::Section| Ok((wire::read_mailbox(&it.mailbox)?, it.piece));
        wire::decode::<wire::Block>(bytes)
            .and_then(|block| block.sections.into_iter().map(section).collect())
            .map_err(|damage| self.found(source.name, damage))
    }

    /// A block. It is cached, unless it is of a base or is a large one that no other mailbox needs.
    pub(super) async fn block(&self, source: &Source, block: u32) -> Result<Arc<Sections>, Error> {
        let listed = &source.index.blocks[block as usize];
        let is_own = listed.member.size >= OWN_BLOCK_BYTES
            && listed.mailboxes.first() == listed.mailboxes.last();
        if is_own || matches!(source.name.kind, Kind::Base { .. }) {
            return self.read_block(source, block).boxed().await.map(Arc::new);
        }
        let load = async {
            let sections = self.read_block(source, block).boxed().await?;
            let bytes = listed.member.size as usize + size_of_val(&sections[..]);
            Ok((sections, bytes))
        };
        self.shared.caches.blocks.get((source.name, block), load).await
    }
}

/// Keeps the first bytes only of an object that has no more.
fn for_cache(mut opened: Opened) -> (Opened, usize) {
    opened.start = opened.start.filter(|start| start.len() as u64 >= opened.object.size);
    let bytes = 1024 + opened.start.as_ref().map_or(0, Bytes::len);
    (opened, bytes)
}

/// Runs a computation on a thread that may block.
pub(super) async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    joined(tokio::task::spawn_blocking(work)).await
}

/// The result of a task that nobody aborts. It is cancelled only when the runtime, and so the caller, is ending.
pub(super) async fn joined<T>(task: tokio::task::JoinHandle<T>) -> T {
    match task.await.map_err(tokio::task::JoinError::try_into_panic) {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        Err(Err(_)) => std::future::pending().await,
    }
}
