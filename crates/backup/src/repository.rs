//! An open repository: its listing, its caches, and the calls that add and remove objects.

mod bodies;
mod cache;
mod copy;
mod fetch;
mod findings;
mod history;
mod holds;
mod listing;
mod loading;
mod lock;
mod marks;
mod needs;
mod points;
mod problem;
mod protection;
mod rollup;
mod rows;
mod survey;
mod unreadable;
mod walk;

use std::fmt;
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard, RwLockWriteGuard};

use backup_target::{CONFIG, Target, VersionId};
use dag_types::DagId;
use jiff::Timestamp;
use tokio::sync::{Mutex, Semaphore};

pub use self::bodies::{Body, SavedBodies};
use self::copy::OriginalTimes;
pub use self::copy::TIMES_PREFIX;
use self::fetch::Caches;
pub use self::history::{Changes, History, RowChange, Step};
use self::listing::Listing;
pub use self::needs::Needs;
pub use self::points::{Highest, Point, PointInfo};
pub use self::problem::Problem;
pub use self::protection::Protection;
pub use self::rollup::ROLLUP_SPANS;
pub use self::rows::{SavedMailbox, Scanned};
use crate::write::Sealer;
use crate::{
    BaseWriter, BodyWriter, Config, DagWriter, Damage, Error, Key, MailboxEntry, MailboxRef,
    OBJECT_BYTES, ObjectName, Sealed, SegmentWriter,
};

/// The reads that run at the same time.
const READS: usize = 64;

/// An object that a holder of the key wrote, in its oldest version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Object {
    /// Its name.
    pub name: ObjectName,
    /// The version that is read.
    pub version: VersionId,
    /// Its length in bytes.
    pub size: u64,
    /// When the target received it, by the target's clock. In a copy, when the original did.
    pub received: Timestamp,
}

/// An open repository. Clones share the listing and the caches, and any number of tasks may use them at once.
#[derive(Clone)]
pub struct Repository {
    shared: Arc<Shared>,
    config: Arc<Config>,
    sealer: Arc<Sealer>,
}

struct Shared {
    target: Arc<dyn Target>,
    listing: RwLock<Listing>,
    /// Held during a survey, so that a second one reads nothing again.
    surveys: Mutex<()>,
    caches: Caches,
    reads: Semaphore,
}

impl fmt::Debug for Repository {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Repository({})", self.location())
    }
}

impl Repository {
    /// Writes `config` and opens the new repository. It fails with [`Error::Exists`] if the target has one.
    pub async fn create(target: Arc<dyn Target>, key: Key, config: Config) -> Result<Self, Error> {
        let exists = Error::Exists { location: target.location().to_owned() };
        if backup_target::find(&*target, CONFIG).await?.is_some() {
            return Err(exists);
        }
        target.put(CONFIG, config.encode(&key)).await?;
        // Another creator may have come first.
        let oldest = backup_target::find(&*target, CONFIG).await?.map(|it| it.id);
        if target.get(CONFIG, &oldest.unwrap_or_default(), None).await? != config.encode(&key) {
            return Err(exists);
        }
        Self::open(target, key, None).await
    }

    /// Removes a `config` that is corrupt, so that [`Self::create`] can write another. Returns whether it was.
    pub async fn remove_corrupt_config(&self) -> Result<bool, Error> {
        let target = &self.shared.target;
        // The key has opened the segments, so a `config` that names another is wrong.
        let read = self.current_config().await;
        let is_corrupt = matches!(read, Err(Error::NoRepository { .. } | Error::WrongKey { .. }));
        if is_corrupt {
            for version in target.list(CONFIG, None).await?.iter().filter(|it| it.name == CONFIG) {
                target.delete(CONFIG, &version.id).await?;
            }
        }
        Ok(is_corrupt)
    }

    /// Checks the key and lists the objects. With `trust_until`, objects that the target received later are ignored.
    pub async fn open(
        target: Arc<dyn Target>,
        key: Key,
        trust_until: Option<Timestamp>,
    ) -> Result<Self, Error> {
        let config = loading::read_config(&*target, &key).await;
        // An error that has not been waited for may be gone in a moment, and the defaults would then outlast it.
        let is_patient = target.without_waiting().is_some();
        let is_unreadable = |error: &backup_target::Error| {
            error.operation == backup_target::Operation::Get
                && (is_patient || !error.kind.is_transient())
        };
        let original_times = match &config {
            Ok(config) => OriginalTimes::read(&*target, config).await?,
            Err(_) => OriginalTimes::default(),
        };
        let shared = Arc::new(Shared {
            target,
            listing: RwLock::new(Listing::new(trust_until, original_times)),
            surveys: Mutex::new(()),
            caches: Caches::default(),
            reads: Semaphore::new(READS),
        });
        match config {
            Ok(config) => {
                let repository = Self::of(shared, key, config);
                repository.expect_marks(repository.config.last_receipt);
                repository.reload().await.map(|()| repository)
            }
            Err(Error::Target(error)) if !is_unreadable(&error) => Err(error.into()),
            Err(error) => Self::open_without_config(shared, key, error).await,
        }
    }

    /// Opens it again with the objects that `trust_until` hides. An intruder may have written those.
    pub async fn with_untrusted(&self) -> Result<Self, Error> {
        Self::open(self.shared.target.clone(), self.sealer.key.clone(), None).await
    }

    fn of(shared: Arc<Shared>, key: Key, config: Config) -> Self {
        let sealer = Sealer { key, repository: config.id.clone(), object_bytes: OBJECT_BYTES };
        Self { shared, config: Arc::new(config), sealer: Arc::new(sealer) }
    }

    /// The same repository, with writers that close an object at this size instead of [`OBJECT_BYTES`].
    #[must_use]
    pub fn with_object_bytes(&self, object_bytes: u64) -> Self {
        let sealer =
            Sealer { object_bytes: object_bytes.min(OBJECT_BYTES), ..(*self.sealer).clone() };
        Self { sealer: Arc::new(sealer), ..self.clone() }
    }

    /// What the repository had recorded about itself when it was opened.
    pub fn config(&self) -> &Config {
        &self.config
    }

    /// Where it is, for messages.
    pub fn location(&self) -> &str {
        self.shared.target.location()
    }

    /// Its target, for locks and the server's clock.
    pub fn target(&self) -> &Arc<dyn Target> {
        &self.shared.target
    }

    /// The limit that it was opened with.
    pub fn trust_until(&self) -> Option<Timestamp> {
        self.listing().trust_until
    }

    /// How many objects are ignored because of that limit.
    pub fn untrusted_objects(&self) -> usize {
        self.listing().untrusted.len()
    }

    /// The DAG that the latest point is from, or else the one in `config`.
    pub async fn dag(&self) -> Result<Option<DagId>, Error> {
        match self.latest() {
            Some(latest) => Ok(Some(self.header(latest.number).await?.dag)),
            None => Ok(self.config.dag),
        }
    }

    /// The objects whose names pass a filter, ordered by kind and then by number. The filter must not use the
    /// repository.
    pub fn objects(&self, mut filter: impl FnMut(&ObjectName) -> bool) -> Vec<Object> {
        let listing = self.listing();
        listing.names().filter(|name| filter(name)).filter_map(|it| listing.object(it)).collect()
    }

    /// How many objects there are, and their total size.
    pub fn totals(&self) -> (u64, u64) {
        self.listing().totals()
    }

    /// The object with this name, if it is listed.
    pub fn object(&self, name: ObjectName) -> Option<Object> {
        self.listing().object(name)
    }

    /// The heads of a mailbox's complete bases, oldest first, without those that were found unreadable.
    pub fn bases(&self, mailbox: MailboxRef) -> Vec<Object> {
        let listing = self.listing();
        let usable = listing.bases(mailbox, 0..=u64::MAX).filter(|it| listing.is_usable(it));
        usable.filter_map(|name| listing.object(name)).collect()
    }

    /// Starts the segment that follows `previous`, or the first one.
    pub fn segment_writer(&self, previous: Option<ObjectName>) -> Result<SegmentWriter, Error> {
        let bases = previous.and_then(|it| self.listing().bases_around(it)).unwrap_or_default();
        SegmentWriter::new(self.sealer.clone(), previous, bases)
    }

    /// Starts an object of bodies that goes ahead of the segment with this number, or of a later one.
    pub fn body_writer(&self, number: u64) -> BodyWriter {
        BodyWriter::new(self.sealer.clone(), number)
    }

    /// Starts a base of a mailbox, as it is at the point of this segment. The segment must be uploaded first.
    pub fn base_writer(
        &self,
        segment: ObjectName,
        entry: &MailboxEntry,
    ) -> Result<BaseWriter, Error> {
        BaseWriter::new(self.sealer.clone(), segment, entry)
    }

    /// Starts the `dag/` object for the point of this segment. The segment must be uploaded first.
    pub fn dag_writer(&self, segment: ObjectName) -> Result<DagWriter, Error> {
        DagWriter::new(self.sealer.clone(), segment)
    }

    /// Uploads an object unless the target has it, and adds it to the listing. It is safe to repeat.
    pub async fn put(&self, sealed: &Sealed) -> Result<Object, Error> {
        let name = sealed.name;
        if !name.is_signed(&self.sealer.key) {
            return Err(Error::Invalid(format!("{name} was made with another key")));
        }
        let mut stored = match self.object(name) {
            Some(_) => self.look_up(name).await?,
            None => None,
        };
        if stored.is_none() {
            self.shared.target.put(&name.to_string(), sealed.bytes.clone()).await?;
            stored = self.look_up(name).await?;
        }
        let object = stored.ok_or(Damage::Missing.of(name))?;
        // An earlier upload of the same content may have an age header of another length.
        if object.size != sealed.bytes.len() as u64 {
            self.verify(name).await?;
        }
        self.listing_mut().note_upload(name);
        self.settle_forks().await?;
        Ok(object)
    }

    /// Uploads objects one after the other, as writers require.
    pub async fn put_all(&self, objects: &[Sealed]) -> Result<(), Error> {
        for sealed in objects {
            self.put(sealed).await?;
        }
        Ok(())
    }

    /// Deletes all versions of an object, the oldest last. It does not check whether the object is needed.
    pub async fn delete(&self, name: ObjectName) -> Result<(), Error> {
        let (target, text) = (&self.shared.target, name.to_string());
        let mut versions = target.list(&text, None).await?;
        versions.retain(|version| version.name == text);
        while let Some(version) = versions.pop() {
            target.delete(&text, &version.id).await?;
        }
        self.listing_mut().remove(name);
        Ok(())
    }

    fn listing(&self) -> RwLockReadGuard<'_, Listing> {
        self.shared.listing.read().unwrap_or_else(PoisonError::into_inner)
    }

    fn listing_mut(&self) -> RwLockWriteGuard<'_, Listing> {
        self.shared.listing.write().unwrap_or_else(PoisonError::into_inner)
    }
}
