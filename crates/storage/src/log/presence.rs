//! Checks that a log's files are still the ones that it wrote.

use std::path::Path;

use super::segment::{self, Segment};
use super::{CopyLog, Shared};
use crate::disk::{AlignedBuffer, BLOCK, FileLoss, LossKind, expect_file};

const SAMPLE_BYTES: usize = 64;

/// The first bytes of a batch. They never change while its segment is in use.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sample {
    position: u64,
    head: [u8; SAMPLE_BYTES],
}

impl Sample {
    pub(super) fn of(blocks: &[u8], position: u64) -> Option<Self> {
        Some(Self { position, head: *blocks.first_chunk()? })
    }

    fn verify(&self, segment: &Segment, path: &Path) -> Result<(), FileLoss> {
        let mut block = AlignedBuffer::new(BLOCK);
        let read = segment.file.read_at(block.blocks_mut(BLOCK), self.position);
        match FileLoss::classify(path, read)? {
            Some(()) if !block.filled().starts_with(&self.head) => {
                Err(FileLoss::new(path, LossKind::Overwritten))
            }
            _ => Ok(()),
        }
    }
}

/// What reveals that a segment was overwritten in place, as `cp` does it.
#[derive(Debug, Clone, Copy)]
pub(super) struct Samples {
    /// The last batch.
    pub(super) latest: Sample,
    /// The last batch at the previous check, or else the first one. `latest` may have been written after
    /// the damage.
    earlier: Sample,
    /// The file's change stamp at the previous check. An unchanged file is not read.
    stamp: Option<(i64, i64)>,
}

impl Samples {
    pub(super) fn new(first: Sample) -> Self {
        Self { latest: first, earlier: first, stamp: None }
    }
}

impl CopyLog {
    /// Checks every segment and body file that the log needs. May wait for the disk.
    pub fn check_files(&self) -> Result<(), FileLoss> {
        let shared = &*self.shared;
        let segments = shared.memory().segments.clone();
        // A purge removes a file from these tables before it removes the file itself.
        for (number, segment) in &segments {
            if let Err(loss) = shared.check_segment(*number, segment)
                && shared.memory().segments.contains_key(number)
            {
                return Err(loss);
            }
        }
        let body_files = shared.writer().bodies.needed_through.clone();
        let folder = shared.body_folder();
        for number in body_files.keys() {
            if let Err(loss) = expect_file(folder.disk, &folder.path_of(*number), None, 0)
                && shared.writer().bodies.needed_through.contains_key(number)
            {
                return Err(loss);
            }
        }
        Ok(())
    }
}

impl Shared {
    /// Checks that the files that are being appended to still have their names. The log thread calls this
    /// after each sync, so a write to a deleted file is never acknowledged.
    pub(crate) fn check_tail(&self) -> Result<(), FileLoss> {
        let (disk, writer) = (&**self.volume.disk(), self.writer());
        // A claim alone acknowledges nothing.
        let id = writer.segment.file.id().filter(|_| !writer.in_flight.is_empty());
        let Some(id) = id else { return Ok(()) };
        expect_file(disk, &segment::path(&self.folder, writer.number), Some(id), 0)?;
        writer.bodies.current.as_ref().map_or(Ok(()), |file| file.check_name(disk))
    }

    fn check_segment(&self, number: u64, segment: &Segment) -> Result<(), FileLoss> {
        let path = segment::path(&self.folder, number);
        expect_file(&**self.volume.disk(), &path, segment.file.id(), segment.bytes)?;
        let Some(samples) = self.memory().samples.get(&number).copied() else { return Ok(()) };
        let stamp = segment.file.change_stamp();
        if stamp == samples.stamp {
            return Ok(());
        }
        samples.earlier.verify(segment, &path)?;
        if samples.latest.position != samples.earlier.position {
            samples.latest.verify(segment, &path)?;
        }
        if let Some(known) = self.memory().samples.get_mut(&number) {
            (known.earlier, known.stamp) = (samples.latest, stamp);
        }
        Ok(())
    }
}
