//! Copies a repository to another target, with the times at which the original received its objects.
//!
//! `trust_until` depends on those times, and a bucket lets nobody set them. The copy therefore gets a list of them,
//! whose hash is in its `config`. That is written once, so an intruder who gets the key later cannot change the list.

use std::collections::BTreeMap;
use std::sync::Arc;

use backup_target::Target;
use bytes::Bytes;
use futures::stream::{self, StreamExt as _};
use jiff::Timestamp;

use super::{Object, Repository};
use crate::text::{millis, timestamp};
use crate::{Config, Error, HEAD, Kind, ObjectName, Sealed};

/// How the name of a copy's list of times starts.
pub const TIMES_PREFIX: &str = "times-";
/// The objects that are copied at the same time. Each is held in memory.
const COPIES: usize = 8;
const HASH_BYTES: usize = 16;
const ENTRY_BYTES: usize = HASH_BYTES + size_of::<u64>();

/// The hashes of names, sorted, each with a time in milliseconds.
#[derive(Debug, Clone, Default)]
pub(super) struct OriginalTimes(Bytes);

impl OriginalTimes {
    fn of(objects: &[Object]) -> Self {
        let entry = |it: &Object| [&hash(it.name)[..], &millis(it.received).to_be_bytes()].concat();
        let mut entries: Vec<Vec<u8>> = objects.iter().map(entry).collect();
        entries.sort_unstable();
        Self(entries.concat().into())
    }

    /// Without the list, the copy's own times apply. They are later, so nothing is trusted that should not be.
    pub async fn read(target: &dyn Target, config: &Config) -> Result<Self, Error> {
        let Some(hash) = &config.original_times else { return Ok(Self::default()) };
        let name = object_name(hash);
        let Some(version) = backup_target::find(target, &name).await? else {
            return Ok(Self::default());
        };
        let bytes = match target.get(&name, &version.id, None).await {
            Err(error) if !error.kind.is_transient() => Bytes::new(),
            result => result?,
        };
        let is_authentic = blake3::hash(&bytes).to_hex().as_str() == hash;
        Ok(if is_authentic { Self(bytes) } else { Self::default() })
    }

    pub fn get(&self, name: ObjectName) -> Option<Timestamp> {
        let entries = self.0.as_chunks::<ENTRY_BYTES>().0;
        let wanted = (!entries.is_empty()).then(|| hash(name))?;
        let at = entries.binary_search_by(|entry| entry[..HASH_BYTES].cmp(&wanted)).ok()?;
        Some(timestamp(u64::from_be_bytes(*entries[at].last_chunk()?)))
    }
}

fn hash(name: ObjectName) -> [u8; HASH_BYTES] {
    let hash = blake3::hash(name.to_string().as_bytes());
    *hash.as_bytes().first_chunk().expect("a hash has 32 bytes")
}

fn object_name(hash: &str) -> String {
    format!("{TIMES_PREFIX}{hash}")
}

impl Repository {
    /// Starts a copy at a target without a repository, which locks new objects for this long. The copy has the same key
    /// and ID, and no objects yet.
    pub async fn start_copy(
        &self,
        target: Arc<dyn Target>,
        lock_seconds: u64,
    ) -> Result<Self, Error> {
        let times = OriginalTimes::of(&self.objects(|_| true)).0;
        let hash = blake3::hash(&times).to_string();
        target.put(&object_name(&hash), times).await?;
        let Config { id, dag, created, .. } = self.config().clone();
        let (locked, original_times) = (lock_seconds > 0, Some(hash));
        let config =
            Config { id, dag, locked, lock_seconds, original_times, ..Config::new(created) };
        Self::create(target, self.sealer.key.clone(), config).await
    }

    /// Gives a copy the listed objects that it lacks, as they are, and returns why some could not be read. An agent may
    /// write and delete meanwhile. `progress` gets the number of objects that are done, and of all.
    pub async fn copy_to(
        &self,
        copy: &Self,
        mut progress: impl FnMut(usize, usize),
    ) -> Result<Vec<Error>, Error> {
        if copy.config.id != self.config.id {
            return Err(Error::Exists { location: copy.location().to_owned() });
        }
        let (listed, last) = (self.objects(|_| true), self.latest().map(|point| point.number));
        let last_mark = self.last_mark();
        let mut failed = self.copy_objects(listed, copy, &mut progress).await?;
        copy.write_receipt(last_mark).await?;
        // A listing may have an object without the parts that were uploaded just before it.
        self.reload().await?;
        let is_part = |kind| match kind {
            Kind::Base { part, .. } | Kind::Rollup { part, .. } | Kind::Dag { part, .. } => {
                part != HEAD
            }
            kind => matches!(kind, Kind::Bodies { .. }),
        };
        let mut parts = self.objects(|name| is_part(name.kind) && name.kind.point() <= last);
        parts.retain(|part| copy.object(part.name).is_none() && !failed.contains_key(&part.name));
        failed.extend(self.copy_objects(parts, copy, &mut |_, _| {}).await?);
        // The others have expired.
        failed.retain(|name, _| self.object(*name).is_some());
        Ok(failed.into_values().collect())
    }

    async fn copy_objects(
        &self,
        objects: Vec<Object>,
        copy: &Self,
        progress: &mut impl FnMut(usize, usize),
    ) -> Result<BTreeMap<ObjectName, Error>, Error> {
        let (all, mut failed) = (objects.len(), BTreeMap::new());
        let one =
            |object: Object| async move { (object.name, self.copy_object(&object, copy).await) };
        let mut results =
            stream::iter(objects).map(one).buffer_unordered(COPIES).enumerate().boxed();
        while let Some((done, (name, result))) = results.next().await {
            match result {
                Err(error) if error.is_damage() => failed.extend([(name, error)]),
                result => result?,
            }
            progress(done + 1, all);
        }
        Ok(failed)
    }

    async fn copy_object(&self, object: &Object, copy: &Self) -> Result<(), Error> {
        let name = object.name;
        let size = match copy.object(name) {
            Some(copied) => copied.size,
            None => {
                let bytes = self.read_stored(object, 0..object.size).await?;
                copy.put(&Sealed { name, bytes }).await?.size
            }
        };
        // Two uploads of the same content may have age headers of different lengths.
        if size == object.size { Ok(()) } else { copy.verify(name).await }
    }
}
