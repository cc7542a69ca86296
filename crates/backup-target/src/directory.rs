//! A repository in a directory: one file per object, without versions or locks.
//!
//! The mount point of an unmounted file system looks like an empty directory. Whatever would write there, or report
//! objects as absent, therefore first checks that [`CONFIG`] or the segments exist.

use std::fs::{self, File};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::ops::Range;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use jiff::Timestamp;
use rustix::fs::{CWD, RenameFlags, renameat_with};
use tempfile::NamedTempFile;
use tokio::sync::Semaphore;

use crate::error::Cause;
use crate::{CONFIG, ErrorKind, MAX_READ, Operation, Reply, Retention, Target, Version};
use crate::{VersionId, name};

/// How long a call may take. A hung network file system never returns an error.
const DEADLINE: Duration = Duration::from_secs(300);
/// How many calls run concurrently. A hung call keeps its place, so it bounds the threads that are lost.
const CALLS: usize = 32;
/// A repository that has lost its [`CONFIG`] is still readable, and is recognised by this directory.
const SEGMENTS: &str = "segments";
/// Where files are written before they get their name.
const INCOMING: &str = ".incoming";
/// After this time, a file in [`INCOMING`] is the remnant of a crash.
const ABANDONED: Duration = Duration::from_secs(24 * 3_600);

/// See the module.
#[derive(Debug, Clone)]
pub struct Directory {
    root: Arc<Root>,
    location: String,
    calls: Arc<Semaphore>,
}

impl Directory {
    /// The target in this directory. No call creates the directory itself.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        let root = root.into();
        let location = root.display().to_string();
        Self { root: Arc::new(Root(root)), location, calls: Arc::new(Semaphore::new(CALLS)) }
    }

    fn call<'a, T: Send + 'static>(
        &'a self,
        operation: Operation,
        name: &'a str,
        work: impl FnOnce(&Root, &str) -> Result<T, Cause> + Send + 'static,
    ) -> Reply<'a, T> {
        let (root, owned) = (self.root.clone(), name.to_owned());
        let failed = |why: &dyn std::error::Error| Cause::new(ErrorKind::Unavailable, why);
        let running = async move {
            let place = self.calls.clone().acquire_owned().await.map_err(|it| failed(&it))?;
            let thread = tokio::task::spawn_blocking(move || {
                let _place = place;
                work(&root, &owned)
            });
            thread.await.map_err(|it| failed(&it))?
        };
        Box::pin(async move {
            let result = tokio::time::timeout(DEADLINE, running).await.unwrap_or_else(|_| {
                let detail = format!("the file system did not respond within {DEADLINE:?}");
                Err(Cause::new(ErrorKind::TimedOut, detail))
            });
            result.map_err(|cause| cause.of(operation, &self.location, name))
        })
    }
}

impl Target for Directory {
    fn location(&self) -> &str {
        &self.location
    }

    fn put<'a>(&'a self, name: &'a str, content: Bytes) -> Reply<'a, ()> {
        self.call(Operation::Put, name, move |root, name| root.put(name, &content))
    }

    fn get<'a>(
        &'a self,
        name: &'a str,
        _: &'a VersionId,
        range: Option<Range<u64>>,
    ) -> Reply<'a, Bytes> {
        self.call(Operation::Get, name, move |root, name| root.get(name, range))
    }

    fn list<'a>(&'a self, prefix: &'a str, after: Option<&'a str>) -> Reply<'a, Vec<Version>> {
        let after = after.unwrap_or_default().to_owned();
        self.call(Operation::List, prefix, move |root, prefix| root.list(prefix, &after))
    }

    fn delete<'a>(&'a self, name: &'a str, _: &'a VersionId) -> Reply<'a, ()> {
        self.call(Operation::Delete, name, Root::delete)
    }

    fn retention<'a>(&'a self, name: &'a str, _: &'a VersionId) -> Reply<'a, Option<Retention>> {
        self.call(Operation::Retention, name, |root, name| root.open(name).map(|_| None))
    }

    fn retain<'a>(&'a self, name: &'a str, _: &'a VersionId, _: Timestamp) -> Reply<'a, ()> {
        self.call(Operation::Retain, name, |_, _| {
            Err(Cause::new(ErrorKind::Unsupported, "a directory has no locks"))
        })
    }

    fn can_lock(&self) -> bool {
        false
    }

    fn now(&self) -> Reply<'_, Timestamp> {
        self.call(Operation::Now, "", |root, _| root.now())
    }
}

impl From<io::Error> for Cause {
    fn from(error: io::Error) -> Self {
        use io::ErrorKind as Io;
        let kind = match error.kind() {
            Io::StorageFull | Io::QuotaExceeded | Io::FileTooLarge => ErrorKind::Full,
            Io::PermissionDenied | Io::ReadOnlyFilesystem => ErrorKind::Denied,
            Io::TimedOut => ErrorKind::TimedOut,
            _ => ErrorKind::Unavailable,
        };
        Self::new(kind, error)
    }
}

/// The blocking operations.
#[derive(Debug)]
struct Root(PathBuf);

impl Root {
    /// Checks that the repository is there, as far as a call for this name or prefix needs it.
    fn check(&self, name: &str) -> Result<(), Cause> {
        let missing = |detail| Err(Cause::new(ErrorKind::NoRepository, detail));
        match if_found(fs::metadata(&self.0))? {
            None => return missing("the directory does not exist"),
            Some(root) if !root.is_dir() => return missing("the location is not a directory"),
            Some(_) => {}
        }
        let has = |name| if_found(fs::metadata(self.0.join(name))).map(|found| found.is_some());
        if name.contains('/') && !has(CONFIG)? && !has(SEGMENTS)? {
            return missing("the directory has no file `config`, so it holds no repository");
        }
        Ok(())
    }

    fn put(&self, name: &str, content: &[u8]) -> Result<(), Cause> {
        name::check(name)?;
        self.check(name)?;
        let mut file = self.incoming()?;
        file.write_all(content)?;
        file.as_file().sync_all()?;

        let path = self.0.join(name);
        let mut parents: Vec<&Path> =
            path.ancestors().skip(1).take(name.split('/').count()).collect();
        parents.reverse();
        // A concurrent `delete` may remove a directory that it has emptied.
        let mut attempts = 0..3;
        loop {
            let created = parents[1..].iter().try_for_each(|parent| self.create(parent));
            match created.and_then(|()| publish(file.path(), &path)) {
                Err(error) if is_absent(&error) && attempts.next().is_some() => {}
                published => break published?,
            }
        }
        // An earlier attempt may have created any of them and crashed before it synced.
        Ok(parents.iter().try_for_each(|parent| File::open(parent)?.sync_all())?)
    }

    fn create(&self, directory: &Path) -> io::Result<()> {
        unless_it_exists(fs::create_dir(directory).map(|()| self.pass_on_owner(directory)))
    }

    /// What root writes with `dagctl` must stay usable for the agent, who owns the repository. The call fails for
    /// other users and on file systems without owners, where it is not needed.
    fn pass_on_owner(&self, path: &Path) {
        let _ = fs::metadata(&self.0).and_then(|it| lchown(path, Some(it.uid()), Some(it.gid())));
    }

    /// Creates a temporary file, and removes those that a crash left.
    fn incoming(&self) -> io::Result<NamedTempFile> {
        let directory = self.0.join(INCOMING);
        self.create(&directory)?;
        // Objects are encrypted, so the umask decides who may read them.
        let permissions = fs::Permissions::from_mode(0o666);
        let file = tempfile::Builder::new().permissions(permissions).tempfile_in(&directory)?;
        self.pass_on_owner(file.path());
        let now = file.as_file().metadata()?.modified()?;
        for entry in fs::read_dir(&directory)?.flatten() {
            let written = entry.metadata().and_then(|it| it.modified());
            if written.is_ok_and(|written| written + ABANDONED < now) {
                let _ = fs::remove_file(entry.path());
            }
        }
        Ok(file)
    }

    fn open(&self, name: &str) -> Result<(File, u64), Cause> {
        name::check(name)?;
        let path = self.0.join(name);
        // Opening a named pipe would block.
        let found = if_found(fs::metadata(&path))?.filter(fs::Metadata::is_file);
        if let Some(metadata) = found
            && let Some(file) = if_found(File::open(&path))?
        {
            return Ok((file, metadata.len()));
        }
        self.check(name)?;
        Err(Cause::new(ErrorKind::NotFound, "it does not exist"))
    }

    fn get(&self, name: &str, range: Option<Range<u64>>) -> Result<Bytes, Cause> {
        let (mut file, size) = self.open(name)?;
        let range = crate::within(range, size);
        let length = range.end - range.start;
        if length > MAX_READ {
            let detail = format!("its {length} bytes are more than any object has");
            return Err(Cause::new(ErrorKind::BadResponse, detail));
        }
        let mut content = Vec::with_capacity(length as usize);
        file.seek(SeekFrom::Start(range.start))?;
        file.take(length).read_to_end(&mut content)?;
        Ok(content.into())
    }

    fn list(&self, prefix: &str, after: &str) -> Result<Vec<Version>, Cause> {
        name::check_prefix(prefix)?;
        let mut found = Vec::new();
        let mut pending = vec![prefix[..prefix.rfind('/').map_or(0, |at| at + 1)].to_owned()];
        while let Some(directory) = pending.pop() {
            for entry in if_found(fs::read_dir(self.0.join(&directory)))?.into_iter().flatten() {
                let entry = entry?;
                let name = format!("{directory}{}", entry.file_name().to_string_lossy());
                // `lost+found` belongs to the file system, and only root may read it.
                if !name.starts_with(prefix) || !name::is_valid(&name) || name == "lost+found" {
                    continue;
                }
                if entry.file_type()?.is_dir() {
                    let below = format!("{name}/");
                    if below.as_str() > after || after.starts_with(&below) {
                        pending.push(below);
                    }
                } else if name.as_str() > after
                    && let Some(file) = if_found(fs::metadata(entry.path()))?
                    && file.is_file()
                {
                    found.push(Version {
                        name,
                        id: VersionId::default(),
                        size: file.len(),
                        received: timestamp(file.modified()?),
                        is_delete_marker: false,
                    });
                }
            }
        }
        // Checked last, because the file system may have been unmounted during the listing.
        self.check(prefix)?;
        found.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Ok(found)
    }

    fn delete(&self, name: &str) -> Result<(), Cause> {
        name::check(name)?;
        self.check(name)?;
        let path = self.0.join(name);
        if_found(fs::remove_file(&path))?;
        // The directories of past days and of purged mailboxes would pile up. Those at the top stay.
        if let Some(parent) = path.parent().filter(|_| name.split('/').count() > 2) {
            let _ = fs::remove_dir(parent);
        }
        Ok(())
    }

    /// A file server stamps files with its own clock, which a new file reveals. Whoever cannot create one cannot
    /// upload either, and gets this machine's time.
    fn now(&self) -> Result<Timestamp, Cause> {
        self.check("")?;
        let probe = NamedTempFile::new_in(self.0.join(INCOMING));
        let stamp = probe.and_then(|file| file.as_file().metadata()?.modified());
        Ok(stamp.map_or_else(|_| Timestamp::now(), timestamp))
    }
}

fn timestamp(time: SystemTime) -> Timestamp {
    Timestamp::try_from(time).unwrap_or(Timestamp::MAX)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}

fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if is_absent(&error) => Ok(None),
        result => result.map(Some),
    }
}

fn unless_it_exists(result: io::Result<()>) -> io::Result<()> {
    result.or_else(|it| if it.kind() == io::ErrorKind::AlreadyExists { Ok(()) } else { Err(it) })
}

/// Gives a file its name, unless that name exists.
fn publish(from: &Path, to: &Path) -> io::Result<()> {
    use rustix::io::Errno;
    unless_it_exists(match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        // NFS has no such rename, and some FUSE file systems have no links either.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => {
            fs::hard_link(from, to).or_else(|_| match to.try_exists()? {
                true => Ok(()),
                false => fs::rename(from, to),
            })
        }
        renamed => renamed.map_err(io::Error::from),
    })?;
    match fs::metadata(to)?.is_file() {
        true => Ok(()),
        false => Err(io::Error::other("something other than a file has this name")),
    }
}
