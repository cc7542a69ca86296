//! The real file system.

use std::fs::{self, File};
use std::io;
use std::num::NonZeroU64;
use std::os::fd::{AsFd, BorrowedFd};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use rustix::fs::{Advice, AtFlags, FlockOperation, Mode, OFlags, StatxAttributes, StatxFlags};
use rustix::io::Errno;

use super::{BLOCK, Disk, DiskFile, DiskLock, FileFacts, FileId, Links, OpenMode};

/// Whether the fallback to buffered writes was told in this process.
static TOLD: AtomicBool = AtomicBool::new(false);

/// The file system of the machine. Paths are used as they are.
#[derive(Debug, Clone, Copy, Default)]
pub struct RealDisk {
    buffered: bool,
}

impl RealDisk {
    /// Files opened with [`OpenMode::Direct`] bypass the page cache where the file system can.
    pub fn new() -> Self {
        Self::default()
    }

    /// Never bypasses the page cache, as on a file system that cannot.
    pub fn buffered() -> Self {
        Self { buffered: true }
    }

    fn open_direct(self, path: &Path) -> io::Result<RealFile> {
        let flags = OFlags::RDWR | OFlags::CLOEXEC;
        if !self.buffered {
            match rustix::fs::open(path, flags | OFlags::DIRECT, Mode::empty()) {
                Ok(fd) => return RealFile::direct(File::from(fd)),
                Err(Errno::INVAL) => tell_fallback(path),
                Err(fault) => return Err(fault.into()),
            }
        }
        let file = File::from(rustix::fs::open(path, flags, Mode::empty())?);
        forget_cached(&file);
        Ok(RealFile { aligned: true, ..RealFile::plain(file) })
    }
}

fn tell_fallback(path: &Path) {
    if !TOLD.swap(true, Ordering::Relaxed) {
        tracing::warn!(
            path = %path.display(),
            "the file system does not support direct I/O (O_DIRECT); the log uses the page cache \
             and syncs every file instead, which is safe but slower"
        );
    }
}

/// After a failed sync the page cache goes on showing what the disk does not have, and a later sync says
/// nothing of it. So whoever opens a file reads the disk.
fn forget_cached(file: &File) {
    let _ = rustix::fs::fadvise(file, 0, None, Advice::DontNeed);
}

/// The device of a file that is written in place and past the page cache, so that a sync of any other
/// such file there covers it. Known of ext4 alone, where the file is not encrypted and its data is in no
/// journal. A file system that copies on write changes the file's own records with each write, and XFS
/// does so after a plain `cp`, which may come at any moment.
fn shared_cache(file: &File) -> io::Result<Option<u64>> {
    const EXT4: i64 = 0xEF53;
    if rustix::fs::fstatfs(file)?.f_type as i64 != EXT4 {
        return Ok(None);
    }
    let facts = rustix::fs::statx(file, "", AtFlags::EMPTY_PATH, StatxFlags::DIOALIGN)?;
    let past_the_cache = if facts.stx_mask & StatxFlags::DIOALIGN.bits() != 0 {
        facts.stx_dio_mem_align != 0
    } else {
        !facts.stx_attributes.contains(StatxAttributes::ENCRYPTED)
    };
    Ok(if past_the_cache { Some(rustix::fs::fstat(file)?.st_dev) } else { None })
}

/// Looks up a file without its timestamps: once they have been read, the kernel updates the inode on the
/// next write.
fn facts_of(directory: impl AsFd, path: &Path, flags: AtFlags) -> io::Result<FileFacts> {
    let (device, inode, bytes) =
        match rustix::fs::statx(&directory, path, flags, StatxFlags::INO | StatxFlags::SIZE) {
            Ok(found) => {
                let device = rustix::fs::makedev(found.stx_dev_major, found.stx_dev_minor);
                (device, found.stx_ino, found.stx_size)
            }
            Err(Errno::NOSYS) => {
                let found = rustix::fs::statat(&directory, path, flags)?;
                (found.st_dev, found.st_ino, found.st_size as u64)
            }
            Err(fault) => return Err(fault.into()),
        };
    Ok(FileFacts { id: FileId { device, inode }, bytes })
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let plain = |flags: OFlags, mode: Mode| -> io::Result<RealFile> {
            let fd = rustix::fs::open(path, flags | OFlags::CLOEXEC, mode)?;
            Ok(RealFile::plain(File::from(fd)))
        };
        let file = match mode {
            OpenMode::Read => {
                let opened = plain(OFlags::RDONLY, Mode::empty())?;
                // Without it a volume reads megabytes ahead in one go, and logs wait behind that.
                let _ = rustix::fs::fadvise(&opened.file, 0, None, Advice::Random);
                opened
            }
            OpenMode::Create => plain(
                OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
                Mode::RUSR | Mode::WUSR | Mode::RGRP,
            )?,
            OpenMode::Direct => self.open_direct(path)?,
            OpenMode::Stream => RealFile { streamed: true, ..plain(OFlags::RDWR, Mode::empty())? },
        };
        Ok(Arc::new(file))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn list(&self, folder: &Path) -> io::Result<Vec<PathBuf>> {
        let mut names = fs::read_dir(folder)?
            .map(|entry| entry.map(|entry| PathBuf::from(entry.file_name())))
            .collect::<io::Result<Vec<_>>>()?;
        names.sort();
        Ok(names)
    }

    fn create_dir_all(&self, folder: &Path) -> io::Result<()> {
        fs::create_dir_all(folder)
    }

    fn sync_dir(&self, folder: &Path) -> io::Result<()> {
        File::open(folder)?.sync_all()
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, folder: &Path) -> io::Result<()> {
        match fs::remove_dir_all(folder) {
            Err(fault) if fault.kind() == io::ErrorKind::NotFound => Ok(()),
            other => other,
        }
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        fs::exists(path)
    }

    fn link(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::hard_link(from, to)
    }

    fn links(&self, path: &Path) -> io::Result<Links> {
        let facts = fs::metadata(path)?;
        Ok(Links { count: facts.nlink(), file: Some((facts.dev(), facts.ino())) })
    }

    fn inspect(&self, path: &Path) -> io::Result<Option<FileFacts>> {
        facts_of(rustix::fs::CWD, path, AtFlags::empty()).map(Some)
    }

    fn resolve(&self, path: &Path) -> io::Result<PathBuf> {
        fs::canonicalize(path)
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let volume = rustix::fs::statvfs(path)?;
        Ok(volume.f_bavail * volume.f_frsize)
    }

    fn lock(&self, path: &Path, owner: &str) -> io::Result<DiskLock> {
        let flags = OFlags::RDWR | OFlags::CREATE | OFlags::CLOEXEC;
        let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);
        rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)?;
        file.set_len(0)?;
        write_all(&file, owner.as_bytes(), 0)?;
        Ok(Box::new(file))
    }
}

/// An open file, buffered or not.
struct RealFile {
    file: File,
    /// Whether whole blocks are demanded, also where the fallback would not need them.
    aligned: bool,
    /// Whether the page cache only passes on what is written.
    streamed: bool,
    /// See [`shared_cache`].
    device: Option<u64>,
    id: OnceLock<FileId>,
}

impl RealFile {
    fn plain(file: File) -> Self {
        Self { file, aligned: false, streamed: false, device: None, id: OnceLock::new() }
    }

    fn direct(file: File) -> io::Result<Self> {
        forget_cached(&file);
        let device = shared_cache(&file)?;
        Ok(Self { aligned: true, device, ..Self::plain(file) })
    }

    /// Has the page cache begin to write what it holds of a stream, and let go of what is written; it
    /// may do neither. Up to the end where no length is said.
    fn pass_on(&self, offset: u64, length: Option<NonZeroU64>) {
        if self.streamed {
            let _ = rustix::fs::fadvise(&self.file, offset, length, Advice::DontNeed);
        }
    }

    fn check_alignment(&self, bytes: &[u8], offset: u64) {
        let whole = bytes.as_ptr().addr().is_multiple_of(BLOCK)
            && bytes.len().is_multiple_of(BLOCK)
            && offset.is_multiple_of(BLOCK as u64);
        assert!(!self.aligned || whole, "unbuffered files take whole, aligned blocks");
    }
}

fn write_all(file: impl AsFd, mut data: &[u8], mut offset: u64) -> io::Result<()> {
    while !data.is_empty() {
        match rustix::io::pwrite(&file, data, offset) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(written) => {
                data = &data[written..];
                offset += written as u64;
            }
            Err(Errno::INTR) => {}
            Err(fault) => return Err(fault.into()),
        }
    }
    Ok(())
}

impl DiskFile for RealFile {
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.check_alignment(buffer, offset);
        let mut done = 0;
        while done < buffer.len() {
            match rustix::io::pread(&self.file, &mut buffer[done..], offset + done as u64) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(read) => done += read,
                Err(Errno::INTR) => {}
                Err(fault) => return Err(fault.into()),
            }
        }
        Ok(())
    }

    fn write_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.check_alignment(data, offset);
        write_all(&self.file, data, offset)?;
        self.pass_on(offset, NonZeroU64::new(data.len() as u64));
        Ok(())
    }

    fn descriptor(&self) -> Option<BorrowedFd<'_>> {
        self.aligned.then(|| self.file.as_fd())
    }

    fn sync(&self) -> io::Result<()> {
        self.file.sync_data()?;
        self.pass_on(0, None);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file.set_len(bytes)
    }

    fn id(&self) -> Option<FileId> {
        if let Some(id) = self.id.get() {
            return Some(*id);
        }
        let facts = facts_of(&self.file, Path::new(""), AtFlags::EMPTY_PATH).ok()?;
        Some(*self.id.get_or_init(|| facts.id))
    }

    fn change_stamp(&self) -> Option<(i64, i64)> {
        self.file.metadata().ok().map(|facts| (facts.ctime(), facts.ctime_nsec()))
    }

    fn flush_group(&self) -> Option<u64> {
        self.device
    }
}
