//! Body files: append-only files that hold each body of a copy once.
//!
//! ```text
//!  log thread ── append, sync ──► log/N.body ◄── the log's records, until they are purged
//!                                    ║ one file, two names
//!                               state/M.body ◄── the state's pointers, until they are deleted
//! ```
//! Log, state and every checkpoint have a name of their own for a file, and remove it when they need it no more.
//! None of them knows of the others: the file system frees the bytes with the last name. Nothing points to a body
//! before it is durable, so a body that does not hold is always damage, never a torn write.

use std::io::{self, ErrorKind};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use dag_format::body::{self, BodyPointer};
use dag_types::Mutant;
use thiserror::Error;

use crate::disk::{BLOCK, Disk, DiskFile, FileId, FileLoss, OpenMode, expect_file};

/// When body files are written, and how large.
#[derive(Debug, Clone, Copy)]
pub struct BodyRules {
    /// Bytes of bodies from which on a batch of the log puts them into a body file. That costs a sync of its
    /// own, which for fewer bytes takes longer than writing them a second time with the state.
    pub batch_bytes_min: usize,
    /// Bytes from which on a file is followed by the next.
    pub file_bytes: u64,
    /// Bytes of deleted bodies below which a file is not rewritten.
    pub garbage_bytes_min: u64,
}

impl Default for BodyRules {
    fn default() -> Self {
        Self { batch_bytes_min: 64 << 10, file_bytes: 128 << 20, garbage_bytes_min: 1 << 20 }
    }
}

/// Why a body cannot be read.
#[derive(Debug, Error)]
pub enum BodyFault {
    /// Its file is missing, cut, or holds something else.
    #[error("{}: {detail}", file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// What is wrong.
        detail: String,
    },
    /// The disk failed to read its bytes.
    #[error("{}: {error}", file.display())]
    Unreadable {
        /// The file.
        file: PathBuf,
        /// What the disk reported.
        error: io::Error,
    },
    /// The disk or the system failed.
    #[error(transparent)]
    Disk(io::Error),
}

/// A file that is appended to until somebody seals it.
pub struct BodyFile {
    number: u64,
    path: PathBuf,
    id: Option<FileId>,
    /// The file and its length; none once it is sealed.
    open: Mutex<Option<(Arc<dyn DiskFile>, u64)>>,
}

impl BodyFile {
    /// Appends bodies, durably. None where the file is sealed; it is after an error.
    pub(crate) fn append(&self, bodies: &[&[u8]]) -> io::Result<Option<Vec<BodyPointer>>> {
        let mut open = self.open();
        let Some((file, end)) = open.take() else { return Ok(None) };
        let bytes: usize = bodies.iter().map(|body| body.len() + body.len() / BLOCK + 4).sum();
        let mut out = Vec::with_capacity(bytes + BLOCK);
        let pointers =
            bodies.iter().map(|it| body::append(&mut out, self.number, end, it)).collect();
        // Pads the last block, so that no later write can tear what is durable.
        out.resize(out.len().next_multiple_of(BLOCK), 0);
        file.write_at(&out, end)?;
        if !Mutant::PointerBeforeBody.planted() {
            file.sync()?;
        }
        *open = Some((file, end + out.len() as u64));
        Ok(Some(pointers))
    }

    /// Waits for an append that is under way; afterwards the file never changes.
    pub(crate) fn seal(&self) {
        *self.open() = None;
    }

    /// Its length, unless it is sealed.
    pub(crate) fn open_bytes(&self) -> Option<u64> {
        self.open().as_ref().map(|(_, end)| *end)
    }

    /// Checks that its path still leads to this file.
    pub(crate) fn check_name(&self, disk: &dyn Disk) -> Result<(), FileLoss> {
        expect_file(disk, &self.path, self.id, 0)
    }

    pub(crate) fn number(&self) -> u64 {
        self.number
    }

    fn open(&self) -> MutexGuard<'_, Option<(Arc<dyn DiskFile>, u64)>> {
        self.open.lock().expect("no panic while a body file is locked")
    }
}

/// The body files of one folder. Each read opens its file, so that a copy holds none open.
#[derive(Clone, Copy)]
pub struct BodyFolder<'a> {
    /// The volume.
    pub disk: &'a dyn Disk,
    /// The folder.
    pub path: &'a Path,
}

impl BodyFolder<'_> {
    pub(crate) fn path_of(self, number: u64) -> PathBuf {
        self.path.join(format!("{number:016x}.body"))
    }

    /// The numbers of its files, ascending.
    pub(crate) fn list(self) -> io::Result<Vec<u64>> {
        let number = |name: PathBuf| {
            let digits = name.to_str()?.strip_suffix(".body").filter(|it| it.len() == 16)?;
            u64::from_str_radix(digits, 16).ok()
        };
        Ok(self.disk.list(self.path)?.into_iter().filter_map(number).collect())
    }

    /// Makes an empty file, whose name is durable.
    pub(crate) fn create(self, number: u64) -> io::Result<BodyFile> {
        let path = self.path_of(number);
        drop(self.disk.open(&path, OpenMode::Create)?);
        // Past the page cache: fresh pages for every mail cost a quarter of a large delivery.
        let file = self.disk.open(&path, OpenMode::Stream)?;
        self.disk.sync_dir(self.path)?;
        Ok(BodyFile { number, path, id: file.id(), open: Mutex::new(Some((file, 0))) })
    }

    /// Gives a file of another folder a durable name here.
    pub(crate) fn adopt(self, file: &BodyFile, number: u64) -> io::Result<()> {
        self.disk.link(&file.path, &self.path_of(number))?;
        self.disk.sync_dir(self.path)
    }

    /// Removes a file's name; harmless where it is gone.
    pub(crate) fn remove(self, number: u64) -> io::Result<()> {
        match self.disk.remove_file(&self.path_of(number)) {
            Err(fault) if fault.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    /// The length of a file; none if it is missing.
    pub(crate) fn file_bytes(self, number: u64) -> io::Result<Option<u64>> {
        match self.disk.open(&self.path_of(number), OpenMode::Read) {
            Err(fault) if fault.kind() == ErrorKind::NotFound => Ok(None),
            file => file?.len().map(Some),
        }
    }

    /// Reads whole bodies and checks them; those that lie side by side in one piece.
    pub fn read_all(self, pointers: &[BodyPointer]) -> Result<Vec<Bytes>, BodyFault> {
        let adjoins = |one: &BodyPointer, next: &BodyPointer| {
            let gap = next.offset.checked_sub(one.end());
            one.file == next.file && gap.is_some_and(|gap| gap < BLOCK as u64)
        };
        let mut bodies = Vec::with_capacity(pointers.len());
        for run in pointers.chunk_by(adjoins) {
            let (first, last) = (run[0], run[run.len() - 1]);
            let read =
                self.bytes(&*self.open(first.file)?, first.file, first.offset..last.end())?;
            for pointer in run {
                let within = |offset: u64| (offset - first.offset) as usize;
                let mut body = read.slice(within(pointer.offset)..within(pointer.end()));
                let table = body.split_to(pointer.table_bytes());
                self.check(pointer, &table, 0, &body)?;
                bodies.push(body);
            }
        }
        Ok(bodies)
    }

    /// Reads and checks as much of a range as a body has, and no other blocks of it.
    pub(crate) fn read(
        self,
        pointer: BodyPointer,
        range: Range<usize>,
    ) -> Result<Bytes, BodyFault> {
        let end = range.end.min(pointer.bytes as usize);
        let range = range.start.min(end)..end;
        let wanted = pointer.blocks_of(&range);
        let file = self.open(pointer.file)?;
        let read = |range| self.bytes(&*file, pointer.file, range);
        let at = |byte: usize| pointer.offset + (pointer.table_bytes() + byte) as u64;
        let (table, blocks) = if wanted.start == 0 {
            let mut both = read(pointer.offset..at(wanted.end))?;
            (both.split_to(pointer.table_bytes()), both)
        } else {
            (read(pointer.offset..at(0))?, read(at(wanted.start)..at(wanted.end))?)
        };
        self.check(&pointer, &table, wanted.start, &blocks)?;
        Ok(blocks.slice(range.start - wanted.start..range.end - wanted.start))
    }

    fn open(self, number: u64) -> Result<Arc<dyn DiskFile>, BodyFault> {
        self.disk.open(&self.path_of(number), OpenMode::Read).map_err(|fault| match fault.kind() {
            ErrorKind::NotFound => self.damaged(number, "the file is missing".into()),
            _ => BodyFault::Disk(fault),
        })
    }

    fn bytes(
        self,
        file: &dyn DiskFile,
        number: u64,
        range: Range<u64>,
    ) -> Result<Bytes, BodyFault> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        file.read_at(&mut bytes, range.start).map_err(|fault| match fault.kind() {
            ErrorKind::UnexpectedEof => {
                self.damaged(number, format!("the file ends before byte {}", range.end))
            }
            ErrorKind::OutOfMemory => BodyFault::Disk(fault),
            _ => BodyFault::Unreadable { file: self.path_of(number), error: fault },
        })?;
        Ok(bytes.into())
    }

    fn check(
        self,
        at: &BodyPointer,
        table: &[u8],
        start: usize,
        blocks: &[u8],
    ) -> Result<(), BodyFault> {
        let checked = at.check(table, start, blocks);
        checked.map_err(|fault| self.damaged(at.file, format!("at byte {}: {fault}", at.offset)))
    }

    fn damaged(self, number: u64, detail: String) -> BodyFault {
        BodyFault::Damaged { file: self.path_of(number), detail }
    }
}
